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
    mut plan: DataflowPlan,
    table: &Stream,
    stored: u64,
) -> Result<DataflowPlan, SqlError> {
    let schema = &table.definition.schema;
    let width = schema.own_columns().len();
    if stored == plan.text_fingerprint {
        return Ok(plan);
    }

    // Find the number of columns with which the state was built.
    let mut candidates =
        former_widths(table).map(|built| (built, text_fingerprint::of_growing_table(table, built)));
    let Some((built, texts)) = candidates.find(|(_, texts)| texts.contains(&stored)) else {
        return Ok(plan);
    };

    // Store the others as added columns.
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
    let stored = &schema.stored_columns()[..schema.own_columns().len()];
    // The stored name of an added column has the version that added it, after a `#`.
    let first_added = stored.iter().position(|column| column.name.contains('#'));
    first_added.unwrap_or(stored.len())..stored.len()
}
