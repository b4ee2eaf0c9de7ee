//! Lets `array_min` and `array_max` take a batch without rows, which some joins return.
//!
//! DataFusion fails on one unless the elements are numbers. `x < ALL (array)` calls them too.

use std::sync::Arc;

use arrow::array::new_empty_array;
use arrow::datatypes::DataType;
use datafusion::error::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{
    ColumnarValue, Documentation, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

/// The names of the functions.
pub const NAMES: [&str; 2] = ["array_min", "array_max"];

/// Replaces the built-in functions with wrappers.
pub fn register(state: &mut SessionState) -> Result<()> {
    for name in NAMES {
        let wrapper = Extreme(state.udf(name)?);
        state.register_udf(Arc::new(wrapper.into()))?;
    }
    Ok(())
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Extreme(Arc<ScalarUDF>);

impl ScalarUDFImpl for Extreme {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        if args.number_rows == 0 {
            return Ok(ColumnarValue::Array(new_empty_array(args.return_type())));
        }
        self.0.invoke_with_args(args)
    }

    fn documentation(&self) -> Option<&Documentation> {
        self.0.documentation()
    }
}
