//! Lets a scan of segments that wants few rows decode the columns of its condition first.
//!
//! The other columns are then decoded only where rows remain. DataFusion's own setting for this
//! would move every condition into the scan, also those that pass most rows, can fail, or have
//! faster forms in a filter. Here the filter above the scan stays, and checks each row again.

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::datasource::physical_plan::{FileScanConfig, FileSource, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{
    BinaryExpr, Column, InListExpr, IsNotNullExpr, IsNullExpr, Literal,
};
use datafusion::physical_expr::utils::{Guarantee, LiteralGuarantee, collect_columns};
use datafusion::physical_expr::{PhysicalExpr, conjunction, split_conjunction};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;

use crate::scan::segments::store_url;

type Plan = Arc<dyn ExecutionPlan>;

/// Listed integers count as few if their column's range is this many times their number.
const RANGE_FACTOR_MIN: usize = 1_000;

/// From this many columns on, a scan gains even if many rows have the listed values. Some of them
/// must be outside of its condition.
const WIDE_COLUMNS_MIN: usize = 6;
const OTHER_COLUMNS_MIN: usize = 4;

/// Evaluates `=` and `IN` within the scans that gain from it.
#[derive(Debug)]
pub(crate) struct SelectiveScans;

impl PhysicalOptimizerRule for SelectiveScans {
    fn name(&self) -> &str {
        "SelectiveScans"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        plan.transform_down(|plan| {
            let filtering = plan.downcast_ref().and_then(filtering);
            Ok(filtering.map_or_else(|| Transformed::no(plan), Transformed::yes))
        })
        .data()
    }
}

fn filtering(scan: &DataSourceExec) -> Option<Plan> {
    let (files, source) = scan.downcast_to_file_source::<ParquetSource>()?;
    let predicate = source.filter()?;
    if files.object_store_url != store_url() || files.limit.is_some() {
        return None;
    }
    let parts = split_conjunction(&predicate);
    let mut plain = parts.clone();
    plain.retain(|part| is_plain(part));

    // The scan has one predicate, so the other parts stop pruning. Only a selective part is sure
    // to make up for that.
    let columns_min = WIDE_COLUMNS_MIN.max(collect_columns(&predicate).len() + OTHER_COLUMNS_MIN);
    let is_wide = plain.len() == parts.len() && columns_min <= scan.schema().fields().len();
    let first = plain.iter().position(|part| {
        let mut listed = LiteralGuarantee::analyze(part).into_iter();
        listed.any(|it| {
            it.guarantee == Guarantee::In && (is_wide || is_selective(&it, files, source))
        })
    })?;
    plain.swap(0, first);

    let source = source.with_predicate(conjunction(plain.into_iter().cloned()));
    let mut files = files.clone();
    files.file_source = Arc::new(source.with_pushdown_filters(true));
    Some(Arc::new(scan.clone().with_data_source(Arc::new(files))))
}

/// Returns true if a condition only compares columns and constants, and so cannot fail.
fn is_plain(condition: &Arc<dyn PhysicalExpr>) -> bool {
    use Operator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
    let operator = condition.downcast_ref::<BinaryExpr>().map(BinaryExpr::op);
    let is_plain_node = matches!(operator, Some(And | Or | Eq | NotEq | Lt | LtEq | Gt | GtEq))
        || condition.is::<Column>()
        || condition.is::<Literal>()
        || condition.is::<InListExpr>()
        || condition.is::<IsNullExpr>()
        || condition.is::<IsNotNullExpr>();
    is_plain_node && condition.children().into_iter().all(is_plain)
}

/// Returns true if the column has an index, or a range of integers far wider than the list.
fn is_selective(listed: &LiteralGuarantee, files: &FileScanConfig, source: &ParquetSource) -> bool {
    let name = &listed.column.name;
    let range = || {
        let (place, field) = files.file_schema().column_with_name(name)?;
        let statistics = files.statistics();
        let column = statistics.column_statistics.get(place)?;
        let max = column.max_value.get_value().filter(|_| field.data_type().is_integer())?;
        max.distance(column.min_value.get_value()?)
    };
    source.table_parquet_options().column_specific_options.contains_key(name)
        || range().is_some_and(|range| RANGE_FACTOR_MIN * listed.literals.len() <= range)
}
