//! `sum` and `avg` of the doubles in a moving frame, whose bits depend on that frame alone.
//!
//! The total is kept exactly, so adding the negation of a value removes it without a trace. That
//! does not hold for a value that is not finite or could make the total overflow. Such values stay
//! out of the total, and a frame that has one is added up anew.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{DFSchema, Result, ScalarValue, internal_err};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, ExprSchemable, Signature, Volatility,
    WindowFunctionDefinition,
};

use crate::views::dataflow::reference::exact_sum::Expansion;

/// The largest magnitude of which 2^63 values add up without overflow.
const ORDINARY_MAX: f64 = 1e288;

/// The aggregate function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct MovingSum {
    is_mean: bool,
    signature: Signature,
}

/// The values of the current frame.
#[derive(Debug, Default)]
struct Frame {
    is_mean: bool,
    /// The values that are not null, from the oldest to the newest.
    values: VecDeque<f64>,
    /// The total of the ordinary ones.
    total: Expansion,
    /// The number of the others.
    extremes: usize,
}

impl MovingSum {
    /// Returns the function that takes the place of a call's, if that is a sum or mean of doubles.
    pub fn replacing(
        call: &WindowFunction,
        columns: &DFSchema,
    ) -> Result<Option<WindowFunctionDefinition>> {
        let (name @ ("sum" | "avg"), [value]) = (call.fun.name(), call.params.args.as_slice())
        else {
            return Ok(None);
        };
        if value.get_type(columns)? != DataType::Float64 {
            return Ok(None);
        }
        let signature = Signature::exact(vec![DataType::Float64], Volatility::Immutable);
        let function = AggregateUDF::from(MovingSum { is_mean: name == "avg", signature });
        Ok(Some(WindowFunctionDefinition::AggregateUDF(Arc::new(function))))
    }
}

impl AggregateUDFImpl for MovingSum {
    fn name(&self) -> &str {
        if self.is_mean { "moving_avg" } else { "moving_sum" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn accumulator(&self, _args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Frame { is_mean: self.is_mean, ..Frame::default() }))
    }
}

impl Frame {
    fn sum(&self) -> f64 {
        if self.extremes == 0 {
            return self.total.total();
        }
        let mut total = Expansion::default();
        self.values.iter().for_each(|value| total.add(*value));
        total.total()
    }
}

impl Accumulator for Frame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for value in values[0].as_primitive::<Float64Type>().iter().flatten() {
            self.values.push_back(value);
            if is_ordinary(value) {
                self.total.add(value);
            } else {
                self.extremes += 1;
            }
        }
        Ok(())
    }

    /// Rows leave a frame in the order in which they entered it.
    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let count = values[0].len() - values[0].null_count();
        for value in self.values.drain(..count) {
            if is_ordinary(value) {
                self.total.add(-value);
            } else {
                self.extremes -= 1;
            }
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let divisor = if self.is_mean { self.values.len() as f64 } else { 1.0 };
        let result = self.sum() / divisor;
        // The sum of both infinities is a NaN with a sign, which would sort first.
        let result = if result.is_nan() { f64::NAN } else { result };
        Ok(ScalarValue::Float64((!self.values.is_empty()).then_some(result)))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window frame has no partial state")
    }

    fn merge_batch(&mut self, _states: &[ArrayRef]) -> Result<()> {
        internal_err!("a window frame has no partial state")
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.values.capacity() * size_of::<f64>()
    }
}

/// Returns false for a NaN too.
fn is_ordinary(value: f64) -> bool {
    value.abs() <= ORDINARY_MAX
}
