//! Works around the rules that move accesses of fields and of JSON towards the scans.
//!
//! They lose the column of a mark join, and repeat that of a common expression. They are only a
//! gain in speed, so a plan on which they fail is optimized without them.

use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, DataFusionError, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;

/// Like [`SessionState::optimize`].
pub(crate) fn optimize(state: &SessionState, plan: &LogicalPlan) -> Result<LogicalPlan> {
    or_without(|moves_leaves| {
        if moves_leaves {
            return state.optimize(plan);
        }
        let mut state = state.clone();
        state.config_mut().options_mut().optimizer.enable_leaf_expression_pushdown = false;
        state.optimize(plan)
    })
}

/// Runs an optimizer with those rules, and again without them if it fails on the name of a column.
pub(crate) fn or_without(mut run: impl FnMut(bool) -> Result<LogicalPlan>) -> Result<LogicalPlan> {
    match run(true) {
        Ok(plan) if has_lost_a_mark(&plan)? => run(false),
        Err(error) if matches!(error.find_root(), DataFusionError::SchemaError(..)) => {
            run(false).or(Err(error))
        }
        outcome => outcome,
    }
}

/// Returns true if a node reads the column of a mark join that its inputs lack.
fn has_lost_a_mark(plan: &LogicalPlan) -> Result<bool> {
    let found = plan.visit_all(|node| {
        let inputs = node.inputs();
        let is_lost = |column: &Column| {
            column.name == "mark"
                && !inputs.is_empty()
                && inputs.iter().all(|input| !input.schema().has_column(column))
        };
        node.visit_expressions(|expr| {
            let has_lost = expr.exists(|part| Ok(part.try_as_col().is_some_and(is_lost)))?;
            Ok(if has_lost { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })
    })?;
    Ok(found == TreeNodeRecursion::Stop)
}
