//! Stores state machine checkpoints.
//!
//! A checkpoint is made durable before a replica row references it, is read at startup, and is
//! deleted once a newer one replaces it.

use alluvium_core::ids::{GroupId, Index};
use alluvium_core::replica::{Checkpoint, LogPosition};
use bytes::Bytes;
use rocksdb::WriteBatch;

use crate::error::StoreError;
use crate::keys;
use crate::keys::replica::CheckpointDigest;
use crate::shared::Shared;

/// Makes a checkpoint durable. The caller then references it from the replica row.
pub(crate) fn write(
    shared: &Shared,
    group: GroupId,
    checkpoint: &Checkpoint,
) -> Result<CheckpointDigest, StoreError> {
    let mut batch = WriteBatch::default();
    batch.put(keys::checkpoint::encode(group, checkpoint.position.index), &checkpoint.state);
    shared.databases.write_state(batch)?;
    shared.flush_state()?;
    Ok(digest(checkpoint))
}

/// Returns the length and checksum of a checkpoint's state.
pub(crate) fn digest(checkpoint: &Checkpoint) -> CheckpointDigest {
    CheckpointDigest {
        state_bytes: checkpoint.state.len() as u64,
        checksum: crc32fast::hash(&checkpoint.state),
    }
}

/// Reads the checkpoint at `position` and verifies it against `digest`.
pub(crate) fn read(
    shared: &Shared,
    group: GroupId,
    position: LogPosition,
    digest: CheckpointDigest,
) -> Result<Bytes, StoreError> {
    let index = position.index;
    let damaged = |reason: &str| {
        StoreError::corrupt(group, "the checkpoint", format!("index {index}: {reason}"))
    };
    let Some(state) = shared.databases.get_state(&keys::checkpoint::encode(group, index))? else {
        return Err(damaged("it is missing"));
    };
    if state.len() as u64 != digest.state_bytes || crc32fast::hash(&state) != digest.checksum {
        return Err(damaged("its checksum does not match"));
    }
    Ok(Bytes::from(state))
}

/// Deletes the checkpoints that a group's replica row no longer references. Called by the segment
/// threads.
pub(crate) fn clear_unreferenced(shared: &Shared, group: GroupId) -> Result<(), StoreError> {
    // A snapshot install writes its checkpoint and the referencing row under the same lock.
    shared.with_manifest(move |shared| match shared.replica_row(group) {
        Ok(row) => clear_except(shared, group, row.truncated.index),
        // `Store::remove_group` deletes the checkpoints of a removed group.
        Err(StoreError::UnknownGroup { .. }) => Ok(()),
        Err(error) => Err(error),
    })
}

/// Deletes all checkpoints of a group except the one at `index` and those of staged snapshots. The
/// caller holds the manifest lock.
pub(crate) fn clear_except(
    shared: &Shared,
    group: GroupId,
    index: Index,
) -> Result<(), StoreError> {
    let mut keep = vec![index];
    keep.extend(shared.staged.of(group).iter().map(|staged| staged.position().index));
    clear(shared, group, &keep)
}

/// Deletes all checkpoints of a group except those at `keep`. The deletion is not flushed: if a
/// crash loses it, the next startup repeats it.
pub(crate) fn clear(shared: &Shared, group: GroupId, keep: &[Index]) -> Result<(), StoreError> {
    let first = keys::checkpoint::encode(group, Index(0));
    let last = keys::checkpoint::encode(group, Index(u64::MAX));
    let after = [&last[..], &[0]].concat();
    let mut batch = WriteBatch::default();
    let mut rows = shared.databases.state_rows(&first, &after);
    while let Some((key, _)) = rows.next()? {
        let index = keys::checkpoint::decode(key).map(|(_, index)| index);
        if index.is_none_or(|index| !keep.contains(&index)) {
            batch.delete(key);
        }
    }
    if batch.is_empty() { Ok(()) } else { shared.databases.write_state(batch) }
}
