//! Reads a view at the cut of a statement, without stopping its copy (ADR 0027).
//!
//! 1. The statement takes a [`Bookmark`] of each view, which needs no lock.
//! 2. It chooses a cut that includes them all.
//! 3. A copy that has not passed the cut advances to it, as it would have done anyway. For any
//!    other, a [fork](crate::fork) of the bookmark takes the few events in between.
//!
//! If the fork cannot, the statement has been *overtaken* and begins again. It then asks for
//! precedence, with which the copies wait a little for its cut.

use std::sync::Arc;

use alluvium_core::time::Time;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Progress;

use crate::copies::{CopyStatus, blocking};
use crate::layers::Locked;
use crate::maintainer::{Maintainer, changed, frontiers};
use crate::plan::{DataflowPlan, Upstream};
use crate::ranges::Pins;
use crate::removal::InUse;
use crate::request::{Frontiers, includes, merge};
use crate::rounds::Rounds;
use crate::snapshot::{Bookmark, Snapshot};

/// The attempts of a read to find a cut.
pub const ATTEMPTS_MAX: usize = 8;

/// Returns the error of a read that a view has overtaken in each attempt.
#[must_use]
pub fn overtaken(view: &View) -> SqlError {
    SqlError::unavailable(format!(
        "\"{}\" changes too fast to be read at one frontier with the rest of the statement; try \
         again, or raise memory_bytes",
        view.definition.name
    ))
}

impl Maintainer<'_> {
    /// Takes a bookmark of this node's copy.
    pub async fn bookmark(
        &self,
        view: &Arc<View>,
        plan: &Arc<DataflowPlan>,
        has_precedence: bool,
    ) -> Result<Bookmark, SqlError> {
        let dataflows = self.host.copies()?;
        let mut all = vec![Upstream { view: Arc::clone(view), plan: Arc::clone(plan) }];
        all.extend_from_slice(&plan.layers.below);
        let copies = Vec::from_iter(all.iter().map(|of| dataflows.copy(of.view.id, of.plan.shard)));

        // Precedence begins when the present advance has ended. Writes to tables never wait for it.
        let mut precedence = Vec::new();
        if has_precedence && !plan.is_table {
            for copy in &copies {
                precedence.push(copy.precedence.subscribe());
                drop(copy.state.read().await);
            }
        }

        // A reader comes before its inputs, so their journals reach at least as far as it has read.
        let time = plan.reads_time().then(|| dataflows.wall_time());
        let mut bookmark = Bookmark {
            floor: Frontiers::new(),
            time,
            copies: Vec::new(),
            borrowed: Vec::new(),
            precedence,
        };
        for (of, copy) in all.into_iter().zip(copies) {
            let status = copy.status.lock();
            merge(&mut bookmark.floor, &target(&of.plan, &status));
            bookmark.time = bookmark.time.max(status.progress.time);
            if !status.progress.links.borrowing.is_empty() {
                bookmark.borrowed.push(Arc::new(status.progress.frontiers.clone()));
            }
            bookmark.copies.push((of, copy.store.snapshot()));
        }
        let mut bookmarked = dataflows.bookmarked.lock();
        bookmarked.retain(|frontiers| frontiers.strong_count() != 0);
        bookmarked.extend(bookmark.borrowed.iter().map(Arc::downgrade));
        Ok(bookmark)
    }

    /// Returns the view at exactly `pins` and `time`, or `None` if the statement has been
    /// overtaken or the copy has been removed.
    pub async fn read_at(
        &self,
        bookmark: Bookmark,
        pins: &Pins,
        time: Option<Time>,
    ) -> Result<Option<Snapshot>, SqlError> {
        let (own, _) = &bookmark.copies[0];
        let in_use = InUse::new(self.host.copies()?, own.view.id, &own.plan);
        let outcome = self.advance_to_cut(bookmark, pins, time).await;
        if outcome.is_err() && in_use.was_removed().await { Ok(None) } else { outcome }
    }

    async fn advance_to_cut(
        &self,
        mut bookmark: Bookmark,
        pins: &Pins,
        time: Option<Time>,
    ) -> Result<Option<Snapshot>, SqlError> {
        let maintainer = Maintainer { time, ..*self };
        let Some(rounds) = Box::pin(self.rounds_at(&bookmark.copies[0].0.plan, pins)).await? else {
            return Ok(None);
        };
        if let Some(locked) = Box::pin(maintainer.lock_before(&bookmark, pins)).await? {
            drop(bookmark);
            let states = Box::pin(maintainer.advance_together(locked, pins, &rounds)).await?;
            return Ok(states.first().map(|state| state.snapshot()));
        }
        // The copy has had these events, so the next attempt meets any failure that is the view's.
        bookmark.precedence.clear();
        Ok(Box::pin(maintainer.advance_forks(&bookmark, pins, &rounds)).await.unwrap_or_default())
    }

    /// Locks the copies of a bookmark, unless one of them cannot stop at the cut.
    async fn lock_before(
        &self,
        bookmark: &Bookmark,
        pins: &Pins,
    ) -> Result<Option<Vec<Locked>>, SqlError> {
        let dataflows = self.host.copies()?;
        let all = Vec::from_iter(bookmark.copies.iter().map(|(of, _)| of.clone()));
        let is_bound_beyond = |of: &Upstream| {
            let target = target(&of.plan, &dataflows.copy(of.view.id, of.plan.shard).status.lock());
            !includes(&frontiers(&of.plan, pins), &target)
        };
        // A copy follows only the clock of its own node.
        let is_early =
            bookmark.time.is_some_and(|own| Some(own.max(dataflows.wall_time())) < self.time);
        if is_early || all.iter().any(is_bound_beyond) {
            return Ok(None);
        }
        let lock_all = async {
            let mut locked = Vec::new();
            for of in &all {
                let (state, progress) = self.lock(&of.view, &of.plan).await?;
                if self.has_passed(&of.plan, &progress, pins) {
                    return Ok(None);
                }
                locked.push(Locked { of: of.clone(), state, is_kept: locked.is_empty() });
            }
            Ok(Some(locked))
        };
        self.while_ordered(&all, lock_all).await
    }

    async fn advance_forks(
        &self,
        bookmark: &Bookmark,
        pins: &Pins,
        rounds: &Rounds,
    ) -> Result<Option<Snapshot>, SqlError> {
        let dataflows = self.host.copies()?;
        let mut forks = Vec::new();
        for (of, store) in &bookmark.copies {
            let copy = dataflows.copy(of.view.id, of.plan.shard);
            let mut state = dataflows.fork(&copy, Arc::clone(store)).await;
            let plan = Arc::clone(&of.plan);
            state = blocking(move || state.open_if_usable(&plan).map(|()| state)).await??;
            state.change_indexes(&of.plan);
            state.plan = Some(Arc::clone(&of.plan));
            let progress = state.progress.as_mut().ok_or_else(|| changed(&of.view))?;
            if self.has_passed(&of.plan, progress, pins)
                || !self.has_erased(&of.view, of.plan.shard, progress)
            {
                return Ok(None);
            }
            // No view borrows from a fork.
            progress.links.replaced_from = None;
            forks.push(Locked { of: of.clone(), state, is_kept: forks.is_empty() });
        }
        Ok(self.advance_together(forks, pins, rounds).await?.first().map(|state| state.snapshot()))
    }

    fn has_passed(&self, plan: &DataflowPlan, progress: &Progress, pins: &Pins) -> bool {
        self.time.is_some_and(|time| Some(time) < progress.time)
            || plan.streams.iter().any(|stream| {
                pins[&stream.id]
                    .1
                    .iter()
                    .any(|pin| pin.end < progress.next(stream.id, pin.partition))
            })
    }
}

/// Returns the frontiers at which a copy stands, or to which it is advancing.
fn target(plan: &DataflowPlan, status: &CopyStatus) -> Frontiers {
    let mut target = status.progress.frontiers.clone();
    for ((stream, partition), offsets) in &status.pinned {
        let next = target.entry(*stream).or_default().0.entry(*partition).or_default();
        *next = offsets.end.max(*next);
    }
    target.retain(|id, _| plan.streams.iter().any(|stream| stream.id == *id));
    target
}
