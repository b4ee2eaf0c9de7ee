//! Commits concurrent executions of a one-row write together (ADR 0041).
//!
//! The writes of a batch that fall into one partition form a *group*, which takes one request for
//! locks and one entry of the log. Each sees the rows of those before it, and has its own event.
//! A write that has no company is a group of one. Rows are [values](Value) until that entry is
//! built.
//!
//! Invariant: a statement gets no error from its group, except that the commit is in doubt. After
//! any other failure nothing is written, and it runs in a transaction of its own.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::stream::Frontier;
use alluvium_formats::value::{Value, batch_of, row_bytes, row_format};
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::parameters::Parameter;
use arrow::array::RecordBatch;
use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::oneshot;

use super::table::Bound;
use crate::context::point::table::{Action, Conflict, RowTemplate, TableTemplate};
use crate::context::point::write_queue::{Outcome, QueuedWrite};
use crate::context::{Context, QueryResult, keyed_rows};
use crate::events::Keys;
use crate::host::Freshness;
use crate::host::transactions::{Commit, LockOptions, PendingWrite};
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
    /// The own columns of the row that it writes or deletes, if any.
    row: Option<Vec<Value>>,
}

/// The own columns of some rows, by their encoded keys.
type Rows = BTreeMap<Vec<u8>, Vec<Value>>;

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

/// Runs a statement in a group, which it shares if many run at once. Returns `None` if it must be
/// planned.
pub(super) async fn run(
    context: &Context,
    template: &Arc<TableTemplate>,
    parameters: &[Parameter],
) -> Result<Option<QueryResult>, SqlError> {
    let _running = template.queue.enter();
    if let Some((write, reply)) = prepare(context, template, parameters) {
        if !template.queue.is_crowded() {
            write_group(template, vec![write], Duration::ZERO).await;
        } else if template.queue.push(write) {
            tokio::spawn(write_batch(Arc::clone(template)));
        }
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

/// Returns a statement's part in a group, unless one of its values is unusual or breaks a rule.
fn prepare(
    context: &Context,
    template: &TableTemplate,
    parameters: &[Parameter],
) -> Option<(QueuedWrite, oneshot::Receiver<Outcome>)> {
    let table = &template.table;
    let (key, proposed) = match &template.action {
        Action::Select(..) => return None,
        Action::Insert(insert, _) => {
            let row = insert.plain_row(parameters).or_else(|| {
                let bound = Bound::new(template, parameters);
                bound.with_rules(context, &insert.defaulted, insert.rows(parameters)?)
            })?;
            (key_of(template, &row), Some(row))
        }
        Action::Update(key, _) | Action::Delete(key, _) => (key.bind(table, parameters)?, None),
    };
    let (reply, outcome) = oneshot::channel();
    let write = QueuedWrite {
        context: context.clone(),
        parameters: parameters.to_vec(),
        partition: keyed_rows::partition_of_values(table, &key)?,
        key,
        proposed,
        reply,
    };
    Some((write, outcome))
}

fn key_of(template: &TableTemplate, row: &[Value]) -> Vec<Value> {
    template.table.definition.partition_by.iter().map(|column| row[*column].clone()).collect()
}

fn encoded(key: &[Value]) -> Result<Vec<u8>, SqlError> {
    row_format::encode_key(key).ok_or_else(|| SqlError::internal("the key of a group is not plain"))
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
    join_all(groups.into_iter().map(|group| write_group(&template, group, LOCK_WAIT_MAX))).await;
}

/// Commits a group unless a row stays locked for `lock_wait`, and replies to its statements.
async fn write_group(template: &TableTemplate, group: Vec<QueuedWrite>, lock_wait: Duration) {
    let committed = commit(template, &group, lock_wait).await;
    for (index, write) in group.into_iter().enumerate() {
        let outcome = match &committed {
            Ok((changes, frontier)) => {
                let result = changes[index].as_ref().map(|Change { verb, row }| {
                    let tag = verb.tag(row.is_some().into());
                    let bound = Bound::new(template, &write.parameters);
                    bound.result_of(row.as_deref(), tag, frontier.clone())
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
    lock_wait: Duration,
) -> Result<(Vec<Option<Change>>, Frontier), SqlError> {
    // All executions of a plan have the same role and settings.
    let context = &group[0].context;
    let table = &template.table;
    context.check_not_copy(&table.definition.name)?;
    let open = context.host.open_transaction(&context.user());
    let open = open.ok_or_else(|| SqlError::unsupported("the cluster has no transactions"))?;

    // Lock and read the rows.
    let keys = Vec::from_iter(group.iter().map(|write| &write.key[..]));
    let keys = batch_of(&template.key, &keys)?;
    let timeout = context.settings.lock_timeout.map_or(lock_wait, |own| own.min(lock_wait));
    let options = LockOptions { timeout: Some(timeout), delays_upserts: Duration::ZERO };
    let locked_at =
        locks::lock_keys(context, open.as_ref(), table, keys.columns(), options).await?;
    let (rows, read_at) = match plain_rows(template, group, &locked_at).await {
        Some(rows) => (rows, locked_at),
        None => Box::pin(any_rows(context, template, &keys, locked_at)).await?,
    };

    // Run the statements, and charge each user's quota.
    let changes = apply_in_turn(template, group, rows)?;
    let mut deletions = Vec::new();
    let mut events = Vec::new();
    for (write, change) in group.iter().zip(&changes) {
        let Some(Change { verb, row: Some(row) }) = change else { continue };
        let event = match verb {
            Verb::Delete => {
                deletions.push(deletion(template, row));
                &deletions[deletions.len() - 1]
            }
            Verb::Insert | Verb::Update => {
                events.push(&row[..]);
                row
            }
        };
        // A statement waits for its quota alone, where it can be cancelled.
        if context.host.pace(&write.context.user(), row_bytes(event)).now_or_never().is_none() {
            return Err(SqlError::exhausted("a user of the group is over quota"));
        }
    }
    if events.is_empty() && deletions.is_empty() {
        return Ok((changes, read_at));
    }
    // The statements of a plan either all delete or none does. `_replaces` stays null, because the
    // rows are locked.
    events.extend(deletions.iter().map(Vec::as_slice));
    let events = vec![batch_of(&template.events, &events)?];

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

/// Reads the rows of a group from this node's copy, if they are plain and that need not step.
async fn plain_rows(
    template: &TableTemplate,
    group: &[QueuedWrite],
    locked_at: &Frontier,
) -> Option<Rows> {
    let context = &group[0].context;
    let plan = context.table_plan(&template.table).ok().filter(|_| template.has_plain_values)?;
    let mut rows = Rows::new();
    for QueuedWrite { key, .. } in group {
        let encoded = row_format::encode_key(key)?;
        if !rows.contains_key(&encoded)
            && let Some(row) = keyed_rows::values_at(context, &plan, key, locked_at).await?
        {
            rows.insert(encoded, row);
        }
    }
    Some(rows)
}

/// Reads the rows of some locked keys from any node, and returns them with their frontier.
async fn any_rows(
    context: &Context,
    template: &TableTemplate,
    keys: &RecordBatch,
    locked_at: Frontier,
) -> Result<(Rows, Frontier), SqlError> {
    let table = &template.table;
    let freshness = Freshness::AtLeast(vec![(table.id, locked_at)]);
    let keys = Keys::of(table, keys)?;
    let (found, read_at) = locks::committed_rows(context, table, &keys, &freshness).await?;
    let mut rows = Rows::new();
    for index in 0..found.num_rows() {
        let row = Bound::new(template, &[]).own_values(&found, index);
        rows.insert(encoded(&key_of(template, &row))?, row);
    }
    Ok((rows, read_at))
}

/// Returns the leading columns of the event that deletes a row. It keeps only the key.
fn deletion(template: &TableTemplate, row: &[Value]) -> Vec<Value> {
    let mut event = vec![Value::Null; row.len()];
    for column in &template.table.definition.partition_by {
        event[*column] = row[*column].clone();
    }
    event.push(Value::Boolean(true));
    event
}

/// Applies each statement to the row that the earlier ones have left of the committed `rows`.
fn apply_in_turn(
    template: &TableTemplate,
    group: &[QueuedWrite],
    mut rows: Rows,
) -> Result<Vec<Option<Change>>, SqlError> {
    let mut changes = Vec::with_capacity(group.len());
    for write in group {
        let key = encoded(&write.key)?;
        let change = apply(template, write, rows.get(&key).map(Vec::as_slice));
        match &change {
            Some(Change { verb: Verb::Delete, .. }) => drop(rows.remove(&key)),
            Some(Change { row: Some(row), .. }) => drop(rows.insert(key, row.clone())),
            Some(_) | None => {}
        }
        changes.push(change);
    }
    Ok(changes)
}

/// Returns `None` for a statement that fails or must be planned.
fn apply(
    template: &TableTemplate,
    write: &QueuedWrite,
    existing: Option<&[Value]>,
) -> Option<Change> {
    let replace = |row: &RowTemplate| {
        // A bad value fails the statement even if that finds no row.
        let cells = row.bind(&template.table, &write.parameters)?;
        let Some(existing) = existing else { return Some(None) };
        let new = row.evaluate(&cells, existing, write.proposed.as_deref().unwrap_or_default())?;
        if row.is_final(&template.table, &new) {
            return Some(Some(new));
        }
        let bound = Bound::new(template, &write.parameters);
        bound.with_rules(&write.context, &row.defaulted, row.batch(&new)?).map(Some)
    };
    let (verb, row) = match &template.action {
        Action::Insert(..) if existing.is_none() => (Verb::Insert, write.proposed.clone()),
        Action::Insert(_, Conflict::Keep) => (Verb::Insert, None),
        Action::Insert(_, Conflict::Update(row)) => (Verb::Insert, replace(row)?),
        Action::Update(_, row) => (Verb::Update, replace(row)?),
        Action::Delete(_, row) => (Verb::Delete, replace(row)?),
        Action::Insert(_, Conflict::Fail) | Action::Select(..) => return None,
    };
    Some(Change { verb, row })
}
