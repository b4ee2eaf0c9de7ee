//! Plans the new calls of an aggregate over sessions.
//!
//! The retained events alone would form other sessions: a deleted event may have begun one, or
//! bridged a gap. The new part therefore sorts a *marker* for each kept session among the events,
//! and groups each event by the marker [that it belongs to](super::super::session_markers).
//!
//! Where the kept sessions do not show their ends, the new part forms the sessions itself, from the
//! retained events together with [those that the kept part stores](super::super::session_events).

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_functions::window;
use alluvium_sql::error::SqlError;
use alluvium_views::fold::WindowKind;
use datafusion::common::{Column, DFSchema, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    Aggregate, Expr, ExprFunctionExt, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Projection,
    SubqueryAlias, ident, lit,
};

use super::selection::{Substitutes, substitute_all};
use super::{Extension, Replacement, columns_of};
use crate::views::dataflow::parts::Parts;
use crate::views::dataflow::session_markers::{MARKED_FIRST, MARKED_LAST};
use crate::views::dataflow::sessions::{LAST, end_function};

/// What a kept result knows of the sessions that a horizon has freed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FinalSessions {
    /// The schedule of its retention has their last times.
    WithLastTimes,
    /// It has all, so each reaches up to the next.
    Complete,
    /// It lacks some, so each gets only the events that follow its start without a gap.
    Incomplete,
}

/// Rows that are sorted among the events.
struct Markers {
    rows: LogicalPlan,
    /// The keys, followed by the last time.
    values: Vec<Expr>,
    /// False if the session may have ended before that time.
    is_exact: bool,
}

/// The union of the events and some markers.
struct MarkedEvents {
    rows: LogicalPlanBuilder,
    /// The keys, with the time in the place of the session.
    keys: Vec<Expr>,
    last: Expr,
    is_event: Expr,
    /// The new calls over those rows.
    calls: Vec<Expr>,
}

impl Markers {
    fn of(rows: LogicalPlan, columns: impl IntoIterator<Item = usize>) -> Markers {
        let all = columns_of(rows.schema());
        let values = columns.into_iter().map(|column| all[column].clone()).collect();
        Markers { rows, values, is_exact: true }
    }
}

impl Replacement<'_> {
    /// Returns the query for the keys and the new calls, in the sessions that the retained events
    /// form together with those that the kept part stores.
    pub(super) fn part_with_stored_events(
        &self,
        extension: &Extension,
        parts: &Parts,
    ) -> Result<LogicalPlan, SqlError> {
        let (session, function) = extension.session().ok_or_else(no_sessions)?;
        let (rows, mut values) = parts.scan_session_events()?.ok_or_else(no_sessions)?;
        if values.len() != extension.key_count() || !self.pairing.has_one_session() {
            return Err(no_sessions());
        }
        values.insert(session, values[values.len() - 1].clone());
        let markers = vec![Markers { rows, values, is_exact: true }];
        let MarkedEvents { rows, mut keys, is_event, mut calls, .. } = extension.among(markers)?;

        // The stored events hold the sessions together, but do not count.
        let mut function = function.clone();
        function.args[0] = keys[session].clone();
        keys[session] = Expr::ScalarFunction(function);
        for call in &mut calls {
            let Expr::AggregateFunction(call) = call else { return Err(no_sessions()) };
            let own = call.params.filter.take().map(|filter| is_event.clone().and(*filter));
            call.params.filter = Some(Box::new(own.unwrap_or_else(|| is_event.clone())));
        }
        Ok(rows.aggregate(keys, numbered_calls(calls))?.build()?)
    }
}

impl Extension {
    /// Returns the key that is a session, after its index.
    pub(super) fn session(&self) -> Option<(usize, &ScalarFunction)> {
        session_of(&self.aggregate)
    }

    /// Returns the query for the keys and the new calls, given the groups of all sessions.
    pub(super) fn part_in_all_sessions(&self, rows: LogicalPlan) -> Result<LogicalPlan, SqlError> {
        // Each session reaches up to the next, so its first time can stand in for its last.
        let columns = (0..self.key_count()).chain(self.session().map(|(index, _)| index));
        let markers = Markers::of(rows, columns);
        self.part_in(vec![markers], i64::MAX, &[MARKED_FIRST])
    }

    /// Returns the query for the keys, the last time and the new calls. The kept result has the
    /// first two in these columns.
    pub(super) fn part_in_kept_sessions(
        &self,
        parts: &Parts,
        columns: &[usize],
        finals: FinalSessions,
    ) -> Result<LogicalPlan, SqlError> {
        // An open session that fails a condition is not in the result, but may still enter it.
        let open = Markers::of(parts.scan_sessions()?, 0..columns.len());
        let mut shown = Markers::of(parts.scan(parts.kept - 1)?, columns.iter().copied());
        shown.is_exact = finals != FinalSessions::Incomplete;
        let (_, function) = self.session().ok_or_else(no_sessions)?;
        let WindowKind::Session { gap } = window::kind(function)? else {
            return Err(no_sessions());
        };
        let reach = match finals {
            FinalSessions::WithLastTimes => 0,
            FinalSessions::Complete => i64::MAX,
            FinalSessions::Incomplete => gap - 1,
        };
        self.part_in(vec![open, shown], reach, &[MARKED_FIRST, MARKED_LAST])
    }

    /// Groups the events by these `ends` of their sessions, which `reach` beyond their last times.
    fn part_in(
        &self,
        markers: Vec<Markers>,
        reach: i64,
        ends: &[&'static str],
    ) -> Result<LogicalPlan, SqlError> {
        let (session, _) = self.session().ok_or_else(no_sessions)?;
        let MarkedEvents { rows, mut keys, last, is_event, calls } = self.among(markers)?;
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
        Ok(rows
            .window(functions)?
            .filter(is_event)?
            .aggregate(keys, numbered_calls(calls))?
            .build()?)
    }

    /// Unites the events with some markers.
    fn among(&self, markers: Vec<Markers>) -> Result<MarkedEvents, SqlError> {
        let (session, function) = self.session().ok_or_else(no_sessions)?;
        let time = &function.args[0];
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
        for Markers { rows: sessions, mut values, is_exact } in markers {
            values.push(lit(ScalarValue::Boolean(is_exact.then_some(false))));
            values.extend(nulls.iter().cloned());
            rows = rows.union(numbered(sessions, values)?)?;
        }
        let mut keys = columns_of(rows.schema());
        let arguments = keys.split_off(self.key_count() + 2);
        let is_event = keys.remove(self.key_count() + 1);
        let last = keys.remove(self.key_count());
        let calls =
            substitute_all(&calls, &Substitutes::from_iter(read.into_iter().zip(arguments)))?;
        Ok(MarkedEvents { rows, keys, last, is_event, calls })
    }
}

/// See [`Extension::session`].
pub(super) fn session_of(aggregate: &Aggregate) -> Option<(usize, &ScalarFunction)> {
    aggregate.group_expr.iter().enumerate().find_map(|(index, key)| match key {
        Expr::ScalarFunction(call) if call.name() == "session" => Some((index, call)),
        _ => None,
    })
}

fn no_sessions() -> SqlError {
    SqlError::internal("the sessions of the former plan are not found")
}

fn numbered_calls(calls: Vec<Expr>) -> Vec<Expr> {
    calls.into_iter().enumerate().map(|(at, call)| call.alias(format!("call {at}"))).collect()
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
