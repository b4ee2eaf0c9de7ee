//! Writes the schema that the search path selects into the table names of a query.
//!
//! Afterwards, a name without a schema is in `public`, or is a common table expression or a table
//! of `pg_catalog`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use alluvium_core::meta::PUBLIC;
use alluvium_core::meta::sessions::OWN_SCHEMA;
use alluvium_core::meta::split_table_name;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{folded, folded_parts};
use alluvium_sql::parser::name::written_name;
use alluvium_sql::walk::Edit;
use datafusion::sql::sqlparser::ast::{
    Ident, ObjectName, Query, TableAlias, TableFactor, VisitorMut,
};
use datafusion::sql::sqlparser::keywords::ALL_KEYWORDS;

use crate::catalog::search_path::SearchPath;

/// A table in a `FROM` clause.
pub(crate) struct TableUse<'a> {
    pub(crate) name: &'a mut ObjectName,
    pub(crate) alias: &'a mut Option<TableAlias>,
}

impl TableUse<'_> {
    /// Refers to the table with this catalog name instead.
    pub(crate) fn refer_to(&mut self, table: &str) {
        let (schema, name) = split_table_name(table);
        *self.name = ObjectName::from(vec![ident(schema), ident(name)]);
    }

    /// Gives the table an alias, unless it has one.
    pub(crate) fn keep_known_as(&mut self, name: &str) {
        self.alias.get_or_insert_with(|| TableAlias {
            explicit: true,
            name: ident(name),
            columns: Vec::new(),
            at: None,
        });
    }
}

/// Qualifies the names in a statement or query.
pub(crate) fn qualify(tree: &mut impl Edit, path: &SearchPath) -> Result<(), SqlError> {
    let find = |name: &ObjectName| path.find(&written_name(&folded_parts(name))?);
    let namesakes = namesakes(tree, &find)?;
    for_each_table(tree, &mut |mut used| {
        if 1 < used.name.0.len()
            && folded_parts(used.name).first().is_none_or(|schema| schema != OWN_SCHEMA)
        {
            return Ok(());
        }
        let table = find(used.name)?;
        let (schema, name) = split_table_name(&table);
        if namesakes.contains(name) {
            // DataFusion would take `other.t.x` for a column of an unqualified `t`.
            used.refer_to(&table);
        } else if schema != PUBLIC || folded_parts(used.name) != [name] {
            used.refer_to(&table);
            used.keep_known_as(name);
        }
        Ok(())
    })
}

/// Returns the names that tables of different schemas, all without an alias, have in common.
/// `find` returns the catalog name of a table.
pub(crate) fn namesakes(
    tree: &mut impl Edit,
    find: &dyn Fn(&ObjectName) -> Result<String, SqlError>,
) -> Result<BTreeSet<String>, SqlError> {
    let (mut schemas, mut namesakes) = (BTreeMap::new(), BTreeSet::new());
    for_each_table(tree, &mut |used| {
        let table = find(used.name)?;
        let (schema, name) = split_table_name(&table);
        if used.alias.is_none()
            && schemas.entry(name.to_owned()).or_insert_with(|| schema.to_owned()) != schema
        {
            namesakes.insert(name.to_owned());
        }
        Ok(())
    })?;
    Ok(namesakes)
}

/// Visits the tables in all `FROM` clauses, except for common table expressions and functions.
pub(crate) fn for_each_table(tree: &mut impl Edit, visit: &mut Visit<'_>) -> Result<(), SqlError> {
    match tree.edit(&mut Tables { scopes: Vec::new(), visit }) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(error) => Err(error),
    }
}

/// Returns the identifier for a name, with quotes if it needs them.
pub(crate) fn ident(name: &str) -> Ident {
    let is_plain = name.starts_with(|first: char| first.is_ascii_lowercase())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
        && (name == PUBLIC || ALL_KEYWORDS.binary_search(&name.to_uppercase().as_str()).is_err());
    if is_plain { Ident::new(name) } else { Ident::with_quote('"', name) }
}

type Visit<'a> = dyn FnMut(TableUse<'_>) -> Result<(), SqlError> + 'a;

struct Tables<'a, 'b> {
    /// One for each query that encloses the visited node.
    scopes: Vec<Scope>,
    visit: &'a mut Visit<'b>,
}

/// The common table expressions of one query.
#[derive(Default)]
struct Scope {
    visible: BTreeSet<String>,
    /// Those whose definitions have not been visited yet, the next one last.
    pending: Vec<String>,
}

impl VisitorMut for Tables<'_, '_> {
    type Break = SqlError;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlError> {
        let mut scope = Scope::default();
        if let Some(with) = &query.with {
            let names = with.cte_tables.iter().map(|cte| folded(&cte.alias.name));
            match with.recursive {
                true => scope.visible = names.collect(),
                false => scope.pending = names.rev().collect(),
            }
        }
        self.scopes.push(scope);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<SqlError> {
        self.scopes.pop();
        // The definitions are the first subqueries of a query to be visited.
        if let Some(outer) = self.scopes.last_mut() {
            outer.visible.extend(outer.pending.pop());
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<SqlError> {
        let TableFactor::Table { name, alias, args: None, .. } = factor else {
            return ControlFlow::Continue(());
        };
        if let [only] = folded_parts(name).as_slice()
            && self.scopes.iter().any(|scope| scope.visible.contains(only))
        {
            return ControlFlow::Continue(());
        }
        match (self.visit)(TableUse { name, alias }) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => ControlFlow::Break(error),
        }
    }
}
