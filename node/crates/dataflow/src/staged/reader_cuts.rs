//! Chooses the cuts of a view that reads views with stages. Each must be a round of all of those.

use std::sync::Arc;

use alluvium_core::meta::rounds::RoundChange;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Progress;

use super::marks::RoundMarks;
use crate::cuts::{ATTEMPTS_MAX, overtaken};
use crate::maintainer::{Maintainer, frontiers};
use crate::pins::Freshness;
use crate::plan::{DataflowPlan, Upstream};
use crate::ranges::Pins;
use crate::request::{Frontiers, merge};
use crate::rounds::Rounds;
use crate::shards::Shards;
use crate::state::random_token;

impl Maintainer<'_> {
    /// Returns the views with stages below a plan.
    pub fn sharded_below(&self, plan: &DataflowPlan) -> Vec<Shards> {
        plan.layers.sharded.iter().map(|below| self.shards_below(below)).collect()
    }

    fn shards_below(&self, Upstream { view, plan }: &Upstream) -> Shards {
        Shards::new(self.host.shared(), Arc::clone(view), Arc::clone(plan))
    }

    /// Like [`Maintainer::pin_beyond`], and returns the rounds at that cut.
    pub(crate) async fn pin_rounds(
        &self,
        view: &View,
        plan: &DataflowPlan,
        mut progress: Progress,
        known: &Pins,
    ) -> Result<(Pins, Rounds), SqlError> {
        let all = self.join_readers(plan).await?;

        // Readers share the rounds of a view that has all their streams.
        if let Some(of) = self.sole_source(plan) {
            let mut floor = frontiers(plan, known);
            merge(&mut floor, &progress.frontiers);
            floor.retain(|id, _| plan.streams.iter().any(|stream| stream.id == *id));
            of.round_from(&floor).await?;
            if let Some(pinned) = self.pin_last_round(plan).await {
                return Ok(pinned);
            }
        }

        // Any other cut needs rounds of its own.
        for attempt in 0..ATTEMPTS_MAX {
            let marks = RoundMarks::take(all.clone(), attempt != 0).await?;
            marks.floors().for_each(|(_, floor)| merge(&mut progress.frontiers, floor));
            let pins = self.pin_beyond(plan, &progress, known).await?;
            if let Ok(rounds) = marks.rounds_at(&pins).await? {
                return Ok((pins, rounds));
            }
        }
        Err(overtaken(view))
    }

    /// Returns the rounds at exactly `pins`, or `None` if a view below the plan has passed those.
    pub(crate) async fn rounds_at(
        &self,
        plan: &DataflowPlan,
        pins: &Pins,
    ) -> Result<Option<Rounds>, SqlError> {
        let marks = RoundMarks::take(self.join_readers(plan).await?, false).await?;
        Ok(marks.rounds_at(pins).await?.ok())
    }

    /// Pins a plan at the newest round of its [sole source](Maintainer::sole_source), if it has one
    /// and that round can be read.
    pub(crate) async fn pin_last_round(&self, plan: &DataflowPlan) -> Option<(Pins, Rounds)> {
        let of = self.sole_source(plan)?;
        let run = of.known_run().filter(|run| run.last().is_readable())?;
        let cut = Freshness::AsOf(Frontiers::clone(&run.last().cut).into_iter().collect());
        let pins = self.host.pin_inputs(plan, &cut).await.ok()?;
        Some((pins, Rounds([(of.view.id, of.chosen(&run, run.newest()))].into())))
    }

    /// Returns the only view with stages below a plan, if it reads all streams of the plan.
    fn sole_source(&self, plan: &DataflowPlan) -> Option<Shards> {
        let [below] = plan.layers.sharded.as_slice() else { return None };
        (below.plan.streams.len() == plan.streams.len()).then(|| self.shards_below(below))
    }

    /// Makes the views with stages below a plan keep their later changes for this node.
    async fn join_readers(&self, plan: &DataflowPlan) -> Result<Vec<Shards>, SqlError> {
        let all = self.sharded_below(plan);
        for of in &all {
            let run = of.run().await?;
            let node = of.host.own_node();
            if !run.readers.needs.contains_key(&node) {
                let after = of.round_id(&run, run.newest());
                let need = RoundChange::Need { node, after, token: random_token() };
                of.host.change_rounds(need).await?;
            }
        }
        Ok(all)
    }
}
