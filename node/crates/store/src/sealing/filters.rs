//! Gives Bloom filters to the segments that are older than an index of their stream.

use std::sync::Arc;

use crate::error::StoreError;
use crate::partition_log::PartitionLog;
use crate::segment::{Segment, schema};

impl PartitionLog {
    /// Returns true if a segment has the filters of the present layout, or is tiered. Otherwise
    /// replaces it with one that has them, unless a merge or a compaction is running. Blocks.
    ///
    /// # Errors
    /// Fails if the segment cannot be read or written.
    pub fn add_filters(self: &Arc<Self>, segment: &Arc<Segment>) -> Result<bool, StoreError> {
        if segment.tiered.is_some() {
            return Ok(true);
        }
        let layout = self.layout();
        let footer = segment.metadata(&mut segment.open()?)?;
        let mut chunks = footer.row_groups().iter().flat_map(|group| group.columns());
        let lacks_filter = chunks.any(|chunk| {
            chunk.bloom_filter_offset().is_none()
                && layout.filtered().contains(&chunk.column_path().string())
        });
        if !lacks_filter || layout.version() <= schema::version(&footer) {
            return Ok(true);
        }
        if let Some(_rewriting) = self.rewriting.try_lock() {
            self.rewrite(segment, segment.first, std::slice::from_ref(segment))?;
        }
        Ok(false)
    }
}
