//! The Raft state that remains after a replica is removed from this node.
//!
//! The node may later host a replica of the same group again. Its peers see the same voter as
//! before, so it must keep its promises: it remembers its term and vote, and votes only for
//! candidates that have every entry it ever acknowledged. The entries are deleted, but the position
//! of the last one is kept.

use alluvium_core::ids::{GroupId, Index};
use alluvium_core::replica::{HardState, LogPosition};
use rocksdb::WriteBatch;

use crate::entry;
use crate::error::StoreError;
use crate::keys;
use crate::shared::Shared;

/// Adds the replica's tombstone to the batch that removes its group.
pub(crate) fn add(
    shared: &Shared,
    group: GroupId,
    batch: &mut WriteBatch,
) -> Result<(), StoreError> {
    let meta = shared.databases.meta();
    let mut term = None;
    let key = keys::hard_state::key(group);
    // Leave an unreadable hard state in place: a replica that has lost its vote must not rejoin.
    if let Some(stored) = shared.databases.get_meta(&key)?
        && let Ok(state) = keys::hard_state::decode(&stored)
    {
        term = Some(state.term);
        // The log is deleted, so the commit index is reset.
        let reset = HardState { commit: Index(0), ..state };
        batch.put_cf(meta, key, keys::hard_state::encode(&reset));
    }
    let mut end = shared.replica_row(group).map(|row| row.truncated).unwrap_or_default();
    if let Some(index) = shared.databases.last_entry(group)? {
        let mut rows = shared.databases.log_rows(group, index);
        let entry = rows.next()?.map(|(_, value)| entry::decode(group, index, value));
        // The term of a corrupt entry cannot exceed the replica's term.
        let damaged = || LogPosition { index, term: term.unwrap_or(end.term) };
        end = match entry {
            Some(Ok((entry, _))) => LogPosition { index, term: entry.term },
            Some(Err(_)) | None => damaged(),
        };
    }
    // Keep an existing tombstone if it is unreadable or further ahead: a replica may be removed
    // again before it has caught up with its previous log.
    if last_position(shared, group).is_ok_and(|previous| is_behind(previous, end)) {
        batch.put_cf(meta, keys::tombstone::key(group), keys::tombstone::encode(end));
    }
    Ok(())
}

/// Returns the last log position at the time the group was removed, or zero if it never was.
pub(crate) fn last_position(shared: &Shared, group: GroupId) -> Result<LogPosition, StoreError> {
    match shared.databases.get_meta(&keys::tombstone::key(group))? {
        Some(row) => keys::tombstone::decode(&row)
            .map_err(StoreError::malformed(group, "the replica tombstone")),
        None => Ok(LogPosition::default()),
    }
}

/// True if `one` is less up to date than `other` by Raft's election rule.
fn is_behind(one: LogPosition, other: LogPosition) -> bool {
    (one.term, one.index) < (other.term, other.index)
}
