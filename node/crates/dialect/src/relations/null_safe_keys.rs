//! Joins on `IS NOT DISTINCT FROM` through keys that are never null.
//!
//! DataFusion marks such a join as a whole. Its later rules then add plain equalities to that join
//! or rebuild it with its neighbours, and nulls match where they should not or the reverse.

use alluvium_functions::null_safe_key::key;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::utils::{
    conjunction, find_valid_equijoin_key_pair, split_conjunction_owned,
};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, Join, LogicalPlan, Operator};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

/// The rule. It must run just before the keys of joins are extracted.
#[derive(Debug)]
pub struct NullSafeKeys;

impl OptimizerRule for NullSafeKeys {
    fn name(&self) -> &str {
        "null_safe_keys"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Join(mut join) = plan else { return Ok(Transformed::no(plan)) };
        let mut terms = join.filter.clone().map(split_conjunction_owned).unwrap_or_default();
        let mut is_changed = false;
        for term in &mut terms {
            if let Some(equality) = as_equality(term, &join)? {
                *term = equality;
                is_changed = true;
            }
        }
        if is_changed {
            join.filter = conjunction(terms);
        }
        Ok(Transformed::new_transformed(LogicalPlan::Join(join), is_changed))
    }
}

fn as_equality(term: &Expr, join: &Join) -> Result<Option<Expr>> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::IsNotDistinctFrom, right }) = term else {
        return Ok(None);
    };
    let (left_schema, right_schema) = (join.left.schema(), join.right.schema());
    let Some((left, right)) = find_valid_equijoin_key_pair(left, right, left_schema, right_schema)?
    else {
        return Ok(None);
    };
    if left.get_type(left_schema)? != right.get_type(right_schema)? {
        return Ok(None);
    }
    Ok(Some(key().call(vec![left]).eq(key().call(vec![right]))))
}
