//! Keeps DataFusion from merging two `IN` lists over one value.
//!
//! It intersects and subtracts their items as if all were distinct constants and nothing were
//! null, so that `x IN (1, 2) AND x NOT IN (2, NULL)` is true for 1.

use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, Operator, cast};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

/// The rule. It must run before expressions are simplified.
#[derive(Debug)]
pub struct SeparateInLists;

impl OptimizerRule for SeparateInLists {
    fn name(&self) -> &str {
        "separate_in_lists"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let preserver = NamePreserver::new(&plan);
        plan.rewrite_expressions(|expr| {
            if matches!(expr, Expr::GroupingSet(_)) || !expr.exists(|part| Ok(is_merged(part)))? {
                return Ok(Transformed::no(expr));
            }
            let name = preserver.save(&expr);
            Ok(expr.transform_up(|part| Ok(separate(part)))?.update_data(|it| name.restore(it)))
        })
    }
}

/// Returns true for two lists that DataFusion would merge by leaving out items.
fn is_merged(expr: &Expr) -> bool {
    let Expr::BinaryExpr(binary) = expr else { return false };
    let (Expr::InList(left), Expr::InList(right)) = (&*binary.left, &*binary.right) else {
        return false;
    };
    let are_negated = left.negated && right.negated;
    left.expr == right.expr && binary.op == if are_negated { Operator::Or } else { Operator::And }
}

/// Hides the second list behind casts, which are not simplified.
fn separate(mut expr: Expr) -> Transformed<Expr> {
    let is_merged = is_merged(&expr);
    if is_merged && let Expr::BinaryExpr(binary) = &mut expr {
        let list = std::mem::take(&mut *binary.right);
        *binary.right = cast(cast(list, DataType::Int8), DataType::Boolean);
    }
    Transformed::new_transformed(expr, is_merged)
}
