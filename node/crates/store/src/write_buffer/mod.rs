//! Keeps the writes of dataflows in memory over many steps, and *drains* them into the database.
//!
//! An insertion into a memtable misses the processor's cache many times. The buffer spares most of
//! them: it keeps only the last change of a key, forgets a key that was added and removed again,
//! and inserts the rest in order. Reads lay the [`Overlay`] of their view partition over the
//! database.
//!
//! A drain writes all view partitions in one batch, and precedes every flush. A crash therefore
//! still preserves a prefix of the buffered writes, in their order across all views.

mod runs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_core::merging::Change;
use parking_lot::Mutex;
use rocksdb::WriteBatch;

use crate::error::StoreError;
use crate::keys::{self, view_group, view_row};
use crate::view_partition::ViewPartitionId;

pub(crate) use self::runs::{Overlay, Run};

/// The newest runs are merged once the one before them is at most this many times their size.
const GROWTH: usize = 2;

/// The writes that the state database lacks.
#[derive(Default)]
pub(crate) struct WriteBuffer {
    contents: Mutex<Contents>,
    /// Held during a drain.
    draining: Mutex<()>,
    /// True from when a writer is told to drain until the next drain has ended.
    is_due: AtomicBool,
}

#[derive(Default)]
struct Contents {
    places: BTreeMap<ViewPartitionId, Place>,
    bytes: usize,
}

#[derive(Default)]
struct Place {
    overlay: Arc<Overlay>,
    /// The number of leading runs that a drain is writing. They are not merged with later ones.
    frozen: usize,
}

impl Contents {
    /// Replaces the overlay of a view partition with a changed copy.
    fn change(&mut self, id: ViewPartitionId, change: impl FnOnce(&mut Overlay)) {
        let before = self.places.get(&id).map_or(0, |place| place.overlay.memory_bytes());
        let place = self.places.entry(id).or_default();
        let mut overlay = Overlay::clone(&place.overlay);
        change(&mut overlay);
        self.bytes = self.bytes - before + overlay.memory_bytes();
        place.overlay = Arc::new(overlay);
    }

    /// Returns the runs of a view partition that no drain is writing.
    fn unfrozen(&self, id: ViewPartitionId) -> &[Arc<Run>] {
        self.places.get(&id).map_or(&[], |place| &place.overlay.runs[place.frozen..])
    }
}

impl WriteBuffer {
    pub(crate) fn overlay(&self, id: ViewPartitionId) -> Option<Arc<Overlay>> {
        self.contents.lock().places.get(&id).map(|place| Arc::clone(&place.overlay))
    }

    pub(crate) fn places(&self) -> Vec<ViewPartitionId> {
        self.contents.lock().places.keys().copied().collect()
    }

    /// Returns true for the first caller since the last drain, which must bring about the next.
    pub(crate) fn claim_drain(&self) -> bool {
        !self.is_due.swap(true, Ordering::Relaxed)
    }

    /// Adds a write, and returns the size of the buffer.
    pub(crate) fn add(&self, id: ViewPartitionId, run: Run, row: &[u8]) -> usize {
        let (run, row) = ((!run.is_empty()).then(|| Arc::new(run)), Arc::from(row));
        let mut contents = self.contents.lock();
        contents.change(id, |overlay| {
            overlay.runs.extend(run);
            overlay.row = row;
        });
        let inputs = mergeable(contents.unfrozen(id)).to_vec();
        if inputs.len() < 2 {
            return contents.bytes;
        }
        // Merge without the lock. The result is useless if a drain has taken the inputs meanwhile.
        drop(contents);
        let merged = Arc::new(Run::merged(&inputs));
        let mut contents = self.contents.lock();
        if contents.unfrozen(id).iter().any(|run| Arc::ptr_eq(run, &inputs[0])) {
            contents.change(id, |overlay| {
                overlay.runs.truncate(overlay.runs.len() - inputs.len());
                overlay.runs.push(merged);
            });
        }
        contents.bytes
    }

    /// Passes all writes so far to `write`, and forgets them if that succeeds. Writers go on.
    pub(crate) fn drain(
        &self,
        write: impl FnOnce(WriteBatch) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let _draining = self.draining.lock();
        let mut contents = self.contents.lock();
        let mut batch = WriteBatch::with_capacity_bytes(contents.bytes + contents.bytes / 2);
        let taken = Vec::from_iter(contents.places.iter_mut().map(|(id, place)| {
            place.frozen = place.overlay.runs.len();
            (*id, Arc::clone(&place.overlay))
        }));
        drop(contents);

        for (id, overlay) in &taken {
            add_groups(*id, overlay.net_changes(), &mut batch);
            batch.put(view_row::key(*id), view_row::encode(&overlay.row));
        }
        let outcome = if taken.is_empty() { Ok(()) } else { write(batch) };

        let mut contents = self.contents.lock();
        for (id, written) in &taken {
            let Some(place) = contents.places.get_mut(id) else { continue };
            let frozen = std::mem::take(&mut place.frozen);
            if outcome.is_ok() && Arc::ptr_eq(&place.overlay, written) {
                contents.places.remove(id);
                contents.bytes -= written.memory_bytes();
            } else if outcome.is_ok() {
                contents.change(*id, |overlay| drop(overlay.runs.drain(..frozen)));
            }
        }
        self.is_due.store(false, Ordering::Relaxed);
        outcome
    }
}

/// Returns the trailing runs that should become one, so that their sizes keep falling steeply.
fn mergeable(runs: &[Arc<Run>]) -> &[Arc<Run>] {
    let mut later_bytes = 0;
    let trailing = runs.iter().rev().take_while(|run| {
        let is_taken = later_bytes == 0 || run.memory_bytes() <= GROWTH * later_bytes;
        later_bytes += run.memory_bytes();
        is_taken
    });
    &runs[runs.len() - trailing.count()..]
}

/// Adds sorted changes of groups to a batch.
pub(crate) fn add_groups<'a>(
    id: ViewPartitionId,
    changes: impl Iterator<Item = Change<'a>>,
    batch: &mut WriteBatch,
) {
    let mut key = view_group::key(id, &[]);
    let mut value = Vec::new();
    for (group, state) in changes {
        key.truncate(keys::VIEW_KEY_BYTES);
        key.extend_from_slice(group);
        let Some(state) = state else {
            batch.delete(&key);
            continue;
        };
        view_group::encode(&key, state, &mut value);
        batch.put(&key, &value);
    }
}
