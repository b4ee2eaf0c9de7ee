//! Copies the state of a view partition between nodes. A replica needs this if its log starts after
//! events that the view would have to fold.
//!
//! Rows are sent in key order and in their stored encoding, including checksums. The progress row
//! is both sent and written last. Before any row is imported, a marker is written in its place. A
//! crash preserves a prefix of the writes, so the next startup finds either the marker, and deletes
//! the partial import, or the progress row, and with it all other rows. The marker of lost
//! state stays in place instead, so that a failed import does not hide the loss.

use std::cmp::Ordering;
use std::fmt;
use std::ops::ControlFlow;

use alluvium_core::merging::merge;
use rocksdb::WriteBatch;

use super::{
    GROUP, QUARANTINE, ROW, VALUE, ViewCheckpoint, ViewStates, VisitGroup, checked_state,
    delete_all,
};
use crate::error::StoreError;
use crate::keys::{self, view_group, view_quarantine, view_row, view_value};
use crate::shared::Shared;
use crate::view_partition::ViewPartitionId;
use crate::write_buffer::Overlay;

/// Maximum bytes of keys and values per chunk, unless a single row is larger. With framing, a chunk
/// fits into a 1 MiB message.
const CHUNK_BYTES_MAX: usize = 960 << 10;

/// A run of consecutive rows from the state of a view partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ViewChunk {
    /// The number of rows in earlier chunks.
    pub preceding: u64,
    /// Keys and values in their stored encoding.
    pub rows: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The state in a [`ViewChunk`], without its quarantined events.
#[derive(Debug, Default)]
pub struct ChunkState {
    /// The keys and states of groups.
    pub groups: Vec<(Vec<u8>, Vec<u8>)>,
    /// The distinct values that are stored apart from their groups.
    pub values: Vec<Vec<u8>>,
    /// The progress row, which the last chunk has.
    pub row: Option<Vec<u8>>,
}

impl ViewChunk {
    /// Decodes the rows of a view partition.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] if a row is corrupt, or of another partition.
    pub fn state(&self, id: ViewPartitionId) -> Result<ChunkState, StoreError> {
        let mut contents = ChunkState::default();
        for (key, value) in &self.rows {
            if check(id, key, value)? {
                contents.row = view_row::decode(value).ok().flatten().map(<[u8]>::to_vec);
            } else if let Some((_, group)) = keys::view_of(view_group::TAG, key) {
                let state = checked_state(id, GROUP, key, value)?;
                contents.groups.push((group.to_vec(), state.to_vec()));
            } else if let Some((_, value)) = keys::view_of(view_value::TAG, key) {
                contents.values.push(value.to_vec());
            }
        }
        Ok(contents)
    }
}

/// An import of view state from another node. If it is dropped unfinished, it deletes the rows
/// imported so far.
pub struct ViewImport {
    states: ViewStates,
    id: ViewPartitionId,
    row_count: u64,
    last_key: Vec<u8>,
    /// The progress row, once received. No row may follow it.
    row: Option<Vec<u8>>,
    /// True if the import replaces lost state.
    was_lost: bool,
    finished: bool,
}

impl ViewStates {
    /// Passes the state of a view partition to `visit` in chunks, as of its last checkpoint and
    /// unaffected by concurrent writes. Returns false if `visit` breaks or there is no checkpoint.
    /// Blocks.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] if a row is corrupt.
    pub fn export(
        &self,
        id: ViewPartitionId,
        visit: &mut dyn FnMut(ViewChunk) -> ControlFlow<()>,
    ) -> Result<bool, StoreError> {
        let first = keys::view_key(keys::VIEW_FAMILIES[0], id);
        let after = keys::after_prefix(&view_row::key(id));
        let open = || self.shared.databases.state_rows_once(&first, &after, self.read_options());
        let (overlay, mut rows) = self.with_overlay(id, open);
        let damaged = |error: StoreError| error.of_view(id, ROW, &[]);
        match rows.skip_to(&view_row::key(id)).map_err(damaged)? {
            _ if overlay.is_some() => {}
            Some((_, row)) if is_folded(id, row)? => {}
            Some(_) | None => return Ok(false),
        }
        let stored = |visit: &mut VisitGroup<'_>| {
            for tag in keys::VIEW_FAMILIES {
                let prefix = keys::view_key(tag, id);
                let mut row = rows.skip_to(&prefix).map_err(damaged)?;
                while let Some((key, value)) = row.filter(|(key, _)| key.starts_with(&prefix)) {
                    check(id, key, value)?;
                    if visit(key, value).is_break() {
                        return Ok(());
                    }
                    row = rows.next().map_err(damaged)?;
                }
            }
            Ok::<(), StoreError>(())
        };
        let (mut chunk, mut chunk_bytes) = (ViewChunk::default(), 0);
        let mut flow = ControlFlow::Continue(());
        let buffered = overlay.map(|overlay| stored_form(id, &overlay)).unwrap_or_default();
        let changes = buffered.iter().map(|(key, value)| (&key[..], value.as_deref()));
        merge(changes, Ordering::Less, stored, &mut |key, value| {
            let bytes = key.len() + value.len();
            if !chunk.rows.is_empty() && CHUNK_BYTES_MAX < chunk_bytes + bytes {
                let preceding = chunk.preceding + chunk.rows.len() as u64;
                let next = ViewChunk { preceding, rows: Vec::new() };
                flow = visit(std::mem::replace(&mut chunk, next));
                chunk_bytes = 0;
            }
            chunk_bytes += bytes;
            chunk.rows.push((key.to_vec(), value.to_vec()));
            flow
        })?;
        Ok(flow.is_continue() && visit(chunk).is_continue())
    }

    /// Starts importing the output of [`ViewStates::export`] on another node, and deletes the view
    /// partition's existing state. There must be no other writer until the import is finished or
    /// dropped.
    ///
    /// # Errors
    /// If the database cannot be written.
    pub fn import(&self, id: ViewPartitionId) -> Result<ViewImport, StoreError> {
        // An unreadable row must not prevent the import that repairs it.
        let was_lost = self.is_lost(id).unwrap_or(false);
        self.replace_with_marker(id, &marker(was_lost))?;
        let (states, last_key) = (self.clone(), Vec::new());
        Ok(ViewImport { states, id, row_count: 0, last_key, row: None, was_lost, finished: false })
    }

    /// Durably replaces the state of `to` with the last checkpoint of `from`. Returns false, and
    /// changes nothing, if there is none. `to` must have no other writer. Blocks until the copy is
    /// complete or `is_stopped`, in which case it keeps no part of it and returns false.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] if a row is corrupt. No part of the copy is then kept.
    pub fn copy(
        &self,
        from: ViewPartitionId,
        to: ViewPartitionId,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<bool, StoreError> {
        let mut started = None;
        let mut write = |mut chunk: ViewChunk| {
            let import = match &mut started {
                Some(import) => import,
                None => started.insert(self.import(to)?),
            };
            for (key, value) in &mut chunk.rows {
                move_row(from, to, key, value)?;
            }
            import.write(chunk)
        };
        let mut written = Ok(());
        let is_complete = self.export(from, &mut |chunk| {
            if is_stopped() {
                return ControlFlow::Break(());
            }
            written = write(chunk);
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        written?;
        started.filter(|_| is_complete).map_or(Ok(false), |import| import.finish().map(|()| true))
    }
}

/// Returns buffered writes as the rows of the database that they replace or delete, in key order.
fn stored_form(id: ViewPartitionId, overlay: &Overlay) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
    let groups = overlay.changes(&[], None, Ordering::Less).map(|(group, state)| {
        let key = view_group::key(id, group);
        let value = state.map(|state| {
            let mut value = Vec::new();
            view_group::encode(&key, state, &mut value);
            value
        });
        (key, value)
    });
    groups.chain([(view_row::key(id).to_vec(), Some(view_row::encode(&overlay.row)))]).collect()
}

impl ViewImport {
    /// Writes the next chunk.
    ///
    /// # Errors
    /// [`StoreError::Import`] if the chunk is out of sequence, or contains corrupt rows or rows of
    /// another view partition. The import must then be restarted.
    pub fn write(&mut self, chunk: ViewChunk) -> Result<(), StoreError> {
        if chunk.preceding != self.row_count {
            let expected = self.row_count;
            return Err(self.invalid(format!("row {} comes after {expected}", chunk.preceding)));
        }
        let long_bytes = self.states.note_long_keys(chunk.rows.iter().map(|(key, _)| &key[..]));
        let mut batch = WriteBatch::default();
        for (key, value) in chunk.rows {
            if key <= self.last_key || self.row.is_some() {
                return Err(self.invalid("rows are not in order".into()));
            }
            let is_progress_row = check(self.id, &key, &value)
                .map_err(|error| self.invalid(format!("invalid row: {error}")))?;
            if is_progress_row {
                self.row = Some(value);
            } else {
                batch.put(&key, &value);
            }
            self.last_key = key;
            self.row_count += 1;
        }
        self.states.shared.databases.write_state(batch)?;
        self.states.flush_long_keys(long_bytes)
    }

    /// Writes changes that were computed on this node, without their progress row.
    ///
    /// # Errors
    /// If the database cannot be written.
    pub fn apply(&mut self, changes: ViewCheckpoint<'_>) -> Result<(), StoreError> {
        self.states.write_with_row(self.id, changes, &marker(self.was_lost))
    }

    /// Makes the state that [`ViewImport::apply`] has written visible and durable.
    ///
    /// # Errors
    /// If the database cannot be written.
    pub fn finish_with(mut self, row: &[u8]) -> Result<(), StoreError> {
        self.row = Some(view_row::encode(row));
        self.finish()
    }

    /// Makes the imported state visible and durable.
    ///
    /// # Errors
    /// [`StoreError::Import`] if the progress row has not arrived. The partial state is then
    /// deleted.
    pub fn finish(mut self) -> Result<(), StoreError> {
        let Some(row) = self.row.take() else {
            return Err(self.invalid(format!("it ends after {} rows", self.row_count)));
        };
        let mut batch = WriteBatch::default();
        batch.put(view_row::key(self.id), row);
        self.states.shared.databases.write_state(batch)?;
        self.finished = true;
        self.states.flush()
    }

    fn invalid(&self, reason: String) -> StoreError {
        StoreError::Import { id: self.id, reason }
    }
}

impl Drop for ViewImport {
    fn drop(&mut self) {
        if self.finished {
            return;
        }
        let mut batch = WriteBatch::default();
        discard(self.id, self.was_lost, &mut batch);
        if let Err(error) = self.states.shared.databases.write_state(batch) {
            let ViewPartitionId { view, partition } = self.id;
            tracing::warn!(%view, %partition, %error, "partial view import left until restart");
        }
    }
}

/// Deletes, at startup, the imports that a crash interrupted.
pub(crate) fn clear_imports(shared: &Shared) -> Result<(), StoreError> {
    let mut batch = WriteBatch::default();
    let mut rows = shared.databases.state_rows(&view_row::FIRST, &view_row::AFTER);
    loop {
        match rows.next() {
            Ok(Some((key, row))) => {
                // An undecodable row is reported when the view is read.
                if let Some(id) = view_row::decode_key(key)
                    && let Ok(None) = view_row::decode(row)
                {
                    discard(id, row == view_row::encode_lost(), &mut batch);
                }
            }
            Ok(None) => break,
            Err(error) => {
                tracing::warn!(%error, "cannot scan for incomplete view imports");
                break;
            }
        }
    }
    if batch.is_empty() { Ok(()) } else { shared.databases.write_state(batch) }
}

/// Returns what stands in place of the progress row during an import.
fn marker(was_lost: bool) -> Vec<u8> {
    if was_lost { view_row::encode_lost() } else { view_row::encode_importing() }
}

/// Deletes the rows of an unfinished import.
fn discard(id: ViewPartitionId, was_lost: bool, batch: &mut WriteBatch) {
    delete_all(id, batch);
    if was_lost {
        batch.put(view_row::key(id), view_row::encode_lost());
    }
}

/// Rewrites an exported row of `from` as a row of `to`.
fn move_row(
    from: ViewPartitionId,
    to: ViewPartitionId,
    key: &mut [u8],
    value: &mut Vec<u8>,
) -> Result<(), StoreError> {
    let tag = key[0];
    // The checksums of these families cover the key.
    let state = [view_value::TAG, view_group::TAG]
        .contains(&tag)
        .then(|| checked_state(from, GROUP, key, value).map(<[u8]>::to_vec))
        .transpose()?;
    key[..keys::VIEW_KEY_BYTES].copy_from_slice(&keys::view_key(tag, to));
    if let Some(state) = state {
        view_group::encode(key, &state, value);
    }
    Ok(())
}

/// Verifies that a row is intact and belongs to the view partition. Returns true if it is the
/// progress row.
fn check(id: ViewPartitionId, key: &[u8], value: &[u8]) -> Result<bool, StoreError> {
    for (tag, what) in [(view_value::TAG, VALUE), (view_group::TAG, GROUP)] {
        if keys::view_of(tag, key).is_some_and(|(found, _)| found == id) {
            checked_state(id, what, key, value)?;
            return Ok(false);
        }
    }
    if let Some((found, offset)) = view_quarantine::decode_key(key)
        && found == id
    {
        view_quarantine::decode(offset, value).map_err(StoreError::malformed_view(
            id,
            QUARANTINE,
            &[],
        ))?;
        return Ok(false);
    }
    if view_row::decode_key(key) == Some(id) && is_folded(id, value)? {
        return Ok(true);
    }
    let (what, reason) = (ROW, "its key does not belong to this view partition".to_owned());
    Err(StoreError::CorruptView { id, what, key: key.to_vec(), reason })
}

fn is_folded(id: ViewPartitionId, row: &[u8]) -> Result<bool, StoreError> {
    let row = view_row::decode(row).map_err(StoreError::malformed_view(id, ROW, &[]))?;
    Ok(row.is_some())
}

impl fmt::Debug for ViewImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ViewImport")
            .field("id", &self.id)
            .field("row_count", &self.row_count)
            .finish_non_exhaustive()
    }
}
