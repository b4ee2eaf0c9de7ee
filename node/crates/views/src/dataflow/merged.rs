//! Reads the state of several shards as that of one copy.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::output::OUTPUT_NODE;
use super::state::{Copies, StorageError, Stored, Visit};

/// The size of the first and of the largest read from one store. Many scans end after a few
/// entries.
const READ_BYTES_MIN: usize = 256;
const READ_BYTES_MAX: usize = 64 << 10;

/// The entries of all shards. They must not change.
#[derive(Debug)]
pub struct Merged(pub Vec<Arc<dyn Stored>>);

/// Receives a key, and the value that each store has for it.
pub type VisitAll<'a> = dyn FnMut(&[u8], Vec<Option<Vec<u8>>>) -> ControlFlow<()> + 'a;

/// Consecutive entries of a store.
#[derive(Debug, Default)]
pub struct EntryPage {
    /// Their keys and values.
    pub entries: VecDeque<(Vec<u8>, Vec<u8>)>,
    /// The key of the entry after them, if there is one.
    pub next: Option<Vec<u8>>,
}

impl EntryPage {
    /// Reads about `bytes_max` of the entries in `[start, end)`.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn read(
        stored: &dyn Stored,
        start: &[u8],
        end: Option<&[u8]>,
        bytes_max: usize,
    ) -> Result<EntryPage, StorageError> {
        let mut page = EntryPage::default();
        let mut bytes = 0;
        stored.scan(start, end, &mut |key, value| {
            if bytes_max < bytes {
                page.next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            bytes += key.len() + value.len();
            page.entries.push_back((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })?;
        Ok(page)
    }
}

/// Visits the keys in `[start, end)` that any of some stores has, in order.
///
/// # Errors
/// Fails if a store cannot be read.
pub fn scan_together(
    stores: &[&dyn Stored],
    start: &[u8],
    end: Option<&[u8]>,
    visit: &mut VisitAll<'_>,
) -> Result<(), StorageError> {
    let unread = || EntryPage { entries: VecDeque::new(), next: Some(start.to_vec()) };
    let mut pages = Vec::from_iter(stores.iter().map(|_| (unread(), READ_BYTES_MIN)));
    loop {
        for ((page, bytes), store) in pages.iter_mut().zip(stores) {
            if page.entries.is_empty()
                && let Some(next) = page.next.take()
            {
                *page = EntryPage::read(*store, &next, end, *bytes)?;
                *bytes = (4 * *bytes).min(READ_BYTES_MAX);
            }
        }
        let firsts = pages.iter().filter_map(|(page, _)| page.entries.front());
        let Some(key) = firsts.map(|(key, _)| key).min().cloned() else { return Ok(()) };
        let values = pages
            .iter_mut()
            .map(|(page, _)| Some(page.entries.pop_front_if(|entry| entry.0 == key)?.1));
        if visit(&key, values.collect()).is_break() {
            return Ok(());
        }
    }
}

/// Returns the value of a key in the whole state. The counts of the result add up. Any other entry
/// that several shards have is the same in all.
fn whole_value(key: &[u8], mut values: impl Iterator<Item = Vec<u8>>) -> Option<Vec<u8>> {
    if !key.starts_with(&OUTPUT_NODE.to_be_bytes()) {
        return values.next();
    }
    Copies::of(values.map(|value| Copies::decode(&value).count).sum()).encode().map(Vec::from)
}

impl Stored for Merged {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        let mut each = self.0.iter().map(|shard| shard.get(keys)).collect::<Result<Vec<_>, _>>()?;
        let values = keys.iter().enumerate().map(|(index, key)| {
            whole_value(key, each.iter_mut().filter_map(|values| values[index].take()))
        });
        Ok(values.collect())
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        scan_together(&self.shards(), start, end, &mut |key, values| {
            let value = whole_value(key, values.into_iter().flatten());
            value.map_or(ControlFlow::Continue(()), |value| visit(key, &value))
        })
    }

    fn shards(&self) -> Vec<&dyn Stored> {
        self.0.iter().map(|shard| &**shard).collect()
    }
}
