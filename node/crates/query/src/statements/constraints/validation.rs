//! Checks the stored rows of a table that gains a constraint.
//!
//! The statement locks the whole table, reads its rows, and changes the catalog. It keeps the lock
//! until every owner knows the new definition, and so refuses what was checked under the old one.
//! A lock can be lost, and the appends to a stream ignore it. If a partition has grown meanwhile,
//! the rows are therefore read once more.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::version::CONSTRAINTS;
use alluvium_core::stream::{Frontier, Stream, StreamDefinition};
use alluvium_core::transaction::ALL_KEYS;
use alluvium_formats::sql::ddl;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_views::dataflow::conform;
use arrow::array::{Array, RecordBatch};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use futures::TryStreamExt;

use super::unique::UniqueKey;
use crate::computed::SessionColumns;
use crate::context::{Context, staging};
use crate::events::{self, Marks};
use crate::host::Freshness;
use crate::host::transactions::{LockOptions, OpenTransaction};
use crate::statements::table::statements::quoted;
use crate::statements::{self, block};
use crate::transaction::KeptCause;
use crate::transaction::buffer::{KEY_BYTES, convert};

/// The time for which upserts without SQL wait for the lock. Later ones pass it.
const UPSERT_DELAY: Duration = Duration::from_secs(20);

/// The time between two questions to the owners about their version.
const POLL: Duration = Duration::from_millis(10);

/// A lock on all rows of a table. Dropping it leaves the other locks of its transaction.
pub(crate) struct TableLock {
    open: Arc<dyn OpenTransaction>,
    mark: u64,
    table: Arc<Stream>,
    options: LockOptions,
    /// The ends of the partitions when they were locked.
    ends: Frontier,
}

impl TableLock {
    /// Waits for the other transactions that write to the table.
    pub async fn take(context: &Context, table: &Stream) -> Result<TableLock, SqlError> {
        context.check_not_copy(&table.definition.name)?;
        let open =
            staging::open(context)?.or_else(|| context.host.open_transaction(&context.user()));
        let open = open.ok_or_else(|| {
            SqlError::unsupported(format!(
                "this change needs cluster version {CONSTRAINTS}: upgrade every node first"
            ))
        })?;
        let options =
            LockOptions { timeout: context.settings.lock_timeout, delays_upserts: UPSERT_DELAY };
        let table = Arc::new(table.clone());
        let mut lock =
            TableLock { mark: open.lock_mark(), open, table, options, ends: Frontier::default() };
        lock.ends = lock.ends_at(0).await?;
        Ok(lock)
    }

    /// Waits until all owners know a version of the table. Returns true if it has got events since
    /// it was locked.
    pub async fn was_passed(&self, version: u32) -> Result<bool, SqlError> {
        Ok(self.ends_at(version).await? != self.ends)
    }

    async fn ends_at(&self, version: u32) -> Result<Frontier, SqlError> {
        loop {
            let (ends, known) =
                self.open.lock_everywhere(&self.table, vec![ALL_KEYS], self.options).await?;
            if known.iter().all(|known| version <= *known) {
                return Ok(ends);
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

impl Drop for TableLock {
    fn drop(&mut self) {
        self.open.unlock_since(self.mark);
    }
}

/// Checks all rows of a table, batch by batch.
pub(super) struct Validator<'a> {
    table: &'a Stream,
    conditions: SessionColumns,
    /// Each key with its values so far.
    keys: Vec<(UniqueKey<'a>, HashSet<Box<[u8]>>)>,
    memory: MemoryReservation,
}

impl<'a> Validator<'a> {
    pub fn new(
        context: &Context,
        table: &'a Arc<Stream>,
        primary: Option<UniqueKey<'a>>,
    ) -> Result<Self, SqlError> {
        let keys = primary.into_iter().chain(UniqueKey::secondary(context, table)?);
        Ok(Validator {
            table,
            conditions: context.columns_in_session(table)?,
            keys: keys.map(|key| (key, HashSet::new())).collect(),
            memory: MemoryConsumer::new("unique values").register(&context.runtime().memory_pool),
        })
    }

    /// Checks rows in the log schema.
    pub fn check(&mut self, rows: &RecordBatch) -> Result<(), SqlError> {
        let StreamDefinition { name: table, schema, .. } = &self.table.definition;
        for (column, values) in schema.own_columns().iter().zip(rows.columns()) {
            if !column.nullable && values.null_count() != 0 {
                return Err(SqlError::invalid(format!(
                    "column \"{}\" of relation \"{table}\" would be NOT NULL and contain nulls: \
                     fill it first, or give a new column a DEFAULT",
                    column.name
                ))
                .with_state(SqlState::NotNullViolation));
            }
        }
        let validated = schema.constraints().iter().filter(|constraint| constraint.is_validated);
        if let Some(name) = self.conditions.violated(validated, rows)? {
            return Err(SqlError::invalid(format!(
                "check constraint \"{name}\" of relation \"{table}\" is violated by some row: \
                 correct the row, or add the constraint as NOT VALID"
            ))
            .with_state(SqlState::CheckViolation));
        }
        for (key, seen) in &mut self.keys {
            let bytes = key.check_distinct(rows, seen)?;
            self.memory.try_grow(bytes + KEY_BYTES * rows.num_rows())?;
        }
        Ok(())
    }
}

/// Returns a context that reads all rows, whatever the policies and the isolation level.
pub(super) fn unrestricted(context: &Context) -> Context {
    let mut context = Context { caller: Caller::Unrestricted, ..context.clone() };
    Arc::make_mut(&mut context.settings).is_above_read_committed = false;
    context
}

/// Checks the rows of a table, as the transaction sees them, against its present or a later
/// definition.
pub(crate) async fn check_rows(
    context: &Context,
    table: &Stream,
    definition: &StreamDefinition,
) -> Result<(), SqlError> {
    let changed = Arc::new(Stream { definition: definition.clone(), ..table.clone() });
    let mut validator = Validator::new(context, &changed, None)?;
    let schema = &table.definition.schema;
    let columns = Vec::from_iter(schema.own_columns().iter().map(|column| quoted(&column.name)));
    let query =
        format!("SELECT {} FROM {}", columns.join(", "), ddl::qualified(&table.definition.name));
    let context = unrestricted(context);
    let mut batches =
        statements::run(&context, &query, &[], Freshness::Linearizable).await?.batches;
    while let Some(rows) = batches.try_next().await? {
        let events = if schema.is_table() {
            events::marked(table, rows.columns(), Marks::default())?
        } else {
            conform(&events::log_schema(table), rows.columns().to_vec(), rows.num_rows())?
        };
        validator.check(&convert(&events, table, &changed)?)?;
    }
    Ok(())
}

/// Returns true if the statement's transaction has uncommitted writes to a table.
pub(crate) fn has_written(context: &Context, table: &Stream) -> bool {
    context.transaction.as_ref().is_some_and(|transaction| transaction.has_written(table.id))
}

/// Commits the transaction so far. The new definition will outlast a rollback, so the rows on
/// which it rests must too.
pub(crate) async fn commit_writes(context: &Context) -> Result<(), SqlError> {
    Box::pin(block::commit_early(context, KeptCause::Definition)).await.map(drop)
}
