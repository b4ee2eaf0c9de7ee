//! Decides how far the partitions of Kafka topics are compacted, and records DeleteRecords.
//!
//! The records of a compacted partition are a function of its log and its [`CompactionPoint`], so
//! all replicas that have reached a point agree. The catalog orders each new point with the
//! creation of views. An earlier view has read the records before the point already, and a later
//! one waits until its replica has reached the point.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! point:    end u64 | tombstones end u64
//! change:   1 u8 | start u64
//!           or: 2 u8 | point | newest view u64 | at i64
//! cleanups: list of (stream u64 | partition u32 | start u64 | point | newest view u64 | at i64
//!           | aging end u64 | aging since i64)
//! ```

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::holds::Holds;
use super::{Meta, MetaOutcome};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{Offset, PartitionNumber, StreamId, ViewId};
use crate::schema::topic::TopicOptions;
use crate::time::Time;

/// Kafka's defaults of `delete.retention.ms` and `min.cleanable.dirty.ratio`.
const TOMBSTONE_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);
const DIRTY_RATIO: f64 = 0.5;

const KIND_DELETE: u8 = 1;
const KIND_COMPACT: u8 = 2;

const CLEANUP_BYTES: usize = 68;

pub(super) type Cleanups = BTreeMap<(StreamId, PartitionNumber), Cleanup>;

/// The extent of a partition's compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionPoint {
    /// Of the records before this offset, only the last of each key is left.
    pub end: Offset,
    /// No tombstone is left before this offset, which is not after `end`.
    pub tombstones_end: Offset,
}

/// The records that one partition has given up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleanup {
    /// The offset before which DeleteRecords has deleted. The log follows when views allow it.
    pub start: Offset,
    /// The point that all replicas are to reach.
    pub point: CompactionPoint,
    /// The number of the newest generation of any view when the point was set.
    newest_view: u64,
    /// The time at which the point was set.
    pub at: Time,
    /// The end and the time of the earlier point whose tombstones are removed next.
    aging_end: Offset,
    aging_since: Time,
}

/// A change of a [`Cleanup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CleanupChange {
    /// Deletes the records before an offset.
    Delete(Offset),
    /// Sets a later point, unless a view may need the records before it.
    Compact {
        /// The new point.
        point: CompactionPoint,
        /// The newest generation that the proposer knows. Its folds have stored those records.
        checked: ViewId,
        /// The proposer's clock.
        at: Time,
    },
}

/// The properties of a segment that decide when a compaction is due.
#[derive(Clone, Debug)]
pub struct SegmentSummary {
    /// The offsets that the segment covers.
    pub offsets: Range<Offset>,
    /// The size of its file.
    pub bytes: u64,
    /// The append time of its first record.
    pub oldest: Time,
    /// The append time of its last record.
    pub newest: Time,
    /// True if some record has no value.
    pub has_tombstones: bool,
}

impl CompactionPoint {
    /// Returns the point that has both ends at an offset.
    #[must_use]
    pub fn at(offset: Offset) -> CompactionPoint {
        CompactionPoint { end: offset, tombstones_end: offset }
    }

    /// Returns true if this point removes every record that `other` does.
    #[must_use]
    pub fn includes(self, other: CompactionPoint) -> bool {
        self.least(other) == other
    }

    /// Returns the greatest point that both include.
    #[must_use]
    pub fn least(self, other: CompactionPoint) -> CompactionPoint {
        let tombstones_end = self.tombstones_end.min(other.tombstones_end);
        CompactionPoint { end: self.end.min(other.end), tombstones_end }
    }

    /// Returns the least point that includes both.
    #[must_use]
    pub fn greatest(self, other: CompactionPoint) -> CompactionPoint {
        let tombstones_end = self.tombstones_end.max(other.tombstones_end);
        CompactionPoint { end: self.end.max(other.end), tombstones_end }
    }

    /// Writes the point.
    pub fn encode(self, writer: &mut Writer) {
        writer.u64(self.end.0);
        writer.u64(self.tombstones_end.0);
    }

    /// Reads a point.
    pub fn decode(reader: &mut Reader<'_>) -> Result<CompactionPoint, Malformed> {
        Ok(CompactionPoint { end: Offset(reader.u64()?), tombstones_end: Offset(reader.u64()?) })
    }
}

impl Cleanup {
    /// Returns true if a view is older than the point, and so may include removed records.
    #[must_use]
    pub fn follows(&self, view: ViewId) -> bool {
        self.point.end != Offset::ZERO && view.generation().0 <= self.newest_view
    }

    /// Returns the next point, if one is due. Views still need the records from `held` on.
    #[must_use]
    pub fn next_point(
        &self,
        topic: &TopicOptions,
        segments: &[SegmentSummary],
        held: Offset,
        now: Time,
    ) -> Option<CompactionPoint> {
        let mut next = self.point;

        // Dirty segments follow the point, and are old enough to be compacted.
        let lag_min = topic.duration("min.compaction.lag.ms").unwrap_or_default();
        let (clean, later) =
            segments.split_at(segments.partition_point(|it| it.offsets.end <= self.point.end));
        let is_ready =
            |it: &&SegmentSummary| it.offsets.end <= held && lag_min <= now.since(it.newest);
        let dirty = &later[..later.iter().take_while(is_ready).count()];
        next.end = dirty.last().map_or(next.end, |last| last.offsets.end);

        // A compaction writes the clean segments again, so it waits for enough dirty ones.
        let bytes = |of: &[SegmentSummary]| of.iter().map(|it| it.bytes).sum::<u64>() as f64;
        let ratio = topic.settings.get("min.cleanable.dirty.ratio").and_then(|it| it.parse().ok());
        let is_enough =
            ratio.unwrap_or(DIRTY_RATIO) * (bytes(clean) + bytes(dirty)) <= bytes(dirty);
        let lag_max = topic.duration("max.compaction.lag.ms").unwrap_or(Duration::MAX);
        let is_due = dirty.first().is_some_and(|it| is_enough || lag_max <= now.since(it.oldest));

        // A tombstone's time runs from the removal of its values, which a reader may just have got.
        let retention = topic.duration("delete.retention.ms").unwrap_or(TOMBSTONE_RETENTION);
        for (end, since) in [(self.aging_end, self.aging_since), (self.point.end, self.at)] {
            if retention <= now.since(since) {
                next.tombstones_end = next.tombstones_end.max(end);
            }
        }
        let has_expired = segments.iter().filter(|it| it.has_tombstones).any(|it| {
            it.offsets.start.max(self.point.tombstones_end)
                < it.offsets.end.min(next.tombstones_end)
        });
        ((is_due || has_expired) && next.end <= held).then_some(next)
    }

    /// Forgets the offsets from `end` on, which a recovered partition assigns again.
    pub(super) fn cut(&mut self, end: Offset) {
        self.start = self.start.min(end);
        self.point = self.point.least(CompactionPoint::at(end));
        self.aging_end = self.aging_end.min(end);
    }
}

impl Holds {
    /// Returns what a partition has given up.
    #[must_use]
    pub fn cleanup(&self, stream: StreamId, partition: PartitionNumber) -> Cleanup {
        self.cleanups.get(&(stream, partition)).copied().unwrap_or_default()
    }

    /// Returns the cleanups of the partitions of a stream that have been compacted.
    pub fn compactions(&self, stream: StreamId) -> impl Iterator<Item = &Cleanup> {
        let keys = (stream, PartitionNumber(0))..=(stream, PartitionNumber(u32::MAX));
        let cleanups = self.cleanups.range(keys).map(|(_, cleanup)| cleanup);
        cleanups.filter(|cleanup| cleanup.point.end != Offset::ZERO)
    }

    /// Returns true if a stream has been compacted since a view was created.
    #[must_use]
    pub fn is_compacted_since(&self, stream: StreamId, view: ViewId) -> bool {
        self.compactions(stream).any(|cleanup| cleanup.follows(view))
    }
}

impl Meta {
    pub(super) fn clean_up(
        &mut self,
        id: StreamId,
        partition: PartitionNumber,
        change: CleanupChange,
    ) -> MetaOutcome {
        let stream = self.streams.values().find(|stream| stream.id == id);
        let Some(stream) = stream.filter(|stream| stream.definition.expires()) else {
            return MetaOutcome::NothingToDo;
        };
        let mut cleanup = self.holds.cleanup(id, partition);
        match change {
            CleanupChange::Delete(start) => cleanup.start = cleanup.start.max(start),
            CleanupChange::Compact { point, checked, at } => {
                let is_held = self.views.generations().any(|view| checked < view.id)
                    || self.holds.first_held(id, partition).is_some_and(|held| held < point.end);
                let is_wanted = stream.definition.schema.topic().is_compacted();
                if is_held || !is_wanted || !point.includes(cleanup.point) {
                    return MetaOutcome::NothingToDo;
                }
                cleanup = Cleanup { point, newest_view: checked.0, at, ..cleanup };
                if cleanup.aging_end <= point.tombstones_end {
                    cleanup.aging_end = point.end;
                    cleanup.aging_since = at;
                }
            }
        }
        Arc::make_mut(&mut self.holds).cleanups.insert((id, partition), cleanup);
        MetaOutcome::HoldsChanged
    }

    /// Returns the cleanups of the streams that have not been purged.
    pub(super) fn remaining_cleanups(&self) -> Cleanups {
        let of = |id| (id, PartitionNumber(0))..=(id, PartitionNumber(u32::MAX));
        let kept =
            self.stored_streams().flat_map(|stream| self.holds.cleanups.range(of(stream.id)));
        kept.map(|(key, cleanup)| (*key, *cleanup)).collect()
    }
}

impl CleanupChange {
    pub(super) fn encode(self, writer: &mut Writer) {
        match self {
            CleanupChange::Delete(start) => {
                writer.u8(KIND_DELETE);
                writer.u64(start.0);
            }
            CleanupChange::Compact { point, checked, at } => {
                writer.u8(KIND_COMPACT);
                point.encode(writer);
                writer.u64(checked.0);
                writer.i64(at.0);
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<CleanupChange, Malformed> {
        let at = reader.position();
        match reader.u8()? {
            KIND_DELETE => Ok(CleanupChange::Delete(Offset(reader.u64()?))),
            KIND_COMPACT => Ok(CleanupChange::Compact {
                point: CompactionPoint::decode(reader)?,
                checked: ViewId(reader.u64()?),
                at: Time(reader.i64()?),
            }),
            found => Err(Malformed::Unknown { what: "cleanup", found: found.into(), at }),
        }
    }
}

pub(super) fn encode_cleanups(writer: &mut Writer, cleanups: &Cleanups) {
    writer.count(cleanups.len());
    for ((stream, partition), cleanup) in cleanups {
        writer.u64(stream.0);
        writer.u32(partition.0);
        writer.u64(cleanup.start.0);
        cleanup.point.encode(writer);
        writer.u64(cleanup.newest_view);
        writer.i64(cleanup.at.0);
        writer.u64(cleanup.aging_end.0);
        writer.i64(cleanup.aging_since.0);
    }
}

pub(super) fn decode_cleanups(reader: &mut Reader<'_>) -> Result<Cleanups, Malformed> {
    let mut cleanups = Cleanups::new();
    for _ in 0..reader.count(CLEANUP_BYTES)? {
        let key = (StreamId(reader.u64()?), PartitionNumber(reader.u32()?));
        let cleanup = Cleanup {
            start: Offset(reader.u64()?),
            point: CompactionPoint::decode(reader)?,
            newest_view: reader.u64()?,
            at: Time(reader.i64()?),
            aging_end: Offset(reader.u64()?),
            aging_since: Time(reader.i64()?),
        };
        cleanups.insert(key, cleanup);
    }
    Ok(cleanups)
}
