//! Lets a decimal be searched in an array of other numbers, or added to one.
//!
//! DataFusion's planner rejects such a call before its arguments can be cast. The syntax tree
//! therefore wraps the value in a function without a type, which is removed from the plan.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, plan_err};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
};
use datafusion::sql::sqlparser::ast;

/// The functions that take an array and values of its elements' type.
pub(super) const FUNCTIONS: [&str; 11] = [
    "array_append",
    "array_contains",
    "array_has",
    "array_position",
    "array_positions",
    "array_prepend",
    "array_remove",
    "array_remove_all",
    "array_replace",
    "array_replace_all",
    "array_substitute",
];

const NAME: &str = "untyped_element";

pub(super) fn register(state: &mut SessionState) -> Result<()> {
    state.register_udf(Arc::new(Untyped(Signature::any(1, Volatility::Immutable)).into()))?;
    Ok(())
}

/// Hides the type of a value from the planner.
pub(super) fn wrap(value: &mut ast::Expr) {
    let value_only = std::mem::replace(value, ast::Expr::value(ast::Value::Null));
    *value = ast::Expr::Function(ast::Function {
        name: vec![ast::Ident::new(NAME)].into(),
        uses_odbc_syntax: false,
        parameters: ast::FunctionArguments::None,
        args: ast::FunctionArguments::List(ast::FunctionArgumentList {
            duplicate_treatment: None,
            args: vec![ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(value_only))],
            clauses: Vec::new(),
        }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    });
}

/// Undoes [`wrap`].
pub(super) fn unwrap(expr: Expr) -> Transformed<Expr> {
    match expr {
        Expr::ScalarFunction(mut call) if call.name() == NAME && call.args.len() == 1 => {
            Transformed::yes(call.args.swap_remove(0))
        }
        other => Transformed::no(other),
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Untyped(Signature);

impl ScalarUDFImpl for Untyped {
    fn name(&self) -> &str {
        NAME
    }

    fn schema_name(&self, args: &[Expr]) -> Result<String> {
        Ok(args.iter().map(|value| value.schema_name().to_string()).collect())
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(DataType::Null)
    }

    fn invoke_with_args(&self, _args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        plan_err!("{NAME} takes one value")
    }
}
