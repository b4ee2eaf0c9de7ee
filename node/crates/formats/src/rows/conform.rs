//! Matches the columns of an Arrow batch to a stream's schema by name, order and type.

use alluvium_core::schema::{Column, StreamSchema, UnknownFields};
use arrow::array::{Array, ArrayRef, RecordBatch, new_null_array};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Fields, SchemaRef};
use arrow::record_batch::RecordBatchOptions;

use super::bad_row::is_positions;
use super::cast::cast_column;
use super::error::nearest;
use super::names::{Match, Names};
use super::value_error::{ValueError, ValueErrorKind};
use super::{BATCH_EVENTS_MAX, InvalidRows, UNPACKED_BYTES_MAX};
use crate::columns::log_type;

/// Converts a batch to the log schema. [`Names`] matches the columns. Missing ones are filled with
/// nulls, and unknown ones are rejected unless the stream ignores them.
///
/// A value that its column cannot represent exactly is rejected, with two exceptions that
/// PostgreSQL also makes: float columns take the nearest float, and times lose their
/// sub-microsecond digits.
pub fn conform(
    log: &SchemaRef,
    schema: &StreamSchema,
    batch: RecordBatch,
) -> Result<RecordBatch, InvalidRows> {
    let row_count = batch.num_rows();
    check_size(log, row_count)?;
    let (columns, sent) = (schema.columns(), batch.schema_ref().fields());
    let converted = Matched::new(&Names::of(schema), columns, sent).and_then(|matched| {
        if schema.input().unknown_fields != UnknownFields::Ignore {
            matched.refuse_unknown(columns, sent)?;
        }
        cast_matched(columns, &matched.sources, batch.columns(), row_count, None)
    });
    let columns = converted.map_err(|error| error.into_invalid(false))?;
    let options = RecordBatchOptions::new().with_row_count(Some(row_count));
    RecordBatch::try_new_with_options(SchemaRef::clone(log), columns, &options)
        .map_err(|error| InvalidRows::malformed(error.to_string()))
}

/// Checks that `row_count` rows fit in one batch.
pub(super) fn check_size(log: &SchemaRef, row_count: usize) -> Result<(), InvalidRows> {
    if BATCH_EVENTS_MAX < row_count {
        return Err(InvalidRows::TooManyEvents { count: row_count });
    }
    // Omitted columns take as much memory as the others once they are filled with nulls.
    let bytes = row_count as u64 * row_bytes_min(log) as u64;
    if UNPACKED_BYTES_MAX as u64 <= bytes {
        return Err(InvalidRows::TooManyUnpackedBytes { bytes });
    }
    Ok(())
}

/// Returns the minimum size of a row in the log schema, at least 1 byte.
pub(super) fn row_bytes_min(log: &SchemaRef) -> usize {
    let width = |data_type: &DataType| data_type.primitive_width().unwrap_or(4);
    log.fields().iter().map(|field| width(field.data_type())).sum::<usize>().max(1)
}

/// Converts the fields of a struct whose null mask is `parents`.
pub(super) fn conform_columns(
    columns: &[Column],
    sent: &Fields,
    arrays: &[ArrayRef],
    row_count: usize,
    parents: Option<&NullBuffer>,
) -> Result<Vec<ArrayRef>, Box<ValueError>> {
    let matched = Matched::new(&Names::new(columns.iter(), &[]), columns, sent)?;
    matched.refuse_unknown(columns, sent)?;
    cast_matched(columns, &matched.sources, arrays, row_count, parents)
}

/// Converts the array that `sources` names for each column.
pub(super) fn cast_matched(
    columns: &[Column],
    sources: &[Option<usize>],
    arrays: &[ArrayRef],
    row_count: usize,
    parents: Option<&NullBuffer>,
) -> Result<Vec<ArrayRef>, Box<ValueError>> {
    let mut fitted = Vec::with_capacity(columns.len());
    for (column, &index) in columns.iter().zip(sources) {
        let Some(index) = index else {
            if !column.nullable {
                return Err(ValueError::new(0, ValueErrorKind::Missing).inside(&column.name));
            }
            fitted.push(new_null_array(&log_type(&column.column_type), row_count));
            continue;
        };
        let array = cast_column(&arrays[index], column)
            .and_then(|array| check_nulls(column, array, parents))
            .map_err(|error| error.inside(&column.name))?;
        fitted.push(array);
    }
    Ok(fitted)
}

/// The assignment of the fields that were sent to columns.
pub(super) struct Matched {
    /// For each column, the index of its field.
    pub sources: Vec<Option<usize>>,
    /// The indices of the fields that have no column.
    pub unknown: Vec<usize>,
}

impl Matched {
    /// Matches fields to the `columns` that `names` indexes.
    pub fn new(
        names: &Names,
        columns: &[Column],
        sent: &Fields,
    ) -> Result<Matched, Box<ValueError>> {
        let mut matched = Matched { sources: vec![None; columns.len()], unknown: Vec::new() };
        for (index, field) in sent.iter().enumerate().filter(|(_, field)| !is_positions(field)) {
            match names.find(field.name()) {
                Match::Column(number) if matched.sources[number].is_some() => {
                    let twice = ValueError::new(0, ValueErrorKind::Twice);
                    return Err(twice.inside(&columns[number].name));
                }
                Match::Column(number) => matched.sources[number] = Some(index),
                Match::Dropped => {}
                Match::Unknown => matched.unknown.push(index),
            }
        }
        Ok(matched)
    }

    /// Fails if a field has no column.
    pub fn refuse_unknown(&self, columns: &[Column], sent: &Fields) -> Result<(), Box<ValueError>> {
        let first = self.unknown.first();
        first.map_or(Ok(()), |&index| Err(unknown(sent[index].name(), columns.iter())))
    }
}

/// Returns the error for a name that matches none of `columns`.
pub(super) fn unknown<'a>(
    name: &str,
    columns: impl Iterator<Item = &'a Column>,
) -> Box<ValueError> {
    let nearest = nearest(name, columns.map(|column| column.name.as_str()));
    ValueError::new(0, ValueErrorKind::Unknown { nearest }).inside(name)
}

/// Rejects nulls in a NOT NULL column, except in rows where the enclosing struct is null.
fn check_nulls(
    column: &Column,
    array: ArrayRef,
    parents: Option<&NullBuffer>,
) -> Result<ArrayRef, Box<ValueError>> {
    if column.nullable || array.null_count() == 0 {
        return Ok(array);
    }
    let is_violation =
        |&row: &usize| array.is_null(row) && parents.is_none_or(|parents| parents.is_valid(row));
    match (0..array.len()).find(is_violation) {
        Some(row) => Err(ValueError::new(row, ValueErrorKind::Null)),
        None => Ok(array),
    }
}
