//! Execution of `INSERT`, `UPDATE` and `DELETE` on a table.
//!
//! A statement reads the rows that it changes and computes all their new values before it writes
//! any. Each event names the version that was read, and has no effect if another writer came first.
//! The statement finds those events in the log, and does the work for their keys again. Every row
//! therefore changes atomically, and no lock spans nodes. There is no atomicity across rows.
//!
//! `statements` reduces each statement to queries, `attempt` runs them, and `write` appends
//! what `events` builds. `describe` plans the queries without running them.

mod attempt;
mod describe;
pub(super) mod events;
pub(super) mod statements;
mod write;

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::{Frontier, Stream};
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::{concat_batches, filter_record_batch, not};
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast;

use self::attempt::{Attempts, Prepared};

use self::statements::{Change, RETURNED, Verb};
use super::{EngineInner, QueryResult, in_memory, is_target};
use crate::catalog::Tables;
use crate::error::SqlError;
use crate::host::Freshness;
use crate::output;
use crate::scan::table::HiddenColumns;

/// The effect of a statement so far.
#[derive(Default)]
struct Done {
    /// The rows that were changed, in the log schema.
    rows: Vec<RecordBatch>,
    frontier: Frontier,
}

impl Done {
    fn count(&self) -> u64 {
        self.rows.iter().map(|rows| rows.num_rows() as u64).sum()
    }
}

impl EngineInner {
    pub(super) async fn insert_rows(
        &self,
        table: Arc<Stream>,
        insert: ast::Insert,
        names_hidden: bool,
    ) -> Result<QueryResult, SqlError> {
        self.run_change(self.insertion(table, insert, names_hidden)?).await
    }

    /// Runs `UPDATE` or `DELETE`.
    pub(super) async fn change_rows(
        &self,
        statement: ast::Statement,
    ) -> Result<QueryResult, SqlError> {
        self.run_change(self.alteration(statement)?).await
    }

    async fn run_change(&self, change: Change) -> Result<QueryResult, SqlError> {
        // A mistake in RETURNING must show before anything is written.
        self.returned(&change, &[]).await?;
        let memory = MemoryConsumer::new("the changed rows").register(&self.runtime().memory_pool);
        let (mut attempts, mut done) = (Attempts::new(self, &change, memory), Done::default());
        let outcome = async {
            Box::pin(self.write_all(&change, &mut attempts, &mut done)).await?;
            self.returned(&change, &done.rows).await
        };
        let returned = outcome.await.map_err(|error| match error {
            // These errors would make the engine run the whole statement again.
            SqlError::NotFound { reason } | SqlError::Denied { reason } if done.count() != 0 => {
                SqlError::Unavailable { reason }.after_rows(done.count())
            }
            other => other.after_rows(done.count()),
        })?;
        let (count, as_of) =
            (done.count(), vec![(change.table.definition.name.clone(), done.frontier)]);
        let tag = format!("{} {count}", change.verb.tag());
        let result = match returned {
            Some(rows) => rows,
            None if change.verb == Verb::Insert => QueryResult::inserted(count, Vec::new())?,
            None => QueryResult::done(&tag),
        };
        Ok(QueryResult { tag, as_of, notices: attempts.notices, ..result })
    }

    /// Writes the rows of a statement, and again those that meet another writer's.
    async fn write_all(
        &self,
        change: &Change,
        attempts: &mut Attempts<'_>,
        done: &mut Done,
    ) -> Result<(), SqlError> {
        let (table, mut turn) = (&change.table, None);
        loop {
            let Prepared { rows, read_at } = attempts.prepare().await?;
            let events = match change.verb {
                Verb::Delete => events::deleting(table, &rows)?,
                Verb::Insert | Verb::Update => rows.clone(),
            };
            let applied = self.write_events(table, &events, (&read_at, &mut done.frontier)).await?;
            let applied = BooleanArray::from(applied);
            done.rows.push(filter_record_batch(&rows, &applied)?);
            if applied.false_count() == 0 {
                return Ok(());
            }
            attempts.keep_only(&filter_record_batch(&rows, &not(&applied)?)?)?;
            if turn.is_none() {
                // Statements that all try again at once would mostly fail again.
                let retries =
                    Arc::clone(&self.dataflows()?.copy(ViewId::of_table(table.id), 0).retries);
                turn = Some(retries.lock_owned().await);
            }
        }
    }

    /// Runs the `RETURNING` list of a statement, if it has one.
    async fn returned(
        &self,
        change: &Change,
        rows: &[RecordBatch],
    ) -> Result<Option<QueryResult>, SqlError> {
        let Some(query) = &change.returning else { return Ok(None) };
        let rows = concat_batches(&events::log_schema(&change.table), rows)?;
        let tables =
            Tables::from([(RETURNED.into(), in_memory(events::own(&change.table, &rows)?)?)]);
        let statement = Parsed::Statement(Box::new(ast::Statement::Query(query.clone())));
        let mut references = self.base.resolve_table_references(&statement)?;
        references.retain(|reference| !is_target(reference));
        let pinned = self.pin(&references, &Freshness::Linearizable).await?;
        let planning = self.state(&pinned, HiddenColumns::Excluded, &references, tables).await?;
        let plan = output::unions_to_text(self.plan(&planning.state, statement).await?)?;
        self.execute(None, &pinned, &planning, &plan, "SELECT").await.map(Some)
    }
}
