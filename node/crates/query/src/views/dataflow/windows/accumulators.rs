//! Chooses the accumulator of an aggregate with `OVER`.
//!
//! A view retracts a row by computing it again, and must get the same bits. Where the accumulator
//! of a query does not promise that, another takes its place.

use std::sync::Arc;

use alluvium_functions::numbers::nested_extremes::has_nested_items;
use alluvium_functions::numbers::reproducible::Reproducible;
use alluvium_functions::numbers::sliding::is_recomputed;
use arrow::datatypes::DataType;
use datafusion::common::DFSchema;
use datafusion::functions_aggregate::min_max::{max_udaf, min_udaf};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{AggregateUDF, ExprSchemable, WindowFunctionDefinition};

use super::moving_sum::MovingSum;
use super::reach::whole_digits;
use crate::views::dataflow::collected::COLLECTED;

/// Returns the function that takes the place of a call's, if any does. `has_reach` says whether
/// the evaluation can begin in the middle of a partition.
pub(crate) fn replacement(
    call: &WindowFunction,
    columns: &DFSchema,
    has_reach: bool,
) -> Option<WindowFunctionDefinition> {
    let WindowFunctionDefinition::AggregateUDF(function) = &call.fun else { return None };
    let frame = &call.params.window_frame;
    let is_finite = !frame.start_bound.is_unbounded() && !frame.end_bound.is_unbounded();
    let has_doubles = input_of(call, columns) == Some(DataType::Float64);
    let function: AggregateUDF = match function.name() {
        "min" | "max" => return None,
        _ if is_exact_total(call, columns) => return None,
        name @ ("sum" | "avg") if has_reach && has_doubles && !call.params.distinct => {
            MovingSum::new(name == "avg").into()
        }
        name if has_reach || call.params.distinct || (is_finite && is_recomputed(name)) => {
            Reproducible(Arc::clone(function)).into()
        }
        _ => return None,
    };
    Some(WindowFunctionDefinition::AggregateUDF(Arc::new(function)))
}

/// Like [`replacement`], for a shard that must compute what nodes of cluster version 10 do.
pub(super) fn in_filtered_shard(
    call: &WindowFunction,
    columns: &DFSchema,
) -> Option<WindowFunctionDefinition> {
    if is_nested_extreme(call, columns) {
        return Some(if call.fun.name() == "min" { min_udaf() } else { max_udaf() }.into());
    }
    replacement(call, columns, runs_backwards(call)).filter(|_| !call.params.distinct)
}

/// Returns true for a count, and for a sum or mean that is not rounded on the way.
pub(super) fn is_exact_total(call: &WindowFunction, columns: &DFSchema) -> bool {
    match call.fun.name() {
        "count" => !call.params.distinct || call.params.args.len() == 1,
        "sum" | "avg" => input_of(call, columns).as_ref().and_then(whole_digits).is_some(),
        _ => false,
    }
}

/// Returns true if the accumulator of a call, after any [`replacement`], grows with its frame.
pub(super) fn keeps_values(call: &WindowFunction, columns: &DFSchema) -> bool {
    let WindowFunctionDefinition::AggregateUDF(function) = &call.fun else { return false };
    let name = function.name();
    let slides = !call.params.window_frame.start_bound.is_unbounded();
    if matches!(name, "min" | "max") {
        return slides && is_nested_extreme(call, columns);
    }
    let is_small = MovingSum::is_named(name) || is_exact_total(call, columns);
    !is_small && (slides || call.params.distinct || COLLECTED.contains(&name))
}

/// Returns true if cluster version 10 can give other rows for a whole partition. It takes distinct
/// values in the order of a hash table, and cannot compare nested arrays.
pub(super) fn is_revised(call: &WindowFunction, columns: &DFSchema) -> bool {
    let may_differ = call.params.distinct || runs_backwards(call);
    (keeps_values(call, columns) && may_differ) || is_nested_extreme(call, columns)
}

/// Returns true for a statistic that a query computes from the end of the partition. Cluster
/// version 10 computes it from the start of each frame.
fn runs_backwards(call: &WindowFunction) -> bool {
    let frame = &call.params.window_frame;
    is_recomputed(call.fun.name())
        && !frame.start_bound.is_unbounded()
        && frame.end_bound.is_unbounded()
}

fn is_nested_extreme(call: &WindowFunction, columns: &DFSchema) -> bool {
    matches!(call.fun.name(), "min" | "max")
        && input_of(call, columns).is_some_and(|input| has_nested_items(&input))
}

fn input_of(call: &WindowFunction, columns: &DFSchema) -> Option<DataType> {
    call.params.args.first()?.get_type(columns).ok()
}
