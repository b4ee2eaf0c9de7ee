//! The entries of another node's snapshot, from which an index computes totals, pages and ranks.
//!
//! Those visit a few entries many times, so the entries are fetched in pages and cached.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use alluvium_views::dataflow::{Merged, StorageError, Stored, Visit};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::remote::RemoteRows;
use crate::snapshot_request::Page;

/// The size at which the caches of all parts are emptied.
const CACHE_BYTES_MAX: usize = 4 << 20;

/// Its calls block, so they must not run on a thread of the runtime.
#[derive(Debug)]
pub(crate) struct RemoteEntries {
    rows: Arc<RemoteRows>,
    part: usize,
    runtime: Handle,
    cache: Mutex<Cache>,
}

#[derive(Debug, Default)]
struct Cache {
    /// The pages by the keys from which they were read.
    pages: BTreeMap<Vec<u8>, Arc<Page>>,
    bytes: usize,
}

impl RemoteEntries {
    /// Returns the entries of each part.
    pub fn of_each(rows: &Arc<RemoteRows>) -> Vec<Arc<dyn Stored>> {
        let of = |part| RemoteEntries {
            rows: Arc::clone(rows),
            part,
            runtime: Handle::current(),
            cache: Mutex::default(),
        };
        (0..rows.parts.len()).map(|part| Arc::new(of(part)) as _).collect()
    }

    /// Returns the entries of all parts together.
    pub fn of_all(rows: &Arc<RemoteRows>) -> Arc<dyn Stored> {
        let mut each = RemoteEntries::of_each(rows);
        if each.len() == 1 { each.swap_remove(0) } else { Arc::new(Merged(each)) }
    }

    /// Returns a page whose range includes a key.
    fn page(&self, key: &[u8]) -> Result<Arc<Page>, StorageError> {
        let mut cache = self.cache.lock();
        let before =
            cache.pages.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        if let Some((_, page)) = before
            && page.next.as_deref().is_none_or(|next| key < next)
        {
            return Ok(Arc::clone(page));
        }
        let page = self.runtime.block_on(self.rows.page(self.part, key));
        let page = Arc::new(page.map_err(|error| StorageError(error.to_string()))?);
        if CACHE_BYTES_MAX / self.rows.parts.len() < cache.bytes {
            *cache = Cache::default();
        }
        cache.bytes +=
            page.entries.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        cache.pages.insert(key.to_vec(), Arc::clone(&page));
        Ok(page)
    }
}

impl Stored for RemoteEntries {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        let mut values = vec![None; keys.len()];
        for (key, found) in keys.iter().zip(&mut values) {
            self.scan(key, Some(&[key, &[0][..]].concat()), &mut |_, value| {
                *found = Some(value.to_vec());
                ControlFlow::Break(())
            })?;
        }
        Ok(values)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let is_within = |key: &Vec<u8>| end.is_none_or(|end| key.as_slice() < end);
        let mut next = Some(start.to_vec());
        while let Some(start) = next.take().filter(is_within) {
            let page = self.page(&start)?;
            let first = page.entries.partition_point(|(key, _)| *key < start);
            let mut entries = page.entries[first..].iter().take_while(|(key, _)| is_within(key));
            if entries.try_for_each(|(key, value)| visit(key, value)).is_continue() {
                next.clone_from(&page.next);
            }
        }
        Ok(())
    }
}
