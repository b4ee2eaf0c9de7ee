//! The events of one partition as readers see them: sealed segments followed by the tail.
//!
//! There is one appender and any number of readers, each of which takes an immutable
//! [`PartitionView`]. The segment threads replace the ranges that they seal or merge, and a
//! snapshot from the leader replaces everything.
//!
//! Invariants: the segments and the tail cover all offsets up to `end`; each offset occurs
//! at most once in a [`PartitionView`]; `sealed_end` never decreases; retention does not delete
//! events that a materialized view holds.

mod load;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_core::ids::{GroupId, Offset, PartitionNumber, ViewId};
use alluvium_core::replica::LogPosition;
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_core::timeline::Timeline;
use alluvium_formats::layout::{Layout, version_of};
use arc_swap::ArcSwap;
use arrow::array::RecordBatch;

use parking_lot::{Mutex, MutexGuard};

use self::load::Load;
use crate::error::StoreError;
use crate::segment::{EncodedRows, Segment};
use crate::shared::Shared;
use crate::staged::Staged;
use crate::tail::{Tail, TailBatch, TailBuilder};

pub(crate) use self::load::LoadView;

/// An immutable snapshot of one partition's events.
#[derive(Clone, Debug)]
pub struct PartitionView {
    /// The first retained offset. Segments may still contain earlier events.
    pub start: Offset,
    /// The start of the replicated log. It is after `start` while a view holds earlier offsets.
    pub log_start: Offset,
    /// The offset after the last event.
    pub end: Offset,
    /// The offset after the last sealed event.
    pub sealed_end: Offset,
    /// The segments in offset order, up to `sealed_end`.
    pub segments: Arc<[Arc<Segment>]>,
    /// The unsealed events in offset order, from `sealed_end` to `end`.
    pub tail: Tail,
    /// Memory used by the tail.
    pub tail_bytes: u64,
    /// The append time of the oldest event in the tail.
    pub tail_oldest: Option<Time>,
    /// Memory used by the unsealed events of a load, which are not in the view.
    pub load_bytes: u64,
    /// True if the segments of a load that has ended wait for a seal, to be merged or deleted.
    pub has_ended_load: bool,
}

/// The committed events of one partition, published to readers as [`PartitionView`]s.
pub struct PartitionLog {
    shared: Arc<Shared>,
    group: GroupId,
    stream: ArcSwap<Stream>,
    layout: ArcSwap<Layout>,
    number: PartitionNumber,
    view: ArcSwap<PartitionView>,
    state: Mutex<State>,
    timeline: Mutex<Timeline>,
    /// Held by a merge or a compaction.
    pub(crate) rewriting: Mutex<()>,
    /// Raised by a segment that is found damaged, so that intact partitions need no search.
    suspect: Arc<AtomicBool>,
}

/// The mutable state from which views are published. Its lock is never held across a disk write.
struct State {
    start: Offset,
    end: Offset,
    sealed_end: Offset,
    segments: Arc<[Arc<Segment>]>,
    tail: TailBuilder,
    load: Load,
    phase: Phase,
    /// The start offset that retention requested, ignoring holds.
    retained: Offset,
    /// The first offset that each materialized view may still need.
    holds: BTreeMap<ViewId, Offset>,
}

/// The relation between the manifest and the segments that readers see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Readers see the segments in the manifest.
    Open,
    /// The manifest lists the segments of the snapshot at this position, which readers do not see
    /// yet.
    Replaced(LogPosition),
    /// The group and its manifest were removed.
    Removed,
}

impl PartitionLog {
    /// Creates a log with the given segments and an empty tail. [`PartitionLog::open`] also
    /// registers it with the store and schedules its maintenance.
    pub(crate) fn new(
        shared: &Arc<Shared>,
        group: GroupId,
        stream: Arc<Stream>,
        number: PartitionNumber,
        mut segments: Vec<Arc<Segment>>,
    ) -> Result<PartitionLog, StoreError> {
        let sealed_end = shared.replica_row(group)?.sealed_end;
        let sealed_count = segments.partition_point(|segment| segment.end <= sealed_end);
        let mut load = Load::default();
        load.restore(segments.split_off(sealed_count));

        let start = segments.first().map_or(sealed_end, |segment| segment.first);
        shared.metrics.segments.raise(segments.len() as u64);
        let bytes = segments.iter().map(|segment| segment.file_bytes).sum();
        shared.metrics.segment_bytes.raise(bytes);
        let suspect = Arc::default();
        segments.iter().for_each(|segment| segment.health.report_to(&suspect));
        let state = State {
            start,
            end: sealed_end,
            sealed_end,
            segments: segments.into(),
            tail: TailBuilder::default(),
            load,
            phase: Phase::Open,
            retained: start,
            holds: BTreeMap::new(),
        };
        Ok(PartitionLog {
            group,
            layout: ArcSwap::from_pointee(Layout::new(&stream.definition.schema)),
            stream: ArcSwap::new(stream),
            number,
            view: ArcSwap::from_pointee(state.view()),
            state: Mutex::new(state),
            timeline: Mutex::default(),
            rewriting: Mutex::default(),
            suspect,
            shared: Arc::clone(shared),
        })
    }

    /// Returns the partition's Raft group.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the partition's stream.
    #[must_use]
    pub fn stream(&self) -> Arc<Stream> {
        self.stream.load_full()
    }

    /// Adopts the stream's new definition. Later seals and merges write its layout.
    pub fn alter(&self, stream: Arc<Stream>, layout: Arc<Layout>) {
        self.layout.store(layout);
        self.stream.store(stream);
    }

    /// Returns the partition's number within its stream.
    #[must_use]
    pub fn number(&self) -> PartitionNumber {
        self.number
    }

    /// Returns the layout of the stream's latest definition that this node knows. Events in the
    /// tail and in segments may have an older or a newer one.
    #[must_use]
    pub fn layout(&self) -> Arc<Layout> {
        self.layout.load_full()
    }

    /// Returns a snapshot of the current events.
    #[must_use]
    pub fn view(&self) -> Arc<PartitionView> {
        self.view.load_full()
    }

    /// Locks the timeline, which tells where transactions begin and end. The appender keeps it.
    pub fn timeline(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock()
    }

    /// Describes the damage of the first damaged segment, if any.
    #[must_use]
    pub fn damage(&self) -> Option<Arc<String>> {
        if !self.suspect.load(Ordering::SeqCst) {
            return None;
        }
        let find = || self.view().segments.iter().find_map(|segment| segment.damage());
        find().or_else(|| {
            // Search again after lowering the flag, in case a reader has just raised it.
            self.suspect.store(false, Ordering::SeqCst);
            find().inspect(|_| self.suspect.store(true, Ordering::SeqCst))
        })
    }

    /// Appends committed events, which are visible to readers when this returns. Events that are
    /// already sealed, as happens during log replay, are skipped.
    ///
    /// # Errors
    /// [`StoreError::Rows`] if the events do not follow the last one or do not fit the layout of
    /// their version. Either is a bug in the caller.
    pub fn append(
        &self,
        first: Offset,
        appended_at: Time,
        rows: RecordBatch,
    ) -> Result<(), StoreError> {
        self.append_covering(first..first.advance(rows.num_rows() as u64), appended_at, rows)
    }

    /// Like [`PartitionLog::append`], for events that may leave gaps in a range of offsets.
    ///
    /// # Errors
    /// As for [`PartitionLog::append`].
    pub fn append_covering(
        &self,
        range: Range<Offset>,
        appended_at: Time,
        rows: RecordBatch,
    ) -> Result<(), StoreError> {
        if range.is_empty() {
            return Ok(());
        }
        self.check_schema(&rows)?;
        self.push(TailBatch::covering(range, appended_at, rows))
    }

    /// Like [`PartitionLog::append`], for events that were logged as row groups.
    ///
    /// # Errors
    /// As for [`PartitionLog::append`].
    pub fn append_encoded(
        &self,
        first: Offset,
        appended_at: Time,
        rows: EncodedRows,
    ) -> Result<(), StoreError> {
        self.push(TailBatch::of_encoded(first, appended_at, rows))
    }

    fn push(&self, mut batch: TailBatch) -> Result<(), StoreError> {
        let (first, appended_at) = (batch.first, batch.appended_at);
        let mut state = self.state.lock();
        if batch.end() <= state.sealed_end {
            return Ok(());
        }
        if first < state.sealed_end && state.end == state.sealed_end {
            let rows = batch.slice(state.end, batch.end()).expect("it ends after the tail");
            batch = TailBatch::covering(state.end..batch.end(), appended_at, rows);
        }
        if batch.first != state.end {
            let reason = format!("they start at {}, the log ends at {}", batch.first, state.end);
            return Err(self.rows_error(reason));
        }
        state.end = batch.end();
        self.change(state, |state| state.tail.push(batch));
        Ok(())
    }

    fn check_schema(&self, rows: &RecordBatch) -> Result<(), StoreError> {
        let layout = self.layout.load();
        let schema = rows.schema_ref();
        if version_of(schema) == layout.version() && schema.fields() != layout.segment().fields() {
            return Err(self.rows_error(format!("their schema is {schema:?}")));
        }
        Ok(())
    }

    /// Hides the events before `start` from readers, except those that a view holds.
    /// [`crate::SegmentWriter::retain`] deletes their segments later.
    pub fn retain(&self, start: Offset) {
        let mut state = self.state.lock();
        state.retained = state.retained.max(start.min(state.end));
        self.change(state, State::advance_start);
    }

    /// Protects the events from `next` on until `view` advances or releases its hold, so that
    /// retention does not delete events that the view has not durably folded.
    pub fn hold(&self, view: ViewId, next: Offset) {
        let mut state = self.state.lock();
        state.holds.insert(view, next);
        self.change(state, State::advance_start);
    }

    /// Lets retention advance to `start` although views hold earlier events.
    pub(crate) fn override_holds(&self, start: Offset) {
        let state = self.state.lock();
        self.change(state, |state| state.start = state.start.max(start.min(state.retained)));
    }

    /// Releases the hold of a dropped view.
    pub fn release(&self, view: ViewId) {
        let mut state = self.state.lock();
        state.holds.remove(&view);
        self.change(state, State::advance_start);
    }

    /// Returns the first offset that any view still needs. Retention must not advance past it.
    #[must_use]
    pub fn held(&self) -> Option<Offset> {
        self.state.lock().held()
    }

    /// Returns the first offset that a fold still needs, once it has started.
    #[must_use]
    pub fn held_by(&self, view: ViewId) -> Option<Offset> {
        self.state.lock().holds.get(&view).copied()
    }

    /// Publishes an installed snapshot to readers: its segments and an empty tail. Existing
    /// [`PartitionView`]s are unaffected. Files that neither they nor the snapshot reference are
    /// deleted.
    ///
    /// # Errors
    /// [`StoreError::Rows`] if the snapshot's checkpoint was not installed, or the log extends
    /// beyond it. Either is a bug in the caller.
    pub fn install(&self, staged: &Staged) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        let latest = match state.phase {
            Phase::Replaced(latest) => latest,
            Phase::Open => return Err(self.install_error("no checkpoint was installed".into())),
            Phase::Removed => return Err(StoreError::Removed { group: self.group }),
        };
        if staged.group() != self.group || !staged.is_installed() {
            return Err(self.install_error(format!("{staged:?} was not installed")));
        }
        if staged.sealed_end() < state.end {
            let (end, log_end) = (staged.sealed_end(), state.end);
            return Err(self.install_error(format!("it ends at {end}, the log at {log_end}")));
        }
        // A newer snapshot may have been installed in the meantime. Until that one is published,
        // the manifest is ahead of readers and may list segments that this snapshot omits.
        let is_latest = staged.position() == latest;
        if is_latest {
            state.phase = Phase::Open;
        }
        let ids = |of: &[Arc<Segment>]| of.iter().map(|segment| segment.id).collect();
        let (before, after): (BTreeSet<_>, BTreeSet<_>) =
            (ids(&state.segments), ids(staged.segments()));
        let sealed_count = staged.segments().partition_point(|new| new.end <= staged.sealed_end());
        let (sealed, loaded) = staged.segments().split_at(sealed_count);
        let metrics = &self.shared.metrics;
        for segment in sealed.iter().filter(|new| !before.contains(&new.id)) {
            metrics.segments.raise(1);
            metrics.segment_bytes.raise(segment.file_bytes);
        }
        // Do this under the lock, which the next install must also take.
        for segment in state.segments.iter().filter(|old| !after.contains(&old.id)) {
            metrics.segments.lower(1);
            metrics.segment_bytes.lower(segment.file_bytes);
            if is_latest {
                segment.condemn();
            }
        }
        sealed.iter().for_each(|segment| segment.health.report_to(&self.suspect));
        self.change(state, |state| {
            for old in state.load.restore(loaded.to_vec()) {
                if is_latest && !after.contains(&old.id) {
                    old.condemn();
                }
            }
            state.segments = sealed.into();
            state.sealed_end = staged.sealed_end();
            state.end = staged.sealed_end();
            state.start = state.start.max(staged.start());
            state.retained = state.retained.max(state.start);
            state.tail = TailBuilder::default();
        });
        Ok(())
    }

    /// Records that the manifest is about to list a snapshot's segments. Readers see the previous
    /// state until [`PartitionLog::install`]. The caller holds the manifest lock.
    pub(crate) fn begin_install(&self, position: LogPosition) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        match state.phase {
            Phase::Open | Phase::Replaced(_) => {
                state.phase = Phase::Replaced(position);
                Ok(())
            }
            Phase::Removed => Err(StoreError::Removed { group: self.group }),
        }
    }

    /// Marks the partition as removed. Each file is deleted when its last reader drops it.
    pub(crate) fn condemn(&self) {
        let mut state = self.state.lock();
        state.phase = Phase::Removed;
        for segment in state.segments.iter() {
            self.forget(segment);
        }
        self.change(state, |state| {
            state.load.restore(Vec::new()).iter().for_each(|segment| segment.condemn());
            state.segments = Arc::new([]);
            state.tail = TailBuilder::default();
            state.start = state.end;
            state.sealed_end = state.end;
        });
    }

    /// Replaces `[sealed_end, segment.end)` of the tail with `segment`, if there is one.
    pub(crate) fn publish_seal(&self, segment: Option<Arc<Segment>>) {
        let Some(segment) = segment else { return };
        self.adopt(&segment);
        let state = self.state.lock();
        self.change(state, |state| {
            state.tail = state.tail.after(segment.end);
            state.sealed_end = segment.end;
            state.segments =
                state.segments.iter().cloned().chain(std::iter::once(segment)).collect();
        });
    }

    /// Replaces adjacent segments with others that have the same events.
    pub(crate) fn publish_merge(&self, inputs: &[Arc<Segment>], outputs: &[Arc<Segment>]) {
        outputs.iter().for_each(|output| self.adopt(output));
        let state = self.state.lock();
        self.change(state, |state| {
            let mut segments = Vec::with_capacity(state.segments.len());
            for segment in state.segments.iter() {
                if segment.id == inputs[0].id {
                    segments.extend_from_slice(outputs);
                }
                if !inputs.iter().any(|input| input.id == segment.id) {
                    segments.push(Arc::clone(segment));
                }
            }
            state.segments = segments.into();
        });
        inputs.iter().for_each(|input| self.forget(input));
    }

    /// Removes leading segments that lie entirely before the start offset.
    pub(crate) fn publish_expired(&self, expired: &[Arc<Segment>]) {
        let state = self.state.lock();
        self.change(state, |state| {
            let kept = state.segments.iter().skip(expired.len());
            state.segments = kept.cloned().collect();
        });
        expired.iter().for_each(|segment| self.forget(segment));
    }

    /// Fails unless readers see the segments in the manifest, which is required for sealing,
    /// merging and expiry.
    pub(crate) fn check_open(&self) -> Result<(), StoreError> {
        match self.state.lock().phase {
            Phase::Open => Ok(()),
            Phase::Replaced(_) => Err(StoreError::Replaced { group: self.group }),
            Phase::Removed => Err(StoreError::Removed { group: self.group }),
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(crate) fn rows_error(&self, reason: String) -> StoreError {
        StoreError::Rows { group: self.group, action: "process the events", reason }
    }

    fn install_error(&self, reason: String) -> StoreError {
        StoreError::Rows { group: self.group, action: "publish an installed snapshot", reason }
    }

    fn change(&self, mut state: MutexGuard<'_, State>, change: impl FnOnce(&mut State)) {
        let before = state.unsealed_bytes();
        change(&mut state);
        let after = state.unsealed_bytes();
        self.shared.metrics.tail_bytes.raise(after.saturating_sub(before));
        self.shared.metrics.tail_bytes.lower(before.saturating_sub(after));
        self.shared.metrics.tails.raise(u64::from(before == 0 && after != 0));
        self.shared.metrics.tails.lower(u64::from(before != 0 && after == 0));
        let previous = self.view.swap(Arc::new(state.view()));
        // Unlock first. Dropping the previous view may free a lot of memory, and a low-priority
        // segment thread may be descheduled while doing so. The appender must not wait for that.
        drop(state);
        drop(previous);
    }

    /// Accounts for a segment that readers are about to see.
    fn adopt(&self, segment: &Segment) {
        segment.health.report_to(&self.suspect);
        self.shared.metrics.segments.raise(1);
        self.shared.metrics.segment_bytes.raise(segment.file_bytes);
    }

    /// Schedules the deletion of a segment that is no longer in the manifest.
    fn forget(&self, segment: &Arc<Segment>) {
        self.shared.metrics.segments.lower(1);
        self.shared.metrics.segment_bytes.lower(segment.file_bytes);
        segment.condemn();
    }
}

impl Drop for PartitionLog {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        let metrics = &self.shared.metrics;
        metrics.tail_bytes.lower(state.unsealed_bytes());
        metrics.tails.lower(u64::from(state.unsealed_bytes() != 0));
        metrics.segments.lower(state.segments.len() as u64);
        metrics.segment_bytes.lower(state.segments.iter().map(|segment| segment.file_bytes).sum());
    }
}

impl State {
    fn unsealed_bytes(&self) -> u64 {
        self.tail.bytes() + self.load.tail_bytes()
    }

    fn held(&self) -> Option<Offset> {
        self.holds.values().min().copied()
    }

    fn advance_start(&mut self) {
        let held = self.held().unwrap_or(self.end);
        self.start = self.start.max(self.retained.min(held));
    }

    fn view(&self) -> PartitionView {
        let tail = self.tail.tail();
        let tail_oldest = tail.iter().next().map(|batch| batch.appended_at);
        PartitionView {
            start: self.start,
            log_start: self.start.max(self.retained),
            end: self.end,
            sealed_end: self.sealed_end,
            segments: Arc::clone(&self.segments),
            tail_bytes: self.tail.bytes(),
            tail_oldest,
            tail,
            load_bytes: self.load.tail_bytes(),
            has_ended_load: self.load.has_ended(),
        }
    }
}

impl PartitionView {
    /// Returns the approximate append time of the event at `offset`, or `None` if there is no such
    /// event. For a sealed event, this is the creation time of its segment.
    #[must_use]
    pub fn appended_at(&self, offset: Offset) -> Option<Time> {
        let holds = |first: Offset, end: Offset| first <= offset && offset < end;
        let mut tail = self.tail.iter();
        if let Some(batch) = tail.find(|batch| holds(batch.first, batch.end())) {
            return Some(batch.appended_at);
        }
        let segment = self.segments.iter().find(|segment| holds(segment.first, segment.end));
        segment.map(|segment| segment.created_at)
    }

    /// Returns the highest event time, if any event has one. `column` is the stored name of the
    /// stream's event time column.
    #[must_use]
    pub fn newest_event_time(&self, column: &str) -> Option<Time> {
        let sealed = self.segments.iter().filter_map(|segment| Some(segment.event_times?.1));
        let unsealed = self.tail.iter().filter_map(|batch| batch.newest(column));
        sealed.chain(unsealed).max()
    }

    /// Returns the tail's rows in `[start, end)` without copying them.
    #[must_use]
    pub fn tail_rows(&self, start: Offset, end: Offset) -> Vec<RecordBatch> {
        self.tail.iter().filter_map(|batch| batch.slice(start, end)).collect()
    }
}

impl fmt::Debug for PartitionLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PartitionLog")
            .field("group", &self.group)
            .field("view", &self.view())
            .finish_non_exhaustive()
    }
}
