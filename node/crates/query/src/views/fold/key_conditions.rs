//! Derives conditions on group keys from the filters over a view.
//!
//! A condition must hold for every group that passes the filter. It may admit other groups too,
//! which the filter operator then removes.

use std::sync::Arc;

use alluvium_views::fold::{Comparison, Condition, Definition};
use arrow::array::{Array, ArrayRef};
use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, Operator};

/// Returns the derived conditions, each with the index of its key column.
pub(crate) fn conditions(definition: &Definition, filters: &[Expr]) -> Vec<(usize, Condition)> {
    let filters = filters.iter().flat_map(split_conjunction);
    filters.filter_map(|filter| condition(definition, filter)).collect()
}

fn condition(definition: &Definition, filter: &Expr) -> Option<(usize, Condition)> {
    match filter {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            both(definition, left, right, Condition::Any)
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And, right }) => {
            both(definition, left, right, Condition::All)
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
            let (name, op, value) = match (left.as_ref(), right.as_ref()) {
                (Expr::Column(column), Expr::Literal(value, _)) => (&column.name, *op, value),
                (Expr::Literal(value, _), Expr::Column(column)) => {
                    (&column.name, op.swap()?, value)
                }
                _ => return None,
            };
            let index = group(definition, name)?;
            Some((index, compared(&definition.groups[index].data_type, op, value)?))
        }
        Expr::InList(InList { expr, list, negated: false }) => {
            let index = column(definition, expr)?;
            let data_type = &definition.groups[index].data_type;
            let mut any = Vec::new();
            for item in list {
                let Expr::Literal(value, _) = item else { return None };
                // No value equals null.
                if !value.is_null() {
                    any.push(compared(data_type, Operator::Eq, value)?);
                }
            }
            Some((index, Condition::Any(any)))
        }
        Expr::Between(Between { expr, negated: false, low, high }) => {
            let index = column(definition, expr)?;
            let (Expr::Literal(low, _), Expr::Literal(high, _)) = (low.as_ref(), high.as_ref())
            else {
                return None;
            };
            let data_type = &definition.groups[index].data_type;
            let low = compared(data_type, Operator::GtEq, low)?;
            let high = compared(data_type, Operator::LtEq, high)?;
            Some((index, Condition::All(vec![low, high])))
        }
        Expr::IsNull(expr) => Some((column(definition, expr)?, Condition::Null(true))),
        Expr::IsNotNull(expr) => Some((column(definition, expr)?, Condition::Null(false))),
        // The planner simplifies `flag = true` to `flag`.
        Expr::Column(_) => truth(definition, filter, true),
        Expr::Not(expr) => truth(definition, expr, false),
        _ => None,
    }
}

/// Combines two conditions on the same column.
fn both(
    definition: &Definition,
    left: &Expr,
    right: &Expr,
    together: impl Fn(Vec<Condition>) -> Condition,
) -> Option<(usize, Condition)> {
    let (index, one) = condition(definition, left)?;
    let (other, two) = condition(definition, right)?;
    (index == other).then(|| (index, together(vec![one, two])))
}

fn truth(definition: &Definition, expr: &Expr, value: bool) -> Option<(usize, Condition)> {
    let index = column(definition, expr)?;
    let value = ScalarValue::Boolean(Some(value));
    Some((index, compared(&definition.groups[index].data_type, Operator::Eq, &value)?))
}

fn column(definition: &Definition, expr: &Expr) -> Option<usize> {
    match expr {
        Expr::Column(column) => group(definition, &column.name),
        _ => None,
    }
}

fn group(definition: &Definition, name: &str) -> Option<usize> {
    definition.groups.iter().position(|group| group.name == name)
}

fn compared(data_type: &DataType, op: Operator, value: &ScalarValue) -> Option<Condition> {
    let comparison = match op {
        Operator::Eq => Comparison::Equal,
        Operator::NotEq => Comparison::NotEqual,
        Operator::Lt => Comparison::Less,
        Operator::LtEq => Comparison::LessOrEqual,
        Operator::Gt => Comparison::Greater,
        Operator::GtEq => Comparison::GreaterOrEqual,
        _ => return None,
    };
    let value = value_of(data_type, value)?;
    // Interval ordering depends on the assumed length of a month, so only equality is safe.
    let is_interval = matches!(data_type, DataType::Interval(_));
    (!is_interval || comparison == Comparison::Equal).then_some(Condition::Is(comparison, value))
}

/// Casts a literal to the column's type. Returns `None` if the cast changes the value, or if keys
/// and filters order the value differently.
fn value_of(data_type: &DataType, literal: &ScalarValue) -> Option<ArrayRef> {
    if literal.is_null() {
        return None;
    }
    // The key encoding merges both zeros into one value, and likewise all NaNs.
    let is_same = match literal {
        ScalarValue::Float64(Some(value)) => !value.is_nan() && value.to_bits() != 1 << 63,
        ScalarValue::Float32(Some(value)) => !value.is_nan() && value.to_bits() != 1 << 31,
        _ => true,
    };
    if !is_same {
        return None;
    }
    let value = literal.cast_to(data_type).ok().filter(|value| !value.is_null())?;
    if literal.data_type() != *data_type {
        let back = value.cast_to(&literal.data_type()).ok()?;
        if back != *literal {
            return None;
        }
    }
    value.to_array().ok().filter(|value| value.is_valid(0))
}

/// Returns the indexes in the group schema of the keys and aggregates that a scan reads.
pub(crate) fn indexes(definition: &Arc<Definition>, projection: Option<&Vec<usize>>) -> Vec<usize> {
    let all = definition.groups.len() + definition.aggregates.len();
    projection.cloned().unwrap_or_else(|| (0..all).collect())
}
