//! Rows with weights: the values that flow between operators.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, UInt32Array};
use arrow::compute::{CastOptions, cast_with_options, concat_batches, take, take_record_batch};
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::error::ArrowError;

/// Insertions and retractions. A row may occur several times; only the sum of its weights counts.
#[derive(Clone, Debug)]
pub struct Changes {
    /// The rows.
    pub rows: RecordBatch,
    /// For each row, the number of copies that it gains.
    pub weights: Vec<i64>,
}

impl Changes {
    /// Returns the rows whose weights have the sign of `sign`, once for each copy. One change can
    /// stand for any number of copies, so they come in batches.
    pub fn copies(
        &self,
        sign: i64,
    ) -> impl Iterator<Item = Result<RecordBatch, ArrowError>> + use<> {
        const BATCH_ROWS: usize = 8_192;
        let rows = self.rows.clone();
        let weighted = (0_u32..).zip(self.weights.clone());
        let mut copies =
            weighted.flat_map(move |(row, weight)| (0..sign * weight).map(move |_| row));
        std::iter::from_fn(move || {
            let indexes = UInt32Array::from(Vec::from_iter(copies.by_ref().take(BATCH_ROWS)));
            (!indexes.is_empty()).then(|| take_record_batch(&rows, &indexes))
        })
    }

    /// Returns the changes of some columns, in the representation that `schema` gives them.
    ///
    /// # Errors
    /// Fails if a column is missing or cannot be converted.
    pub fn project(self, columns: &[usize], schema: &SchemaRef) -> Result<Changes, ArrowError> {
        Changes::of(schema, self.rows.project(columns)?.columns().to_vec(), self.weights)
    }

    pub(super) fn none(schema: &SchemaRef) -> Changes {
        Changes { rows: RecordBatch::new_empty(Arc::clone(schema)), weights: Vec::new() }
    }

    /// Inserts each row once.
    pub(super) fn inserting(schema: &SchemaRef, rows: &RecordBatch) -> Result<Changes, ArrowError> {
        Changes::of(schema, rows.columns().to_vec(), vec![1; rows.num_rows()])
    }

    pub(super) fn of(
        schema: &SchemaRef,
        columns: Vec<ArrayRef>,
        weights: Vec<i64>,
    ) -> Result<Changes, ArrowError> {
        Ok(Changes { rows: conform(schema, columns, weights.len())?, weights })
    }

    /// Returns the changes of all parts, in their order.
    ///
    /// # Errors
    /// Fails if a part has other columns than `schema`.
    pub fn concat(schema: &SchemaRef, mut parts: Vec<Changes>) -> Result<Changes, ArrowError> {
        parts.retain(|part| !part.is_empty());
        if parts.len() <= 1 {
            return Ok(parts.pop().unwrap_or_else(|| Changes::none(schema)));
        }
        let rows = concat_batches(schema, parts.iter().map(|part| &part.rows))?;
        Ok(Changes { rows, weights: parts.into_iter().flat_map(|part| part.weights).collect() })
    }

    pub(super) fn len(&self) -> usize {
        self.weights.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.weights.is_empty()
    }

    /// Returns the changes at these indexes.
    pub(super) fn take(&self, indexes: &[u32]) -> Result<Changes, ArrowError> {
        let weights = indexes.iter().map(|index| self.weights[*index as usize]).collect();
        Changes::of(self.rows.schema_ref(), take_all(self.rows.columns(), indexes)?, weights)
    }
}

/// Returns the values at these indexes of each column.
pub(super) fn take_all(columns: &[ArrayRef], indexes: &[u32]) -> Result<Vec<ArrayRef>, ArrowError> {
    let indexes = UInt32Array::from(indexes.to_vec());
    columns.iter().map(|column| take(column, &indexes, None)).collect()
}

/// Builds a batch, and converts the columns that have another representation than `schema` says.
///
/// # Errors
/// Fails if a column cannot be converted.
pub fn conform(
    schema: &SchemaRef,
    mut columns: Vec<ArrayRef>,
    rows: usize,
) -> Result<RecordBatch, ArrowError> {
    for (column, field) in columns.iter_mut().zip(schema.fields()) {
        if column.data_type() != field.data_type() {
            let strict = CastOptions { safe: false, ..CastOptions::default() };
            *column = cast_with_options(column, field.data_type(), &strict)?;
        }
    }
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)
}

/// Returns a schema of these fields in which every column is nullable.
pub fn nullable<'a>(fields: impl IntoIterator<Item = &'a Arc<Field>>) -> SchemaRef {
    let fields = fields.into_iter().map(|field| Field::clone(field).with_nullable(true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}
