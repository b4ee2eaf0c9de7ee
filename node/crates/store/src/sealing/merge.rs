//! Merges small adjacent segments and deletes expired ones.
//!
//! Merging is size-tiered: four or more adjacent segments of one level become one segment of the
//! next level, so an event is rewritten about once per factor of four in size. The output replaces
//! the inputs atomically, both in the manifest and for readers.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use alluvium_core::ids::Offset;
use alluvium_core::schema::topic::TopicOptions;
use alluvium_formats::layout::Layout;
use parquet::file::metadata::ParquetMetaData;
use rocksdb::WriteBatch;

use super::pacing::Pacer;
use super::seal;
use super::splice::{RowGroup, Splicer};
use crate::error::StoreError;
use crate::keys;
use crate::options::SealStep;
use crate::partition_log::PartitionLog;
use crate::segment::encode::{Content, Encoder, ROW_GROUP_ROWS};
use crate::segment::file_writer::HasSpace;
use crate::segment::schema;
use crate::segment::{Segment, manifest, pages};

/// Minimum number of inputs of a merge.
const INPUTS_MIN: usize = 4;

/// Maximum number of inputs of a merge. This bounds the open files, and the work lost if the node
/// stops during a merge.
const INPUTS_MAX: usize = 64;

/// Maximum output size. Larger files would save little and make retention coarser.
pub(super) const OUTPUT_BYTES_MAX: u64 = 128 << 20;

/// A row group of wide events is large enough at this encoded, uncompressed size.
const ROW_GROUP_BYTES_MIN: i64 = 2 << 20;

/// The properties of a segment that merge selection uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    level: u32,
    bytes: u64,
}

impl Candidate {
    fn of(segment: &Segment, topic: &TopicOptions) -> Candidate {
        // A compacted segment stays apart from later ones, whose size decides the next compaction.
        let is_final = segment.tiered.is_some()
            || topic.is_compacted() && segment.compaction.end != Offset::ZERO
            || topic
                .segment_bytes()
                .is_some_and(|max| max < segment.file_bytes * INPUTS_MIN as u64);
        // No merge has room for such a segment.
        let bytes = if is_final { OUTPUT_BYTES_MAX + 1 } else { segment.file_bytes };
        Candidate { level: segment.level, bytes }
    }
}

/// Selects the next segments to merge: the first run that fits the limits, at the lowest level that
/// has one.
pub(crate) fn choose(segments: &[Candidate]) -> Option<Range<usize>> {
    let mut best: Option<(u32, Range<usize>)> = None;
    let mut start = 0;
    for run in segments.chunk_by(|one, next| one.level == next.level) {
        let level = run[0].level;
        let better = best.as_ref().is_none_or(|&(found, _)| level < found);
        if let Some(range) = choose_of_run(run).filter(|_| better) {
            best = Some((level, start + range.start..start + range.end));
        }
        start += run.len();
    }
    best.map(|(_, range)| range)
}

fn choose_of_run(run: &[Candidate]) -> Option<Range<usize>> {
    let mut start = 0;
    let mut bytes = 0;
    for (index, candidate) in run.iter().enumerate() {
        bytes += candidate.bytes;
        let full = OUTPUT_BYTES_MAX < bytes || index - start == INPUTS_MAX;
        if full && INPUTS_MIN <= index - start {
            return Some(start..index);
        }
        // Too few segments precede a large one, so the merge must start later.
        while OUTPUT_BYTES_MAX < bytes {
            bytes -= run[start].bytes;
            start += 1;
        }
    }
    (INPUTS_MIN <= run.len() - start).then_some(start..run.len())
}

/// Runs one merge. Returns false if there was nothing to merge.
pub(crate) fn merge_once(
    log: &Arc<PartitionLog>,
    stopping: &AtomicBool,
) -> Result<bool, StoreError> {
    // A merge would replace the inputs of a running compaction.
    let Some(_rewriting) = log.rewriting.try_lock() else { return Ok(false) };
    let shared = log.shared();
    let view = log.view();
    let segments = log.checkpointed(&view.segments);
    let stream = log.stream();
    let topic = stream.definition.schema.topic();
    let candidates = Vec::from_iter(segments.iter().map(|segment| Candidate::of(segment, topic)));
    let Some(range) = choose(&candidates) else { return Ok(false) };
    let inputs = &segments[range];
    let bytes = inputs.iter().map(|input| input.file_bytes).sum();
    if !shared.has_space_for(bytes) {
        return Err(StoreError::NoSpace);
    }
    // Opening would verify an unread input too, but without pacing.
    let mut pacer = Pacer::for_maintenance(shared);
    for input in inputs.iter().filter(|input| !input.is_verified()) {
        input.verify_unless(stopping, || pacer.pause())?;
    }
    if stopping.load(std::sync::atomic::Ordering::Relaxed) {
        return Err(StoreError::Closing);
    }
    let output = Arc::new(write_merged(log, inputs, stopping)?);
    output.condemn();
    if !swap(log, inputs.to_vec(), vec![output])? {
        return Ok(false);
    }
    shared.metrics.merges.increment();
    shared.metrics.segments_merged.add(inputs.len() as u64);
    Ok(true)
}

/// Deletes the segments that lie entirely before the start offset. Returns true if there were any.
pub(crate) fn expire(log: &Arc<PartitionLog>) -> Result<bool, StoreError> {
    let expiring = Arc::clone(log);
    log.shared().with_manifest(move |shared| {
        let log = expiring;
        if log.check_open().is_err() {
            return Ok(false);
        }
        let view = log.view();
        let segments = log.checkpointed(&view.segments);
        let count = segments.iter().take_while(|segment| segment.end <= view.start).count();
        let expired = &segments[..count];
        if expired.is_empty() {
            return Ok(false);
        }
        let mut batch = WriteBatch::default();
        for segment in expired {
            let key = keys::segment::encode(log.group(), segment.id);
            batch.delete_cf(shared.databases.meta(), key);
        }
        shared.write_manifest(batch)?;
        log.publish_expired(expired);
        shared.metrics.segments_expired.add(count as u64);
        Ok(true)
    })
}

/// Replaces the inputs with the outputs in the manifest and for readers, and keeps the files of the
/// outputs. Returns false if an input has been removed in the meantime, or waits for a checkpoint.
pub(crate) fn swap(
    log: &Arc<PartitionLog>,
    inputs: Vec<Arc<Segment>>,
    outputs: Vec<Arc<Segment>>,
) -> Result<bool, StoreError> {
    let merged = Arc::clone(log);
    log.shared().with_manifest(move |shared| {
        let log = merged;
        if log.check_open().is_err() {
            return Ok(false);
        }
        let view = log.view();
        let segments = log.checkpointed(&view.segments);
        let there = |input: &Arc<Segment>| segments.iter().any(|other| other.id == input.id);
        if !inputs.iter().all(there) {
            return Ok(false);
        }
        let meta = shared.databases.meta();
        let mut batch = WriteBatch::default();
        for input in &inputs {
            batch.delete_cf(meta, keys::segment::encode(log.group(), input.id));
        }
        for output in &outputs {
            batch.put_cf(
                meta,
                keys::segment::encode(log.group(), output.id),
                manifest::encode(output),
            );
        }
        shared.write_manifest(batch)?;
        outputs.iter().for_each(|output| output.keep());
        shared.reach(SealStep::MergeManifestWritten);
        log.publish_merge(&inputs, &outputs);
        Ok(true)
    })
}

fn write_merged(
    log: &PartitionLog,
    inputs: &[Arc<Segment>],
    stopping: &AtomicBool,
) -> Result<Segment, StoreError> {
    let shared = log.shared();
    let (first, end) = (inputs[0].first, inputs[inputs.len() - 1].end);
    let level = 1 + inputs.iter().map(|input| input.level).max().unwrap_or(0);
    let footers = inputs.iter().map(read_metadata).collect::<Result<Vec<_>, _>>()?;
    let groups = footers.iter().flat_map(ParquetMetaData::row_groups);
    let layout = log.layout();
    let is_good = are_large_enough(groups.map(|it| (it.num_rows(), it.total_byte_size())))
        && footers.iter().all(|footer| schema::version(footer) == layout.version());
    let id = shared.take_segment_id();
    let content = seal::write_file(shared, log.group(), id, |temporary| {
        // Large enough row groups of the present layout are copied without decoding.
        if is_good {
            splice(log, &layout, inputs, &footers, temporary, stopping)
        } else {
            reencode(log, &layout, inputs, temporary, stopping)
        }
    })?;
    shared.reach(SealStep::MergeNamed);
    Ok(seal::segment(log, id, first, end, level, content).compacted_like(inputs))
}

/// True if row groups with these row and byte counts are, on average, large enough to copy as is.
fn are_large_enough(groups: impl Iterator<Item = (i64, i64)>) -> bool {
    let (mut count, mut rows, mut bytes) = (0, 0, 0);
    for group in groups {
        (count, rows, bytes) = (count + 1, rows + group.0, bytes + group.1);
    }
    ROW_GROUP_ROWS as i64 / 2 * count <= rows || ROW_GROUP_BYTES_MIN * count <= bytes
}

/// Returns a space check that aborts a merge, which may take minutes, if the disk fills up.
pub(super) fn has_space(log: &PartitionLog) -> HasSpace {
    let shared = Arc::clone(log.shared());
    Box::new(move |bytes| shared.has_space_for(bytes))
}

fn reencode(
    log: &PartitionLog,
    layout: &Layout,
    inputs: &[Arc<Segment>],
    temporary: &Path,
    stopping: &AtomicBool,
) -> Result<Content, StoreError> {
    let mut encoder = Encoder::create(log.group(), temporary, layout, has_space(log))?;
    let mut pacer = Pacer::for_maintenance(log.shared());
    for input in inputs {
        for batch in input.read(layout)? {
            if stopping.load(std::sync::atomic::Ordering::Relaxed) {
                return Err(StoreError::Closing);
            }
            pacer.encode(&mut encoder, &batch?)?;
        }
    }
    encoder.finish()
}

fn splice(
    log: &PartitionLog,
    layout: &Layout,
    inputs: &[Arc<Segment>],
    footers: &[ParquetMetaData],
    temporary: &Path,
    stopping: &AtomicBool,
) -> Result<Content, StoreError> {
    let mut splicer = Splicer::create(log.group(), temporary, layout, has_space(log))?;
    let mut pacer = Pacer::for_maintenance(log.shared());
    for (input, footer) in inputs.iter().zip(footers) {
        let file = &input.open()?;
        for index in 0..footer.num_row_groups() {
            if stopping.load(std::sync::atomic::Ordering::Relaxed) {
                return Err(StoreError::Closing);
            }
            splicer.copy(&[RowGroup { file, footer, index }], &mut pacer)?;
        }
    }
    let parts = inputs.iter().map(|input| (input.event_count(), input.columns.as_slice()));
    splicer.finish(&Vec::from_iter(parts))
}

fn read_metadata(segment: &Arc<Segment>) -> Result<ParquetMetaData, StoreError> {
    let mut file = segment.open()?;
    let footer = Arc::unwrap_or_clone(segment.metadata(&mut file)?);
    pages::with_index(&file, footer).map_err(|reason| segment.corrupt(&reason))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn candidates(text: &str) -> Vec<Candidate> {
        let parse = |word: &str| {
            let (level, bytes) = word.split_once(':').unwrap();
            Candidate { level: level.parse().unwrap(), bytes: bytes.parse::<u64>().unwrap() << 20 }
        };
        text.split_whitespace().map(parse).collect()
    }

    fn check(segments: &str, expected: Option<Range<usize>>) {
        assert_eq!(choose(&candidates(segments)), expected, "{segments}");
    }

    #[test]
    fn neighbours_of_the_lowest_level_are_chosen() {
        check("", None);
        check("0:1 0:1 0:1", None);
        check("0:1 0:1 0:1 0:1", Some(0..4));
        check("1:4 0:1 0:1 0:1 0:1 0:1", Some(1..6));
        check("1:4 1:4 1:4 1:4 0:1 0:1 0:1 0:1", Some(4..8));
        check("1:4 1:4 1:4 1:4 0:1 0:1 0:1", Some(0..4));
        check("0:1 0:1 1:4 0:1 0:1", None);
    }

    #[test]
    fn row_groups_are_large_enough_by_rows_or_bytes() {
        let good = |groups: &[(i64, i64)]| are_large_enough(groups.iter().copied());
        assert!(good(&[(131_072, 900_000), (9_000, 60_000)]), "narrow events");
        assert!(good(&[(6_000, 9 << 20), (6_000, 9 << 20)]), "wide events");
        assert!(!good(&[(100_000, 3 << 20), (10, 500), (10, 500)]), "most are tiny");
    }

    #[test]
    fn outputs_stay_below_the_limit() {
        check("1:40 1:40 1:40 1:40", None);
        check("1:100 1:20 1:20 1:20 1:20", Some(1..5));
        check("1:40 1:40 1:10 1:10 1:10 1:100", Some(0..5));
        check("1:30 1:30 1:30 1:30 1:30 1:30 1:30", Some(0..4));
    }

    #[test]
    fn a_month_of_small_seals_ends_in_few_files() {
        let mut segments: Vec<Candidate> = Vec::new();
        let mut written = 0;
        for _ in 0..9_000 {
            segments.push(Candidate { level: 0, bytes: 100 << 10 });
            while let Some(range) = choose(&segments) {
                let inputs = &segments[range.clone()];
                let level = 1 + inputs[0].level;
                let bytes = inputs.iter().map(|input| input.bytes).sum();
                written += bytes;
                segments.splice(range, [Candidate { level, bytes }]);
            }
        }
        assert!(segments.len() <= 30, "{} files", segments.len());
        assert!(written <= 9_000 * (100 << 10) * 6, "{} MiB written again", written >> 20);
    }

    proptest! {
        #[test]
        fn every_choice_keeps_the_rules(
            sizes in prop::collection::vec((0_u32..3, 0_u64..60), 0..80),
        ) {
            let segments: Vec<Candidate> =
                sizes.iter().map(|&(level, mib)| Candidate { level, bytes: mib << 20 }).collect();
            let Some(range) = choose(&segments) else { return Ok(()) };
            let chosen = &segments[range];
            prop_assert!((INPUTS_MIN..=INPUTS_MAX).contains(&chosen.len()));
            prop_assert!(chosen.iter().all(|input| input.level == chosen[0].level));
            prop_assert!(chosen.iter().map(|input| input.bytes).sum::<u64>() <= OUTPUT_BYTES_MAX);
        }
    }
}
