//! Pushes the sort order of `ORDER BY … LIMIT` down to segment scans.
//!
//! A scan that knows the order starts with the files and row groups that come first, and their
//! values let it skip most of the others. DataFusion pushes the order down only if no operator is
//! in between, but a stream with a tail is a union and a `WHERE` clause is a filter.
//!
//! The sort remains, so the result does not depend on how a scan uses the hint.

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalSortExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, SortOrderPushdownResult};

use crate::scan::table::reads_segments;

type Plan = Arc<dyn ExecutionPlan>;

/// Pushes the first sort key of a top-k through unions and filters.
#[derive(Debug)]
pub(crate) struct TopKPushdown;

impl PhysicalOptimizerRule for TopKPushdown {
    fn name(&self) -> &str {
        "TopKPushdown"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        plan.transform_down(|plan| {
            let sort = plan.downcast_ref::<SortExec>().filter(|sort| sort.fetch().is_some());
            match sort.map(|sort| sort.expr().first().clone()) {
                Some(first) => plan.map_children(|input| push_down(input, &first, false)),
                None => Ok(Transformed::no(plan)),
            }
        })
        .data()
    }
}

/// Passes the sort key to the scans in `plan` that DataFusion's own pushdown cannot reach.
fn push_down(plan: Plan, first: &PhysicalSortExpr, is_hidden: bool) -> Result<Transformed<Plan>> {
    let hides = plan.is::<UnionExec>() || plan.is::<FilterExec>();
    if hides || plan.is::<RepartitionExec>() {
        return plan.map_children(|input| push_down(input, first, is_hidden || hides));
    }
    // Resolve the column by name, because a filter's projection can change the indexes.
    let named = first.expr.downcast_ref::<Column>();
    let column = named.and_then(|it| Column::new_with_schema(it.name(), &plan.schema()).ok());
    let is_scan = plan.children().is_empty() && reads_segments(&plan)?;
    let Some(column) = column.filter(|_| is_hidden && is_scan) else {
        return Ok(Transformed::no(plan));
    };
    Ok(match plan.try_pushdown_sort(&[PhysicalSortExpr::new(Arc::new(column), first.options)])? {
        SortOrderPushdownResult::Inexact { inner } => Transformed::yes(inner),
        SortOrderPushdownResult::Exact { .. } | SortOrderPushdownResult::Unsupported => {
            Transformed::no(plan)
        }
    })
}
