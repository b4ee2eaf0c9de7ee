//! Checked arithmetic on columns of integers, floats and decimals.

use std::sync::Arc;

use alluvium_sql::error::{SqlError, SqlState};
use alluvium_views::kernels::decimal::{self as small, Operation};
use arrow::array::{Array, ArrayRef, ArrowNativeTypeOp, AsArray, PrimitiveArray, Scalar};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Decimal128Type, Float32Type, Float64Type, Int16Type, Int32Type,
    Int64Type, i256,
};
use arrow::error::ArrowError;
use datafusion::common::{DataFusionError, Result, ScalarValue, internal_err};
use datafusion::logical_expr::{ColumnarValue, Operator};

use super::cast::convert;
use super::decimal::{self, Range, power_of_ten};
use super::types::Digits;

/// The reason why an operation has no result.
#[derive(Clone, Copy)]
enum Failure {
    Range,
    ZeroDivisor,
}

/// A column, or one value that stands for every row.
pub(super) struct Operand {
    values: ArrayRef,
    is_constant: bool,
}

impl Operand {
    pub(super) fn new(value: &ColumnarValue) -> Result<Operand> {
        let is_constant = matches!(value, ColumnarValue::Scalar(_));
        Ok(Operand { values: value.to_array(1)?, is_constant })
    }

    pub(super) fn data_type(&self) -> &DataType {
        self.values.data_type()
    }

    /// Replaces the values with as many others.
    pub(super) fn map(self, map: impl FnOnce(&ArrayRef) -> Result<ArrayRef>) -> Result<Operand> {
        Ok(Operand { values: map(&self.values)?, ..self })
    }

    pub(super) fn into_value(self) -> Result<ColumnarValue> {
        Ok(match self.is_constant {
            true => ColumnarValue::Scalar(ScalarValue::try_from_array(&self.values, 0)?),
            false => ColumnarValue::Array(self.values),
        })
    }

    /// Converts to the type in which a result of type `result` is computed.
    fn aligned(self, result: &DataType) -> Result<Operand> {
        let own = Digits::of(self.data_type()).filter(|_| result.is_decimal());
        let data_type = own.map_or_else(|| result.clone(), Digits::data_type);
        self.map(|values| convert(values, &data_type, false))
    }

    fn nulls(&self, rows: usize) -> Option<NullBuffer> {
        match self.is_constant {
            true => self.values.is_null(0).then(|| NullBuffer::new_null(rows)),
            false => self.values.nulls().cloned(),
        }
    }
}

/// Computes `left op right`. `result` is the type that [`super::types::arithmetic`] returns.
pub(super) fn compute(
    left: Operand,
    op: Operator,
    right: Operand,
    result: &DataType,
) -> Result<Operand> {
    let (left, right) = (&left.aligned(result)?, &right.aligned(result)?);
    let values = match result {
        DataType::Int16 => integers::<Int16Type>(left, op, right),
        DataType::Int32 => integers::<Int32Type>(left, op, right),
        DataType::Int64 => integers::<Int64Type>(left, op, right),
        DataType::Float32 => floats::<Float32Type>(left, op, right, f32::NAN),
        DataType::Float64 => floats::<Float64Type>(left, op, right, f64::NAN),
        DataType::Decimal128(..) => decimals(left, op, right, result),
        other => return internal_err!("arithmetic with a result of type {other}"),
    };
    let values = values.map_err(|failure| match failure {
        Failure::Range => out_of_range(result),
        Failure::ZeroDivisor => ArrowError::DivideByZero.into(),
    })?;
    Ok(Operand { values, is_constant: left.is_constant && right.is_constant })
}

/// Returns the error for a result that its type cannot hold.
fn out_of_range(result: &DataType) -> DataFusionError {
    let reason = match (result, Digits::of(result)) {
        (DataType::Int16, _) => "smallint out of range: cast an operand to INTEGER",
        (DataType::Int32, _) => "integer out of range: cast an operand to BIGINT",
        (DataType::Int64, _) => "bigint out of range: cast an operand to NUMERIC",
        (_, Some(digits)) => return Range::of(digits).exceeded(),
        (_, None) => "value out of range: the floating-point result is too large or too small",
    };
    SqlError::invalid(reason).with_state(SqlState::NumericOutOfRange).into()
}

/// Applies a function to each pair of values. Failures count only in rows that are not null.
fn pairwise<T: ArrowPrimitiveType>(
    left: &Operand,
    right: &Operand,
    each: impl Fn(T::Native, T::Native) -> Result<T::Native, Failure>,
) -> Result<PrimitiveArray<T>, Failure> {
    let one: &[T::Native] = left.values.as_primitive::<T>().values();
    let two: &[T::Native] = right.values.as_primitive::<T>().values();
    let rows = if left.is_constant { two.len() } else { one.len() };
    let nulls = NullBuffer::union(left.nulls(rows).as_ref(), right.nulls(rows).as_ref());
    let mut is_doubtful = false;
    let mut total = |a, b| {
        let result = each(a, b);
        is_doubtful |= result.is_err();
        result.unwrap_or_default()
    };
    let values: Vec<T::Native> = match (left.is_constant, right.is_constant) {
        (true, false) => two.iter().map(|b| total(one[0], *b)).collect(),
        (false, true) => one.iter().map(|a| total(*a, two[0])).collect(),
        _ => one.iter().zip(two).map(|(a, b)| total(*a, *b)).collect(),
    };
    if is_doubtful {
        let at = |side: &Operand, row| if side.is_constant { 0 } else { row };
        for row in (0..rows).filter(|row| nulls.as_ref().is_none_or(|it| it.is_valid(*row))) {
            each(one[at(left, row)], two[at(right, row)])?;
        }
    }
    Ok(PrimitiveArray::new(values.into(), nulls))
}

fn integers<T>(left: &Operand, op: Operator, right: &Operand) -> Result<ArrayRef, Failure>
where
    T: ArrowPrimitiveType<Native: Into<i64> + TryFrom<i64>>,
{
    fn checked<N: Into<i64> + TryFrom<i64>>(
        each: impl Fn(i64, i64) -> Option<i64>,
    ) -> impl Fn(N, N) -> Result<N, Failure> {
        move |a, b| {
            let b = b.into();
            // Of all operations with zero on the right, only divisions fail.
            let failure = if b == 0 { Failure::ZeroDivisor } else { Failure::Range };
            each(a.into(), b).and_then(|result| result.try_into().ok()).ok_or(failure)
        }
    }
    Ok(Arc::new(match op {
        Operator::Plus => pairwise::<T>(left, right, checked(i64::checked_add)),
        Operator::Minus => pairwise(left, right, checked(i64::checked_sub)),
        Operator::Multiply => pairwise(left, right, checked(i64::checked_mul)),
        Operator::Divide => pairwise(left, right, checked(i64::checked_div)),
        _ => pairwise(left, right, checked(|a, b| (b != 0).then(|| a.wrapping_rem(b)))),
    }?))
}

/// Every NaN in the result is `nan`. The processor's own has its sign set, and would sort first.
fn floats<T>(
    left: &Operand,
    op: Operator,
    right: &Operand,
    nan: T::Native,
) -> Result<ArrayRef, Failure>
where
    T: ArrowPrimitiveType<Native: Into<f64>>,
{
    let is_finite = |value: T::Native| value.into().is_finite();
    let is_nan = |value: T::Native| value.into().is_nan();
    let bounded = |a, b, result| match is_finite(result) {
        true => Ok(result),
        false if is_finite(a) && is_finite(b) => Err(Failure::Range),
        false => Ok(if is_nan(result) { nan } else { result }),
    };
    let scaled = |a: T::Native, b: T::Native, result: T::Native| {
        let underflows = result.is_zero() && !a.is_zero() && !b.is_zero() && is_finite(b);
        if underflows { Err(Failure::Range) } else { bounded(a, b, result) }
    };
    let divisor = |a, b: T::Native| match b.is_zero() && !is_nan(a) {
        true => Err(Failure::ZeroDivisor),
        false => Ok(b),
    };
    Ok(Arc::new(match op {
        Operator::Plus => pairwise::<T>(left, right, |a, b| bounded(a, b, a.add_wrapping(b))),
        Operator::Minus => pairwise(left, right, |a, b| bounded(a, b, a.sub_wrapping(b))),
        Operator::Multiply => pairwise(left, right, |a, b| scaled(a, b, a.mul_wrapping(b))),
        Operator::Divide => {
            pairwise(left, right, |a, b| scaled(a, b, a.div_wrapping(divisor(a, b)?)))
        }
        _ => pairwise(left, right, |a, b| bounded(a, b, a.mod_wrapping(divisor(a, b)?))),
    }?))
}

fn decimals(
    left: &Operand,
    op: Operator,
    right: &Operand,
    result: &DataType,
) -> Result<ArrayRef, Failure> {
    if let Some(values) = small_decimals(left, op, right, result) {
        return Ok(values);
    }
    let digits = |data_type| Digits::of(data_type).expect("the type is a NUMERIC");
    let (one, two) = (digits(left.data_type()).places, digits(right.data_type()).places);
    let (places, range) = (digits(result).places, Range::of(digits(result)));
    // Operands have at most 38 digits, so two of them multiply within 256 bits.
    let (x, y) = match op {
        Operator::Multiply => (power_of_ten(one + two - places), i256::ONE),
        Operator::Divide => (power_of_ten(places - one + two), i256::ONE),
        _ => (power_of_ten(places - one), power_of_ten(places - two)),
    };
    let values = pairwise::<Decimal128Type>(left, right, |a, b| {
        let (a, b) = (i256::from_i128(a), i256::from_i128(b));
        let value = match op {
            Operator::Plus => a.wrapping_mul(x).wrapping_add(b.wrapping_mul(y)),
            Operator::Minus => a.wrapping_mul(x).wrapping_sub(b.wrapping_mul(y)),
            Operator::Multiply if x == i256::ONE => a.wrapping_mul(b),
            Operator::Multiply => decimal::divide(a.wrapping_mul(b), x),
            _ if b == i256::ZERO => return Err(Failure::ZeroDivisor),
            Operator::Divide => decimal::divide(a.checked_mul(x).ok_or(Failure::Range)?, b),
            _ => a.wrapping_mul(x).wrapping_rem(b.wrapping_mul(y)),
        };
        range.narrow(value).ok_or(Failure::Range)
    })?;
    Ok(Arc::new(values.with_data_type(result.clone())))
}

/// The fast path for exact results of decimals that fit in 64 bits.
fn small_decimals(
    left: &Operand,
    op: Operator,
    right: &Operand,
    result: &DataType,
) -> Option<ArrayRef> {
    let operation = match op {
        Operator::Plus => Operation::Add,
        Operator::Minus => Operation::Subtract,
        Operator::Multiply => Operation::Multiply,
        _ => return None,
    };
    let (one, two) = (&left.values, &right.values);
    let values = match (left.is_constant, right.is_constant) {
        (true, false) => small::compute(operation, &Scalar::new(one), two, result),
        (false, true) => small::compute(operation, one, &Scalar::new(two), result),
        _ => small::compute(operation, one, two, result),
    };
    Some(Arc::new(values?))
}

/// Changes the sign of each number, except that of NaN.
pub(super) fn negate(values: &ArrayRef) -> Result<ArrayRef> {
    Ok(match values.data_type() {
        DataType::Float32 => {
            let negate = |value: f32| if value.is_nan() { value } else { -value };
            Arc::new(values.as_primitive::<Float32Type>().unary::<_, Float32Type>(negate))
        }
        DataType::Float64 => {
            let negate = |value: f64| if value.is_nan() { value } else { -value };
            Arc::new(values.as_primitive::<Float64Type>().unary::<_, Float64Type>(negate))
        }
        other => arrow::compute::kernels::numeric::neg(values).map_err(|_| out_of_range(other))?,
    })
}
