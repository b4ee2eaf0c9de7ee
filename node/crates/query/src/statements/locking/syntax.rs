//! Finds the queries of a statement that have a locking clause.

use std::ops::ControlFlow;

use alluvium_sql::parser::Statement;
use alluvium_sql::walk::Edit;
use datafusion::sql::sqlparser::ast::{Query, VisitorMut, With};

/// A query with a locking clause.
pub(super) struct Found {
    /// The query, whose `WITH` has all common table expressions that it can see.
    pub query: Box<Query>,
    /// True if it is a whole query statement, or the whole source of an `INSERT`.
    pub is_outermost: bool,
}

/// Returns true for a query, `INSERT`, `UPDATE` or `DELETE` with a locking clause. The planner
/// refuses the clause in all other statements.
pub(crate) fn has_clause(statement: &mut Statement) -> bool {
    visit(statement, &mut AnyClause).is_some()
}

/// Returns the first locking query that contains no other. In the statement, it gives way to
/// `replacement`, or else only loses its clauses.
pub(super) fn take_next(statement: &mut Statement, replacement: Option<&Query>) -> Option<Found> {
    if !has_clause(statement) {
        return None;
    }
    let mut found = visit(statement, &mut TakeNext { scopes: Vec::new(), replacement })?;
    found.is_outermost &= !matches!(statement, Statement::Change(_));
    Some(found)
}

fn visit<V: VisitorMut>(statement: &mut Statement, visitor: &mut V) -> Option<V::Break> {
    let flow = match statement {
        Statement::Read(read) => alluvium_dialect::syntax_of(&mut read.statement)?.edit(visitor),
        Statement::Insert { insert, .. } => insert.source.edit(visitor),
        Statement::Change(change) => change.edit(visitor),
        _ => return None,
    };
    flow.break_value()
}

struct AnyClause;

impl VisitorMut for AnyClause {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if query.locks.is_empty() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }
}

struct TakeNext<'a> {
    /// For each enclosing query, its `WITH` and the number of its subqueries that were visited.
    /// The definitions of the `WITH` are the first of them.
    scopes: Vec<(Option<With>, usize)>,
    replacement: Option<&'a Query>,
}

impl VisitorMut for TakeNext<'_> {
    type Break = Found;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Found> {
        self.scopes.push((query.with.clone(), 0));
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Found> {
        self.scopes.pop();
        if query.locks.is_empty() {
            if let Some((_, visited)) = self.scopes.last_mut() {
                *visited += 1;
            }
            return ControlFlow::Continue(());
        }
        let mut found = Found { query: query.clone().into(), is_outermost: self.scopes.is_empty() };
        match self.replacement {
            Some(replacement) => query.clone_from(replacement),
            None => query.locks.clear(),
        }

        // Put the definitions of the enclosing queries before the query's own.
        while let Some((with, visited)) = self.scopes.pop() {
            let Some(mut outer) = with.filter(|_| visited != 0) else { continue };
            outer.cte_tables.truncate(visited);
            if let Some(inner) = found.query.with.take() {
                outer.recursive |= inner.recursive;
                outer.cte_tables.extend(inner.cte_tables);
            }
            found.query.with = Some(outer);
        }
        ControlFlow::Break(found)
    }
}
