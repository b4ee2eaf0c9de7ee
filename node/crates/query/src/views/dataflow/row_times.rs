//! Finds the times that tell when a row is final, where no single column has a lag.
//!
//! After a full join, a row that lacks the left time has the right one. The first of the two that
//! is not null has a lag, and so has a `coalesce` of them.

use alluvium_sql::tree::Tree;
use alluvium_views::dataflow::{NodeId, RowTime, UnpairedRows};
use arrow::datatypes::Schema;
use datafusion::common::DFSchema;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::Expr;

use super::bounds::{Bounds, JoinSide, Reach};
use super::builder::{Edge, column_of};
use super::calendar::is_time_or_date;
use super::lags::{lag_of, shift_of};

impl Bounds {
    /// Returns all times with a lag that the rows of a node have.
    pub fn row_times(&self, node: NodeId, schema: &Schema) -> Vec<RowTime> {
        let known = &self.nodes[node];
        let single = times_of(schema, known.lags.iter().copied());
        let with_period =
            |time: RowTime| RowTime { period: known.periods[time.columns[0]], ..time };
        single.into_iter().map(with_period).chain(known.coalesced.iter().cloned()).collect()
    }

    /// Carries the times of several columns through a projection.
    pub fn project_coalesced(
        &mut self,
        output: &Edge,
        input: &Edge,
        exprs: &[Expr],
        columns: &DFSchema,
    ) {
        let times = self.nodes[input.node].coalesced.clone();
        let node = &mut self.nodes[output.node];
        let place = |column: &usize| {
            exprs.iter().position(|expr| column_of(expr, columns) == Some(*column))
        };
        for time in times {
            for (lag, expr) in node.lags.iter_mut().zip(exprs) {
                *lag = lag.or_else(|| coalesced_lag(expr, columns, &time));
            }
            if let Some(kept) = time.columns.iter().map(place).collect::<Option<Vec<usize>>>() {
                node.coalesced.push(RowTime { columns: kept, lag: time.lag, period: None });
            }
        }
    }

    /// Returns the times of one input of a join, as they are in the rows that show that input.
    pub fn joined_times(&self, own: &JoinSide<'_>, reaches: &[Reach<'_>]) -> Vec<RowTime> {
        let width = own.columns.fields().len();
        let lags = (0..width).map(|column| self.joined_lag(own, column, reaches));
        let mut times = times_of(&own.edge.schema, lags);
        for time in &self.nodes[own.edge.node].coalesced {
            let is_key = |expr: &Expr| coalesced(expr, own.columns).as_ref() == Some(&time.columns);
            let by_match = reaches.iter().filter(|reach| is_key(reach.value));
            if let Some(lag) = by_match.map(|reach| reach.lag).min() {
                times.push(RowTime {
                    columns: time.columns.clone(),
                    lag: time.lag.max(lag),
                    period: None,
                });
            }
        }
        times
    }

    /// Carries a period through a join of pairs, if a key has it in both inputs.
    pub fn join_periods(&mut self, output: &Edge, sides: &[JoinSide<'_>; 2]) {
        let widths = sides.each_ref().map(|side| side.columns.fields().len());
        for key in 0..sides[0].key_columns.len() {
            let [(period, lag), (other_period, other_lag)] = sides.each_ref().map(|side| {
                let input = &self.nodes[side.edge.node];
                (input.periods[side.key_columns[key]], input.lags[side.key_columns[key]])
            });
            let Some((lag, other_lag)) = lag.zip(other_lag).filter(|_| period == other_period)
            else {
                continue;
            };
            let node = &mut self.nodes[output.node];
            for (side, start) in [0, widths[0]].into_iter().enumerate() {
                let column = sides[side].key_columns[key];
                if column < widths[side] && node.lags[start + column] == Some(lag.max(other_lag)) {
                    node.periods[start + column] = period;
                }
            }
        }
    }

    /// Gives a lag to the columns from which the partition of a window is computed. A row changes
    /// only with its partition, such as `tumble(at, …)`. `keys` has the partition in `input`.
    pub fn window_by_exprs(
        &mut self,
        output: &Edge,
        input: &Edge,
        keys: &[usize],
        exprs: &[Expr],
        columns: &DFSchema,
        shown: usize,
    ) {
        for (key, expr) in keys.iter().zip(exprs) {
            if let Some(shift) = shift_of(expr, columns).filter(|shift| shift.column < shown)
                && let Some(of_key) = self.nodes[input.node].lags[*key]
            {
                let lag = &mut self.nodes[output.node].lags[shift.column];
                *lag = lag.or(of_key.checked_add(shift.most));
            }
        }
    }
}

/// Returns the times of several columns after a join whose inputs have these `times`.
pub(super) fn coalesced_after_join(
    sides: &[JoinSide<'_>; 2],
    shows_pairs: bool,
    mut times: [Vec<RowTime>; 2],
) -> Vec<RowTime> {
    // In a pair, the columns of the right input follow those of the left one.
    if shows_pairs {
        let width = sides[0].columns.fields().len();
        times[1].iter_mut().flat_map(|time| &mut time.columns).for_each(|column| *column += width);
    }

    // An input that every row shows keeps its own times.
    let is_always_shown = |side: usize| {
        if shows_pairs {
            sides[1 - side].unpaired != UnpairedRows::Unmatched
        } else {
            sides[side].unpaired != UnpairedRows::Never
        }
    };
    if is_always_shown(0) || is_always_shown(1) {
        let kept = (0..2).filter(|side| is_always_shown(*side)).flat_map(|side| &times[side]);
        return kept.filter(|time| 1 < time.columns.len()).cloned().collect();
    }

    // Each row of a full join shows one of its inputs or both.
    let mut either = Vec::new();
    for left in &times[0] {
        for right in &times[1] {
            let lag = left.lag.max(right.lag);
            for [first, second] in [[left, right], [right, left]] {
                let columns = [first.columns.as_slice(), second.columns.as_slice()].concat();
                either.push(RowTime { columns, lag, period: None });
            }
        }
    }
    either
}

/// Returns the columns of times that have a lag, given the lags of the leading columns.
fn times_of(schema: &Schema, lags: impl Iterator<Item = Option<i64>>) -> Vec<RowTime> {
    let times =
        lags.enumerate().filter(|(column, _)| is_time_or_date(schema.field(*column).data_type()));
    times
        .filter_map(|(column, lag)| {
            Some(RowTime { columns: vec![column], lag: lag?, period: None })
        })
        .collect()
}

/// Returns the lag of an expression that moves or rounds the `coalesce` of the columns of a time.
fn coalesced_lag(expr: &Expr, columns: &DFSchema, time: &RowTime) -> Option<i64> {
    // The first column stands in for the whole time.
    let first = time.columns[0];
    let replaced = expr.clone().transform_up(|part| {
        if coalesced(&part, columns).as_ref() == Some(&time.columns) {
            return Ok(Transformed::yes(Expr::from(columns.qualified_field(first))));
        }
        Ok(Transformed::no(part))
    });
    let replaced = replaced.ok().filter(|replaced| replaced.transformed)?;
    let mut lags = vec![None; columns.fields().len()];
    lags[first] = Some(time.lag);
    lag_of(&replaced.data, columns, &lags)
}

/// Returns the columns of which an expression takes the first that is not null. The optimizer has
/// turned `coalesce(a, b)` into `CASE WHEN a IS NOT NULL THEN a ELSE b END`.
fn coalesced(expr: &Expr, columns: &DFSchema) -> Option<Vec<usize>> {
    let Expr::Case(case) = expr else { return Some(vec![column_of(expr, columns)?]) };
    let mut found = Vec::new();
    for (condition, value) in &case.when_then_expr {
        if !matches!(condition.as_ref(), Expr::IsNotNull(tested) if tested == value) {
            return None;
        }
        found.extend(coalesced(value, columns)?);
    }
    found.extend(coalesced(case.else_expr.as_deref()?, columns)?);
    case.expr.is_none().then_some(found)
}
