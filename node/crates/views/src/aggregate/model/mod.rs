//! Aggregates that train a model: linear and ridge regression, naive Bayes and a Gaussian.
//!
//! The state is a set of exact sums ([`Training`]). It does not depend on the order of rows, states
//! merge without loss, and subtracting a row leaves no trace of it. The result is a [`Model`] in
//! JSON, which is fitted from the sums alone.

mod fit;
mod predict;
mod sums;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arrow::array::{ArrayRef, StringViewArray};
use arrow::datatypes::DataType;

pub use self::predict::{Class, Model, ModelError};
pub(super) use self::sums::{Examples, Training};
use super::codec::Reader;
use super::grouped::{Kernel, SelectedCells};
use super::rows::Rows;
use super::{Aggregate, AggregateCall, AggregateMode, AreErased, StateError, tag};

/// The most features of a model. The state of a regression grows with their square.
pub const FEATURES_MAX: usize = 200;

/// A kind of model.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Learner {
    /// Least squares. The arguments are the target and the features.
    Linear,
    /// Least squares with a penalty of `alpha` times the squared coefficients.
    Ridge {
        /// The strength of the penalty, which is finite and not negative.
        alpha: f64,
    },
    /// Gaussian naive Bayes. The arguments are the label, as text, and the features.
    NaiveBayes,
    /// A multivariate normal distribution. The arguments are the features.
    Gaussian,
}

impl Learner {
    /// Returns the SQL name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Learner::Linear => "linear_regression",
            Learner::Ridge { .. } => "ridge_regression",
            Learner::NaiveBayes => "naive_bayes",
            Learner::Gaussian => "gaussian_model",
        }
    }
}

impl AggregateCall {
    /// Returns true for a model whose state has only sums, and the labels of any classes.
    #[must_use]
    pub fn sums_features(&self) -> bool {
        matches!(self.aggregate, Aggregate::Model(_))
            && self.input == AggregateMode::Values
            && !self.distinct
    }

    /// Returns true for such a model whose first argument is a label.
    #[must_use]
    pub fn sums_by_label(&self) -> bool {
        self.sums_features() && matches!(self.aggregate, Aggregate::Model(Learner::NaiveBayes))
    }
}

/// The kernel of all models.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trainer {
    learner: Learner,
    /// The number of numeric arguments.
    columns: usize,
}

impl Trainer {
    /// Returns the kernel, or `None` if the learner does not take these arguments.
    pub fn new(learner: Learner, arguments: &[DataType]) -> Option<Trainer> {
        let numbers = match learner {
            Learner::NaiveBayes => arguments.get(1..)?,
            Learner::Linear | Learner::Ridge { .. } | Learner::Gaussian => arguments,
        };
        let features = arguments.len().checked_sub(usize::from(learner != Learner::Gaussian))?;
        let is_valid =
            (1..=FEATURES_MAX).contains(&features) && numbers.iter().all(DataType::is_numeric);
        is_valid.then_some(Trainer { learner, columns: numbers.len() })
    }

    /// Returns true if rows are summed separately for each label, and without products of
    /// different columns.
    fn has_labels(self) -> bool {
        self.learner == Learner::NaiveBayes
    }
}

impl Kernel for Trainer {
    type Cell = Training;

    const TAG: u8 = tag::MODEL;
    const WHAT: &'static str = "a model";

    fn update(
        &self,
        cells: &mut [Training],
        rows: Rows<'_>,
        arguments: &[ArrayRef],
        heap: &mut usize,
    ) -> Result<(), StateError> {
        let mut counted = Vec::new();
        rows.each(arguments, |row, slot| counted.push((row, slot as u32, 1)));
        Examples::new(*self, arguments)?.by_slot(counted, |examples, slot, rows| {
            let cell = &mut cells[slot];
            *heap -= cell.bytes();
            cell.add(examples, rows);
            *heap += cell.bytes();
        });
        Ok(())
    }

    fn erase(
        &self,
        cell: &mut Training,
        _: usize,
        are_erased: &AreErased<'_>,
    ) -> Result<(), StateError> {
        let labels = StringViewArray::from_iter_values(cell.labels());
        let erased = are_erased(&(Arc::new(labels.clone()) as ArrayRef))?;
        for row in (0..erased.len()).filter(|row| erased[*row]) {
            cell.remove(labels.value(row));
        }
        Ok(())
    }

    fn encode(&self, cell: &Training, out: &mut Vec<u8>) {
        cell.put(out);
    }

    fn merge(
        &self,
        cell: &mut Training,
        bytes: &mut Reader<'_>,
        heap: &mut usize,
    ) -> Result<(), StateError> {
        *heap -= cell.bytes();
        let merged = cell.merge(*self, bytes);
        *heap += cell.bytes();
        merged
    }

    fn finish(&self, cells: &SelectedCells<'_, Training>) -> Result<ArrayRef, StateError> {
        let models = cells.iter().map(|cell| Some(fit::model(self.learner, cell)?.to_json()));
        Ok(Arc::new(models.collect::<StringViewArray>()))
    }

    fn heap_bytes(&self, cell: &Training) -> usize {
        cell.bytes()
    }
}
