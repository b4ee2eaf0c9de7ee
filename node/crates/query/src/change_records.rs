//! Encodes the rows of a view as the records of its [change log](alluvium_core::change_log).
//!
//! A row is stored in Arrow's row format, as in the state of a dataflow. Equal rows thus have equal
//! bytes, and the log can be added up without decoding it.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::change_log::{DATA, DROPPED, LAYOUT, Mark, SNAPSHOT, WEIGHT};
use alluvium_core::ids::Offset;
use alluvium_core::time::Time;
use alluvium_formats::columns::{APPENDED_AT, OFFSET};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Changes, conform};
use alluvium_views::fingerprint::{hash, list, quoted, row_format, type_text};
use alluvium_views::row_hashes::{Origin, Terms};
use arrow::array::{
    Array, ArrayBuilder, ArrayRef, AsArray, BinaryArray, BinaryBuilder, BooleanArray, Int64Array,
    Int64Builder, RecordBatch,
};
use arrow::compute::{cast, filter};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use arrow::row::{RowConverter, SortField};
use futures::stream::BoxStream;

use crate::integers::to_i64;

const OTHER_COLUMNS: &str = "a record has other columns than its step";

/// Encoded rows that are computed as they are polled.
pub type EncodedStream = BoxStream<'static, Result<EncodedRows, SqlError>>;

/// The encoding of the rows of one view.
#[derive(Debug)]
pub struct RowCodec {
    schema: SchemaRef,
    converter: RowConverter,
    layout: i64,
}

/// Encoded rows, each with its number of copies.
#[derive(Clone, Debug)]
pub struct EncodedRows {
    /// The rows.
    pub data: BinaryArray,
    /// The copies, which are negative for a removal.
    pub weights: Int64Array,
}

/// A mark and its place in the log.
#[derive(Clone, Debug)]
pub struct Step {
    /// The mark.
    pub mark: Mark,
    /// The [`RowCodec::layout`] of the step's rows.
    pub layout: i64,
    /// The offset after the mark.
    pub end: Offset,
    /// The append time of the mark.
    pub logged_at: Time,
}

/// Records that were read from a log.
#[derive(Debug)]
pub struct Records {
    rows: EncodedRows,
    snapshots: Int64Array,
    /// The [`RowCodec::layout`] of each record.
    pub layouts: Int64Array,
    /// Their offsets.
    pub offsets: Int64Array,
    /// Their append times in microseconds.
    pub times: Int64Array,
}

/// Records that are yet to be appended.
#[derive(Debug, Default)]
pub struct RecordBuffer {
    snapshots: Int64Builder,
    weights: Int64Builder,
    data: BinaryBuilder,
}

impl RowCodec {
    /// Creates the encoding for a view with these columns.
    ///
    /// # Errors
    /// Fails for a type that a dataflow cannot store either.
    pub fn new(schema: &SchemaRef) -> Result<RowCodec, SqlError> {
        let fields = schema.fields().iter();
        let types = fields.clone().map(|field| SortField::new(field.data_type().clone()));
        let columns = fields.map(|field| quoted(field.name()) + &type_text(field.data_type()));
        Ok(RowCodec {
            schema: Arc::clone(schema),
            converter: RowConverter::new(types.collect())?,
            layout: hash(&format!("{} {}", row_format(), list(columns))).cast_signed(),
        })
    }

    /// Returns a hash of the columns and their encoding. Only records that have it may be decoded.
    #[must_use]
    pub fn layout(&self) -> i64 {
        self.layout
    }

    /// Encodes rows with their weights.
    ///
    /// # Errors
    /// Fails if the rows have other columns.
    pub fn encode(&self, rows: &RecordBatch, weights: Vec<i64>) -> Result<EncodedRows, SqlError> {
        let rows = conform(&self.schema, rows.columns().to_vec(), rows.num_rows())?;
        let data = self.converter.convert_columns(rows.columns())?.try_into_binary()?;
        Ok(EncodedRows { data, weights: weights.into() })
    }

    /// Decodes the output of [`RowCodec::encode`].
    ///
    /// # Errors
    /// Fails if a value does not fit its column.
    pub fn decode(&self, rows: &EncodedRows) -> Result<Changes, SqlError> {
        let parser = self.converter.parser();
        let parsed = rows.data.iter().flatten().map(|row| parser.parse(row));
        let columns = self.converter.convert_rows(parsed)?;
        let weights = rows.weights.values().to_vec();
        Ok(Changes { rows: conform(&self.schema, columns, weights.len())?, weights })
    }
}

impl From<Terms> for EncodedRows {
    fn from(terms: Terms) -> EncodedRows {
        let (data, weights) = terms.finish();
        EncodedRows { data, weights }
    }
}

impl EncodedRows {
    /// Returns the rows that a mask selects.
    ///
    /// # Errors
    /// Fails if the mask is too long.
    pub fn filter(&self, mask: &BooleanArray) -> Result<EncodedRows, SqlError> {
        Ok(EncodedRows {
            data: filter(&self.data, mask)?.as_binary().clone(),
            weights: filter(&self.weights, mask)?.as_primitive().clone(),
        })
    }

    /// Returns true if a row is missing, because only its hash is known.
    #[must_use]
    pub fn has_unknown(&self) -> bool {
        self.data.null_count() != 0
    }

    /// Returns the changes that undo these.
    #[must_use]
    pub fn negated(self) -> EncodedRows {
        EncodedRows { weights: self.weights.unary(|weight| -weight), ..self }
    }

    pub(crate) fn schema() -> SchemaRef {
        let data = Field::new(DATA, DataType::Binary, true);
        Arc::new(Schema::new(vec![data, Field::new(WEIGHT, DataType::Int64, true)]))
    }

    pub(crate) fn from_batch(batch: &RecordBatch) -> Result<EncodedRows, SqlError> {
        let data = column(batch, DATA, &DataType::Binary)?.as_binary().clone();
        Ok(EncodedRows { data, weights: integers(batch, WEIGHT)? })
    }

    pub(crate) fn into_batch(self) -> Result<RecordBatch, SqlError> {
        let columns: Vec<ArrayRef> = vec![Arc::new(self.data), Arc::new(self.weights)];
        Ok(RecordBatch::try_new(EncodedRows::schema(), columns)?)
    }
}

impl Records {
    /// Takes the events of a log's stream, with their hidden columns.
    ///
    /// # Errors
    /// Fails if the stream has other columns.
    pub fn new(events: &RecordBatch) -> Result<Records, SqlError> {
        Ok(Records {
            rows: EncodedRows::from_batch(events)?,
            snapshots: integers(events, SNAPSHOT)?,
            layouts: integers(events, LAYOUT)?,
            offsets: integers(events, OFFSET)?,
            times: integers(events, APPENDED_AT)?,
        })
    }

    /// Returns the indexes of all records.
    #[must_use]
    pub fn indexes(&self) -> Range<usize> {
        0..self.offsets.len()
    }

    /// Returns the weight of a record.
    #[must_use]
    #[inline]
    pub fn weight(&self, index: usize) -> i64 {
        self.rows.weights.value(index)
    }

    /// Returns true if a record is a mark.
    #[must_use]
    #[inline]
    pub fn is_mark(&self, index: usize) -> bool {
        self.weight(index) == 0
    }

    /// Returns true if a record is a change of which subscribers are told.
    #[must_use]
    #[inline]
    pub fn is_change(&self, index: usize) -> bool {
        !self.is_mark(index) && self.snapshots.is_null(index)
    }

    /// Returns the step that a mark ends.
    ///
    /// # Errors
    /// Fails if the record is no mark.
    pub fn step(&self, index: usize) -> Result<Step, SqlError> {
        Ok(Step {
            mark: Mark::decode(self.rows.data.value(index)).map_err(damaged)?,
            layout: self.layouts.value(index),
            end: Offset(self.offsets.value(index).unsigned_abs() + 1),
            logged_at: Time(self.times.value(index)),
        })
    }

    /// Returns the rows of some records.
    #[must_use]
    pub fn rows(&self, indexes: &[usize]) -> EncodedRows {
        if let Some(&first) = indexes.first()
            && indexes.iter().copied().eq(first..first + indexes.len())
        {
            let data = self.rows.data.slice(first, indexes.len());
            return EncodedRows { data, weights: self.rows.weights.slice(first, indexes.len()) };
        }
        let data = indexes.iter().map(|&index| Some(self.rows.data.value(index)));
        let weights = indexes.iter().map(|&index| self.weight(index));
        EncodedRows { data: data.collect(), weights: weights.collect() }
    }

    /// Visits the terms of a step, and the changes before its snapshot, each with its weight.
    pub(crate) fn visit(
        &self,
        step: &Step,
        mut visit: impl FnMut(Origin, &[u8], i64),
    ) -> Result<(), SqlError> {
        let own = to_i64(step.mark.snapshot);
        for (index, snapshot) in self.snapshots.iter().enumerate() {
            let is_earlier = self.offsets.value(index) < own;
            let has_layout = self.layouts.value(index) == step.layout;
            let origin = match snapshot {
                _ if self.is_mark(index) => continue,
                None if is_earlier && has_layout => Origin::Earlier,
                _ if is_earlier => continue,
                _ if !has_layout => return Err(damaged(OTHER_COLUMNS)),
                Some(offset) if offset == own && step.mark.hash_seed.is_some() => Origin::Hashes,
                Some(offset) if offset != own && offset != to_i64(DROPPED) => continue,
                Some(_) | None => Origin::Log,
            };
            visit(origin, self.rows.data.value(index), self.weight(index));
        }
        Ok(())
    }

    /// Returns the changes, the dropped rows, and the rows of a step's snapshot.
    pub(crate) fn terms_of(&self, step: &Step) -> Result<EncodedRows, SqlError> {
        if self.layouts.iter().any(|layout| layout != Some(step.layout)) {
            return Err(damaged(OTHER_COLUMNS));
        }
        let wanted = [step.mark.snapshot, DROPPED].map(|offset| Some(to_i64(offset)));
        let each = self.snapshots.iter().enumerate();
        let is_term =
            each.map(|(index, snapshot)| Some(self.is_change(index) || wanted.contains(&snapshot)));
        self.rows.filter(&is_term.collect())
    }
}

impl RecordBuffer {
    /// Adds a record.
    pub fn push(&mut self, data: &[u8], weight: i64, snapshot: Option<Offset>) {
        self.data.append_value(data);
        self.weights.append_value(weight);
        self.snapshots.append_option(snapshot.map(to_i64));
    }

    /// Returns the number of records.
    #[must_use]
    pub fn count(&self) -> usize {
        self.data.len()
    }

    /// Returns the size of the records.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.data.values_slice().len() + self.count() * size_of::<[i64; 4]>()
    }

    /// Returns the records as events, and empties the buffer.
    pub fn take(&mut self, layout: i64) -> RecordBatch {
        let columns: [(&str, ArrayRef); 4] = [
            (LAYOUT, Arc::new(Int64Array::from_value(layout, self.count()))),
            (SNAPSHOT, Arc::new(self.snapshots.finish())),
            (WEIGHT, Arc::new(self.weights.finish())),
            (DATA, Arc::new(self.data.finish())),
        ];
        RecordBatch::try_from_iter(columns).expect("each record has a value in every column")
    }
}

fn integers(batch: &RecordBatch, name: &str) -> Result<Int64Array, SqlError> {
    Ok(column(batch, name, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}

fn column(batch: &RecordBatch, name: &str, data_type: &DataType) -> Result<ArrayRef, SqlError> {
    let values = batch.column_by_name(name).ok_or_else(|| damaged("a column is missing"))?;
    Ok(cast(values, data_type)?)
}

fn damaged(cause: impl std::fmt::Display) -> SqlError {
    SqlError::unavailable(format!(
        "a change log has been edited ({cause}); begin a new one with ALTER MATERIALIZED VIEW … \
         RESET (history), and then SET it again"
    ))
}
