//! Lets a window be ordered by a `BYTEA`, for which DataFusion has no `RANGE` frames. Without
//! offsets, a frame of `GROUPS` has the same rows.

use alluvium_sql::tree::{PlanTree, Tree};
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
                    && key.expr.get_type(&input).is_ok_and(|it| it.is_binary())
                    && call.params.window_frame.units == WindowFrameUnits::Range
                    && call.params.window_frame.can_accept_multi_orderby()
                {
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
