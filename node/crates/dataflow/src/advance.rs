//! Steps a copy from its frontiers to those of pinned streams.
//!
//! The lock of the state moves into each blocking call. A caller that is cancelled therefore leaves
//! a whole step behind or none, and whoever locks the state next goes on from there.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use alluvium_core::meta::version::GRAPH_FINGERPRINTS;
use alluvium_core::time::Time;
use alluvium_core::view::View;
use alluvium_formats::rows::{item_count, own_bytes};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    Closed, Limits, Operator, Progress, Seed, StepError, Supplied, conform,
};
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use futures::TryStreamExt;
use futures::future::join;
use tokio::sync::OwnedRwLockWriteGuard;

use super::ranges::{Pins, Ranges, ends, is_overtaken};
use crate::copies::{Dataflows, State, blocking};
use crate::host::{DataflowHost, changed};
use crate::lender::{Lender, borrow};
use crate::loads::with_commit_times;
use crate::permits::StepKind;
use crate::plan::{DataflowPlan, Scan};
use crate::read_ahead::{GROWTH_DIVISOR, ReadAhead};
use crate::step_size::StepSize;
use crate::temporal::TemporalSteps;

/// The most events in a step of a table that counts as small.
const SMALL_STEP_EVENTS_MAX: u64 = 1_024;

/// The memory that the item of an array takes while its row is encoded, besides its value.
const ITEM_BYTES: usize = 16;

/// The time by which a copy may be ahead of the clock. Its time never goes back, so it stands still
/// until the clock has caught up. Beyond this, the clock was wrong, and the copy is built again.
const AHEAD_TOLERATED: Duration = Duration::from_secs(60);

/// Returns true if a copy has followed a clock that was set back to `time` since.
pub(crate) fn is_far_ahead(progress: &Progress, time: Option<Time>) -> bool {
    time.map(|time| time.after(AHEAD_TOLERATED)) < progress.time
}

/// The exclusive lock on the state of a copy.
pub type WriteGuard = OwnedRwLockWriteGuard<State>;

/// The input of a step. One that does deferred work has no changes.
pub(crate) enum Work<'a> {
    /// Events, with the tables that lend the rows which those replace.
    Events(Ranges, &'a [Lender], &'a mut ReadAhead),
    /// The changes of other views.
    Changes(Supplied),
}

/// Advances the copies of one plan.
pub struct Stepper<'a> {
    pub(crate) dataflows: Arc<Dataflows>,
    pub(crate) view: &'a View,
    pub(crate) plan: &'a Arc<DataflowPlan>,
    pub(crate) host: &'a dyn DataflowHost,
    /// The value that `now()` must reach, if the plan reads the time.
    pub(crate) time: Option<Time>,
    /// The closed time to reach. The pins must have all events before it.
    pub(crate) closed: Option<Closed>,
}

impl Stepper<'_> {
    /// Makes the state that of the plan, and returns its progress.
    pub async fn open(&self, mut state: WriteGuard) -> Result<(WriteGuard, Progress), SqlError> {
        if state.progress_of(self.plan).is_none() && !state.change_indexes(self.plan) {
            state = Box::pin(self.add_columns(state)).await?;
            if !state.change_indexes(self.plan) {
                let plan = Arc::clone(self.plan);
                state = blocking(move || state.open(&plan).map(|()| state)).await??;
            }
        }
        state.plan = Some(Arc::clone(self.plan));
        let progress = state.progress.clone().unwrap_or_default();
        Ok((state, progress))
    }

    /// Advances an open state to the ends of `pins`, none of which may lie behind it, and to the
    /// stepper's time. One that reads other views must have its [aims](Stepper::aim).
    pub(crate) async fn advance(
        &self,
        mut state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        if !self.plan.knows_splits(pins) {
            return Box::pin(self.advance_grown(state, pins)).await;
        }
        let own = self.plan.streams.iter().map(|stream| (stream.id, pins[&stream.id].clone()));
        let (pins, indirect): (Pins, Pins) =
            own.partition(|(id, _)| self.plan.scans_events_of(*id));
        if !state.is_fork() {
            self.check_columns()?;
        }
        state = if self.has_history(state.progress.as_ref(), &pins).await? {
            let state = self.continue_history(state, &pins).await?;
            Box::pin(self.finish_recovery(state, &pins)).await?
        } else {
            self.discard_if_unusable(state, &pins).await?
        };
        for (id, (_, pins)) in pins.iter().chain(&indirect) {
            let offsets = pins.iter().map(|pin| ((*id, pin.partition), pin.start..pin.end));
            state.status().pinned.extend(offsets);
        }

        if self.plan.is_derived() {
            let backlog = state.progress.as_ref().and_then(|it| self.plan.fold_backlog(it, &pins));
            backlog.ok_or_else(|| changed(self.view))?;
            state = Box::pin(self.read_inputs(state)).await?;
        }
        let lenders;
        (state, lenders) = Box::pin(self.lenders(state, &pins)).await?;
        if state.progress.as_ref().is_some_and(|progress| progress.usage.is_empty()) {
            Box::pin(self.check_joined_tables(&pins)).await?;
        }
        let temporal = TemporalSteps::prepare(self.host, self.plan, state.progress.as_ref(), &pins);
        let temporal = Box::pin(temporal).await?;
        let mut size = StepSize::new(self.dataflows.step_events_max);
        let mut ahead = ReadAhead::default();
        let mut has_unread_mirrors = self.plan.is_layered() && !self.plan.is_derived();
        loop {
            state = Box::pin(self.erase(state, &pins)).await?;

            // Mirrors wait for the first step, which fixes where the copy begins its streams.
            if has_unread_mirrors && state.progress.iter().any(|it| !it.usage.is_empty()) {
                state = Box::pin(self.read_inputs(state)).await?;
                has_unread_mirrors = false;
                continue;
            }

            // A step takes events and moves to the time, unless deferred work must come first.
            let mut progress = state.progress.clone().unwrap_or_default();
            let mut work = Work::Changes(Supplied::default());
            if progress.takes_input() {
                let settled = progress.settled;
                let mut next = match &temporal {
                    Some(steps) => steps.next(&mut progress, size.events_max)?,
                    None => Ranges::next(&mut progress, pins.clone(), size.events_max)?,
                };
                if next.count == 0 && !progress.deferred.is_empty() {
                    let mut progress = state.progress.clone().unwrap_or_default();
                    self.update_log(&state, &mut progress);
                    state = Box::pin(self.step(state, work, progress, &mut size)).await?;
                    continue;
                }
                let has_closed = self.move_closed_time(&mut progress, next.count);
                let has_inherited = self.finish_inheriting(&mut progress, next.count)?;
                let has_moved = has_closed || has_inherited || settled != progress.settled;
                let is_idle = next.count == 0 && !has_moved && progress.links.seed != Seed::Copied;
                if is_idle && self.time <= progress.time && !progress.usage.is_empty() {
                    if state.behind.is_pending() {
                        state = blocking(move || state.finish_writing().map(|()| state)).await??;
                    }
                    for (id, (_, pins)) in &indirect {
                        let former = progress.frontiers.insert(*id, ends(pins));
                        state.is_readable &= former.as_ref() == progress.frontiers.get(id);
                    }
                    state.status().held_by = self.plan.slowest_partition(&progress);
                    state.reached(progress);
                    return Ok(state);
                }
                progress.time = progress.time.max(self.time);
                if temporal.is_none() {
                    ahead.turn(&mut next, &progress, &pins, size);
                }
                work = Work::Events(next, &lenders, &mut ahead);
            }
            self.update_log(&state, &mut progress);
            state = self.step(state, work, progress, &mut size).await?;
        }
    }

    /// Does a slice of the deferred work of an open state.
    pub(crate) async fn resume(
        &self,
        state: WriteGuard,
        size: &mut StepSize,
    ) -> Result<WriteGuard, SqlError> {
        let progress = state.progress.clone().ok_or_else(|| changed(self.view))?;
        Box::pin(self.step(state, Work::Changes(Supplied::default()), progress, size)).await
    }

    /// Runs the first step of an open state, without any input.
    pub(crate) async fn first_step(&self, state: WriteGuard) -> Result<WriteGuard, SqlError> {
        let progress = Progress { time: self.time, ..state.progress.clone().unwrap_or_default() };
        let mut size = StepSize::new(1);
        size.is_smallest = true;
        self.step(state, Work::Changes(Supplied::default()), progress, &mut size).await
    }

    /// Does one slice of the work on the order and the indexes of an open state, and unlocks it.
    /// Returns true if no work remains.
    pub(crate) async fn work_on_indexes(&self, mut state: WriteGuard) -> Result<bool, SqlError> {
        if state.progress.is_some() && state.status().must_drain() {
            return self.drain_slice(state).await.map(|_| false);
        }
        if has_no_index_work(&state) {
            return Ok(true);
        }

        let kind = if self.plan.is_table { StepKind::BulkTable } else { StepKind::View };
        let permit = self.dataflows.steps.acquire(kind).await?;
        let plan = Arc::clone(self.plan);
        let work = move || {
            let outcome = state.work_on_indexes(&plan, permit.bytes);
            drop(permit);
            outcome.map(|()| has_no_index_work(&state))
        };
        blocking(work).await?.map_err(SqlError::unavailable)
    }

    /// Empties a state that cannot reach `pins` or the time, so that it is built again.
    async fn discard_if_unusable(
        &self,
        mut state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        let Some(progress) = &state.progress else { return Ok(state) };
        let was_overtaken =
            is_overtaken(progress, pins) || self.plan.has_lost_versions(progress, pins);
        let is_ahead = is_far_ahead(progress, self.time);
        if !was_overtaken && !is_ahead {
            return Ok(state);
        }
        let discard = move || {
            state.clear()?;
            state.status().has_leftovers |= was_overtaken;
            Ok::<_, SqlError>(state)
        };
        let (state, _) = self.open(blocking(discard).await??).await?;
        Ok(state)
    }

    /// Classifies a step of `count` events. One that has all it may take is part of a backlog.
    fn kind(&self, count: u64, size: StepSize) -> StepKind {
        if size.is_smallest {
            StepKind::Oversized
        } else if !self.plan.is_table {
            StepKind::View
        } else if count < size.events_max && count <= SMALL_STEP_EVENTS_MAX {
            StepKind::SmallTable
        } else {
            StepKind::BulkTable
        }
    }

    /// Runs one step, after which the state has `progress`. If it needs too much memory, it has no
    /// effect, and `size` shrinks. If it leaves a large spill, further steps finish its span.
    pub(crate) async fn step(
        &self,
        mut state: WriteGuard,
        mut work: Work<'_>,
        mut progress: Progress,
        size: &mut StepSize,
    ) -> Result<WriteGuard, SqlError> {
        let mut permit = self.dataflows.steps.for_spill(state.progress.as_ref(), None).await?;
        loop {
            state = Box::pin(self.single_step(state, work, progress, size)).await?;
            permit = self.dataflows.steps.for_spill(state.progress.as_ref(), permit).await?;
            if permit.is_none() {
                return Ok(state);
            }
            work = Work::Changes(Supplied::default());
            progress = state.progress.clone().ok_or_else(|| changed(self.view))?;
        }
    }

    async fn single_step(
        &self,
        state: WriteGuard,
        work: Work<'_>,
        progress: Progress,
        size: &mut StepSize,
    ) -> Result<WriteGuard, SqlError> {
        let count = match &work {
            Work::Events(ranges, ..) => ranges.count,
            Work::Changes(supplied) => {
                supplied.changes.values().map(|changes| changes.weights.len() as u64).sum()
            }
        };
        let (state, outcome) = self.try_step(state, work, count, progress, *size).await?;
        match outcome {
            Ok(()) => size.grow(),
            Err(StepError::TooLarge) if size.shrink(count, !self.plan.is_table) => {}
            Err(error) => {
                let reason = error.to_string();
                state.status().error = Some(reason.clone());
                return Err(SqlError::unavailable(reason));
            }
        }
        Ok(state)
    }

    async fn try_step(
        &self,
        mut state: WriteGuard,
        mut work: Work<'_>,
        count: u64,
        mut progress: Progress,
        size: StepSize,
    ) -> Result<(WriteGuard, Result<(), StepError>), SqlError> {
        let mut acquire = pin!(self.dataflows.steps.acquire(self.kind(count, size)));
        let permit = match futures::poll!(&mut acquire) {
            Poll::Ready(permit) => permit?,
            Poll::Pending => {
                // A step that waits may hold no events, and has no idle core to read further ones.
                if let Work::Events(ranges, _, ahead) = &mut work {
                    ranges.batches.clear();
                    ahead.clear();
                }
                acquire.await?
            }
        };

        // Read the events. The one event of the smallest step may have any size.
        let mut events = Vec::new();
        let mut bytes_left = if size.is_smallest { usize::MAX } else { permit.bytes };
        let mut requests = Vec::new();
        let mut reading = None;
        let mut supplied = match work {
            Work::Changes(supplied) => supplied,
            Work::Events(ranges, lenders, ahead) => {
                let Some(found) = self.events(&ranges, &mut progress, &mut bytes_left).await?
                else {
                    return Ok((state, Err(StepError::TooLarge)));
                };
                events = found;
                for lender in lenders.iter().filter(|it| events[it.to.scan].num_rows() != 0) {
                    let (_, pins) = &ranges.pins[&lender.to.table.id];
                    requests.push((lender.clone(), pins.clone()));
                }
                if ahead.expected().is_some() {
                    let bytes = permit.bytes - bytes_left;
                    let growth = bytes_left.min(bytes / GROWTH_DIVISOR);
                    bytes_left -= growth;
                    reading = Some((ahead, bytes + growth));
                }
                Supplied::default()
            }
        };

        let limits = self.limits(&state, size, count, bytes_left.min(permit.bytes));
        let plan = Arc::clone(self.plan);
        let dataflows = Arc::clone(&self.dataflows);
        let stepping = blocking(move || {
            let outcome = borrow(&plan, &requests, bytes_left).and_then(|replaced| {
                supplied.replaced = replaced;
                state.step(&plan, &events, &supplied, progress, &limits, &dataflows)
            });
            drop(permit);
            (state, outcome)
        });
        let Some((ahead, bytes)) = reading else { return stepping.await };
        let (stepped, ()) = join(stepping, Box::pin(self.read_early(ahead, bytes))).await;
        let (state, outcome) = stepped?;
        if outcome.is_err() || !state.progress.as_ref().is_some_and(Progress::takes_input) {
            ahead.clear();
        }
        Ok((state, outcome))
    }

    /// Returns the limits of a step of `count` events.
    pub(crate) fn limits(
        &self,
        state: &State,
        size: StepSize,
        count: u64,
        bytes_max: usize,
    ) -> Limits {
        Limits {
            bytes_max,
            slice_bytes: size.slice_bytes(count, bytes_max).min(self.dataflows.slice_bytes_max),
            is_smallest: size.is_smallest,
            reports_drops: self.logs_drops(),
            // From this version on, no release that knows state by its text can open it.
            writes_new_forms: GRAPH_FINGERPRINTS <= self.host.cluster_version(),
            stop: Arc::clone(&state.stop),
            mutant: self.dataflows.mutant,
            sweep_mutant: self.dataflows.sweep_mutant,
        }
    }

    /// Returns true if the view has a retention and a change log, whose sum must equal its rows.
    fn logs_drops(&self) -> bool {
        if self.view.definition.options.retention.is_none() {
            return false;
        }
        // The view may have got its log, or another name, since the caller looked it up.
        let (_, views) = self.host.catalogs();
        let present = views.values().find(|entry| entry.current.id == self.view.id);
        present.is_some_and(|entry| entry.current.definition.options.change_log.is_some())
    }

    /// Returns one batch for each source, or `None` if they take more than `bytes_left`.
    pub(crate) async fn events(
        &self,
        ranges: &Ranges,
        progress: &mut Progress,
        bytes_left: &mut usize,
    ) -> Result<Option<Vec<RecordBatch>>, SqlError> {
        let mut events = Vec::new();
        let nodes = self.plan.graph.nodes.iter();
        let sources = nodes.filter(|node| matches!(node.operator, Operator::Source(_)));
        for (index, (scan, node)) in self.plan.scans.iter().zip(sources).enumerate() {
            if ranges.scans.as_ref().is_some_and(|scans| !scans.contains(&index)) {
                events.push(RecordBatch::new_empty(Arc::clone(&node.schema)));
                continue;
            }
            let unread = self.beyond_inherited(index, &ranges.pins, progress);
            let pins = unread.as_ref().unwrap_or(&ranges.pins);
            let batches = match ranges.batches.get(index).filter(|_| unread.is_none()) {
                Some(read) => read.iter().map(|it| charged(it.clone(), bytes_left)).collect(),
                None => self.read(scan, pins, bytes_left).await?,
            };
            let Some(batches) = batches else { return Ok(None) };
            let conformed = |batch: RecordBatch| {
                conform(&node.schema, batch.columns().into(), batch.num_rows())
            };
            let batches = batches.into_iter().map(conformed).collect::<Result<Vec<_>, _>>();
            let batch = concat_batches(&node.schema, &batches?)?;
            let stream = &self.plan.streams[scan.stream];
            events.push(if stream.definition.schema.is_table() {
                let applied = self.plan.within_slice(ranges.select(&batch, progress)?)?;
                with_commit_times(&ranges.loads, stream.id, applied)?
            } else {
                batch
            });
        }
        Ok(Some(events))
    }

    /// Reads the events of the next step unless they take more than `bytes_left`. If that fails,
    /// the step reads them again and reports the error.
    async fn read_early(&self, ahead: &mut ReadAhead, mut bytes_left: usize) {
        let Some(pins) = ahead.expected() else { return };
        let mut batches = Vec::new();
        for scan in &self.plan.scans {
            let Ok(Some(found)) = self.read(scan, pins, &mut bytes_left).await else { return };
            batches.push(found);
        }
        ahead.fill(batches);
    }

    /// Reads the events of a scan. Returns `None` if they take more than `bytes_left`.
    async fn read(
        &self,
        scan: &Scan,
        ranges: &Pins,
        bytes_left: &mut usize,
    ) -> Result<Option<Vec<RecordBatch>>, SqlError> {
        let (stream, pins) = &ranges[&self.plan.streams[scan.stream].id];
        let mut batches = Vec::new();
        if pins.iter().all(|pin| pin.start == pin.end) {
            return Ok(Some(batches));
        }
        let mut rows = self.host.read_events(stream, pins, &scan.columns).await?;
        while let Some(batch) = rows.try_next().await? {
            let Some(batch) = charged(batch, bytes_left) else { return Ok(None) };
            batches.push(batch);
        }
        Ok(Some(batches))
    }
}

/// Returns a batch of events if `bytes_left` covers the memory that a step needs for it.
fn charged(batch: RecordBatch, bytes_left: &mut usize) -> Option<RecordBatch> {
    let bytes = 2 * own_bytes(&batch) + ITEM_BYTES * item_count(&batch, 0..batch.num_rows());
    *bytes_left = bytes_left.checked_sub(bytes)?;
    Some(batch)
}

fn has_no_index_work(state: &State) -> bool {
    state.progress.as_ref().is_none_or(|progress| progress.index_work.is_empty())
}
