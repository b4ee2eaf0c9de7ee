//! The total of one group or window frame.

use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, ArrowNativeTypeOp, AsArray, Decimal256Array, Float64Array, PrimitiveArray,
};
use arrow::compute::sum;
use arrow::datatypes::{
    ArrowPrimitiveType, Decimal128Type, Float64Type, Int64Type, UInt64Type, i256,
};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::Accumulator;

use super::finish::Finish;

fn result(finish: &Finish, total: &dyn Array, count: u64) -> Result<ScalarValue> {
    ScalarValue::try_from_array(&finish.results(total, &[count])?, 0)
}

/// Adds values of type `T` into a total of type `S`.
#[derive(Debug)]
pub(super) struct Single<T: ArrowPrimitiveType, S: ArrowPrimitiveType> {
    finish: Finish,
    total: S::Native,
    /// The number of values. For a sum of merged states, it only tells whether there are any.
    count: u64,
    /// Adds exact values, none of which is null.
    add_all: fn(&[T::Native]) -> S::Native,
}

impl Single<Int64Type, Decimal128Type> {
    pub(super) fn of_integers(finish: Finish) -> Self {
        Single { add_all: add_halves, ..Single::new(finish) }
    }
}

/// Adds the upper and the lower halves of integers separately, which the CPU does for several at
/// once. Neither total can overflow within a chunk.
fn add_halves(values: &[i64]) -> i128 {
    let totals = values.chunks(1 << 30).map(|chunk| {
        let (upper, lower) = chunk.iter().fold((0_i64, 0_i64), |(upper, lower), value| {
            (upper.wrapping_add(value >> 32), lower.wrapping_add(value & 0xffff_ffff))
        });
        (i128::from(upper) << 32) + i128::from(lower)
    });
    totals.sum()
}

impl<T: ArrowPrimitiveType, S: ArrowPrimitiveType<Native: From<T::Native>>> Single<T, S> {
    pub(super) fn new(finish: Finish) -> Single<T, S> {
        let add_all = |values: &[T::Native]| {
            values.iter().fold(S::Native::ZERO, |total, value| total.add_wrapping((*value).into()))
        };
        Single { finish, total: S::Native::ZERO, count: 0, add_all }
    }

    fn total(&self) -> PrimitiveArray<S> {
        [(self.count != 0).then_some(self.total)].into_iter().collect()
    }

    /// Returns the total and the number of the values in a batch.
    fn of_batch(&self, values: &ArrayRef) -> (S::Native, u64) {
        let add = |total: S::Native, value: T::Native| total.add_wrapping(value.into());
        let (zero, values) = (S::Native::ZERO, values.as_primitive::<T>());
        let total = match values.nulls() {
            // Arrow's kernel adds several floats at once.
            _ if T::DATA_TYPE.is_floating() => sum(values).map_or(zero, Into::into),
            Some(nulls) => nulls.valid_indices().map(|row| values.value(row)).fold(zero, add),
            None => (self.add_all)(values.values()),
        };
        (total, (values.len() - values.null_count()) as u64)
    }
}

impl<T, S> Accumulator for Single<T, S>
where
    T: ArrowPrimitiveType + Debug,
    S: ArrowPrimitiveType<Native: From<T::Native>> + Debug,
{
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let (total, count) = self.of_batch(&values[0]);
        (self.total, self.count) = (self.total.add_wrapping(total), self.count + count);
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        let (total, count) = self.of_batch(&values[0]);
        (self.total, self.count) = (self.total.sub_wrapping(total), self.count - count);
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        result(&self.finish, &self.total(), self.count)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let count = self.finish.is_mean.then_some(self.count.into());
        Ok([ScalarValue::try_from_array(&self.total(), 0)?].into_iter().chain(count).collect())
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        let Some(total) = sum(states[0].as_primitive::<S>()) else { return Ok(()) };
        self.total = self.total.add_wrapping(total);
        self.count +=
            states.get(1).and_then(|it| sum(it.as_primitive::<UInt64Type>())).unwrap_or(1);
        Ok(())
    }

    fn size(&self) -> usize {
        size_of_val(self)
    }
}

/// Adds the distinct values of an exact type.
#[derive(Debug)]
pub(super) struct Distinct<T: ArrowPrimitiveType> {
    finish: Finish,
    total: i256,
    occurrences: HashMap<T::Native, u64>,
}

impl<T: ArrowPrimitiveType<Native: Eq + Hash + Into<i256>> + Debug> Distinct<T> {
    pub(super) fn boxed(finish: Finish) -> Box<dyn Accumulator> {
        Box::new(Distinct::<T> { finish, total: i256::ZERO, occurrences: HashMap::new() })
    }
}

impl<T: ArrowPrimitiveType<Native: Eq + Hash + Into<i256>> + Debug> Accumulator for Distinct<T> {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for value in values[0].as_primitive::<T>().iter().flatten() {
            *self.occurrences.entry(value).or_insert_with(|| {
                self.total = self.total.wrapping_add(value.into());
                0
            }) += 1;
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for value in values[0].as_primitive::<T>().iter().flatten() {
            match self.occurrences.remove(&value) {
                Some(count @ 2..) => _ = self.occurrences.insert(value, count - 1),
                Some(_) | None => self.total = self.total.wrapping_sub(value.into()),
            }
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let count = self.occurrences.len() as u64;
        result(
            &self.finish,
            &Decimal256Array::from(vec![(count != 0).then_some(self.total)]),
            count,
        )
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        let values = PrimitiveArray::<T>::from_iter_values(self.occurrences.keys().copied());
        let values = Arc::new(values.with_data_type(self.finish.input.clone()));
        Ok(vec![SingleRowListArrayBuilder::new(values).build_list_scalar()])
    }

    fn merge_batch(&mut self, states: &[ArrayRef]) -> Result<()> {
        states[0].as_list::<i32>().iter().flatten().try_for_each(|it| self.update_batch(&[it]))
    }

    fn size(&self) -> usize {
        size_of_val(self) + self.occurrences.capacity() * size_of::<(T::Native, u64)>()
    }
}

/// Adds the floats of a sliding frame without subtracting those that leave it. A subtraction would
/// not undo a NaN, an infinity, or the rounding that a large value caused.
#[derive(Debug)]
pub(super) struct SlidingFloats {
    finish: Finish,
    /// For each of the older values, from the newest to the oldest, the total up to that value.
    older: Vec<f64>,
    newer: Vec<f64>,
    newer_total: f64,
}

impl SlidingFloats {
    pub(super) fn new(finish: Finish) -> SlidingFloats {
        SlidingFloats { finish, older: Vec::new(), newer: Vec::new(), newer_total: 0.0 }
    }
}

impl Accumulator for SlidingFloats {
    fn update_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for value in values[0].as_primitive::<Float64Type>().iter().flatten() {
            self.newer.push(value);
            self.newer_total += value;
        }
        Ok(())
    }

    fn retract_batch(&mut self, values: &[ArrayRef]) -> Result<()> {
        for _ in values[0].null_count()..values[0].len() {
            if self.older.is_empty() {
                self.older.extend(self.newer.drain(..).rev().scan(0.0, |total, value| {
                    *total += value;
                    Some(*total)
                }));
                self.newer_total = 0.0;
            }
            self.older.pop();
        }
        Ok(())
    }

    fn supports_retract_batch(&self) -> bool {
        true
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        let count = (self.older.len() + self.newer.len()) as u64;
        let total = self.older.last().unwrap_or(&0.0) + self.newer_total;
        result(&self.finish, &Float64Array::from(vec![(count != 0).then_some(total)]), count)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        internal_err!("a window frame has no partial state")
    }

    fn merge_batch(&mut self, _states: &[ArrayRef]) -> Result<()> {
        internal_err!("a window frame has no partial state")
    }

    fn size(&self) -> usize {
        size_of_val(self) + (self.older.capacity() + self.newer.capacity()) * size_of::<f64>()
    }
}
