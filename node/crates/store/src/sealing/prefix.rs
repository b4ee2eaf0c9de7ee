//! Snapshots for a backup that end at any offset.
//!
//! The events after the last whole segment are copied to a file that only the snapshot refers to.
//! It is deleted with the snapshot, or else at the next start.

use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::replica::Checkpoint;
use alluvium_formats::columns::offsets;

use super::{merge, seal};
use crate::error::StoreError;
use crate::partition_log::{PartitionLog, PartitionView};
use crate::segment::Segment;
use crate::segment::encode::Encoder;
use crate::snapshot::GroupSnapshot;

impl PartitionLog {
    /// Returns a snapshot of the events of `view` before `end`, where `checkpoint` ends. Blocks.
    ///
    /// # Errors
    /// Fails if `end` is outside the view, or a file cannot be read or written.
    pub fn snapshot_before(
        &self,
        view: &PartitionView,
        end: Offset,
        checkpoint: Checkpoint,
    ) -> Result<GroupSnapshot, StoreError> {
        self.check_open()?;
        let whole = view.segments.partition_point(|segment| segment.end <= end);
        let divided = view.segments.get(whole);
        let first = divided.map_or(view.sealed_end, |segment| segment.first);
        if end < first.max(view.start) || view.end < end {
            return Err(self.rows_error(format!("{end} is not in {}..{}", view.start, view.end)));
        }
        let mut segments = view.segments[..whole].to_vec();
        if first < end {
            segments.push(Arc::new(self.copy_rest(view, divided, first, end)?));
        }
        Ok(GroupSnapshot::new(self.group(), checkpoint, view.start..end, &segments))
    }

    /// Copies the events `[first, end)`, with which the segment `divided` or else the tail begins.
    fn copy_rest(
        &self,
        view: &PartitionView,
        divided: Option<&Arc<Segment>>,
        first: Offset,
        end: Offset,
    ) -> Result<Segment, StoreError> {
        let layout = self.layout();
        let id = self.shared().take_segment_id();
        let content = seal::write_file(self.shared(), self.group(), id, |temporary| {
            let has_space = merge::has_space(self);
            let mut encoder = Encoder::create(self.group(), temporary, &layout, has_space)?;
            if let Some(segment) = divided {
                for events in segment.read(&layout)? {
                    let events = events?;
                    let count = offsets::count_before(&events, end);
                    encoder.write(&events.slice(0, count))?;
                    if count < events.num_rows() {
                        break;
                    }
                }
            } else {
                for rows in view.tail_rows(first, end) {
                    let events = layout.to_segment(&rows);
                    encoder.write(&events.map_err(|error| self.rows_error(error.to_string()))?)?;
                }
            }
            encoder.finish()
        })?;
        let copy = seal::segment(self, id, first, end, 0, content);
        copy.condemn();
        Ok(copy)
    }
}
