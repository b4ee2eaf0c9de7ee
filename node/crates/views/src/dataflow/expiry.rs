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
//! 1. It frees the entries of each [`Lifetime`]. That emits nothing.
//! 2. It releases the rows that the [`Outlet`] has held until they are final.
//! 3. It retracts the rows whose retention is over.
//!
//! After a sweep nothing is due, so the state does not show at which horizons the steps ended.

use alluvium_core::time::Time;
use arrow::array::{Array, AsArray};
use arrow::datatypes::{SchemaRef, TimestampMicrosecondType};
use arrow::error::ArrowError;

use super::changes::Changes;
use super::codec::RowCodec;
use super::context::{Context, StepError};
use super::graph::{Graph, NodeId};
use super::lifetime::{Lifetime, free};
use super::progress::Progress;
use super::schedule::{Due, Schedule, SchedulePart};
use super::state::{Space, Stored, Writes};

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
    /// The rows that it holds back or drops.
    pub outlet: Option<Outlet>,
}

/// The node at which rows are held until they are final, or retracted after their retention. Only
/// filters and projections follow it, and they may leave out the column with the time.
#[derive(Debug)]
pub struct Outlet {
    node: NodeId,
    column: usize,
    rows: RowCodec,
    /// If rows are held, the microseconds after their time at which they are due.
    final_lag: Option<i64>,
    /// If rows are dropped, the microseconds after their time at which they are due.
    retention_lag: Option<i64>,
}

/// The schedules of a graph, during a step.
pub(super) struct Expiring<'a> {
    graph: &'a Graph,
    /// One for each lifetime.
    keys: Vec<Schedule<'a>>,
    held: Option<Schedule<'a>>,
    retained: Option<Schedule<'a>>,
    /// The changes that the sweep gives the node of the outlet.
    swept: Option<Changes>,
    /// True if those are the retractions of retention.
    is_dropping: bool,
}

impl Expiry {
    /// See [`super::Graph::description`]. It is empty for a graph without a horizon.
    pub(super) fn description(&self) -> String {
        let mut text: String = self.lifetimes.iter().map(Lifetime::description).collect();
        if let Some(Outlet { node, column, final_lag, retention_lag, .. }) = &self.outlet {
            let lag = |lag: &Option<i64>| lag.map_or("none".to_owned(), |lag| lag.to_string());
            text += &format!("|outlet {node} {column} {} {}", lag(final_lag), lag(retention_lag));
        }
        text
    }
}

impl Outlet {
    /// Creates the outlet for a node with this schema, whose rows have their time in `column`.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(
        node: NodeId,
        schema: &SchemaRef,
        column: usize,
        final_lag: Option<i64>,
        retention_lag: Option<i64>,
    ) -> Result<Outlet, ArrowError> {
        Ok(Outlet { node, column, rows: RowCodec::new(schema, &[])?, final_lag, retention_lag })
    }

    /// Adds the rows that have a time to a schedule, and returns the indexes of the others.
    fn schedule(
        &self,
        changes: &Changes,
        lag: i64,
        schedule: &mut Schedule<'_>,
    ) -> Result<Vec<u32>, ArrowError> {
        let times = changes.rows.column(self.column).as_primitive::<TimestampMicrosecondType>();
        let rows = self.rows.all.encode(&changes.rows)?;
        let mut others = Vec::new();
        for (row, weight) in changes.weights.iter().enumerate() {
            if times.is_valid(row) {
                schedule.add(Time(times.value(row).saturating_add(lag)), rows.get(row), *weight);
            } else {
                others.push(row as u32);
            }
        }
        Ok(others)
    }

    /// Returns the rows of some entries, with their counts times `sign`.
    fn changes(&self, due: &[Due], sign: i64) -> Result<Changes, ArrowError> {
        let rows = self.rows.decode(due.iter().map(Due::item))?;
        Ok(Changes { rows, weights: due.iter().map(|due| sign * due.count).collect() })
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
        let Expiry { lifetimes, outlet } = &graph.expiry;
        let open = |node, part| Schedule::new(stored, node, part, progress.marks.swept);
        let keys = lifetimes.iter().map(|it| open(it.node, it.schedule_part())).collect();
        let holding = outlet.as_ref().filter(|outlet| outlet.final_lag.is_some());
        let held = holding.map(|outlet| open(outlet.node, SchedulePart::Held));
        let dropping = outlet.as_ref().filter(|outlet| outlet.retention_lag.is_some());
        let retained = dropping.map(|outlet| open(outlet.node, SchedulePart::Retained));
        let mut expiring =
            Expiring { graph, keys, held, retained, swept: None, is_dropping: false };

        if progress.deferred.last() == Some(&SWEEP)
            && let Some(horizon) = progress.marks.horizon
        {
            let horizon = context.sweep_end(horizon);
            let bytes_max = context.slice_bytes().min(context.bytes_left() / SWEPT_SHARE).max(1);
            let mut bytes_left = bytes_max;
            expiring.free(stored, horizon, &mut bytes_left, progress, writes)?;
            context.spend(bytes_max - bytes_left)?;
            if bytes_left != 0 {
                expiring.sweep_outlet(horizon, bytes_left, context)?;
            }
        }
        Ok(expiring)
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
            let open = |part| Space::new(stored, lifetime.node as u16, part);
            let mut spaces = Vec::from_iter(lifetime.parts(self.graph).map(open));
            for due in schedule.due(horizon, *bytes_left)? {
                // A prefix stays in the schedule until its last entry is gone.
                let mut is_complete = true;
                for space in &mut spaces {
                    is_complete &= free(space, due.item(), bytes_left)?;
                }
                if !is_complete {
                    break;
                }
                *bytes_left = bytes_left.saturating_sub(due.bytes());
                schedule.remove(due);
            }
            for space in spaces {
                space.finish(writes, &mut progress.usage[lifetime.node]);
            }
        }
        Ok(())
    }

    /// Releases some rows that are final. If there are none, it retracts some that retention drops.
    fn sweep_outlet(
        &mut self,
        horizon: Time,
        bytes_max: usize,
        context: &mut Context<'_>,
    ) -> Result<(), StepError> {
        let Some(outlet) = &self.graph.expiry.outlet else { return Ok(()) };
        if let Some(held) = &mut self.held {
            let due = held.due(horizon, bytes_max)?;
            if !due.is_empty() {
                context.spend(due.iter().map(Due::bytes).sum())?;
                self.swept = Some(outlet.changes(&due, 1)?);
                due.into_iter().for_each(|due| held.remove(due));
                return Ok(());
            }
        }
        // These leave their schedule as any retraction does, at the end of the step.
        if let Some(retained) = &self.retained {
            let due = retained.due(horizon, bytes_max)?;
            context.spend(due.iter().map(Due::bytes).sum())?;
            self.swept = Some(outlet.changes(&due, -1)?);
            self.is_dropping = true;
        }
        Ok(())
    }

    fn outlet_at(&self, node: u16) -> Option<&'a Outlet> {
        self.graph.expiry.outlet.as_ref().filter(|outlet| outlet.node == usize::from(node))
    }

    /// Returns the changes of a node whose operator does not run in this step.
    pub fn released(&mut self, node: u16, schema: &SchemaRef) -> Changes {
        let swept = self.outlet_at(node).and_then(|_| self.swept.take());
        swept.unwrap_or_else(|| Changes::none(schema))
    }

    /// Returns the changes of an operator that need not wait until they are final. A row without a
    /// time belongs to no window, and passes at once.
    pub fn hold(&mut self, node: u16, changes: Changes) -> Result<Changes, ArrowError> {
        if let Some(outlet) = self.outlet_at(node)
            && let Some(lag) = outlet.final_lag
            && let Some(held) = &mut self.held
        {
            return changes.take(&outlet.schedule(&changes, lag, held)?);
        }
        Ok(changes)
    }

    /// Moves the horizon, schedules what the step has stored, and defers a sweep if anything is
    /// due. Returns true if the changes of the result are rows that retention drops.
    pub fn finish(
        mut self,
        outputs: &[Changes],
        progress: &mut Progress,
        writes: &mut Writes,
        context: &mut Context<'_>,
    ) -> Result<bool, StepError> {
        progress.marks.advance(self.graph);
        let horizon = progress.marks.horizon;

        // Schedule the changes.
        let Expiry { lifetimes, outlet } = &self.graph.expiry;
        for (lifetime, schedule) in lifetimes.iter().zip(&mut self.keys) {
            let changes = &outputs[lifetime.rows_of];
            if !changes.is_empty() {
                lifetime.schedule(self.graph, changes, horizon, schedule)?;
            }
        }
        if let Some(outlet) = outlet
            && let Some(lag) = outlet.retention_lag
            && let Some(retained) = &mut self.retained
        {
            outlet.schedule(&outputs[outlet.node], lag, retained)?;
        }

        // Store the schedules, and look for an entry that is due.
        let mut swept = horizon;
        let mut has_due = false;
        for mut schedule in self.keys.into_iter().chain(self.held).chain(self.retained) {
            let earliest = schedule.store()?;
            if let Some(horizon) = horizon
                && earliest < Some(horizon)
                && !schedule.due(horizon, 0)?.is_empty()
            {
                swept = swept.min(earliest);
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
