//! Plans the new calls of an aggregate over sessions.
//!
//! The retained events alone would form other sessions: a deleted event may have begun one, or
//! bridged a gap. The new part therefore sorts a *marker* for each kept session among the events,
//! and groups each event by the marker [that it belongs to](super::super::session_markers).

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_sql::error::SqlError;
use datafusion::common::{Column, DFSchema, ScalarValue};
use datafusion::logical_expr::{
    Expr, ExprFunctionExt, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Projection,
    SubqueryAlias, ident, lit,
};

use super::selection::{Substitutes, substitute_all};
use super::{Extension, columns_of};
use crate::views::dataflow::parts::Parts;
use crate::views::dataflow::session_markers::{MARKED_FIRST, MARKED_LAST};
use crate::views::dataflow::sessions::{LAST, end_function};

/// Sessions, with the columns of their keys followed by that of their last time.
struct Markers {
    rows: LogicalPlan,
    columns: Vec<usize>,
}

impl Extension {
    /// Returns the index of the key that is a session, and its time.
    pub(super) fn session(&self) -> Option<(usize, &Expr)> {
        self.aggregate.group_expr.iter().enumerate().find_map(|(index, key)| match key {
            Expr::ScalarFunction(call) if call.name() == "session" => Some((index, &call.args[0])),
            _ => None,
        })
    }

    /// Returns the query for the keys and the new calls, given the groups of all sessions.
    pub(super) fn part_in_all_sessions(&self, rows: LogicalPlan) -> Result<LogicalPlan, SqlError> {
        // Each session reaches up to the next, so its first time can stand in for its last.
        let columns = (0..self.key_count()).chain(self.session().map(|(index, _)| index));
        let markers = Markers { rows, columns: columns.collect() };
        self.part_in(vec![markers], i64::MAX, &[MARKED_FIRST])
    }

    /// Returns the query for the keys, the last time and the new calls. The kept result has the
    /// first two in these columns. Unless it `has_last_times` of final sessions, it has them all.
    pub(super) fn part_in_kept_sessions(
        &self,
        parts: &Parts,
        columns: &[usize],
        has_last_times: bool,
    ) -> Result<LogicalPlan, SqlError> {
        // An open session that fails a condition is not in the result, but may still enter it.
        let open = Markers { rows: parts.scan_sessions()?, columns: (0..columns.len()).collect() };
        let shown = Markers { rows: parts.scan(parts.kept - 1)?, columns: columns.to_vec() };
        let reach = if has_last_times { 0 } else { i64::MAX };
        self.part_in(vec![open, shown], reach, &[MARKED_FIRST, MARKED_LAST])
    }

    /// Groups the events by these `ends` of their sessions, which `reach` beyond their last times.
    fn part_in(
        &self,
        markers: Vec<Markers>,
        reach: i64,
        ends: &[&'static str],
    ) -> Result<LogicalPlan, SqlError> {
        let (session, time) = self.session().ok_or_else(|| SqlError::internal("no sessions"))?;
        let input = LogicalPlan::clone(&self.aggregate.input);
        let calls = self.new_calls();
        let read = BTreeSet::from_iter(calls.iter().flat_map(Expr::column_refs));
        let read = Vec::from_iter(read.into_iter().cloned().map(Expr::Column));
        let mut nulls = Vec::new();
        for column in &read {
            nulls.push(lit(ScalarValue::try_new_null(&column.get_type(input.schema())?)?));
        }

        // Both kinds of rows have the keys, a last time, their kind and the arguments.
        let mut values = self.aggregate.group_expr.clone();
        values[session] = time.clone();
        values.extend([time.clone(), lit(true)]);
        values.extend(read.iter().cloned());
        let mut rows = LogicalPlanBuilder::from(numbered(input, values)?);
        for Markers { rows: sessions, columns } in markers {
            let all = columns_of(sessions.schema());
            let mut values = Vec::from_iter(columns.into_iter().map(|it| all[it].clone()));
            values.push(lit(false));
            values.extend(nulls.iter().cloned());
            rows = rows.union(numbered(sessions, values)?)?;
        }
        let mut keys = columns_of(rows.schema());
        let arguments = keys.split_off(self.key_count() + 2);
        let is_event = keys.remove(self.key_count() + 1);
        let last = keys.remove(self.key_count());
        let time = keys.remove(session);

        // Give each event the ends of its session, and group by those.
        let mut functions = Vec::new();
        for name in ends {
            let values = vec![time.clone(), lit(reach), last.clone(), is_event.clone()];
            let call = end_function(name, reach).call(values).partition_by(keys.clone());
            functions
                .push(call.order_by(vec![time.clone().sort(true, false)]).build()?.alias(*name));
        }
        keys.insert(session, ident(ends[0]));
        keys.extend(ends[1..].iter().map(|name| ident(*name)));
        let calls =
            substitute_all(&calls, &Substitutes::from_iter(read.into_iter().zip(arguments)))?;
        let calls =
            calls.into_iter().enumerate().map(|(at, call)| call.alias(format!("call {at}")));
        Ok(rows.window(functions)?.filter(is_event)?.aggregate(keys, calls)?.build()?)
    }
}

/// Projects values that are named by their positions.
fn numbered(rows: LogicalPlan, values: Vec<Expr>) -> Result<LogicalPlan, SqlError> {
    let named = values.into_iter().enumerate().map(|(at, it)| it.alias(format!("_value_{at}")));
    Ok(LogicalPlan::Projection(Projection::try_new(named.collect(), Arc::new(rows))?))
}

/// Appends the last time of each row's session to an optimized plan, if only operators without
/// state have dropped it. The plan keeps its nodes.
pub(super) fn with_last_time(plan: &LogicalPlan) -> Result<Option<LogicalPlan>, SqlError> {
    let mut plan = plan.clone();
    let input = match &mut plan {
        LogicalPlan::Projection(it) => &mut it.input,
        LogicalPlan::Filter(it) => &mut it.input,
        LogicalPlan::Sort(it) => &mut it.input,
        LogicalPlan::SubqueryAlias(it) => &mut it.input,
        LogicalPlan::TableScan(scan) => {
            let all = scan.source.schema();
            let last = all.fields().iter().position(|field| field.name().starts_with(LAST));
            let Some((last, mut columns)) = last.zip(scan.projection.take()) else {
                return Ok(None);
            };
            columns.push(last);
            let (name, source) = (scan.table_name.clone(), Arc::clone(&scan.source));
            return Ok(Some(LogicalPlanBuilder::scan(name, source, Some(columns))?.build()?));
        }
        _ => return Ok(None),
    };
    if last_time(input.schema()).is_none() {
        let Some(wider) = with_last_time(input)? else { return Ok(None) };
        *input = Arc::new(wider);
    }
    Ok(Some(match plan {
        LogicalPlan::Projection(Projection { mut expr, input, .. }) => {
            expr.extend(last_time(input.schema()).map(Expr::Column));
            LogicalPlan::Projection(Projection::try_new(expr, input)?)
        }
        LogicalPlan::SubqueryAlias(it) => {
            LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(it.input, it.alias)?)
        }
        other => other,
    }))
}

/// Returns the column with the last time. The scan of a part adds a number to its name.
fn last_time(schema: &DFSchema) -> Option<Column> {
    schema.columns().into_iter().find(|column| column.name.starts_with(LAST))
}
