//! `SELECT … FOR UPDATE` and the weaker locking clauses, which all take the same exclusive lock.
//!
//! Each query with such a clause runs once, before the statement around it, which then reads the
//! result from memory. `syntax` finds these queries, `select` makes one return the keys and
//! versions of its rows, and `rows` runs it and locks them.

mod rows;
mod select;
mod syntax;

use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::names::TARGET;
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::parameters::{Parameter, Placeholders};
use alluvium_sql::parser::tag::CommandTag;
use datafusion::execution::memory_pool::MemoryConsumer;
use futures::FutureExt;

use self::rows::Rows;
use self::select::LockingSelect;
use crate::context::{Context, QueryResult, in_memory, staging};
use crate::host::Freshness;
use crate::statements::read_only;
use crate::statements::stream::{delete, insert};
use crate::statements::table;
use crate::statements::table::statements::parser;
use crate::statements::transaction::atomically;

pub(super) use self::syntax::has_clause;

/// Parses a statement that is only to be planned. Its locking clauses are checked and removed.
pub(super) fn parse_unlocked(
    context: &Context,
    sql: &str,
    parameters: Placeholders<'_>,
) -> Result<Statement, SqlError> {
    let mut statement = context.parse(sql, parameters)?;
    remove_clauses(context, &mut statement)?;
    Ok(statement)
}

fn remove_clauses(context: &Context, statement: &mut Statement) -> Result<(), SqlError> {
    while let Some(found) = syntax::take_next(statement, None) {
        LockingSelect::new(context, found.query)?;
    }
    Ok(())
}

/// Runs a statement for which [`has_clause`] is true.
pub(super) async fn run(
    context: &Context,
    sql: &str,
    parameters: &[Parameter],
) -> Result<QueryResult, SqlError> {
    atomically(context, &|context| attempt(context, sql, parameters).boxed()).await
}

async fn attempt(
    mut context: Context,
    sql: &str,
    parameters: &[Parameter],
) -> Result<QueryResult, SqlError> {
    let mut statement = context.parse(sql, Placeholders::Values(parameters))?;
    if matches!(&statement, Statement::Read(read) if read.tag == CommandTag::Explain) {
        remove_clauses(&context, &mut statement)?;
    } else if context.settings.read_only {
        return Err(read_only::refusal("SELECT FOR UPDATE"));
    } else if let Statement::Change(change) = &statement
        && delete::deletion(&context, change)?.is_some()
    {
        return Err(SqlError::unsupported(
            "DELETE on a stream takes no FOR UPDATE: lock the rows with a SELECT of their own",
        ));
    }

    // Replace each locking query by its result, the innermost first.
    let memory = MemoryConsumer::new("the locked rows").register(&context.runtime().memory_pool);
    let mut all_notices = Vec::new();
    loop {
        let name = format!("locked rows {}", context.subquery_results.len());
        let scan = parser(&format!("SELECT * FROM {TARGET}.\"{name}\""))?.parse_query()?;
        let Some(found) = syntax::take_next(&mut statement, Some(&*scan)) else { break };
        let select = LockingSelect::new(&context, found.query)?;
        let open = staging::open(&context)?.ok_or_else(no_transactions)?;
        let locked = Box::pin(rows::lock(&select, open.as_ref(), &memory)).await;
        let Rows { batch, as_of, notices } =
            if found.is_outermost { locked? } else { locked.map_err(in_subquery)? };
        all_notices.extend(notices);
        if found.is_outermost && matches!(statement, Statement::Read(_)) {
            let result = QueryResult::of(batch, CommandTag::Select);
            return Ok(QueryResult { as_of, notices: all_notices, ..result });
        }
        context.subquery_results.insert(name, in_memory(batch)?);
    }

    let freshness = Freshness::Linearizable;
    let mut result = match statement {
        Statement::Read(read) => Box::pin(context.read(read, &freshness, None)).await?,
        Statement::Insert { insert, names_hidden } => {
            Box::pin(insert::insert(&context, *insert, names_hidden, &freshness)).await?
        }
        Statement::Change(change) => Box::pin(table::change_rows(&context, *change)).await?,
        _ => return Err(SqlError::internal("this kind of statement locks no rows")),
    };
    result.notices.extend(all_notices);
    Ok(result)
}

fn no_transactions() -> SqlError {
    SqlError::unsupported(
        "FOR UPDATE and FOR SHARE need a cluster version with transactions; finish the upgrade of \
         all nodes",
    )
}

fn in_subquery(error: SqlError) -> SqlError {
    if error.state() != SqlState::UndefinedColumn {
        return error;
    }
    error.with_suffix(" (a subquery with FOR UPDATE cannot refer to the query around it)")
}
