//! `ANY` and `ALL` over an array.
//!
//! DataFusion's `x = ANY (array)` is true in the right cases, but confuses false and null. The
//! function `any_or_null(found, x IS NULL, array)` tells them apart. A condition treats both alike,
//! and keeps the plain form, which scans use for pruning.

use alluvium_functions::any_or_null::ANY_OR_NULL;
use alluvium_functions::array_extremes;
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator};

/// Removes the function from `WHERE`, `HAVING`, `ON`, `FILTER` and `WHEN`.
pub(super) fn unwrap_conditions(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.rewrite_all_up(|node| {
        let is_condition = matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Join(_));
        let preserver = NamePreserver::new(&node);
        node.rewrite_expressions(|mut expr| {
            if !expr.exists(|part| Ok(is_call(part)))? {
                return Ok(Transformed::no(expr));
            }
            let name = preserver.save(&expr);
            if is_condition {
                unwrap(&mut expr);
            }
            let expr = expr.transform_up(|mut part| {
                match &mut part {
                    Expr::Case(case) if case.expr.is_none() => {
                        case.when_then_expr.iter_mut().for_each(|(when, _)| unwrap(when));
                    }
                    Expr::AggregateFunction(call) => {
                        call.params.filter.iter_mut().for_each(|filter| unwrap(filter));
                    }
                    _ => {}
                }
                Ok(Transformed::yes(part))
            })?;
            Ok(expr.update_data(|expr| name.restore(expr)))
        })
    })?;
    Ok(rewritten.data)
}

/// Replaces the built-in functions that the planner calls for an inequality with the session's.
pub(super) fn bind_extremes(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let bind = |part: Expr| -> Result<Transformed<Expr>> {
        match part {
            Expr::ScalarFunction(mut call) if array_extremes::NAMES.contains(&call.name()) => {
                call.func = state.udf(call.name())?;
                Ok(Transformed::yes(Expr::ScalarFunction(call)))
            }
            other => Ok(Transformed::no(other)),
        }
    };
    Ok(plan.rewrite_all_up(|node| node.rewrite_expressions(|expr| expr.transform_up(bind)))?.data)
}

fn is_call(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.name() == ANY_OR_NULL && call.args.len() == 3)
}

fn unwrap(condition: &mut Expr) {
    let mut left = vec![condition];
    while let Some(term) = left.pop() {
        if is_call(term) {
            if let Expr::ScalarFunction(call) = term {
                *term = call.args.swap_remove(0);
            }
        } else if let Expr::BinaryExpr(binary) = term
            && matches!(binary.op, Operator::And | Operator::Or)
        {
            left.extend([&mut *binary.left, &mut *binary.right]);
        }
    }
}
