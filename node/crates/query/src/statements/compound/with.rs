//! The steps of a statement that has writes or shared volatile rows inside `WITH`.

use alluvium_sql::error::SqlError;
use alluvium_sql::names::{TARGET, folded};
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::with_writes::{use_count, within, write_in};
use datafusion::sql::sqlparser::ast::{self, Cte, Query, With};

use super::{Step, is_compound};
use crate::context::Context;
use crate::statements::table::statements::parser;

/// The most queries in the clause. Each step is planned with all that precede it.
const QUERIES_MAX: usize = 64;

pub(super) fn steps(context: &Context, query: &Query) -> Result<Vec<Step>, SqlError> {
    let mut main = query.clone();
    let mut visible =
        main.with.take().ok_or_else(|| SqlError::internal("a query is not a write"))?;
    let all = std::mem::take(&mut visible.cte_tables);
    if QUERIES_MAX < all.len() {
        return Err(SqlError::unsupported(format!(
            "WITH that writes has at most {QUERIES_MAX} queries: split the statement"
        )));
    }
    let resolved = |visible: &With, query: Query| {
        let mut statement = within(visible, query)?;
        context.resolve_names(&mut statement).map(|()| statement)
    };

    let mut steps = Vec::new();
    for (index, cte) in all.iter().enumerate() {
        let uses = use_count(query, index);
        let statement = if let Some(write) = write_in(&cte.query) {
            if uses != 0 && !has_returning(write) {
                return Err(SqlError::unsupported(format!(
                    "WITH query \"{}\" has no rows to read: add RETURNING",
                    folded(&cte.alias.name)
                )));
            }
            resolved(&visible, Query::clone(&cte.query))?
        } else if uses < 2 {
            visible.cte_tables.push(cte.clone());
            continue;
        } else {
            // All readers must get the same rows, so the query runs once.
            let mut with = visible.clone();
            with.cte_tables.push(cte.clone());
            resolved(&with, *select_all(&cte.alias.name.to_string())?)?
        };
        if matches!(&statement, Statement::Change(change) if is_compound(change)) {
            return Err(SqlError::unsupported(
                "MERGE, or WITH that writes, cannot be inside WITH: make it the main statement",
            ));
        }
        let result = (uses != 0).then(|| format!("with {index}"));
        if let Some(result) = &result {
            visible
                .cte_tables
                .push(Cte { query: select_all(&format!("{TARGET}.\"{result}\""))?, ..cte.clone() });
        }
        steps.push(Step { statement, result, merge: None });
    }
    match resolved(&visible, main)? {
        Statement::Change(change) if is_compound(&change) => {
            steps.extend(super::steps(context, &change)?)
        }
        statement => steps.push(Step { statement, result: None, merge: None }),
    }
    Ok(steps)
}

fn select_all(table: &str) -> Result<Box<Query>, SqlError> {
    Ok(parser(&format!("SELECT * FROM {table}"))?.parse_query()?)
}

fn has_returning(write: &ast::Statement) -> bool {
    match write {
        ast::Statement::Insert(insert) => insert.returning.is_some(),
        ast::Statement::Update(update) => update.returning.is_some(),
        ast::Statement::Delete(delete) => delete.returning.is_some(),
        _ => false,
    }
}
