//! A fork is a snapshot of a store that can be written. Its writes stay in memory.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use alluvium_core::merging::merge;
use alluvium_views::dataflow::{StorageError, Stored, Visit, Writes};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::store::StateStore;

/// The memory that an entry takes beyond its key and value.
const ENTRY_OVERHEAD: usize = 96;

/// The value of each key, or `None` if the fork has deleted it.
type Entries = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A snapshot and the writes since.
#[derive(Debug)]
pub struct Fork {
    base: Arc<dyn StateStore>,
    overlay: Mutex<Overlay>,
    budget: Arc<Semaphore>,
}

#[derive(Clone, Debug, Default)]
struct Overlay {
    entries: Arc<Entries>,
    progress: Option<Vec<u8>>,
    memory: Vec<Arc<OwnedSemaphorePermit>>,
}

impl Fork {
    /// Forks a snapshot. Its writes take a permit of `budget` for each byte, or else fail.
    #[must_use]
    pub fn new(base: Arc<dyn StateStore>, budget: Arc<Semaphore>) -> Fork {
        Fork { base, overlay: Mutex::default(), budget }
    }

    /// Merges the overlay into a scan of the base. Each key compares to the next as `direction`.
    fn merge(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        direction: Ordering,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        if end.is_some_and(|end| end <= start) {
            return Ok(());
        }
        let entries = Arc::clone(&self.overlay.lock().entries);
        let bounds = (Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded));
        let mut range = entries.range::<[u8], _>(bounds);
        let next = || if direction.is_lt() { range.next() } else { range.next_back() };
        let own = std::iter::from_fn(next).map(|(key, value)| (&key[..], value.as_deref()));
        let scan = |visit: &mut Visit<'_>| match direction {
            Ordering::Less => self.base.scan(start, end, visit),
            Ordering::Equal | Ordering::Greater => self.base.scan_back(start, end, visit),
        };
        merge(own, direction, scan, visit)
    }
}

impl Stored for Fork {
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
        self.merge(start, end, Ordering::Less, visit)
    }

    fn scan_back(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.merge(start, end, Ordering::Greater, visit)
    }
}

impl StateStore for Fork {
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError> {
        let own = self.overlay.lock().progress.clone();
        if own.is_some() { Ok(own) } else { self.base.progress() }
    }

    fn snapshot(&self) -> Arc<dyn StateStore> {
        let overlay = Mutex::new(self.overlay.lock().clone());
        Arc::new(Fork { base: Arc::clone(&self.base), overlay, budget: Arc::clone(&self.budget) })
    }

    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError> {
        let puts = writes.puts.iter().map(|(key, value)| key.len() + value.len());
        let sizes = puts.chain(writes.deletes.iter().map(<[u8]>::len));
        let bytes: usize = sizes.map(|size| size + ENTRY_OVERHEAD).sum();
        let memory = Arc::clone(&self.budget)
            .try_acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
        let memory = memory.map_err(|_| StorageError("forks have used up their memory".into()))?;

        let mut overlay = self.overlay.lock();
        let entries = Arc::make_mut(&mut overlay.entries);
        entries.extend(writes.deletes.iter().map(|key| (key.to_vec(), None)));
        entries.extend(writes.puts.iter().map(|(key, value)| (key.to_vec(), Some(value.to_vec()))));
        overlay.progress = Some(progress.to_vec());
        overlay.memory.push(Arc::new(memory));
        Ok(())
    }

    fn clear(&self) -> Result<(), StorageError> {
        Err(StorageError("a fork cannot be built again".into()))
    }

    fn is_damaged(&self) -> bool {
        self.base.is_damaged()
    }
}
