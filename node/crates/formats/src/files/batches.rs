//! Converts the record batches of Parquet and Arrow files to a stream's columns.

use std::sync::Arc;

use alluvium_core::schema::StreamSchema;
use arrow::array::{ArrayRef, RecordBatch, new_null_array};

use super::binary::{self, Batches};
use super::chunks::{ChunkRows, Decoder, Draft, Step};
use super::error::FileError;
use super::mapping::Mapping;
use super::options::ReadOptions;
use crate::columns::log_schema;
use crate::rows::{BadRow, Intake};

pub(super) struct BatchDecoder {
    path: String,
    batches: Batches,
    schema: StreamSchema,
    options: ReadOptions,
    rows_max: usize,
    /// The rows of the current batch that no chunk has taken.
    rest: Option<RecordBatch>,
    row_count: u64,
    mapping: Option<Mapping>,
}

impl BatchDecoder {
    pub fn new(
        path: String,
        batches: Batches,
        schema: &StreamSchema,
        options: &ReadOptions,
        rows_max: usize,
    ) -> BatchDecoder {
        let (schema, options) = (schema.clone(), options.clone());
        let (rest, mapping) = (None, None);
        BatchDecoder { path, batches, schema, options, rows_max, rest, row_count: 0, mapping }
    }

    fn convert(&mut self, batch: &RecordBatch, draft: &mut Draft) -> Result<RecordBatch, String> {
        let mapping = match &mut self.mapping {
            Some(mapping) => mapping,
            absent => {
                let fields = batch.schema_ref().fields();
                let names: Vec<&str> = fields.iter().map(|field| field.name().as_str()).collect();
                let is_index = |at: usize| {
                    binary::is_pandas_index(names[at]) && fields[at].data_type().is_integer()
                };
                absent.insert(Mapping::new(&names, is_index, &self.schema, &self.options)?)
            }
        };
        let known = match mapping.columns.is_empty() {
            true => None,
            false => Some(convert_known(mapping, batch)?),
        };
        let (known, bad_rows) = known.unzip();
        let bad_rows = bad_rows.unwrap_or_default();
        let mut is_good = vec![true; batch.num_rows()];
        for bad in &bad_rows {
            is_good[bad.position as usize - 1] = false;
        }
        draft.retract(bad_rows);
        if mapping.unknown.is_empty()
            && let Some(known) = known
        {
            return Ok(known);
        }
        let good = arrow::compute::filter_record_batch(batch, &is_good.into())
            .map_err(|error| error.to_string())?;
        let known = known.iter().flat_map(|known| {
            let names = known.schema_ref().fields().iter().map(|field| field.name());
            names.zip(known.columns().iter().cloned())
        });
        let unknown = mapping.unknown.iter().map(|(name, at)| (name, Arc::clone(good.column(*at))));
        nullable_batch(known.chain(unknown))
    }
}

/// Converts the columns that the stream has. Also returns the rows that do not fit.
fn convert_known(
    mapping: &Mapping,
    batch: &RecordBatch,
) -> Result<(RecordBatch, Vec<BadRow>), String> {
    // The node computes defaults, so the conversion must not expect to.
    let columns = mapping.columns.iter().map(|(column, _)| {
        let mut column = column.clone();
        column.options.computed = None;
        column
    });
    let schema = StreamSchema::new(columns.collect()).map_err(|error| error.to_string())?;
    let log = log_schema(&schema);
    let arrays = mapping.columns.iter().zip(log.fields()).map(|((column, source), field)| {
        let array = match source {
            Some(at) => binary::loosen(batch.schema_ref().field(*at), batch.column(*at), field)?,
            None => new_null_array(field.data_type(), batch.num_rows()),
        };
        Ok((&column.name, array))
    });
    let loosened = nullable_batch(arrays.collect::<Result<Vec<_>, String>>()?.into_iter())?;
    let sifted =
        Intake::new(&schema).keep_going().batch(loosened).map_err(|error| error.to_string())?;
    Ok((sifted.batch, sifted.bad))
}

fn nullable_batch<'a>(
    columns: impl Iterator<Item = (&'a String, ArrayRef)>,
) -> Result<RecordBatch, String> {
    RecordBatch::try_from_iter_with_nullable(columns.map(|(name, array)| (name, array, true)))
        .map_err(|error| error.to_string())
}

impl Decoder for BatchDecoder {
    fn gather(&mut self, draft: &mut Draft) -> Result<Step, FileError> {
        let Some(rest) = self.rest.as_ref().filter(|rest| rest.num_rows() != 0) else {
            self.rest = self.batches.next().transpose()?;
            return Ok(if self.rest.is_some() { Step::More } else { Step::End });
        };
        let count = rest.num_rows().min(self.rows_max) as u64;
        draft.positions.extend(self.row_count + 1..=self.row_count + count);
        self.row_count += count;
        Ok(Step::Full)
    }

    fn finish(&mut self, draft: &mut Draft) -> Result<ChunkRows, FileError> {
        let rest = self.rest.take().expect("the draft has rows of this batch");
        let count = draft.positions.len();
        self.rest = Some(rest.slice(count, rest.num_rows() - count));
        let converted = self.convert(&rest.slice(0, count), draft);
        converted.map(ChunkRows::Batch).map_err(|reason| FileError::invalid(&self.path, reason))
    }

    fn counts_lines(&self) -> bool {
        false
    }

    fn notices(&self) -> Vec<String> {
        self.mapping.as_ref().map(|mapping| mapping.notices.clone()).unwrap_or_default()
    }
}
