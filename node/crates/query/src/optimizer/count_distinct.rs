//! Computes `count(DISTINCT x)` with `GROUP BY` in one flat set for all groups.
//!
//! DataFusion would group by the keys and the value together, which builds a row from all columns
//! for each pair. If the value fits in 64 bits, this logical rule substitutes a specialized
//! function under the same output name. Text values and queries without `GROUP BY` keep
//! DataFusion's plan.

use std::sync::Arc;

use alluvium_functions::count_distinct::in_groups;
use alluvium_views::kernels::distinct::is_supported;
use datafusion::common::ExprSchema;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::functions_aggregate::count::count_udaf;
use datafusion::logical_expr::expr::{AggregateFunction, AggregateFunctionParams};
use datafusion::logical_expr::{Aggregate, AggregateUDF, Expr, ExprSchemable, LogicalPlan};
use datafusion::optimizer::optimizer::ApplyOrder;
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};

/// Substitutes the specialized function. It must run before `SingleDistinctToGroupBy`.
#[derive(Debug)]
pub(crate) struct GroupedCountDistinct {
    function: Arc<AggregateUDF>,
}

impl GroupedCountDistinct {
    pub(crate) fn new() -> GroupedCountDistinct {
        GroupedCountDistinct { function: in_groups() }
    }

    fn replaced(&self, expr: &Expr, schema: &dyn ExprSchema) -> Option<Expr> {
        let Expr::AggregateFunction(AggregateFunction { func, params }) = expr else {
            return None;
        };
        let [value] = params.args.as_slice() else {
            return None;
        };
        let is_ours = params.distinct
            && params.order_by.is_empty()
            && *func == count_udaf()
            && is_supported(&value.get_type(schema).ok()?);
        let params = AggregateFunctionParams { distinct: false, ..params.clone() };
        let func = Arc::clone(&self.function);
        is_ours.then_some(Expr::AggregateFunction(AggregateFunction { func, params }))
    }
}

impl OptimizerRule for GroupedCountDistinct {
    fn name(&self) -> &str {
        "grouped_count_distinct"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn supports_rewrite(&self) -> bool {
        true
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Aggregate(aggregate) = &plan else {
            return Ok(Transformed::no(plan));
        };
        let groups = &aggregate.group_expr;
        if groups.is_empty() || groups.iter().any(|group| matches!(group, Expr::GroupingSet(_))) {
            return Ok(Transformed::no(plan));
        }
        let schema = aggregate.input.schema();
        let replaced: Vec<Option<Expr>> =
            aggregate.aggr_expr.iter().map(|expr| self.replaced(expr, schema.as_ref())).collect();
        if replaced.iter().all(Option::is_none) {
            return Ok(Transformed::no(plan));
        }
        let exprs = replaced.into_iter().zip(&aggregate.aggr_expr);
        let exprs = exprs.map(|(replaced, expr)| replaced.unwrap_or_else(|| expr.clone()));
        let aggregate = Aggregate::try_new_with_schema(
            Arc::clone(&aggregate.input),
            groups.clone(),
            exprs.collect(),
            Arc::clone(&aggregate.schema),
        )?;
        Ok(Transformed::yes(LogicalPlan::Aggregate(aggregate)))
    }
}
