//! Lets bytes meet text in `coalesce` and in `ARRAY[…]`.
//!
//! DataFusion finds no common type there, not even for Arrow's several types of bytes. No view of
//! an older release has such a call, so these rules apply to views too.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::{Expr, ExprSchemable, lit};

use super::parse;

/// Returns the first type of bytes, if all other types are bytes, text or null.
pub(crate) fn common_type(types: &[DataType]) -> Option<DataType> {
    let bytes = types.iter().find(|found| found.is_binary())?;
    let fits = |found: &DataType| found.is_binary() || found.is_string() || found.is_null();
    types.iter().all(fits).then(|| bytes.clone())
}

/// Applies [`unify`] to the arguments of `coalesce`.
pub(crate) fn in_coalesce(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let has_changed = match &mut expr {
        Expr::ScalarFunction(call) if call.name() == "coalesce" => unify(&mut call.args, schema)?,
        _ => false,
    };
    Ok(Transformed::new_transformed(expr, has_changed))
}

/// Converts the operands to one type of bytes, if they have one. Returns true if any changed.
pub(crate) fn unify(operands: &mut [Expr], schema: &DFSchema) -> Result<bool> {
    let type_of = |operand: &Expr| operand.get_type(schema).unwrap_or(DataType::Null);
    let types: Vec<DataType> = operands.iter().map(type_of).collect();
    let Some(common) = common_type(&types) else { return Ok(false) };
    let mut has_changed = false;
    for (operand, found) in operands.iter_mut().zip(types) {
        if found == common || found.is_null() {
            continue;
        }
        if let Expr::Literal(value, _) = &*operand
            && let Some(text) = value.try_as_str()
        {
            let bytes = text.map(parse).transpose()?;
            *operand = lit(ScalarValue::Binary(bytes));
        }
        *operand = std::mem::take(operand).cast_to(&common, schema)?;
        has_changed = true;
    }
    Ok(has_changed)
}
