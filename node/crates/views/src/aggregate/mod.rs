//! Aggregate functions and their per-group states.
//!
//! Views and ad hoc queries share this implementation, so their results agree. A view persists the
//! states, while a query discards them.
//!
//! Property tests check these guarantees for every aggregate:
//!
//! - **Reload**: encoding a state, merging it into an empty one and continuing gives the same bytes
//!   as never storing it.
//! - **Batching**: batch boundaries do not affect the bytes.
//! - **Merge**: merging states in the same order gives the same bytes. In another order, only the
//!   last digits of floating-point sums differ.

mod bits;
mod call;
mod codec;
mod collection;
mod count;
mod distinct;
mod double_double;
mod exact;
mod first_last;
mod frequent;
mod grouped;
mod histogram;
mod hyperloglog;
pub(crate) mod item;
mod min_max;
mod model;
mod moments;
mod names;
mod quantile;
pub(crate) mod retractable;
mod rows;
mod sum;
mod tag;
#[cfg(test)]
mod tests;
mod words;

use std::any::Any;
use std::fmt::Debug;

use arrow::array::{ArrayRef, BooleanArray};
use arrow::datatypes::DataType;

pub(crate) use collection::VALUE_BYTES_MIN;
pub use collection::{COLLECTED_MIB_MAX, Collector};
pub use frequent::{COUNTERS_FOR_EACH, COUNTERS_MIN, K_MAX};
pub use histogram::BOUNDS_MAX;
pub use model::{Class, FEATURES_MAX, Learner, Model, ModelError};
pub use quantile::RELATIVE_ERROR_MAX;

/// An aggregate function.
#[derive(Clone, Debug, PartialEq)]
pub enum Aggregate {
    /// The number of rows in which no argument is null.
    Count,
    /// The sum. Exact for integers and decimals; doubles are added in row order.
    Sum,
    /// The mean. That of decimals is truncated.
    Avg,
    /// The mean of decimals, rounded half away from zero. Its state is that of `Avg`.
    RoundedAvg,
    /// The smallest value.
    Min,
    /// The largest value.
    Max,
    /// `var_samp`, `var_pop`.
    Variance {
        /// True to divide by `n - 1` instead of `n`.
        sample: bool,
    },
    /// `stddev_samp`, `stddev_pop`.
    Deviation {
        /// True to divide by `n - 1` instead of `n`.
        sample: bool,
    },
    /// `covar_samp`, `covar_pop`.
    Covariance {
        /// True to divide by `n - 1` instead of `n`.
        sample: bool,
    },
    /// `corr`.
    Correlation,
    /// `regr_…(y, x)`.
    Regression(Regression),
    /// `bool_and`.
    BoolAnd,
    /// `bool_or`.
    BoolOr,
    /// `bit_and`.
    BitAnd,
    /// `bit_or`.
    BitOr,
    /// `bit_xor`.
    BitXor,
    /// The value of the first row in sort order. The sort keys follow the value as arguments.
    First {
        /// The order of each sort key. If empty, arrival order is used.
        orders: Vec<Order>,
        /// True to skip rows whose value is null.
        ignore_nulls: bool,
    },
    /// Like `First`, for the last row.
    Last {
        /// The order of each sort key. If empty, arrival order is used.
        orders: Vec<Order>,
        /// True to skip rows whose value is null.
        ignore_nulls: bool,
    },
    /// The first argument where the second is smallest.
    ArgMin,
    /// The first argument where the second is largest.
    ArgMax,
    /// The approximate number of distinct values.
    ApproxDistinct,
    /// An approximate quantile.
    ApproxQuantile {
        /// The quantile, from 0 to 1.
        quantile: f64,
    },
    /// The most frequent values, with their counts.
    FrequentItems {
        /// The number of values to return.
        k: usize,
    },
    /// The number of values in each bucket.
    Histogram {
        /// Ascending bounds. One bucket lies below the first bound, and one starts at each bound.
        bounds: Vec<f64>,
    },
    /// A model that is fitted to the rows, as JSON.
    Model(Learner),
    /// A function of all values of a group, such as `array_agg`. The sort keys follow the value as
    /// arguments. See [`AggregateCall::fold_states`].
    Collected {
        /// The SQL name.
        name: &'static str,
        /// The order of each sort key.
        orders: Vec<Order>,
    },
}

/// A statistic of the least-squares line through the points `(x, y)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Regression {
    Slope,
    Intercept,
    R2,
    Count,
    AvgX,
    AvgY,
    Sxx,
    Syy,
    Sxy,
}

/// The order of one sort key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Order {
    /// True to sort the largest value first.
    pub descending: bool,
    /// True to sort nulls before other values.
    pub nulls_first: bool,
}

/// The representation of an aggregate's input or output: values or encoded states.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AggregateMode {
    /// Values of the argument or output type.
    #[default]
    Values,
    /// `Binary` states of this aggregate, as written by [`States::encode`].
    State,
}

/// An aggregate with its types.
#[derive(Clone, Debug, PartialEq)]
pub struct AggregateCall {
    /// The function.
    pub aggregate: Aggregate,
    /// True if each distinct value counts once.
    pub distinct: bool,
    /// The argument types. `count(*)` has none; `First` and `Last` have the value followed by the
    /// sort keys.
    pub arguments: Vec<DataType>,
    /// The input representation. With [`AggregateMode::State`], the only argument is the state.
    pub input: AggregateMode,
    /// The output representation.
    pub output: AggregateMode,
    /// The result type.
    pub output_type: DataType,
}

/// Tells for each value whether it is erased.
pub type AreErased<'a> = dyn Fn(&ArrayRef) -> Result<Vec<bool>, StateError> + 'a;

/// The states of one aggregate, for groups in slots `0..len`.
pub trait States: Any + Send + Sync + Debug {
    /// Sets the number of slots. New slots hold the empty state.
    fn resize(&mut self, slots: usize);

    /// Adds rows in order; row `i` belongs to slot `slots[i]`. Skips rows for which `keep` is not
    /// true.
    ///
    /// # Errors
    /// Fails if a state would exceed its size limit. The states in `slots` must then be discarded;
    /// the others are unchanged.
    fn update(
        &mut self,
        slots: &[u32],
        arguments: &[ArrayRef],
        keep: Option<&BooleanArray>,
    ) -> Result<(), StateError>;

    /// Returns true if a cheap check proves that `update` cannot fail for these rows. Otherwise the
    /// caller copies the affected states so that it can roll back.
    fn has_capacity(
        &self,
        slots: &[u32],
        arguments: &[ArrayRef],
        keep: Option<&BooleanArray>,
    ) -> bool {
        let _ = (slots, arguments, keep);
        false
    }

    /// Returns false if no update can exceed a size limit, whatever the rows.
    fn is_bounded(&self) -> bool {
        true
    }

    /// Returns true if a slot's set of distinct values is too large to be stored as one state.
    fn is_large(&self, slot: u32) -> bool {
        let _ = slot;
        false
    }

    /// Returns true if [`States::insert`] no longer changes a slot.
    fn is_full(&self, slot: u32) -> bool {
        let _ = slot;
        false
    }

    /// Empties a slot's set of distinct values and passes the encoding of each to `visit`. Does
    /// nothing unless [`AggregateCall::keeps_values`], or the aggregate collects values.
    fn drain(&mut self, slot: u32, visit: &mut dyn FnMut(&[u8])) {
        let _ = (slot, visit);
    }

    /// Adds a value that [`States::drain`] returned to a slot.
    ///
    /// # Errors
    /// Fails if the bytes are not a value of this aggregate.
    fn insert(&mut self, slot: u32, value: &[u8]) -> Result<(), StateError> {
        let _ = slot;
        Err(codec::Reader::new(value, "an aggregate").malformed("it has no distinct values"))
    }

    /// Removes from a slot what it keeps of the rows in which an argument has an erased value. The
    /// aggregate must keep values of that argument.
    ///
    /// # Errors
    /// Fails if the values cannot be listed, or `are_erased` fails.
    fn erase(
        &mut self,
        slot: u32,
        argument: usize,
        are_erased: &AreErased<'_>,
    ) -> Result<(), StateError> {
        let _ = (slot, argument, are_erased);
        Err(codec::Reader::new(&[], "an aggregate").malformed("it keeps no values"))
    }

    /// Appends a slot's state in a versioned, self-delimiting encoding.
    fn encode(&self, slot: u32, out: &mut Vec<u8>);

    /// Consumes one encoded state from `bytes` and merges it into a slot. Merging into an empty
    /// slot copies the state exactly.
    ///
    /// # Errors
    /// Fails if the bytes are not a state of this aggregate, or a size limit is exceeded.
    fn merge(&mut self, slot: u32, bytes: &mut &[u8]) -> Result<(), StateError>;

    /// Consumes and discards one encoded state from `bytes`.
    ///
    /// # Errors
    /// Fails if the bytes are not a state of this aggregate.
    fn skip(&self, bytes: &mut &[u8]) -> Result<(), StateError>;

    /// Merges the slots `numbers` of `from` into `slots`. Equivalent to [`States::encode`] followed
    /// by [`States::merge`].
    ///
    /// # Errors
    /// Fails if a size limit is exceeded.
    fn absorb(
        &mut self,
        slots: &[u32],
        from: &dyn States,
        numbers: &[u32],
    ) -> Result<(), StateError> {
        let mut bytes = Vec::new();
        for (&slot, &number) in slots.iter().zip(numbers) {
            bytes.clear();
            from.encode(number, &mut bytes);
            self.merge(slot, &mut bytes.as_slice())?;
        }
        Ok(())
    }

    /// Returns the results of these slots, as values or encoded states.
    ///
    /// # Errors
    /// Fails if a result is out of range for its type.
    fn finish(&self, slots: &[u32]) -> Result<ArrayRef, StateError>;

    /// Retains only these slots and renumbers them from 0 in the given order.
    fn keep(&mut self, slots: &[u32]);

    /// Returns the approximate memory usage in bytes.
    fn bytes(&self) -> usize;
}

/// An error updating, decoding or finishing aggregate states.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// A result does not fit its type.
    #[error("{what} does not fit {output_type}")]
    Overflow {
        /// The name of the aggregate, such as "sum".
        what: &'static str,
        /// The SQL name of the result type.
        output_type: String,
    },
    /// A group's state would exceed its size limit.
    #[error("{what} of one group has more than {max} {unit}; {instead}")]
    TooLarge {
        /// The name of the aggregate.
        what: &'static str,
        /// The limit.
        max: usize,
        /// The unit of the limit.
        unit: &'static str,
        /// A suggested alternative.
        instead: &'static str,
    },
    /// The bytes are not a valid state.
    #[error("a stored state of {what} is malformed: {reason}")]
    Malformed {
        /// The name of the aggregate.
        what: &'static str,
        /// A description of the problem.
        reason: String,
    },
}

/// The aggregate does not support these arguments.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} of {arguments} cannot be maintained incrementally")]
pub struct UnsupportedAggregate {
    /// The name of the aggregate.
    pub what: String,
    /// The argument types.
    pub arguments: String,
}
