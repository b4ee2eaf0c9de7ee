//! Gives the columns of `pg_catalog` the behaviour of their types in PostgreSQL.
//!
//! An `int2vector` or `oidvector` is a list here. Its subscripts count from 0, and it is printed
//! with spaces. A subscript of a `name` selects a letter, and a boolean can be compared with `'t'`.
//! Result columns get PostgreSQL's types where drivers decode ours differently.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use alluvium_formats::postgres::types::NAME_LIST_KEY;
use datafusion::sql::sqlparser::ast::{
    AccessExpr, DataType, Expr, Ident, Query, Select, SelectItem, SetExpr, Subscript,
    TableAliasColumnDef, TableFactor, Value, VisitorMut,
};

use super::pg_calls::{arguments, column_name, name_item, template};
use crate::names::{DISTINGUISHER, folded};
use crate::walk::Edit;

const VECTORS: [&str; 5] = ["indkey", "indoption", "indclass", "indcollation", "proargtypes"];
const NAMES: [&str; 4] = ["typname", "relname", "attname", "nspname"];

const VECTOR_TEXT: &str = "array_to_string($1, ' ')";

/// Rewrites a query of the catalog.
pub(super) fn rewrite(query: &mut Query) {
    let mut vectors = Vectors(VECTORS.map(String::from).into());
    let _: ControlFlow<()> = query.edit(&mut vectors);
    let _: ControlFlow<()> = query.edit_exprs(|expr| {
        if let Some(replacement) = vectors.replacement(expr) {
            *expr = replacement;
        }
        ControlFlow::Continue(())
    });
    let SetExpr::Select(select) = query.body.as_mut() else { return };
    for (index, item) in select.projection.iter_mut().enumerate() {
        if let SelectItem::ExprWithAlias { expr, .. } = item
            && let Some(typed) = with_result_type(expr)
        {
            *expr = typed;
        }
        if let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item
            && let Some(name) = column_name(expr).filter(|name| vectors.0.contains(name))
        {
            *expr = template(VECTOR_TEXT, &[&*expr]);
            name_item(item, Ident::with_quote('"', format!("{name}{DISTINGUISHER}{index}")));
        }
    }
}

/// Makes a list of names a `name[]`, and a choice among small numbers an `integer`.
fn with_result_type(expr: &Expr) -> Option<Expr> {
    if let Expr::Case { conditions, else_result, .. } = expr {
        let mut results =
            conditions.iter().map(|branch| &branch.result).chain(else_result.as_deref());
        let is_small = |result: &Expr| {
            matches!(result, Expr::Value(_)) && result.to_string().parse::<i32>().is_ok()
        };
        return results.all(is_small).then(|| template("CAST($1 AS INTEGER)", &[expr]));
    }
    let column = column_name(arguments(expr, "array_agg")?.first()?)?;
    let marked = format!("with_metadata($1, '{NAME_LIST_KEY}', 'true')");
    NAMES.contains(&column.as_str()).then(|| template(&marked, &[expr]))
}

/// The names of the columns that are vectors, with their aliases.
struct Vectors(BTreeSet<String>);

impl VisitorMut for Vectors {
    type Break = ();

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        for item in &select.projection {
            if let SelectItem::ExprWithAlias { expr, alias } = item
                && self.has(expr)
            {
                self.0.insert(folded(alias));
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        move_aliases_out(factor);
        ControlFlow::Continue(())
    }
}

impl Vectors {
    fn has(&self, expr: &Expr) -> bool {
        column_name(expr).is_some_and(|name| self.0.contains(&name))
    }

    fn replacement(&self, expr: &mut Expr) -> Option<Expr> {
        match expr {
            Expr::CompoundFieldAccess { root, access_chain } => self.access(root, access_chain),
            Expr::Cast { expr, data_type: DataType::Text, .. } if self.has(expr) => {
                Some(template(VECTOR_TEXT, &[&**expr]))
            }
            // Only a comparison reads a literal by the type of the column.
            Expr::Case { operand, conditions, .. } => {
                let has_flags = conditions.iter().all(|branch| is_flag(&branch.condition));
                let column =
                    operand.take_if(|operand| has_flags && column_name(operand).is_some())?;
                for branch in conditions {
                    branch.condition = template("$1 = $2", &[&*column, &branch.condition]);
                }
                None
            }
            _ => {
                // No table has partitions in PostgreSQL's sense.
                if let Some(&[table]) = arguments(expr, "pg_partition_ancestors").as_deref() {
                    return Some(template("$1::regclass", &[table]));
                }
                let subscripts = ["generate_subscripts", "array_lower", "array_upper"];
                let given = subscripts.iter().find_map(|name| arguments(expr, name))?;
                self.has(given.first()?).then(|| template("($1 - 1)::INTEGER", &[&*expr]))
            }
        }
    }

    fn access(&self, root: &Expr, chain: &mut [AccessExpr]) -> Option<Expr> {
        let (last, path) = chain.split_last_mut()?;
        let column = if let Some(AccessExpr::Dot(column)) = path.last() { column } else { root };
        match last {
            AccessExpr::Subscript(Subscript::Index { index }) if self.has(column) => {
                *index = template("($1) + 1", &[&*index]);
                None
            }
            AccessExpr::Subscript(Subscript::Index { index }) if path.is_empty() => {
                let is_name = NAMES.contains(&column_name(root)?.as_str());
                is_name.then(|| template("substr($1, ($2) + 1, 1)", &[root, &*index]))
            }
            AccessExpr::Dot(field) if path.is_empty() && matches!(root, Expr::Nested(_)) => {
                let field = Expr::value(Value::SingleQuotedString(column_name(field)?));
                Some(template("get_field($1, $2)", &[root, &field]))
            }
            AccessExpr::Subscript(_) | AccessExpr::Dot(_) => None,
        }
    }
}

fn is_flag(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(literal) if matches!(&literal.value,
        Value::SingleQuotedString(text) if ["t", "f", "true", "false"].contains(&text.as_str())))
}

/// Names the columns of a subquery with `unnest` from outside. DataFusion would confuse an alias in
/// its select list with an input column of the same name.
fn move_aliases_out(factor: &mut TableFactor) {
    let TableFactor::Derived { subquery, alias: Some(table), .. } = factor else { return };
    let SetExpr::Select(select) = subquery.body.as_mut() else { return };
    let unnests = select.projection.iter().any(|item| {
        matches!(item, SelectItem::ExprWithAlias { expr, .. } if arguments(expr, "unnest").is_some())
    });
    let names = select.projection.iter().map(|item| match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(folded(alias)),
        SelectItem::UnnamedExpr(expr) => column_name(expr),
        _ => None,
    });
    let Some(names) = names.collect::<Option<Vec<_>>>() else { return };
    if !unnests || !table.columns.is_empty() || subquery.order_by.is_some() {
        return;
    }
    for (item, name) in select.projection.iter_mut().zip(names) {
        if let SelectItem::ExprWithAlias { alias, .. } = item {
            *alias = Ident::with_quote('"', format!("{name}{DISTINGUISHER}"));
        }
        table
            .columns
            .push(TableAliasColumnDef { name: Ident::with_quote('"', name), data_type: None });
    }
}
