//! The methods of [`Store`] that concern tiered storage as a whole.

use std::io::ErrorKind;
use std::sync::Arc;

use super::Store;
use crate::error::StoreError;
use crate::files;
use crate::segment::tier::Tier;

/// The file with the number of renewals of this node's lease, in decimal.
const LEASE_FILE: &str = "tier-lease";

impl Store {
    /// Returns the access to tiered storage, if the store was opened with one.
    #[must_use]
    pub fn tier(&self) -> Option<&Arc<Tier>> {
        self.shared.options.tier.as_ref()
    }

    /// Returns how often this data directory has renewed its lease in tiered storage. A damaged
    /// file counts as none, which can only make the directory look older than it is. Blocks.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn lease_renewals(&self) -> Result<u64, StoreError> {
        let path = self.dir().join(LEASE_FILE);
        match std::fs::read(&path) {
            Ok(text) => Ok(String::from_utf8_lossy(&text).trim_end().parse().unwrap_or(0)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
            Err(error) => Err(StoreError::io("read", &path)(error)),
        }
    }

    /// Records the number of renewals durably. Blocks.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_lease_renewals(&self, renewals: u64) -> Result<(), StoreError> {
        files::write_atomic(self.dir(), LEASE_FILE, format!("{renewals}\n").as_bytes())
    }
}
