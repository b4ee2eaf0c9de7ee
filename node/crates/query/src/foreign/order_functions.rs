//! The functions that compare the texts of a remote type as PostgreSQL compares its values.
//!
//! SQL cannot name them. They are put into plans by `text_types`.

use std::sync::Arc;

use alluvium_connectors::postgres::{Comparison, TextColumn, identifier, literal};
use arrow::array::{AsArray, BinaryArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    ColumnarValue, Expr, Operator, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};
use datafusion::physical_expr_common::datum::apply_cmp;

/// Returns an expression that sorts as `value` does on the server.
pub(super) fn key(column: &Arc<TextColumn>, value: Expr) -> Expr {
    let function = Key { column: Arc::clone(column), signature: signature() };
    ScalarUDF::new_from_impl(function).call(vec![value])
}

/// Returns the comparison of `value` with a constant of its type. The constant is not an argument,
/// so that the optimizer neither folds it into a key nor reasons about it as text.
pub(super) fn compared(
    column: &Arc<TextColumn>,
    value: Expr,
    operator: Operator,
    constant: &str,
) -> Expr {
    let function = Compared {
        name: format!("{}_is {operator} {}", column.type_name, literal(constant)),
        column: Arc::clone(column),
        operator,
        constant: constant.into(),
        signature: signature(),
    };
    ScalarUDF::new_from_impl(function).call(vec![value])
}

/// Writes a call from [`compared`] for the server, if its value is a column.
pub(super) fn remote_condition(call: &ScalarFunction) -> Option<String> {
    let Compared { column, operator, constant, .. } = call.func.inner().downcast_ref()?;
    let [Expr::Column(value)] = call.args.as_slice() else { return None };
    if value.name != column.name || constant.contains('\0') {
        return None;
    }
    let name = identifier(&value.name);
    let constant = literal(constant);
    match column.comparison {
        // The operators of `citext` need not be on the search path, and order by a collation.
        Comparison::CaseInsensitive => matches!(operator, Operator::Eq | Operator::NotEq)
            .then(|| format!("lower({name}::text) {operator} lower({constant})")),
        // A domain over an enum has no operators without the cast.
        Comparison::Enum(_) | Comparison::Money | Comparison::Network => {
            Some(format!("{name}::{} {operator} {constant}", column.type_name))
        }
        Comparison::Padded | Comparison::Collated | Comparison::Unknown => None,
    }
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Key {
    column: Arc<TextColumn>,
    signature: Signature,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Compared {
    /// The name in plans, which tells apart the calls on one value.
    name: String,
    column: Arc<TextColumn>,
    operator: Operator,
    constant: String,
    signature: Signature,
}

impl ScalarUDFImpl for Key {
    fn name(&self) -> &str {
        "remote_order"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Binary)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        keys(&self.column, args)
    }
}

impl ScalarUDFImpl for Compared {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let constant = ScalarValue::Binary(Some(total_key(&self.column, &self.constant)));
        apply_cmp(self.operator, &keys(&self.column, args)?, &ColumnarValue::Scalar(constant))
    }
}

fn signature() -> Signature {
    Signature::any(1, Volatility::Immutable)
}

fn keys(column: &TextColumn, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
    let [values] = take_function_args("remote_order", args.args)?;
    let texts = cast(&values.into_array(args.number_rows)?, &DataType::Utf8)?;
    let keys = texts.as_string::<i32>().iter().map(|text| text.map(|text| total_key(column, text)));
    Ok(ColumnarValue::Array(Arc::new(keys.collect::<BinaryArray>())))
}

/// A text that is not of the type, such as a default from `coalesce`, sorts after all that are.
fn total_key(column: &TextColumn, text: &str) -> Vec<u8> {
    match column.comparison.key(text) {
        Some(key) => [&[0], key.as_slice()].concat(),
        None => [&[1], text.as_bytes()].concat(),
    }
}
