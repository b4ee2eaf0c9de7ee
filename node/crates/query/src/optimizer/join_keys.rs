//! Corrects DataFusion's handling of two kinds of join key: hidden calls and floats.

use std::borrow::Cow;
use std::sync::Arc;

use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, cast};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::filter_pushdown::FilterPushdown;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::HashJoinExec;

/// Casts each key that is a call with the name of its argument to its own type.
///
/// The physical planner computes a key beside the columns that it reads, so the names would clash.
/// It gives a name of its own only to a cast.
pub(crate) fn name_hidden_calls(plan: Cow<'_, LogicalPlan>) -> Result<Cow<'_, LogicalPlan>> {
    let mut has_call = false;
    plan.visit_all(|node| {
        if let LogicalPlan::Join(join) = node {
            has_call |=
                join.on.iter().any(|keys| is_hidden_call(&keys.0) || is_hidden_call(&keys.1));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    if !has_call {
        return Ok(plan);
    }
    let rewritten = plan.into_owned().rewrite_all_up(|mut node| {
        let LogicalPlan::Join(join) = &mut node else { return Ok(Transformed::no(node)) };
        let mut is_changed = false;
        for (left, right) in &mut join.on {
            for (key, input) in [(left, &join.left), (right, &join.right)] {
                if is_hidden_call(key) {
                    *key = cast(key.clone(), key.get_type(input.schema())?);
                    is_changed = true;
                }
            }
        }
        Ok(Transformed::new_transformed(node, is_changed))
    })?;
    Ok(Cow::Owned(rewritten.data))
}

fn is_hidden_call(key: &Expr) -> bool {
    let Expr::ScalarFunction(call) = key else { return false };
    let name = key.schema_name().to_string();
    call.args.first().is_some_and(|argument| argument.schema_name().to_string() == name)
}

/// Pushes dynamic filters down, but not those of joins if some join has a float as a key.
///
/// Such a filter lists the keys of one side and compares their bits, so 0 would not match -0.
#[derive(Debug)]
pub(crate) struct DynamicFilters;

impl PhysicalOptimizerRule for DynamicFilters {
    fn name(&self) -> &str {
        "DynamicFilters"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let rule = FilterPushdown::new_post_optimization();
        if !plan.exists(|node| Ok(node.downcast_ref().is_some_and(has_float_key)))? {
            return rule.optimize(plan, config);
        }
        let mut config = config.clone();
        config.optimizer.enable_join_dynamic_filter_pushdown = false;
        rule.optimize(plan, &config)
    }
}

fn has_float_key(join: &HashJoinExec) -> bool {
    let schema = join.left().schema();
    join.on().iter().any(|(key, _)| key.data_type(&schema).is_ok_and(|it| it.is_floating()))
}
