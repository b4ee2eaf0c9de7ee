//! Records the damage of a segment, whichever reader finds it.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use alluvium_core::ids::GroupId;
use arc_swap::ArcSwapOption;
use nix::errno::Errno;

use crate::error::StoreError;

/// The known damage of one segment file.
#[derive(Debug)]
pub(crate) struct Health {
    group: GroupId,
    path: PathBuf,
    damage: ArcSwapOption<String>,
    /// The partition's flag that some segment may be damaged.
    suspect: OnceLock<Arc<AtomicBool>>,
}

impl Health {
    pub(crate) fn new(group: GroupId, path: PathBuf) -> Arc<Health> {
        Arc::new(Health { group, path, damage: ArcSwapOption::empty(), suspect: OnceLock::new() })
    }

    /// Raises `suspect` whenever damage is found from now on, and at once if some is known.
    pub(crate) fn report_to(&self, suspect: &Arc<AtomicBool>) {
        let suspect = self.suspect.get_or_init(|| Arc::clone(suspect));
        suspect.fetch_or(self.damage().is_some(), Ordering::SeqCst);
    }

    pub(crate) fn damage(&self) -> Option<Arc<String>> {
        self.damage.load_full()
    }

    /// Records that the whole file was read and found intact.
    pub(crate) fn clear(&self) {
        self.damage.store(None);
    }

    /// Marks the segment as damaged and returns the error for the reader.
    pub(crate) fn corrupt(&self, reason: &str) -> StoreError {
        let detail = format!("{}: {reason}", self.path.display());
        let error = StoreError::corrupt(self.group, "a segment", detail);
        if self.damage.swap(Some(Arc::new(error.to_string()))).is_none() {
            tracing::error!(%error, "corruption detected");
        }
        if let Some(suspect) = self.suspect.get() {
            suspect.store(true, Ordering::SeqCst);
        }
        error
    }

    /// Converts an I/O error. A process that is short of files or memory learns nothing about the
    /// segment; any other failure is damage.
    pub(crate) fn unreadable(&self, error: io::Error) -> StoreError {
        let errno = error.raw_os_error().map(Errno::from_raw);
        if matches!(errno, Some(Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM)) {
            return StoreError::io("read", &self.path)(error);
        }
        self.corrupt(&format!("cannot be read: {error}"))
    }
}
