//! Brings this node's copies of dataflows to the frontier at which they are needed.

use std::sync::Arc;

use alluvium_core::stream::Frontier;
use alluvium_core::view::View;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::dataflow::Progress;
use tokio::sync::OwnedRwLockReadGuard;

use crate::advance::{Stepper, WriteGuard};
use crate::copies::State;
use crate::host::DataflowHost;
use crate::pins::{Freshness, PartitionPin};
use crate::plan::DataflowPlan;
use crate::ranges::Pins;
use crate::request::{Frontiers, includes};

/// A copy that is readable and does not advance.
pub type ReadGuard = OwnedRwLockReadGuard<State>;

/// Opens and advances the copies of one node.
pub struct Maintainer<'a> {
    /// The source of plans and events.
    pub host: &'a dyn DataflowHost,
}

impl Maintainer<'_> {
    /// Advances the copy of a shard over the events that this node can read now.
    pub async fn maintain(&self, view: &View, shard: u32) -> Result<(), SqlError> {
        let plan = self.host.plan_of(view)?.of_shard(shard)?;
        let attempt = async {
            // A cut may wait for an undecided transaction, so it is taken before the lock.
            let newest = self.host.pin_inputs(&plan, &Freshness::AtLeast(Vec::new())).await;
            let (state, progress) = self.lock(view, &plan).await?;
            // The lag is measured in the streams that the status names, even before a step.
            for stream in &plan.streams {
                state.status().progress.frontiers.entry(stream.id).or_default();
            }
            let mut pins = newest?;
            if !includes(&frontiers(&plan, &pins), &progress.frontiers) {
                pins = self.pin_beyond(&plan, &progress, &pins).await?;
            }
            self.stepper(&plan)?.advance(state, &pins).await.map(drop)
        };
        let dataflows = self.host.copies()?;
        dataflows.keep_up(&dataflows.copy(view.id, shard), Box::pin(attempt)).await
    }

    /// Returns the stepper for the copies of a plan.
    pub fn stepper<'a>(&'a self, plan: &'a Arc<DataflowPlan>) -> Result<Stepper<'a>, SqlError> {
        Ok(Stepper { dataflows: self.host.copies()?, plan, host: self.host })
    }

    /// Locks a copy and makes its state that of `plan`.
    pub async fn lock(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
    ) -> Result<(WriteGuard, Progress), SqlError> {
        let state =
            Arc::clone(&self.host.copies()?.copy(view.id, plan.shard).state).write_owned().await;
        // An outdated plan must neither discard the state nor bring back that of a dropped view.
        let is_open = state.progress_of(plan).is_some();
        if !is_open && !self.host.plan_of(view)?.of_shard(plan.shard)?.is_like(plan) {
            return Err(changed(view));
        }
        let (state, progress) = self.stepper(plan)?.open(state).await?;
        if !is_open {
            let view = view.definition.name.as_str();
            let stored = !progress.usage.is_empty();
            tracing::debug!(target: "alluvium::view_state", view, stored, "opened a dataflow");
        }
        Ok((state, progress))
    }

    /// Returns a copy that includes at least the events of `pins`.
    pub async fn reach(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        pins: &Pins,
    ) -> Result<ReadGuard, SqlError> {
        let is_enough = |state: &State| {
            let progress = state.progress_of(plan).filter(|_| state.is_readable);
            progress.is_some_and(|progress| {
                plan.streams.iter().all(|stream| {
                    let mut pins = pins[&stream.id].1.iter();
                    pins.all(|pin| pin.end <= progress.next(stream.id, pin.partition))
                })
            })
        };
        let state =
            Arc::clone(&self.host.copies()?.copy(view.id, plan.shard).state).read_owned().await;
        if is_enough(&state) {
            return Ok(state);
        }
        drop(state);
        let (state, progress) = self.lock(view, plan).await?;
        if is_enough(&state) {
            return Ok(state.downgrade());
        }
        // Taking all events that have arrived meanwhile spares the waiting readers their own steps.
        let pins = self.pin_beyond(plan, &progress, pins).await?;
        Ok(self.advance(view, plan, state, &pins).await?.downgrade())
    }

    /// Advances a copy to exactly `pins`.
    pub async fn advance(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        self.stepper(plan)?.advance(state, pins).await.map_err(|error| match error.kind() {
            ErrorKind::Unavailable => {
                SqlError::unavailable(format!("view \"{}\": {error}", view.definition.name))
            }
            _ => error,
        })
    }

    /// Pins the streams of a plan at a cut no earlier than `progress` and `known`.
    pub async fn pin_beyond(
        &self,
        plan: &DataflowPlan,
        progress: &Progress,
        known: &Pins,
    ) -> Result<Pins, SqlError> {
        let mut floors = Vec::with_capacity(plan.streams.len());
        for stream in &plan.streams {
            let mut floor = progress.frontiers.get(&stream.id).cloned().unwrap_or_default();
            known.get(&stream.id).iter().for_each(|(_, pins)| floor.merge(&ends(pins)));
            floors.push((stream.id, floor));
        }
        self.host.pin_inputs(plan, &Freshness::AtLeast(floors)).await
    }
}

/// Returns the frontiers of the pinned streams of a plan.
pub fn frontiers(plan: &DataflowPlan, pins: &Pins) -> Frontiers {
    plan.streams.iter().map(|stream| (stream.id, ends(&pins[&stream.id].1))).collect()
}

/// Returns the frontier of a pinned stream.
pub fn ends(pins: &[PartitionPin]) -> Frontier {
    Frontier(pins.iter().map(|pin| (pin.partition, pin.end)).collect())
}

/// The statement is retried once after this error.
pub fn changed(view: &View) -> SqlError {
    let name = &view.definition.name;
    SqlError::not_found(format!("\"{name}\" has just changed; try again"))
}
