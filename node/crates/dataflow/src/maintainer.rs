//! Brings this node's copies of dataflows to the frontier at which they are needed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_core::time::Time;
use alluvium_core::view::View;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::dataflow::{Closed, Progress, StepError};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::OwnedRwLockReadGuard;

use crate::advance::{Stepper, WriteGuard, is_far_ahead};
use crate::copies::{State, blocking};
use crate::feed::Updates;
use crate::host::DataflowHost;
pub use crate::host::changed;
use crate::pins::Freshness;
use crate::plan::DataflowPlan;
use crate::ranges::Pins;
pub use crate::ranges::ends;
use crate::removal::InUse;
use crate::request::{Frontiers, includes, merge};
use crate::routing::Key;
use crate::snapshot::Snapshot;

/// The longest wait of [`Maintainer::catch_up`] for a cut. It outlasts a failover.
const CUT_WAIT_MAX: Duration = Duration::from_secs(6);

/// The longest time for which a copy waits for the cut of a statement that it has overtaken before.
const PRECEDENCE_MAX: Duration = Duration::from_secs(2);

/// A copy that is readable and does not advance.
pub(crate) type ReadGuard = OwnedRwLockReadGuard<State>;

/// Opens and advances the copies of one node.
pub struct Maintainer<'a> {
    /// The source of plans and events.
    pub host: &'a dyn DataflowHost,
    /// The value that `now()` must reach. Without it, each call reads the clock.
    pub time: Option<Time>,
    /// The closed time that a view with `idle_after` must reach. The views below it keep theirs.
    pub closed: Option<Closed>,
}

impl Maintainer<'_> {
    /// Advances the copy of a shard over the events that this node can read now. Then does one
    /// slice of any work on its indexes.
    pub async fn maintain(&self, view: &View, shard: u32) -> Result<(), SqlError> {
        let plan = self.host.plan_of(view)?.of_shard(shard)?;
        if plan.has_stages() {
            return Box::pin(self.maintain_rounds(view, shard)).await;
        }
        let attempt = async {
            // A cut may wait for an undecided transaction, so it is taken before the lock.
            let newest = self.pin_newest(view, &plan).await;
            let (state, progress) = self.lock_in_turn(view, &plan).await?;
            // The lag is measured in the streams that the status names, even before a step.
            for stream in &plan.streams {
                state.status().progress.frontiers.entry(stream.id).or_default();
            }
            let (mut pins, closed) = newest?;
            let stepper = Stepper { closed, ..self.stepper(view, &plan)? };
            let state = if plan.is_layered() {
                // Only a view that someone waits for adds rounds to the shards below it.
                let can_wait = state.status().is_built && !state.feed.has_subscribers();
                if can_wait && closed.is_none() {
                    pins = Box::pin(self.pin_last_round(&plan)).await.map_or(pins, |last| last.0);
                }
                let maintainer = Maintainer { closed, ..*self };
                maintainer.advance_beyond(view, &plan, (state, progress), &pins).await?
            } else {
                if !includes(&frontiers(&plan, &pins), &progress.frontiers) {
                    pins = self.pin_beyond(&plan, &progress, &pins).await?;
                }
                stepper.advance(state, &pins).await?
            };
            let state = Box::pin(stepper.begin_borrowing(state)).await?;
            stepper.work_on_indexes(state).await.map(drop)
        };
        let dataflows = self.host.copies()?;
        dataflows.keep_up(&dataflows.copy(view.id, shard), Box::pin(attempt)).await
    }

    /// Advances the copy of a shard over all acknowledged events, even if a local replica lags.
    pub async fn catch_up(&self, view: &View, shard: u32) -> Result<(), SqlError> {
        let plan = self.host.plan_of(view)?.of_shard(shard)?;
        let _catching_up = Arc::clone(&self.host.copies()?.copy(view.id, shard).catching_up);
        let freshness = Freshness::Linearizable;
        let pinned = tokio::time::timeout(CUT_WAIT_MAX, self.host.pin_inputs(&plan, &freshness));
        let pins = pinned.await.map_err(SqlError::unavailable)??;
        if plan.has_stages() {
            return Box::pin(self.reach_round(view, shard, &pins)).await;
        }
        self.reach(view, &plan, &pins).await.map(drop)
    }

    /// Makes the steps that a copy has taken durable.
    pub async fn flush(&self, view: ViewId, shard: u32) -> Result<(), SqlError> {
        let store = self.host.copies()?.store(view, shard);
        blocking(move || store.flush()).await?.map_err(SqlError::unavailable)
    }

    /// Does one slice of the work on the indexes of a copy. Returns true if none remains.
    pub async fn work_on_indexes(&self, view: &View) -> Result<bool, SqlError> {
        let copy = self.host.copies()?.copy(view.id, 0);
        let _turn = copy.index_turn.lock().await;
        let plan = self.host.plan_of(view)?;
        let (state, _) = self.lock(view, &plan).await?;
        self.stepper(view, &plan)?.work_on_indexes(state).await
    }

    /// Returns the stepper for the copies of a plan.
    pub fn stepper<'a>(
        &'a self,
        view: &'a View,
        plan: &'a Arc<DataflowPlan>,
    ) -> Result<Stepper<'a>, SqlError> {
        let time = self.time_of(plan)?;
        let dataflows = self.host.copies()?;
        Ok(Stepper { dataflows, view, plan, host: self.host, time, closed: self.closed })
    }

    /// Returns the value that `now()` must reach, if the plan reads the time.
    fn time_of(&self, plan: &DataflowPlan) -> Result<Option<Time>, SqlError> {
        if !plan.reads_time() {
            return Ok(None);
        }
        Ok(Some(self.time.unwrap_or(self.host.copies()?.wall_time())))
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
        // The store of a removed copy may already belong to a new one.
        if !is_open && state.stop.load(Ordering::Relaxed) {
            return Err(SqlError::unavailable(StepError::Stopped));
        }
        let stepper = self.stepper(view, plan)?;
        let (mut state, mut progress) = match stepper.history()? {
            Some(_) => stepper.open_with_history(state).boxed().await?,
            None if is_open => stepper.open(state).await?,
            None => stepper.open_or_import(state).boxed().await?,
        };
        // An heir cannot stop before the frontiers of its predecessor.
        if let Some(inherited) = &progress.inherited {
            merge(&mut progress.frontiers, &inherited.frontiers);
        }
        // An erasure changes the rows although the frontiers stay, so the copy must advance again.
        state.is_readable &= self.has_erased(view, plan.shard, &progress);
        if !is_open {
            let view = view.definition.name.as_str();
            let stored = !progress.usage.is_empty();
            tracing::debug!(target: "alluvium::view_state", view, stored, "opened a dataflow");
        }
        Ok((state, progress))
    }

    /// Like [`Maintainer::lock`], after the statements that have asked for precedence.
    async fn lock_in_turn(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
    ) -> Result<(WriteGuard, Progress), SqlError> {
        let copy = self.host.copies()?.copy(view.id, plan.shard);
        let locked = self.lock(view, plan).await?;
        if copy.precedence.is_closed() {
            return Ok(locked);
        }
        drop(locked);
        let _timed_out = tokio::time::timeout(PRECEDENCE_MAX, copy.precedence.closed()).await;
        Box::pin(self.lock(view, plan)).await
    }

    /// Returns a snapshot that includes at least the events of `pins`, at the time of the call.
    pub async fn read(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        pins: &Pins,
    ) -> Result<Snapshot, SqlError> {
        Ok(self.reach(view, plan, pins).await?.snapshot())
    }

    /// Like [`Maintainer::read`], if the copy includes `floor` already and no step is running.
    #[must_use]
    pub fn try_read(
        &self,
        view: &View,
        plan: &DataflowPlan,
        floor: &Frontiers,
    ) -> Option<Snapshot> {
        let copy = self.host.copies().ok()?.existing_shard(view.id, plan.shard)?;
        let state = copy.state.try_read().ok()?;
        let progress = self.readable(view, plan, &state, self.time_of(plan).ok()?)?;
        let has_events = floor.iter().all(|(stream, ends)| {
            ends.0.iter().all(|(partition, end)| *end <= progress.next(*stream, *partition))
        });
        has_events.then(|| state.snapshot())
    }

    /// Returns the progress of a copy that a read at `time` may use, if it has enough events.
    fn readable<'a>(
        &self,
        view: &View,
        plan: &DataflowPlan,
        state: &'a State,
        time: Option<Time>,
    ) -> Option<&'a Progress> {
        state.progress_of(plan).filter(|progress| {
            state.is_readable
                && time <= progress.time
                && !is_far_ahead(progress, time)
                && self.has_erased(view, plan.shard, progress)
                && (!plan.is_layered() || self.follows_inputs(plan, progress))
        })
    }

    /// Like [`Maintainer::read`], with the later changes of the rows, or of those with a key.
    pub async fn follow(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        pins: &Pins,
        key: Option<&Key>,
    ) -> Result<(Snapshot, Updates), SqlError> {
        let attempt = || {
            let advanced = async move {
                let locked = self.lock(view, plan).await?;
                self.advance_beyond(view, plan, locked, pins).await
            };
            advanced.boxed()
        };
        let mut state = self.despite_removal(view, plan, &attempt).await?;
        Ok((state.snapshot(), state.feed.subscribe_to(key, &self.host.copies()?.backlog)))
    }

    /// Returns a copy that includes at least the events of `pins`, at the time of the call.
    pub(crate) async fn reach(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        pins: &Pins,
    ) -> Result<ReadGuard, SqlError> {
        let time = self.time_of(plan)?;
        let is_enough = |state: &State| {
            self.readable(view, plan, state, time).is_some_and(|progress| {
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
        let is_enough = &is_enough;
        let attempt = || {
            let advanced = async move {
                let (state, progress) = self.lock_in_turn(view, plan).await?;
                if is_enough(&state) {
                    return Ok(state);
                }
                // Taking all events that have arrived spares the waiting readers their own steps.
                self.advance_beyond(view, plan, (state, progress), pins).await
            };
            advanced.boxed()
        };
        Ok(self.despite_removal(view, plan, &attempt).await?.downgrade())
    }

    /// Advances a copy with `attempt`, and repeats that once if a removal interrupts it.
    async fn despite_removal<'a>(
        &self,
        view: &View,
        plan: &DataflowPlan,
        attempt: &(dyn Fn() -> BoxFuture<'a, Result<WriteGuard, SqlError>> + Sync + 'a),
    ) -> Result<WriteGuard, SqlError> {
        let in_use = InUse::new(self.host.copies()?, view.id, plan);
        let outcome = attempt().await;
        if outcome.is_err() && in_use.was_removed().await { attempt().await } else { outcome }
    }

    /// Like [`Maintainer::reach`], for use within the advance of another copy.
    pub(crate) fn reach_boxed<'a>(
        &'a self,
        view: &'a View,
        plan: &'a Arc<DataflowPlan>,
        pins: &'a Pins,
    ) -> BoxFuture<'a, Result<ReadGuard, SqlError>> {
        self.reach(view, plan, pins).boxed()
    }

    /// Advances a copy to exactly `pins`.
    pub async fn advance(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        self.stepper(view, plan)?.advance(state, pins).await.map_err(|error| match error.kind() {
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
