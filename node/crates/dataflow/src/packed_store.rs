//! Lays [packs](Packs) between the entries that a dataflow sees and those that are stored.

use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_views::dataflow::{Packs, Scan, StorageError, Stored, Visit, Writes};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::store::StateStore;

/// A store whose entries may be packed. Nothing else may write to that while this is in use.
#[derive(Debug)]
pub struct PackedStore {
    base: Arc<dyn StateStore>,
    /// The spaces with packs, once they have been read. A space is added before its first pack.
    packs: Mutex<Option<Arc<Packs>>>,
}

impl PackedStore {
    /// Wraps a store, and reads nothing yet.
    #[must_use]
    pub fn new(base: Arc<dyn StateStore>) -> PackedStore {
        PackedStore { base, packs: Mutex::default() }
    }

    fn packs(&self) -> Result<Arc<Packs>, StorageError> {
        let mut known = self.packs.lock();
        let packs = match &*known {
            Some(packs) => Arc::clone(packs),
            None => Arc::new(Packs::of(&*self.base)?),
        };
        Ok(Arc::clone(known.get_or_insert(packs)))
    }
}

impl Stored for PackedStore {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        self.packs()?.get(&*self.base, keys)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.packs()?.scan(&*self.base, start, end, visit)
    }

    fn scan_back(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.packs()?.scan_back(&*self.base, start, end, visit)
    }

    fn cursor<'a>(&'a self, end: Option<&[u8]>) -> Box<Scan<'a>> {
        match self.packs() {
            Ok(packs) => packs.cursor(&*self.base, end),
            Err(error) => Box::new(move |_, _, _| Err(error.clone())),
        }
    }
}

impl StateStore for PackedStore {
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError> {
        self.base.progress()
    }

    fn snapshot(&self) -> Arc<dyn StateStore> {
        // While the lock is held, no write can add a space. Without it, the snapshot finds its own.
        let packs = self.packs.try_lock();
        let base = self.base.snapshot();
        Arc::new(PackedStore { base, packs: Mutex::new(packs.and_then(|it| (*it).clone())) })
    }

    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError> {
        let Some((writes, packs)) = self.packs()?.translate(&*self.base, writes)? else {
            return self.base.write(writes, progress);
        };
        *self.packs.lock() = Some(Arc::new(packs));
        self.base.write(&writes, progress)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.base.flush()
    }

    fn flush_early(&self) -> Result<(), StorageError> {
        self.base.flush_early()
    }

    fn clear(&self) -> Result<(), StorageError> {
        let outcome = self.base.clear();
        *self.packs.lock() = None;
        outcome
    }

    fn is_damaged(&self) -> bool {
        self.base.is_damaged()
    }

    fn export(&self, send: &mut dyn FnMut(Vec<u8>) -> ControlFlow<()>) -> Result<(), StorageError> {
        self.base.export(send)
    }

    fn import(&self, chunks: &mut dyn Iterator<Item = Bytes>) -> Result<(), StorageError> {
        let outcome = self.base.import(chunks);
        *self.packs.lock() = None;
        outcome
    }
}
