//! The state of all shards as one store that can be written. The writes stay on this node's disk.
//!
//! ```text
//! patch: 1 u8 | value,    or: 0 u8, for an entry that is removed
//! ```

use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_views::dataflow::{StorageError, Stored, Visit, Writes, scan_together};

use crate::store::StateStore;

/// State that does not change, and the patches to it.
#[derive(Debug)]
pub(super) struct Overlay {
    pub base: Arc<dyn Stored>,
    pub patches: Arc<dyn StateStore>,
}

/// Returns the value that a patch gives its entry.
pub(super) fn patched(patch: &[u8]) -> Option<&[u8]> {
    patch.strip_prefix(&[1])
}

impl Stored for Overlay {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        let both = self.patches.get(keys)?.into_iter().zip(self.base.get(keys)?);
        let values = both
            .map(|(patch, base)| patch.map_or(base, |patch| patched(&patch).map(<[u8]>::to_vec)));
        Ok(values.collect())
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        scan_together(&[&*self.patches, &*self.base], start, end, &mut |key, values| {
            let value = values[0].as_deref().map_or(values[1].as_deref(), patched);
            value.map_or(ControlFlow::Continue(()), |value| visit(key, value))
        })
    }
}

impl StateStore for Overlay {
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError> {
        self.patches.progress()
    }

    fn snapshot(&self) -> Arc<dyn StateStore> {
        Arc::new(Overlay { base: Arc::clone(&self.base), patches: self.patches.snapshot() })
    }

    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError> {
        let removed = writes.deletes.iter().map(|key| (key.clone(), vec![0]));
        let changed =
            writes.puts.iter().map(|(key, value)| (key.clone(), [&[1], &value[..]].concat()));
        self.patches.write(
            &Writes { puts: removed.chain(changed).collect(), deletes: Vec::new() },
            progress,
        )
    }

    fn clear(&self) -> Result<(), StorageError> {
        Err(StorageError("the state of other shards cannot be discarded".into()))
    }

    fn is_damaged(&self) -> bool {
        self.patches.is_damaged()
    }
}
