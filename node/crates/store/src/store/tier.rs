//! The methods of [`Store`] that concern tiered storage as a whole.

use std::sync::Arc;

use super::Store;
use crate::error::StoreError;
use crate::segment::tier::Tier;
use crate::tier_lease::{self, LocalLease};

impl Store {
    /// Returns the access to tiered storage, if the store was opened with one.
    #[must_use]
    pub fn tier(&self) -> Option<&Arc<Tier>> {
        self.shared.options.tier.as_ref()
    }

    /// Returns what this data directory records of its lease in tiered storage. Blocks.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn local_lease(&self) -> Result<LocalLease, StoreError> {
        tier_lease::read(self.dir())
    }

    /// Records the number of renewals durably. The directory is no copy from then on. Blocks.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_lease_renewals(&self, renewals: u64) -> Result<(), StoreError> {
        tier_lease::write(self.dir(), renewals)
    }
}
