//! `sign`, which is exact for a NUMERIC and 0 for NaN, unlike DataFusion's `signum`.

use std::sync::Arc;

use arrow::array::AsArray;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, plan_err};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
};

use crate::declaration::{Declaration, Subject};

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[Declaration::public(
    Subject::NUMBERS,
    "sign",
    "(x)",
    "-1, 0 or 1, as `x` is negative, zero or positive.",
)];

/// Registers the functions of this module.
pub fn register(state: &mut SessionState) -> Result<()> {
    state.register_udf(Arc::new(Sign(Signature::user_defined(Volatility::Immutable)).into()))?;
    Ok(())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Sign(Signature);

impl ScalarUDFImpl for Sign {
    fn name(&self) -> &'static str {
        "sign"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        match types {
            [exact] if exact.is_decimal() => Ok(types.to_vec()),
            [other] if other.is_numeric() || other.is_null() => Ok(vec![DataType::Float64]),
            _ => plan_err!("sign takes one number"),
        }
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        let is_exact = types.iter().any(DataType::is_decimal);
        Ok(if is_exact { DataType::Decimal128(1, 0) } else { DataType::Float64 })
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [numbers] = take_function_args(self.name(), &call.args)?;
        let numbers = cast(&numbers.to_array(call.number_rows)?, &DataType::Float64)?;
        let sign = |number: f64| f64::from(i8::from(number > 0.0) - i8::from(number < 0.0));
        let signs = numbers.as_primitive::<Float64Type>().unary::<_, Float64Type>(sign);
        Ok(ColumnarValue::Array(cast(&signs, call.return_type())?))
    }
}
