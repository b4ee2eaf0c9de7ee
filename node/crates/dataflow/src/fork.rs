//! Forks, with which a statement keeps its place in a table without locking the table's copy.
//!
//! A fork shares the store of its copy, and keeps the entries in which it differs in memory: the
//! old values of those that the copy has changed since, and the writes of its own steps.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Weak};

use alluvium_views::dataflow::{StorageError, Stored, Visit, Writes};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::store::StateStore;

/// The memory that an entry takes beyond its key and value.
const ENTRY_OVERHEAD: usize = 96;

/// The value of each key, or `None` if the fork lacks it.
type Entries = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The forks of one copy.
#[derive(Debug, Default)]
pub struct Forks {
    open: Vec<Weak<Fork>>,
    /// Has a receiver in each fork.
    ended: watch::Sender<()>,
}

/// Keeps the writes of a copy from showing in a store. A scan that has begun may outlive it.
#[derive(Debug)]
pub struct Fork {
    store: Arc<ForkStore>,
    _open: watch::Receiver<()>,
}

#[derive(Debug)]
struct ForkStore {
    base: Arc<dyn StateStore>,
    overlay: Mutex<Overlay>,
}

#[derive(Debug, Default)]
struct Overlay {
    entries: Arc<Entries>,
    bytes: usize,
    progress: Option<Vec<u8>>,
}

impl Forks {
    /// Forks the store of the copy, which no step may be writing.
    pub fn add(&mut self, base: Arc<dyn StateStore>) -> Arc<Fork> {
        let store = Arc::new(ForkStore { base, overlay: Mutex::default() });
        let fork = Arc::new(Fork { store, _open: self.ended.subscribe() });
        self.open.retain(|fork| fork.strong_count() != 0);
        self.open.push(Arc::downgrade(&fork));
        fork
    }

    /// Returns the memory of all forks.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let forks = self.open.iter().filter_map(Weak::upgrade);
        forks.map(|fork| fork.store.overlay.lock().bytes).sum()
    }

    /// Waits until no fork is left.
    pub async fn ended(&self) {
        self.ended.closed().await;
    }

    /// Gives the forks the values that the copy is about to overwrite. Blocks.
    pub fn preserve(&self, writes: &Writes) -> Result<(), StorageError> {
        let forks = Vec::from_iter(self.open.iter().filter_map(Weak::upgrade));
        let Some(first) = forks.first() else { return Ok(()) };
        let keys = writes.puts.iter().map(|(key, _)| key).chain(&writes.deletes);
        let mut keys = Vec::from_iter(keys.map(Vec::as_slice));
        keys.sort_unstable();
        let values = first.store.base.get(&keys)?;
        for fork in &forks {
            let mut overlay = fork.store.overlay.lock();
            for (key, value) in keys.iter().zip(&values) {
                if !overlay.entries.contains_key(*key) {
                    overlay.set(key, value.as_deref());
                }
            }
        }
        Ok(())
    }
}

impl Fork {
    /// Returns the state of the fork.
    #[must_use]
    pub fn store(&self) -> Arc<dyn StateStore> {
        Arc::<ForkStore>::clone(&self.store)
    }
}

impl Overlay {
    fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.bytes += ENTRY_OVERHEAD + key.len() + value.map_or(0, <[u8]>::len);
        Arc::make_mut(&mut self.entries).insert(key.to_vec(), value.map(<[u8]>::to_vec));
    }
}

impl ForkStore {
    /// Returns the overlay. It undoes all writes that earlier reads of the base have seen.
    fn entries(&self) -> Arc<Entries> {
        Arc::clone(&self.overlay.lock().entries)
    }
}

impl Stored for ForkStore {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        let mut values = self.base.get(keys)?;
        let overlay = self.overlay.lock();
        for (key, value) in keys.iter().zip(&mut values) {
            if let Some(own) = overlay.entries.get(*key) {
                value.clone_from(own);
            }
        }
        Ok(values)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        // The overlay is taken at the first visit, from which on the base does not change.
        let taken = OnceCell::<Arc<Entries>>::new();
        let take = || {
            let entries = taken.get_or_init(|| self.entries());
            let range = entries.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
            range.take_while(move |(key, _)| end.is_none_or(|end| key.as_slice() < end)).peekable()
        };
        let mut pending = None;

        // Merge it into the entries of the base.
        let mut merge = |key: &[u8], value: &[u8]| {
            let own = pending.get_or_insert_with(take);
            while let Some((own_key, own_value)) = own.next_if(|(it, _)| it.as_slice() <= key) {
                if let Some(own_value) = own_value {
                    visit(own_key, own_value)?;
                }
                if own_key == key {
                    return ControlFlow::Continue(());
                }
            }
            visit(key, value)
        };
        let mut flow = ControlFlow::Continue(());
        self.base.scan(start, end, &mut |key, value| {
            flow = merge(key, value);
            flow
        })?;

        // Visit what follows the last of those.
        if flow.is_continue() {
            for (key, value) in pending.unwrap_or_else(take) {
                if value.as_ref().is_some_and(|value| visit(key, value).is_break()) {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl StateStore for ForkStore {
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError> {
        Ok(self.overlay.lock().progress.clone())
    }

    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError> {
        let mut overlay = self.overlay.lock();
        for key in &writes.deletes {
            overlay.set(key, None);
        }
        for (key, value) in &writes.puts {
            overlay.set(key, Some(value));
        }
        overlay.progress = Some(progress.to_vec());
        Ok(())
    }

    /// Fails, because a fork would have to build all of its table in memory.
    fn clear(&self) -> Result<(), StorageError> {
        Err(StorageError("the table was compacted while the statement waited; try again".into()))
    }

    fn is_damaged(&self) -> bool {
        self.base.is_damaged()
    }
}
