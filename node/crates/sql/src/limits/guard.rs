//! Wrappers that stop the optimizer when it takes too long or grows expressions too much.
//!
//! A rule cannot be interrupted, so the limits are checked between its applications.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::push_down_filter::PushDownFilter;
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizerContext;
use datafusion::physical_plan::ExecutionPlan;

use super::{clock, plan};

type Logical = Arc<dyn OptimizerRule + Send + Sync>;
type Physical = Arc<dyn PhysicalOptimizerRule + Send + Sync>;

/// Returns the logical rule with limits on time and on the size of expressions.
pub fn logical(rule: Logical) -> Logical {
    let pushes_filters = rule.name() == PushDownFilter::new().name();
    Arc::new(GuardedLogical { rule, pushes_filters })
}

/// Returns the physical rule with a limit on time.
pub fn physical(rule: Physical) -> Physical {
    Arc::new(GuardedPhysical(rule))
}

#[derive(Debug)]
struct GuardedLogical {
    rule: Logical,
    pushes_filters: bool,
}

impl OptimizerRule for GuardedLogical {
    fn name(&self) -> &str {
        self.rule.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.rule.apply_order()
    }

    fn rewrite(
        &self,
        node: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        clock::timed(&config.options(), || {
            if self.pushes_filters
                && let LogicalPlan::Filter(filter) = &node
            {
                plan::check_pushdown(filter)?;
            }
            let rewritten = self.rule.rewrite(node, config)?;
            if rewritten.transformed {
                plan::check_node(&rewritten.data)?;
            }
            Ok(rewritten)
        })
    }
}

#[derive(Debug)]
struct GuardedPhysical(Physical);

impl PhysicalOptimizerRule for GuardedPhysical {
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        clock::timed(config, || self.0.optimize(plan, config))
    }

    fn optimize_with_context(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        context: &dyn PhysicalOptimizerContext,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        clock::timed(context.config_options(), || self.0.optimize_with_context(plan, context))
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    fn schema_check(&self) -> bool {
        self.0.schema_check()
    }
}
