//! Runs the task that takes the copy of a shard through the rounds of the catalog.
//!
//! Whoever waits for a copy starts that task, unless it is running. It ends when the copy has
//! caught up or has failed, and not with its caller, because other shards wait for it too.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::rounds::{RoundId, Run};
use alluvium_core::view::View;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::dataflow::{Progress, RoundPosition, Stages, delete_sent};
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{sleep, timeout};

use crate::advance::{Stepper, WriteGuard};
use crate::copies::{DataflowCopy, Dataflows, State, blocking};
use crate::feed::Feed;
use crate::maintainer::{Maintainer, changed, frontiers};
use crate::permits::StepKind;
use crate::plan::DataflowPlan;
use crate::ranges::Pins;
use crate::shards::Shards;
use crate::snapshot::Snapshot;

/// The least time from the failure of a task to the next one.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The time for which a snapshot outlasts its round, for readers that are on their way.
const SNAPSHOT_KEPT: Duration = Duration::from_secs(5);

/// The time after which a node asks for the newest catalog, if it still lacks a round.
const ROUND_WAIT: Duration = Duration::from_millis(50);

/// The slices of work on indexes between two rounds.
const INDEX_SLICES: usize = 16;

/// This node's copy of one shard.
#[derive(Clone)]
pub(super) struct Shard {
    /// All shards of its view.
    pub of: Shards,
    pub plan: Arc<DataflowPlan>,
    pub dataflows: Arc<Dataflows>,
    pub copy: Arc<DataflowCopy>,
}

impl Maintainer<'_> {
    pub(super) fn shards_of(&self, view: &View) -> Result<Shards, SqlError> {
        Ok(Shards::new(self.host.shared(), Arc::new(view.clone()), self.host.plan_of(view)?))
    }

    /// Like [`Maintainer::maintain`], for a view with stages. Only shard 0 looks for new events.
    pub(crate) async fn maintain_rounds(&self, view: &View, shard: u32) -> Result<(), SqlError> {
        let shard = self.shards_of(view)?.local(shard)?;
        let Shard { of, plan, dataflows, copy } = &shard;
        let attempt = async {
            shard.reach_newest().await?;
            let is_first = of.host.shard_holders(view, 0).first() == Some(&None);
            if plan.shard == 0 && (is_first || copy.state.read().await.feed.has_subscribers()) {
                of.propose_newest().await?;
                shard.reach_newest().await?;
            }
            shard.tidy().await
        };
        dataflows.keep_up(copy, Box::pin(attempt)).await
    }

    /// Advances the copy of a shard to a round that includes `pins`.
    pub(crate) async fn reach_round(
        &self,
        view: &View,
        shard: u32,
        pins: &Pins,
    ) -> Result<(), SqlError> {
        let of = self.shards_of(view)?;
        let id = of.round_from(&frontiers(&of.plan, pins)).await?;
        of.local(shard)?.reach(id, 0).await
    }
}

impl Dataflows {
    /// Makes the shards of a view report leftovers once they have deleted their present blocks.
    pub fn erase_blocks_later(&self, view: ViewId) {
        for (shard, status) in self.statuses(view) {
            let Some(position) = status.progress.round else { continue };
            let newest = position.round + u64::from(position.is_changing);
            let trimmed = position.journal.map_or(newest, |journal| journal.trimmed);
            if position.trimmed.min(trimmed) < newest
                && let Some(copy) = self.existing_shard(view, shard)
            {
                copy.rounds.erased_through.fetch_max(newest, Ordering::Relaxed);
            }
        }
    }
}

impl Shards {
    /// Returns this node's copy of a shard, which is created on first use.
    pub(super) fn local(&self, shard: u32) -> Result<Shard, SqlError> {
        let plan = self.plan.of_shard(shard)?;
        let dataflows = self.host.copies()?;
        let copy = dataflows.copy(self.view.id, shard);
        Ok(Shard { of: self.clone(), plan, dataflows, copy })
    }

    /// Waits until this node's catalog has a round, and returns its run.
    pub(super) async fn learn(&self, id: RoundId) -> Result<Arc<Run>, SqlError> {
        let has_round = |run: &Arc<Run>| run.id == id.run && id.number <= run.newest();
        let mut runs = self.host.runs();
        let arrived = runs.wait_for(|runs| runs.of(id.view).is_some_and(has_round));
        if timeout(ROUND_WAIT, arrived).await.is_err() {
            self.host.refresh_catalog().await?;
        }
        self.known_run().filter(has_round).ok_or_else(|| changed(&self.view))
    }
}

impl Shard {
    pub fn stepper(&self) -> Stepper<'_> {
        let Shards { host, view, .. } = &self.of;
        let dataflows = Arc::clone(&self.dataflows);
        Stepper { dataflows, view, plan: &self.plan, host: host.as_ref(), time: None, closed: None }
    }

    pub fn stages(&self) -> &Stages {
        self.plan.graph.stages.as_ref().expect("only a plan with stages has rounds")
    }

    pub fn is_holder(&self) -> bool {
        self.of.host.shard_holders(&self.of.view, self.plan.shard).contains(&None)
    }

    /// Returns the progress of a state that is open.
    pub fn progress<'a>(&self, state: &'a mut State) -> Result<&'a mut Progress, SqlError> {
        state.progress.as_mut().ok_or_else(|| changed(&self.of.view))
    }

    /// Returns the position of a state that is open.
    pub fn position<'a>(&self, state: &'a mut State) -> Result<&'a mut RoundPosition, SqlError> {
        self.progress(state).map(Progress::round_mut)
    }

    async fn reach_newest(&self) -> Result<(), SqlError> {
        let run = self.of.run().await?;
        self.reach(self.of.round_id(&run, run.newest()), 0).await
    }

    /// Waits until the copy has completed a round, and this many actions of the next.
    pub async fn reach(&self, id: RoundId, actions: u32) -> Result<(), SqlError> {
        let needed = RoundId { number: id.number.saturating_add(u64::from(actions != 0)), ..id };
        let mut signals = self.copy.rounds.signal.subscribe();
        let mut has_started = false;
        loop {
            let signal = signals.borrow_and_update().clone();
            if signal.has_passed(id, actions) && !self.copy.store.is_damaged() {
                return Ok(());
            }
            if let Some(error) = signal.error.filter(|_| has_started) {
                return Err(error);
            }
            self.of.learn(needed).await?;
            self.start();
            has_started = true;
            signals.changed().await.map_err(SqlError::unavailable)?;
        }
    }

    fn start(&self) {
        let was_idle = self.copy.rounds.signal.send_if_modified(|signal| {
            signal.error = None;
            !std::mem::replace(&mut signal.is_running, true)
        });
        if !was_idle {
            return;
        }
        let task = tokio::spawn(self.clone().run_rounds());
        let shard = self.clone();
        tokio::spawn(async move {
            let error =
                task.await.unwrap_or_else(|panic| Err(SqlError::internal(panic.to_string()))).err();
            if let Some(error) = &error {
                shard.record_failure(error).await;
            }
            shard.copy.rounds.signal.send_modify(|signal| {
                signal.is_running = false;
                signal.error = error;
            });
        });
    }

    async fn record_failure(&self, error: &SqlError) {
        // A former holder may never go on, so its followers must find another copy.
        if !self.is_holder() {
            self.copy.state.write().await.feed = Feed::default();
        }
        if error.kind() != ErrorKind::NotFound {
            sleep(RETRY_DELAY).await;
        }
    }

    fn run_rounds(self) -> BoxFuture<'static, Result<(), SqlError>> {
        let rounds = async move {
            loop {
                let state = Arc::clone(&self.copy.state).write_owned().await;
                let shard = self.planned_again()?;
                let run = shard.of.known_run().ok_or_else(|| changed(&self.of.view))?;
                let state = Box::pin(shard.open(state, &run)).await?;
                let mut state = shard.trim(state, &run).await?;
                let Some(round) = run.round(shard.position(&mut state)?.round + 1) else {
                    let mut status = state.status();
                    status.is_built |= run.last().is_readable();
                    status.error = None;
                    return Ok(());
                };
                Box::pin(shard.run_round(state, &run, round)).await?;
            }
        };
        rounds.boxed()
    }

    /// Returns the same copy with the plan of the present catalog.
    pub fn planned_again(&self) -> Result<Shard, SqlError> {
        let of = self.of.maintainer().shards_of(&self.of.view)?;
        Ok(Shard { plan: of.plan.of_shard(self.plan.shard)?, of, ..self.clone() })
    }

    /// Deletes the blocks of the settled rounds from an open state, and what its readers have had.
    async fn trim(&self, mut state: WriteGuard, run: &Run) -> Result<WriteGuard, SqlError> {
        state = self.trim_journal(state, run).await?;
        let position = self.position(&mut state)?;
        let trimmed = run.settled.min(position.round);
        let rounds = position.trimmed + 1..trimmed + 1;
        if rounds.is_empty() {
            return Ok(state);
        }
        self.copy.rounds.publish(Some(&RoundPosition { trimmed, ..position.clone() }));
        let has_erased = rounds.start <= self.copy.rounds.erased_through.load(Ordering::Relaxed);
        let trim = move || {
            state.amend(|stored, progress| {
                progress.round_mut().trimmed = trimmed;
                Ok(delete_sent(stored, rounds)?)
            })?;
            state.status().has_leftovers |= has_erased;
            Ok(state)
        };
        blocking(trim).await?
    }

    /// Does the work that no reader waits for: it trims, and builds or removes indexes.
    async fn tidy(&self) -> Result<(), SqlError> {
        let state = Arc::clone(&self.copy.state).write_owned().await;
        let shard = self.planned_again()?;
        let run = shard.of.known_run().ok_or_else(|| changed(&self.of.view))?;
        let state = Box::pin(shard.open(state, &run)).await?;
        let mut state = shard.trim(state, &run).await?;
        if run.newest() <= shard.position(&mut state)?.round {
            state.status().error = None;
        }
        if shard.progress(&mut state)?.index_work.is_empty() {
            return Ok(());
        }
        let permit = self.dataflows.steps.acquire(StepKind::View).await?;
        let work = move || {
            let outcome = (0..INDEX_SLICES)
                .try_for_each(|_| state.work_on_indexes(&shard.plan, permit.bytes));
            drop(permit);
            outcome
        };
        blocking(work).await?.map_err(SqlError::unavailable)
    }

    /// Keeps the state after a round for a short time, and for as long as an heir needs it.
    pub fn keep(&self, id: RoundId, snapshot: Snapshot) {
        self.copy.rounds.kept.lock().insert(id, snapshot);
        let copy = Arc::downgrade(&self.copy);
        let mut runs = self.of.host.runs();
        tokio::spawn(async move {
            sleep(SNAPSHOT_KEPT).await;
            drop(runs.wait_for(|runs| !runs.needs_state_of(id)).await);
            if let Some(copy) = copy.upgrade() {
                copy.rounds.kept.lock().remove(&id);
            }
        });
    }
}
