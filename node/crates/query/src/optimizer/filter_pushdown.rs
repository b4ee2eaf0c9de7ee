//! Keeps DataFusion's pushdown of physical filters away from columns that share a name.
//!
//! That rule finds a filter's columns in each input by name. Over a join that returns `x.a` and
//! `y.a`, it would turn `x.a - y.a` into `x.a - x.a`. The logical rule, which knows the qualifiers,
//! has already moved most filters; one with a scalar subquery is among those that remain.

use std::collections::HashSet;
use std::sync::Arc;

use alluvium_sql::tree::Tree;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::filter_pushdown::FilterPushdown;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExec;

/// Applies [`FilterPushdown`] to the subplans in which no filter is above an ambiguous name.
#[derive(Debug)]
pub(crate) struct UnambiguousFilterPushdown;

impl PhysicalOptimizerRule for UnambiguousFilterPushdown {
    fn name(&self) -> &str {
        "UnambiguousFilterPushdown"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        if plan.exists(is_ambiguous_filter)? {
            plan.map_children(|child| self.optimize(child, config).map(Transformed::yes)).data()
        } else {
            FilterPushdown::new().optimize(plan, config)
        }
    }
}

fn is_ambiguous_filter(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    Ok(plan.downcast_ref::<FilterExec>().is_some() && plan.exists(|it| Ok(repeats_a_name(it)))?)
}

fn repeats_a_name(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let schema = plan.schema();
    let names: HashSet<&String> = schema.fields().iter().map(|field| field.name()).collect();
    names.len() < schema.fields().len()
}
