//! Stores of dataflows that are read from RocksDB, as on a node.
//!
//! Each is mirrored by a [`MemStore`], through which a test inspects the state and injects crashes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_dataflow::copies::{Dataflows, StateStore, StateStores};
use alluvium_query::testing::{MemStore, MemStores};
use alluvium_service::view::dataflow_store::{DataflowStores, place_of};
use alluvium_store::{Store, StoreOptions};
use alluvium_views::dataflow::{Scan, StorageError, Stored, Visit, Writes};
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::dataflow_time::ManualClock;

/// A budget that the steps of a few rows exceed.
pub const SMALL_MEMORY: usize = 40_000;

/// A database in a temporary directory. It must outlive its dataflows.
pub struct Disk {
    store: Arc<Store>,
    /// Held while a store and its mirror may differ.
    writing: Arc<Mutex<()>>,
    _dir: TempDir,
}

impl Disk {
    pub fn open() -> Disk {
        let dir = TempDir::new().unwrap();
        let options = StoreOptions::new(Arc::new(ManualClock::default()));
        let store = Arc::new(Store::open(dir.path(), options).unwrap());
        Disk { store, writing: Arc::default(), _dir: dir }
    }

    /// Returns the number of entries that the database has for a view.
    pub fn entry_count(&self, view: ViewId) -> usize {
        let mut count = 0;
        let scanned = self.store.views().scan(place_of(view, 0, false), &[], None, &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        });
        scanned.map(|()| count).unwrap()
    }

    /// Returns the dataflows of a node that has just started on this database.
    pub fn dataflows(&self, mirrors: Arc<MemStores>, memory_bytes: usize) -> Dataflows {
        let disk = DataflowStores(Arc::clone(&self.store));
        let writing = Arc::clone(&self.writing);
        let stores = DiskStores { disk, mirrors, writing, open: Mutex::default() };
        Dataflows::new(Arc::new(stores), memory_bytes)
    }
}

/// The stores between two restarts.
#[derive(Debug)]
struct DiskStores {
    disk: DataflowStores,
    mirrors: Arc<MemStores>,
    writing: Arc<Mutex<()>>,
    open: Mutex<BTreeMap<(ViewId, u32, bool), Arc<DiskStore>>>,
}

#[derive(Debug)]
struct DiskStore {
    disk: Arc<dyn StateStore>,
    mirror: Arc<MemStore>,
    writing: Arc<Mutex<()>>,
}

impl StateStores for DiskStores {
    fn open(&self, view: ViewId, shard: u32, scratch: bool) -> Arc<dyn StateStore> {
        let create = || {
            let disk = self.disk.open(view, shard, scratch);
            let mirror = self.mirrors.get_until_restart(view, shard, scratch);
            let store = DiskStore { disk, mirror, writing: Arc::clone(&self.writing) };
            store.follow_mirror();
            Arc::new(store)
        };
        let mut open = self.open.lock();
        Arc::<DiskStore>::clone(open.entry((view, shard, scratch)).or_insert_with(create))
    }
}

impl DiskStore {
    /// Undoes the writes that the mirror has lost in a crash.
    fn follow_mirror(&self) {
        let _writing = self.writing.lock();
        let contents = self.mirror.contents().clone();
        if self.disk.progress().unwrap() == contents.progress {
            return;
        }
        let Some(progress) = &contents.progress else { return self.disk.clear().unwrap() };
        let puts = (*contents.entries).clone().into_iter().collect();
        let mut writes = Writes { puts, ..Writes::default() };
        let scanned = self.disk.scan(&[], None, &mut |key, _| {
            if !contents.entries.contains_key(key) {
                writes.deletes.push(key);
            }
            ControlFlow::Continue(())
        });
        scanned.unwrap();
        self.disk.write(&writes, progress).unwrap();
    }
}

impl Stored for DiskStore {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        self.disk.get(keys)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.disk.scan(start, end, visit)
    }

    fn scan_back(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.disk.scan_back(start, end, visit)
    }

    fn cursor<'a>(&'a self, end: Option<&[u8]>) -> Box<Scan<'a>> {
        self.disk.cursor(end)
    }
}

impl StateStore for DiskStore {
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError> {
        self.disk.progress()
    }

    fn snapshot(&self) -> Arc<dyn StateStore> {
        self.disk.snapshot()
    }

    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError> {
        let _writing = self.writing.lock();
        self.mirror.write(writes, progress)?;
        self.disk.write(writes, progress)
    }

    fn clear(&self) -> Result<(), StorageError> {
        let _writing = self.writing.lock();
        self.mirror.clear()?;
        self.disk.clear()
    }

    fn is_damaged(&self) -> bool {
        self.disk.is_damaged()
    }
}
