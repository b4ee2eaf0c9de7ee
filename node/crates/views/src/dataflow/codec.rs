//! Encodes rows as byte strings that sort like the rows, in Arrow's row format.
//!
//! A row is the concatenation of its columns, and no encoded value is a prefix of another. The rows
//! that share their leading columns therefore share a prefix.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::error::ArrowError;
use arrow::row::{RowConverter, Rows, SortField};

use super::added_columns::{AddedColumn, Tail};
use super::changes::{Changes, conform};

/// The index of a column, and its order.
pub type SortKey = (usize, SortOptions);

/// Returns ascending keys for these columns.
pub(super) fn ascending(columns: impl IntoIterator<Item = usize>) -> Vec<SortKey> {
    let options = SortOptions { descending: false, nulls_first: false };
    columns.into_iter().map(|column| (column, options)).collect()
}

/// Encodes some columns of a schema.
#[derive(Debug)]
pub(super) struct KeyCodec {
    pub keys: Vec<SortKey>,
    converter: RowConverter,
    /// The last of the keys, if those are the added columns of a table.
    pub tail: Tail,
}

/// Encodes and decodes whole rows.
#[derive(Debug)]
pub(super) struct RowCodec {
    pub schema: SchemaRef,
    pub all: KeyCodec,
}

/// Encoded rows.
pub(super) enum EncodedRows {
    /// Arrow cannot represent rows without columns.
    Empty,
    Whole(Rows),
    /// See [`Tail::shorten`].
    Shortened(Vec<Vec<u8>>),
}

/// Changes in which each row occurs once and has a weight, in the order of a codec.
pub(super) struct SortedChanges {
    pub changes: Changes,
    encoded: EncodedRows,
    /// For each row of `changes`, its index in `encoded`, which has the rows before sorting.
    indexes: Vec<u32>,
}

impl KeyCodec {
    pub fn new(schema: &SchemaRef, keys: Vec<SortKey>) -> Result<KeyCodec, ArrowError> {
        let field = |(column, options): &SortKey| {
            SortField::new_with_options(schema.field(*column).data_type().clone(), *options)
        };
        let converter = RowConverter::new(keys.iter().map(field).collect())?;
        Ok(KeyCodec { keys, converter, tail: Tail::default() })
    }

    pub fn encode(&self, rows: &RecordBatch) -> Result<EncodedRows, ArrowError> {
        let columns = self.keys.iter().map(|(column, _)| Arc::clone(rows.column(*column)));
        self.encode_columns(&columns.collect::<Vec<_>>())
    }

    /// Encodes one array for each key.
    pub fn encode_columns(&self, columns: &[ArrayRef]) -> Result<EncodedRows, ArrowError> {
        if columns.is_empty() {
            return Ok(EncodedRows::Empty);
        }
        let rows = self.converter.convert_columns(columns)?;
        if self.tail.width() == 0 {
            return Ok(EncodedRows::Whole(rows));
        }
        self.tail.shorten(&rows, columns).map(EncodedRows::Shortened)
    }

    /// Returns one array for each key. The codec must have no tail.
    pub fn decode<'a>(
        &self,
        rows: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Vec<ArrayRef>, ArrowError> {
        let rows = Vec::from_iter(rows);
        let parser = self.converter.parser();
        self.converter.convert_rows(rows.iter().map(|row| parser.parse(row)))
    }
}

impl RowCodec {
    /// Creates a codec that sorts by `leading`, and then by the other columns.
    pub fn new(schema: &SchemaRef, leading: &[SortKey]) -> Result<RowCodec, ArrowError> {
        let is_other = |column: &usize| leading.iter().all(|(key, _)| key != column);
        let others = ascending((0..schema.fields().len()).filter(is_other));
        let all = KeyCodec::new(schema, [leading, &others].concat())?;
        Ok(RowCodec { schema: Arc::clone(schema), all })
    }

    /// Moves added columns to the tail, unless they are among the `leading` first keys.
    pub fn store_as_added(
        &mut self,
        leading: usize,
        added: &[AddedColumn],
    ) -> Result<(), ArrowError> {
        let is_leading = |column| self.all.keys[..leading].iter().any(|(key, _)| *key == column);
        let moved = Vec::from_iter(added.iter().filter(|it| !is_leading(it.column)));
        let mut keys = self.all.keys.clone();
        keys.retain(|(key, _)| moved.iter().all(|it| it.column != *key));
        keys.extend(ascending(moved.iter().map(|it| it.column)));
        self.all = KeyCodec { tail: Tail::new(&moved)?, ..KeyCodec::new(&self.schema, keys)? };
        Ok(())
    }

    pub fn decode<'a>(
        &self,
        rows: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<RecordBatch, ArrowError> {
        let rows: Vec<&[u8]> = rows.into_iter().collect();
        if rows.is_empty() {
            return Ok(RecordBatch::new_empty(Arc::clone(&self.schema)));
        }
        let KeyCodec { converter, tail, .. } = &self.all;
        let parser = converter.parser();
        let decoded = if tail.width() == 0 {
            converter.convert_rows(rows.iter().map(|row| parser.parse(row)))?
        } else {
            let whole = rows.iter().map(|row| tail.complete(row)).collect::<Result<Vec<_>, _>>()?;
            converter.convert_rows(whole.iter().map(|row| parser.parse(row)))?
        };

        // The columns were encoded in sort order. Put them back in that of the schema.
        let mut columns = vec![None; self.schema.fields().len()];
        for ((column, _), values) in self.all.keys.iter().zip(decoded) {
            columns[*column] = Some(values);
        }
        conform(&self.schema, columns.into_iter().flatten().collect(), rows.len())
    }

    /// Returns the index, the type and the order of each column, as they are encoded.
    pub fn columns(&self) -> impl Iterator<Item = (usize, &DataType, SortOptions)> {
        let keys = self.all.keys.iter();
        keys.map(|&(column, options)| (column, self.schema.field(column).data_type(), options))
    }

    /// Sorts changes, adds the weights of equal rows, and drops the rows whose weights cancel.
    pub fn consolidate(&self, changes: &Changes) -> Result<SortedChanges, ArrowError> {
        // Sort by the encoding, which makes equal rows adjacent.
        let encoded = self.all.encode(&changes.rows)?;
        let mut order: Vec<(&[u8], u32)> =
            (0..changes.len()).map(|row| (encoded.get(row), row as u32)).collect();
        order.sort_unstable();

        // Keep the first of each run of equal rows, with the sum of their weights.
        let mut indexes = Vec::new();
        let mut weights = Vec::new();
        for equal in order.chunk_by(|one, other| one.0 == other.0) {
            let weight: i64 = equal.iter().map(|(_, row)| changes.weights[*row as usize]).sum();
            if weight != 0 {
                indexes.push(equal[0].1);
                weights.push(weight);
            }
        }
        let changes = Changes { weights, ..changes.take(&indexes)? };
        Ok(SortedChanges { changes, encoded, indexes })
    }
}

impl EncodedRows {
    pub fn get(&self, row: usize) -> &[u8] {
        match self {
            EncodedRows::Empty => &[],
            EncodedRows::Whole(rows) => rows.row(row).data(),
            EncodedRows::Shortened(rows) => &rows[row],
        }
    }

    /// Splits the first `count` rows into runs of equal ones.
    pub fn runs(&self, count: usize) -> Vec<Range<usize>> {
        let mut runs: Vec<Range<usize>> = Vec::new();
        for row in 0..count {
            match runs.last_mut() {
                Some(run) if self.get(run.start) == self.get(row) => run.end += 1,
                Some(_) | None => runs.push(row..row + 1),
            }
        }
        runs
    }
}

impl SortedChanges {
    /// Returns the encoding of a row of `changes`.
    pub fn bytes(&self, row: usize) -> &[u8] {
        self.encoded.get(self.indexes[row] as usize)
    }
}
