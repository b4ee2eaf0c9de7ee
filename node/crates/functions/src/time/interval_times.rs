//! The product of an interval and a number in the original dialect.

use alluvium_sql::error::SqlError;
use arrow::compute::kernels::numeric::mul;
use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::error::Result;
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature};
use datafusion::physical_expr_common::datum::apply;

use crate::declaration::Declaration;

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[Declaration::internal("interval_times")];

/// The Arrow type of an interval.
pub const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

#[derive(Debug, PartialEq, Eq, Hash)]
/// Multiplies an interval by a number.
pub struct IntervalTimes {
    /// The accepted arguments.
    pub signature: Signature,
}

impl ScalarUDFImpl for IntervalTimes {
    fn name(&self) -> &str {
        "interval_times"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(INTERVAL)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match args.args.as_slice() {
            [interval, number] => apply(interval, number, mul),
            _ => Err(SqlError::internal("interval_times takes an interval and a number").into()),
        }
    }
}
