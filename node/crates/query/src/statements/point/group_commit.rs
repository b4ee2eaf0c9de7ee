//! Commits concurrent executions of a one-row write together (ADR 0041).
//!
//! The writes of a batch that fall into one partition form a *group*, which takes one request for
//! locks and one entry of the log. Each sees the rows of those before it, and has its own event.
//! A write that has no company is a group of one. Rows are [values](Value) until that entry is
//! built. Inserts with unique values lock those in all partitions, so they form one group for all.
//!
//! Invariant: a statement gets no error from its group, except that the commit is in doubt. After
//! any other failure nothing is written, and it runs in a transaction of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::schema::table::NO_ROW;
use alluvium_core::stream::Frontier;
use alluvium_formats::value::{Value, batch_of, row_bytes, row_format};
use alluvium_sql::error::{ErrorKind, SqlError};
use arrow::array::Int64Array;
use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::oneshot;

use super::read::key_arrays;
use super::row_write::Change;
use super::staged::{self, Write};
use crate::context::keyed_values::{self, Key, Row};
use crate::context::point::table::TableTemplate;
use crate::context::point::write_queue::{QueuedWrite, RowWrite};
use crate::context::{Context, QueryResult, keyed_rows};
use crate::events::{Marks, marked};
use crate::host::Freshness;
use crate::host::transactions::{Commit, LockOptions, PendingWrite};
use crate::statements::constraints::unique;
use crate::statements::table::statements::Verb;
use crate::statements::transaction::locks;
use crate::transaction::WriteState;

/// The longest time for which a batch grows while the one before it is written.
const LINGER_MAX: Duration = Duration::from_millis(3);

/// The longest time for which a locked row holds up the other writes of its group.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(50);

/// The own columns of some rows, by their encoded keys.
type Rows = BTreeMap<Vec<u8>, Vec<Value>>;

/// Runs a statement in a group, which it shares if many run at once. Returns `None` if it must be
/// planned.
pub(super) async fn run(
    context: &Context,
    template: &Arc<TableTemplate>,
    write: RowWrite,
) -> Result<Option<QueryResult>, SqlError> {
    let write = Arc::new(write);
    let (reply, outcome) = oneshot::channel();
    let queued = QueuedWrite { context: context.clone(), write: Arc::clone(&write), reply };
    if !template.queue.is_crowded() {
        write_group(template, vec![queued], Duration::ZERO).await;
    } else if template.queue.push(queued) {
        tokio::spawn(write_batch(Arc::clone(template)));
    }
    let outcome = outcome.await.unwrap_or_else(|_| {
        Err(SqlError::in_doubt("the commit was cut short; read the row to learn its outcome"))
    });
    context.progress.set(match &outcome {
        Ok(Some(result)) if result.tag.changed_rows() != Some(0) => WriteState::Committed,
        Ok(_) => WriteState::Unchanged,
        Err(_) => WriteState::Appended,
    });
    match outcome? {
        Some(result) => Ok(Some(result)),
        None => Box::pin(staged::run(context, template, Write::Row(&write))).await,
    }
}

fn encoded(key: Option<&Key>) -> Result<Vec<u8>, SqlError> {
    let encoded = key.and_then(|key| row_format::encode_key(&key.values));
    encoded.ok_or_else(|| SqlError::internal("the key of a group is not plain"))
}

async fn write_batch(template: Arc<TableTemplate>) {
    // The sessions whose requests have arrived go first.
    tokio::task::yield_now().await;
    let _turn = tokio::time::timeout(LINGER_MAX, template.queue.turn.lock()).await;

    let mut groups = Vec::new();
    let mut unfilled: BTreeMap<Option<PartitionNumber>, Vec<QueuedWrite>> = BTreeMap::new();
    for queued in template.queue.take().into_iter().filter(|queued| !queued.reply.is_closed()) {
        let partition = queued.write.key.partition(&template.table);
        let group =
            unfilled.entry((!template.claims_unique_values).then_some(partition)).or_default();
        if group.len() == keyed_rows::KEYS_MAX {
            groups.push(std::mem::take(group));
        }
        group.push(queued);
    }
    groups.extend(unfilled.into_values());
    join_all(groups.into_iter().map(|group| write_group(&template, group, LOCK_WAIT_MAX))).await;
}

/// Commits a group unless a row stays locked for `lock_wait`, and replies to its statements.
async fn write_group(template: &TableTemplate, group: Vec<QueuedWrite>, lock_wait: Duration) {
    let committed = commit(template, &group, lock_wait).await;
    for (index, write) in group.into_iter().enumerate() {
        let outcome = match &committed {
            Ok((changes, frontier)) => {
                Ok(changes[index].as_ref().map(|change| change.result(template, frontier.clone())))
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
    lock_wait: Duration,
) -> Result<(Vec<Option<Change>>, Frontier), SqlError> {
    // All executions of a plan have the same role, and differ only in what `current_setting` reads.
    let context = &group[0].context;
    let table = &template.table;
    let open = context.host.open_transaction(&context.user());
    let open = open.ok_or_else(|| SqlError::unsupported("the cluster has no transactions"))?;

    // Lock and read the rows.
    let hashes = group.iter().map(|queued| queued.write.key.hash).collect();
    let timeout = context.settings.lock_timeout.map_or(lock_wait, |own| own.min(lock_wait));
    let options = LockOptions { timeout: Some(timeout), delays_upserts: Duration::ZERO };
    let locked_at = locks::lock_hashes(context, open.as_ref(), table, hashes, options).await?;
    let (rows, read_at) = match local_rows(template, group, &locked_at).await {
        Some(rows) => (rows, locked_at),
        None => Box::pin(any_rows(template, group, locked_at)).await?,
    };

    // Run the statements, and charge each user's quota. `_replaces` stays null, because the rows
    // are locked.
    let changes = apply_in_turn(template, group, rows)?;
    let mut events = Vec::with_capacity(group.len());
    for (queued, change) in group.iter().zip(&changes) {
        let event = change.as_ref().and_then(|change| change.event(template, Value::Null));
        let Some(event) = event else { continue };
        // A statement waits for its quota alone, where it can be cancelled.
        if context.host.pace(&queued.context.user(), row_bytes(&event)).now_or_never().is_none() {
            return Err(SqlError::exhausted("a user of the group is over quota"));
        }
        events.push(event);
    }
    if events.is_empty() {
        return Ok((changes, read_at));
    }
    let events = Vec::from_iter(events.iter().map(Vec::as_slice));
    let events = batch_of(&template.events, &events)?;

    // Lock and look up the unique values of new rows.
    if template.claims_unique_values {
        let no_rows = Int64Array::from_value(NO_ROW, events.num_rows());
        let marks = Marks { replaces: Some(Arc::new(no_rows)), ..Marks::default() };
        let inserts = marked(table, events.columns(), marks)?;
        Box::pin(unique::enforce(context, open.as_ref(), table, &inserts, options)).await?;
    }

    // The client of a stopped statement may have heard that nothing was written, and the other
    // statements may have read its row.
    let is_claimed =
        |write: &QueuedWrite| !write.reply.is_closed() && write.context.progress.try_begin_commit();
    if !group.iter().all(is_claimed) {
        return Err(SqlError::cancelled());
    }
    let write = PendingWrite { stream: Arc::clone(table), events: vec![events] };
    match open.commit(vec![write], &[]).await? {
        Commit::Done(mut frontiers) => Ok((changes, frontiers.pop().unwrap_or_default())),
        Commit::Retry => Err(SqlError::conflict("the group has lost its locks")),
    }
}

/// Reads the rows of a group from this node's copy, unless that has to step.
async fn local_rows(
    template: &TableTemplate,
    group: &[QueuedWrite],
    locked_at: &Frontier,
) -> Option<Rows> {
    let context = &group[0].context;
    let plan = context.table_plan(&template.table).ok()?;
    let mut rows = Rows::new();
    for QueuedWrite { write, .. } in group {
        let encoded = row_format::encode_key(&write.key.values)?;
        if !rows.contains_key(&encoded)
            && let Some(row) = keyed_values::row_at(context, &plan, &write.key, locked_at).await?
        {
            rows.insert(encoded, row.values);
        }
    }
    Some(rows)
}

/// Reads the locked rows of a group from any node, and returns them with their frontier.
async fn any_rows(
    template: &TableTemplate,
    group: &[QueuedWrite],
    locked_at: Frontier,
) -> Result<(Rows, Frontier), SqlError> {
    let table = &template.table;
    let freshness = Freshness::AtLeast(vec![(table.id, locked_at)]);
    let keys = Vec::from_iter(group.iter().map(|queued| &queued.write.key.values[..]));
    let keys = key_arrays(template, &keys)?;
    let (found, read_at) =
        locks::committed_rows(&group[0].context, table, &keys, &freshness).await?;
    let mut rows = Rows::new();
    for Row { values, .. } in (0..).map_while(|index| Row::at(table, &found, index)) {
        rows.insert(encoded(Key::of_row(table, &values).as_ref())?, values);
    }
    Ok((rows, read_at))
}

/// Applies each statement to the row that the earlier ones have left of the committed `rows`.
fn apply_in_turn(
    template: &TableTemplate,
    group: &[QueuedWrite],
    mut rows: Rows,
) -> Result<Vec<Option<Change>>, SqlError> {
    let mut changes = Vec::with_capacity(group.len());
    for QueuedWrite { context, write, .. } in group {
        let key = encoded(Some(&write.key))?;
        let change = Change::of(context, template, write, rows.get(&key).map(Vec::as_slice));
        let change = change.now_or_never().flatten();
        match &change {
            Some(Change { verb: Verb::Delete, row: Some(_) }) => drop(rows.remove(&key)),
            Some(Change { row: Some(row), .. }) => drop(rows.insert(key, row.clone())),
            Some(_) | None => {}
        }
        changes.push(change);
    }
    Ok(changes)
}
