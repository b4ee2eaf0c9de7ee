//! Tracks the open snapshots of the state database.
//!
//! Two operations depend on them. Dropping whole files would take rows from a snapshot, and a
//! compaction keeps every value that a snapshot can read, even one that must be erased.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::view_partition::ViewPartitionId;

/// The time for which an erasure waits for snapshots. Most statements end within it.
const ERASURE_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct OpenSnapshots {
    state: Mutex<Registry>,
    closed: Condvar,
}

#[derive(Debug, Default)]
struct Registry {
    /// The number of the next snapshot.
    next: u64,
    open: BTreeMap<u64, ViewPartitionId>,
    /// Key ranges to erase again, once the snapshots before a number are closed.
    postponed: BTreeMap<u64, Vec<Range<Vec<u8>>>>,
}

impl Registry {
    fn oldest(&self) -> u64 {
        self.open.first_key_value().map_or(self.next, |(number, _)| *number)
    }
}

impl OpenSnapshots {
    /// Returns the number of a snapshot that is about to be taken.
    pub fn open(&self, id: ViewPartitionId) -> u64 {
        let mut state = self.state.lock();
        let number = state.next;
        state.next += 1;
        state.open.insert(number, id);
        number
    }

    pub fn close(&self, number: u64) {
        self.state.lock().open.remove(&number);
        self.closed.notify_all();
    }

    /// Returns true if a snapshot reads one of some view partitions.
    pub fn any(&self, is_wanted: impl Fn(ViewPartitionId) -> bool) -> bool {
        self.state.lock().open.values().copied().any(is_wanted)
    }

    /// Waits for the snapshots that are open now. If some remain, the ranges are postponed.
    pub fn await_or_postpone(&self, ranges: &[Range<Vec<u8>>]) {
        let mut state = self.state.lock();
        let end = state.next;
        self.closed.wait_while_for(&mut state, |state| state.oldest() < end, ERASURE_WAIT_MAX);
        if state.oldest() < end {
            state.postponed.entry(end).or_default().extend_from_slice(ranges);
        }
    }

    /// Passes the postponed ranges that are due to `erase`. They stay due if that fails.
    pub fn erase_due<E>(
        &self,
        erase: impl FnOnce(&[Range<Vec<u8>>]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut state = self.state.lock();
        let oldest = state.oldest();
        let due = state.postponed.extract_if(..=oldest, |_, _| true);
        let mut ranges = Vec::from_iter(due.flat_map(|(_, ranges)| ranges));
        drop(state);
        if ranges.is_empty() {
            return Ok(());
        }
        ranges.sort_by(|one, other| (&one.start, &one.end).cmp(&(&other.start, &other.end)));
        ranges.dedup();
        erase(&ranges)
            .inspect_err(|_| self.state.lock().postponed.entry(0).or_default().extend(ranges))
    }
}
