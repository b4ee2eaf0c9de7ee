//! Makes equal values equal keys where their bytes differ: `1` and `1.0` in a `JSONB` column, and
//! `0` and `-0` in an array of floats.
//!
//! A group of documents shows one of its members, which takes a further aggregate. The rule
//! therefore leaves out the values that come from no `JSONB` column, by which the folds of earlier
//! releases may be grouped.

use std::sync::Arc;

use alluvium_functions::text::float_arrays::UNSIGNED_ZEROS;
use alluvium_functions::text::json::document::AS_JSONB_COLUMN;
use alluvium_functions::text::json::order;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Distinct, Expr, ExprSchemable, LogicalPlan, Operator, Projection,
};

use super::json::is_from_jsonb_column;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Document,
    Floats,
}

impl Kind {
    fn of(value: &Expr, schema: &DFSchema) -> Option<Kind> {
        if is_from_jsonb_column(value, schema) {
            return Some(Kind::Document);
        }
        let DataType::List(item) = value.get_type(schema).ok()? else { return None };
        item.data_type().is_floating().then_some(Kind::Floats)
    }

    /// Returns the kind of two values that are compared.
    fn of_both(left: &Expr, lefts: &DFSchema, right: &Expr, rights: &DFSchema) -> Option<Kind> {
        Kind::of(left, lefts).filter(|kind| Kind::of(right, rights) == Some(*kind))
    }

    fn wrap(self, value: &mut Expr) {
        match self {
            Kind::Document => order::KEY.wrap(value),
            Kind::Floats => UNSIGNED_ZEROS.wrap(value),
        }
    }
}

/// Replaces values by their keys. Returns true if one has changed.
fn wrap_all<'a>(values: impl IntoIterator<Item = &'a mut Expr>, schema: &DFSchema) -> bool {
    let mut is_changed = false;
    for value in values {
        if let Some(kind) = Kind::of(value, schema) {
            kind.wrap(value);
            is_changed = true;
        }
    }
    is_changed
}

/// Rewrites the keys of an expression. Returns true if it has changed.
pub(super) fn in_expr(expr: &mut Expr, schema: &DFSchema) -> bool {
    match expr {
        Expr::WindowFunction(call) => wrap_all(&mut call.params.partition_by, schema),
        Expr::AggregateFunction(call) if call.params.distinct && call.func.name() == "count" => {
            wrap_all(&mut call.params.args, schema)
        }
        // `IN (SELECT …)` has become a join on this condition.
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq | Operator::NotEq, right })
            if [&**left, &**right]
                .iter()
                .all(|side| side.try_as_col().is_some() || is_from_jsonb_column(side, schema)) =>
        {
            Kind::of_both(left, schema, right, schema).is_some()
                && wrap_all([&mut **left, &mut **right], schema)
        }
        _ => false,
    }
}

/// Rewrites the keys of a node.
pub(super) fn in_node(
    mut node: LogicalPlan,
    state: &SessionState,
) -> Result<Transformed<LogicalPlan>> {
    let mut is_changed = false;
    match &mut node {
        LogicalPlan::Join(join) => {
            for (left, right) in &mut join.on {
                if let Some(kind) =
                    Kind::of_both(left, join.left.schema(), right, join.right.schema())
                {
                    kind.wrap(left);
                    kind.wrap(right);
                    is_changed = true;
                }
            }
        }
        LogicalPlan::Distinct(Distinct::On(distinct)) => {
            let order = distinct.sort_expr.iter_mut().flatten().map(|key| &mut key.expr);
            is_changed =
                wrap_all(distinct.on_expr.iter_mut().chain(order), distinct.input.schema());
        }
        LogicalPlan::Distinct(Distinct::All(input)) => {
            let columns = Vec::from_iter(input.schema().iter().map(Expr::from));
            if has_any(&columns, input.schema()) {
                return grouped(
                    &Aggregate::try_new(Arc::clone(input), columns, Vec::new())?,
                    state,
                );
            }
        }
        LogicalPlan::Aggregate(groups) if has_any(&groups.group_expr, groups.input.schema()) => {
            return grouped(groups, state);
        }
        _ => {}
    }
    Ok(Transformed::new_transformed(node, is_changed))
}

fn has_any(keys: &[Expr], schema: &DFSchema) -> bool {
    keys.iter().any(|key| Kind::of(key, schema).is_some())
}

fn grouped(aggregate: &Aggregate, state: &SessionState) -> Result<Transformed<LogicalPlan>> {
    let mut columns = Vec::from_iter(aggregate.schema.iter().map(Expr::from));
    let mut keys =
        Vec::from_iter(grouping_set_to_exprlist(&aggregate.group_expr)?.into_iter().cloned());
    let mut calls = aggregate.aggr_expr.clone();
    for (index, (key, column)) in keys.iter_mut().zip(&mut columns).enumerate() {
        let (table, name) = column.qualified_name();
        match Kind::of(key, aggregate.input.schema()) {
            None => {}
            Some(Kind::Floats) => {
                *key = UNSIGNED_ZEROS.call(vec![key.clone()]).alias_qualified(table, name)
            }
            Some(Kind::Document) => {
                let member = format!("member#{index}");
                calls.push(state.udaf("max")?.call(vec![key.clone().unalias()]).alias(&member));
                let member = Expr::Column(Column::new_unqualified(member));
                *column = AS_JSONB_COLUMN.call(vec![member]).alias_qualified(table, name);
                *key = order::KEY.call(vec![key.clone().unalias()]).alias(format!("key#{index}"));
            }
        }
    }
    let groups =
        LogicalPlan::Aggregate(Aggregate::try_new(Arc::clone(&aggregate.input), keys, calls)?);
    Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new(columns, groups.into())?)))
}
