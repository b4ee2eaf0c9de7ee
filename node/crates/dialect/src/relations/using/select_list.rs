//! The select list of a query whose joins merge columns.

use std::collections::HashMap;

use alluvium_sql::names::folded;
use datafusion::common::Result;
use datafusion::sql::sqlparser::ast::{Expr, SelectItem, SelectItemQualifiedWildcardKind};

use super::scope::{self, Names, Scope};
use crate::relations::syntax::{bare, quoted, take};

/// Returns the names of the columns of a select list.
pub(super) fn names(items: &[SelectItem], scope: &Scope) -> Names {
    let mut names = Vec::new();
    for item in items {
        let (mut all, options) = match item {
            SelectItem::Wildcard(options) => (scope.names(), options),
            SelectItem::QualifiedWildcard(
                SelectItemQualifiedWildcardKind::ObjectName(it),
                options,
            ) => (scope.names_of(it), options),
            other => {
                names.push(name(other));
                continue;
            }
        };
        let left_out = scope::left_out(options);
        all.retain(|name| name.as_ref().is_none_or(|name| !left_out.contains(name)));
        names.extend(all);
    }
    names
}

/// Returns the name of an item that is a column or has an alias.
pub(super) fn name(item: &SelectItem) -> Option<String> {
    match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(folded(alias)),
        SelectItem::UnnamedExpr(expr) => match bare(expr) {
            Expr::Identifier(name) => Some(folded(name)),
            Expr::CompoundIdentifier(names) => names.last().map(folded),
            _ => None,
        },
        _ => None,
    }
}

/// Spells out `*`, and the items that are merged columns.
pub(super) fn expand(items: &mut Vec<SelectItem>, scope: &Scope) -> Result<()> {
    for item in std::mem::take(items) {
        match &item {
            SelectItem::Wildcard(options) => items.extend(scope.expand(options)?),
            SelectItem::UnnamedExpr(expr) if matches!(bare(expr), Expr::Identifier(_)) => {
                let name = name(&item).unwrap_or_default();
                items.push(scope.find(&name)?.flatten().map_or(item, |it| scope::item(it, &name)));
            }
            _ => items.push(item),
        }
    }
    number_duplicates(items);
    Ok(())
}

/// Numbers the items that DataFusion could not tell from an earlier one, as in `id, a.id`.
fn number_duplicates(items: &mut [SelectItem]) {
    // For each name, the table of each earlier item. An item with an alias has none.
    let mut earlier: HashMap<String, Vec<Option<String>>> = HashMap::new();
    for item in items {
        let Some(name) = name(item) else { continue };
        let table = match item {
            SelectItem::UnnamedExpr(Expr::CompoundIdentifier(names)) => {
                names.iter().nth_back(1).map(folded)
            }
            _ => None,
        };
        let tables = earlier.entry(name.clone()).or_default();
        if tables.iter().any(|other| other.is_none() || table.is_none() || *other == table)
            && let SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. } = item
        {
            let alias = quoted(&format!("{name}:{}", tables.len()));
            *item = SelectItem::ExprWithAlias { expr: take(expr), alias };
        }
        tables.push(table);
    }
}
