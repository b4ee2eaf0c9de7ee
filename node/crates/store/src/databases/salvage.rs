//! Replaces a corrupt state database with a copy of what is still readable.
//!
//! The checkpoints and the progress rows must all be readable. A view partition with other
//! unreadable rows is marked as lost, and is folded again or imported from another node.

use std::path::Path;

use rocksdb::{DB, WriteBatch, WriteOptions};

use crate::corruption::{Database, Findings};
use crate::error::StoreError;
use crate::keys::{self, checkpoint, view_row};

use crate::{databases, directory, files};

const STATE: &str = "state";

/// The copy while it is written.
const PARTIAL: &str = "state.partial";

/// The complete copy, until it has replaced the original.
const COMPLETE: &str = "state.salvaged";

/// The size at which copied rows are written.
const BATCH_BYTES: usize = 4 << 20;

/// Salvages the state database if it is marked as corrupt. If that is impossible, it stays as it is
/// and `findings` records that only other nodes can replace it.
pub(crate) fn run(
    dir: &Path,
    findings: &Findings,
    open: impl Fn(&Path) -> Result<DB, StoreError>,
) -> Result<(), StoreError> {
    let (marker, partial) = (dir.join(Database::State.marker()), dir.join(PARTIAL));
    if partial.exists() {
        directory::remove(&partial)?;
    }
    if !marker.exists() {
        return Ok(());
    }
    let copied = copy(&open(&dir.join(STATE))?, &open(&partial)?);
    match copied {
        Ok(lost) => {
            tracing::warn!(view_partitions_lost = lost, "salvaged the corrupt state database");
            std::fs::rename(&partial, dir.join(COMPLETE))
                .map_err(StoreError::io("rename", &partial))?;
            files::sync_dir(dir)?;
            finish_swap(dir)?;
        }
        Err(error) => {
            findings.record(Database::Log, format!("cannot salvage the state database: {error}"));
            directory::remove(&partial)?;
        }
    }
    directory::remove(&marker)
}

/// Puts a complete copy in the place of the state database, also after a crash in between.
pub(crate) fn finish_swap(dir: &Path) -> Result<(), StoreError> {
    let (state, complete) = (dir.join(STATE), dir.join(COMPLETE));
    if !complete.exists() {
        return Ok(());
    }
    if state.exists() {
        directory::remove(&state)?;
    }
    std::fs::rename(&complete, &state).map_err(StoreError::io("rename", &complete))?;
    files::sync_dir(dir)
}

/// Returns the number of view partitions that could not be copied.
fn copy(from: &DB, to: &DB) -> Result<usize, rocksdb::Error> {
    copy_range(from, to, &checkpoint::FIRST, &checkpoint::AFTER)?;
    let mut rows = from.raw_iterator_opt(databases::range(&view_row::FIRST, &view_row::AFTER));
    let mut lost = 0;
    rows.seek_to_first();
    while let Some(id) = rows.key().and_then(view_row::decode_key) {
        let ranges = keys::VIEW_FAMILIES
            .map(|tag| keys::view_key(tag, id))
            .map(|first| (first.to_vec(), keys::after_prefix(&first)));
        match ranges.iter().try_for_each(|(first, after)| copy_range(from, to, first, after)) {
            Err(error) if error.kind() == rocksdb::ErrorKind::Corruption => {
                let mut batch = WriteBatch::default();
                ranges.iter().for_each(|(first, after)| batch.delete_range(first, after));
                batch.put(view_row::key(id), view_row::encode_lost());
                write(to, batch)?;
                lost += 1;
            }
            copied => copied?,
        }
        rows.next();
    }
    rows.status()?;
    to.flush().map(|()| lost)
}

fn copy_range(from: &DB, to: &DB, first: &[u8], after: &[u8]) -> Result<(), rocksdb::Error> {
    let mut rows = from.raw_iterator_opt(databases::range(first, after));
    let mut batch = WriteBatch::default();
    rows.seek_to_first();
    while let Some((key, value)) = rows.item() {
        batch.put(key, value);
        if BATCH_BYTES <= batch.size_in_bytes() {
            write(to, std::mem::take(&mut batch))?;
        }
        rows.next();
    }
    rows.status()?;
    write(to, batch)
}

fn write(to: &DB, batch: WriteBatch) -> Result<(), rocksdb::Error> {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    to.write_opt(batch, &options)
}
