//! Converts between the rows of a table and its events ([`alluvium_core::schema::table`]).

use std::collections::HashSet;
use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_formats::columns;
use alluvium_views::dataflow::conform;
use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, Rows, SortField};

use crate::scan::table::visible;
use crate::views::dataflow::tables::event_columns;

/// The values of the change columns in some events.
#[derive(Default)]
pub(crate) struct Marks {
    pub deletes: bool,
    pub replaces: Option<ArrayRef>,
    pub snapshot: Option<i64>,
}

pub(crate) fn log_schema(table: &Stream) -> SchemaRef {
    columns::log_schema(&table.definition.schema)
}

/// Returns events in the log schema. `rows` begin with the table's own columns.
pub(crate) fn marked(
    table: &Stream,
    rows: &[ArrayRef],
    marks: Marks,
) -> Result<RecordBatch, ArrowError> {
    let count = rows[0].len();
    let mut columns = rows[..event_columns(table).deleted].to_vec();
    columns.extend([
        Arc::new(BooleanArray::from(vec![marks.deletes.then_some(true); count])) as ArrayRef,
        marks.replaces.unwrap_or_else(|| new_null_array(&DataType::Int64, count)),
        Arc::new(Int64Array::from(vec![marks.snapshot; count])),
    ]);
    conform(&log_schema(table), columns, count)
}

/// Returns the events that delete the rows which `events` would write. They keep only the key.
pub(crate) fn deleting(table: &Stream, events: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let columns = events.columns().iter().enumerate().map(|(index, values)| {
        let is_key = table.definition.partition_by.contains(&index);
        if is_key { Arc::clone(values) } else { new_null_array(values.data_type(), values.len()) }
    });
    let replaces = Some(Arc::clone(events.column(event_columns(table).replaces)));
    marked(table, &columns.collect::<Vec<_>>(), Marks { deletes: true, replaces, snapshot: None })
}

/// Returns the table's own columns of some events, in the types that queries see.
pub(crate) fn own(table: &Stream, events: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let schema = visible(&columns::query_schema(&table.definition.schema));
    conform(&schema, events.columns()[..schema.fields().len()].to_vec(), events.num_rows())
}

/// The primary keys of some rows, in the types that queries see.
pub(crate) struct Keys {
    pub columns: Vec<ArrayRef>,
    encoded: Rows,
}

impl Keys {
    /// Finds the keys by the names of their columns.
    pub fn of(table: &Stream, rows: &RecordBatch) -> Result<Keys, ArrowError> {
        let columns = table.definition.partition_by.iter().map(|key| {
            let column = &table.definition.schema.columns()[*key];
            let data_type = columns::scan_type(&columns::log_type(&column.column_type));
            cast(rows.column(rows.schema_ref().index_of(&column.name)?), &data_type)
        });
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        let fields = columns.iter().map(|values| SortField::new(values.data_type().clone()));
        Ok(Keys {
            encoded: RowConverter::new(fields.collect())?.convert_columns(&columns)?,
            columns,
        })
    }

    /// Returns bytes for each row that are equal only if the keys are.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.encoded.iter().map(|key| key.data())
    }

    /// Marks the first row of each key.
    pub fn firsts(&self) -> BooleanArray {
        let mut seen = HashSet::new();
        self.iter().map(|key| Some(seen.insert(key))).collect()
    }
}
