//! The nodes at which rows wait until they are final, and leave after their retention.
//!
//! A row may have several times with a lag. No later change has an earlier value in any of them, so
//! the row is final as soon as the horizon has passed one. A row that is still held has passed
//! none, so the lags also hold for the operators after an outlet.

use alluvium_core::time::Time;
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::calendar::{Period, lag_text, time_at};
use super::changes::Changes;
use super::codec::RowCodec;
use super::graph::NodeId;
use super::schedule::{Due, Schedule};
use crate::fingerprint::list;

/// A time of a row, of which no later change has a value before `horizon − lag`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowTime {
    /// The time is the first of these columns that is not null. A full join gives several.
    pub columns: Vec<usize>,
    /// In microseconds.
    pub lag: i64,
    /// Set if the time is the start of such a window.
    pub period: Option<Period>,
}

/// What an outlet does with the rows of its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutletRule {
    /// True if it holds them until they are final.
    pub holds: bool,
    /// If it drops them, the microseconds for which they stay once they are final. Only filters and
    /// projections follow such an outlet.
    pub retention: Option<i64>,
}

/// A node whose rows are held until they are final, or retracted after their retention.
#[derive(Debug)]
pub struct Outlet {
    pub(super) node: NodeId,
    pub(super) rule: OutletRule,
    times: Vec<RowTime>,
    pub(super) rows: RowCodec,
}

impl RowTime {
    /// Returns the time after which a row is final by this time, unless it is null.
    fn end(&self, rows: &RecordBatch, row: usize) -> Option<i64> {
        let mut columns = self.columns.iter().map(|column| rows.column(*column));
        Some(columns.find_map(|times| time_at(times, row, self.period))?.saturating_add(self.lag))
    }
}

impl Outlet {
    /// Creates the outlet for a node with this schema.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(
        node: NodeId,
        schema: &SchemaRef,
        times: Vec<RowTime>,
        rule: OutletRule,
    ) -> Result<Outlet, ArrowError> {
        Ok(Outlet { node, rule, times, rows: RowCodec::new(schema, &[])? })
    }

    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let times = self
            .times
            .iter()
            .map(|time| format!("{} {}", list(&time.columns), lag_text(time.lag, time.period)));
        let retention = self.rule.retention.map_or("none".to_owned(), |it| it.to_string());
        format!("|outlet {} {} {} {retention}", self.node, list(times), self.rule.holds)
    }

    /// Returns the time after which a row is final, if it has one.
    pub(super) fn end(&self, rows: &RecordBatch, row: usize) -> Option<i64> {
        self.times.iter().filter_map(|time| time.end(rows, row)).min()
    }

    /// Schedules the rows that have a time for `delay` microseconds after they are final. Returns
    /// the indexes of the others.
    pub(super) fn schedule(
        &self,
        changes: &Changes,
        delay: i64,
        schedule: &mut Schedule<'_>,
    ) -> Result<Vec<u32>, ArrowError> {
        let rows = self.rows.all.encode(&changes.rows)?;
        let mut others = Vec::new();
        for (row, weight) in changes.weights.iter().enumerate() {
            match self.end(&changes.rows, row) {
                Some(end) => schedule.add(Time(end.saturating_add(delay)), rows.get(row), *weight),
                None => others.push(row as u32),
            }
        }
        Ok(others)
    }

    /// Returns the rows of some entries, with their counts times `sign`.
    pub(super) fn changes(&self, due: &[Due], sign: i64) -> Result<Changes, ArrowError> {
        let rows = self.rows.decode(due.iter().map(Due::item))?;
        Ok(Changes { rows, weights: due.iter().map(|due| sign * due.count).collect() })
    }
}
