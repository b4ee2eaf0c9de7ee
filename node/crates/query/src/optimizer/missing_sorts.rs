//! Adds the sorts without which DataFusion would reject its own plan.
//!
//! The optimizer omits some sorts that its final check requires, as for two windows over the single
//! row of an aggregate.

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::sanity_checker::SanityCheckPlan;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::sorts::sort::SortExec;

type Plan = Arc<dyn ExecutionPlan>;

/// Applies [`SanityCheckPlan`]. A plan that fails it gets its missing sorts and a second check.
#[derive(Debug)]
pub(crate) struct MissingSorts;

impl PhysicalOptimizerRule for MissingSorts {
    fn name(&self) -> &str {
        "MissingSorts"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        let check = |plan| SanityCheckPlan::new().optimize(plan, config);
        check(Arc::clone(&plan)).or_else(|_| check(plan.transform_up(sort_inputs).data()?))
    }
}

fn sort_inputs(plan: Plan) -> Result<Transformed<Plan>> {
    let mut inputs: Vec<Plan> = plan.children().into_iter().cloned().collect();
    for (input, required) in inputs.iter_mut().zip(plan.required_input_ordering()) {
        let Some(order) = required.map(|it| it.into_single()) else { continue };
        if !input.properties().eq_properties.ordering_satisfy_requirement(order.clone())? {
            let sort = SortExec::new(order.into(), Arc::clone(input));
            *input = Arc::new(sort.with_preserve_partitioning(true));
        }
    }
    replace_children_if_necessary(plan, inputs).map(Transformed::yes)
}
