//! Disambiguates columns with the same name in a select list, as in `SELECT k, k::text, 1, 1`.
//!
//! DataFusion omits casts and parentheses from names and rejects duplicates. The first column keeps
//! its name, and the others become `k:1`, `k:2` and so on. DataFusion uses the same scheme for
//! subquery output, and no unquoted identifier can collide with it.

use std::collections::HashMap;
use std::ops::ControlFlow;

use alluvium_sql::names::folded;
use alluvium_sql::walk::{Edit, Walk};
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArguments, Ident, Query, Select, SelectItem,
    SelectItemQualifiedWildcardKind, TableFactor, TableWithJoins, VisitorMut,
};

use super::hidden_columns::{last_ident, leaves_out};

/// Expressions with more nodes are skipped, because cloning a long chain needs a deep stack.
const PARTS_MAX: usize = 64;

/// Gives a unique alias to each unaliased column whose name is already in use.
pub fn rename(statement: &mut Parsed) {
    match statement {
        Parsed::Statement(statement) => {
            let _: ControlFlow<()> = statement.edit(&mut Lists);
        }
        Parsed::Explain(explain) => rename(&mut explain.statement),
        Parsed::CreateExternalTable(_) | Parsed::CopyTo(_) | Parsed::Reset(_) => {}
    }
}

struct Lists;

impl VisitorMut for Lists {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        if 1 < select.projection.len() {
            rename_columns(select);
        }
        ControlFlow::Continue(())
    }
}

fn rename_columns(select: &mut Select) {
    let table = only_table(&select.from);
    let table = table.as_deref();
    let mut wildcards = Vec::new();
    let mut counts: HashMap<String, usize> = HashMap::new();
    for item in &select.projection {
        match item {
            SelectItem::ExprWithAlias { alias, .. } => {
                counts.insert(folded(alias), 1);
            }
            SelectItem::Wildcard(_) | SelectItem::QualifiedWildcard(..) => {
                wildcards.push(item.clone());
            }
            SelectItem::UnnamedExpr(_) | SelectItem::ExprWithAliases { .. } => {}
        }
    }
    for item in &mut select.projection {
        let SelectItem::UnnamedExpr(expr) = item else { continue };
        let Some(plain) = plain(expr, table) else { continue };
        let is_shown = wildcards.iter().any(|wildcard| shows(wildcard, &plain, table));
        let name = plain.to_string();
        let count = counts.entry(name.clone()).or_insert(usize::from(is_shown));
        if 0 < *count {
            let alias = Ident::with_quote('"', format!("{name}:{count}"));
            let expr = std::mem::replace(expr, Expr::Identifier(alias.clone()));
            *item = SelectItem::ExprWithAlias { expr, alias };
        }
        *count += 1;
    }
}

/// Returns the column qualifier of a `FROM` clause that has a single table.
fn only_table(from: &[TableWithJoins]) -> Option<String> {
    let [TableWithJoins { relation, joins }] = from else { return None };
    if !joins.is_empty() {
        return None;
    }
    match relation {
        TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. } => Some(folded(&alias.name)),
        TableFactor::Table { name, .. } => last_ident(name).map(folded),
        _ => None,
    }
}

/// Returns true if the wildcard includes the column.
fn shows(wildcard: &SelectItem, column: &Expr, table: Option<&str>) -> bool {
    let (table, column) = match column {
        Expr::Identifier(column) => (table, column),
        Expr::CompoundIdentifier(names) => match names.as_slice() {
            [table, column] => (Some(table.value.as_str()), column),
            _ => return false,
        },
        _ => return false,
    };
    match wildcard {
        SelectItem::Wildcard(options) => !leaves_out(options, &column.value),
        SelectItem::QualifiedWildcard(
            SelectItemQualifiedWildcardKind::ObjectName(name),
            options,
        ) => {
            let of = last_ident(name).map(folded);
            of.is_some() && of.as_deref() == table && !leaves_out(options, &column.value)
        }
        _ => false,
    }
}

/// Normalizes an expression to the parts that determine its column name.
fn plain(expr: &Expr, table: Option<&str>) -> Option<Expr> {
    let mut parts = 0_usize;
    let counted = expr.walk_exprs(|_| {
        parts += 1;
        if PARTS_MAX < parts { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    if counted.is_break() {
        return None;
    }
    let mut plain = expr.clone();
    let _: ControlFlow<()> = plain.edit(&mut Plain { table });
    Some(plain)
}

struct Plain<'a> {
    table: Option<&'a str>,
}

impl VisitorMut for Plain<'_> {
    type Break = ();

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        let plain = match expr {
            // These are named without their subquery.
            Expr::Exists { negated, .. } => {
                Expr::Identifier(Ident::new(if *negated { "NOT EXISTS" } else { "EXISTS" }))
            }
            Expr::InSubquery { expr, negated, .. } => {
                Expr::InList { expr: expr.clone(), list: Vec::new(), negated: *negated }
            }
            Expr::Subquery(query) => subquery_name(query),
            Expr::Function(Function { name, args: FunctionArguments::Subquery(_), .. }) => {
                Expr::Identifier(Ident::new(name.to_string()))
            }
            Expr::Cast { expr: inner, .. } | Expr::Nested(inner) => Expr::clone(inner),
            Expr::TypedString(typed) => Expr::Value(typed.value.clone()),
            Expr::Identifier(name) => Expr::Identifier(Ident::new(folded(name))),
            Expr::CompoundIdentifier(names) => {
                let names: Vec<Ident> = names.iter().map(|name| Ident::new(folded(name))).collect();
                match names.as_slice() {
                    [table, name] if Some(table.value.as_str()) == self.table => {
                        Expr::Identifier(name.clone())
                    }
                    _ => Expr::CompoundIdentifier(names),
                }
            }
            _ => return ControlFlow::Continue(()),
        };
        *expr = plain;
        ControlFlow::Continue(())
    }
}

/// Returns what determines the name of a scalar subquery: its column, and that column's table.
fn subquery_name(query: &Query) -> Expr {
    let name = match query.body.as_select().map(|select| (select.projection.first(), &select.from))
    {
        Some((Some(SelectItem::ExprWithAlias { alias, .. }), _)) => folded(alias),
        Some((Some(SelectItem::UnnamedExpr(Expr::Identifier(column))), _)) => folded(column),
        Some((Some(SelectItem::UnnamedExpr(Expr::CompoundIdentifier(names))), _)) => {
            names.last().map(folded).unwrap_or_default()
        }
        Some((Some(SelectItem::UnnamedExpr(expr)), from)) => {
            let column = expr.walk_exprs(|part| match part {
                Expr::Identifier(_) => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            });
            match only_table(from).filter(|_| column.is_break()) {
                Some(table) => format!("{table}.{expr}"),
                None => expr.to_string(),
            }
        }
        _ => query.to_string(),
    };
    Expr::Identifier(Ident::new(name))
}
