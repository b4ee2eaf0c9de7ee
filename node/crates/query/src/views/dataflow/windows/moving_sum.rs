//! `sum` and `avg` of the doubles in a moving frame, whose bits depend on that frame alone.
//!
//! The total is kept exactly, so adding the negation of a value removes it without a trace. Values
//! that could make it overflow have a total of their own, in a larger unit. Those that are not
//! finite are counted.

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{Accumulator, AggregateUDFImpl, Signature, Volatility};

use crate::views::dataflow::reference::exact_sum::Expansion;

/// The largest magnitude of which 2^63 values add up without overflow.
const ORDINARY_MAX: f64 = 1e288;

/// The unit in which larger values are ordinary. Dividing by a power of two is exact.
const LARGE_UNIT: f64 = (1_u128 << 70) as f64;

const NAMES: [&str; 2] = ["moving_sum", "moving_avg"];

/// The aggregate function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct MovingSum {
    is_mean: bool,
    signature: Signature,
}

/// The totals of the current frame.
#[derive(Debug, Default)]
struct Frame {
    is_mean: bool,
    /// The number of values that are not null.
    count: i64,
    ordinary: Expansion,
    large: Expansion,
    /// The numbers of positive and negative infinities. A NaN counts as one of each.
    infinities: [i64; 2],
}

impl MovingSum {
    pub fn new(is_mean: bool) -> MovingSum {
        MovingSum {
            is_mean,
            signature: Signature::exact(vec![DataType::Float64], Volatility::Immutable),
        }
    }

    pub fn is_named(name: &str) -> bool {
        NAMES.contains(&name)
    }
}

impl AggregateUDFImpl for MovingSum {
    fn name(&self) -> &str {
        NAMES[usize::from(self.is_mean)]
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
    /// Adds values with a weight of 1 or -1.
    fn add(&mut self, values: &ArrayRef, weight: i64) {
        for value in values.as_primitive::<Float64Type>().iter().flatten() {
            self.count += weight;
            if value.abs() <= ORDINARY_MAX {
                self.ordinary.add(weight as f64 * value);
            } else if value.is_finite() {
                self.large.add(weight as f64 * value / LARGE_UNIT);
            } else {
                self.infinities[0] += weight * i64::from(value != f64::NEG_INFINITY);
                self.infinities[1] += weight * i64::from(value != f64::INFINITY);
            }
        }
    }
}

impl Accumulator for Frame {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0], 1);
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        self.add(&values[0], -1);
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let divisor = if self.is_mean { self.count as f64 } else { 1.0 };
        let result = match self.infinities {
            [0, 0] => (self.ordinary.total() + LARGE_UNIT * self.large.total()) / divisor,
            [_, 0] => f64::INFINITY,
            [0, _] => f64::NEG_INFINITY,
            _ => f64::NAN,
        };
        Ok(ScalarValue::Float64((self.count != 0).then_some(result)))
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window frame has no partial state")
    }

    fn merge_batch(&mut self, _states: &[ArrayRef]) -> Result<()> {
        internal_err!("a window frame has no partial state")
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}
