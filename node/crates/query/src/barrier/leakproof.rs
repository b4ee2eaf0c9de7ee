//! Finds the expressions that are leakproof: no value makes them fail, so they reveal nothing about
//! a row but their result. Anything that is not listed here is assumed to leak.

use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Operator};

/// Returns true if an expression over `schema` may leak, or reads a column that is `leaking`.
pub(super) fn leaks(expr: &Expr, schema: &DFSchema, leaking: &[bool]) -> bool {
    let part_leaks = |part: &Expr| match part {
        Expr::Column(column) => Ok(is_leaking(column, schema, leaking)),
        other => Ok(!is_leakproof(other, schema)),
    };
    expr.exists(part_leaks).unwrap_or(true)
}

/// Returns, for each column of a plan, true if computing it may leak. A filter on such a column of
/// a view would be replaced by that computation as it moves down.
pub(super) fn leaking_columns(plan: &LogicalPlan) -> Vec<bool> {
    let count = plan.schema().fields().len();
    let inputs = plan.inputs();
    let below = Vec::from_iter(inputs.iter().map(|input| leaking_columns(input)));
    let computed = |exprs: &[Expr]| {
        Vec::from_iter(exprs.iter().map(|expr| leaks(expr, inputs[0].schema(), &below[0])))
    };
    let mut leaking = match plan {
        LogicalPlan::Projection(projection) => computed(&projection.expr),
        LogicalPlan::Aggregate(aggregate) => computed(&aggregate.group_expr),
        LogicalPlan::Join(_) => {
            let is_leaking_in_a_side = |column: &Column| {
                let mut sides = inputs.iter().zip(&below);
                sides.any(|(side, leaking)| is_leaking(column, side.schema(), leaking))
            };
            plan.schema().columns().iter().map(is_leaking_in_a_side).collect()
        }
        _ if inputs.len() == 1 && below[0].len() == count => below[0].clone(),
        _ => vec![below.iter().flatten().any(|is_leaking| *is_leaking); count],
    };
    // The other columns of an aggregate may be further keys of a grouping set.
    leaking.resize(count, leaking.contains(&true));
    leaking
}

/// Returns true if any expression of a plan or of its subqueries may leak.
pub(super) fn any_leaks(plan: &LogicalPlan) -> Result<bool> {
    let end = plan.visit_all(|node| {
        let schema = merge_schema(&node.inputs());
        node.visit_expressions(|expr| {
            let is_found = leaks(expr, &schema, &[]);
            Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })
    })?;
    Ok(end == TreeNodeRecursion::Stop)
}

fn is_leaking(column: &Column, schema: &DFSchema, leaking: &[bool]) -> bool {
    schema.maybe_index_of_column(column).is_some_and(|index| leaking.get(index) == Some(&true))
}

/// Returns true if an expression is leakproof, given that its operands are.
fn is_leakproof(expr: &Expr, schema: &DFSchema) -> bool {
    match expr {
        Expr::Alias(_)
        | Expr::Literal(..)
        | Expr::Not(_)
        | Expr::IsNull(_)
        | Expr::IsNotNull(_)
        | Expr::IsTrue(_)
        | Expr::IsNotTrue(_)
        | Expr::IsFalse(_)
        | Expr::IsNotFalse(_)
        | Expr::Between(_)
        | Expr::InList(_) => true,
        Expr::BinaryExpr(binary) => matches!(
            binary.op,
            Operator::Eq
                | Operator::NotEq
                | Operator::Lt
                | Operator::LtEq
                | Operator::Gt
                | Operator::GtEq
                | Operator::IsDistinctFrom
                | Operator::IsNotDistinctFrom
                | Operator::And
                | Operator::Or
        ),
        Expr::Cast(cast) => match (cast.expr.get_type(schema), expr.get_type(schema)) {
            (Ok(from), Ok(to)) => keeps_every_value(&from, &to),
            _ => false,
        },
        Expr::AggregateFunction(call) => ["count", "min", "max"].contains(&call.func.name()),
        _ => false,
    }
}

fn keeps_every_value(from: &DataType, to: &DataType) -> bool {
    let are_integers = from.is_signed_integer() && to.is_signed_integer();
    from == to
        || from.is_string() && to.is_string()
        || are_integers && from.primitive_width() <= to.primitive_width()
}
