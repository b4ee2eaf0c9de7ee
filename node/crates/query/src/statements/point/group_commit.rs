//! Commits concurrent executions of a one-row write together (ADR 0041).
//!
//! The writes of a batch that fall into one partition form a *group*, which takes one request for
//! locks and one entry of the log. Each sees the rows of those before it, and has its own event.
//!
//! Invariant: a statement gets no error from its group, except that the commit is in doubt. After
//! any other failure nothing is written, and it runs alone.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::parameters::Parameter;
use arrow::array::{ArrayRef, RecordBatch, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::DataType;
use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::oneshot;

use super::table::Bound;
use crate::context::point::table::{Action, Conflict, RowTemplate, TableTemplate};
use crate::context::point::write_queue::{Outcome, QueuedWrite};
use crate::context::{Context, QueryResult, keyed_rows};
use crate::events::{self, Keys};
use crate::host::Freshness;
use crate::host::transactions::{Commit, LockOptions, OpenTransaction, PendingWrite};
use crate::statements::table::statements::Verb;
use crate::statements::transaction::locks;
use crate::transaction::WriteState;

/// The longest time for which a batch grows while the one before it is written.
const LINGER_MAX: Duration = Duration::from_millis(3);

/// The longest time for which a locked row holds up the other writes of its group.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(50);

/// What a statement does, given the row of its key.
struct Change {
    verb: Verb,
    /// The row that it returns, or an empty batch if it changes none.
    row: RecordBatch,
}

/// Returns true for a write of one row that commits on its own, and can run a second time.
pub(super) fn applies(context: &Context, template: &TableTemplate) -> bool {
    let is_one_write = match &template.action {
        Action::Select(..) => false,
        Action::Insert(rows, _) => rows.has_one_row() && !rows.draws(),
        Action::Update(..) | Action::Delete(..) => true,
    };
    // A unique value is locked in all partitions.
    is_one_write
        && context.transaction.is_none()
        && template.table.definition.schema.uniques().next().is_none()
}

/// Runs a statement in a group if many run at once, and otherwise alone. Returns `None` if it must
/// be planned.
pub(super) async fn run(
    context: &Context,
    template: &Arc<TableTemplate>,
    parameters: &[Parameter],
) -> Result<Option<QueryResult>, SqlError> {
    let _running = template.queue.enter();
    if template.queue.is_crowded()
        && let Some(reply) = enqueue(context, template, parameters)
    {
        let outcome = reply.await.unwrap_or_else(|_| {
            Err(SqlError::in_doubt("the commit was cut short; read the row to learn its outcome"))
        });
        context.progress.set(match outcome {
            Ok(Some(_)) => WriteState::Committed,
            Ok(None) => WriteState::Unchanged,
            Err(_) => WriteState::Appended,
        });
        if let Some(result) = outcome? {
            return Ok(Some(result));
        }
    }
    Box::pin(Bound::new(template, parameters).write_alone(context)).await
}

/// Adds a statement to the next batch, unless one of its values is unusual or breaks a rule.
fn enqueue(
    context: &Context,
    template: &Arc<TableTemplate>,
    parameters: &[Parameter],
) -> Option<oneshot::Receiver<Outcome>> {
    let table = &template.table;
    let (key, proposed) = match &template.action {
        Action::Select(..) => return None,
        Action::Insert(insert, _) => {
            let row = insert.rows(parameters)?;
            let bound = Bound::new(template, parameters);
            let event = bound.events(context, &insert.defaulted, row, any_version()).ok()?;
            (event.project(&table.definition.partition_by).ok()?, Some(event))
        }
        Action::Update(key, _) | Action::Delete(key, _) => (key.bind(table, parameters)?, None),
    };
    let (reply, outcome) = oneshot::channel();
    let write = QueuedWrite {
        context: context.clone(),
        parameters: parameters.to_vec(),
        partition: keyed_rows::partition_of(table, key.columns())?,
        key,
        proposed,
        reply,
    };
    if template.queue.push(write) {
        tokio::spawn(write_batch(Arc::clone(template)));
    }
    Some(outcome)
}

/// Returns the `_replaces` of an event whose row is locked.
fn any_version() -> ArrayRef {
    new_null_array(&DataType::Int64, 1)
}

async fn write_batch(template: Arc<TableTemplate>) {
    // The sessions whose requests have arrived go first.
    tokio::task::yield_now().await;
    let _turn = tokio::time::timeout(LINGER_MAX, template.queue.turn.lock()).await;

    let mut groups = Vec::new();
    let mut unfilled: BTreeMap<PartitionNumber, Vec<QueuedWrite>> = BTreeMap::new();
    for write in template.queue.take().into_iter().filter(|write| !write.reply.is_closed()) {
        let group = unfilled.entry(write.partition).or_default();
        if group.len() == keyed_rows::KEYS_MAX {
            groups.push(std::mem::take(group));
        }
        group.push(write);
    }
    groups.extend(unfilled.into_values());
    join_all(groups.into_iter().map(|group| write_group(&template, group))).await;
}

/// Commits a group, and replies to its statements.
async fn write_group(template: &TableTemplate, group: Vec<QueuedWrite>) {
    let committed = commit(template, &group).await;
    for (index, write) in group.into_iter().enumerate() {
        let outcome = match &committed {
            Ok((changes, frontier)) => {
                let result = changes[index].as_ref().map(|Change { verb, row }| {
                    let tag = verb.tag(row.num_rows() as u64);
                    Bound::new(template, &write.parameters).result(row, tag, Some(frontier.clone()))
                });
                result.transpose()
            }
            Err(error) if error.kind() == ErrorKind::InDoubt => Err(error.clone()),
            Err(_) => Ok(None),
        };
        // The send fails only if the statement has been stopped.
        drop(write.reply.send(outcome));
    }
}

/// Returns the change of each statement that has taken part, and a frontier after them.
async fn commit(
    template: &TableTemplate,
    group: &[QueuedWrite],
) -> Result<(Vec<Option<Change>>, Frontier), SqlError> {
    // All executions of a plan have the same role and settings.
    let context = &group[0].context;
    let table = &template.table;
    context.check_not_copy(&table.definition.name)?;
    let open = context.host.open_transaction(&context.user());
    let open = open.ok_or_else(|| SqlError::unsupported("the cluster has no transactions"))?;

    // Lock and read the rows.
    let keys = Vec::from_iter(group.iter().map(|write| &write.key));
    let keys = concat_batches(keys[0].schema_ref(), keys)?;
    let freshness = lock(context, open.as_ref(), table, &keys).await?;
    let keys = Keys::of(table, &keys)?;
    let (rows, read_at) = locks::committed_rows(context, table, &keys, &freshness).await?;

    // Run the statements, and charge each user's quota.
    let changes = apply_in_turn(template, group, &keys, &rows)?;
    let mut events = Vec::new();
    for (write, change) in group.iter().zip(&changes) {
        let event = match change {
            Some(Change { row, .. }) if row.num_rows() == 0 => continue,
            Some(Change { verb: Verb::Delete, row }) => events::deleting(table, row)?,
            Some(Change { row, .. }) => row.clone(),
            None => continue,
        };
        // A statement waits for its quota alone, where it can be cancelled.
        if context.host.pace(&write.context.user(), own_bytes(&event)).now_or_never().is_none() {
            return Err(SqlError::exhausted("a user of the group is over quota"));
        }
        events.push(event);
    }
    let Some(first) = events.first() else { return Ok((changes, read_at)) };
    let events = vec![concat_batches(first.schema_ref(), &events)?];

    // The client of a stopped statement may have heard that nothing was written, and the other
    // statements may have read its row.
    let is_claimed =
        |write: &QueuedWrite| !write.reply.is_closed() && write.context.progress.try_begin_commit();
    if !group.iter().all(is_claimed) {
        return Err(SqlError::cancelled());
    }
    match open.commit(vec![PendingWrite { stream: Arc::clone(table), events }], &[]).await? {
        Commit::Done(mut frontiers) => Ok((changes, frontiers.pop().unwrap_or_default())),
        Commit::Retry => Err(SqlError::conflict("the group has lost its locks")),
    }
}

/// Locks keys, and returns the freshness at which their rows must be read.
async fn lock(
    context: &Context,
    open: &dyn OpenTransaction,
    table: &Arc<Stream>,
    keys: &RecordBatch,
) -> Result<Freshness, SqlError> {
    let timeout = context.settings.lock_timeout.map_or(LOCK_WAIT_MAX, |own| own.min(LOCK_WAIT_MAX));
    let options = LockOptions { timeout: Some(timeout), delays_upserts: Duration::ZERO };
    let locked_at = locks::lock_keys(context, open, table, keys.columns(), options).await?;
    Ok(Freshness::AtLeast(vec![(table.id, locked_at)]))
}

/// Applies each statement to the row that the earlier ones have left of the `committed` rows.
fn apply_in_turn(
    template: &TableTemplate,
    group: &[QueuedWrite],
    keys: &Keys,
    committed: &RecordBatch,
) -> Result<Vec<Option<Change>>, SqlError> {
    let found = Keys::of(&template.table, committed)?;
    let rows = found.iter().enumerate().map(|(index, key)| (key, committed.slice(index, 1)));
    let mut rows: HashMap<&[u8], RecordBatch> = rows.collect();
    let mut changes = Vec::with_capacity(group.len());
    for (write, key) in group.iter().zip(keys.iter()) {
        let change = apply(template, write, rows.get(key));
        match change.as_ref().filter(|change| change.row.num_rows() != 0) {
            Some(Change { verb: Verb::Delete, .. }) => drop(rows.remove(key)),
            Some(Change { row, .. }) => drop(rows.insert(key, row.clone())),
            None => {}
        }
        changes.push(change);
    }
    Ok(changes)
}

/// Returns `None` for a statement that fails or must be planned.
fn apply(
    template: &TableTemplate,
    write: &QueuedWrite,
    existing: Option<&RecordBatch>,
) -> Option<Change> {
    let bound = Bound::new(template, &write.parameters);
    let proposed = write.proposed.as_ref().map(RecordBatch::columns).unwrap_or_default();
    let no_row = || write.key.slice(0, 0);
    let replace = |row: &RowTemplate| match existing {
        Some(existing) => bound.replacement(&write.context, row, existing, proposed, any_version()),
        // A bad value fails the statement even if that finds no row.
        None => row.bind(&template.table, &write.parameters).map(|_| no_row()),
    };
    let (verb, row) = match &template.action {
        Action::Insert(..) if existing.is_none() => (Verb::Insert, write.proposed.clone()?),
        Action::Insert(_, Conflict::Keep) => (Verb::Insert, no_row()),
        Action::Insert(_, Conflict::Update(row)) => (Verb::Insert, replace(row)?),
        Action::Update(_, row) => (Verb::Update, replace(row)?),
        Action::Delete(_, row) => (Verb::Delete, replace(row)?),
        Action::Insert(_, Conflict::Fail) | Action::Select(..) => return None,
    };
    Some(Change { verb, row })
}
