//! Rows that are set aside instead of refusing their batch, and their positions.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array as _, AsArray as _, RecordBatch, UInt64Array};
use arrow::datatypes::{DataType, Field, Schema, UInt64Type};

use super::InvalidRows;

/// The field metadata key that marks a column of positions. Its value names the source.
const POSITIONS_KEY: &str = "alluvium.positions_in";

/// A row that does not fit its stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadRow {
    /// The 1-based number of the line or row in its source.
    pub position: u64,
    /// The column at fault, or the path to a value inside it.
    pub column: Option<String>,
    /// A description of the problem.
    pub reason: String,
    /// The row as it was sent. A row of a binary format is rendered as JSON.
    pub row: String,
}

impl BadRow {
    /// Describes the row that caused `error`.
    pub fn new(position: u64, error: &InvalidRows, row: impl Into<String>) -> BadRow {
        let column = error.column().map(str::to_owned);
        BadRow { position, column, reason: error.reason() + error.remedy(), row: row.into() }
    }

    /// Returns the size of the row's texts.
    pub(super) fn byte_count(&self) -> usize {
        self.column.as_ref().map_or(0, String::len) + self.reason.len() + self.row.len()
    }
}

/// Adds a column with the position of each row in `source`. The column is never stored: a node
/// uses it for the rows that it finds bad.
///
/// # Panics
/// If there is not one position for each row.
#[must_use]
pub fn with_positions(batch: RecordBatch, source: &str, positions: Vec<u64>) -> RecordBatch {
    let mark = HashMap::from([(POSITIONS_KEY.to_owned(), source.to_owned())]);
    let field = Field::new("_position", DataType::UInt64, false).with_metadata(mark);
    let (schema, mut columns, _) = batch.into_parts();
    let fields: Vec<_> = schema.fields().iter().cloned().chain([Arc::new(field)]).collect();
    columns.push(Arc::new(UInt64Array::from(positions)));
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).expect("one position for each row")
}

/// Returns true for the field that [`with_positions`] adds.
pub(super) fn is_positions(field: &Field) -> bool {
    *field.data_type() == DataType::UInt64 && field.metadata().contains_key(POSITIONS_KEY)
}

/// Returns the source and the positions that [`with_positions`] added to a batch.
pub(super) fn positions_of(batch: &RecordBatch) -> Option<(&str, &[u64])> {
    let mut columns = batch.schema_ref().fields().iter().zip(batch.columns());
    let (field, positions) =
        columns.find(|(field, it)| is_positions(field) && !it.is_nullable())?;
    Some((&field.metadata()[POSITIONS_KEY], positions.as_primitive::<UInt64Type>().values()))
}
