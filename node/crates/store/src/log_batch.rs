//! Turns the writes of replicas into one batch of the log database, and writes that.

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_core::ids::{GroupId, Index};
use alluvium_core::replica::{Checkpoint, Writes};
use rocksdb::WriteBatch;

use crate::databases::Sync;
use crate::entry_files::NewFiles;
use crate::error::StoreError;
use crate::open_logs::OpenLogs;
use crate::shared::Shared;
use crate::snapshot::install;
use crate::{checkpoints, entry, keys};

/// Writes at least this slow are logged, since metrics show how many were slow but not when.
const SLOW_WRITE: Duration = Duration::from_millis(20);

/// Caches the last stored index of each group, so that an append can delete a conflicting suffix.
#[derive(Debug, Default)]
pub(crate) struct LastIndexes {
    last: BTreeMap<GroupId, Index>,
}

impl LastIndexes {
    fn last(&mut self, shared: &Shared, group: GroupId) -> Result<Index, StoreError> {
        if let Some(&last) = self.last.get(&group) {
            return Ok(last);
        }
        let last = shared.databases.last_entry(group)?.unwrap_or(Index(0));
        self.last.insert(group, last);
        Ok(last)
    }
}

/// Writes and syncs one step directly, bypassing the log writer. Only for groups without a running
/// replica.
pub(crate) fn write_direct(
    shared: &Shared,
    logs: &OpenLogs,
    writes: &Writes,
) -> Result<(), StoreError> {
    let mut batch = WriteBatch::default();
    let mut files = shared.entry_files.begin();
    let buffers = (&mut batch, &mut files, &mut Vec::new());
    add(shared, logs, &mut LastIndexes::default(), writes, buffers)?;
    files.sync()?;
    shared.databases.write(batch, Sync::Yes)?;
    files.finish();
    remove_replaced_files(shared, writes);
    Ok(())
}

/// Writes all steps as one batch, and syncs it if any step requires that. Returns the time of the
/// write.
pub(crate) fn write_all<'a>(
    shared: &Shared,
    logs: &OpenLogs,
    last_indexes: &mut LastIndexes,
    all: impl Iterator<Item = &'a Writes> + Clone,
) -> Result<Duration, StoreError> {
    let mut files = shared.entry_files.begin();
    let bytes: u64 = all.clone().map(Writes::size_bytes).sum();
    let in_files = all.clone().flat_map(|writes| &writes.entries).filter(|it| files.takes(it));
    let file_bytes = in_files.map(|entry| entry.data.len()).sum();
    let bytes = usize::try_from(bytes).unwrap_or(0).saturating_sub(file_bytes);
    let mut batch = WriteBatch::with_capacity_bytes(bytes + (4 << 10));
    let mut value = Vec::new();
    let mut sync = Sync::No;
    let (mut task_count, mut entry_count) = (0, 0);
    for writes in all.clone() {
        task_count += 1;
        entry_count += writes.entries.len() as u64;
        if writes.must_sync {
            sync = Sync::Yes;
        }
        add(shared, logs, last_indexes, writes, (&mut batch, &mut files, &mut value))?;
    }
    let clock = &shared.options.clock;
    let before = clock.elapsed();
    let file_bytes = files.sync()?;
    let batch_bytes = batch.size_in_bytes() as u64 + file_bytes;
    match sync {
        Sync::Yes => shared.syncs.sync(&shared.databases, batch)?,
        Sync::No => shared.databases.write(batch, sync)?,
    }
    files.finish();
    all.filter(|_| sync == Sync::Yes).for_each(|writes| remove_replaced_files(shared, writes));
    let (metrics, took) = (&shared.metrics, clock.elapsed().saturating_sub(before));
    if SLOW_WRITE <= took {
        tracing::debug!(?took, batch_bytes, "slow log write");
    }
    match sync {
        Sync::Yes => metrics.sync_micros.observe_duration(took),
        Sync::No => metrics.unsynced_batches.increment(),
    }
    metrics.batch_tasks.observe(task_count);
    metrics.entries.add(entry_count);
    metrics.written_bytes.add(batch_bytes);
    Ok(took)
}

/// Removes the files of the entries that a synced step has overwritten or deleted.
fn remove_replaced_files(shared: &Shared, writes: &Writes) {
    let installed = writes.install.as_ref().map(|_| Index(0));
    if let Some(first) = installed.or_else(|| Some(writes.entries.first()?.index)) {
        shared.entry_files.sweep(&shared.databases, writes.group, first);
    }
}

/// Adds a step to a batch and to its files. `value` is a buffer.
fn add(
    shared: &Shared,
    logs: &OpenLogs,
    last_indexes: &mut LastIndexes,
    writes: &Writes,
    (batch, files, value): (&mut WriteBatch, &mut NewFiles<'_>, &mut Vec<u8>),
) -> Result<(), StoreError> {
    let Writes { group, install, hard_state, entries, .. } = writes;
    let group = *group;
    let (log, meta) = (shared.databases.log(), shared.databases.meta());
    if let Some(checkpoint) = install {
        replace(shared, logs, last_indexes, group, checkpoint, batch)?;
    }
    if let Some(state) = hard_state {
        batch.put_cf(meta, keys::hard_state::key(group), keys::hard_state::encode(state));
    }
    let Some(last_new) = entries.last() else { return Ok(()) };
    let mut stale = last_new.index;
    let last = last_indexes.last(shared, group)?;
    while stale < last {
        stale = stale.next();
        batch.delete_cf(log, keys::log::encode(group, stale));
    }
    for entry in entries {
        entry::encode(group, entry, files.add(group, entry)?, value);
        batch.put_cf(log, keys::log::encode(group, entry.index), &*value);
    }
    last_indexes.last.insert(group, last_new.index);
    Ok(())
}

/// Replaces the group's stored state with a checkpoint from its leader and, for a partition, the
/// segments staged for that checkpoint.
fn replace(
    shared: &Shared,
    logs: &OpenLogs,
    last_indexes: &mut LastIndexes,
    group: GroupId,
    checkpoint: &Checkpoint,
    batch: &mut WriteBatch,
) -> Result<(), StoreError> {
    let mut row = shared.replica_row(group)?;
    let prepared = install::add(shared, logs, group, checkpoint.position, &mut row, batch)?;
    let digest = match prepared.filter(|digest| *digest == checkpoints::digest(checkpoint)) {
        Some(digest) => digest,
        None => checkpoints::write(shared, group, checkpoint)?,
    };
    row.members.clone_from(&checkpoint.members);
    row.truncated = checkpoint.position;
    row.checkpoint = Some(digest);
    let mut rows = shared.databases.log_rows(group, Index(0));
    while let Some((key, _)) = rows.next()? {
        batch.delete_cf(shared.databases.log(), key);
    }
    let meta = shared.databases.meta();
    batch.put_cf(meta, keys::replica::key(group), keys::replica::encode(&row));
    last_indexes.last.insert(group, Index(0));
    Ok(())
}
