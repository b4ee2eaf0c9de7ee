//! Translates comparisons with `now()`.
//!
//! Each comparison moves into a projection of its own below the node that has it. That projection
//! appends the result as a column, and becomes a [`Timer`]. The node then reads an ordinary column,
//! so the comparison may stand in any expression:
//!
//! ```text
//! Filter: until IS NULL OR until > now()          Filter: until IS NULL OR _timer_0
//!   input                                    →      Projection: input.*, until > now() AS _timer_0
//!                                                     input
//! ```

use std::sync::Arc;

use alluvium_core::time::Time;
use alluvium_dataflow::plan::Note;
use alluvium_functions::time::functions::{DATE_MINUS, DATE_PLUS};
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use alluvium_views::dataflow::{Comparison, Operator, Threshold, Timer, nullable};
use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result, ScalarValue};
use datafusion::execution::SessionState;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{
    self as logical, Between, BinaryExpr, Expr, ExprSchemable, Filter, Join, JoinType, LogicalPlan,
    Projection, binary_expr, cast, ident,
};

use super::ages::{ComparedAge, fixed_sum};
use super::builder::{Builder, Edge, listed, unstorable};
use super::clock::{ViewClock, refusal};
use super::lags::lag_of;

/// The name of the column that has the time, in the expression of a threshold.
const NOW: &str = "now";

/// Moves each comparison with the time in an optimized plan into a projection of its own.
pub(super) fn separate(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let plan = plan.transform_up(lift_from_join)?.data;
    Ok(plan.transform_up(|node| separate_in_node(node, state))?.data)
}

/// Moves the terms that compare both inputs of an inner join with the time into a filter after it.
fn lift_from_join(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Join(join @ Join { join_type: JoinType::Inner, .. }) = &node else {
        return Ok(Transformed::no(node));
    };
    let needs_both = |term: &Expr| {
        let reads =
            |input: &LogicalPlan| term.column_refs().iter().any(|it| input.schema().has_column(it));
        ViewClock::is_in(term) && reads(&join.left) && reads(&join.right)
    };
    let terms = join.filter.iter().flat_map(split_conjunction).cloned();
    let (lifted, kept): (Vec<Expr>, Vec<Expr>) = terms.partition(needs_both);
    let Some(condition) = conjunction(lifted) else { return Ok(Transformed::no(node)) };
    let join = LogicalPlan::Join(Join { filter: conjunction(kept), ..join.clone() });
    Ok(Transformed::yes(LogicalPlan::Filter(Filter::try_new(condition, Arc::new(join))?)))
}

fn separate_in_node(node: LogicalPlan, state: &SessionState) -> Result<Transformed<LogicalPlan>> {
    if !node.expressions().iter().any(ViewClock::is_in) {
        return Ok(Transformed::no(node));
    }
    let columns = node.schema().columns();

    // Replace the comparisons by columns.
    let mut comparisons = Vec::new();
    let names = NamePreserver::new(&node);
    let replaced = node.rewrite_expressions(|expr| {
        let name = names.save(&expr);
        let expr = expr.transform_down(|part| replace(part, &mut comparisons, state))?;
        Ok(expr.update_data(|expr| name.restore(expr)))
    })?;

    // Compute each on the input that has its columns.
    let mut unplaced = Vec::from_iter(comparisons.into_iter().enumerate());
    let extended = replaced.data.map_children(|mut input| {
        let schema = Arc::clone(input.schema());
        let is_own = |(_, comparison): &mut (usize, Expr)| {
            comparison.column_refs().iter().all(|column| schema.has_column(column))
        };
        for (number, comparison) in unplaced.extract_if(.., is_own) {
            let mut exprs = Vec::from_iter(input.schema().columns().into_iter().map(Expr::Column));
            exprs.push(comparison.alias(column_name(number)));
            input = LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(input))?);
        }
        Ok(Transformed::yes(input))
    })?;
    if !unplaced.is_empty() {
        return Err(refusal().into());
    }

    // Hide the new columns, if the node passes them on.
    let node = extended.data.recompute_schema()?;
    if node.schema().fields().len() == columns.len() {
        return Ok(Transformed::yes(node));
    }
    let shown =
        Projection::try_new(columns.into_iter().map(Expr::Column).collect(), Arc::new(node));
    Ok(Transformed::yes(LogicalPlan::Projection(shown?)))
}

/// Replaces a comparison with the time by columns, and adds what they compute to `comparisons`.
fn replace(
    expr: Expr,
    comparisons: &mut Vec<Expr>,
    state: &SessionState,
) -> Result<Transformed<Expr>> {
    use logical::Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
    if ViewClock::of(&expr).is_some() {
        return Err(refusal().into());
    }
    let mut column = |left: &Expr, operator, right: &Expr| {
        let comparison = binary_expr(left.clone(), operator, right.clone());
        if !ViewClock::is_in(&comparison) {
            return Some(comparison);
        }
        let comparison = oriented(left, operator, right, state)?;
        let known = comparisons.iter().position(|known| *known == comparison);
        let number = known.unwrap_or(comparisons.len());
        comparisons.extend(known.is_none().then_some(comparison));
        Some(ident(column_name(number)))
    };
    let mut between = |value: &Expr, low: &Expr, high: &Expr, is_negated: bool| {
        let within = column(value, GtEq, low)?.and(column(value, LtEq, high)?);
        Some(if is_negated { !within } else { within })
    };
    let replaced = match &expr {
        _ if !ViewClock::is_in(&expr) => None,
        Expr::Between(Between { expr, negated, low, high }) => between(expr, low, high, *negated),
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Eq | NotEq), right }) => {
            between(left, right, right, *op == NotEq)
        }
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Lt | LtEq | Gt | GtEq), right }) => {
            column(left, *op, right)
        }
        _ => None,
    };
    // Otherwise the search goes on below, as for a CASE that is compared.
    Ok(replaced.map_or(Transformed::no(expr), |replaced| {
        Transformed::new(replaced, true, TreeNodeRecursion::Jump)
    }))
}

/// Returns a comparison with the value of the row on the left, and the threshold on the right.
fn oriented(
    left: &Expr,
    operator: logical::Operator,
    right: &Expr,
    state: &SessionState,
) -> Option<Expr> {
    if ViewClock::is_in(left) && ViewClock::is_in(right) {
        return None;
    }
    if ViewClock::is_in(left) {
        return oriented(right, operator.swap()?, left, state);
    }
    if !right.any_column_refs() {
        return Some(binary_expr(left.clone(), operator, right.clone()));
    }

    // The time can be moved out of a sum or an age. A length goes to the side of its kind:
    //   at < now() − length  ⇔  at + length < now()  ⇔  length < now() − at
    //   at > now() + length  ⇔  at − length > now()  ⇔  length < at − now()
    let (at, operator, now, length, is_past) =
        if let Some((now, length, is_past)) = fixed_sum(right) {
            (left, operator, now, length.clone(), is_past)
        } else {
            let ComparedAge { later, earlier, length } = ComparedAge::of(right, left, state)?;
            if ViewClock::is_in(later) {
                (earlier, operator, later, length, true)
            } else {
                (later, operator.swap()?, earlier, length, false)
            }
        };
    let (value, threshold) = match (length.any_column_refs(), is_past) {
        (true, true) => (at.clone() + length, now.clone()),
        (true, false) => (at.clone() - length, now.clone()),
        (false, true) => (at.clone(), now.clone() - length),
        (false, false) => (at.clone(), now.clone() + length),
    };
    let is_separate = !ViewClock::is_in(&value) && !threshold.any_column_refs();
    // The equivalence fails for times of day, which wrap around, and for unjustified intervals.
    let is_time = matches!(
        threshold.get_type(&DFSchema::empty()),
        Ok(DataType::Timestamp(..) | DataType::Date32)
    );
    (is_separate && is_time).then(|| binary_expr(value, operator, threshold))
}

fn column_name(number: usize) -> String {
    format!("_timer_{number}")
}

/// Returns true if an expression of the time is known never to fall. One that uses months or a time
/// zone can: the day after the 30th of March, less a month, begins the last of February again.
fn only_rises(expr: &Expr) -> bool {
    let is_fixed_step = |step: &Expr| match step.as_literal() {
        Some(ScalarValue::IntervalMonthDayNano(Some(step))) => step.months == 0,
        other => other.is_some(),
    };
    match expr {
        Expr::Cast(cast) => {
            let is_time =
                matches!(cast.field.data_type(), DataType::Timestamp(..) | DataType::Date32);
            is_time && only_rises(&cast.expr)
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let is_sum = matches!(op, logical::Operator::Plus | logical::Operator::Minus);
            is_sum && only_rises(left) && is_fixed_step(right)
        }
        Expr::ScalarFunction(call) => match call.args.as_slice() {
            [] => ViewClock::of(expr)
                .is_some_and(|clock| !matches!(clock.result, DataType::Time64(_))),
            [Expr::Literal(..), time] if call.name() == "date_trunc" => only_rises(time),
            [date, days] if [DATE_PLUS.name(), DATE_MINUS.name()].contains(&call.name()) => {
                only_rises(date) && is_fixed_step(days)
            }
            _ => false,
        },
        _ => false,
    }
}

impl Builder<'_> {
    /// Adds the timer of a projection that [`separate`] has made, or returns `None` for any other.
    pub fn timer(&mut self, node: &Projection, input: &Edge) -> Result<Option<Edge>, SqlError> {
        let Some(last) = node.expr.last().filter(|last| ViewClock::is_in(last)) else {
            return Ok(None);
        };
        let last = last.clone().unalias();
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = &last else { return Err(refusal()) };
        let comparison = match op {
            logical::Operator::Lt => Comparison::Less,
            logical::Operator::LtEq => Comparison::LessOrEqual,
            logical::Operator::Gt => Comparison::Greater,
            logical::Operator::GtEq => Comparison::GreaterOrEqual,
            _ => return Err(refusal()),
        };

        let threshold = self.threshold(right)?;
        let why = if threshold.only_rises {
            "a row is stored until the time passes its value, and then changes once"
        } else if threshold.lag.is_some() {
            "a row is stored until the threshold can no longer return to its value"
        } else {
            "the threshold may fall, so all rows are stored by value"
        };
        let note = Note::new(format!("Timer: {}", listed(std::slice::from_ref(&last))), why);
        let value = [Expr::clone(left)];
        let (input, keys) = self.with_keys((input.clone(), node.input.schema()), &value)?;
        let output = nullable(node.schema.fields());
        let frees_rows = threshold.only_rises || threshold.lag.is_some();
        let timer = Timer::new(&input.schema, keys[0], comparison, threshold, &output);
        let operator = Operator::Timer(Box::new(timer.map_err(unstorable)?));
        let edge = self.add(operator, &[&input], output, note)?;
        self.bounds.timer(&edge, &input, comparison, frees_rows);
        Ok(Some(edge))
    }

    /// Compiles an expression of the time.
    fn threshold(&mut self, expr: &Expr) -> Result<Threshold, SqlError> {
        let field = Field::new(NOW, DataType::Timestamp(TimeUnit::Microsecond, None), false);
        let columns = DFSchema::try_from(Schema::new(vec![field]))?;
        let of_column = expr.clone().transform_up(|part| {
            let Some(clock) = ViewClock::of(&part) else { return Ok(Transformed::no(part)) };
            let now = Expr::Column(Column::new_unqualified(NOW));
            Ok(Transformed::yes(cast(now, clock.result.clone())))
        })?;
        let value = self.compile(&of_column.data, &columns)?;
        let only_rises = only_rises(expr);
        let lag = lag_of(&of_column.data, &columns, &[Some(0)]).filter(|_| !only_rises);
        let threshold = Threshold { value, only_rises, lag };

        // An expression that always fails would stop the view, so it is refused here.
        threshold.at(Time::default()).map_err(|error| SqlError::invalid(error.to_string()))?;
        Ok(threshold)
    }
}
