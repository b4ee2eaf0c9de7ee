//! What happens when the [horizon](super::watermark) passes: state is freed, rows become final,
//! and retention drops them.
//!
//! The planner knows the *lag* of some columns: no later change of the node has a value before
//! `horizon − lag` in them. What has an earlier value can never change again. Each step puts what
//! it stores into [schedules](super::schedule), at its value plus the lag.
//!
//! A step after which something is due defers a *sweep*. That runs once no operator has deferred
//! work, so every change from before the horizon has arrived. Each step of a sweep does one slice:
//!
//! 1. It releases the rows that an [`Outlet`] has held until they are final, in the order of the
//!    nodes. The operators after it may need their state for those rows.
//! 2. It frees the entries of each [`Lifetime`]. That emits nothing.
//! 3. It retracts the rows whose retention is over.
//!
//! After a sweep nothing is due, so the state does not show at which horizons the steps ended.

use alluvium_core::time::Time;
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::changes::Changes;
use super::context::{Context, StepError};
use super::exchange::Crossings;
use super::graph::{Graph, NodeId};
use super::lifetime::{Lifetime, free_all};
use super::outlet::Outlet;
use super::progress::Progress;
use super::schedule::{Due, Schedule, SchedulePart};
use super::state::{Space, Stored, Writes};
use super::trim::trim_all;
use super::watermark::Marks;

/// The node under which a sweep is deferred. The first node has no input, so it defers nothing of
/// its own, and all other deferred work goes before it.
pub(super) const SWEEP: u16 = 0;

/// The part of a step's memory that the entries which a sweep reads may take.
const SWEPT_SHARE: usize = 8;

/// What the horizon does to a graph.
#[derive(Debug, Default)]
pub struct Expiry {
    /// The state that it frees.
    pub lifetimes: Vec<Lifetime>,
    /// The rows that it holds back or drops, in the order of their nodes. At most one drops rows.
    pub outlets: Vec<Outlet>,
}

/// The schedules of a graph, during a step.
pub(super) struct Expiring<'a> {
    graph: &'a Graph,
    /// The only stage whose entries can be due, if the graph has stages.
    stage: Option<u16>,
    /// One for each lifetime.
    keys: Vec<Schedule<'a>>,
    held: Vec<(&'a Outlet, Schedule<'a>)>,
    retained: Option<(&'a Outlet, Schedule<'a>)>,
    /// The changes that the sweep gives the node of an outlet.
    swept: Option<(NodeId, Changes)>,
    /// True if those are the retractions of retention.
    is_dropping: bool,
}

impl Expiry {
    /// See [`Lifetime::order_lag`].
    pub(super) fn order_lag(&self, node: NodeId) -> Option<i64> {
        self.lifetimes.iter().find(|lifetime| lifetime.node == node)?.order_lag
    }

    /// See [`super::Graph::description`]. It is empty for a graph without a horizon.
    pub(super) fn description(&self) -> String {
        let lifetimes = self.lifetimes.iter().map(Lifetime::description);
        lifetimes.chain(self.outlets.iter().map(Outlet::description)).collect()
    }
}

impl Graph {
    /// Returns true if the rows of the last node are held until they are final, or dropped.
    #[must_use]
    pub fn ends_with_outlet(&self) -> bool {
        self.expiry.outlets.iter().any(|outlet| outlet.node + 1 == self.nodes.len())
    }

    /// Marks those of some former rows of the result that retention is known to have dropped.
    /// `has_erased` is true if an erasure may have removed some.
    ///
    /// # Errors
    /// Fails if the rows have other columns.
    pub fn dropped_among(
        &self,
        rows: &RecordBatch,
        horizon: Option<Time>,
        has_erased: bool,
    ) -> Result<Vec<bool>, ArrowError> {
        let count = rows.num_rows();
        let mut outlets = self.expiry.outlets.iter();
        let Some((outlet, retention)) = outlets.find_map(|it| Some((it, it.rule.retention?)))
        else {
            return Ok(vec![false; count]);
        };

        // Nothing else removes a row from a result that only grows.
        if !has_erased && self.nodes.iter().all(|node| node.operator.keeps_append_only()) {
            return Ok(vec![true; count]);
        }

        // The same holds for final rows. Any other must show a time that the horizon has passed.
        let is_final = outlet.rule.holds && !has_erased;
        if outlet.node + 1 != self.nodes.len() {
            return Ok(vec![is_final; count]);
        }
        let rows = super::conform(&self.nodes[outlet.node].schema, rows.columns().to_vec(), count)?;
        let is_due = |end: i64| is_final || Some(Time(end.saturating_add(retention))) < horizon;
        Ok((0..count).map(|row| outlet.end(&rows, row).is_some_and(is_due)).collect())
    }
}

impl<'a> Expiring<'a> {
    /// Opens the schedules, and does a slice of the sweep if it is that one's turn.
    pub fn begin(
        graph: &'a Graph,
        stored: &'a dyn Stored,
        progress: &mut Progress,
        writes: &mut Writes,
        context: &mut Context<'_>,
    ) -> Result<Expiring<'a>, StepError> {
        let Expiry { lifetimes, outlets } = &graph.expiry;
        let open = |node, part| Schedule::new(stored, node, part, progress.marks.swept);
        let keys = lifetimes.iter().map(|it| open(it.node, it.schedule_part())).collect();
        let holding = outlets.iter().filter(|outlet| outlet.rule.holds);
        let held = holding.map(|outlet| (outlet, open(outlet.node, SchedulePart::Held))).collect();
        let dropping = outlets.iter().find(|outlet| outlet.rule.retention.is_some());
        let retained = dropping.map(|outlet| (outlet, open(outlet.node, SchedulePart::Retained)));
        let stage = progress.round.as_ref().map(|position| position.stage);
        let mut expiring =
            Expiring { graph, stage, keys, held, retained, swept: None, is_dropping: false };
        if progress.deferred.last() != Some(&SWEEP) {
            return Ok(expiring);
        }

        let bytes_max = context.slice_bytes().min(context.bytes_left() / SWEPT_SHARE).max(1);
        expiring.release(&progress.marks, bytes_max, context)?;
        if expiring.swept.is_none()
            && let Some(horizon) = progress.marks.horizon
        {
            let horizon = context.sweep_end(horizon);
            let mut bytes_left = bytes_max;
            expiring.free(stored, horizon, &mut bytes_left, progress, writes)?;
            context.spend(bytes_max - bytes_left)?;
            if bytes_left != 0 {
                expiring.drop_rows(horizon, bytes_left, context)?;
            }
        }
        Ok(expiring)
    }

    /// Releases some final rows of the first outlet that has any.
    fn release(
        &mut self,
        marks: &Marks,
        bytes_max: usize,
        context: &mut Context<'_>,
    ) -> Result<(), StepError> {
        for (outlet, held) in &mut self.held {
            if !self.graph.emits_in(outlet.node, self.stage) {
                continue;
            }
            let Some(horizon) = marks.horizon_at(self.graph, outlet.node) else { continue };
            let due = held.due(context.sweep_end(horizon), bytes_max)?;
            if !due.is_empty() {
                context.spend(due.iter().map(Due::bytes).sum())?;
                self.swept = Some((outlet.node, outlet.changes(&due, 1)?));
                due.into_iter().for_each(|due| held.remove(due));
                break;
            }
        }
        Ok(())
    }

    /// Removes the entries that are due, until `bytes_left` has run out.
    fn free(
        &mut self,
        stored: &dyn Stored,
        horizon: Time,
        bytes_left: &mut usize,
        progress: &mut Progress,
        writes: &mut Writes,
    ) -> Result<(), StepError> {
        for (lifetime, schedule) in self.graph.expiry.lifetimes.iter().zip(&mut self.keys) {
            if !self.graph.runs_in(lifetime.node, self.stage) {
                continue;
            }
            let open = |part| Space::new(stored, lifetime.node as u16, part);
            let mut spaces = Vec::from_iter(lifetime.parts(self.graph).map(open));
            // The entries with these prefixes take the other half.
            let mut entries = schedule.due(horizon, *bytes_left / 2)?;
            let freed = if let Some(window) = lifetime.trimmed(self.graph) {
                let unwritten = Vec::from_iter(lifetime.parts(self.graph).map(open));
                trim_all(window, &entries, &unwritten, &mut spaces, bytes_left)?
            } else {
                entries.sort_by(|left, right| left.item().cmp(right.item()));
                free_all(&entries, &mut spaces, bytes_left)?
            };

            // A prefix stays in the schedule until its last entry is gone.
            entries.truncate(freed);
            for due in entries {
                *bytes_left = bytes_left.saturating_sub(due.bytes());
                schedule.remove(due);
            }
            for space in spaces {
                space.finish(writes, &mut progress.usage[lifetime.node]);
            }
        }
        Ok(())
    }

    /// Retracts some rows whose retention is over. They leave their schedule as any retraction
    /// does, at the end of the step.
    fn drop_rows(
        &mut self,
        horizon: Time,
        bytes_max: usize,
        context: &mut Context<'_>,
    ) -> Result<(), StepError> {
        let Some((outlet, retained)) = &self.retained else { return Ok(()) };
        if !self.graph.emits_in(outlet.node, self.stage) {
            return Ok(());
        }
        let due = retained.due(horizon, bytes_max)?;
        context.spend(due.iter().map(Due::bytes).sum())?;
        self.swept = Some((outlet.node, outlet.changes(&due, -1)?));
        self.is_dropping = true;
        Ok(())
    }

    /// Returns the changes of a node whose operator does not run in this step.
    pub fn released(&mut self, node: u16, schema: &SchemaRef) -> Changes {
        let swept = self.swept.take_if(|(at, _)| *at == usize::from(node));
        swept.map_or_else(|| Changes::none(schema), |(_, changes)| changes)
    }

    /// Returns the changes of an operator that need not wait until they are final. A row without a
    /// time belongs to no window, and passes at once.
    pub fn hold(&mut self, node: u16, changes: Changes) -> Result<Changes, ArrowError> {
        match self.held.iter_mut().find(|(outlet, _)| outlet.node == usize::from(node)) {
            Some((outlet, held)) => changes.take(&outlet.schedule(&changes, 0, held)?),
            None => Ok(changes),
        }
    }

    /// Moves the horizon, schedules what the step has stored, and defers a sweep if anything is
    /// due. Returns true if the changes of the result are rows that retention drops.
    pub fn finish(
        mut self,
        outputs: &[Changes],
        crossings: &Crossings<'_>,
        progress: &mut Progress,
        writes: &mut Writes,
        context: &mut Context<'_>,
    ) -> Result<bool, StepError> {
        progress.marks.advance(self.graph);
        let horizon = progress.marks.horizon;

        // Schedule the changes.
        for (lifetime, schedule) in self.graph.expiry.lifetimes.iter().zip(&mut self.keys) {
            if let Some(changes) = crossings.scheduled(lifetime, outputs)
                && !changes.is_empty()
            {
                lifetime.schedule(self.graph, changes, horizon, schedule)?;
            }
        }
        if let Some((outlet, retained)) = &mut self.retained
            && let Some(retention) = outlet.rule.retention
        {
            outlet.schedule(&outputs[outlet.node], retention, retained)?;
        }

        // Held rows wait only for the streams from which they come.
        let Expiring { graph, stage, .. } = self;
        let mut schedules = Vec::new();
        for (lifetime, keys) in graph.expiry.lifetimes.iter().zip(self.keys) {
            schedules.push((keys, horizon.filter(|_| graph.runs_in(lifetime.node, stage))));
        }
        for (outlet, held) in self.held {
            let horizon = progress.marks.horizon_at(graph, outlet.node);
            schedules.push((held, horizon.filter(|_| graph.emits_in(outlet.node, stage))));
        }
        if let Some((outlet, retained)) = self.retained {
            schedules.push((retained, horizon.filter(|_| graph.emits_in(outlet.node, stage))));
        }

        // Store the schedules, and look for an entry that is due.
        let mut swept = horizon;
        let mut has_due = false;
        for (mut schedule, horizon) in schedules {
            schedule.store()?;
            if let Some(horizon) = horizon
                && let Some(first) = schedule.due(horizon, 0)?.first()
            {
                swept = swept.min(Some(first.time()));
                has_due = true;
            }
            context.spend(schedule.finish(writes, &mut progress.usage))?;
        }
        progress.marks.swept = swept;
        if has_due {
            progress.deferred.insert(SWEEP);
        } else {
            progress.deferred.remove(&SWEEP);
        }
        Ok(self.is_dropping)
    }
}
