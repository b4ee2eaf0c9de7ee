//! Advances a view together with the views whose changes it reads (ADR 0026).
//!
//! A reader is right only if all its inputs stand at one cut. All copies below it are therefore
//! locked, a cut is chosen that none has passed, and they advance to it from the bottom up. An
//! input is unlocked once its readers know how far to read its journal, so a slow reader does not
//! hold it up. An input with shards is not locked: the cut becomes one of its rounds.
//!
//! Everyone locks views in [`Upstream::lock_order`], and tables after those.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{InputPosition, Progress, Seed};
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::advance::WriteGuard;
use crate::copies::CopyStatus;
use crate::maintainer::{Maintainer, changed, frontiers};
use crate::plan::{DataflowPlan, Input, Upstream};
use crate::ranges::Pins;
use crate::request::merge;
use crate::rounds::Rounds;
use crate::snapshot_request::Omitted;

/// The interval at which a wait for locks checks that their order still holds.
const ORDER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A copy that is locked.
pub(crate) struct Locked {
    /// Its view and plan.
    pub of: Upstream,
    /// The lock.
    pub state: WriteGuard,
    /// True if the caller needs the lock back.
    pub is_kept: bool,
}

impl Upstream {
    /// Returns the place of the copy in the order of locks. Readers come before their inputs.
    #[must_use]
    pub fn lock_order(&self) -> (Reverse<usize>, ViewId) {
        (Reverse(self.plan.layers.depth), self.view.id)
    }
}

impl Maintainer<'_> {
    /// Advances a locked copy with this progress to a cut that includes `known`.
    pub async fn advance_beyond(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        (state, progress): (WriteGuard, Progress),
        known: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        if plan.is_layered() {
            let mut states = self.advance_layered(view, plan, vec![state], known).await?;
            return states.pop().ok_or_else(|| changed(view));
        }
        let pins = self.pin_beyond(plan, &progress, known).await?;
        self.advance(view, plan, state, &pins).await
    }

    /// Advances open states of one [layered](DataflowPlan::is_layered) view to the same cut, which
    /// includes `known`. Returns them in their order.
    pub fn advance_layered<'a>(
        &'a self,
        view: &'a View,
        plan: &'a Arc<DataflowPlan>,
        states: Vec<WriteGuard>,
        known: &'a Pins,
    ) -> BoxFuture<'a, Result<Vec<WriteGuard>, SqlError>> {
        let own = Upstream { view: Arc::new(view.clone()), plan: Arc::clone(plan) };
        async move {
            // A seed can be older than the rows that it replaces, which must not go back.
            let mut floor = Progress::default();
            let mut locked = Vec::new();
            for mut state in states {
                state.progress.iter().for_each(|it| merge(&mut floor.frontiers, &it.frontiers));
                state = self.stepper(view, plan)?.seed_if_due(state, known).await?;
                state.progress.iter().for_each(|it| merge(&mut floor.frontiers, &it.frontiers));
                if let Some(inherited) =
                    state.progress.as_ref().and_then(|it| it.inherited.as_ref())
                {
                    merge(&mut floor.frontiers, &inherited.frontiers);
                }
                locked.push(Locked { of: own.clone(), state, is_kept: true });
            }

            // Long backfills come first, while no other input is locked.
            for of in self.sharded_below(plan) {
                if !self.host.copies()?.is_near(view.id, plan, known) {
                    of.reach(&frontiers(&of.plan, known)).await?;
                }
            }
            let below = &plan.layers.below;
            let lock_all = async {
                for Upstream { view, plan } in below.iter().rev() {
                    if !self.host.copies()?.is_near(view.id, plan, known) {
                        Maintainer { closed: None, ..*self }.reach(view, plan, known).await?;
                    }
                }
                for of in below {
                    let (state, progress) = self.lock(&of.view, &of.plan).await?;
                    merge(&mut floor.frontiers, &progress.frontiers);
                    locked.push(Locked { of: of.clone(), state, is_kept: false });
                }
                Ok(())
            };
            let all = [std::slice::from_ref(&own), below].concat();
            self.while_ordered(&all, lock_all).await?;
            let (pins, rounds) = if plan.layers.sharded.is_empty() {
                (self.pin_beyond(plan, &floor, known).await?, Rounds::default())
            } else {
                Box::pin(self.pin_rounds(view, plan, floor, known)).await?
            };
            self.advance_together(locked, &pins, &rounds).await
        }
        .boxed()
    }

    /// Runs `locking`, which locks these copies in order. Fails if a replacement changes that order
    /// meanwhile, because another advance may then wait for this one.
    pub(crate) async fn while_ordered<T>(
        &self,
        copies: &[Upstream],
        locking: impl Future<Output = Result<T, SqlError>>,
    ) -> Result<T, SqlError> {
        let mut locking = Box::pin(locking);
        loop {
            if let Ok(outcome) = tokio::time::timeout(ORDER_CHECK_INTERVAL, &mut locking).await {
                return outcome;
            }
            for Upstream { view, plan } in copies {
                if self.host.plan_of(view)?.layers.depth != plan.layers.depth {
                    return Err(changed(view));
                }
            }
        }
    }

    /// Advances copies to exactly `pins` and to one time. They are in the order of their locks, and
    /// include all their inputs but those with `rounds`. Returns the locks that are kept, in the
    /// same order.
    pub(crate) async fn advance_together(
        &self,
        mut waiting: Vec<Locked>,
        pins: &Pins,
        rounds: &Rounds,
    ) -> Result<Vec<WriteGuard>, SqlError> {
        let time = Some(self.time.unwrap_or(self.host.copies()?.wall_time()));
        let mut advanced: BTreeMap<usize, Locked> = BTreeMap::new();
        while let Some(Locked { of, mut state, is_kept }) = waiting.pop() {
            let maintainer = Maintainer { time, closed: self.closed.filter(|_| is_kept), ..*self };
            if !of.plan.layers.inputs.is_empty() {
                let stepper = maintainer.stepper(&of.view, &of.plan)?;
                state = Box::pin(stepper.aim(state, &mut advanced, rounds)).await?;
            }
            let inputs = waiting.iter().flat_map(|reader| &reader.of.plan.layers.inputs);
            let needed = BTreeSet::from_iter(inputs.map(|input| input.source.view.id));
            advanced.retain(|_, copy| copy.is_kept || needed.contains(&copy.of.view.id));

            state = maintainer.advance(&of.view, &of.plan, state, pins).await?;
            advanced.insert(waiting.len(), Locked { of, state, is_kept });
        }
        Ok(advanced.into_values().filter(|copy| copy.is_kept).map(|copy| copy.state).collect())
    }

    /// Returns true if this node's copy of a companion has the rows that a query would compute.
    #[must_use]
    pub fn can_serve_queries(&self, view: ViewId, plan: &DataflowPlan) -> bool {
        let Ok(dataflows) = self.host.copies() else { return false };
        let Some(progress) = dataflows.inspect(view, |status| status.progress.clone()) else {
            return false;
        };

        // A query fails on a row that a companion leaves out.
        let ids = plan.layers.below.iter().map(|below| below.view.id).chain([view]);
        let mut companions = ids.filter(|id| id.companion().is_some());
        companions.all(|id| dataflows.inspect(id, |status| status.progress.quarantined) == Some(0))
            && progress.fingerprint == plan.fingerprint
            && self.follows_inputs(plan, &progress)
    }

    /// Returns what each view below a plan has quarantined on this node.
    #[must_use]
    pub fn omissions_below(&self, plan: &DataflowPlan) -> Vec<Omitted> {
        let of = |below: &Upstream| {
            self.host.copies().ok()?.inspect(below.view.id, |CopyStatus { progress, .. }| Omitted {
                events: progress.links.omitted_events,
                rows: progress.quarantined,
            })
        };
        let whole = plan.layers.below.iter().map(|below| of(below).unwrap_or_default());
        let sharded = plan.layers.sharded.iter().map(|below| Omitted {
            events: 0,
            rows: self.quarantined_by(below.view.id).unwrap_or(0),
        });
        whole.chain(sharded).collect()
    }

    /// Returns the rows that a view with shards has quarantined, as its newest reader here knows.
    fn quarantined_by(&self, view: ViewId) -> Option<i64> {
        let each = self.host.copies().ok()?.inspect_all(|CopyStatus { progress, .. }| {
            let (node, position) = progress.links.inputs.iter().find(|(_, it)| it.view == view)?;
            Some((position.place.number, progress.quarantined_below.get(node).copied()))
        });
        each.into_iter().max()?.1
    }

    /// Returns false if the rows of a layered copy are outdated although its frontiers may not be:
    /// a view below it was replaced, or has an erasure.
    pub fn follows_inputs(&self, plan: &DataflowPlan, progress: &Progress) -> bool {
        let Ok(dataflows) = self.host.copies() else { return false };
        let can_go_on = |Input { source, .. }: &Input, position: &InputPosition| {
            if position.view != source.view.id {
                return false;
            }
            if !source.plan.has_stages() {
                return dataflows.has_entries(position);
            }
            let runs = self.host.shared().runs();
            let token = runs.borrow().of(position.view).map(|run| run.readers.token);
            token == Some(position.place.token)
        };
        let follows = |plan: &DataflowPlan, progress: &Progress| {
            let is_seeded = plan.layers.fold.is_none() || progress.links.seed == Seed::Running;
            is_seeded
                && plan.layers.inputs.iter().all(|input| {
                    let position = progress.links.inputs.get(&input.node);
                    position.is_some_and(|position| can_go_on(input, position))
                })
        };
        follows(plan, progress)
            && plan.layers.below.iter().all(|Upstream { view, plan }| {
                let progress = dataflows.inspect(view.id, |status| status.progress.clone());
                progress
                    .is_some_and(|it| self.has_erased(view, plan.shard, &it) && follows(plan, &it))
            })
    }
}
