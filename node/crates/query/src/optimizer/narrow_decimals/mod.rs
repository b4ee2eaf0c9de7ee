//! Keeps decimals in 64 bits from a scan of segments to the last filter above it.
//!
//! A segment stores a decimal of up to 18 digits in 64 bits, but all other operators take 128. This
//! rule has the scan return the stored form. The filters compare and copy that, and only the rows
//! that pass them are widened.
//!
//! Invariant: the operators above the filters get the same rows in the same types.

mod stored_column;

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::datasource::physical_plan::{FileGroup, FileSource, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, CastExpr, Column, Literal, lit};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::filter::{FilterExec, FilterExecBuilder};
use datafusion::physical_plan::projection::{ProjectionExec, ProjectionExpr};

use self::stored_column::StoredColumn;
use super::as_planned::AsPlannedExec;
use super::runtime_filter;
use crate::scan::narrow_footer::{Decimals, narrow_type};
use crate::scan::segments::store_url;

type Plan = Arc<dyn ExecutionPlan>;
type Expr = Arc<dyn PhysicalExpr>;

/// Narrows the decimals of the segment scans that have a filter directly above them.
#[derive(Debug)]
pub(crate) struct NarrowDecimals;

impl PhysicalOptimizerRule for NarrowDecimals {
    fn name(&self) -> &str {
        "NarrowDecimals"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        plan.transform_down(|plan| {
            // Without a filter, the reader may as well widen all rows itself.
            let narrow = if plan.children().is_empty() { None } else { narrowed(&plan)? };
            Ok(match narrow {
                Some(narrow) => {
                    let widened = AsPlannedExec::in_place_of(&plan, narrow);
                    Transformed::new(widened, true, TreeNodeRecursion::Jump)
                }
                None => Transformed::no(plan),
            })
        })
        .data()
    }
}

/// Returns a plan with narrow decimals, if `plan` is a chain of filters over a scan that has some.
fn narrowed(plan: &Plan) -> Result<Option<Plan>> {
    if let Some(scan) = plan.downcast_ref::<DataSourceExec>() {
        return narrowed_scan(scan);
    }
    if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        let Some(input) = narrowed(filter.input())? else { return Ok(None) };
        let types = Types { wide: &filter.input().schema(), narrow: &input.schema() };
        let predicate = types.adapt(Arc::clone(filter.predicate()))?;
        let filter = FilterExecBuilder::from(filter).with_input(input).with_predicate(predicate);
        return Ok(Some(Arc::new(filter.build()?)));
    }
    let Some(input) = runtime_filter::probed_input(plan) else { return Ok(None) };
    let over = |input| replace_children_if_necessary(Arc::clone(plan), vec![input]);
    narrowed(input)?.map(over).transpose()
}

fn narrowed_scan(scan: &DataSourceExec) -> Result<Option<Plan>> {
    let Some((files, source)) = scan.downcast_to_file_source::<ParquetSource>() else {
        return Ok(None);
    };
    // A selective scan decodes few rows, and a Bloom filter is probed only with wide values.
    let options = &source.table_parquet_options().global;
    let is_plain = !options.pushdown_filters && !options.bloom_filter_on_read;
    let computed =
        source.projection().filter(|_| is_plain && files.object_store_url == store_url());
    let Some(computed) = computed else { return Ok(None) };

    // Take each stored decimal as the reader returns it. Computed ones stay wide.
    let (schema, mut has_decimal) = (scan.schema(), false);
    let mut columns = Vec::new();
    for (index, (field, value)) in schema.fields().iter().zip(computed.iter()).enumerate() {
        let mut column: Expr = Arc::new(Column::new(field.name(), index));
        if let Some(narrow) = narrow_type(field.data_type()).filter(|_| value.expr.is::<Column>()) {
            (column, has_decimal) = (Arc::new(StoredColumn::new(column, narrow)), true);
        }
        columns.push(ProjectionExpr::new(column, field.name()));
    }
    if !has_decimal {
        return Ok(None);
    }

    // Ask for the footers with narrow types.
    let mut files = files.clone();
    for group in &mut files.file_groups {
        let marked = group.iter().map(|file| file.clone().with_extension(Decimals::Narrow));
        *group = FileGroup::new(marked.collect());
    }
    let scan: Plan = Arc::new(scan.clone().with_data_source(Arc::new(files)));
    scan.try_swapping_with_projection(&ProjectionExec::try_new(columns, Arc::clone(&scan))?)
}

/// The columns of a filter's input, as they were planned and as they are now.
struct Types<'a> {
    wide: &'a Schema,
    narrow: &'a Schema,
}

impl Types<'_> {
    /// Rewrites a condition for the narrow columns. Each is cast back, unless it is compared with a
    /// constant or a column of the same type.
    fn adapt(&self, condition: Expr) -> Result<Expr> {
        let adapted = condition.transform_up(|expr| {
            let changed = match self.wide_type(&expr) {
                Some(wide) => Some(Arc::new(CastExpr::new(Arc::clone(&expr), wide, None)) as Expr),
                None => expr.downcast_ref().and_then(|it| self.narrow_comparison(it)),
            };
            Ok(changed.map_or(Transformed::no(expr), Transformed::yes))
        });
        adapted.data()
    }

    /// Returns the planned type of an expression that is a narrowed column.
    fn wide_type(&self, expr: &Expr) -> Option<DataType> {
        let index = expr.downcast_ref::<Column>()?.index();
        let wide = self.wide.fields().get(index)?.data_type();
        (wide != self.narrow.field(index).data_type()).then(|| wide.clone())
    }

    fn narrow_comparison(&self, comparison: &BinaryExpr) -> Option<Expr> {
        use Operator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        let left = self.narrow_operand(comparison.left())?;
        let right = self.narrow_operand(comparison.right())?;
        let has_one_type =
            left.data_type(self.narrow).ok()? == right.data_type(self.narrow).ok()?;
        (has_one_type && matches!(comparison.op(), Eq | NotEq | Lt | LtEq | Gt | GtEq))
            .then(|| Arc::new(BinaryExpr::new(left, *comparison.op(), right)) as Expr)
    }

    /// Returns the narrow form of a constant, or of a column that has been cast back.
    fn narrow_operand(&self, operand: &Expr) -> Option<Expr> {
        if let Some(cast) = operand.downcast_ref::<CastExpr>() {
            return self.wide_type(cast.expr()).map(|_| Arc::clone(cast.expr()));
        }
        let constant = operand.downcast_ref::<Literal>()?.value();
        let ScalarValue::Decimal128(Some(units), precision, scale) = *constant else { return None };
        narrow_type(&constant.data_type())?;
        Some(lit(ScalarValue::Decimal64(Some(units.try_into().ok()?), precision, scale)))
    }
}
