//! Casts the numbers that meet in an expression to PostgreSQL's common type.
//!
//! DataFusion would cast a float to a decimal, and compare decimals in a type that may not hold
//! both. It would also take the type of a `CASE` from its first branch.

use std::sync::Arc;

use alluvium_functions::numbers::{decimal, types};
use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::{InList, InSubquery, SetComparison};
use datafusion::logical_expr::expr_schema::cast_subquery;
use datafusion::logical_expr::{Between, BinaryExpr, Expr, ExprSchemable, Operator, cast, lit};

use super::elements;

/// Functions whose result is made of their arguments.
const CHOOSING: [&str; 6] = ["coalesce", "nvl", "nullif", "greatest", "least", "make_array"];

/// Casts the operands of an expression.
pub(super) fn rewrite(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let is_changed = match &mut expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(*op) => {
            compare(&mut [left, right], schema)
        }
        Expr::Between(Between { expr, low, high, .. }) => compare(&mut [expr, low, high], schema),
        Expr::InList(list) => within(list, schema),
        Expr::Case(case) => {
            let (whens, mut thens): (Vec<&mut Expr>, Vec<&mut Expr>) = case
                .when_then_expr
                .iter_mut()
                .map(|(when, then)| (&mut **when, &mut **then))
                .unzip();
            thens.extend(case.else_expr.as_deref_mut());
            let is_compared = case.expr.as_deref_mut().is_some_and(|value| {
                compare(&mut [value].into_iter().chain(whens).collect::<Vec<_>>(), schema)
            });
            unify(&mut thens, schema, types::common) | is_compared
        }
        Expr::ScalarFunction(call) if CHOOSING.contains(&call.func.name()) => {
            unify(&mut call.args.iter_mut().collect::<Vec<_>>(), schema, types::common)
        }
        Expr::ScalarFunction(call) if elements::FUNCTIONS.contains(&call.name()) => {
            let count = if call.name() == "array_position" { 2 } else { 3 };
            unify_elements(&mut call.args.iter_mut().take(count).collect::<Vec<_>>(), schema)
        }
        Expr::ScalarFunction(call) if call.func.name().starts_with("array_") => {
            prefer_floats(&mut call.args.iter_mut().collect::<Vec<_>>(), schema)
        }
        Expr::InSubquery(InSubquery { expr, subquery, .. })
        | Expr::SetComparison(SetComparison { expr, subquery, .. }) => {
            let column = subquery.subquery.schema().fields().first();
            let types = expr.get_type(schema).ok().zip(column.map(|it| it.data_type().clone()));
            let types = types.filter(|(one, two)| one != two);
            match types.and_then(|types| types::compared(&<[_; 2]>::from(types))) {
                Some(common) => {
                    *subquery = cast_subquery(subquery.clone(), &common)?;
                    **expr = std::mem::take(expr.as_mut()).cast_to(&common, schema)?;
                    true
                }
                None => false,
            }
        }
        _ => false,
    };
    Ok(Transformed::new_transformed(expr, is_changed))
}

fn is_comparison(op: Operator) -> bool {
    use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq};
    matches!(op, Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom)
}

fn types_of(exprs: &[&mut Expr], schema: &DFSchema) -> Vec<DataType> {
    exprs.iter().map(|expr| expr.get_type(schema)).collect::<Result<_>>().unwrap_or_default()
}

/// Casts an expression in place.
pub(super) fn cast_to(expr: &mut Expr, data_type: &DataType) {
    *expr = cast(std::mem::take(expr), data_type.clone());
}

/// Casts numbers to the type that `choose` returns. Returns true if any changed.
fn unify(
    exprs: &mut [&mut Expr],
    schema: &DFSchema,
    choose: fn(&[DataType]) -> Option<DataType>,
) -> bool {
    let types = types_of(exprs, schema);
    let Some(common) = choose(&types) else {
        return types.iter().any(DataType::is_nested) && prefer_floats(exprs, schema);
    };
    let others = exprs.iter_mut().zip(&types).filter(|(_, own)| **own != common);
    others.map(|(expr, _)| cast_to(expr, &common)).count() != 0
}

fn compare(exprs: &mut [&mut Expr], schema: &DFSchema) -> bool {
    let types = types_of(exprs, schema);
    if types.iter().all(|it| it.is_integer() || it.is_null()) {
        return false;
    }
    let mut is_changed = types.iter().any(DataType::is_decimal) && read_texts(exprs);
    let types = if is_changed { types_of(exprs, schema) } else { types };
    // Text and JSON would be cast to the literal's type, which has no room for other numbers.
    let is_loose = |it: &DataType| it.is_string() || matches!(it, DataType::Union(..));
    if types.iter().any(is_loose) {
        for expr in exprs.iter_mut() {
            if expr.as_literal().is_some_and(|value| value.data_type().is_decimal()) {
                cast_to(expr, &DataType::Float64);
                is_changed = true;
            }
        }
    }
    is_changed |= types::compared(&types).is_some_and(|it| matches!(it, DataType::Decimal256(..)))
        && fit_literals(exprs, &types);
    unify(exprs, schema, types::compared) | is_changed
}

/// PostgreSQL gives a list of several constants their common type with the value, even REAL.
fn within(list: &mut InList, schema: &DFSchema) -> bool {
    let is_constant = 1 < list.list.len() && !list.list.iter().any(Expr::any_column_refs);
    let mut exprs: Vec<&mut Expr> =
        [list.expr.as_mut()].into_iter().chain(&mut list.list).collect();
    if is_constant && exprs[0].get_type(schema).is_ok_and(|it| it == DataType::Float32) {
        return unify(&mut exprs, schema, types::common);
    }
    compare(&mut exprs, schema)
}

/// Gives literals the type of the other operand where that holds them, to avoid 256 bits.
fn fit_literals(exprs: &mut [&mut Expr], types: &[DataType]) -> bool {
    let other = exprs.iter().zip(types).find(|(expr, _)| expr.as_literal().is_none());
    let Some((_, other)) = other else { return false };
    let mut is_changed = false;
    for expr in exprs {
        if let Expr::Literal(value, _) = expr
            && let Ok(fitted) = value.cast_to(other)
            && fitted.cast_to(&value.data_type()).is_ok_and(|back| back == *value)
        {
            (*value, is_changed) = (fitted, true);
        }
    }
    is_changed
}

/// Reads text literals as decimals with all of their digits.
fn read_texts(exprs: &mut [&mut Expr]) -> bool {
    let mut is_changed = false;
    for expr in exprs {
        let text = expr.as_literal().and_then(ScalarValue::try_as_str).flatten();
        if let Some(exact) = text.and_then(decimal::parse).as_ref().and_then(decimal::exact) {
            (**expr, is_changed) = (lit(exact), true);
        }
    }
    is_changed
}

/// Casts decimals and arrays of them to floats if they meet floats or arrays of them.
fn prefer_floats(exprs: &mut [&mut Expr], schema: &DFSchema) -> bool {
    let types = types_of(exprs, schema);
    if !types.iter().any(|data_type| element(data_type).is_floating()) {
        return false;
    }
    let decimals = exprs.iter_mut().zip(&types).filter(|(_, own)| element(own).is_decimal());
    decimals.map(|(expr, own)| cast_to(expr, &with_element(own, &DataType::Float64))).count() != 0
}

/// Casts an array and single values to one type of element, if any of them holds decimals.
fn unify_elements(exprs: &mut [&mut Expr], schema: &DFSchema) -> bool {
    let types = types_of(exprs, schema);
    let elements: Vec<DataType> = types.iter().map(|own| element(own).clone()).collect();
    let common = types::common(&elements).filter(|_| elements.iter().any(DataType::is_decimal));
    let Some(common) = common else { return false };
    let others = exprs.iter_mut().zip(&types).filter(|(_, own)| *element(own) != common);
    others.map(|(expr, own)| cast_to(expr, &with_element(own, &common))).count() != 0
}

fn element(data_type: &DataType) -> &DataType {
    match data_type {
        DataType::List(item) => element(item.data_type()),
        other => other,
    }
}

fn with_element(data_type: &DataType, element: &DataType) -> DataType {
    let DataType::List(item) = data_type else { return element.clone() };
    let item = Field::clone(item).with_data_type(with_element(item.data_type(), element));
    DataType::List(Arc::new(item))
}
