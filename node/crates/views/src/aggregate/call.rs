//! Selects the kernel for an aggregate and its argument types.

use std::fmt::Debug;
use std::marker::PhantomData;
use std::sync::Arc;

use arrow::array::ArrowPrimitiveType;
use arrow::datatypes::{
    DataType, Decimal32Type, Decimal64Type, Decimal128Type, Decimal256Type, Float32Type,
    Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, UInt8Type, UInt16Type, UInt32Type,
    UInt64Type, i256,
};

use super::bits::{Bits, Bitwise};
use super::collection::{Collection, Collector};
use super::count::Count;
use super::distinct::Distinct;
use super::first_last::FirstLast;
use super::frequent::{FrequentItems, K_MAX};
use super::grouped::Grouped;
use super::histogram::Histogram;
use super::hyperloglog::ApproxDistinct;
use super::item::{Item, ItemBytes};
use super::min_max::{Booleans, Direction, Fixed, MinMaxBytes, MinMaxFixed, Wides, Words};
use super::model::Trainer;
use super::moments::{Points, Statistic, Variance};
use super::quantile::ApproxQuantile;
use super::sum::{Sum, Totals};
use super::words::{Shape, shape, with_word_type};
use super::{Aggregate, AggregateCall, AggregateMode, Order, States, UnsupportedAggregate};

type MaybeStates = Option<Box<dyn States>>;

impl AggregateCall {
    /// Creates the states of this aggregate, with no slots.
    ///
    /// # Errors
    /// Fails if the aggregate does not support these arguments.
    pub fn states(&self) -> Result<Box<dyn States>, UnsupportedAggregate> {
        self.make().ok_or_else(|| {
            let arguments: Vec<_> = self.arguments.iter().map(DataType::to_string).collect();
            let distinct = if self.distinct { "DISTINCT " } else { "" };
            UnsupportedAggregate {
                what: self.aggregate.name().to_owned(),
                arguments: format!("({distinct}{})", arguments.join(", ")),
            }
        })
    }

    /// Like [`AggregateCall::states`], and also for the calls that would make a new view a
    /// dataflow. A fold with a history gains them. `collector` is the function of an
    /// [`Aggregate::Collected`].
    ///
    /// # Errors
    /// Fails if the aggregate does not support these arguments.
    pub fn fold_states(
        &self,
        collector: Option<&Arc<dyn Collector>>,
    ) -> Result<Box<dyn States>, UnsupportedAggregate> {
        self.states().or_else(|error| self.make_added(collector).ok_or(error))
    }

    fn make_added(&self, collector: Option<&Arc<dyn Collector>>) -> MaybeStates {
        match (&self.aggregate, &self.arguments[..]) {
            (Aggregate::Collected { orders, .. }, _) => {
                Some(Grouped::states(Collection::new(self, orders, Arc::clone(collector?))?, self))
            }
            (_, [argument]) if self.distinct && self.needs_no_states() => {
                Some(Grouped::states(Distinct::of_rows(self, argument)?, self))
            }
            _ if self.sums_intervals() => self.totals_of::<Decimal256Type, i256>(0, false),
            _ => None,
        }
    }

    /// Returns true if the state is a set of distinct values.
    #[must_use]
    pub fn keeps_values(&self) -> bool {
        self.distinct && !self.aggregate.is_same_over_distinct()
    }

    fn make(&self) -> MaybeStates {
        let first = self.arguments.first();
        if self.keeps_values() {
            return self.distinct(first?);
        }
        match &self.aggregate {
            Aggregate::Count => Some(Grouped::states(Count, self)),
            Aggregate::Sum => self.totals(first?, false),
            Aggregate::Avg | Aggregate::RoundedAvg => self.totals(first?, true),
            Aggregate::Min => self.min_max(first?, false),
            Aggregate::Max => self.min_max(first?, true),
            Aggregate::Variance { sample } => self.variance(*sample, false),
            Aggregate::Deviation { sample } => self.variance(*sample, true),
            Aggregate::Covariance { sample } => {
                self.points(Statistic::Covariance { is_sample: *sample })
            }
            Aggregate::Correlation => self.points(Statistic::Correlation),
            Aggregate::Regression(regression) => self.points(Statistic::Regression(*regression)),
            Aggregate::BoolAnd => self.booleans(Bitwise::And),
            Aggregate::BoolOr => self.booleans(Bitwise::Or),
            Aggregate::BitAnd => self.bits(Bitwise::And),
            Aggregate::BitOr => self.bits(Bitwise::Or),
            Aggregate::BitXor => self.bits(Bitwise::Xor),
            Aggregate::First { orders, ignore_nulls } => {
                self.first_last(orders, false, if *ignore_nulls { vec![0] } else { vec![] })
            }
            Aggregate::Last { orders, ignore_nulls } => {
                let orders: Vec<_> = orders.iter().map(|order| order.reversed()).collect();
                self.first_last(&orders, true, if *ignore_nulls { vec![0] } else { vec![] })
            }
            Aggregate::ArgMin => self.first_last(&[Order::ASCENDING], false, vec![1]),
            Aggregate::ArgMax => self.first_last(&[Order::ASCENDING.reversed()], false, vec![1]),
            Aggregate::ApproxDistinct => self.approx_distinct(first?),
            Aggregate::ApproxQuantile { quantile } => self.approx_quantile(*quantile),
            Aggregate::FrequentItems { k } => self.frequent_items(first?, *k),
            Aggregate::Histogram { bounds } => self.histogram(bounds),
            Aggregate::Collected { .. } => None,
            Aggregate::Model(learner) => {
                Some(Grouped::states(Trainer::new(*learner, &self.arguments)?, self))
            }
        }
    }

    fn totals(&self, argument: &DataType, is_mean: bool) -> MaybeStates {
        match argument {
            DataType::Int8 => self.totals_of::<Int8Type, i128>(0, is_mean),
            DataType::Int16 => self.totals_of::<Int16Type, i128>(0, is_mean),
            DataType::Int32 => self.totals_of::<Int32Type, i128>(0, is_mean),
            DataType::Int64 => self.totals_of::<Int64Type, i128>(0, is_mean),
            DataType::UInt8 => self.totals_of::<UInt8Type, i128>(0, is_mean),
            DataType::UInt16 => self.totals_of::<UInt16Type, i128>(0, is_mean),
            DataType::UInt32 => self.totals_of::<UInt32Type, i128>(0, is_mean),
            DataType::UInt64 => self.totals_of::<UInt64Type, i128>(0, is_mean),
            DataType::Float32 => self.totals_of::<Float32Type, f64>(0, is_mean),
            DataType::Float64 => self.totals_of::<Float64Type, f64>(0, is_mean),
            DataType::Decimal32(_, scale) => self.totals_of::<Decimal32Type, i128>(*scale, is_mean),
            DataType::Decimal64(_, scale) => self.totals_of::<Decimal64Type, i128>(*scale, is_mean),
            DataType::Decimal128(_, scale) => {
                self.totals_of::<Decimal128Type, i256>(*scale, is_mean)
            }
            _ => None,
        }
    }

    fn totals_of<T, S>(&self, scale: i8, is_mean: bool) -> MaybeStates
    where
        T: ArrowPrimitiveType + Debug,
        S: Sum + From<T::Native>,
    {
        let output_type = self.output_type.clone();
        let rounds = self.aggregate == Aggregate::RoundedAvg;
        let kernel: Totals<T, S> =
            Totals { is_mean, rounds, scale, output_type, types: PhantomData };
        Some(Grouped::states(kernel, self))
    }

    fn min_max(&self, argument: &DataType, is_max: bool) -> MaybeStates {
        let end = Direction { is_max, data_type: argument.clone() };
        match shape(argument)? {
            Shape::Bytes => Some(Grouped::states(MinMaxBytes { end }, self)),
            Shape::Wide => Some(self.min_max_of::<Wides>(end)),
            Shape::Word => Some(with_word_type!(
                argument,
                T => self.min_max_of::<Words<T>>(end),
                self.min_max_of::<Booleans>(end)
            )),
        }
    }

    fn min_max_of<F: Fixed>(&self, end: Direction) -> Box<dyn States> {
        let kernel: MinMaxFixed<F> = MinMaxFixed { end, values: PhantomData };
        Grouped::states(kernel, self)
    }

    fn variance(&self, is_sample: bool, is_deviation: bool) -> MaybeStates {
        self.are_numbers(1).then(|| Grouped::states(Variance { is_sample, is_deviation }, self))
    }

    fn points(&self, statistic: Statistic) -> MaybeStates {
        let output_type = self.output_type.clone();
        self.are_numbers(2).then(|| Grouped::states(Points { statistic, output_type }, self))
    }

    /// Returns true if there are exactly `count` numeric arguments, or the input is a state.
    fn are_numbers(&self, count: usize) -> bool {
        match self.input {
            AggregateMode::State => true,
            AggregateMode::Values => {
                self.arguments.len() == count && self.arguments.iter().all(DataType::is_numeric)
            }
        }
    }

    fn booleans(&self, bitwise: Bitwise) -> MaybeStates {
        let argument = self.arguments.first()?;
        (*argument == DataType::Boolean)
            .then(|| Grouped::states(Bits::new(bitwise, DataType::Boolean), self))
    }

    fn bits(&self, bitwise: Bitwise) -> MaybeStates {
        let argument = self.arguments.first()?;
        argument.is_integer().then(|| Grouped::states(Bits::new(bitwise, argument.clone()), self))
    }

    fn distinct(&self, argument: &DataType) -> MaybeStates {
        let is_over_set = matches!(
            self.aggregate,
            Aggregate::Count
                | Aggregate::Sum
                | Aggregate::Avg
                | Aggregate::RoundedAvg
                | Aggregate::Variance { .. }
                | Aggregate::Deviation { .. }
                | Aggregate::BitXor
        );
        if !is_over_set || self.arguments.len() != 1 {
            return None;
        }
        let over = AggregateCall { distinct: false, input: AggregateMode::Values, ..self.clone() };
        over.make()?;
        Some(match shape(argument)? {
            Shape::Word => Grouped::states(Distinct::<u64>::new(self, argument), self),
            Shape::Wide => Grouped::states(Distinct::<u128>::new(self, argument), self),
            Shape::Bytes => Grouped::states(Distinct::<ItemBytes>::new(self, argument), self),
        })
    }

    fn first_last(&self, orders: &[Order], takes_last: bool, not_null: Vec<usize>) -> MaybeStates {
        let first_last = FirstLast::new(&self.arguments, orders, takes_last, not_null)?;
        Some(Grouped::states(first_last, self))
    }

    fn approx_distinct(&self, argument: &DataType) -> MaybeStates {
        // Merging sketches does not depend on the type of the original values.
        let shape = if self.input == AggregateMode::State { Shape::Word } else { shape(argument)? };
        Some(match shape {
            Shape::Word => self.approx_distinct_of::<u64>(),
            Shape::Wide => self.approx_distinct_of::<u128>(),
            Shape::Bytes => self.approx_distinct_of::<ItemBytes>(),
        })
    }

    fn approx_distinct_of<I: Item>(&self) -> Box<dyn States> {
        let output_type = self.output_type.clone();
        Grouped::states(ApproxDistinct::<I> { output_type, items: PhantomData }, self)
    }

    fn approx_quantile(&self, quantile: f64) -> MaybeStates {
        let output_type = self.output_type.clone();
        let is_valid = (0.0..=1.0).contains(&quantile) && self.are_numbers(1);
        is_valid.then(|| Grouped::states(ApproxQuantile { quantile, output_type }, self))
    }

    fn frequent_items(&self, argument: &DataType, k: usize) -> MaybeStates {
        if !(1..=K_MAX).contains(&k) {
            return None;
        }
        // For state input, take the value type from the output type.
        let argument = match (self.input, &self.output_type) {
            (AggregateMode::State, DataType::List(item)) => match item.data_type() {
                DataType::Struct(fields) => fields.first()?.data_type(),
                _ => return None,
            },
            (AggregateMode::State | AggregateMode::Values, _) => argument,
        };
        Some(match shape(argument)? {
            Shape::Word => self.frequent_items_of::<u64>(argument, k),
            Shape::Wide => self.frequent_items_of::<u128>(argument, k),
            Shape::Bytes => self.frequent_items_of::<ItemBytes>(argument, k),
        })
    }

    fn frequent_items_of<I: Item>(&self, argument: &DataType, k: usize) -> Box<dyn States> {
        let data_type = argument.clone();
        Grouped::states(FrequentItems::<I> { k, data_type, items: PhantomData }, self)
    }

    fn histogram(&self, bounds: &[f64]) -> MaybeStates {
        let is_valid = Histogram::are_bounds(bounds) && self.are_numbers(1);
        is_valid.then(|| Grouped::states(Histogram { bounds: bounds.to_vec() }, self))
    }
}
