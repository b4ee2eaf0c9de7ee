//! Makes plans compare intervals by their length, so that `'1 day'` equals `'24 hours'`.
//!
//! Arrow compares months, then days, then the time. On justified intervals that is the order of
//! their lengths, so each interval is justified where it is compared, sorted, joined or grouped.
//! Results still show the intervals as they were given: a group shows one of its members, and `min`
//! and `max` run over ranks that can be turned back into intervals. So does `sum`, over
//! numbers, because Arrow's sum of intervals wraps around.

use std::collections::HashSet;
use std::sync::Arc;

use alluvium_functions::scalar::types::Type;
use alluvium_functions::time::functions::{ADDEND, FROM_RANK, FROM_TOTAL, JUSTIFY_INTERVAL, RANK};
use alluvium_sql::error::SqlError;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, JoinConstraint, Result};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::{InList, InSubquery, SetComparison, Sort};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Aggregate, Between, BinaryExpr, Case, Distinct, Expr, ExprSchemable, LogicalPlan, Projection,
    ScalarUDF, Subquery, Window, WindowFrameBound, WindowFrameUnits, when,
};

use super::common_type::is_comparison;
use super::walk;
use crate::relations::list_items::wrap_new_items;

fn is_interval(expr: &Expr, schema: &DFSchema) -> bool {
    matches!(expr.get_type(schema), Ok(DataType::Interval(_)))
}

fn sort_keys(sorts: &mut [Sort]) -> impl Iterator<Item = &mut Expr> {
    sorts.iter_mut().map(|sort| &mut sort.expr)
}

/// The rewrite.
pub(super) struct ByLength<'a> {
    state: &'a SessionState,
    justify: Arc<ScalarUDF>,
    rank: Arc<ScalarUDF>,
    from_rank: Arc<ScalarUDF>,
    addend: Arc<ScalarUDF>,
    from_total: Arc<ScalarUDF>,
}

impl ByLength<'_> {
    /// Creates the rewrite. Its functions must be registered.
    pub(super) fn new(state: &SessionState) -> Result<ByLength<'_>> {
        Ok(ByLength {
            state,
            justify: state.udf(JUSTIFY_INTERVAL.name())?,
            rank: state.udf(RANK.name())?,
            from_rank: state.udf(FROM_RANK.name())?,
            addend: state.udf(ADDEND.name())?,
            from_total: state.udf(FROM_TOTAL.name())?,
        })
    }

    /// Rewrites a plan, whose types have been coerced.
    pub(super) fn rewrite(&self, plan: LogicalPlan) -> Result<LogicalPlan> {
        walk::rewrite(plan, &|expr, schema| self.expr(expr, schema), &|node| self.node(node))
    }

    /// Orders a window by ranks, which must precede type coercion: that rejects intervals there.
    pub(super) fn window_order(
        &self,
        mut expr: Expr,
        schema: &DFSchema,
    ) -> Result<Transformed<Expr>> {
        let Expr::WindowFunction(call) = &mut expr else { return Ok(Transformed::no(expr)) };
        let frame = &call.params.window_frame;
        let is_offset = |bound: &WindowFrameBound| {
            !bound.is_unbounded() && *bound != WindowFrameBound::CurrentRow
        };
        let has_distance = frame.units == WindowFrameUnits::Range
            && (is_offset(&frame.start_bound) || is_offset(&frame.end_bound));
        let mut changed = false;
        for key in sort_keys(&mut call.params.order_by) {
            if !key
                .get_type(schema)
                .is_ok_and(|found| Type::of(&found).is_some_and(Type::is_interval))
            {
                continue;
            }
            if has_distance {
                return Err(SqlError::unsupported(
                    "RANGE with an offset over intervals is not supported: order the window by \
     extract(epoch FROM …) instead",
                )
                .into());
            }
            *key = self.rank.call(vec![self.justify.call(vec![std::mem::take(key)])]);
            changed = true;
        }
        Ok(Transformed::new_transformed(expr, changed))
    }

    /// Justifies the intervals among `keys`. Returns true if there are any.
    fn keys<'a>(&self, keys: impl IntoIterator<Item = &'a mut Expr>, schema: &DFSchema) -> bool {
        let mut has_intervals = false;
        for key in keys.into_iter().filter(|key| is_interval(key, schema)) {
            *key = self.justify.call(vec![std::mem::take(key).unalias()]);
            has_intervals = true;
        }
        has_intervals
    }

    fn expr(&self, mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
        let changed = match &mut expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(*op) => {
                self.keys([&mut **right], schema) && self.keys([&mut **left], schema)
            }
            Expr::Between(Between { expr, low, high, .. }) => {
                self.keys([&mut **expr, &mut **low, &mut **high], schema)
            }
            Expr::InList(InList { expr, list, .. }) => {
                // A `nullif` of intervals has become a `CASE`.
                let is_wrapped = wrap_new_items(list);
                (self.keys([&mut **expr], schema) && self.keys(list, schema)) || is_wrapped
            }
            Expr::Case(Case { expr: Some(expr), when_then_expr, .. }) => {
                let whens = when_then_expr.iter_mut().map(|(when, _)| &mut **when);
                self.keys([&mut **expr], schema) && self.keys(whens, schema)
            }
            Expr::InSubquery(InSubquery { expr, subquery, .. })
            | Expr::SetComparison(SetComparison { expr, subquery, .. }) => {
                self.keys([&mut **expr], schema) && self.subquery(subquery)?
            }
            Expr::AggregateFunction(call) => {
                let has_key =
                    ["arg_min", "arg_max", "min_by", "max_by"].contains(&call.func.name());
                let is_distinct = call.params.distinct || call.func.name() == "approx_distinct";
                let skipped = if is_distinct {
                    0
                } else if has_key {
                    1
                } else {
                    usize::MAX
                };
                let args = call.params.args.iter_mut().skip(skipped);
                self.keys(args.chain(sort_keys(&mut call.params.order_by)), schema)
            }
            Expr::WindowFunction(call) => self.keys(&mut call.params.partition_by, schema),
            Expr::ScalarFunction(call)
                if ["greatest", "least", "nullif"].contains(&call.name())
                    && call.args.iter().all(|arg| is_interval(arg, schema)) =>
            {
                let ranks = call.args.iter().map(|arg| self.rank.call(vec![arg.clone()]));
                return Ok(Transformed::yes(match (call.name(), call.args.as_slice()) {
                    ("nullif", [value, other]) => {
                        let [left, right] =
                            [value, other].map(|it| self.justify.call(vec![it.clone()]));
                        when(left.eq(right).is_not_true(), value.clone()).end()?
                    }
                    _ => self.from_rank.call(vec![call.func.call(ranks.collect())]),
                }));
            }
            _ => false,
        };
        Ok(Transformed::new_transformed(expr, changed))
    }

    /// Justifies the column of a subquery. Returns true if it is an interval.
    fn subquery(&self, subquery: &mut Subquery) -> Result<bool> {
        let plan = Arc::clone(&subquery.subquery);
        let mut columns: Vec<Expr> =
            plan.schema().columns().into_iter().map(Expr::Column).collect();
        let changed = self.keys(&mut columns, plan.schema());
        subquery.subquery = Arc::new(LogicalPlan::Projection(Projection::try_new(columns, plan)?));
        Ok(changed)
    }

    fn node(&self, mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
        let changed = match &mut node {
            LogicalPlan::Sort(sort) => self.keys(sort_keys(&mut sort.expr), sort.input.schema()),
            LogicalPlan::Join(join) => {
                let changed =
                    self.keys(join.on.iter_mut().map(|(left, _)| left), join.left.schema());
                if changed {
                    self.keys(join.on.iter_mut().map(|(_, right)| right), join.right.schema());
                    join.join_constraint = JoinConstraint::On;
                }
                changed
            }
            LogicalPlan::Distinct(Distinct::On(on)) => {
                let order = on.sort_expr.iter_mut().flat_map(|sorts| sort_keys(sorts));
                self.keys(on.on_expr.iter_mut().chain(order), on.input.schema())
            }
            LogicalPlan::Distinct(Distinct::All(input)) => {
                let columns: Vec<Expr> =
                    input.schema().columns().into_iter().map(Expr::Column).collect();
                if columns.iter().any(|column| is_interval(column, input.schema())) {
                    let groups = Aggregate::try_new(Arc::clone(input), columns, Vec::new())?;
                    return self.aggregate(&groups).map(Transformed::yes);
                }
                false
            }
            LogicalPlan::Aggregate(aggregate) => {
                let schema = aggregate.input.schema();
                let groups = grouping_set_to_exprlist(&aggregate.group_expr)?;
                if groups.into_iter().any(|group| is_interval(group, schema))
                    || aggregate.aggr_expr.iter().any(|call| self.encoded(call, schema).is_some())
                {
                    return self.aggregate(aggregate).map(Transformed::yes);
                }
                false
            }
            LogicalPlan::Window(window) => {
                let schema = window.input.schema();
                if window.window_expr.iter().any(|call| self.encoded(call, schema).is_some()) {
                    return self.window(window).map(Transformed::yes);
                }
                false
            }
            _ => false,
        };
        Ok(Transformed::new_transformed(node, changed))
    }

    /// Returns a `min`, `max` or `sum` of intervals as a call over their encodings, and the
    /// function that decodes its result.
    fn encoded(&self, call: &Expr, schema: &DFSchema) -> Option<(Expr, &ScalarUDF)> {
        let (name, args) = match call {
            Expr::Alias(alias) => return self.encoded(&alias.expr, schema),
            Expr::AggregateFunction(call) => (call.func.name(), &call.params.args),
            Expr::WindowFunction(call) => (call.fun.name(), &call.params.args),
            _ => return None,
        };
        let (encode, decode) = match (name, args.as_slice()) {
            ("min" | "max", [arg]) if is_interval(arg, schema) => (&self.rank, &self.from_rank),
            ("sum", [arg]) if is_interval(arg, schema) => (&self.addend, &self.from_total),
            _ => return None,
        };
        let (args, mut call) = (vec![encode.call(args.clone())], call.clone());
        match &mut call {
            Expr::AggregateFunction(call) => call.params.args = args,
            Expr::WindowFunction(call) => call.params.args = args,
            _ => return None,
        }
        Some((call, decode))
    }

    /// Replaces `min`, `max` and `sum` among the calls that compute the last columns.
    fn encoded_calls(&self, calls: &[Expr], input: &DFSchema, columns: &mut [Expr]) -> Vec<Expr> {
        let first = columns.len() - calls.len();
        let calls =
            calls.iter().zip(first..).map(|(call, index)| match self.encoded(call, input) {
                Some((call, decode)) => decoded(call, decode, index, &mut columns[index]),
                None => call.clone(),
            });
        calls.collect()
    }

    fn window(&self, window: &Window) -> Result<LogicalPlan> {
        let mut columns: Vec<Expr> =
            window.schema.columns().into_iter().map(Expr::Column).collect();
        let calls = self.encoded_calls(&window.window_expr, window.input.schema(), &mut columns);
        let window = LogicalPlan::Window(Window::try_new(calls, Arc::clone(&window.input))?);
        Projection::try_new(columns, Arc::new(window)).map(LogicalPlan::Projection)
    }

    fn aggregate(&self, aggregate: &Aggregate) -> Result<LogicalPlan> {
        let input = aggregate.input.schema();
        let mut columns: Vec<Expr> =
            aggregate.schema.columns().into_iter().map(Expr::Column).collect();
        let mut calls = self.encoded_calls(&aggregate.aggr_expr, input, &mut columns);
        // A key that is repeated has only one column.
        let mut groups = aggregate.group_expr.clone();
        let mut seen = HashSet::new();
        groups.retain(|group| seen.insert(group.clone()));
        for (index, group) in groups.iter_mut().enumerate() {
            if let Expr::GroupingSet(set) = group {
                if set.distinct_expr().into_iter().any(|key| is_interval(key, input)) {
                    return Err(SqlError::unsupported(
                        "ROLLUP, CUBE and GROUPING SETS over an interval are not supported: group \
                         by extract(epoch FROM …) instead",
                    )
                    .into());
                }
            } else if is_interval(group, input) {
                let member = self.rank.call(vec![group.clone().unalias()]);
                let member = self.state.udaf("max")?.call(vec![member]);
                calls.push(decoded(member, &self.from_rank, index, &mut columns[index]));
                *group = self
                    .justify
                    .call(vec![group.clone().unalias()])
                    .alias(format!("_length_{index}"));
            }
        }
        let groups = Aggregate::try_new(Arc::clone(&aggregate.input), groups, calls)?;
        Projection::try_new(columns, Arc::new(LogicalPlan::Aggregate(groups)))
            .map(LogicalPlan::Projection)
    }
}

/// Names a call that returns an encoded interval, and makes `column` show that interval.
fn decoded(call: Expr, decode: &ScalarUDF, index: usize, column: &mut Expr) -> Expr {
    let (name, (qualifier, shown)) = (format!("_encoded_{index}"), column.qualified_name());
    let encoded = Expr::Column(Column::new_unqualified(&name));
    *column = decode.call(vec![encoded]).alias_qualified(qualifier, shown);
    call.alias(name)
}
