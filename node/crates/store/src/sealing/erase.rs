//! Removes the last traces of events that were deleted, or lie before the start of a partition.
//!
//! Retention deletes only whole segments, and RocksDB keeps a deleted entry until it happens to
//! compact its file. Neither has a deadline, which deleted rows need.

use std::sync::Arc;

use super::blanks::Blanks;
use super::merge;
use crate::error::StoreError;
use crate::partition_log::PartitionLog;
use crate::segment::Segment;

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

    /// Returns true if a local segment has no values of deleted events. Otherwise replaces it with
    /// one that has none, unless it has been replaced meanwhile. Blocks.
    ///
    /// # Errors
    /// Fails if the segment cannot be read or written.
    pub fn erase_deleted(self: &Arc<Self>, segment: &Arc<Segment>) -> Result<bool, StoreError> {
        let layout = self.layout();
        let blanks = Blanks::of(self, &layout)?;
        // The owner of the partition uploads a tiered file again.
        if segment.tiered.is_some() || blanks.deleted.count(segment.first..segment.end) == 0 {
            return Ok(true);
        }
        for events in segment.read(&layout)? {
            let events = events?;
            if blanks.applied(&events)? != events {
                self.rewrite(segment, segment.first, std::slice::from_ref(segment))?;
                return Ok(false);
            }
        }
        Ok(true)
    }
}
