//! Plans the rows of a table so that they go on with stored rows which lack its last columns.
//!
//! A copy keeps the columns with which it was built in their places, and stores later ones as
//! [added](AddedColumn). Nodes can differ in that. The fingerprint of the stored state tells.
//! They still read each other's copies, because those have the same rows in the same order.

use std::ops::Range;

use alluvium_core::stream::Stream;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_formats::layout::Layout;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::AddedColumn;
use alluvium_views::fingerprint::hash;

use super::builder::unstorable;
use super::text_fingerprint;

/// Adapts the plan of a table to the state whose progress has the fingerprint `stored`. Changes
/// nothing unless that state was built with only some leading columns of the table.
pub(super) fn adapt(
    plan: DataflowPlan,
    table: &Stream,
    stored: u64,
) -> Result<DataflowPlan, SqlError> {
    if stored == plan.text_fingerprint {
        return Ok(plan);
    }

    // Find the number of columns with which the state was built.
    let is_stored =
        |built: &usize| text_fingerprint::of_growing_table(table, *built).contains(&stored);
    built_with(plan, table, former_widths(table).find(is_stored))
}

/// Stores the columns after the first `built` as added ones.
pub(super) fn built_with(
    mut plan: DataflowPlan,
    table: &Stream,
    built: Option<usize>,
) -> Result<DataflowPlan, SqlError> {
    let Some(built) = built else { return Ok(plan) };
    let schema = &table.definition.schema;
    let width = schema.own_columns().len();
    let texts = text_fingerprint::of_growing_table(table, built);
    let layout = Layout::new(schema);
    let mut added = Vec::new();
    for column in built..width {
        let data_type = plan.graph.output.schema().field(column).data_type();
        added.push(AddedColumn { column, missing: layout.values(column, None, 1, data_type)? });
    }
    plan.graph.store_as_added(&added).map_err(unstorable)?;
    plan.fingerprint = hash(&format!("{}|built with {built}", plan.fingerprint));
    plan.text_fingerprint = texts[width - built];
    plan.narrower = texts.into_iter().zip(built..width).collect();
    Ok(plan)
}

/// Returns the numbers of leading columns that may once have been all columns of a table.
fn former_widths(table: &Stream) -> Range<usize> {
    let schema = &table.definition.schema;
    let width = schema.own_columns().len();
    schema.first_added_column().unwrap_or(width)..width
}
