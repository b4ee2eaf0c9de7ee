//! `sum` and `avg` of doubles, rounded only once, so that the order of the rows does not matter.
//!
//! The sum is an *expansion*: doubles of increasing magnitude whose bits do not overlap, and whose
//! exact total is that of the values so far (Shewchuk, 1997).

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, Int64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Signature, Volatility,
};

/// The aggregate function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct ExactSum {
    is_mean: bool,
    signature: Signature,
}

/// The state of one group.
#[derive(Debug, Default)]
pub struct Expansion {
    is_mean: bool,
    count: i64,
    parts: Vec<f64>,
    /// The sum of the infinities and NaNs, which is zero if there are none.
    unbounded: f64,
}

impl ExactSum {
    pub(super) fn sum() -> AggregateUDF {
        ExactSum::function(false)
    }

    pub(super) fn mean() -> AggregateUDF {
        ExactSum::function(true)
    }

    fn function(is_mean: bool) -> AggregateUDF {
        let signature = Signature::exact(vec![DataType::Float64], Volatility::Immutable);
        ExactSum { is_mean, signature }.into()
    }
}

impl AggregateUDFImpl for ExactSum {
    fn name(&self) -> &str {
        if self.is_mean { "exact_avg" } else { "exact_sum" }
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Float64)
    }

    fn accumulator(&self, _args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        Ok(Box::new(Expansion { is_mean: self.is_mean, ..Expansion::default() }))
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        let count = Field::new(format!("{}[count]", args.name), DataType::Int64, true);
        let parts = DataType::new_list(DataType::Float64, true);
        let parts = Field::new(format!("{}[parts]", args.name), parts, true);
        Ok(vec![Arc::new(count), Arc::new(parts)])
    }
}

impl Expansion {
    /// Adds a value to the sum.
    pub fn add(&mut self, value: f64) {
        // The value passes through the parts from the smallest on, and leaves each error behind.
        let mut carry = value;
        self.parts.retain_mut(|part| {
            if !(carry + *part).is_finite() {
                return true;
            }
            (carry, *part) = two_sum(carry, *part);
            *part != 0.0
        });
        if carry.is_finite() {
            self.parts.push(carry);
        } else {
            self.unbounded += carry;
        }
    }

    /// Returns the double that is nearest to the exact total.
    pub fn total(&self) -> f64 {
        if self.unbounded != 0.0 {
            return self.unbounded;
        }
        // Add from the largest part down, until an addition is inexact.
        let mut parts = self.parts.iter().rev();
        let mut total = 0.0;
        while let Some(part) = parts.next() {
            let (sum, error) = two_sum(total, *part);
            if error == 0.0 {
                total = sum;
                continue;
            }
            // An error of exactly half a step was rounded to even. A further part decides it.
            let beyond = sum + 2.0 * error;
            let is_half = beyond - sum == 2.0 * error;
            let is_exceeded = parts.next().is_some_and(|next| (*next < 0.0) == (error < 0.0));
            return if (is_half && is_exceeded) || sum.is_infinite() { beyond } else { sum };
        }
        total
    }
}

/// Returns the rounded sum of two doubles, and the exact error of that rounding.
fn two_sum(left: f64, right: f64) -> (f64, f64) {
    let sum = left + right;
    if sum.is_infinite() {
        return (sum, sum);
    }
    let of_right = sum - left;
    (sum, (left - (sum - of_right)) + (right - of_right))
}

impl Accumulator for Expansion {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for value in values[0].as_primitive::<Float64Type>().iter().flatten() {
            self.count += 1;
            self.add(value);
        }
        Ok(())
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let parts = self.parts.iter().chain([&self.unbounded]).map(|part| (*part).into());
        let parts = ScalarValue::new_list_nullable(&Vec::from_iter(parts), &DataType::Float64);
        Ok(vec![self.count.into(), ScalarValue::List(parts)])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        self.count += states[0].as_primitive::<Int64Type>().iter().flatten().sum::<i64>();
        for parts in states[1].as_list::<i32>().iter().flatten() {
            parts.as_primitive::<Float64Type>().iter().flatten().for_each(|part| self.add(part));
        }
        Ok(())
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let divisor = if self.is_mean { self.count as f64 } else { 1.0 };
        Ok(ScalarValue::Float64((self.count != 0).then(|| self.total() / divisor)))
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.parts.capacity() * size_of::<f64>()
    }
}
