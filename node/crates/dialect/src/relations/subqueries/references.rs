//! Finds and replaces the references of a subquery to the queries around it.
//!
//! A reference holds only a column's name, and means the nearest enclosing query that has such a
//! column. It is free in a plan if that query is outside the plan.

use std::sync::Arc;

use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Expr, LogicalPlan, Subquery};

/// Outer columns, each with the expression that replaces the references to it.
pub(super) type Replacements = [(Column, Expr)];

/// Returns the subquery of an expression, without looking at its operands.
pub(super) fn subquery(expr: &Expr) -> Option<&Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery)
        | Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::SetComparison(SetComparison { subquery, .. }) => Some(subquery),
        _ => None,
    }
}

fn subquery_mut(expr: &mut Expr) -> Option<&mut Subquery> {
    match expr {
        Expr::ScalarSubquery(subquery)
        | Expr::Exists(Exists { subquery, .. })
        | Expr::InSubquery(InSubquery { subquery, .. })
        | Expr::SetComparison(SetComparison { subquery, .. }) => Some(subquery),
        _ => None,
    }
}

pub(super) fn has_subquery(expr: &Expr) -> Result<bool> {
    expr.exists(|part| Ok(subquery(part).is_some()))
}

/// Returns true if the schema has the column, with exactly its qualifier.
pub(super) fn has(schema: &DFSchema, column: &Column) -> bool {
    let relation = column.relation.as_ref();
    schema.iter().any(|(table, field)| table == relation && *field.name() == column.name)
}

pub(super) fn is_correlated(plan: &LogicalPlan) -> Result<bool> {
    Ok(!free(plan)?.is_empty())
}

/// Returns true if an expression over `input` refers to an outer query.
pub(super) fn is_correlated_over(expr: &Expr, input: &LogicalPlan) -> Result<bool> {
    let mut found = Vec::new();
    add_free(expr, &[input.schema()], &mut found)?;
    Ok(!found.is_empty())
}

/// Returns the columns of outer queries that a plan uses, each once.
pub(super) fn free(plan: &LogicalPlan) -> Result<Vec<Column>> {
    let mut found = Vec::new();
    let mut left = vec![plan];
    while let Some(node) = left.pop() {
        let inputs = node.inputs();
        let schemas: Vec<&DFSchema> = inputs.iter().map(|input| input.schema().as_ref()).collect();
        node.visit_expressions(|expr| {
            add_free(expr, &schemas, &mut found)?;
            Ok(TreeNodeRecursion::Continue)
        })?;
        match node {
            LogicalPlan::Join(join) if sees_left(&join.right) => {
                add_unknown(free(&join.right)?, &[join.left.schema()], &mut found);
                left.push(&join.left);
            }
            _ => left.extend(inputs),
        }
    }
    Ok(found)
}

/// Adds the free references of an expression whose subqueries can see the columns of `schemas`.
pub(super) fn add_free(expr: &Expr, schemas: &[&DFSchema], found: &mut Vec<Column>) -> Result<()> {
    expr.apply(|part| {
        if let Expr::OuterReferenceColumn(_, column) = part {
            add_unknown(vec![column.clone()], &[], found);
        } else if let Some(query) = subquery(part) {
            add_unknown(free(&query.subquery)?, schemas, found);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(())
}

fn add_unknown(columns: Vec<Column>, schemas: &[&DFSchema], found: &mut Vec<Column>) {
    for column in columns {
        if !found.contains(&column) && !schemas.iter().any(|schema| has(schema, &column)) {
            found.push(column);
        }
    }
}

/// Returns true if the right side of a join has a lateral table, which can see the left side.
pub(super) fn sees_left(right: &LogicalPlan) -> bool {
    let mut left = vec![right];
    while let Some(node) = left.pop() {
        match node {
            LogicalPlan::Subquery(_) => return true,
            LogicalPlan::Join(_) | LogicalPlan::SubqueryAlias(_) => left.extend(node.inputs()),
            _ => {}
        }
    }
    false
}

/// Replaces the free references in a node's own expressions, and keeps the names of these.
/// `direct` applies to the expressions themselves and `nested` to their subqueries.
pub(super) fn replace_in_node(
    node: LogicalPlan,
    direct: &Replacements,
    nested: &Replacements,
) -> Result<LogicalPlan> {
    let nested = node.inputs().iter().fold(nested.to_vec(), |all, it| unshadowed(&all, it));
    let preserver = NamePreserver::new(&node);
    let node = node.rewrite_expressions(|expr| {
        let name = preserver.save(&expr);
        let replaced = replace_in_expr(expr, direct, &nested)?;
        Ok(replaced.update_data(|expr| name.restore(expr)))
    })?;
    Ok(node.data)
}

fn replace_in_expr(
    expr: Expr,
    direct: &Replacements,
    nested: &Replacements,
) -> Result<Transformed<Expr>> {
    expr.transform_up(|mut part| {
        if let Expr::OuterReferenceColumn(_, column) = &part
            && let Some((_, value)) = direct.iter().find(|(outer, _)| outer == column)
        {
            return Ok(Transformed::yes(value.clone()));
        }
        let Some(query) = subquery_mut(&mut part) else { return Ok(Transformed::no(part)) };
        query.subquery = Arc::new(replace(LogicalPlan::clone(&query.subquery), nested)?);
        Ok(Transformed::yes(part))
    })
}

/// Replaces the free references of a plan with other references.
pub(super) fn replace(plan: LogicalPlan, references: &Replacements) -> Result<LogicalPlan> {
    let replaced =
        plan.transform_down(|node| match replace_in_node(node, references, references)? {
            LogicalPlan::Join(mut join) if sees_left(&join.right) => {
                let visible = unshadowed(references, &join.left);
                join.right = Arc::new(replace(Arc::unwrap_or_clone(join.right), &visible)?);
                join.left = Arc::new(replace(Arc::unwrap_or_clone(join.left), references)?);
                Ok(Transformed::new(LogicalPlan::Join(join), true, TreeNodeRecursion::Jump))
            }
            node => Ok(Transformed::yes(node)),
        })?;
    Ok(replaced.data)
}

/// Returns the replacements whose columns `plan` does not hide with its own.
pub(super) fn unshadowed(references: &Replacements, plan: &LogicalPlan) -> Vec<(Column, Expr)> {
    references.iter().filter(|(column, _)| !has(plan.schema(), column)).cloned().collect()
}
