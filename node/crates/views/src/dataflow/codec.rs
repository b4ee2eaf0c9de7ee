//! Encodes rows as byte strings that sort like the rows, in Arrow's row format.
//!
//! A row is the concatenation of its columns, and no encoded value is a prefix of another. The rows
//! that share their leading columns therefore share a prefix.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::SortOptions;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, Rows, SortField};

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
}

/// Encodes and decodes whole rows.
#[derive(Debug)]
pub(super) struct RowCodec {
    pub schema: SchemaRef,
    pub all: KeyCodec,
}

/// Encoded rows. Arrow cannot represent rows without columns.
pub(super) struct EncodedRows(Option<Rows>);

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
        Ok(KeyCodec { converter: RowConverter::new(keys.iter().map(field).collect())?, keys })
    }

    pub fn encode(&self, rows: &RecordBatch) -> Result<EncodedRows, ArrowError> {
        let columns = self.keys.iter().map(|(column, _)| Arc::clone(rows.column(*column)));
        self.encode_columns(&columns.collect::<Vec<_>>())
    }

    /// Encodes one array for each key.
    pub fn encode_columns(&self, columns: &[ArrayRef]) -> Result<EncodedRows, ArrowError> {
        let rows = (!columns.is_empty()).then(|| self.converter.convert_columns(columns));
        Ok(EncodedRows(rows.transpose()?))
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

    pub fn decode<'a>(
        &self,
        rows: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<RecordBatch, ArrowError> {
        let rows: Vec<&[u8]> = rows.into_iter().collect();
        if rows.is_empty() {
            return Ok(RecordBatch::new_empty(Arc::clone(&self.schema)));
        }
        let parser = self.all.converter.parser();
        let decoded = self.all.converter.convert_rows(rows.iter().map(|row| parser.parse(row)))?;

        // The columns were encoded in sort order. Put them back in that of the schema.
        let mut columns = vec![None; self.schema.fields().len()];
        for ((column, _), values) in self.all.keys.iter().zip(decoded) {
            columns[*column] = Some(values);
        }
        conform(&self.schema, columns.into_iter().flatten().collect(), rows.len())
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
        self.0.as_ref().map_or(&[], |rows| rows.row(row).data())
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
