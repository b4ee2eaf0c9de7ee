//! Gives functions of numbers PostgreSQL's argument and result types.

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{Expr, ExprSchemable, ScalarUDF, cast, lit};

use super::coercion::cast_to;

/// Functions that compute in DOUBLE PRECISION, whatever their arguments are.
const OF_DOUBLES: [&str; 23] = [
    "acos", "acosh", "asin", "asinh", "atan", "atan2", "atanh", "cbrt", "cos", "cosh", "cot",
    "degrees", "exp", "ln", "log", "log10", "log2", "radians", "sin", "sinh", "sqrt", "tan",
    "tanh",
];

/// Adds PostgreSQL's other name of `ceil`.
pub(super) fn register(state: &mut SessionState) -> Result<()> {
    let ceiling = ScalarUDF::clone(&*state.udf("ceil")?).with_aliases(["ceiling"]);
    state.register_udf(Arc::new(ceiling))?;
    Ok(())
}

/// Makes the unsigned operands of an expression signed, so that their differences cannot wrap. An
/// unsigned result such as that of `approx_distinct` keeps its type, which clients rely on.
pub(super) fn sign_operands(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    if matches!(expr, Expr::Alias(_) | Expr::Cast(_) | Expr::GroupingSet(_)) {
        return Ok(Transformed::no(expr));
    }
    expr.map_children(|operand| {
        let is_source = matches!(
            operand,
            Expr::Column(_)
                | Expr::OuterReferenceColumn(..)
                | Expr::ScalarFunction(_)
                | Expr::ScalarSubquery(_)
        );
        if is_source && matches!(operand.get_type(schema), Ok(DataType::UInt64)) {
            return Ok(Transformed::yes(cast(operand, DataType::Int64)));
        }
        Ok(Transformed::no(operand))
    })
}

/// Casts the arguments and the result of a call, and makes unsigned literals signed.
pub(super) fn rewrite(
    mut expr: Expr,
    schema: &DFSchema,
    state: &SessionState,
) -> Result<Transformed<Expr>> {
    match &mut expr {
        Expr::Literal(ScalarValue::UInt64(value), _) => {
            let exact = ScalarValue::Decimal128(value.map(i128::from), 20, 0);
            let signed = value.and_then(|value| i64::try_from(value).ok());
            Ok(Transformed::yes(signed.map_or_else(|| lit(exact), lit)))
        }
        Expr::ScalarFunction(call) if OF_DOUBLES.contains(&call.name()) => {
            // DataFusion divides two logarithms, and finds that of 1000 to be less than 3.
            if call.name() == "log" && call.args.len() == 1 {
                call.func = state.udf("log10")?;
            }
            for arg in &mut call.args {
                if arg.get_type(schema).is_ok_and(|it| it == DataType::Float32 || it.is_decimal()) {
                    cast_to(arg, &DataType::Float64);
                }
            }
            Ok(Transformed::yes(expr))
        }
        // These cannot drop rows from a sliding frame.
        Expr::WindowFunction(call) if ["bool_and", "bool_or"].contains(&call.fun.name()) => {
            call.fun =
                state.udaf(if call.fun.name() == "bool_and" { "min" } else { "max" })?.into();
            Ok(Transformed::yes(expr))
        }

        _ => Ok(Transformed::no(expr)),
    }
}
