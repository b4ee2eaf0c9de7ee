//! The training state of a model: exact sums of its columns and of their products.
//!
//! The encoding is the number of classes and, for each in the order of its label's bytes, the
//! label, the number of rows, the sum of each column, and the sum of each product in the order of
//! [`pairs`]. Only naive Bayes has labels; other models have one class with an empty label.

use std::collections::BTreeMap;

use arrow::array::{ArrayRef, AsArray, Float64Array, StringViewArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;

use super::Trainer;
use crate::aggregate::StateError;
use crate::aggregate::codec::{Reader, put_i128, put_varint};
use crate::aggregate::exact::{Exact, parts};
use crate::aggregate::moments::doubles;

/// The assumed size of one sum with its digits. A fixed figure is cheap to keep up to date.
const SUM_BYTES: usize = 80;

/// A row of a batch: its index, its slot and its weight, which is negative for a retraction.
type Row = (usize, u32, i64);

/// The arguments of a batch of rows.
pub(in crate::aggregate) struct Examples {
    trainer: Trainer,
    labels: Option<StringViewArray>,
    columns: Vec<Float64Array>,
}

/// The training state of one group.
#[derive(Debug, Default)]
pub(in crate::aggregate) struct Training {
    pub(super) classes: BTreeMap<String, Sums>,
    bytes: usize,
}

/// The sums of the rows with one label.
#[derive(Debug)]
pub(super) struct Sums {
    pub rows: i64,
    pub columns: Vec<Exact>,
    /// The sums of products, in the order of [`pairs`].
    pub products: Vec<Exact>,
}

/// Lists the pairs of columns whose products are summed: the lower triangle by rows, or only its
/// diagonal if there are labels.
fn pairs(trainer: Trainer) -> impl Iterator<Item = (usize, usize)> {
    (0..trainer.columns).flat_map(move |one| {
        let first = if trainer.has_labels() { one } else { 0 };
        (first..=one).map(move |other| (one, other))
    })
}

impl Examples {
    pub fn new(trainer: Trainer, arguments: &[ArrayRef]) -> Result<Examples, StateError> {
        let (labels, numbers) = arguments.split_at(usize::from(trainer.has_labels()));
        let labels = labels.first().map(|labels| cast(labels, &DataType::Utf8View)).transpose();
        let labels = labels
            .map_err(|error| StateError::Malformed { what: "a model", reason: error.to_string() })?
            .map(|labels| labels.as_string_view().clone());
        let columns = numbers.iter().map(doubles).collect::<Result<_, _>>()?;
        Ok(Examples { trainer, labels, columns })
    }

    /// Passes the rows of each slot and label to `visit`, except those with NaN or an infinity.
    pub fn by_slot(&self, mut rows: Vec<Row>, mut visit: impl FnMut(&Examples, usize, &[Row])) {
        rows.retain(|row| self.columns.iter().all(|column| column.value(row.0).is_finite()));
        let key = |row: &Row| (row.1, self.label(row));
        rows.sort_by_key(key);
        for run in rows.chunk_by(|one, other| key(one) == key(other)) {
            visit(self, run[0].1 as usize, run);
        }
    }

    fn label(&self, row: &Row) -> &str {
        self.labels.as_ref().map_or("", |labels| labels.value(row.0))
    }
}

impl Training {
    /// Adds rows that have the same label.
    pub fn add(&mut self, examples: &Examples, rows: &[Row]) {
        let split = |column: &Float64Array| -> Vec<(i64, i32)> {
            rows.iter().map(|row| parts(column.value(row.0))).collect()
        };
        let columns: Vec<_> = examples.columns.iter().map(split).collect();
        let label = examples.label(&rows[0]);
        let sums = self.class(examples.trainer, label);
        sums.rows += rows.iter().map(|row| row.2).sum::<i64>();
        for (sum, column) in sums.columns.iter_mut().zip(&columns) {
            sum.add_terms(column.iter().zip(rows).map(|(it, row)| (it.0.into(), it.1, row.2)));
        }
        for (sum, (one, other)) in sums.products.iter_mut().zip(pairs(examples.trainer)) {
            let factors = columns[one].iter().zip(&columns[other]).zip(rows);
            sum.add_terms(
                factors.map(|((a, b), row)| (i128::from(a.0) * i128::from(b.0), a.1 + b.1, row.2)),
            );
        }
        if sums.rows == 0 {
            self.remove(label);
        }
    }

    pub fn labels(&self) -> impl Iterator<Item = &str> {
        self.classes.keys().map(String::as_str)
    }

    /// Removes a class, and returns the number of its rows.
    pub fn remove(&mut self, label: &str) -> i64 {
        let Some(sums) = self.classes.remove(label) else { return 0 };
        self.bytes -= sums.bytes(label);
        sums.rows
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        put_varint(self.classes.len() as u64, out);
        for (label, sums) in &self.classes {
            put_varint(label.len() as u64, out);
            out.extend(label.as_bytes());
            put_i128(sums.rows.into(), out);
            sums.columns.iter().chain(&sums.products).for_each(|sum| sum.put(out));
        }
    }

    /// Reads a state and adds it to this one.
    pub fn merge(&mut self, trainer: Trainer, bytes: &mut Reader<'_>) -> Result<(), StateError> {
        // Sums of products of doubles have no exponent beyond this.
        const EXPONENT_MAX: u32 = 2_400;
        for _ in 0..bytes.count(2)? {
            let length = bytes.count(1)?;
            let label = std::str::from_utf8(bytes.bytes(length)?);
            let sums = self.class(trainer, label.map_err(|_| bytes.malformed("a bad label"))?);
            let rows = i64::try_from(bytes.i128()?).ok().and_then(|it| it.checked_add(sums.rows));
            sums.rows = rows.ok_or_else(|| bytes.malformed("it counts more than 2^63 rows"))?;
            for sum in sums.columns.iter_mut().chain(&mut sums.products) {
                let other = Exact::read(bytes)?;
                if EXPONENT_MAX < other.exponent().unsigned_abs() {
                    return Err(bytes.malformed("a sum is out of range"));
                }
                sum.add(&other, 1);
            }
        }
        Ok(())
    }

    /// Returns the approximate heap memory of the state.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn class(&mut self, trainer: Trainer, label: &str) -> &mut Sums {
        self.classes.entry(label.to_owned()).or_insert_with(|| {
            let columns = vec![Exact::default(); trainer.columns];
            let products = vec![Exact::default(); pairs(trainer).count()];
            let sums = Sums { rows: 0, columns, products };
            self.bytes += sums.bytes(label);
            sums
        })
    }
}

impl Sums {
    fn bytes(&self, label: &str) -> usize {
        size_of::<Sums>() + label.len() + SUM_BYTES * (self.columns.len() + self.products.len())
    }
}
