//! The state of all shards as one store that can be written. The writes stay on this node's disk.
//!
//! ```text
//! patch: 1 u8 | value,    or: 0 u8, for an entry of the base that is removed
//! ```

use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_views::dataflow::{EntryPage, StorageError, Stored, Visit, Writes, scan_together};

use crate::store::StateStore;

/// The most that a backward scan holds at once.
const BACKWARD_PAGE_BYTES: usize = 1 << 10;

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

    /// Shards are only read forward, so this halves the range until its last part is one page.
    fn scan_back(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let mut starts = vec![start.to_vec()];
        let mut end = end.map(<[u8]>::to_vec);
        while let Some(start) = starts.pop() {
            let page = EntryPage::read(self, &start, end.as_deref(), BACKWARD_PAGE_BYTES)?;
            if let Some(next) = page.next {
                let middle = end.as_ref().map(|end| middle(&next, end)).filter(|it| next < *it);
                starts.extend([start, next].into_iter().chain(middle));
            } else if page.entries.iter().rev().any(|(key, value)| visit(key, value).is_break()) {
                break;
            } else {
                end = Some(start);
            }
        }
        Ok(())
    }
}

/// Returns the mean of two ascending keys, by the first bytes in which they differ. It is not
/// after `high`.
fn middle(low: &[u8], high: &[u8]) -> Vec<u8> {
    let shared = low.iter().zip(high).take_while(|(low, high)| low == high).count();
    let number = |key: &[u8]| {
        u64::from_be_bytes(std::array::from_fn(|at| key.get(shared + at).copied().unwrap_or(0)))
    };
    let mean = number(low).midpoint(number(high));
    [&low[..shared], &mean.to_be_bytes()].concat().min(high.to_vec())
}

impl StateStore for Overlay {
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError> {
        self.patches.progress()
    }

    fn snapshot(&self) -> Arc<dyn StateStore> {
        Arc::new(Overlay { base: Arc::clone(&self.base), patches: self.patches.snapshot() })
    }

    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError> {
        // An entry that has come and gone leaves no patch. Deferred work belongs to no shard.
        let mut patches = Writes::default();
        let keys = Vec::from_iter(writes.deletes.iter());
        let mut rewritten = Vec::new();
        for (key, patch) in keys.iter().zip(self.patches.get(&keys)?) {
            match patch {
                Some(_) => rewritten.push(*key),
                None => patches.puts.push(key, &[0]),
            }
        }
        for (key, base) in rewritten.iter().zip(self.base.get(&rewritten)?) {
            match base {
                Some(_) => patches.puts.push(key, &[0]),
                None => patches.deletes.push(key),
            }
        }
        for (key, value) in writes.puts.iter() {
            patches.puts.push_joined(&[key], &[&[1], value]);
        }
        self.patches.write(&patches, progress)
    }

    fn clear(&self) -> Result<(), StorageError> {
        Err(StorageError("the state of other shards cannot be discarded".into()))
    }

    fn is_damaged(&self) -> bool {
        self.patches.is_damaged()
    }
}
