//! Finds the range of a stored result in which a scan's filters can be true.

use alluvium_views::dataflow::{KeyRange, Output};
use arrow::array::ArrayRef;
use arrow::datatypes::Field;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator};

use crate::error::SqlError;

/// Returns the range for equalities on leading columns and bounds on the next one. It may include
/// rows that the filters reject.
pub(super) fn of(output: &Output, filters: &[Expr]) -> Result<KeyRange, SqlError> {
    let terms: Vec<&Expr> = filters.iter().flat_map(split_conjunction).collect();
    let (mut first, mut last) = (Vec::new(), Vec::new());
    for (column, options) in output.order() {
        let field = output.schema().field(*column);
        let find = |wanted: &[Operator]| terms.iter().find_map(|term| operand(term, field, wanted));
        if let Some(value) = find(&[Operator::Eq]) {
            first.push(value.clone());
            last.push(value);
            continue;
        }
        let mut bounds = [[Operator::Gt, Operator::GtEq], [Operator::Lt, Operator::LtEq]];
        bounds.rotate_left(usize::from(options.descending));
        first.extend(find(&bounds[0]));
        last.extend(find(&bounds[1]));
        break;
    }
    output.range(&first, &last).map_err(|error| SqlError::internal(error.to_string()))
}

/// Returns the constant with which a term compares a column by one of the `wanted` operators.
fn operand(term: &Expr, field: &Field, wanted: &[Operator]) -> Option<ArrayRef> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = term else { return None };
    let (column, value) = (left.try_as_col()?, right.as_literal()?);
    // Doubles can be equal and differ in their encoding, as 0 and -0 do.
    let is_exact = !field.data_type().is_floating() && !field.data_type().is_nested();
    let is_comparable = is_exact && value.data_type() == *field.data_type();
    (is_comparable && column.name == *field.name() && wanted.contains(op))
        .then(|| value.to_array().ok())?
}
