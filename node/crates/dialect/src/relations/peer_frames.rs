//! Lets a window be ordered by a `BYTEA` or a `TIME`, for which DataFusion has no `RANGE` frames.
//! Without offsets, a frame of `GROUPS` has the same rows.

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, WindowFrameUnits};

/// Rewrites the frames of a plan.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let rewritten = plan.rewrite_all_up(|node| {
        let LogicalPlan::Window(window) = &node else { return Ok(Transformed::no(node)) };
        let input = std::sync::Arc::clone(window.input.schema());
        let names = NamePreserver::new(&node);
        node.rewrite_expressions(|expr| {
            let name = names.save(&expr);
            let framed = expr.transform_up(|mut part| {
                if let Expr::WindowFunction(call) = &mut part
                    && let Some(key) = call.params.order_by.first()
                    && key.expr.get_type(&input).is_ok_and(|key| lacks_ranges(&key))
                    && call.params.window_frame.units == WindowFrameUnits::Range
                {
                    if !call.params.window_frame.can_accept_multi_orderby() {
                        let reason = "a RANGE frame with an offset cannot be ordered by a BYTEA or \
                                      a TIME; order it by a number or a timestamp";
                        return Err(SqlError::unsupported(reason).into());
                    }
                    call.params.window_frame.units = WindowFrameUnits::Groups;
                    return Ok(Transformed::yes(part));
                }
                Ok(Transformed::no(part))
            })?;
            Ok(framed.update_data(|expr| name.restore(expr)))
        })
    })?;
    Ok(rewritten.data)
}

fn lacks_ranges(key: &DataType) -> bool {
    key.is_binary() || matches!(key, DataType::Time32(_) | DataType::Time64(_))
}
