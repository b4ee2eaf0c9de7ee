//! Sealing: writes the tail as a segment, checkpoints the state machine, and truncates the log.
//!
//! Crash safety depends on the order of the steps:
//!
//! 1. Write a temporary file, sync it, rename it, and sync the directory.
//! 2. Write and flush the checkpoint.
//! 3. In one synced batch, add the segment, reference the checkpoint and delete the entries.
//!
//! A crash before step 3 leaves only an unreferenced file and checkpoint. After it, the seal is
//! complete.
//!
//! The unsealed events of a load become a second segment, in the same steps.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use alluvium_core::ids::{GroupId, Index, Offset, SegmentId};
use alluvium_core::meta::cleanup::CompactionPoint;
use alluvium_core::replica::Checkpoint;
use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_core::time::Time;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Date32Type, TimeUnit, TimestampMicrosecondType};
use rocksdb::WriteBatch;

use super::contents::Contents;
use super::pacing::Pacer;
use crate::error::StoreError;
use crate::keys::replica::{CheckpointDigest, ReplicaRow};
use crate::options::SealStep;
use crate::partition_log::{LoadView, PartitionLog};
use crate::segment::encode::Content;
use crate::segment::health::Health;
use crate::segment::{ColumnStatistics, Segment, file_name, manifest};
use crate::shared::Shared;
use crate::tail::Tail;
use crate::{checkpoints, files, keys};

/// A seal starts if its file fits at this ratio. The writer checks the space as the file grows.
const COMPRESSION_RATIO: u64 = 4;

/// Receives the index through which the log was truncated. On error nothing has changed, and the
/// caller may retry later.
pub type SealDone = Box<dyn FnOnce(Result<Index, StoreError>) + Send>;

/// A request to seal a partition's tail.
pub struct SealTask {
    /// The partition to seal.
    pub log: Arc<PartitionLog>,
    /// The state machine after applying all entries for the events before `end`.
    pub checkpoint: Checkpoint,
    /// The offset after the last event to seal, which is the checkpoint's end offset.
    pub end: Offset,
    /// The completion callback. Runs on the seal thread.
    pub done: SealDone,
}

/// The segments that go with a partition's new checkpoint.
struct Sealed {
    log: Arc<PartitionLog>,
    /// The events of its tail.
    segment: Option<Arc<Segment>>,
    /// All events of its load.
    load: LoadView,
}

/// Seals the tail up to `end` and the load, and truncates the log through the checkpoint.
pub(crate) fn seal(
    log: &Arc<PartitionLog>,
    checkpoint: &Checkpoint,
    end: Offset,
    mut load: LoadView,
) -> Result<Index, StoreError> {
    let shared = log.shared();
    log.check_open()?;
    if let Some(index) = truncated_already(shared, log.group(), checkpoint)? {
        return Ok(index);
    }
    let segment = write_tail(log, end)?;
    let loaded = write_load(log, &std::mem::take(&mut load.tail)).inspect_err(|_| {
        segment.iter().for_each(|segment| segment.condemn());
    })?;
    load.segments.extend(loaded.clone());
    let written = Vec::from_iter(segment.iter().chain(&loaded).cloned());

    let sealed = Sealed { log: Arc::clone(log), segment, load };
    let through = truncate(shared, log.group(), checkpoint, Some(sealed)).inspect_err(|_| {
        written.iter().for_each(|segment| segment.condemn());
    })?;
    for segment in &written {
        shared.metrics.segments_sealed.increment();
        shared.metrics.events_sealed.add(segment.event_count());
    }
    shared.reach(SealStep::Published);
    checkpoints::clear_unreferenced(shared, log.group())?;
    Ok(through)
}

/// Checkpoints and truncates the log of a group that has no events.
pub(crate) fn checkpoint_only(
    shared: &Shared,
    group: GroupId,
    checkpoint: &Checkpoint,
) -> Result<Index, StoreError> {
    if let Some(index) = truncated_already(shared, group, checkpoint)? {
        return Ok(index);
    }
    let index = truncate(shared, group, checkpoint, None)?;
    checkpoints::clear_unreferenced(shared, group)?;
    Ok(index)
}

/// Returns the current truncation index if it already covers `checkpoint`. Such a checkpoint
/// predates the last seal, so its events are already in segments.
fn truncated_already(
    shared: &Shared,
    group: GroupId,
    checkpoint: &Checkpoint,
) -> Result<Option<Index>, StoreError> {
    let truncated = shared.replica_row(group)?.truncated.index;
    Ok((checkpoint.position.index <= truncated).then_some(truncated))
}

fn truncate(
    shared: &Shared,
    group: GroupId,
    checkpoint: &Checkpoint,
    sealed: Option<Sealed>,
) -> Result<Index, StoreError> {
    let digest = checkpoints::write(shared, group, checkpoint)?;
    shared.reach(SealStep::CheckpointWritten);
    let checkpoint = checkpoint.clone();
    let truncated = shared.with_manifest(move |shared| {
        sealed.as_ref().map_or(Ok(()), |sealed| sealed.log.check_open())?;
        let mut row = shared.replica_row(group)?;
        if checkpoint.position.index <= row.truncated.index {
            return Err(StoreError::Replaced { group });
        }

        // One batch moves the events from the log to the segments.
        let mut batch = WriteBatch::default();
        let mut unlisted = Vec::new();
        if let Some(sealed) = &sealed {
            unlisted = list_segments(sealed, &mut row, &mut batch)?;
        }
        add_truncation(shared, group, row, &checkpoint, digest, &mut batch);
        shared.write_manifest(batch)?;
        shared.reach(SealStep::ManifestWritten);

        // Publish under the lock, so that any lock holder sees a view that matches the manifest.
        if let Some(Sealed { log, segment, load }) = sealed {
            log.publish_seal(segment);
            log.publish_load(load);
        }
        unlisted.iter().for_each(|segment| segment.condemn());
        Ok(checkpoint.position.index)
    })?;
    shared.entry_files.sweep(&shared.databases, group, Index(0));
    Ok(truncated)
}

/// Gives the manifest the segments of a new checkpoint. Returns those that it no longer lists.
fn list_segments(
    sealed: &Sealed,
    row: &mut ReplicaRow,
    batch: &mut WriteBatch,
) -> Result<Vec<Arc<Segment>>, StoreError> {
    let group = sealed.log.group();
    let meta = sealed.log.shared().databases.meta();
    let view = sealed.log.view();
    let listed = sealed.log.listed_load();
    let has = |all: &[Arc<Segment>], id: SegmentId| all.iter().any(|segment| segment.id == id);

    // By this checkpoint, the load of the previous one is still open, or released, or discarded.
    let mut unlisted = Vec::new();
    for old in listed.iter().filter(|old| !has(&sealed.load.segments, old.id)) {
        if has(&view.segments, old.id) {
            row.sealed_end = old.end;
        } else {
            batch.delete_cf(meta, keys::segment::encode(group, old.id));
            unlisted.push(Arc::clone(old));
        }
    }

    // Add the segments that were just written.
    if let Some(segment) = &sealed.segment {
        if segment.first != row.sealed_end {
            let reason = format!("it starts at {}, not at {}", segment.first, row.sealed_end);
            return Err(StoreError::Rows { group, action: "add a segment", reason });
        }
        row.sealed_end = segment.end;
    }
    let loaded = sealed.load.segments.last().filter(|last| !has(&listed, last.id));
    for segment in sealed.segment.iter().chain(loaded) {
        batch.put_cf(meta, keys::segment::encode(group, segment.id), manifest::encode(segment));
    }
    Ok(unlisted)
}

/// Adds the checkpoint to a batch, and the deletion of the entries that it covers.
fn add_truncation(
    shared: &Shared,
    group: GroupId,
    mut row: ReplicaRow,
    checkpoint: &Checkpoint,
    digest: CheckpointDigest,
    batch: &mut WriteBatch,
) {
    let (log, meta) = (shared.databases.log(), shared.databases.meta());
    // Use a range deletion: deleting thousands of entries individually would stall the log writer
    // for milliseconds.
    let after = |index: Index| keys::log::encode(group, index.next());
    batch.delete_range_cf(log, after(row.truncated.index), after(checkpoint.position.index));
    row.members.clone_from(&checkpoint.members);
    row.truncated = checkpoint.position;
    row.checkpoint = Some(digest);
    batch.put_cf(meta, keys::replica::key(group), keys::replica::encode(&row));
}

fn write_tail(log: &PartitionLog, end: Offset) -> Result<Option<Arc<Segment>>, StoreError> {
    let view = log.view();
    if view.end < end {
        return Err(log.rows_error(format!("seal at {end}, but the log ends at {}", view.end)));
    }
    write_events(log, &view.tail, view.sealed_end..end)
}

fn write_load(log: &PartitionLog, tail: &Tail) -> Result<Option<Arc<Segment>>, StoreError> {
    let Some((first, last)) = tail.iter().next().zip(tail.iter().next_back()) else {
        return Ok(None);
    };
    write_events(log, tail, first.first..last.end())
}

/// Writes the leading events of a tail as a segment, unless there are none.
fn write_events(
    log: &PartitionLog,
    tail: &Tail,
    offsets: Range<Offset>,
) -> Result<Option<Arc<Segment>>, StoreError> {
    let Range { start: first, end } = offsets;
    let shared = log.shared();
    let contents = Contents::of(log, tail, &offsets)?;
    if contents.is_empty() {
        return Ok(None);
    }
    let covered = tail.iter().map(|it| it.end().min(end).0.saturating_sub(it.first.max(first).0));
    let covered: u64 = covered.sum();
    if covered != end.since(first) {
        return Err(log.rows_error(format!("{covered} offsets in {first}..{end}")));
    }
    let tail_bytes: u64 = tail.iter().map(|batch| batch.bytes).sum();
    let tail_rows = tail.iter().map(|batch| batch.row_count() as u64).sum();
    if !shared.has_space_to_seal(tail_bytes / COMPRESSION_RATIO) {
        return Err(StoreError::NoSpace);
    }
    let before = shared.options.clock.elapsed();
    let id = shared.take_segment_id();
    let mut pacer = Pacer::for_seal(shared, tail_bytes, tail_rows);
    let content = write_file(shared, log.group(), id, |temporary| {
        let store = Arc::clone(shared);
        let has_space = Box::new(move |bytes| store.has_space_to_seal(bytes));
        contents.write(temporary, has_space, &mut pacer)
    })?;
    shared.reach(SealStep::FileNamed);
    let took = shared.options.clock.elapsed().saturating_sub(before);
    let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
    shared.metrics.seal_micros.add(micros);
    Ok(Some(Arc::new(segment(log, id, first, end, 0, content))))
}

/// Writes a segment file atomically. After a crash, it has its final name only if it is complete.
pub(crate) fn write_file(
    shared: &Shared,
    group: GroupId,
    id: SegmentId,
    write: impl FnOnce(&PathBuf) -> Result<Content, StoreError>,
) -> Result<Content, StoreError> {
    let dir = shared.segment_dir(group);
    if !dir.exists() {
        std::fs::create_dir_all(&dir).map_err(StoreError::io("create", &dir))?;
        files::sync_dir(&shared.dir.join("segments"))?;
    }
    let path = dir.join(file_name(id));
    let temporary = path.with_extension("parquet.tmp");
    let named = write(&temporary).and_then(|content| {
        shared.reach(SealStep::FileWritten);
        std::fs::rename(&temporary, &path).map_err(StoreError::io("rename", &temporary))?;
        files::sync_dir(&dir)?;
        Ok(content)
    });
    if named.is_err() {
        // If this fails, the next startup deletes the files.
        let _ = std::fs::remove_file(&temporary);
        let _ = std::fs::remove_file(&path);
    }
    named
}

/// Builds the [`Segment`] for a newly written file.
pub(crate) fn segment(
    log: &PartitionLog,
    id: SegmentId,
    first: Offset,
    end: Offset,
    level: u32,
    content: Content,
) -> Segment {
    let shared = log.shared();
    let Content { row_count, file_bytes, checksums, blocks, columns } = content;
    let path = shared.segment_dir(log.group()).join(file_name(id));
    let appended = times_of(columns.iter().find(|column| column.name == HIDDEN_COLUMNS[2]));
    let created_at = shared.options.clock.now();
    let (oldest_appended_at, newest_appended_at) = appended.unwrap_or((created_at, created_at));
    let stream = log.stream();
    let event_time = stream.definition.stored_event_time();
    let event_time = columns.iter().find(|column| Some(column.name.as_str()) == event_time);
    Segment {
        group: log.group(),
        id,
        first,
        end,
        gap_count: end.since(first) - row_count,
        compaction: CompactionPoint::default(),
        file_bytes,
        level,
        created_at,
        oldest_appended_at,
        newest_appended_at,
        event_times: times_of(event_time),
        columns: Arc::new(columns),
        health: Health::new(log.group(), path.clone()),
        path,
        checksums,
        condemned: AtomicBool::new(false),
        tiered: None,
        blocks: blocks.into(),
    }
}

fn times_of(column: Option<&ColumnStatistics>) -> Option<(Time, Time)> {
    let column = column?;
    Some((time_of(column.min.as_ref()?)?, time_of(column.max.as_ref()?)?))
}

/// Converts a bound to a time if it is a timestamp or a date.
fn time_of(bound: &ArrayRef) -> Option<Time> {
    const DAY_MICROS: i64 = 86_400_000_000;
    match bound.data_type() {
        DataType::Timestamp(TimeUnit::Microsecond, _) => {
            Some(Time(bound.as_primitive::<TimestampMicrosecondType>().value(0)))
        }
        DataType::Date32 => {
            let days = i64::from(bound.as_primitive::<Date32Type>().value(0));
            Some(Time(days.saturating_mul(DAY_MICROS)))
        }
        _ => None,
    }
}

impl std::fmt::Debug for SealTask {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CutTask")
            .field("group", &self.log.group())
            .field("position", &self.checkpoint.position)
            .field("end", &self.end)
            .finish_non_exhaustive()
    }
}
