//! The function that rounds a number before it is cast to an integer.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Float32Type, Float64Type};
use datafusion::common::ScalarValue;
use datafusion::error::Result;
use datafusion::logical_expr::sort_properties::{ExprProperties, SortProperties};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

use crate::declaration::Declaration;

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[Declaration::internal(NEAREST)];

/// The name of the function.
pub const NEAREST: &str = "nearest_integer";

/// Like DataFusion's `round`, but rounds float ties to even and has a fast path for decimals.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct NearestInteger {
    /// DataFusion's `round`.
    pub round: Arc<ScalarUDF>,
}

impl ScalarUDFImpl for NearestInteger {
    fn name(&self) -> &str {
        NEAREST
    }

    /// Like a cast, the function does not appear in column names.
    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        let names: Vec<String> = args.iter().map(|arg| arg.schema_name().to_string()).collect();
        Ok(names.join(","))
    }

    fn signature(&self) -> &Signature {
        self.round.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.round.return_type(types)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.round.return_field_from_args(args)
    }

    fn is_strict(&self) -> bool {
        self.round.is_strict()
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match nearest(&args.args) {
            Some(nearest) => Ok(nearest),
            None => self.round.invoke_with_args(args),
        }
    }

    fn output_ordering(&self, inputs: &[ExprProperties]) -> Result<SortProperties> {
        self.round.inner().output_ordering(inputs)
    }
}

/// Rounds the argument. Returns `None` to fall back to DataFusion's `round`.
pub fn nearest(args: &[ColumnarValue]) -> Option<ColumnarValue> {
    let [numbers] = args else {
        return None;
    };
    match numbers {
        ColumnarValue::Array(numbers) => {
            let nearest: ArrayRef = match numbers.data_type() {
                DataType::Float32 => {
                    let numbers = numbers.as_primitive::<Float32Type>();
                    Arc::new(numbers.unary::<_, Float32Type>(f32::round_ties_even))
                }
                DataType::Float64 => {
                    let numbers = numbers.as_primitive::<Float64Type>();
                    Arc::new(numbers.unary::<_, Float64Type>(f64::round_ties_even))
                }
                // Arrow rounds a decimal when a cast reduces its scale.
                DataType::Decimal128(precision, scale) if 0 < *scale => {
                    cast(numbers, &DataType::Decimal128(*precision, 0)).ok()?
                }
                _ => return None,
            };
            Some(ColumnarValue::Array(nearest))
        }
        ColumnarValue::Scalar(ScalarValue::Float32(number)) => {
            let nearest = ScalarValue::Float32(number.map(f32::round_ties_even));
            Some(ColumnarValue::Scalar(nearest))
        }
        ColumnarValue::Scalar(ScalarValue::Float64(number)) => {
            let nearest = ScalarValue::Float64(number.map(f64::round_ties_even));
            Some(ColumnarValue::Scalar(nearest))
        }
        ColumnarValue::Scalar(_) => None,
    }
}
