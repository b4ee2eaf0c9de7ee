//! Avoids two shapes in which DataFusion takes the rows of a window for unsorted even after a sort
//! by its keys, and rejects its own plan:
//!
//! - A key has an operator, which DataFusion fails to apply to the unknown range of a function's
//!   result. Such a key is computed beforehand.
//! - A condition is `f(key) = key`, after which DataFusion replaces the key with the left side,
//!   also within that side. The sides of such a condition are swapped.

use std::sync::Arc;

use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::logical_expr::{
    BinaryExpr, Expr, LogicalPlan, Operator, Projection, Window, ident,
};

/// Rewrites the windows of a plan.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut has_window = false;
    let plan = plan.rewrite_all_up(|node| {
        let LogicalPlan::Window(window) = &node else { return Ok(Transformed::no(node)) };
        has_window = true;
        if window.window_expr.iter().any(has_computed_key) {
            return with_key_columns(window).map(Transformed::yes);
        }
        Ok(Transformed::no(node))
    })?;
    if has_window { plan.data.rewrite_all_up(with_columns_first).data() } else { Ok(plan.data) }
}

/// Turns `f(x) = x` into `x = f(x)` in a condition.
fn with_columns_first(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !matches!(node, LogicalPlan::Filter(_) | LogicalPlan::Join(_)) {
        return Ok(Transformed::no(node));
    }
    node.rewrite_expressions(|condition| {
        condition.transform_up(|part| match part {
            Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right })
                if right.try_as_col().is_some_and(|column| left.column_refs().contains(column)) =>
            {
                Ok(Transformed::yes(Expr::BinaryExpr(BinaryExpr::new(right, Operator::Eq, left))))
            }
            other => Ok(Transformed::no(other)),
        })
    })
}

fn has_operator(expr: &Expr) -> bool {
    expr.exists(|part| {
        Ok(matches!(
            part,
            Expr::Negative(_) | Expr::BinaryExpr(_) | Expr::Between(_) | Expr::InList(_)
        ))
    })
    .unwrap_or(false)
}

fn has_computed_key(call: &Expr) -> bool {
    match call {
        Expr::Alias(alias) => has_computed_key(&alias.expr),
        Expr::WindowFunction(call) => {
            let order = call.params.order_by.iter().map(|key| &key.expr);
            call.params.partition_by.iter().chain(order).any(has_operator)
        }
        _ => false,
    }
}

fn with_key_columns(window: &Window) -> Result<LogicalPlan> {
    let mut keys: Vec<Expr> = Vec::new();
    let name_of = |index: usize| format!("window key#{index}");
    let mut calls = Vec::new();
    for written in &window.window_expr {
        let mut call = written.clone().unalias_nested().data;
        if let Expr::WindowFunction(call) = &mut call {
            let order = call.params.order_by.iter_mut().map(|key| &mut key.expr);
            for key in
                call.params.partition_by.iter_mut().chain(order).filter(|key| has_operator(key))
            {
                // The calls of one node must keep equal keys.
                let index = keys.iter().position(|known| known == key).unwrap_or(keys.len());
                if index == keys.len() {
                    keys.push(key.clone());
                }
                *key = ident(name_of(index));
            }
        }
        calls.push(call.alias(written.schema_name().to_string()));
    }

    let keys = keys.into_iter().enumerate().map(|(index, key)| key.alias(name_of(index)));
    let columns = window.input.schema().iter().map(Expr::from).chain(keys).collect();
    let input = LogicalPlan::Projection(Projection::try_new(columns, Arc::clone(&window.input))?);
    let rows = LogicalPlan::Window(Window::try_new(calls, input.into())?);
    let shown = window.schema.iter().map(Expr::from).collect();
    Projection::try_new(shown, rows.into()).map(LogicalPlan::Projection)
}
