//! Steps a copy from its frontiers to those of pinned streams.
//!
//! The lock of the state moves into each blocking call. A caller that is cancelled therefore leaves
//! a whole step behind or none, and whoever locks the state next goes on from there.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::Stream;
use alluvium_formats::rows::own_bytes;
use alluvium_views::dataflow::{self, Limits, Operator, Progress, StepError, conform};
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use datafusion::catalog::TableProvider;
use datafusion::execution::{SessionState, TaskContext};
use datafusion::physical_plan::execute_stream;
use futures::TryStreamExt;
use tokio::sync::OwnedRwLockWriteGuard;

use crate::error::SqlError;
use crate::host::PartitionPin;
use crate::host::copies::{Dataflows, State, blocking, unavailable};
use crate::scan::segments::Footers;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};
use crate::views::dataflow::{DataflowPlan, Scan};

/// The exclusive lock on the state of a copy.
pub(crate) type Locked = OwnedRwLockWriteGuard<State>;

/// The pinned streams of a dataflow, by id.
pub(crate) type Pins = BTreeMap<StreamId, (Arc<Stream>, Vec<PartitionPin>)>;

/// Advances the copies of one plan.
pub(crate) struct Stepper<'a> {
    pub(crate) dataflows: Arc<Dataflows>,
    pub(crate) plan: &'a Arc<DataflowPlan>,
    pub(crate) session: &'a SessionState,
    pub(crate) footers: &'a Arc<Footers>,
}

impl State {
    /// Returns the progress if the state is open, intact and that of `plan`.
    pub(crate) fn progress_of(&self, plan: &DataflowPlan) -> Option<&Progress> {
        let progress = self.progress.as_ref().filter(|it| it.fingerprint == plan.fingerprint);
        progress.filter(|_| !self.store.is_damaged())
    }

    /// Reads the stored progress, and discards state that the plan cannot use. Blocks.
    fn open(&mut self, fingerprint: u64) -> Result<(), SqlError> {
        self.is_readable = false;
        let stored = match self.store.progress() {
            _ if self.store.is_damaged() => None,
            stored => stored.map_err(unavailable)?,
        };
        let is_empty = stored.is_none() && !self.store.is_damaged();
        let progress = stored.and_then(|bytes| Progress::decode(&bytes).ok());
        let progress = progress.filter(|progress| progress.fingerprint == fingerprint);
        if progress.is_none() && !is_empty {
            self.clear()?;
        }
        let progress = progress.unwrap_or(Progress { fingerprint, ..Progress::default() });
        self.status().progress.clone_from(&progress);
        self.progress = Some(progress);
        Ok(())
    }

    /// Applies events, after which the frontiers are those of `progress`. Blocks.
    fn step(
        &mut self,
        plan: &DataflowPlan,
        events: &[RecordBatch],
        mut progress: Progress,
        bytes_max: usize,
    ) -> Result<(), StepError> {
        let limits = Limits { bytes_max, stop: Arc::clone(&self.stop) };
        let writes = dataflow::step(&plan.graph, events, &*self.store, &mut progress, &limits)?;
        // If the write fails, only the store knows whether it had an effect.
        (self.progress, self.is_readable) = (None, false);
        self.store.write(&writes, &progress.encode())?;
        self.status().progress.clone_from(&progress);
        self.progress = Some(progress);
        Ok(())
    }
}

impl Stepper<'_> {
    /// Makes the state that of the plan, and returns its progress.
    pub(crate) async fn open(&self, mut state: Locked) -> Result<(Locked, Progress), SqlError> {
        if state.progress_of(self.plan).is_none() {
            let fingerprint = self.plan.fingerprint;
            state = blocking(move || state.open(fingerprint).map(|()| state)).await??;
        }
        let progress = state.progress.clone().unwrap_or_default();
        Ok((state, progress))
    }

    /// Advances an open state to the ends of `pins`, none of which may lie behind it.
    pub(crate) async fn advance(&self, mut state: Locked, pins: &Pins) -> Result<Locked, SqlError> {
        let mut events_max = self.dataflows.step_events_max;
        loop {
            let mut progress = state.progress.clone().unwrap_or_default();
            let (ranges, count) = self.next_ranges(&mut progress, pins, events_max)?;
            if count == 0 && !progress.usage.is_empty() {
                (state.progress, state.is_readable) = (Some(progress), true);
                let mut status = state.status();
                (status.is_built, status.error) = (true, None);
                drop(status);
                return Ok(state);
            }
            let outcome;
            (state, outcome) = self.step(state, &ranges, progress).await?;
            match outcome {
                Ok(()) => events_max = (2 * events_max).min(self.dataflows.step_events_max),
                Err(StepError::TooLarge) if 1 < count => events_max = count.div_ceil(4),
                Err(error) => {
                    let reason = self.reason(&error);
                    state.status().error = Some(reason.clone());
                    return Err(unavailable(reason));
                }
            }
        }
    }

    /// Chooses up to `events_max` events for the next step, and moves `progress` past them.
    fn next_ranges(
        &self,
        progress: &mut Progress,
        pins: &Pins,
        events_max: u64,
    ) -> Result<(Pins, u64), SqlError> {
        let mut ranges: Vec<_> = self.plan.streams.iter().map(|it| pins[&it.id].clone()).collect();
        for (stream, pins) in &mut ranges {
            for pin in pins {
                let next = progress.next(stream.id, pin.partition);
                if next.0 != 0 && next < pin.start {
                    return Err(unavailable(format!(
                        "retention has deleted events of \"{}\" that the view has not read; run \
                         REBUILD VIEW",
                        stream.definition.name
                    )));
                }
                pin.start = pin.start.max(next);
            }
        }
        // The small inputs of a join go first. A row of one can have very many partners in a large
        // input, and a step cannot be smaller than one event.
        let backlog = |pin: &PartitionPin| pin.end.since(pin.start);
        ranges.sort_by_key(|(_, pins)| pins.iter().map(backlog).sum::<u64>());
        let mut left = events_max;
        for (stream, pins) in &mut ranges {
            for pin in pins {
                pin.end = pin.start.advance(backlog(pin).min(left));
                left -= backlog(pin);
                progress.frontiers.entry(stream.id).or_default().0.insert(pin.partition, pin.end);
            }
        }
        Ok((ranges.into_iter().map(|range| (range.0.id, range)).collect(), events_max - left))
    }

    async fn step(
        &self,
        mut state: Locked,
        ranges: &Pins,
        progress: Progress,
    ) -> Result<(Locked, Result<(), StepError>), SqlError> {
        let permit = Arc::clone(&self.dataflows.steps).acquire_owned().await;
        let permit = permit.map_err(|_| unavailable("the node is stopping; try again"))?;
        let (mut events, mut bytes_left) = (Vec::new(), self.dataflows.step_bytes_max);
        let nodes = self.plan.graph.nodes.iter();
        let sources = nodes.filter(|node| matches!(node.operator, Operator::Source(_)));
        for (scan, node) in self.plan.scans.iter().zip(sources) {
            let Some(batches) = self.read(scan, ranges, &mut bytes_left).await? else {
                return Ok((state, Err(StepError::TooLarge)));
            };
            let conformed =
                |it: RecordBatch| conform(&node.schema, it.columns().into(), it.num_rows());
            let batches = batches.into_iter().map(conformed).collect::<Result<Vec<_>, _>>();
            let batch = batches.and_then(|batches| concat_batches(&node.schema, &batches));
            events.push(batch.map_err(|error| SqlError::internal(error.to_string()))?);
        }
        let plan = Arc::clone(self.plan);
        blocking(move || {
            let outcome = state.step(&plan, &events, progress, bytes_left);
            drop(permit);
            (state, outcome)
        })
        .await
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
        let (snapshot, footers) = (ReadSnapshot::of(pins), Arc::clone(self.footers));
        let table = StreamTable::new(stream, HiddenColumns::Included, snapshot, footers);
        let plan = table.scan(self.session, Some(&scan.columns), &[], None).await?;
        let mut rows = execute_stream(plan, Arc::new(TaskContext::from(self.session)))?;
        while let Some(batch) = rows.try_next().await? {
            let Some(left) = bytes_left.checked_sub(2 * own_bytes(&batch)) else { return Ok(None) };
            *bytes_left = left;
            batches.push(batch);
        }
        Ok(Some(batches))
    }

    fn reason(&self, error: &StepError) -> String {
        match error {
            StepError::TooLarge => format!(
                "one event changes more rows than fit into the {} MiB of a step; raise \
                 memory_bytes, or compute the costly part of the query in a plain view (see \
                 EXPLAIN VIEW)",
                self.dataflows.step_bytes_max >> 20
            ),
            other => other.to_string(),
        }
    }
}
