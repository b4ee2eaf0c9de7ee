//! `now()` and its relatives, which give the time at which the statement began.
//!
//! They compute in UTC. In another zone, all but `now()` are replaced by a conversion of `now()`.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{Result, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility, lit,
};

use crate::declaration::{Declaration, Subject};
use crate::scalar::types::Type;

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[
    Declaration::public(
        Subject::TIME,
        NOW,
        "() → timestamptz",
        "The instant at which the statement began.",
    ),
    Declaration::public(
        Subject::TIME,
        "localtimestamp",
        " → timestamp",
        "The date and time in the session's zone.",
    ),
    Declaration::public(
        Subject::TIME,
        "current_date",
        " → date",
        "The date in the session's zone.",
    ),
    Declaration::public(
        Subject::TIME,
        "current_time",
        " → time",
        "The time of day in the session's zone.",
    ),
];

/// The name of the function that returns a `TIMESTAMPTZ`.
pub const NOW: &str = "now";

const CLOCKS: [(&str, &[&str], Type); 4] = [
    (NOW, &["current_timestamp", "transaction_timestamp", "statement_timestamp"], Type::Instant),
    ("localtimestamp", &[], Type::Local),
    ("current_date", &["today"], Type::Date),
    ("current_time", &["localtime"], Type::Time),
];

/// Registers the functions.
pub fn register(state: &mut SessionState) -> Result<()> {
    for (name, aliases, result) in CLOCKS {
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(Clock {
            name,
            aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
            result: result.arrow(),
            signature: Signature::nullary(Volatility::Stable),
        })))?;
    }
    Ok(())
}

/// One of the functions.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct Clock {
    name: &'static str,
    aliases: Vec<String>,
    /// The type of the result.
    pub result: DataType,
    signature: Signature,
}

impl ScalarUDFImpl for Clock {
    fn name(&self) -> &str {
        self.name
    }

    fn aliases(&self) -> &[String] {
        &self.aliases
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(self.result.clone())
    }

    fn return_field_from_args(&self, _args: ReturnFieldArgs) -> Result<FieldRef> {
        Ok(Arc::new(Field::new(self.name, self.result.clone(), false)))
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        Err(SqlError::internal(format!("{}() was not replaced by its value", self.name)).into())
    }

    fn simplify(&self, args: Vec<Expr>, info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let Some(start) = info.query_execution_start_time() else {
            return Ok(ExprSimplifyResult::Original(args));
        };
        let now = ScalarValue::TimestampMicrosecond(Some(start.timestamp_micros()), None);
        Ok(ExprSimplifyResult::Simplified(lit(now.cast_to(&self.result)?)))
    }
}
