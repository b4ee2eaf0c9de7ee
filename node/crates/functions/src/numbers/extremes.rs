//! `min` and `max` of floats in groups, with NaN as the largest value.
//!
//! DataFusion lets the value after a NaN replace it, and starts from the largest finite value, so
//! it misses an infinity. Its functions get all other types, except those of `nested_extremes`.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{ArrayRef, ArrowNativeTypeOp, AsArray, BooleanArray, PrimitiveArray};
use arrow::datatypes::{ArrowPrimitiveType, DataType, Float32Type, Float64Type};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::utils::AggregateOrderSensitivity;
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, ReversedUDAF,
    SetMonotonicity, Signature, StatisticsArgs,
};
use datafusion::physical_expr::NullState;

use super::nested_extremes::{NestedExtreme, has_nested_items};
use super::sum::filtered;

/// Registers the functions of this module.
pub fn register(state: &mut SessionState) -> Result<()> {
    for (name, wanted) in [("min", Ordering::Less), ("max", Ordering::Greater)] {
        let extreme = Extreme { plain: state.udaf(name)?, wanted };
        state.register_udaf(Arc::new(extreme.into()))?;
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Extreme {
    plain: Arc<AggregateUDF>,
    /// How the result compares with the other values.
    wanted: Ordering,
}

impl AggregateUDFImpl for Extreme {
    fn name(&self) -> &str {
        self.plain.name()
    }

    fn signature(&self) -> &Signature {
        self.plain.signature()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.plain.coerce_types(types)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.plain.return_type(types)
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        if has_nested_items(args.return_type()) {
            return NestedExtreme::boxed(args.return_type(), self.wanted, false);
        }
        self.plain.accumulator(args)
    }

    fn create_sliding_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn Accumulator>> {
        if has_nested_items(args.return_type()) {
            return NestedExtreme::boxed(args.return_type(), self.wanted, true);
        }
        self.plain.create_sliding_accumulator(args)
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs<'_>) -> bool {
        !has_nested_items(args.return_type()) && self.plain.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        match args.return_type() {
            DataType::Float32 => Ok(Groups::<Float32Type>::boxed(self.wanted)),
            DataType::Float64 => Ok(Groups::<Float64Type>::boxed(self.wanted)),
            _ => self.plain.create_groups_accumulator(args),
        }
    }

    fn is_descending(&self) -> Option<bool> {
        self.plain.is_descending()
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }

    fn value_from_stats(&self, args: &StatisticsArgs<'_>) -> Option<ScalarValue> {
        self.plain.value_from_stats(args)
    }

    fn set_monotonicity(&self, data_type: &DataType) -> SetMonotonicity {
        self.plain.inner().set_monotonicity(data_type)
    }
}

struct Groups<T: ArrowPrimitiveType> {
    wanted: Ordering,
    values: Vec<T::Native>,
    seen: NullState,
}

impl<T: ArrowPrimitiveType + Send> Groups<T> {
    fn boxed(wanted: Ordering) -> Box<dyn GroupsAccumulator> {
        Box::new(Groups::<T> { wanted, values: Vec::new(), seen: NullState::new() })
    }
}

impl<T: ArrowPrimitiveType + Send> GroupsAccumulator for Groups<T> {
    fn update_batch(
        &mut self,
        values: &[ArrayRef],
        groups: &[usize],
        filter: Option<&BooleanArray>,
        count: usize,
    ) -> Result<()> {
        let start = match self.wanted {
            Ordering::Less => T::Native::MAX_TOTAL_ORDER,
            Ordering::Equal | Ordering::Greater => T::Native::MIN_TOTAL_ORDER,
        };
        self.values.resize(count, start);
        self.seen.accumulate(
            groups,
            values[0].as_primitive::<T>(),
            filter,
            count,
            |group, value| {
                if value.compare(self.values[group]) == self.wanted {
                    self.values[group] = value;
                }
            },
        );
        Ok(())
    }

    fn evaluate(&mut self, emit_to: EmitTo) -> Result<ArrayRef> {
        let values = emit_to.take_needed(&mut self.values);
        Ok(Arc::new(PrimitiveArray::<T>::new(values.into(), self.seen.build(emit_to))))
    }

    fn state(&mut self, emit_to: EmitTo) -> Result<Vec<ArrayRef>> {
        Ok(vec![self.evaluate(emit_to)?])
    }

    fn merge_batch(&mut self, states: &[ArrayRef], groups: &[usize], count: usize) -> Result<()> {
        self.update_batch(states, groups, None, count)
    }

    fn convert_to_state(
        &self,
        values: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<Vec<ArrayRef>> {
        Ok(vec![Arc::new(filtered(values[0].as_primitive::<T>(), filter))])
    }

    fn size(&self) -> usize {
        self.values.capacity() * size_of::<T::Native>() + self.seen.size()
    }
}
