//! Makes functions of floats fail where PostgreSQL's do, instead of returning NaN or infinity.

use std::sync::Arc;

use alluvium_sql::error::{SqlError, SqlState};
use arrow::array::AsArray;
use arrow::datatypes::{DataType, FieldRef, Float64Type};
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::interval_arithmetic::Interval;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
};

use crate::declaration::Declaration;

/// The functions that this module adds.
pub(crate) const DECLARATIONS: &[Declaration] = &[
    Declaration::internal("checked_acos"),
    Declaration::internal("checked_acosh"),
    Declaration::internal("checked_asin"),
    Declaration::internal("checked_cos"),
    Declaration::internal("checked_exp"),
    Declaration::internal("checked_ln"),
    Declaration::internal("checked_log"),
    Declaration::internal("checked_log10"),
    Declaration::internal("checked_log2"),
    Declaration::internal("checked_power"),
    Declaration::internal("checked_sin"),
    Declaration::internal("checked_tan"),
];

/// The functions that have no finite result for some arguments.
const PARTIAL: [&str; 12] =
    ["acos", "acosh", "asin", "cos", "exp", "ln", "log", "log10", "log2", "power", "sin", "tan"];

fn checked_name(name: &str) -> String {
    format!("checked_{name}")
}

/// Registers the functions of this module.
pub fn register(state: &mut SessionState) -> Result<()> {
    for name in PARTIAL {
        let checked = Checked { name: checked_name(name), plain: state.udf(name)? };
        state.register_udf(Arc::new(checked.into()))?;
    }
    Ok(())
}

/// Replaces a call with its checked form.
pub fn rewrite(expr: Expr, state: &SessionState) -> Result<Transformed<Expr>> {
    Ok(match expr {
        Expr::ScalarFunction(call) if PARTIAL.contains(&call.name()) => {
            Transformed::yes(state.udf(&checked_name(call.name()))?.call(call.args))
        }
        other => Transformed::no(other),
    })
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Checked {
    name: String,
    plain: Arc<ScalarUDF>,
}

impl Checked {
    /// Checks a result that is not finite.
    fn check(&self, result: f64, args: &[f64]) -> Result<()> {
        let is_explained =
            |arg: &f64| if result.is_nan() { arg.is_nan() } else { !arg.is_finite() };
        if args.iter().any(is_explained) {
            return Ok(());
        }
        let args: Vec<String> = args.iter().map(|arg| format!("{arg:?}")).collect();
        let call = format!("{}({})", self.plain.name(), args.join(", "));
        Err(SqlError::invalid(format!("input is out of range: {call} has no finite value"))
            .with_state(SqlState::NumericOutOfRange)
            .into())
    }
}

impl ScalarUDFImpl for Checked {
    fn name(&self) -> &str {
        &self.name
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        self.plain.schema_name(args)
    }

    fn signature(&self) -> &Signature {
        self.plain.signature()
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.plain.return_type(types)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.plain.return_field_from_args(args)
    }

    fn is_strict(&self) -> bool {
        true
    }

    fn evaluate_bounds(&self, _inputs: &[&Interval]) -> Result<Interval> {
        Interval::make_unbounded(&DataType::Float64)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let inputs = args.args.clone();
        let result = self.plain.invoke_with_args(args)?;
        let values = result.to_array(1)?;
        let doubles = values.as_primitive_opt::<Float64Type>();
        let Some(doubles) = doubles.filter(|it| it.values().iter().any(|it| !it.is_finite()))
        else {
            return Ok(result);
        };
        let inputs =
            inputs.iter().map(|it| it.cast_to(&DataType::Float64, None)?.to_array(values.len()));
        let inputs = inputs.collect::<Result<Vec<_>>>()?;
        for (row, value) in doubles.iter().enumerate() {
            if let Some(value) = value.filter(|value| !value.is_finite()) {
                let args = inputs.iter().map(|it| it.as_primitive::<Float64Type>().value(row));
                self.check(value, &args.collect::<Vec<f64>>())?;
            }
        }
        Ok(result)
    }
}
