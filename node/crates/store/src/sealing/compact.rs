//! Brings the segments of a raw stream to a [`CompactionPoint`].
//!
//! A *pass* finds the last offset of each key among the dirty records, and then writes all segments
//! up to there again. It goes from the oldest to the newest, so a tombstone never leaves before its
//! key's values. Each segment records its point, so an interrupted pass loses only one file's work.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::meta::cleanup::{CompactionPoint, SegmentSummary};
use alluvium_core::schema::OffsetSet;
use alluvium_formats::columns::offsets;
use alluvium_formats::layout::Layout;
use arrow::array::{Array, AsArray, BinaryArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;

use super::pacing::Pacer;
use super::{merge, seal};
use crate::error::StoreError;
use crate::partition_log::{PartitionLog, PartitionView};
use crate::segment::Segment;
use crate::segment::encode::Encoder;

/// One pass over a partition.
struct Pass<'a> {
    log: &'a Arc<PartitionLog>,
    layout: Arc<Layout>,
    deleted: OffsetSet,
    is_stopping: &'a dyn Fn() -> bool,
    /// The secret of the hashes, so that no producer can make two keys collide.
    secret: RandomState,
    /// The last offset of each dirty key, by 128 bits of its hash.
    last: HashMap<[u64; 2], i64>,
}

impl PartitionView {
    /// Returns true if no record is left that a point removes.
    #[must_use]
    pub fn has_reached(&self, point: CompactionPoint) -> bool {
        point.end <= self.sealed_end
            && self.segments.iter().all(|segment| segment.compacted_to().includes(point))
    }

    /// Returns true if compaction may have removed records from `next` on.
    #[must_use]
    pub fn is_compacted_beyond(&self, next: Offset) -> bool {
        self.segments.iter().any(|segment| next < segment.compaction.end.min(segment.end))
    }
}

impl PartitionLog {
    /// Describes the segments for the choice of the next point.
    #[must_use]
    pub fn segment_summaries(&self) -> Vec<SegmentSummary> {
        let layout = self.layout();
        let value = layout.stored_name("value");
        let summary = |segment: &Arc<Segment>| SegmentSummary {
            offsets: segment.first..segment.end,
            bytes: segment.parquet_bytes(),
            oldest: segment.oldest_appended_at,
            newest: segment.newest_appended_at,
            has_tombstones: segment.columns.iter().any(|it| it.name == value && it.null_count != 0),
        };
        self.view().segments.iter().map(summary).collect()
    }

    /// Runs one pass towards a point whose records are sealed, with about `keys_max` keys in
    /// memory. Blocks.
    ///
    /// # Errors
    /// Fails if a segment cannot be read or written, or `is_stopping` returns true.
    pub fn compact(
        self: &Arc<Self>,
        target: CompactionPoint,
        keys_max: usize,
        is_stopping: &dyn Fn() -> bool,
    ) -> Result<(), StoreError> {
        let _rewriting = self.rewriting.lock();
        let layout = self.layout();
        let deleted = self.stream().definition.schema.deleted().of(self.number());
        let secret = RandomState::new();
        let mut pass =
            Pass { log: self, layout, deleted, is_stopping, secret, last: HashMap::new() };

        let mut segments = self.view().segments.to_vec();
        let clean_end = segments.iter().map(|segment| segment.compacted_to().end).min();
        let end = pass.find_keys(&segments, clean_end.unwrap_or_default()..target.end, keys_max)?;
        let point = target.least(CompactionPoint::at(end));

        // Small neighbours become one file. Each group is dropped in turn, which frees its files.
        let limit = self.stream().definition.schema.topic().segment_bytes();
        let bytes_max = limit.unwrap_or(u64::MAX).min(merge::OUTPUT_BYTES_MAX);
        segments.retain(|segment| segment.first < end);
        while !segments.is_empty() {
            let count = self.group_length(&segments, bytes_max);
            let inputs = Vec::from_iter(segments.drain(..count));
            if inputs.iter().all(|input| input.compacted_to().includes(point)) {
                continue;
            }
            let output = pass.rewrite(&inputs, point)?;
            if !merge::swap(self, inputs, vec![output])? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the number of leading segments that become one. A segment expires with its newest
    /// record, so a group spans only a part of the retention.
    fn group_length(&self, segments: &[Arc<Segment>], bytes_max: u64) -> usize {
        let span_max = self.stream().definition.retention.map(|retention| retention / 4);
        let mut bytes = 0;
        let mut oldest = None;
        let fits = |segment: &&Arc<Segment>| {
            if segment.event_count() == 0 {
                return true;
            }
            bytes += segment.parquet_bytes();
            let oldest = *oldest.get_or_insert(segment.oldest_appended_at);
            let span = segment.newest_appended_at.since(oldest);
            bytes <= bytes_max && span_max.is_none_or(|max| span <= max)
        };
        segments.iter().take_while(fits).count().max(1)
    }
}

impl Pass<'_> {
    /// Reads the keys of dirty records until there are enough. Returns the offset after them.
    fn find_keys(
        &mut self,
        segments: &[Arc<Segment>],
        dirty: Range<Offset>,
        keys_max: usize,
    ) -> Result<Offset, StoreError> {
        let layout = Arc::clone(&self.layout);
        let mut pacer = Pacer::for_maintenance(self.log.shared());
        for segment in segments.iter().filter(|it| dirty.start < it.end && it.first < dirty.end) {
            for events in segment.read(&layout)? {
                let events = self.prepared(&offsets::within(&events?, dirty.clone()))?;
                let keys = self.column(&events, "key");
                for (key, &offset) in keys.iter().zip(offsets::of(&events).values()) {
                    if keys_max <= self.last.len() {
                        return Ok(Offset(offset.cast_unsigned()));
                    }
                    if let Some(key) = key {
                        self.last.insert(self.hash(key), offset);
                    }
                }
                pacer.pause();
            }
        }
        Ok(dirty.end)
    }

    /// Writes the remaining events of adjacent segments as one, which the manifest has yet to take.
    fn rewrite(
        &self,
        inputs: &[Arc<Segment>],
        point: CompactionPoint,
    ) -> Result<Arc<Segment>, StoreError> {
        let log = self.log;
        let id = log.shared().take_segment_id();
        let mut pacer = Pacer::for_maintenance(log.shared());
        let content = seal::write_file(log.shared(), log.group(), id, |path| {
            let has_space = merge::has_space(log);
            let mut encoder = Encoder::create(log.group(), path, &self.layout, has_space)?;
            for input in inputs {
                for events in input.read(&self.layout)? {
                    pacer
                        .encode(&mut encoder, &self.remaining(&self.prepared(&events?)?, point)?)?;
                }
            }
            encoder.finish()
        })?;
        let last = &inputs[inputs.len() - 1];
        let mut output =
            seal::segment(log, id, inputs[0].first, last.end, inputs[0].level, content);
        output.compaction = point;
        if output.event_count() == 0 {
            output.oldest_appended_at = last.newest_appended_at;
            output.newest_appended_at = last.newest_appended_at;
        }
        output.condemn();
        Ok(Arc::new(output))
    }

    /// Returns the events that a point keeps. A record without a key stays.
    fn remaining(
        &self,
        events: &RecordBatch,
        point: CompactionPoint,
    ) -> Result<RecordBatch, StoreError> {
        let keys = self.column(events, "key");
        let values = self.column(events, "value");
        let is_kept = |(row, offset): (usize, &i64)| {
            let is_expired = values.is_null(row) && offset.cast_unsigned() < point.tombstones_end.0;
            let is_last =
                || self.last.get(&self.hash(keys.value(row))).is_none_or(|last| last <= offset);
            Some(keys.is_null(row) || !is_expired && is_last())
        };
        let kept: BooleanArray =
            offsets::of(events).values().iter().enumerate().map(is_kept).collect();
        filter_record_batch(events, &kept).map_err(|error| self.log.rows_error(error.to_string()))
    }

    /// Leaves out the events that `DELETE` has taken, whose keys a replica may have overwritten.
    fn prepared(&self, events: &RecordBatch) -> Result<RecordBatch, StoreError> {
        if (self.is_stopping)() {
            return Err(StoreError::Closing);
        }
        let kept = self.deleted.lacks_each(offsets::of(events).values());
        filter_record_batch(events, &kept.into())
            .map_err(|error| self.log.rows_error(error.to_string()))
    }

    /// Returns a part of the records. A stream that is no longer compacted may have dropped it.
    fn column(&self, events: &RecordBatch, name: &str) -> BinaryArray {
        let column = events.column_by_name(self.layout.stored_name(name));
        let column = column.and_then(|column| column.as_binary_opt().cloned());
        column.unwrap_or_else(|| BinaryArray::new_null(events.num_rows()))
    }

    fn hash(&self, key: &[u8]) -> [u64; 2] {
        [false, true].map(|half| self.secret.hash_one((half, key)))
    }
}
