//! Plans `GROUP BY session(…)` in a view with a horizon.
//!
//! Other views number the sessions of a key from its first event on, so none can be forgotten. Here
//! one window gives each event the first and the last time of its session, which no other session
//! affects. The aggregate groups by both, and the last one tells when the session is final.

use std::sync::Arc;

use alluvium_dataflow::plan::Note;
use alluvium_functions::window;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use alluvium_views::fold::WindowKind;
use arrow::array::{ArrayRef, AsArray, TimestampMicrosecondArray};
use arrow::datatypes::{Field, FieldRef, TimestampMicrosecondType};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue, exec_err};
use datafusion::logical_expr::function::{PartitionEvaluatorArgs, WindowUDFFieldArgs};
use datafusion::logical_expr::{
    Aggregate, Expr, ExprFunctionExt, LogicalPlan, LogicalPlanBuilder, PartitionEvaluator,
    Signature, Volatility, WindowUDF, WindowUDFImpl, ident, lit,
};

use super::builder::{Builder, Edge, column_of};
use super::session_markers::{MARKED_FIRST, MARKED_LAST, marked_sessions, marks_of};
use super::windows::function_of;

pub(super) const TIME: &str = "_session_time";
pub(super) const FIRST: &str = "_session_first";
pub(super) const LAST: &str = "_session_last";

pub(super) const NO_TIMESTAMP: &str = "session takes a TIMESTAMP or TIMESTAMPTZ";

/// The window function for one end of a session. Its arguments are the time and the gap, which is
/// there for the fingerprint.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SessionEnd {
    /// [`FIRST`] or [`LAST`], or one of [`super::session_markers`], whose gap is its reach.
    name: &'static str,
    /// In microseconds.
    gap: i64,
    signature: Signature,
}

pub(super) fn end_function(name: &'static str, gap: i64) -> WindowUDF {
    let arguments = if matches!(name, FIRST | LAST) { 2 } else { 4 };
    let signature = Signature::any(arguments, Volatility::Immutable);
    WindowUDF::new_from_impl(SessionEnd { name, gap, signature })
}

/// Returns the function for the end of a session that has this name.
pub(super) fn session_end(name: &str, gap: i64) -> Option<WindowUDF> {
    [FIRST, LAST, MARKED_FIRST, MARKED_LAST]
        .into_iter()
        .find(|end| *end == name)
        .map(|end| end_function(end, gap))
}

/// Returns the gap of a function for the end of a session.
pub(super) fn gap_of(function: &WindowUDF) -> Option<i64> {
    function.inner().downcast_ref::<SessionEnd>().map(|end| end.gap)
}

/// Returns true if an event continues the session of the one before it.
pub(super) fn is_near(before: Option<i64>, time: Option<i64>, gap: i64) -> bool {
    before.zip(time).is_some_and(|(before, time)| time.saturating_sub(before) < gap)
}

/// Rewrites the aggregates that group by one session.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let rewritten = plan.rewrite_all_up(|node| {
        let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
        Ok(match with_sessions(aggregate)? {
            Some(plan) => Transformed::yes(plan),
            None => Transformed::no(node),
        })
    })?;
    Ok(rewritten.data)
}

fn with_sessions(aggregate: &Aggregate) -> Result<Option<LogicalPlan>, SqlError> {
    let windows = aggregate.group_expr.iter().enumerate().filter_map(|(index, expr)| match expr {
        Expr::ScalarFunction(call) if matches!(call.name(), "hop" | "session") => {
            Some((index, call))
        }
        _ => None,
    });
    let windows = Vec::from_iter(windows);
    let [(index, call)] = windows[..] else { return Ok(None) };
    let WindowKind::Session { gap } = window::kind(call)? else { return Ok(None) };

    // Compute the time and the other keys, so that the window is over columns.
    let mut columns =
        Vec::from_iter(aggregate.input.schema().columns().into_iter().map(Expr::Column));
    columns.push(call.args[0].clone().alias(TIME));
    let mut partition = Vec::new();
    for (number, key) in aggregate.group_expr.iter().enumerate().filter(|(it, _)| *it != index) {
        let name = format!("_session_key_{number}");
        columns.push(key.clone().alias(name.as_str()));
        partition.push(ident(name));
    }

    let end = |name: &'static str| {
        let function = end_function(name, gap);
        let call = function.call(vec![ident(TIME), lit(gap)]).partition_by(partition.clone());
        call.order_by(vec![ident(TIME).sort(true, false)]).build().map(|call| call.alias(name))
    };
    let mut groups = aggregate.group_expr.clone();
    groups[index] = ident(FIRST);
    groups.push(ident(LAST));
    let plan = LogicalPlanBuilder::from(LogicalPlan::clone(&aggregate.input))
        .project(columns)?
        .window([end(FIRST)?, end(LAST)?])?
        .aggregate(groups, aggregate.aggr_expr.clone())?;

    // Restore the original columns and their names.
    let mut found = plan.schema().columns();
    found.retain(|column| column.name != LAST);
    let named = found.into_iter().zip(aggregate.schema.iter()).map(|(column, (table, field))| {
        Expr::Column(column).alias_qualified(table.cloned(), field.name())
    });
    let named = Vec::from_iter(named);
    Ok(Some(plan.project(named)?.build()?))
}

impl Builder<'_> {
    /// Derives the bounds of a window over `columns`, if its functions are those of sessions.
    pub fn bound_sessions(
        &mut self,
        output: &Edge,
        input: &Edge,
        exprs: &[Expr],
        columns: &DFSchema,
    ) -> Result<(), SqlError> {
        let calls = Vec::from_iter(exprs.iter().filter_map(function_of));
        let Some(last) =
            calls.iter().position(|call| matches!(call.fun.name(), LAST | MARKED_LAST))
        else {
            return Ok(());
        };
        let params = &calls[last].params;
        let [time, Expr::Literal(ScalarValue::Int64(Some(gap)), _), marks @ ..] =
            params.args.as_slice()
        else {
            return Ok(());
        };
        let keys = params.partition_by.iter().chain([time]).map(|key| column_of(key, columns));
        let Some(keys) = keys.collect::<Option<Vec<usize>>>() else { return Ok(()) };

        // The last time of a marker has the gap in its lag already.
        let lag_of = |time: &Expr| self.bounds.nodes[input.node].lags[column_of(time, columns)?];
        let lag = marks.first().map_or_else(|| lag_of(time)?.checked_add(gap - 1), lag_of);
        let last = columns.fields().len() + last;
        if let Some(lag) = lag {
            self.bounds.sessions(output, keys, last, lag)?;
            let why = "a change reads the events of the open sessions of its key";
            self.notes[output.node] = Note::new(&self.notes[output.node].operator, why);
        }
        Ok(())
    }
}

impl WindowUDFImpl for SessionEnd {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn partition_evaluator(
        &self,
        _: PartitionEvaluatorArgs<'_>,
    ) -> Result<Box<dyn PartitionEvaluator>> {
        Ok(Box::new(self.clone()))
    }

    fn field(&self, args: WindowUDFFieldArgs<'_>) -> Result<FieldRef> {
        let data_type = args.input_fields()[0].data_type().clone();
        Ok(Arc::new(Field::new(args.name(), data_type, true)))
    }
}

impl PartitionEvaluator for SessionEnd {
    fn evaluate_all(&mut self, values: &[ArrayRef], _: usize) -> Result<ArrayRef> {
        let Some(times) = values[0].as_primitive_opt::<TimestampMicrosecondType>() else {
            return exec_err!("{NO_TIMESTAMP}");
        };
        if matches!(self.name, MARKED_FIRST | MARKED_LAST) {
            let end = |(first, last)| if self.name == MARKED_FIRST { first } else { last };
            let sessions = marked_sessions(times, marks_of(values)?, self.gap);
            let ends = TimestampMicrosecondArray::from_iter(sessions.iter().map(|it| it.map(end)));
            return Ok(Arc::new(ends.with_timezone_opt(times.timezone())));
        }
        let mut ends = Vec::new();
        for session in Vec::from_iter(times).chunk_by(|one, next| is_near(*one, *next, self.gap)) {
            let end = if self.name == FIRST { session[0] } else { session[session.len() - 1] };
            ends.extend(std::iter::repeat_n(end, session.len()));
        }
        Ok(Arc::new(TimestampMicrosecondArray::from(ends).with_timezone_opt(times.timezone())))
    }
}
