//! Optimizer rules that make plans executable, faster or easier to cancel. None changes a result.
//!
//! The `session` module registers them and explains their order.

mod as_planned;
pub(crate) mod cooperative_join;
pub(crate) mod count_distinct;
pub(crate) mod date_filters;
pub(crate) mod dictionary_like;
pub(crate) mod direct_aggregate;
pub(crate) mod distinct_rows;
pub(crate) mod eager_aggregation;
pub(crate) mod fast_expressions;
pub(crate) mod filter_pushdown;
pub(crate) mod guarded_conditions;
pub(crate) mod join_keys;
pub(crate) mod join_sides;
pub(crate) mod leaf_expressions;
mod listed_texts;
pub(crate) mod missing_sorts;
pub(crate) mod narrow_decimals;
pub(crate) mod runtime_filter;
pub(crate) mod selective_scans;
pub(crate) mod topk_pushdown;
pub(crate) mod values_subqueries;

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;

/// Applies the rules that change only how a plan executes. They come last, because they would hide
/// scans, expressions and joins from other rules, and because their operators have no wire form.
pub(crate) fn finish(
    plan: Arc<dyn ExecutionPlan>,
    config: &ConfigOptions,
) -> Result<Arc<dyn ExecutionPlan>> {
    let rules: [&dyn PhysicalOptimizerRule; 7] = [
        &selective_scans::SelectiveScans,
        &runtime_filter::RuntimeFilterPushdown,
        &narrow_decimals::NarrowDecimals,
        &guarded_conditions::GuardedConditions,
        &fast_expressions::FastExpressions,
        &dictionary_like::DictionaryLike,
        &direct_aggregate::DirectAggregation,
    ];
    rules.into_iter().try_fold(plan, |plan, rule| rule.optimize(plan, config))
}
