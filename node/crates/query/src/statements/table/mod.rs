//! Execution of `INSERT`, `UPDATE` and `DELETE` on a table.
//!
//! A statement computes the new values of all its rows, locks them, and adds them to its
//! [transaction](crate::transaction).
//!
//! `statements` reduces each statement to queries, and `attempt` runs them. `returning` evaluates
//! `RETURNING`, and `describe` plans the queries without running them. Two writers have no
//! transaction, and append conditional events through `write`: `guard`, for the loads of a
//! restricted client, and `row_by_row`, during an upgrade.

pub(crate) mod attempt;
pub(crate) mod compaction;
pub mod describe;
pub(crate) mod guard;
pub(crate) mod log;
mod moves;
pub(crate) mod returning;
mod row_by_row;
mod settling;
pub(crate) mod statements;
pub(crate) mod temporal_readers;
mod write;

use std::sync::Arc;

use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::sql::sqlparser::ast;
use futures::FutureExt;

use self::attempt::{Attempts, Prepared};
use self::returning::Returning;
use self::statements::{Change, Verb};
use crate::context::{Context, QueryResult, staging};
use crate::events;
use crate::statements::compound;
use crate::statements::constraints::unique;
use crate::statements::transaction::{atomically, locks};

/// The effect of a statement.
struct Written {
    count: u64,
    /// The result of the `RETURNING` list.
    returned: Option<RecordBatch>,
    /// The frontier after the rows. It is empty while they are uncommitted.
    frontier: Frontier,
}

pub(crate) async fn insert_rows(
    context: &Context,
    table: Arc<Stream>,
    insert: ast::Insert,
    names_hidden: bool,
) -> Result<QueryResult, SqlError> {
    run_change(context, statements::insertion(context, table, insert, names_hidden)?).await
}

/// Runs `UPDATE`, `DELETE` or a [compound] statement.
pub(crate) async fn change_rows(
    context: &Context,
    statement: ast::Statement,
) -> Result<QueryResult, SqlError> {
    if compound::is_compound(&statement) {
        return compound::run(context, &statement).await;
    }
    run_change(context, statements::alteration(context, statement)?).await
}

async fn run_change(context: &Context, change: Change) -> Result<QueryResult, SqlError> {
    atomically(context, &|context| attempt_change(context, &change).boxed()).await
}

async fn attempt_change(context: Context, change: &Change) -> Result<QueryResult, SqlError> {
    let context = &context;
    let returning = Box::pin(returning::returning(context, change)).await?;
    let returning = returning.as_ref();
    let memory = MemoryConsumer::new("the changed rows").register(&context.runtime().memory_pool);
    let mut carried = returning.map(Returning::carried).unwrap_or_default();
    if let Some(alias) = &change.moves {
        carried.add_key(&change.table, alias);
    }
    let mut attempts = Attempts::new(context, change, &memory, carried);
    let Written { count, returned, frontier } = if let Some(open) = staging::open(context)? {
        let prepared = Box::pin(attempts.prepare_locked(open.as_ref())).await?;
        let (prepared, events) = if change.moves.is_some() {
            Box::pin(moves::finish(context, open.as_ref(), &change.table, &prepared)).await?
        } else {
            let events = match change.verb {
                Verb::Delete => events::deleting(&change.table, &prepared.rows)?,
                Verb::Insert | Verb::Update => prepared.rows.clone(),
            };
            (prepared, events)
        };
        Box::pin(unique::enforce(
            context,
            open.as_ref(),
            &change.table,
            &events,
            locks::options(context),
        ))
        .await?;
        stage_rows(context, change, returning, &memory, prepared, events).await?
    } else if change.moves.is_some() {
        return Err(SqlError::unsupported(
            "an UPDATE of the primary key needs transactions, which begin once every node is \
             upgraded: insert the row under its new key, and delete the old one",
        ));
    } else {
        Box::pin(row_by_row::write_rows(context, change, returning, &memory, &mut attempts)).await?
    };
    let as_of = vec![(change.table.definition.name.clone(), frontier)];
    let tag = change.verb.tag(count);
    let result = match returned {
        Some(rows) => QueryResult::of(rows, tag),
        None if change.verb == Verb::Insert => QueryResult::inserted(count, Vec::new()),
        None => QueryResult::done(tag),
    };
    Ok(QueryResult { tag, as_of, notices: attempts.notices, ..result })
}

/// Adds locked rows to the statement's transaction.
async fn stage_rows(
    context: &Context,
    change: &Change,
    returning: Option<&Returning>,
    memory: &MemoryReservation,
    prepared: Prepared,
    events: RecordBatch,
) -> Result<Written, SqlError> {
    // The list runs first, so that its subqueries see the table as it was.
    let count = prepared.rows.num_rows();
    let mut returned = None;
    if let Some(returning) = returning {
        let mut results =
            Box::pin(returning::evaluate_list(context, returning, &prepared, memory)).await?;
        if returning.is_row_wise {
            results = returning::of_applied(results, &vec![true; count].into())?;
        }
        returned = Some(results);
    }

    if count != 0 {
        context.host.pace(&context.user(), own_bytes(&events)).await;
        // The transaction accounts for the rows from here on.
        memory.free();
        staging::stage(context, &change.table, &|buffer| buffer.add_events(&events))?;
    }
    Ok(Written { count: count as u64, returned, frontier: Frontier::default() })
}
