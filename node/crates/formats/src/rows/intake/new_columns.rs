//! Proposes columns for the unknown fields of a batch.
//!
//! A column's type has to take the values of later batches too, so it is the widest of its kind,
//! and a string is never taken for a time or a number.

use alluvium_core::meta::NAME_BYTES_MAX;
use alluvium_core::schema::{COLUMNS_MAX, Column, ColumnType, StreamSchema, UnknownFields};
use arrow::array::{Array as _, RecordBatch};

use crate::columns::column_type_of_field;
use crate::names::column_name;
use crate::rows::bad_row::is_positions;
use crate::rows::json::cut;
use crate::rows::json::parts::members;
use crate::rows::{Datum, Match, Names};

/// Returns the columns to add for JSON objects, as far as the stream's policy allows. Rows that are
/// not valid JSON are skipped.
#[must_use]
pub fn new_columns_of_json(schema: &StreamSchema, bytes: &[u8]) -> Vec<Column> {
    let mut proposal = Proposal::new(schema);
    let texts = cut(bytes).unwrap_or_default().into_iter().flat_map(std::str::from_utf8);
    for (name, value) in texts.flat_map(members).flatten() {
        if let Some(column_type) = type_of_json(value) {
            proposal.add(&name, column_type);
        }
    }
    proposal.columns
}

/// Like [`new_columns_of_json`], for typed records.
#[must_use]
pub fn new_columns_of_datums(schema: &StreamSchema, rows: &[Datum]) -> Vec<Column> {
    let mut proposal = Proposal::new(schema);
    for row in rows {
        let text = row.to_string();
        let fields = if let Datum::Record(fields) = row { fields.as_slice() } else { &[] };
        for (index, (name, value)) in members(text.trim_ascii()).into_iter().flatten().enumerate() {
            // The JSON of a float that is not finite is a string.
            if let Some((_, Datum::Real(_) | Datum::Double(_))) = fields.get(index) {
                proposal.add(&name, ColumnType::Double);
            } else if let Some(column_type) = type_of_json(value) {
                proposal.add(&name, column_type);
            }
        }
    }
    proposal.columns
}

/// Like [`new_columns_of_json`], for Arrow columns.
#[must_use]
pub fn new_columns_of_batch(schema: &StreamSchema, batch: &RecordBatch) -> Vec<Column> {
    let mut proposal = Proposal::new(schema);
    for (field, values) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        let has_values = values.logical_null_count() < values.len() && !is_positions(field);
        let column_type = match column_type_of_field(field).filter(|_| has_values) {
            None => continue,
            Some(ColumnType::SmallInt | ColumnType::Integer) => ColumnType::BigInt,
            Some(ColumnType::Real) => ColumnType::Double,
            Some(other) => other,
        };
        proposal.add(field.name(), column_type);
    }
    proposal.columns
}

struct Proposal {
    names: Names,
    /// The number of columns that may be added.
    room: usize,
    columns: Vec<Column>,
}

impl Proposal {
    fn new(schema: &StreamSchema) -> Proposal {
        let columns_max = match schema.input().unknown_fields {
            UnknownFields::Add { columns_max } => COLUMNS_MAX.min(columns_max as usize),
            UnknownFields::Refuse | UnknownFields::Ignore | UnknownFields::Keep { .. } => 0,
        };
        let room = columns_max.saturating_sub(schema.columns().len());
        Proposal { names: Names::of(schema), room, columns: Vec::new() }
    }

    fn add(&mut self, field: &str, column_type: ColumnType) {
        if self.room == 0 || self.names.find(field) != Match::Unknown {
            return;
        }
        let name = column_name(field);
        if let Some(column) = self.columns.iter_mut().find(|column| column.name == name) {
            column.column_type = common_type(&column.column_type, column_type);
        } else if self.columns.len() < self.room && name.len() <= NAME_BYTES_MAX {
            self.columns.push(Column::new(name, column_type, true));
        }
    }
}

/// Returns the type that holds a JSON value without loss, or `None` for a null.
fn type_of_json(value: &str) -> Option<ColumnType> {
    Some(match value.as_bytes().first()? {
        b'n' => return None,
        b't' | b'f' => ColumnType::Boolean,
        b'"' => ColumnType::Text,
        _ if value.parse::<i64>().is_ok() => ColumnType::BigInt,
        _ if value.contains(['.', 'e', 'E']) && value.parse().is_ok_and(f64::is_finite) => {
            ColumnType::Double
        }
        _ => ColumnType::Json,
    })
}

fn common_type(known: &ColumnType, found: ColumnType) -> ColumnType {
    match (known, found) {
        (known, found) if *known == found => found,
        (ColumnType::BigInt, ColumnType::Double) | (ColumnType::Double, ColumnType::BigInt) => {
            ColumnType::Double
        }
        _ => ColumnType::Json,
    }
}
