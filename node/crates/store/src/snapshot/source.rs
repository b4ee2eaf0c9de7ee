//! The sending side of a snapshot: a consistent pair of durable checkpoint and segments.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::{GroupId, Offset, SegmentId};
use alluvium_core::replica::Checkpoint;

use super::{SegmentOffer, SnapshotOffer};
use crate::checkpoints;
use crate::error::StoreError;
use crate::open_logs::OpenLogs;
use crate::segment::{Segment, SegmentFile};
use crate::shared::Shared;

/// A checkpoint and its segments. The files stay pinned until this is dropped, regardless of merges
/// and retention.
pub struct GroupSnapshot {
    /// The durable checkpoint, with membership and state.
    pub checkpoint: Checkpoint,
    /// The segments up to the checkpoint. A group without events has none.
    pub offer: SnapshotOffer,
    group: GroupId,
    pinned: BTreeMap<SegmentId, Arc<Segment>>,
    /// True if it offers the Parquet files of tiered segments instead of their stubs.
    is_whole: bool,
}

/// Reads a group's durable checkpoint and pins the segments up to it.
pub(crate) fn take_snapshot(
    shared: &Shared,
    logs: &OpenLogs,
    group: GroupId,
) -> Result<GroupSnapshot, StoreError> {
    let log = logs.get(group);
    // The lock keeps the replica row and the partition view consistent.
    let _manifest = shared.manifest.lock();
    if let Some(log) = &log {
        log.check_open()?;
    }
    let row = shared.replica_row(group)?;
    let Some(digest) = row.checkpoint else { return Err(StoreError::NoCheckpoint { group }) };
    let state = checkpoints::read(shared, group, row.truncated, digest)?;
    let (mut segments, start) = match &log {
        Some(log) => {
            let view = log.view();
            (log.checkpointed(&view.segments).to_vec(), view.start.min(row.sealed_end))
        }
        None => (Vec::new(), row.sealed_end),
    };
    let end = segments.last().map_or(row.sealed_end, |segment| segment.end);
    if end != row.sealed_end {
        let reason = format!("the segments end at {end}, not at {}", row.sealed_end);
        return Err(StoreError::Rows { group, action: "take a snapshot", reason });
    }
    segments.extend(log.iter().flat_map(|log| log.listed_load()));
    let checkpoint = Checkpoint { position: row.truncated, members: row.members, state };
    Ok(GroupSnapshot::new(group, checkpoint, start..end, &segments))
}

impl GroupSnapshot {
    /// Pins the segments that hold the retained `offsets`.
    pub(crate) fn new(
        group: GroupId,
        checkpoint: Checkpoint,
        offsets: Range<Offset>,
        segments: &[Arc<Segment>],
    ) -> GroupSnapshot {
        let first = segments.first().map_or(offsets.end, |segment| segment.first);
        let offer = SnapshotOffer {
            position: checkpoint.position,
            start: offsets.start.max(first),
            sealed_end: offsets.end,
            segments: segments.iter().map(|segment| SegmentOffer::new(segment)).collect(),
        };
        let pinned = segments.iter().map(|segment| (segment.id, Arc::clone(segment))).collect();
        GroupSnapshot { checkpoint, offer, group, pinned, is_whole: false }
    }

    /// Returns the snapshot for a backup: with the events of tiered segments, and without a load.
    #[must_use]
    pub fn whole(mut self) -> GroupSnapshot {
        let sealed_end = self.offer.sealed_end;
        self.offer.segments.retain(|offer| offer.end <= sealed_end);
        for offer in &mut self.offer.segments {
            *offer = SegmentOffer::new(&self.pinned[&offer.id].as_local());
        }
        GroupSnapshot { is_whole: true, ..self }
    }

    /// Opens a segment's file for verified reads; see [`Segment::open`].
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the file is corrupt, [`StoreError::Staging`] if the snapshot has
    /// no such segment.
    pub fn open(&self, segment: SegmentId) -> Result<SegmentFile, StoreError> {
        let Some(pinned) = self.pinned.get(&segment) else {
            let reason = format!("there is no segment {segment}");
            return Err(StoreError::Staging { group: self.group, reason });
        };

        if self.is_whole { pinned.open() } else { pinned.open_local() }
    }
}

impl fmt::Debug for GroupSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupSnapshot")
            .field("group", &self.group)
            .field("position", &self.offer.position)
            .field("segments", &self.offer.segments.len())
            .finish_non_exhaustive()
    }
}
