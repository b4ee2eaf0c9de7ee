//! Pairs the rows of a dataflow with those of its query, which arrive sorted together.
//!
//! Rows that agree in all columns without floats form a run. Within a run, a row cancels one of the
//! other side whose floats are close. What is left at the end of the run differs.

use std::collections::VecDeque;
use std::sync::Arc;

use alluvium_sql::error::SqlError;
use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Float32Type, Float64Type, Int64Type, Schema};
use arrow::row::{RowConverter, SortField};

use crate::statements::view::audit::{DOUBLE_TOLERANCE, key_text};
use crate::views::dataflow::reference::{Certainty, has_floats};

/// The most rows of a run that wait for a partner. Each new row is compared with all of them.
const UNPAIRED_MAX: usize = 1_024;

/// The allowed error of a [`Certainty::Rounded`] value: relative to it, and near zero.
const ROUNDED_TOLERANCE: f64 = 1e-6;
const ROUNDED_ZERO: f64 = 1e-9;

/// The rows that only one side has.
#[derive(Debug, Default)]
pub(super) struct Difference {
    /// The number of rows that the dataflow lacks.
    pub missing: i64,
    /// The number of rows that it should not have.
    pub surplus: i64,
    /// The first and the last of those rows, as text.
    pub first: Option<String>,
    pub last: Option<String>,
}

/// The state of a comparison. The last column of its rows is 1 if the row is stored, or else -1.
pub(super) struct Matcher {
    exact: Vec<usize>,
    with_floats: Vec<(usize, Certainty)>,
    converter: RowConverter,
    /// The encoded exact columns of the current run.
    run: Vec<u8>,
    unpaired: VecDeque<UnpairedRow>,
    difference: Difference,
}

struct UnpairedRow {
    batch: Arc<RecordBatch>,
    index: usize,
    /// The stored copies of the row, less those of the query.
    balance: i64,
}

impl Matcher {
    /// Creates a matcher for rows whose columns before the weight have these certainties.
    pub(super) fn new(schema: &Schema, columns: Vec<Certainty>) -> Result<Matcher, SqlError> {
        let type_of = |column: usize| schema.field(column).data_type();
        let exact: Vec<usize> =
            (0..columns.len()).filter(|column| !has_floats(type_of(*column))).collect();
        let with_floats = (0..).zip(columns).filter(|(column, _)| has_floats(type_of(*column)));
        let fields = exact.iter().map(|column| SortField::new(type_of(*column).clone()));
        Ok(Matcher {
            converter: RowConverter::new(fields.collect())?,
            with_floats: with_floats.collect(),
            exact,
            run: Vec::new(),
            unpaired: VecDeque::new(),
            difference: Difference::default(),
        })
    }

    pub(super) fn add(&mut self, batch: RecordBatch) -> Result<(), SqlError> {
        // Arrow cannot encode rows without columns. All rows are then one run.
        let exact = batch.project(&self.exact)?;
        let runs =
            (!self.exact.is_empty()).then(|| self.converter.convert_columns(exact.columns()));
        let runs = runs.transpose()?;
        let batch = Arc::new(batch);
        let weights = batch.column(batch.num_columns() - 1).as_primitive::<Int64Type>();
        for (index, weight) in weights.values().iter().enumerate() {
            let run = runs.as_ref().map_or(&[][..], |runs| runs.row(index).data());
            if run != self.run {
                self.give_up(0)?;
                run.clone_into(&mut self.run);
            }
            let row = UnpairedRow { batch: Arc::clone(&batch), index, balance: *weight };
            match self.unpaired.iter().rposition(|other| self.is_close(other, &row)) {
                Some(found) if self.unpaired[found].balance == -weight => {
                    self.unpaired.remove(found);
                }
                Some(found) => self.unpaired[found].balance += weight,
                None => self.unpaired.push_back(row),
            }
            self.give_up(UNPAIRED_MAX)?;
        }
        Ok(())
    }

    /// Returns the difference, if there is any.
    pub(super) fn finish(mut self) -> Result<Option<Difference>, SqlError> {
        self.give_up(0)?;
        Ok(Some(self.difference).filter(|difference| difference.first.is_some()))
    }

    /// Counts the oldest unpaired rows as differences, until only `kept` are left.
    fn give_up(&mut self, kept: usize) -> Result<(), SqlError> {
        let excess = self.unpaired.len().saturating_sub(kept);
        for UnpairedRow { batch, index, balance } in self.unpaired.drain(..excess) {
            self.difference.surplus += balance.max(0);
            self.difference.missing += (-balance).max(0);
            let text = key_text(&batch, batch.num_columns() - 1, index)?;
            self.difference.first.get_or_insert_with(|| text.clone());
            self.difference.last = Some(text);
        }
        Ok(())
    }

    fn is_close(&self, left: &UnpairedRow, right: &UnpairedRow) -> bool {
        self.with_floats.iter().all(|&(column, certainty)| {
            let value = |row: &UnpairedRow| row.batch.column(column).slice(row.index, 1);
            are_close(&value(left), &value(right), certainty)
        })
    }
}

/// Returns true if two arrays of one type are equal, apart from the rounding of their floats.
fn are_close(left: &dyn Array, right: &dyn Array, certainty: Certainty) -> bool {
    let is_close = |index: usize| match left.data_type() {
        _ if left.is_null(index) || right.is_null(index) => {
            left.is_null(index) == right.is_null(index)
        }
        DataType::Float64 => {
            let value = |array: &dyn Array| array.as_primitive::<Float64Type>().value(index);
            is_within(value(left), value(right), certainty)
        }
        DataType::Float32 => {
            let value = |array: &dyn Array| array.as_primitive::<Float32Type>().value(index).into();
            is_within(value(left), value(right), certainty)
        }
        DataType::List(_) => {
            let items = |array: &dyn Array| array.as_list::<i32>().value(index);
            are_close(&items(left), &items(right), certainty)
        }
        DataType::Struct(_) => {
            let mut fields = left.as_struct().columns().iter().zip(right.as_struct().columns());
            fields.all(|(left, right)| {
                are_close(&left.slice(index, 1), &right.slice(index, 1), certainty)
            })
        }
        _ => left.slice(index, 1).to_data() == right.slice(index, 1).to_data(),
    };
    left.len() == right.len() && (0..left.len()).all(is_close)
}

fn is_within(left: f64, right: f64, certainty: Certainty) -> bool {
    if !left.is_finite() || !right.is_finite() {
        return left == right || (left.is_nan() && right.is_nan());
    }
    let size = left.abs().max(right.abs());
    let allowed = match certainty {
        Certainty::Exact => DOUBLE_TOLERANCE * size,
        Certainty::Rounded | Certainty::Open => ROUNDED_ZERO.max(ROUNDED_TOLERANCE * size),
    };
    (left - right).abs() <= allowed
}
