//! Estimates the result of a distributed scan from the segments that this node has.
//!
//! Without that, DataFusion takes every column for a key, and so expects a join to be as small as
//! its smaller input. It would then copy the result of a large join to every node.
//!
//! The bounds of those segments must not be passed on, because they do not hold for other nodes.

use alluvium_formats::layout::Layout;
use arrow::array::{ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Int64Type, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::stats::Precision;
use datafusion::common::{ColumnStatistics, DFSchema, ScalarValue};
use datafusion::logical_expr::Expr;
use datafusion::physical_expr::intervals::utils::check_support;
use datafusion::physical_expr::{AnalysisContext, analyze, conjunction_opt};

use super::snapshot::SegmentPart;
use crate::distributed::scan::Estimates;

/// The least and the greatest value of a column, as integers.
type Bounds = Option<(i64, i64)>;

/// Returns the estimates for a scan of some columns, above which `filters` are applied.
pub(super) fn of_scan(
    state: &dyn Session,
    (segments, layout): (&[SegmentPart], &Layout),
    schema: &SchemaRef,
    filters: &[Expr],
) -> Estimates {
    let bounds = Vec::from_iter(schema.fields().iter().map(|it| bounds(segments, layout, it)));
    let count = |bounds: &Bounds| {
        let (min, max) = (*bounds)?;
        usize::try_from(max.abs_diff(min)).ok()?.checked_add(1)
    };
    Estimates {
        selectivity: selectivity(state, schema, &bounds, filters),
        distinct_counts: bounds.iter().map(count).collect(),
    }
}

fn bounds(segments: &[SegmentPart], layout: &Layout, field: &Field) -> Bounds {
    let data_type = field.data_type();
    if !data_type.is_integer() && !matches!(data_type, DataType::Date32 | DataType::Timestamp(..)) {
        return None;
    }
    let columns = || segments.iter().filter_map(|it| it.column(layout.stored_name(field.name())));
    let min = columns().filter_map(|column| integer(column.min.as_ref()?)).min()?;
    let max = columns().filter_map(|column| integer(column.max.as_ref()?)).max()?;
    Some((min, max))
}

fn integer(bound: &ArrayRef) -> Option<i64> {
    cast(bound, &DataType::Int64).ok()?.as_primitive::<Int64Type>().iter().next()?
}

/// Returns the share of the rows that pass those filters which compare ranges.
fn selectivity(
    state: &dyn Session,
    schema: &SchemaRef,
    bounds: &[Bounds],
    filters: &[Expr],
) -> Option<f64> {
    let columns = DFSchema::try_from(SchemaRef::clone(schema)).ok()?;
    let filters = filters.iter().flat_map(|it| state.create_physical_expr(it.clone(), &columns));
    let filter = conjunction_opt(filters.filter(|filter| check_support(filter, schema)))?;

    let statistics = schema.fields().iter().zip(bounds).map(|(field, bounds)| {
        let value = |bound: Option<i64>| {
            let value = ScalarValue::Int64(Some(bound?)).cast_to(field.data_type());
            value.ok().map(Precision::Inexact)
        };
        let (min, max) = bounds.unzip();
        ColumnStatistics::new_unknown()
            .with_min_value(value(min).unwrap_or_default())
            .with_max_value(value(max).unwrap_or_default())
    });
    let before = AnalysisContext::try_from_statistics(schema, &Vec::from_iter(statistics)).ok()?;
    analyze(&filter, before, schema).ok()?.selectivity
}
