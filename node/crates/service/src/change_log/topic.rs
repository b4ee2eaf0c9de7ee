//! Presents the changes in a log as the records of a Kafka topic.
//!
//! A record has the offset of its change. Marks, snapshots and hidden rows leave gaps.

use std::sync::Arc;

use alluvium_connectors::kafka::Record;
use alluvium_formats::print::{Format, to_text};
use alluvium_query::SqlError;
use alluvium_query::change_records::Records;
use alluvium_views::dataflow::Changes;
use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Field, Schema};
use bytes::Bytes;

use super::LoggedView;
use crate::client::ClientContext;
use crate::node::Node;
use crate::view::changes::{CHANGE, REMOVE, UPSERT};

/// The field with the number of equal rows that a record adds or removes.
const COPIES: &str = "_copies";

/// The value of the record with which a log begins again.
const TRUNCATE: &[u8] = br#"{"_change":"truncate"}"#;

/// Returns the records that a client may see among some events of a log's stream.
///
/// # Errors
/// Fails if the client may not read the view.
pub async fn records(
    node: &Node,
    by: &ClientContext,
    stream: &str,
    events: &RecordBatch,
) -> Result<Vec<Record>, SqlError> {
    // Rows with former columns are left out, because a truncation follows them. A catalog that is
    // behind must not make new columns look like former ones.
    let logged = Records::new(events)?;
    let mut view = LoggedView::of_stream(node, stream)?;
    if logged.layouts.values().iter().any(|layout| *layout != view.codec.layout()) {
        node.meta.catch_up().await.map_err(SqlError::unavailable)?;
        view = LoggedView::of_stream(node, stream)?;
    }
    let is_current = |index| logged.layouts.value(index) == view.codec.layout();
    let indexes =
        Vec::from_iter(logged.indexes().filter(|&it| logged.is_change(it) && is_current(it)));
    let changes = view.codec.decode(&logged.rows(&indexes))?;
    let is_visible = match node.visible_rows(by, &view.name).await?.filter {
        Some(filter) => filter.passes(&changes.rows).await?,
        None => BooleanArray::from(vec![true; indexes.len()]),
    };

    let record = |index, value| Record {
        offset: logged.offsets.value(index),
        timestamp: Some(logged.times.value(index).div_euclid(1_000)),
        value: Some(value),
        ..Record::default()
    };
    let text = json_lines(&changes)?;
    let mut records = Vec::new();
    for ((index, line), is_visible) in
        indexes.into_iter().zip(text.split(|it| *it == b'\n')).zip(&is_visible)
    {
        if is_visible == Some(true) {
            records.push(record(index, text.slice_ref(line)));
        }
    }
    for index in logged.indexes().filter(|index| logged.is_mark(*index)) {
        if logged.step(index)?.mark.generation.is_none() && logged.offsets.value(index) != 0 {
            records.push(record(index, Bytes::from_static(TRUNCATE)));
        }
    }
    records.sort_by_key(|record| record.offset);
    Ok(records)
}

fn json_lines(changes: &Changes) -> Result<Bytes, SqlError> {
    let weights = changes.weights.iter();
    let kinds = weights.clone().map(|weight| if *weight < 0 { REMOVE } else { UPSERT });
    let mut columns: Vec<ArrayRef> = vec![
        Arc::new(StringArray::from_iter_values(kinds)),
        Arc::new(Int64Array::from_iter_values(weights.map(|weight| weight.abs()))),
    ];
    columns.extend_from_slice(changes.rows.columns());
    let added =
        [Field::new(CHANGE, DataType::Utf8, false), Field::new(COPIES, DataType::Int64, false)];
    let fields = [&added.map(Arc::new)[..], changes.rows.schema_ref().fields()].concat();

    let rows = RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?;
    let text = to_text(Format::NdJson, &rows.schema(), &[rows]);
    Ok(text.map_err(|error| SqlError::internal(error.to_string()))?.into())
}
