//! Removes the last traces of events that lie before the start of a partition.
//!
//! Retention deletes only whole segments, and RocksDB keeps a deleted entry until it happens to
//! compact its file. Neither has a deadline, which the deleted rows of a table need.

use std::sync::Arc;

use super::merge;
use crate::error::StoreError;
use crate::partition_log::PartitionLog;

impl PartitionLog {
    /// Deletes the events before the start from the segments. Returns false if some remain because
    /// they are not sealed yet, or are being merged. Blocks.
    ///
    /// # Errors
    /// Fails if the first segment cannot be read or written.
    pub fn erase_expired(self: &Arc<Self>) -> Result<bool, StoreError> {
        merge::expire(self)?;
        let view = self.view();
        match view.segments.first().filter(|segment| segment.first < view.start) {
            _ if view.sealed_end < view.start => Ok(false),
            Some(old) if old.end <= view.start => Ok(false),
            Some(old) => self.rewrite(old, view.start, std::slice::from_ref(old)),
            None => Ok(true),
        }
    }
}
