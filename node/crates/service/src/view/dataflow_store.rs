//! Keeps the state of dataflows in the state database.
//!
//! The copy of shard n is stored like partition 2n of a fold, with its entries as groups, and that
//! of its audit like the next. Checksums, salvage and the removal of orphans therefore apply too.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_core::ids::{PartitionNumber, ViewId};
use alluvium_dataflow::copies::{StateStore, StateStores};
use alluvium_dataflow::packed_store::PackedStore;
use alluvium_store::{GroupWrites, Store, StoreError, ViewChunk, ViewPartitionId, ViewStates};
use alluvium_views::dataflow::{Progress, Scan, StorageError, Stored, Visit, Writes};
use bytes::Bytes;

/// The stores of a node's dataflows.
#[derive(Debug)]
pub struct DataflowStores(pub Arc<Store>);

#[derive(Debug)]
struct DataflowStore {
    states: ViewStates,
    place: ViewPartitionId,
    /// Shared with the snapshots of the store.
    is_damaged: Arc<AtomicBool>,
}

/// Returns where the copy of a shard is stored, or with `scratch` that of its audits.
#[must_use]
pub fn place_of(view: ViewId, shard: u32, scratch: bool) -> ViewPartitionId {
    ViewPartitionId { view, partition: PartitionNumber(2 * shard + u32::from(scratch)) }
}

/// The inverse of [`place_of`].
#[must_use]
pub fn shard_at(place: ViewPartitionId) -> u32 {
    place.partition.0 / 2
}

/// Returns the progress of the copy that is stored at `place`, or `None` if it has none that can be
/// read. A copy without one starts empty when it is opened.
#[must_use]
pub fn stored_progress(store: &Store, place: ViewPartitionId) -> Option<Progress> {
    Progress::decode(&store.views().row(place).ok()??).ok()
}

/// Opens the copy that is stored at `place`.
#[must_use]
pub fn state_at(store: &Store, place: ViewPartitionId) -> Arc<dyn StateStore> {
    let store = DataflowStore { states: store.views(), place, is_damaged: Arc::default() };
    Arc::new(PackedStore::new(Arc::new(store)))
}

impl StateStores for DataflowStores {
    fn open(&self, view: ViewId, shard: u32, scratch: bool) -> Arc<dyn StateStore> {
        state_at(&self.0, place_of(view, shard, scratch))
    }
}

impl DataflowStore {
    fn failed(&self, error: &StoreError) -> StorageError {
        if !error.is_corruption() {
            return StorageError(error.to_string());
        }
        self.is_damaged.store(true, Ordering::Relaxed);
        StorageError(format!("{error}; the view is being repaired, so try again"))
    }
}

impl Stored for DataflowStore {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        self.states.get_sorted(self.place, keys).map_err(|error| self.failed(&error))
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.states.scan(self.place, start, end, visit).map_err(|error| self.failed(&error))
    }

    fn scan_back(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.states.scan_back(self.place, start, end, visit).map_err(|error| self.failed(&error))
    }

    fn cursor<'a>(&'a self, end: Option<&[u8]>) -> Box<Scan<'a>> {
        let mut cursor = self.states.cursor(self.place, end);
        Box::new(move |start, end, visit| {
            cursor.scan(start, end, visit).map_err(|error| self.failed(&error))
        })
    }
}

impl StateStore for DataflowStore {
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError> {
        self.states.row(self.place).map_err(|error| self.failed(&error))
    }

    fn snapshot(&self) -> Arc<dyn StateStore> {
        let states = self.states.snapshot(self.place);
        Arc::new(DataflowStore {
            states,
            place: self.place,
            is_damaged: Arc::clone(&self.is_damaged),
        })
    }

    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError> {
        let Writes { puts, deletes, added, .. } = writes;
        let writes = GroupWrites { row: progress, puts, deletes, added };
        self.states.pace_large_entries(writes);
        let is_full = self.states.write_buffered(self.place, writes);
        if is_full.map_err(|error| self.failed(&error))?
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let states = self.states.clone();
            // If this fails, so does the write that finds the buffer twice as full.
            runtime.spawn_blocking(move || states.drain().ok());
        }
        Ok(())
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.states.flush().map_err(|error| self.failed(&error))
    }

    fn flush_early(&self) -> Result<(), StorageError> {
        self.states.flush_early().map_err(|error| self.failed(&error))
    }

    fn clear(&self) -> Result<(), StorageError> {
        // A removal flushes the database, which is not worth doing for nothing.
        if self.is_damaged() || self.progress() != Ok(None) {
            self.states.remove_partition(self.place).map_err(|error| self.failed(&error))?;
        }
        self.is_damaged.store(false, Ordering::Relaxed);
        Ok(())
    }

    fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    fn export(&self, send: &mut dyn FnMut(Vec<u8>) -> ControlFlow<()>) -> Result<(), StorageError> {
        let exported = self.states.export(self.place, &mut |chunk| send(chunk.to_message()));
        exported.map(drop).map_err(|error| self.failed(&error))
    }

    fn import(&self, chunks: &mut dyn Iterator<Item = Bytes>) -> Result<(), StorageError> {
        let failed = |error: StoreError| StorageError(error.to_string());
        let mut import = self.states.import(self.place).map_err(failed)?;
        for message in chunks {
            let chunk = ViewChunk::from_message(&message);
            let chunk =
                chunk.ok_or_else(|| StorageError("a chunk of state is malformed".into()))?;
            import.write(chunk).map_err(failed)?;
        }
        import.finish().map_err(failed)
    }
}
