//! Keeps the hot state of copies in memory between their steps.
//!
//! A step reads through a `cache`. That has the `points` that earlier steps have looked up, the
//! `ranges` that they have scanned, and a `filter` that knows most keys which are not stored. A new
//! row, such as one of an append-only input of a join, is therefore written without a read.
//!
//! Every step is written to the store, so reads, forks, transfers and crashes never meet a
//! cache. The copies share one budget, and the one that has not stepped for longest loses its cache
//! first.

mod cache;
mod filter;
mod points;
mod ranges;

use std::collections::BTreeMap;

use parking_lot::Mutex;

use self::cache::Cache;

/// The caches of one node.
#[derive(Debug)]
pub(crate) struct Caches {
    bytes_max: usize,
    shelf: Mutex<Shelf>,
}

/// A copy's claim to a cache, which may have been evicted. The copy must forget it whenever
/// anything but a step changes its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// A cache that a step is using. It goes back when it is dropped.
pub(crate) struct Loan<'a> {
    pub cache: Cache,
    ticket: Ticket,
    caches: &'a Caches,
}

#[derive(Debug, Default)]
struct Shelf {
    /// The caches that no step is using, from the least recently used.
    idle: BTreeMap<Ticket, Cache>,
    idle_bytes: usize,
    loan_count: usize,
    ticket_count: u64,
}

impl Caches {
    /// Creates caches of `bytes_max` in all. With zero, there are none.
    pub fn new(bytes_max: usize) -> Caches {
        Caches { bytes_max, shelf: Mutex::default() }
    }

    /// Returns the cache of a ticket, or else an empty one, and renews the ticket.
    pub fn lend(&self, ticket: &mut Option<Ticket>, steps: usize) -> Option<Loan<'_>> {
        // The caches of all `steps` that can run at once must fit together.
        let share = self.bytes_max / steps;
        if share == 0 {
            return None;
        }
        let mut shelf = self.shelf.lock();
        let cache = ticket.and_then(|ticket| shelf.take(ticket));
        shelf.loan_count += 1;
        shelf.ticket_count += 1;
        let ticket = *ticket.insert(Ticket(shelf.ticket_count));

        // Make room for the cache to grow to its share. Free the others outside the lock.
        let mut evicted = Vec::new();
        while self.bytes_max < shelf.idle_bytes + shelf.loan_count * share {
            let Some(oldest) = shelf.idle.keys().next().copied() else { break };
            evicted.extend(shelf.take(oldest));
        }
        drop(shelf);
        drop(evicted);
        Some(Loan { cache: cache.unwrap_or_else(|| Cache::new(share)), ticket, caches: self })
    }
}

impl Shelf {
    fn take(&mut self, ticket: Ticket) -> Option<Cache> {
        let cache = self.idle.remove(&ticket)?;
        self.idle_bytes -= cache.bytes();
        Some(cache)
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        let cache = std::mem::take(&mut self.cache);
        let mut shelf = self.caches.shelf.lock();
        shelf.loan_count -= 1;
        shelf.idle_bytes += cache.bytes();
        shelf.idle.insert(self.ticket, cache);
    }
}
