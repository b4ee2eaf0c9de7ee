//! Keeps an aggregate's argument from being evaluated for rows that its `FILTER` or a `CASE`
//! excludes, so that `sum(a / b) FILTER (WHERE b <> 0)` cannot fail.
//!
//! DataFusion evaluates the arguments of grouped and windowed aggregates for all rows, and filters
//! afterwards. This rule puts each argument that can fail under a `CASE` on the filter. DataFusion
//! also turns a boolean `CASE` into `AND` and `OR`, which evaluate every branch, so such a `CASE`
//! is computed as an integer.
//!
//! It is an optimizer rule because views are compiled from plans that are analyzed, not optimized.

use std::sync::Arc;

use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Aggregate, Case, Expr, ExprSchemable, LogicalPlan, Operator, Window, cast,
};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

/// The rule. It must run before expressions are simplified and common ones are extracted.
#[derive(Debug)]
pub struct ConditionalArguments;

impl OptimizerRule for ConditionalArguments {
    fn name(&self) -> &str {
        "conditional_arguments"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let (LogicalPlan::Aggregate(Aggregate { input, .. })
        | LogicalPlan::Window(Window { input, .. })) = &plan
        else {
            return Ok(Transformed::no(plan));
        };
        let schema = Arc::clone(input.schema());
        let names = NamePreserver::new(&plan);
        plan.rewrite_expressions(|expr| {
            if matches!(expr, Expr::GroupingSet(_)) {
                return Ok(Transformed::no(expr));
            }
            let name = names.save(&expr);
            let guarded = expr.transform_up(|expr| guard_arguments(expr, &schema))?;
            let kept = guarded
                .transform_data(|expr| expr.transform_up(|expr| keep_case(expr, &schema)))?;
            Ok(kept.update_data(|expr| name.restore(expr)))
        })
    }
}

/// Puts the arguments of an aggregate call under a `CASE` on its filter.
fn guard_arguments(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let (filter, arguments): (_, Vec<&mut Expr>) = if let Expr::AggregateFunction(call) = &mut expr
    {
        let params = &mut call.params;
        let order = params.order_by.iter_mut().map(|sort| &mut sort.expr);
        (&params.filter, params.args.iter_mut().chain(order).collect())
    } else if let Expr::WindowFunction(call) = &mut expr {
        (&call.params.filter, call.params.args.iter_mut().collect())
    } else {
        return Ok(Transformed::no(expr));
    };
    let mut is_changed = false;
    // A second evaluation of a volatile filter would select other rows.
    if let Some(filter) = filter.as_ref().filter(|filter| !filter.is_volatile()) {
        for argument in arguments {
            // Some functions require a constant argument, which must stay one.
            if argument.any_column_refs()
                && !is_guarded(argument, filter)
                && can_fail(argument, schema)?
            {
                let branch = (filter.clone(), Box::new(std::mem::take(argument)));
                *argument = Expr::Case(Case::new(None, vec![branch], None));
                is_changed = true;
            }
        }
    }
    Ok(Transformed::new_transformed(expr, is_changed))
}

/// Returns true if an earlier pass of the optimizer has put the argument under the filter.
fn is_guarded(argument: &Expr, filter: &Expr) -> bool {
    // A cast cannot fail on the nulls that the `CASE` yields for excluded rows.
    let argument = if let Expr::Cast(cast) = argument { &*cast.expr } else { argument };
    let Expr::Case(Case { expr: None, when_then_expr, else_expr: None }) = argument else {
        return false;
    };
    matches!(when_then_expr.as_slice(), [(when, _)] if **when == *filter)
}

/// Computes a boolean `CASE` as an integer if one of its conditional parts can fail.
fn keep_case(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let Expr::Case(case) = &expr else { return Ok(Transformed::no(expr)) };
    if !matches!(expr.get_type(schema), Ok(DataType::Boolean)) {
        return Ok(Transformed::no(expr));
    }
    let branches = case.when_then_expr.iter().flat_map(|(when, then)| [when, then]);
    let mut is_needed = false;
    for part in branches.skip(1).chain(&case.else_expr) {
        is_needed |= can_fail(part, schema)?;
    }
    if !is_needed {
        return Ok(Transformed::no(expr));
    }
    let mut case = case.clone();
    let results = case.when_then_expr.iter_mut().map(|(_, then)| then);
    for result in results.chain(&mut case.else_expr) {
        **result = cast(std::mem::take(result), DataType::Int8);
    }
    Ok(Transformed::yes(cast(Expr::Case(case), DataType::Boolean)))
}

/// Returns false if the expression is known to have a value for every row.
fn can_fail(expr: &Expr, schema: &DFSchema) -> Result<bool> {
    expr.exists(|part| {
        let is_safe = if let Expr::Cast(cast) = part {
            let (from, to) = (cast.expr.get_type(schema), part.get_type(schema));
            from.is_ok_and(|from| match to {
                Ok(DataType::Float64) => from.is_numeric(),
                Ok(DataType::Int64) => from.is_signed_integer(),
                _ => false,
            })
        } else if let Expr::BinaryExpr(binary) = part {
            binary.op.is_logic_operator() || COMPARISONS.contains(&binary.op)
        } else {
            matches!(
                part,
                Expr::Column(_)
                    | Expr::Literal(..)
                    | Expr::Alias(_)
                    | Expr::Not(_)
                    | Expr::IsNull(_)
                    | Expr::IsNotNull(_)
            )
        };
        Ok(!is_safe)
    })
}

const COMPARISONS: [Operator; 6] =
    [Operator::Eq, Operator::NotEq, Operator::Lt, Operator::LtEq, Operator::Gt, Operator::GtEq];
