//! The join key under which NULL equals NULL.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Float32Type, Float64Type};
use arrow::row::{RowConverter, SortField};
use datafusion::common::Result;
use datafusion::common::utils::take_function_args;
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

use crate::declaration::Declaration;

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[Declaration::internal("null_safe_key")];

/// Returns the function `null_safe_key(value)`, which encodes a value or a null as bytes.
pub fn key() -> Arc<ScalarUDF> {
    Arc::new(ScalarUDF::new_from_impl(Key(Signature::any(1, Volatility::Immutable))))
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Key(Signature);

impl ScalarUDFImpl for Key {
    fn name(&self) -> &str {
        "null_safe_key"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Binary)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [values] = take_function_args(self.name(), args.args)?;
        let values = without_negative_zero(values.into_array(args.number_rows)?);
        let converter = RowConverter::new(vec![SortField::new(values.data_type().clone())])?;
        let keys = converter.convert_columns(&[values])?.try_into_binary()?;
        Ok(ColumnarValue::Array(Arc::new(keys)))
    }
}

fn without_negative_zero(values: ArrayRef) -> ArrayRef {
    if let Some(floats) = values.as_primitive_opt::<Float64Type>() {
        Arc::new(floats.unary::<_, Float64Type>(|value| value + 0.0))
    } else if let Some(floats) = values.as_primitive_opt::<Float32Type>() {
        Arc::new(floats.unary::<_, Float32Type>(|value| value + 0.0))
    } else {
        values
    }
}
