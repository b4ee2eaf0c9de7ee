//! The rows of a batch that have passed so far, and the steps that complete them.

use std::sync::Arc;

use alluvium_core::schema::table::{DELETED, REPLACES, SNAPSHOT};
use alluvium_core::schema::{Column, StreamSchema};
use arrow::array::{
    Array as _, ArrayRef, AsArray as _, BooleanArray, RecordBatch, StringArray, UInt32Array,
};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{and, filter, filter_record_batch, is_null, take};
use arrow::datatypes::{Schema, SchemaRef};
use arrow::error::ArrowError;

use super::rejects::Rejects;
use super::{Compute, Intake, Omitted, Sifted, has_default, is_generated};
use crate::columns::{field, log_schema};
use crate::rows::cast::cast_column;
use crate::rows::value_error::{ValueError, ValueErrorKind};
use crate::rows::{InvalidRows, ROW_ITEMS_MAX, UNPACKED_BYTES_MAX, item_count, own_bytes};

/// The rows that are retried together after a step has failed for the whole batch. Only the rows of
/// a failing block are tried one by one.
const BLOCK_ROWS: usize = 64;

/// The estimated size above which a column is not computed. The margin allows for uneven rows.
const ESTIMATED_BYTES_MAX: usize = 16 * UNPACKED_BYTES_MAX;

/// Rows on their way into a stream. Row numbers refer to `batch`. They equal those of the input
/// until a row is set aside, and hence in every error that refuses the batch.
pub(super) struct Draft<'a> {
    pub batch: RecordBatch,
    /// The number of each row in the input.
    pub indices: Vec<usize>,
    pub omitted: Vec<Omitted>,
    pub rejects: Rejects<'a>,
}

impl Draft<'_> {
    /// Removes the rows for which `check` fails.
    pub fn retain(
        &mut self,
        mut check: impl FnMut(usize) -> Result<(), InvalidRows>,
    ) -> Result<(), InvalidRows> {
        let mut passes = Vec::with_capacity(self.indices.len());
        for (row, &index) in self.indices.iter().enumerate() {
            let checked = check(row);
            passes.push(checked.is_ok());
            checked.or_else(|error| self.rejects.add(index, error))?;
        }
        if !passes.contains(&false) {
            return Ok(());
        }
        let mut each = passes.iter();
        self.indices.retain(|_| each.next() == Some(&true));
        let passes = BooleanArray::from(passes);
        for omitted in &mut self.omitted {
            omitted.rows = filter(&omitted.rows, &passes).map_err(failed)?.as_boolean().clone();
        }
        self.batch = filter_record_batch(&self.batch, &passes).map_err(failed)?;
        Ok(())
    }

    /// Removes the rows on which `step` fails, and returns its result for the others. An error
    /// without a row number refuses the batch.
    pub fn apply<T>(
        &mut self,
        step: impl Fn(&RecordBatch) -> Result<T, InvalidRows>,
    ) -> Result<T, InvalidRows> {
        match step(&self.batch) {
            Err(error) if error.row().is_some() => {}
            result => return result,
        }
        let (batch, mut block_passes) = (self.batch.clone(), true);
        self.retain(|row| {
            if row % BLOCK_ROWS == 0 {
                let count = BLOCK_ROWS.min(batch.num_rows() - row);
                block_passes = step(&batch.slice(row, count)).is_ok();
            }
            if block_passes {
                return Ok(());
            }
            step(&batch.slice(row, 1)).map(drop).map_err(|error| error.with_row_offset(row as u64))
        })?;
        step(&self.batch)
    }

    /// Merges each row's unknown fields, given as a JSON object, into column number `index`.
    pub fn keep(&mut self, index: usize, unknown: &StringArray) -> Result<(), InvalidRows> {
        let name = self.batch.schema_ref().field(index).name().clone();
        let sent = self.batch.column(index).as_string::<i32>().clone();
        let objects = sent.iter().zip(unknown).map(|pair| match pair {
            (Some(sent), Some(unknown)) => merged(sent, unknown),
            (sent, unknown) => sent.or(unknown).map(str::to_owned),
        });
        let objects: StringArray = objects.collect();
        if let Some(omitted) = self.omitted.iter_mut().find(|it| it.column == index) {
            omitted.rows =
                and(&omitted.rows, &is_null(unknown).map_err(failed)?).map_err(failed)?;
        }
        self.replace(index, Arc::new(objects.clone()))?;
        self.retain(|row| {
            if objects.is_valid(row) || unknown.is_null(row) {
                return Ok(());
            }
            let reason =
                "the column keeps the row's unknown fields, so its value must be an object";
            Err(ValueError::value(row, reason).inside(&name).into_invalid(true))
        })
    }

    /// Fills in the computed values and enforces NOT NULL on the result.
    pub fn complete(mut self, intake: &Intake<'_>) -> Result<Sifted, InvalidRows> {
        let columns = intake.schema.columns();
        if let Some(compute) = intake.compute {
            self.fill_defaults(columns, compute)?;
            self.generate(columns, compute)?;
        }
        let is_final =
            |column: &Column| intake.compute.is_some() || column.options.computed.is_none();
        self.check_change_columns(intake.schema)?;
        self.check_nulls(intake.schema, is_final)?;
        self.check_items(intake.schema)?;
        if let Some(compute) = intake.compute {
            self.apply(|rows| {
                compute.check(rows).map_err(|reason| InvalidRows::Row { row: 0, reason })
            })?;
        }
        let bytes = own_bytes(&self.batch);
        if UNPACKED_BYTES_MAX <= bytes {
            return Err(InvalidRows::TooManyUnpackedBytes { bytes: bytes as u64 });
        }
        let batch = match columns.iter().all(is_final) {
            true => batch_of(log_schema(intake.schema), self.batch.columns().to_vec())?,
            false => self.batch,
        };
        let (bad, source) = self.rejects.finish();
        Ok(Sifted { batch, bad, source })
    }

    fn fill_defaults(
        &mut self,
        columns: &[Column],
        compute: &dyn Compute,
    ) -> Result<(), InvalidRows> {
        let mut budget = Budget::default();
        for Omitted { column: index, rows } in std::mem::take(&mut self.omitted) {
            if !has_default(&columns[index]) || rows.true_count() == 0 {
                continue;
            }
            // A default reads no column. One that draws from a sequence must skip no value.
            let needed = self.batch.slice(0, rows.true_count());
            let mut values = budget.evaluate(compute, columns, index, &needed)?;
            if values.len() < rows.len() {
                let mut places = 0..;
                let places: UInt32Array = rows
                    .values()
                    .iter()
                    .map(|is_omitted| is_omitted.then(|| places.next())?)
                    .collect();
                let defaults = take(&values, &places, None).map_err(failed)?;
                values = zip(&rows, &defaults, self.batch.column(index)).map_err(failed)?;
            }
            self.replace(index, values)?;
        }
        Ok(())
    }

    fn generate(&mut self, columns: &[Column], compute: &dyn Compute) -> Result<(), InvalidRows> {
        let generated = || (0..columns.len()).filter(|&index| is_generated(&columns[index]));
        let values: Vec<ArrayRef> = self.apply(|rows| {
            let mut budget = Budget::default();
            generated().map(|index| budget.evaluate(compute, columns, index, rows)).collect()
        })?;
        generated().zip(values).try_for_each(|(index, values)| self.replace(index, values))
    }

    /// Rejects the rows that set a change column which only nodes may write.
    fn check_change_columns(&mut self, schema: &StreamSchema) -> Result<(), InvalidRows> {
        for name in [REPLACES, SNAPSHOT].into_iter().filter(|_| schema.is_table()) {
            let values = self.batch.column_by_name(name).filter(|it| it.null_count() < it.len());
            let Some(values) = values.cloned() else { continue };
            let reason = "only the node writes this column; leave it out";
            self.retain(|row| match values.is_null(row) {
                true => Ok(()),
                false => Err(ValueError::value(row, reason).inside(name).into_invalid(true)),
            })?;
        }
        Ok(())
    }

    /// Rejects the rows that a table could not store, because their arrays have too many items.
    fn check_items(&mut self, schema: &StreamSchema) -> Result<(), InvalidRows> {
        if !schema.is_table() || item_count(&self.batch, 0..self.batch.num_rows()) <= ROW_ITEMS_MAX
        {
            return Ok(());
        }
        let batch = self.batch.clone();
        self.retain(|row| {
            let count = item_count(&batch, row..row + 1);
            if count <= ROW_ITEMS_MAX {
                return Ok(());
            }
            let reason = format!(
                "its arrays have {count} items, and those of a table's row may have \
                 {ROW_ITEMS_MAX}; divide them among several rows, or store them as BYTEA"
            );
            Err(InvalidRows::Row { row: row as u64, reason })
        })
    }

    /// Enforces NOT NULL. An event that deletes a row of a table needs only its key.
    fn check_nulls(
        &mut self,
        schema: &StreamSchema,
        is_final: impl Fn(&Column) -> bool,
    ) -> Result<(), InvalidRows> {
        let batch = self.batch.clone();
        let mut violated: Vec<_> = schema.columns().iter().zip(batch.columns()).collect();
        violated.retain(|(column, it)| !column.nullable && is_final(column) && it.is_nullable());
        if violated.is_empty() {
            return Ok(());
        }
        let deleted = batch.column_by_name(DELETED).filter(|_| schema.is_table());
        let deleted = deleted.map(|values| values.as_boolean());
        let lacks = |row: usize, (column, values): &(&Column, &ArrayRef)| {
            let is_deletion = deleted.is_some_and(|it| it.is_valid(row) && it.value(row));
            values.is_null(row) && (column.options.is_key || !is_deletion)
        };
        self.retain(|row| match violated.iter().find(|it| lacks(row, it)) {
            None => Ok(()),
            Some((column, _)) => {
                let error = ValueError::new(row, ValueErrorKind::Null).inside(&column.name);
                Err(error.into_invalid(true))
            }
        })
    }

    fn replace(&mut self, index: usize, values: ArrayRef) -> Result<(), InvalidRows> {
        let mut columns = self.batch.columns().to_vec();
        columns[index] = values;
        self.batch = batch_of(self.batch.schema(), columns)?;
        Ok(())
    }
}

/// Bounds the memory of computed values, which may be far larger than the input.
#[derive(Default)]
struct Budget {
    spent: usize,
}

impl Budget {
    /// Computes column number `index` for `rows`, in its log type.
    fn evaluate(
        &mut self,
        compute: &dyn Compute,
        columns: &[Column],
        index: usize,
        rows: &RecordBatch,
    ) -> Result<ArrayRef, InvalidRows> {
        if rows.num_rows() == 0 {
            return Ok(Arc::clone(rows.column(index)));
        }
        let evaluate = |rows: &RecordBatch| {
            let values = compute.evaluate(index, rows);
            let values = values
                .map_err(|reason| ValueError::value(0, reason))
                .and_then(|values| cast_column(&values, &columns[index]))
                .map_err(|error| error.inside(&columns[index].name).into_invalid(true))?;
            let bytes = values.to_data().get_slice_memory_size().map_err(failed)?;
            Ok::<_, InvalidRows>((values, bytes))
        };
        // A sample finds most results that are far too large before they are computed.
        if BLOCK_ROWS < rows.num_rows() && !columns[index].draws() {
            let (_, bytes) = evaluate(&rows.slice(0, BLOCK_ROWS))?;
            let estimate = bytes.saturating_mul(rows.num_rows() / BLOCK_ROWS);
            if ESTIMATED_BYTES_MAX < estimate {
                return Err(InvalidRows::TooManyUnpackedBytes { bytes: estimate as u64 });
            }
        }
        let (values, bytes) = evaluate(rows)?;
        self.spent += bytes;
        if UNPACKED_BYTES_MAX <= self.spent {
            return Err(InvalidRows::TooManyUnpackedBytes { bytes: self.spent as u64 });
        }
        Ok(values)
    }
}

/// Returns a batch of `arrays`, which have the log types of `columns`, with every field nullable.
pub(super) fn nullable_batch(
    columns: &[Column],
    arrays: Vec<ArrayRef>,
) -> Result<RecordBatch, InvalidRows> {
    let fields = columns.iter().map(|column| field(&column.name, &column.column_type, true));
    batch_of(Arc::new(Schema::new(fields.collect::<Vec<_>>())), arrays)
}

fn batch_of(schema: SchemaRef, arrays: Vec<ArrayRef>) -> Result<RecordBatch, InvalidRows> {
    RecordBatch::try_new(schema, arrays).map_err(failed)
}

/// Adds the members of the non-empty object `unknown` to `sent`, if that is an object.
fn merged(sent: &str, unknown: &str) -> Option<String> {
    let members = sent.trim().strip_prefix('{')?.strip_suffix('}')?.trim();
    let comma = if members.is_empty() { "" } else { "," };
    Some(format!("{{{members}{comma}{}", unknown.strip_prefix('{')?))
}

pub(super) fn failed(error: ArrowError) -> InvalidRows {
    InvalidRows::malformed(error.to_string())
}
