//! Commits the events of a transaction.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_sql::error::{ErrorKind, SqlError, SqlState};

use super::{UPSERT_DELAYS, locks};
use crate::context::Context;
use crate::host::transactions::{Commit, LockOptions, OpenTransaction, PendingWrite};
use crate::statements::constraints::unique;
use crate::statements::stream::delete;
use crate::transaction::buffer::{Buffer, check_enforced};
use crate::transaction::{WriteState, Writes};

/// The longest wait for a lost lock. Its new holder is likely to change the row anyway.
const RELOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Commits some writes, and returns a frontier for each stream that got events.
/// `context` must not show the writes.
pub(crate) async fn commit_events(
    context: &Context,
    writes: &mut Writes,
) -> Result<Vec<(String, Frontier)>, SqlError> {
    let Some(open) = writes.open.clone() else { return Ok(Vec::new()) };
    open.check()?;
    let mut pending = Vec::new();
    for buffer in writes.buffers.values_mut().filter(|buffer| buffer.has_writes()) {
        // The writer of a stream holds no lock for which a new constraint would have waited.
        if !buffer.stream().definition.schema.is_table()
            && let Some(present) = present(context, buffer.stream().id)
        {
            check_enforced(buffer.stream(), &present)?;
        }
        let events = buffer.final_events()?;
        if events.num_rows() != 0 {
            let stream = Arc::clone(buffer.stream());
            if stream.definition.schema.is_raw() {
                // The stream may have become a mirror since the statement that wrote to it.
                context.check_not_copy(&stream.definition.name)?;
            }
            pending.push(PendingWrite { stream, events: vec![events] });
        }
    }
    let mut deletions = Vec::new();
    for buffer in writes.buffers.values() {
        let positions = buffer.deleted();
        if positions.is_empty() {
            continue;
        }
        if !pending.is_empty() {
            open.await_backup(buffer.stream(), context.settings.lock_timeout).await?;
        }
        deletions.extend(Box::pin(delete::checked(context, buffer.stream(), &positions)).await?);
    }
    if pending.is_empty() && deletions.is_empty() {
        return Ok(Vec::new());
    }

    for seconds in UPSERT_DELAYS {
        context.progress.set(WriteState::Committing);
        let outcome = open.commit(pending.clone(), &deletions).await;
        if let Ok(Commit::Done(frontiers)) = outcome {
            context.progress.set(WriteState::Committed);
            let names = pending.iter().map(|write| write.stream.definition.name.clone());
            return Ok(names.zip(frontiers).collect());
        }
        let is_in_doubt = outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::InDoubt);
        context.progress.set(if is_in_doubt {
            WriteState::Appended
        } else {
            WriteState::Unchanged
        });
        outcome?;

        // A lost lock does no harm if its row is still as the transaction has read it.
        let delays_upserts = Duration::from_secs(seconds);
        let options = LockOptions { timeout: Some(RELOCK_TIMEOUT), delays_upserts };
        for buffer in writes.buffers.values_mut() {
            if buffer.stream().definition.schema.is_table() {
                Box::pin(lock_again(context, open.as_ref(), buffer, options)).await?;
            }
        }
    }
    Err(SqlError::conflict(
        "could not commit, because the partitions kept changing their owners or were too slow; \
         nothing was written, so run the transaction again",
    ))
}

/// Locks all rows of a buffer, and checks that none has changed since it was read.
async fn lock_again(
    context: &Context,
    open: &dyn OpenTransaction,
    buffer: &mut Buffer,
    options: LockOptions,
) -> Result<(), SqlError> {
    let name = buffer.stream().definition.name.clone();
    let conflict = || {
        SqlError::conflict(format!(
            "could not serialize access due to a concurrent update of \"{name}\"; nothing was \
             written, so run the transaction again"
        ))
    };
    let table = present(context, buffer.stream().id).ok_or_else(conflict)?;
    // Once rows have moved to new partitions, equal versions prove nothing.
    if table.definition.settled_partitions() != buffer.stream().definition.settled_partitions() {
        return Err(conflict());
    }
    buffer.convert_to(&table)?;
    let reads = buffer.first_reads()?;
    let locked_at = match locks::lock(context, open, &table, &reads, options).await {
        Err(error) if error.state() == SqlState::LockNotAvailable => return Err(conflict()),
        locked_at => locked_at?,
    };
    let changed =
        locks::changed_rows(context, &table, &reads, &Frontier::default(), locked_at).await?;
    if changed.true_count() != 0 {
        return Err(conflict());
    }
    if table.definition.schema.uniques().next().is_none() {
        return Ok(());
    }
    // Another transaction may have taken a unique value while its lock was lost.
    match unique::enforce(context, open, &table, &buffer.current_events()?, options).await {
        Err(error)
            if matches!(error.state(), SqlState::LockNotAvailable | SqlState::UniqueViolation) =>
        {
            Err(conflict())
        }
        outcome => outcome,
    }
}

/// Returns the present definition of a stream, which may have been renamed.
pub(crate) fn present(context: &Context, id: StreamId) -> Option<Arc<Stream>> {
    context.host.catalog().values().find(|stream| stream.id == id).cloned()
}
