//! Derives the copy of a generation from this node's copy of its predecessor (ADR 0024).
//!
//! 1. The predecessor advances over all acknowledged events, and a snapshot of it is taken.
//! 2. A [`Succession`] copies the kept state from that, and replays its rows.
//! 3. The copy advances as any other, from the starts of its new sources. The kept sources skip
//!    the events that they have had.
//!
//! Only the step that ends the third stage gives the state its fingerprint. Until then it is
//! neither reported nor exported, and after a crash the copy begins again.

use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::meta::holds::offset_in;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{GraphState, Limits, Progress, StepError, Succession, quarantine};
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::advance::{Stepper, WriteGuard};
use crate::copies::{State, StateStore, blocking};
use crate::maintainer::{Maintainer, changed};
use crate::permits::StepKind;
use crate::pins::Freshness;
use crate::plan::DataflowPlan;
use crate::ranges::Pins;
use crate::request::includes;
use crate::state::random_token;
use crate::step_size::StepSize;
use crate::transfer::Import;

/// The most entries that one step takes from the predecessor.
const STEP_ENTRIES_MAX: u64 = 1_024;

/// The predecessor, as of one frontier.
pub(crate) struct Former {
    pub plan: Arc<DataflowPlan>,
    pub store: Arc<dyn StateStore>,
    pub progress: Progress,
}

impl Stepper<'_> {
    /// Returns the generation from which the view inherits, as long as that is in the catalog.
    pub(crate) fn predecessor(&self) -> Option<Arc<View>> {
        let lineage = self.view.lineage.as_ref().filter(|_| self.plan.heritage.is_some())?;
        let (_, views) = self.host.catalogs();
        let entry = views.values().find(|entry| entry.current.id == lineage.predecessor)?;
        Some(Arc::clone(&entry.current))
    }

    /// Replaces the state with one that is derived from the predecessor's, and opens it. The future
    /// is boxed because it opens another copy.
    pub(crate) fn inherit<'a>(
        &'a self,
        state: WriteGuard,
        predecessor: &'a View,
    ) -> BoxFuture<'a, Result<WriteGuard, SqlError>> {
        self.derive(state, predecessor).boxed()
    }

    async fn derive(&self, state: WriteGuard, predecessor: &View) -> Result<WriteGuard, SqlError> {
        let heritage = self.plan.heritage.as_ref().ok_or_else(|| changed(self.view))?;
        let (former, pins) = self.read_predecessor(predecessor).boxed().await?;
        let former = Arc::new(former);

        // State that this copy cannot reproduce must come from a node that has it.
        let variant =
            if heritage.kept.is_positional { random_token() } else { former.progress.variant };
        let chosen = self.history()?.and_then(|history| history.variant(self.plan.shard));
        if chosen.is_some_and(|chosen| chosen != variant) {
            let (state, import) = self.import(state, &pins).await?;
            let Import::Refused(refusals) = import else { return Ok(state) };
            let reason = format!("no other node has supplied its state{refusals}; try again");
            return Err(SqlError::unavailable(reason));
        }
        self.derive_from(state, &former, &pins, variant).await
    }

    /// Replaces the state with one that is derived from `former`, and can advance to `pins`.
    pub(crate) async fn derive_from(
        &self,
        mut state: WriteGuard,
        former: &Arc<Former>,
        pins: &Pins,
        variant: u64,
    ) -> Result<WriteGuard, SqlError> {
        let heritage = self.plan.heritage.as_ref().ok_or_else(|| changed(self.view))?;
        state = blocking(move || state.discard().map(|()| state)).await??;

        // Find the quarantined rows of the operators that go. The new ones count theirs again.
        let mut dropped = Vec::new();
        let (graph, former_graph) = (&self.plan.graph, &former.plan.graph);
        if let Some(trial) =
            Succession::trial(graph, former_graph, &heritage.kept, &former.progress)
        {
            (state, _) = self.succeed(state, former, &former.plan, trial).await?;
            let take_reasons = move || {
                let reasons = quarantine(&*state.store, usize::MAX);
                state.clear()?;
                Ok::<_, SqlError>((state, reasons.map_err(SqlError::unavailable)?))
            };
            (state, dropped) = blocking(take_reasons).await??;
        }

        // Copy and replay. A graph that is the first to read the time begins at the present.
        let mut succession =
            Succession::new(graph, former_graph, &heritage.kept, &former.progress, dropped);
        succession.progress.time = self.time.map(|now| former.progress.time.unwrap_or(now));
        let (mut state, mut progress) = self.succeed(state, former, self.plan, succession).await?;

        // Go back to the first events of the new sources. Those of a table begin at its snapshot.
        for scan in &self.plan.scans[heritage.scans..] {
            let id = self.plan.streams[scan.stream].id;
            let (stream, partitions) = pins.get(&id).ok_or_else(|| changed(self.view))?;
            let is_table = stream.definition.schema.is_table();
            for pin in partitions {
                let first = offset_in(&heritage.starts, id, pin.partition);
                let first = if is_table { pin.start } else { first };
                progress.frontiers.entry(id).or_default().0.insert(pin.partition, first);
                if is_table && first != Offset::ZERO {
                    progress.loading.insert((id, pin.partition), first);
                }
            }
        }
        progress.variant = variant;
        progress.fingerprint = self.plan.fingerprint;
        state.status().progress.clone_from(&progress);
        state.progress = Some(progress);
        Ok(state)
    }

    /// Advances the predecessor over all acknowledged events. Returns its snapshot, and pins of the
    /// inputs of both generations.
    pub(crate) async fn read_predecessor(&self, view: &View) -> Result<(Former, Pins), SqlError> {
        let maintainer = Maintainer { host: self.host, time: None, closed: None };
        let plan = self.host.plan_of(view)?.of_shard(self.plan.shard)?;
        let acknowledged = self.host.pin_inputs(&plan, &Freshness::Linearizable).await?;
        let locked = maintainer.lock(view, &plan).await?;
        let state = maintainer.advance_beyond(view, &plan, locked, &acknowledged).await?;
        let state = self.drain(state).await?;
        let reached = state.progress.as_ref().ok_or_else(|| changed(view))?;
        let pins = maintainer.pin_beyond(&plan, reached, &acknowledged).await?;
        let state = Box::pin(maintainer.stepper(view, &plan)?.stop_borrowing(state, &pins)).await?;
        let progress = state.progress.clone().ok_or_else(|| changed(view))?;
        let store = state.store.snapshot();
        drop(state);
        let pins = maintainer.pin_beyond(self.plan, &progress, &acknowledged).await?;
        Ok((Former { plan, store, progress }, pins))
    }

    /// Runs all steps of a succession for the graph of `plan`, and returns its progress.
    async fn succeed(
        &self,
        mut state: WriteGuard,
        former: &Arc<Former>,
        plan: &Arc<DataflowPlan>,
        mut succession: Succession,
    ) -> Result<(WriteGuard, Progress), SqlError> {
        let mut size = StepSize::new(STEP_ENTRIES_MAX.min(self.dataflows.step_events_max));
        let mut spill = None;
        while !succession.is_finished() {
            spill = self.dataflows.steps.for_spill(Some(&succession.progress), spill).await?;
            let kind = if size.is_smallest { StepKind::Oversized } else { StepKind::View };
            let permit = self.dataflows.steps.acquire(kind).await?;
            let count = if succession.takes_entries() { size.events_max } else { 0 };
            let limits = self.limits(&state, size, count, permit.bytes);

            let former = Arc::clone(former);
            let own_plan = Arc::clone(self.plan);
            let plan = Arc::clone(plan);
            let mut next = succession.clone();
            let step = move || {
                let outcome = former.step(&state, &plan, &own_plan, &mut next, count, &limits);
                drop(permit);
                (state, outcome.map(|()| next))
            };
            let outcome;
            (state, outcome) = blocking(step).await?;
            match outcome {
                Ok(next) => {
                    succession = next;
                    size.grow();
                }
                Err(StepError::TooLarge) if size.shrink(count, true) => {}
                Err(error) => return Err(SqlError::unavailable(error)),
            }
        }
        Ok((state, succession.progress))
    }

    /// Returns the part of `pins` that a scan has yet to read, unless that is all.
    pub(crate) fn beyond_inherited(
        &self,
        scan: usize,
        pins: &Pins,
        progress: &Progress,
    ) -> Option<Pins> {
        let inherited = progress.inherited.as_ref()?;
        if self.plan.heritage.as_ref()?.scans <= scan {
            return None;
        }
        let mut pins = pins.clone();
        for (stream, (_, partitions)) in &mut pins {
            for pin in partitions {
                let next = offset_in(&inherited.frontiers, *stream, pin.partition);
                pin.start = pin.start.max(next).min(pin.end);
            }
        }
        Some(pins)
    }

    /// Ends the third stage if a step of no `events` is next. Returns true if it has.
    pub(crate) fn finish_inheriting(
        &self,
        progress: &mut Progress,
        events: u64,
    ) -> Result<bool, SqlError> {
        let Some(inherited) = progress.inherited.as_ref().filter(|_| events == 0) else {
            return Ok(false);
        };
        if !includes(&progress.frontiers, &inherited.frontiers) {
            return Err(changed(self.view));
        }
        progress.end_succession(&self.plan.graph);
        Ok(true)
    }
}

impl Former {
    /// Stores one step of a succession for the graph of `plan`, in a copy of `own_plan`. Blocks.
    fn step(
        &self,
        state: &State,
        plan: &DataflowPlan,
        own_plan: &DataflowPlan,
        succession: &mut Succession,
        entries_max: u64,
        limits: &Limits,
    ) -> Result<(), StepError> {
        let former = GraphState { graph: &self.plan.graph, stored: &*self.store };
        let own = GraphState { graph: &plan.graph, stored: &*state.store };
        let mut writes = succession.step(former, own, entries_max as usize, limits)?;

        // Any other fingerprint than the plan's marks the state as unusable.
        writes.put_fingerprint(!own_plan.fingerprint);
        state.write(own_plan, &writes, &succession.progress)
    }
}
