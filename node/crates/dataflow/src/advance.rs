//! Steps a copy from its frontiers to those of pinned streams.
//!
//! The lock of the state moves into each blocking call. A caller that is cancelled therefore leaves
//! a whole step behind or none, and whoever locks the state next goes on from there.

use std::sync::Arc;

use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Operator, Progress, StepError, conform};
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use futures::TryStreamExt;
use tokio::sync::OwnedRwLockWriteGuard;

use super::ranges::{Pins, Ranges, is_overtaken};
use crate::copies::{Dataflows, State, blocking};
use crate::feed::Update;
use crate::host::DataflowHost;
use crate::permits::StepKind;
use crate::plan::{DataflowPlan, Scan};

/// The most events in a step of a table that counts as small.
const SMALL_STEP_EVENTS_MAX: u64 = 1_024;

/// The exclusive lock on the state of a copy.
pub type WriteGuard = OwnedRwLockWriteGuard<State>;

/// Advances the copies of one plan.
pub struct Stepper<'a> {
    pub(crate) dataflows: Arc<Dataflows>,
    pub(crate) plan: &'a Arc<DataflowPlan>,
    pub(crate) host: &'a dyn DataflowHost,
}

impl Stepper<'_> {
    /// Makes the state that of the plan, and returns its progress.
    pub async fn open(&self, mut state: WriteGuard) -> Result<(WriteGuard, Progress), SqlError> {
        if state.progress_of(self.plan).is_none() {
            state.forks.ended().await;
            let plan = Arc::clone(self.plan);
            state = blocking(move || state.open(&plan).map(|()| state)).await??;
        }
        let progress = state.progress.clone().unwrap_or_default();
        Ok((state, progress))
    }

    /// Advances an open state to the ends of `pins`, none of which may lie behind it.
    pub(crate) async fn advance(
        &self,
        mut state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        let mut events_max = self.dataflows.step_events_max;
        let own = self.plan.streams.iter().map(|stream| (stream.id, pins[&stream.id].clone()));
        let pins: Pins = own.collect();
        if state.progress.as_ref().is_some_and(|progress| is_overtaken(progress, &pins)) {
            state.forks.ended().await;
            let discard = move || {
                state.clear()?;
                state.status().was_overtaken = true;
                Ok::<_, SqlError>(state)
            };
            state = blocking(discard).await??;
            (state, _) = self.open(state).await?;
        }
        for (id, (_, pins)) in &pins {
            let offsets = pins.iter().map(|pin| ((*id, pin.partition), pin.start..pin.end));
            state.status().pinned.extend(offsets);
        }
        let mut is_oversized = false;
        loop {
            let mut progress = state.progress.clone().unwrap_or_default();
            let ranges = Ranges::next(&mut progress, pins.clone(), events_max)?;
            let count = ranges.count;
            if count == 0 && !progress.usage.is_empty() {
                if !state.is_readable {
                    state.feed.send(|| Update::Reached(Arc::new(progress.frontiers.clone())));
                }
                (state.progress, state.is_readable) = (Some(progress), true);
                let mut status = state.status();
                (status.is_built, status.error) = (true, None);
                drop(status);
                return Ok(state);
            }
            let kind =
                if is_oversized { StepKind::Oversized } else { self.kind(count, events_max) };
            is_oversized = false;
            let outcome;
            (state, outcome) = self.step(state, &ranges, progress, kind).await?;
            match outcome {
                Ok(()) => events_max = (2 * events_max).min(self.dataflows.step_events_max),
                Err(StepError::TooLarge) if 1 < count => events_max = count.div_ceil(4),
                Err(StepError::TooLarge) if kind != StepKind::Oversized => is_oversized = true,
                Err(error) => {
                    let reason = self.reason(&error);
                    state.status().error = Some(reason.clone());
                    return Err(SqlError::unavailable(reason));
                }
            }
        }
    }

    /// Classifies a step of `count` events. One that reaches `events_max` is part of a backlog.
    fn kind(&self, count: u64, events_max: u64) -> StepKind {
        if !self.plan.is_table {
            StepKind::View
        } else if count < events_max && count <= SMALL_STEP_EVENTS_MAX {
            StepKind::SmallTable
        } else {
            StepKind::BulkTable
        }
    }

    async fn step(
        &self,
        mut state: WriteGuard,
        ranges: &Ranges,
        mut progress: Progress,
        kind: StepKind,
    ) -> Result<(WriteGuard, Result<(), StepError>), SqlError> {
        // The old values that the forks keep may take as much memory as one step.
        if self.dataflows.step_bytes_max < state.forks.bytes() {
            state.forks.ended().await;
        }
        let permit = self.dataflows.steps.acquire(kind).await?;
        let mut events = Vec::new();
        let mut bytes_left = permit.bytes;
        let nodes = self.plan.graph.nodes.iter();
        let sources = nodes.filter(|node| matches!(node.operator, Operator::Source(_)));
        for (scan, node) in self.plan.scans.iter().zip(sources) {
            let Some(batches) = self.read(scan, &ranges.pins, &mut bytes_left).await? else {
                return Ok((state, Err(StepError::TooLarge)));
            };
            let conformed =
                |it: RecordBatch| conform(&node.schema, it.columns().into(), it.num_rows());
            let batches = batches.into_iter().map(conformed).collect::<Result<Vec<_>, _>>();
            let batch = concat_batches(&node.schema, &batches?)?;
            let is_table = self.plan.streams[scan.stream].definition.schema.is_table();
            events.push(if is_table { ranges.select(&batch, &mut progress)? } else { batch });
        }
        let plan = Arc::clone(self.plan);
        let dataflows = Arc::clone(&self.dataflows);
        blocking(move || {
            let outcome = state.step(&plan, &events, progress, bytes_left, &dataflows);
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
        let mut rows = self.host.read_events(stream, pins, &scan.columns).await?;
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
