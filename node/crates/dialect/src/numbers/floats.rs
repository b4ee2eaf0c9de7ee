//! Makes the two zeros of a float equal where DataFusion compares their bits.
//!
//! Its operators, joins and groups treat them as equal. `IN` lists, `nullif`, sorts, windows and
//! some `DISTINCT` aggregates do not.

use alluvium_functions::numbers::arithmetic;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::{
    BinaryExpr, Distinct, Expr, ExprSchemable, LogicalPlan, Operator, lit,
};

pub(super) fn rewrite(mut expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let is_changed = match &mut expr {
        // The optimizer merges the equalities of a column into a list.
        Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::Eq | Operator::NotEq), right }) => {
            let (column, value) =
                if left.try_as_col().is_some() { (left, right) } else { (right, left) };
            if column.try_as_col().is_some()
                && let Some(zeros) = both_zeros(value)
            {
                let list = column.clone().in_list(zeros.into(), *op == Operator::NotEq);
                return Ok(Transformed::yes(list));
            }
            false
        }
        Expr::InList(list) => within(list, schema),
        Expr::ScalarFunction(call) if call.name() == "nullif" => {
            merge_zeros(call.args.iter_mut(), schema)
        }
        Expr::WindowFunction(call) => {
            let params = &mut call.params;
            let order = params.order_by.iter_mut().map(|sort| &mut sort.expr);
            let counts_distinct = params.distinct && call.fun.name() == "count";
            let counted = params.args.iter_mut().filter(|_| counts_distinct);
            merge_zeros(params.partition_by.iter_mut().chain(order).chain(counted), schema)
        }
        Expr::AggregateFunction(call) if call.params.distinct && call.func.name() == "count" => {
            merge_zeros(call.params.args.iter_mut(), schema)
        }
        _ => false,
    };
    Ok(Transformed::new_transformed(expr, is_changed))
}

/// Leaves the order of the zeros to the next key of a sort, or of `DISTINCT ON`.
pub(super) fn rewrite_sort(mut node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if let LogicalPlan::Distinct(Distinct::On(distinct)) = &mut node {
        let order = distinct.sort_expr.iter_mut().flatten().map(|key| &mut key.expr);
        let is_changed =
            merge_zeros(distinct.on_expr.iter_mut().chain(order), distinct.input.schema());
        return Ok(Transformed::new_transformed(node, is_changed));
    }
    let LogicalPlan::Sort(sort) = &mut node else { return Ok(Transformed::no(node)) };
    let keys = sort.expr.iter_mut().rev().skip(1).map(|key| &mut key.expr);
    let is_changed = merge_zeros(keys, sort.input.schema());
    Ok(Transformed::new_transformed(node, is_changed))
}

fn within(list: &mut InList, schema: &DFSchema) -> bool {
    if !list.expr.get_type(schema).is_ok_and(|it| it.is_floating()) {
        return false;
    }
    if !list.list.iter().all(|item| constant(item).is_some()) {
        return merge_zeros([list.expr.as_mut()].into_iter().chain(&mut list.list), schema);
    }
    let Some(zeros) = list.list.iter().find_map(both_zeros) else { return false };
    list.list.extend(zeros);
    true
}

fn constant(expr: &Expr) -> Option<ScalarValue> {
    match expr {
        Expr::Literal(value, _) => Some(value.clone()),
        Expr::Cast(cast) if cast.field.data_type().is_floating() => {
            cast.expr.as_literal()?.cast_to(cast.field.data_type()).ok()
        }
        _ => None,
    }
}

/// Returns both zeros of the expression's type if it is one of them.
fn both_zeros(expr: &Expr) -> Option<[Expr; 2]> {
    match constant(expr)? {
        ScalarValue::Float32(Some(0.0)) => Some([lit(0.0_f32), lit(-0.0_f32)]),
        ScalarValue::Float64(Some(0.0)) => Some([lit(0.0_f64), lit(-0.0_f64)]),
        _ => None,
    }
}

/// Adds zero to each float, which clears the sign of zero and of NaN. Returns true if there is one.
fn merge_zeros<'a>(exprs: impl Iterator<Item = &'a mut Expr>, schema: &DFSchema) -> bool {
    let mut is_changed = false;
    for expr in exprs {
        let zero = match expr.get_type(schema) {
            Ok(DataType::Float32) => lit(0.0_f32),
            Ok(DataType::Float64) => lit(0.0_f64),
            Ok(_) | Err(_) => continue,
        };
        *expr = arithmetic::call(std::mem::take(expr).unalias(), Operator::Plus, zero);
        is_changed = true;
    }
    is_changed
}

/// Returns the column to which [`merge_zeros`] has added zero, or else the expression itself.
pub fn without_merged_zeros(expr: &Expr) -> Expr {
    let (plain, zeros) = (expr.clone().unalias(), [lit(0.0_f32), lit(0.0_f64)]);
    let column = plain.column_refs().into_iter().next().cloned().map(Expr::Column);
    let is_merged = |column: &Expr| {
        zeros
            .iter()
            .any(|zero| arithmetic::call(column.clone(), Operator::Plus, zero.clone()) == plain)
    };
    column.filter(is_merged).unwrap_or(plain)
}
