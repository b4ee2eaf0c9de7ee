//! `sum` and `avg` of numbers.
//!
//! Integers and decimals are added in a type that is too wide to overflow, so only the final result
//! can be out of range. The state is that total and, for `avg`, the number of values.

mod finish;
mod groups;
mod single;

use std::sync::Arc;

use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Decimal128Type, Decimal256Type, Field, FieldRef, Float64Type,
    Int64Type, TimeUnit,
};
use datafusion::common::Result;
use datafusion::common::types::NativeType;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::function::{AccumulatorArgs, StateFieldsArgs};
use datafusion::logical_expr::utils::{AggregateOrderSensitivity, format_state_name};
use datafusion::logical_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Coercion, GroupsAccumulator, ReversedUDAF,
    Signature, TypeSignature, TypeSignatureClass,
};

use self::finish::Finish;
use self::groups::Groups;
use self::single::{Distinct, Single, SlidingFloats};
use super::types::Digits;

pub(super) use self::groups::filtered;

/// The most digits of which 2^63 values add up within 128 bits.
const NARROW_DIGITS_MAX: u8 = 19;

/// Registers the functions of this module.
pub fn register(state: &mut SessionState) -> Result<()> {
    for (name, is_mean) in [("sum", false), ("avg", true)] {
        let plain = state.udaf(name)?;
        let mut signature = plain.signature().clone();
        if is_mean && let TypeSignature::OneOf(forms) = &mut signature.type_signature {
            // The mean of intervals is that of their lengths.
            let (from, to) = (TypeSignatureClass::Interval, TypeSignatureClass::Duration);
            let length =
                Coercion::new_implicit(to, vec![from], NativeType::Duration(TimeUnit::Microsecond));
            forms.push(TypeSignature::Coercible(vec![length]));
        }
        let total = Total { plain, signature, is_mean };
        state.register_udaf(Arc::new(total.into()))?;
    }
    Ok(())
}

/// Returns true if the function is the `avg` that rounds decimals instead of truncating them.
pub fn rounds_mean(function: &AggregateUDF) -> bool {
    function.inner().downcast_ref::<Total>().is_some_and(|total| total.is_mean)
}

/// The types of the values and of their total.
#[derive(Clone, Copy)]
enum Kind {
    Integers,
    NarrowDecimals,
    WideDecimals,
    Floats,
}

impl Kind {
    /// Returns `None` for the calls that are left to DataFusion.
    fn of(values: &DataType, is_distinct: bool) -> Option<Kind> {
        match values {
            DataType::Int64 => Some(Kind::Integers),
            DataType::Decimal128(..=NARROW_DIGITS_MAX, 0..) => Some(Kind::NarrowDecimals),
            DataType::Decimal128(_, 0..) => Some(Kind::WideDecimals),
            DataType::Float64 if !is_distinct => Some(Kind::Floats),
            _ => None,
        }
    }

    fn total_type(self) -> DataType {
        match self {
            Kind::Integers | Kind::NarrowDecimals => Decimal128Type::DATA_TYPE,
            Kind::WideDecimals => Decimal256Type::DATA_TYPE,
            Kind::Floats => DataType::Float64,
        }
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Total {
    plain: Arc<AggregateUDF>,
    signature: Signature,
    is_mean: bool,
}

impl Total {
    fn call(&self, args: &AccumulatorArgs<'_>) -> Option<(Kind, Finish)> {
        let input = args.expr_fields.first()?.data_type().clone();
        let kind = Kind::of(&input, args.is_distinct)?;
        Some((kind, Finish { is_mean: self.is_mean, input, output: args.return_type().clone() }))
    }
}

impl AggregateUDFImpl for Total {
    fn name(&self) -> &str {
        self.plain.name()
    }

    fn aliases(&self) -> &[String] {
        self.plain.aliases()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match types.first().and_then(Digits::of) {
            Some(digits) if self.is_mean => Ok(digits.quotient(0).data_type()),
            Some(_) | None => self.plain.return_type(types),
        }
    }

    fn state_fields(&self, args: StateFieldsArgs<'_>) -> Result<Vec<FieldRef>> {
        let input = args.input_fields[0].data_type();
        let Some(kind) = Kind::of(input, args.is_distinct) else {
            return self.plain.state_fields(args);
        };
        let field = |name, data_type| {
            Arc::new(Field::new(format_state_name(args.name, name), data_type, true))
        };
        if args.is_distinct {
            return Ok(vec![field("values", DataType::new_list(input.clone(), true))]);
        }
        let count = self.is_mean.then(|| field("count", DataType::UInt64));
        Ok([field("sum", kind.total_type())].into_iter().chain(count).collect())
    }

    fn accumulator(&self, args: AccumulatorArgs<'_>) -> Result<Box<dyn Accumulator>> {
        let Some((kind, finish)) = self.call(&args) else { return self.plain.accumulator(args) };
        Ok(match (kind, args.is_distinct) {
            (Kind::Integers, true) => Distinct::<Int64Type>::boxed(finish),
            (Kind::NarrowDecimals | Kind::WideDecimals, true) => {
                Distinct::<Decimal128Type>::boxed(finish)
            }
            (Kind::Integers, _) => Box::new(Single::of_integers(finish)),
            (Kind::NarrowDecimals, _) => {
                Box::new(Single::<Decimal128Type, Decimal128Type>::new(finish))
            }
            (Kind::WideDecimals, _) => {
                Box::new(Single::<Decimal128Type, Decimal256Type>::new(finish))
            }
            (Kind::Floats, _) => Box::new(Single::<Float64Type, Float64Type>::new(finish)),
        })
    }

    fn create_sliding_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn Accumulator>> {
        match self.call(&args) {
            Some((Kind::Floats, finish)) => Ok(Box::new(SlidingFloats::new(finish))),
            Some(_) => self.accumulator(args),
            None => self.plain.create_sliding_accumulator(args),
        }
    }

    fn groups_accumulator_supported(&self, args: AccumulatorArgs<'_>) -> bool {
        self.plain.groups_accumulator_supported(args)
    }

    fn create_groups_accumulator(
        &self,
        args: AccumulatorArgs<'_>,
    ) -> Result<Box<dyn GroupsAccumulator>> {
        let Some((kind, finish)) = self.call(&args) else {
            return self.plain.create_groups_accumulator(args);
        };
        Ok(match kind {
            Kind::Integers => Box::new(Groups::<Int64Type, Decimal128Type>::new(finish)),
            Kind::NarrowDecimals => Box::new(Groups::<Decimal128Type, Decimal128Type>::new(finish)),
            Kind::WideDecimals => Box::new(Groups::<Decimal128Type, Decimal256Type>::new(finish)),
            Kind::Floats => Box::new(Groups::<Float64Type, Float64Type>::new(finish)),
        })
    }

    fn order_sensitivity(&self) -> AggregateOrderSensitivity {
        AggregateOrderSensitivity::Insensitive
    }

    fn reverse_expr(&self) -> ReversedUDAF {
        ReversedUDAF::Identical
    }
}
