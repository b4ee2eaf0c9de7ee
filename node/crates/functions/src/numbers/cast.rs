//! The function that replaces the casts that DataFusion computes or optimizes wrongly.
//!
//! - Arrow converts between decimals and floats in binary, so it misses the nearest value. It reads
//!   no exponent in a decimal.
//! - The optimizer turns `CAST(x AS t) = c` into `x = c` even if the cast rounds or yields null.
//! - Pruning applies a cast to the bounds of a column even if it does not preserve their order.
//!
//! All other casts stay, so that pruning and key lookups see through them.

use std::sync::{Arc, LazyLock};

use alluvium_sql::error::{SqlError, SqlState};
use arrow::array::{ArrayRef, AsArray, Decimal128Array, Float32Array};
use arrow::compute::{CastOptions, cast, cast_with_options};
use arrow::datatypes::{DataType, Decimal128Type, Field, FieldRef, Float64Type, Int64Type};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, DataFusionError, Result, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::interval_arithmetic::Interval;
use datafusion::logical_expr::{
    Cast, ColumnarValue, Expr, ExprSchemable, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF,
    ScalarUDFImpl, Signature, TryCast, Volatility, lit,
};

use super::decimal::{self, Range};
use super::types::{Digits, is_number};
use crate::declaration::Declaration;

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] =
    &[Declaration::internal("cast_as"), Declaration::internal("try_cast_as")];

static CAST: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| CastAs::function(false));
static TRY_CAST: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| CastAs::function(true));

/// Registers the functions of this module.
pub fn register(state: &mut SessionState) -> Result<()> {
    state.register_udf(Arc::clone(&CAST))?;
    state.register_udf(Arc::clone(&TRY_CAST))?;
    Ok(())
}

/// Replaces a cast where that is needed.
pub fn rewrite(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let is_try = matches!(expr, Expr::TryCast(_));
    let (Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field })) =
        &mut expr
    else {
        return Ok(Transformed::no(expr));
    };
    let (Ok(from), to) = (value.get_type(schema), field.data_type()) else {
        return Ok(Transformed::no(expr));
    };
    let is_replaced = is_wrong(&from, to) || is_try && is_number(&from) && is_number(to);
    // Arrow reads a number that is too large for a float as infinity.
    if !is_try
        && to.is_floating()
        && let Expr::Literal(constant, _) = value.as_ref()
        && let Some(text) = constant.try_as_str().flatten()
        && text.contains(|letter: char| letter.is_ascii_digit())
        && let Ok(number) = text.trim().parse::<f64>()
        && (number.is_infinite() || *to == DataType::Float32 && (number as f32).is_infinite())
    {
        let name = if *to == DataType::Float32 { "real" } else { "double precision" };
        let error = SqlError::invalid(format!("\"{text:.60}\" is out of range for type {name}"));
        return Err(error.with_state(SqlState::NumericOutOfRange).into());
    }
    // Some functions take a fraction only as a float literal.
    if (is_replaced || from.is_decimal() && to.is_floating())
        && let Expr::Literal(constant, _) = value.as_ref()
        && let Ok(converted) = convert(&constant.to_array()?, to, false)
    {
        return Ok(Transformed::yes(lit(ScalarValue::try_from_array(&converted, 0)?)));
    }
    if !is_replaced {
        return Ok(Transformed::no(expr));
    }
    let args = vec![std::mem::take(value.as_mut()), lit(ScalarValue::try_from(to)?)];
    Ok(Transformed::yes(if is_try { TRY_CAST.call(args) } else { CAST.call(args) }))
}

fn is_wrong(from: &DataType, to: &DataType) -> bool {
    use DataType::{Boolean, Decimal128, Float32, Float64, Time32, Time64, Timestamp};
    match (from, to) {
        (Decimal128(precision, _), Float32 | Float64) => f64::DIGITS < u32::from(*precision),
        (Decimal128(_, from), Decimal128(_, to)) => to < from,
        (Float32 | Float64, Decimal128(..)) | (Float64, Float32) => true,
        (text, Decimal128(..)) if text.is_string() => true,
        (number, Boolean) => is_number(number),
        (Timestamp(..), Time32(_) | Time64(_)) => true,
        _ => false,
    }
}

/// Casts as PostgreSQL does. With `is_try`, a value that cannot be cast becomes null.
pub(super) fn convert(values: &ArrayRef, to: &DataType, is_try: bool) -> Result<ArrayRef> {
    use DataType::{Decimal128, Float32, Float64, Int64};
    let from = values.data_type();
    Ok(match (from, to, Digits::of(to).filter(|_| to.is_decimal())) {
        _ if from == to => Arc::clone(values),
        (Decimal128(_, scale @ 0..), Float32 | Float64, _) => {
            let nearest = |value| decimal::to_double(value, scale.cast_unsigned());
            let doubles = values.as_primitive::<Decimal128Type>().unary::<_, Float64Type>(nearest);
            cast(&doubles, to)?
        }
        (Int64, Decimal128(19.., 0), _) => {
            let wide = values.as_primitive::<Int64Type>().unary::<_, Decimal128Type>(i128::from);
            Arc::new(wide.with_data_type(to.clone()))
        }
        (Float32 | Float64, _, Some(digits)) => {
            // PostgreSQL keeps the digits that every float of the type has.
            let places = if *from == Float32 { f32::DIGITS } else { f64::DIGITS } as usize - 1;
            let doubles = cast(values, &Float64)?;
            let doubles = doubles.as_primitive::<Float64Type>().iter();
            to_decimals(doubles.map(|it| it.map(|it| format!("{it:.places$e}"))), digits, is_try)?
        }
        (_, _, Some(digits)) if from.is_string() => {
            to_decimals(cast(values, &DataType::Utf8View)?.as_string_view().iter(), digits, is_try)?
        }
        (Float64, Float32, _) => to_reals(values, is_try)?,

        _ => cast_with_options(values, to, &CastOptions { safe: is_try, ..Default::default() })?,
    })
}

/// Applies a conversion to the values that are not null.
fn each<T, U, A: FromIterator<Option<U>>>(
    values: impl Iterator<Item = Option<T>>,
    is_try: bool,
    convert: impl Fn(T) -> Result<U>,
) -> Result<A> {
    let converted = values.map(|value| value.map(&convert).transpose());
    converted.map(|value| if is_try { Ok(value.unwrap_or(None)) } else { value }).collect()
}

fn to_decimals(
    texts: impl Iterator<Item = Option<impl AsRef<str>>>,
    digits: Digits,
    is_try: bool,
) -> Result<ArrayRef> {
    let range = Range::of(digits);
    let decimals: Decimal128Array = each(texts, is_try, |text| {
        let number = decimal::parse(text.as_ref()).ok_or_else(|| malformed(text.as_ref()))?;
        range.round(&number).ok_or_else(|| range.exceeded())
    })?;
    Ok(Arc::new(decimals.with_data_type(digits.data_type())))
}

fn malformed(text: &str) -> DataFusionError {
    let start: String = text.chars().take(60).collect();
    if text.trim().parse::<f64>().is_ok_and(|number| !number.is_finite()) {
        let reason = format!("{start} is out of range for type numeric: use DOUBLE PRECISION");
        return SqlError::invalid(reason).with_state(SqlState::NumericOutOfRange).into();
    }
    let reason = format!("invalid input syntax for type numeric: \"{start}\"");
    SqlError::invalid(reason).with_state(SqlState::InvalidText).into()
}

fn to_reals(doubles: &ArrayRef, is_try: bool) -> Result<ArrayRef> {
    let reals: Float32Array =
        each(doubles.as_primitive::<Float64Type>().iter(), is_try, |double| {
            let real = double as f32;
            if real.is_finite() == double.is_finite() && (real == 0.0) == (double == 0.0) {
                return Ok(real);
            }
            Err(SqlError::invalid(format!("{double:e} is out of range for type real"))
                .with_state(SqlState::NumericOutOfRange)
                .into())
        })?;
    Ok(Arc::new(reals))
}

/// `cast_as(value, example)` casts the value to the type of the example.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct CastAs {
    is_try: bool,
    signature: Signature,
}

impl CastAs {
    fn function(is_try: bool) -> Arc<ScalarUDF> {
        Arc::new(CastAs { is_try, signature: Signature::any(2, Volatility::Immutable) }.into())
    }
}

impl ScalarUDFImpl for CastAs {
    fn name(&self) -> &str {
        if self.is_try { "try_cast_as" } else { "cast_as" }
    }

    /// Like a cast, the function does not appear in column names.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.first().map(|value| value.schema_name().to_string()).unwrap_or_default())
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        Ok(types[1].clone())
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let is_nullable = self.is_try || args.arg_fields[0].is_nullable();
        Ok(Arc::new(Field::new(self.name(), args.arg_fields[1].data_type().clone(), is_nullable)))
    }

    fn evaluate_bounds(&self, inputs: &[&Interval]) -> Result<Interval> {
        Interval::make_unbounded(&inputs[1].data_type())
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let values = convert(&args.args[0].to_array(1)?, args.return_type(), self.is_try)?;
        Ok(match args.args[0] {
            ColumnarValue::Array(_) => ColumnarValue::Array(values),
            ColumnarValue::Scalar(_) => ScalarValue::try_from_array(&values, 0)?.into(),
        })
    }
}
