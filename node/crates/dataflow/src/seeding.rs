//! Gives a copy the state of its fold, from which its [operator](Fold) goes on by itself.

use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Fold, Operator, Progress, Seed, SeedChunk, Writes};
use futures::TryStreamExt;

use crate::advance::{Stepper, WriteGuard};
use crate::copies::blocking;
use crate::host::FoldState;
use crate::maintainer::changed;
use crate::plan::DataflowPlan;
use crate::ranges::Pins;

/// A copy takes a new seed if it lacks this many events, and more for each entry of its state.
const BACKLOG_EVENTS_MAX: u64 = 1 << 20;
const BACKLOG_EVENTS_PER_ENTRY: u64 = 2;

impl DataflowPlan {
    /// Returns the number of events that the fold's operator must read to reach `pins`, or `None`
    /// if it cannot. It is 0 if the plan has no such operator.
    pub(crate) fn fold_backlog(&self, progress: &Progress, pins: &Pins) -> Option<u64> {
        let Some((_, stream)) = self.layers.fold else { return Some(0) };
        let each = pins[&stream].1.iter().map(|pin| {
            let next = progress.next(stream, pin.partition);
            (pin.start <= next).then(|| pin.end.0.saturating_sub(next.0))
        });
        each.sum::<Option<u64>>().filter(|_| progress.links.seed != Seed::Missing)
    }

    fn fold_at(&self, node: u16) -> &Fold {
        match &self.graph.nodes[usize::from(node)].operator {
            Operator::Fold(fold) => fold,
            _ => unreachable!("the planner names the node of the fold"),
        }
    }
}

impl Stepper<'_> {
    /// Seeds an open state unless it can reach `pins` at less cost. Its rows stay, and the next
    /// steps correct them.
    pub(crate) async fn seed_if_due(
        &self,
        mut state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        let Some((node, stream)) = self.plan.layers.fold else { return Ok(state) };
        let progress = state.progress.as_ref().ok_or_else(|| changed(self.view))?;
        let entries = progress.usage.get(usize::from(node)).map_or(0, |usage| usage.entries);
        let backlog_max = BACKLOG_EVENTS_MAX + BACKLOG_EVENTS_PER_ENTRY * entries;
        if self.plan.fold_backlog(progress, pins).is_some_and(|backlog| backlog <= backlog_max) {
            return Ok(state);
        }

        // A seed counts towards the size of the state, which begins with the first step.
        if progress.usage.is_empty() {
            state = self.first_step(state).await?;
        }
        state.is_readable = false;
        state = set_seed(state, Seed::Missing).await?;
        state = blocking(move || state.delete_entries(node, usize::MAX).map(|()| state)).await??;
        for pin in &pins[&stream].1 {
            state = self.copy_partition(state, pin.partition).await?;
        }
        set_seed(state, Seed::Copied).await
    }

    async fn copy_partition(
        &self,
        mut state: WriteGuard,
        partition: PartitionNumber,
    ) -> Result<WriteGuard, SqlError> {
        let Some((node, stream)) = self.plan.layers.fold else { return Ok(state) };
        let FoldState { start, mut chunks } = self.host.fold_state(self.view, partition).await?;

        // The empty chunk records the start, which counts if no other follows.
        let mut next = Some(SeedChunk::default());
        let mut is_whole = true;
        while let Some(chunk) = next {
            is_whole &= chunk.groups.is_empty() && chunk.values.is_empty();
            is_whole |= chunk.row.is_some();
            let plan = Arc::clone(self.plan);
            let store = move || {
                state.cache = None;
                state.amend(|stored, progress| {
                    let usage = &mut progress.usage[usize::from(node)];
                    let (writes, next) =
                        plan.fold_at(node).store_seed(chunk, partition, stored, node, usage)?;
                    let frontier = progress.frontiers.entry(stream).or_default();
                    frontier.0.insert(partition, next.unwrap_or(start));
                    Ok(writes)
                })?;
                Ok::<_, SqlError>(state)
            };
            state = blocking(store).await??;
            next = chunks.try_next().await?;
        }
        if !is_whole {
            return Err(SqlError::unavailable("the groups of the view have moved; try again"));
        }
        Ok(state)
    }
}

async fn set_seed(mut state: WriteGuard, seed: Seed) -> Result<WriteGuard, SqlError> {
    let set = move || {
        state.amend(|_, progress| {
            progress.links.seed = seed;
            Ok(Writes::default())
        })?;
        Ok(state)
    };
    blocking(set).await?
}
