//! Gives equal floats one representation, because operators compare the bytes of their keys.

use std::sync::Arc;

use alluvium_views::dataflow::canonical;
use alluvium_views::fold::{Derivation, Evaluate, EvaluateError};
use arrow::array::{ArrayRef, RecordBatch};

/// An expression whose negative zeros become zero, and whose NaNs become the one that sorts last.
#[derive(Debug)]
pub(super) struct Canonical(pub(super) Arc<dyn Evaluate>);

impl Evaluate for Canonical {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        Ok(canonical(&self.0.evaluate(rows)?))
    }

    fn reads(&self, column: usize) -> bool {
        self.0.reads(column)
    }

    fn derivation(&self, column: usize) -> Derivation {
        self.0.derivation(column)
    }

    fn field_derivation(&self, column: usize, path: &[String]) -> Option<Derivation> {
        self.0.field_derivation(column, path)
    }
}
