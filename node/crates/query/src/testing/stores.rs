//! In-memory storage for dataflows.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_core::ids::ViewId;
use alluvium_dataflow::copies::{StateStore, StateStores};
use alluvium_views::dataflow::{StorageError, Stored, Visit, Writes};
use parking_lot::{Mutex, MutexGuard};

/// The stores of all copies, which outlive a simulated restart.
#[derive(Debug, Default)]
pub struct MemStores {
    stores: Mutex<BTreeMap<(ViewId, u32, bool), Arc<MemStore>>>,
    /// Set when the present process ends.
    has_ended: Mutex<Arc<AtomicBool>>,
}

/// The state of one copy.
#[derive(Debug, Default)]
pub struct MemStore {
    /// Shared with the snapshots of the store, whose reads count too.
    contents: Arc<Mutex<Contents>>,
    /// What a snapshot shows.
    frozen: Option<Contents>,
    /// Set when the process that has opened the store ends.
    has_ended: Arc<AtomicBool>,
}

/// Everything that a [`MemStore`] holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// The state of the operators and the result.
    pub entries: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
    /// The encoded progress.
    pub progress: Option<Vec<u8>>,
    /// True if reads fail as they do on corrupt data.
    pub is_damaged: bool,
    /// The number of entries that scans have visited.
    pub visited: u64,
    /// The number of keys that were looked up, and of forward scans.
    pub reads: u64,
    /// The number of writes after which all others fail, as if the node had crashed.
    pub writes_left: Option<u64>,
}

impl MemStores {
    /// Returns the store of a view's copy, or that of its audits.
    pub fn get(&self, view: ViewId, shard: u32, scratch: bool) -> Arc<MemStore> {
        let mut stores = self.stores.lock();
        Arc::clone(stores.entry((view, shard, scratch)).or_default())
    }

    /// Like [`MemStores::get`], but the result takes no writes after the next restart.
    pub fn get_until_restart(&self, view: ViewId, shard: u32, scratch: bool) -> Arc<MemStore> {
        let contents = Arc::clone(&self.get(view, shard, scratch).contents);
        Arc::new(MemStore { contents, frozen: None, has_ended: Arc::clone(&self.has_ended.lock()) })
    }

    /// Makes all stores that the present process has opened refuse further writes.
    pub(super) fn fence(&self) {
        std::mem::take(&mut *self.has_ended.lock()).store(true, Ordering::SeqCst);
    }
}

impl StateStores for MemStores {
    fn open(&self, view: ViewId, shard: u32, scratch: bool) -> Arc<dyn StateStore> {
        self.get_until_restart(view, shard, scratch)
    }
}

impl MemStore {
    /// Locks the contents, so that a test can inspect or replace them.
    pub fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock()
    }

    fn writable(&self) -> Result<MutexGuard<'_, Contents>, StorageError> {
        let contents = self.contents();
        if self.has_ended.load(Ordering::SeqCst) {
            return Err(StorageError("the node has restarted".into()));
        }
        Ok(contents)
    }

    fn entries(&self) -> Arc<BTreeMap<Vec<u8>, Vec<u8>>> {
        Arc::clone(&self.frozen.as_ref().unwrap_or(&self.contents()).entries)
    }
}

impl Stored for MemStore {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        self.contents().reads += keys.len() as u64;
        let entries = self.entries();
        Ok(keys.iter().map(|key| entries.get(*key).cloned()).collect())
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.contents().reads += 1;
        let entries = self.entries();
        let range = entries.range(start.to_vec()..);
        let mut range = range.take_while(|(key, _)| end.is_none_or(|end| key.as_slice() < end));
        let _ended_early = range.try_for_each(|(key, value)| {
            self.contents().visited += 1;
            visit(key, value)
        });
        Ok(())
    }

    fn scan_back(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let entries = self.entries();
        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        let range = entries.range::<[u8], _>((Bound::Unbounded, end)).rev();
        let mut range = range.take_while(|(key, _)| start <= key.as_slice());
        let _ended_early = range.try_for_each(|(key, value)| {
            self.contents().visited += 1;
            visit(key, value)
        });
        Ok(())
    }
}

impl StateStore for MemStore {
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError> {
        Ok(self.frozen.as_ref().unwrap_or(&self.contents()).progress.clone())
    }

    fn snapshot(&self) -> Arc<dyn StateStore> {
        let frozen = Some(self.frozen.as_ref().unwrap_or(&self.contents()).clone());
        Arc::new(MemStore { contents: Arc::clone(&self.contents), frozen, ..MemStore::default() })
    }

    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError> {
        let mut contents = self.writable()?;
        if let Some(left) = &mut contents.writes_left {
            *left =
                left.checked_sub(1).ok_or_else(|| StorageError("the node has crashed".into()))?;
        }
        let entries = Arc::make_mut(&mut contents.entries);
        writes.deletes.iter().for_each(|key| drop(entries.remove(key)));
        for (key, _) in writes.added.iter().map(|index| writes.puts.at(*index)) {
            assert!(!entries.contains_key(key), "the added key {key:?} is stored already");
        }
        entries.extend(writes.puts.iter().map(|(key, value)| (key.to_vec(), value.to_vec())));
        contents.progress = Some(progress.to_vec());
        Ok(())
    }

    fn clear(&self) -> Result<(), StorageError> {
        *self.writable()? = Contents::default();
        Ok(())
    }

    fn is_damaged(&self) -> bool {
        self.contents().is_damaged
    }
}
