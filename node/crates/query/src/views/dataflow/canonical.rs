//! Gives equal floats one representation, because operators compare the bytes of their keys.

use std::sync::Arc;

use alluvium_views::fold::{Evaluate, EvaluateError};
use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Float32Type, Float64Type};

/// An expression whose negative zeros become zero, and whose NaNs become the one that sorts last.
#[derive(Debug)]
pub(super) struct Canonical(pub(super) Arc<dyn Evaluate>);

impl Evaluate for Canonical {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        let values = self.0.evaluate(rows)?;
        Ok(match values.data_type() {
            DataType::Float32 => {
                let canonical = |value: f32| if value.is_nan() { f32::NAN } else { value + 0.0 };
                Arc::new(values.as_primitive::<Float32Type>().unary::<_, Float32Type>(canonical))
            }
            DataType::Float64 => {
                let canonical = |value: f64| if value.is_nan() { f64::NAN } else { value + 0.0 };
                Arc::new(values.as_primitive::<Float64Type>().unary::<_, Float64Type>(canonical))
            }
            _ => values,
        })
    }
}
