//! Columns of an outer table, in a subquery that has a column with the name of that table.
//!
//! The planner takes `customer.id` for a field of a nearer column `customer`. With a schema before
//! it, it finds the table, and it matches any schema to a table that names none.

use alluvium_sql::names::folded;
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{Ident, Statement};

use super::Resolver;
use crate::relations::syntax::quoted;

/// Gives a schema to each such column of a statement. Returns true if there is one.
pub(crate) fn qualify_outer_columns(statement: &mut Statement, state: &SessionState) -> bool {
    let mut resolver = Resolver::new(state, None);
    resolver.exprs(statement).is_ok() && resolver.has_qualified
}

impl Resolver<'_> {
    pub(super) fn qualify(&mut self, path: &mut Vec<Ident>) {
        let [table, column] = &path[..] else { return };
        let (name, column) = (folded(table), Some(folded(column)));
        let mut is_hidden = false;
        for scope in self.scopes.iter().rev() {
            if let Some(table) = scope.tables().find(|table| table.is_named(&name)) {
                if is_hidden && table.names.contains(&column) {
                    let schema = table.qualifier.iter().nth_back(1).cloned();
                    path.insert(0, schema.unwrap_or_else(|| quoted("schema#")));
                    self.has_qualified = true;
                }
                return;
            }
            is_hidden |= !matches!(scope.find(&name), Ok(None));
        }
    }
}
