//! Finds state from which the copy of a shard can go on. In the order of preference, that is:
//!
//! 1. its own, if the catalog still has the rounds after that;
//! 2. that of another node;
//! 3. none, if the catalog still has all rounds.
//!
//! Otherwise the other shards no longer have what they once sent, and the whole view begins again.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::Meta;
use alluvium_core::meta::rounds::{Round, RoundId, RoundKind, Run};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Progress;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;

use super::driver::Shard;
use crate::advance::WriteGuard;
use crate::copies::blocking;
use crate::maintainer::changed;
use crate::remote::HEDGE_DELAY;
use crate::transfer::receive;

/// The outcome of a search for the state of another node.
enum Search {
    Imported,
    /// No live node has any.
    Missing,
    /// A node that may have some has not supplied it.
    Failed(SqlError),
}

/// Returns the run in which a restored generation goes on from the stored progress of its shards,
/// if it has stages.
#[must_use]
pub fn restored_run(catalog: &Meta, view: ViewId, progress: &[u8]) -> Option<Run> {
    catalog.holds().history(view)?;
    let progress = Progress::decode(progress).ok()?;
    let position = progress.round?;
    let id = RoundId { view, run: position.run, number: position.round };
    let round = Round {
        kind: RoundKind::Cut,
        cut: progress.frontiers,
        closed: progress.marks.closed.until,
    };
    Some(Run::at(id, round, progress.fingerprint, progress.erased))
}

impl Shard {
    /// Makes the state one that can go on in a run.
    pub(super) async fn open(
        &self,
        mut state: WriteGuard,
        run: &Run,
    ) -> Result<WriteGuard, SqlError> {
        let is_open = state.progress_of(&self.plan).is_some() || state.change_indexes(&self.plan);
        if !is_open || !state.progress.as_ref().is_some_and(|own| self.can_go_on(own, run)) {
            self.copy.rounds.publish(None);
            state.status().is_built = false;
            state = self.find_state(state, run).await?;
        }
        state.plan = Some(Arc::clone(&self.plan));
        self.copy.rounds.publish(Some(self.position(&mut state)?));
        Ok(state)
    }

    fn can_go_on(&self, progress: &Progress, run: &Run) -> bool {
        progress.round.as_ref().is_some_and(|at| at.run == run.id && run.settled <= at.round)
            && !self.stepper().has_missed_erasure(progress)
    }

    async fn find_state(&self, mut state: WriteGuard, run: &Run) -> Result<WriteGuard, SqlError> {
        let plan = Arc::clone(&self.plan);
        state = blocking(move || state.open_if_usable(&plan).map(|()| state)).await??;
        if state.progress.take().is_some_and(|own| self.can_go_on(&own, run)) {
            return self.open_stored(state).await;
        }

        // An outdated catalog must not discard the state of a later run.
        self.of.host.refresh_catalog().await?;
        if !self.is_holder() || self.of.known_run().is_none_or(|known| known.id != run.id) {
            return Err(changed(&self.of.view));
        }
        let (state, search) = self.import(state, run, (1, 0)).await?;
        match search {
            Search::Imported => self.open_stored(state).await,
            Search::Missing | Search::Failed(_) if run.settled == 0 => self.begin(state, run).await,
            Search::Missing => Err(self.start_over(run, "is missing, damaged or outdated").await),
            Search::Failed(error) => Err(error),
        }
    }

    async fn open_stored(&self, state: WriteGuard) -> Result<WriteGuard, SqlError> {
        let (state, progress) = self.stepper().open(state).await?;
        let position = progress.round.ok_or_else(|| changed(&self.of.view))?;
        if progress.erased != 0 {
            self.copy.rounds.erased_through.store(position.round + 1, Ordering::Relaxed);
        }
        Ok(state)
    }

    /// Makes the state that of round 0.
    async fn begin(&self, mut state: WriteGuard, run: &Run) -> Result<WriteGuard, SqlError> {
        state = blocking(move || state.discard().map(|()| state)).await??;
        (state, _) = self.stepper().open(state).await?;
        let progress = self.progress(&mut state)?;
        progress.round_mut().run = run.id;
        progress.erased = run.erased;
        progress.frontiers = run.round(0).map(|origin| origin.cut.clone()).unwrap_or_default();
        if self.plan.graph.has_idle_after() {
            progress.marks.closed.since = self.of.view.created_at;
        }
        Ok(state)
    }

    /// Replaces an open state whose next action lacks its input, with one that is past that.
    pub(super) async fn get_past(
        &self,
        mut state: WriteGuard,
        run: &Run,
        obstacle: &str,
    ) -> Result<(), SqlError> {
        if !self.is_holder() {
            return Err(changed(&self.of.view));
        }
        let position = self.position(&mut state)?;
        let next = (position.round, position.action + 1);
        match self.import(state, run, next).await?.1 {
            Search::Imported => Ok(()),
            Search::Missing => Err(self.start_over(run, obstacle).await),
            Search::Failed(error) => Err(error),
        }
    }

    /// Imports the furthest state of another node, if that has reached a round and an action.
    async fn import(
        &self,
        mut state: WriteGuard,
        run: &Run,
        least: (u64, u32),
    ) -> Result<(WriteGuard, Search), SqlError> {
        let shard = self.plan.shard;
        let reached = |progress: &Progress| {
            let position = progress.round.as_ref().filter(|_| self.can_go_on(progress, run))?;
            Some((position.round, position.action)).filter(|reached| least <= *reached)
        };
        let peers = self.of.host.live_peers().into_iter();
        let mut reports = FuturesUnordered::from_iter(
            peers.map(|node| async move { (node, self.of.report(Some(node), shard).await) }),
        );
        let mut search = Search::Missing;
        let mut sources = Vec::new();
        loop {
            match timeout(HEDGE_DELAY, reports.next()).await {
                Ok(Some((node, Ok(report)))) => sources.extend(
                    report.progress.as_ref().and_then(reached).map(|at| (Reverse(at), node)),
                ),
                Ok(Some((_, Err(error)))) => search = Search::Failed(error),
                // A slow node is awaited only while no other has the state.
                Err(_) if sources.is_empty() => {}
                Ok(None) | Err(_) => break,
            }
        }
        drop(reports);
        sources.sort_unstable();

        for (_, node) in sources {
            let outcome;
            (state, outcome) = match self.stepper().ask_state(node).await {
                Ok((progress, chunks)) if reached(&progress).is_some() => {
                    self.copy.rounds.publish(None);
                    receive(state, chunks).await?
                }
                Ok(_) => (state, Err(changed(&self.of.view))),
                Err(error) => (state, Err(error)),
            };
            let Err(error) = outcome else {
                let view = self.of.view.definition.name.as_str();
                tracing::info!(view, shard, %node, "imported the state of a dataflow");
                return Ok((state, Search::Imported));
            };
            search = Search::Failed(error);
        }
        Ok((state, search))
    }

    /// Replaces the run, and returns the error that ends the work on it.
    async fn start_over(&self, run: &Run, obstacle: &str) -> SqlError {
        let obstacle = format!("in shard {} {obstacle}", self.plan.shard);
        if let Err(error) = Box::pin(self.of.start(Some(run.id), &obstacle)).await {
            self.copy.status.lock().error = Some(error.to_string());
            return error;
        }
        let view = self.of.view.definition.name.as_str();
        tracing::warn!(view, obstacle, "no node has a shard of a view, so all are built again");
        changed(&self.of.view)
    }
}
