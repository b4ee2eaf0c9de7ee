//! Stores a step of a backlog on another core, while the next step runs.
//!
//! Reads lay the pending write over the store, which is right whether or not that has it yet. All
//! other calls first wait for it, so the store gets the writes in order.
//!
//! If the write fails, the next one reports that and has no effect. The copy is then opened again,
//! as after a crash. Nobody has seen the lost step, because a copy waits for its write before it
//! can be read, and writes at once while it has subscribers.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};

use alluvium_core::merging::{Change, merge};
use alluvium_views::dataflow::{Scan, StorageError, Stored, Visit, Writes};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::permits::StepPermit;
use crate::store::StateStore;

/// A store, and the write that it may still lack.
#[derive(Debug)]
pub struct WriteBehind {
    base: Arc<dyn StateStore>,
    pending: Mutex<Option<Arc<PendingWrite>>>,
}

#[derive(Debug)]
struct PendingWrite {
    writes: Arc<Writes>,
    progress: Vec<u8>,
    /// The numbers of the changes in the order of their keys. The deletes follow the puts.
    order: OnceLock<Vec<usize>>,
    /// Stands for the core and the memory of the write.
    permit: Mutex<Option<StepPermit>>,
    outcome: OnceLock<Result<(), StorageError>>,
}

impl WriteBehind {
    /// Wraps a store that has all its writes.
    #[must_use]
    pub fn new(base: Arc<dyn StateStore>) -> WriteBehind {
        WriteBehind { base, pending: Mutex::default() }
    }

    /// Waits for the earlier write, and leaves this one to a thread of the present runtime.
    ///
    /// # Errors
    /// Fails if the earlier write has failed.
    pub fn begin(
        self: &Arc<Self>,
        writes: Arc<Writes>,
        progress: Vec<u8>,
        permit: StepPermit,
    ) -> Result<(), StorageError> {
        self.finish()?;
        let write = Arc::new(PendingWrite {
            writes,
            progress,
            order: OnceLock::new(),
            permit: Mutex::new(Some(permit)),
            outcome: OnceLock::new(),
        });
        *self.pending.lock() = Some(Arc::clone(&write));
        let store = Arc::clone(self);
        tokio::task::spawn_blocking(move || {
            write.order();
            store.complete(&write)
        });
        Ok(())
    }

    /// Returns true if the store may lack a write.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.pending.lock().is_some()
    }

    /// Waits for the pending write.
    ///
    /// # Errors
    /// Fails once if that has failed. Reads then no longer show it.
    pub fn finish(&self) -> Result<(), StorageError> {
        let outcome = self.wait();
        *self.pending.lock() = None;
        outcome
    }

    /// Like [`WriteBehind::finish`], but a failure remains for the next write to report.
    fn wait(&self) -> Result<(), StorageError> {
        self.pending().map_or(Ok(()), |write| self.complete(&write))
    }

    /// The first caller writes, so nobody waits for a thread that has not started.
    fn complete(&self, write: &Arc<PendingWrite>) -> Result<(), StorageError> {
        let outcome = write.outcome.get_or_init(|| {
            let _permit = write.permit.lock().take();
            self.base.write(&write.writes, &write.progress)
        });
        if outcome.is_ok() {
            self.pending.lock().take_if(|pending| Arc::ptr_eq(pending, write));
        }
        outcome.clone()
    }

    /// A read must call this before it reads the store, or it could miss the write in both.
    fn pending(&self) -> Option<Arc<PendingWrite>> {
        self.pending.lock().clone()
    }
}

impl PendingWrite {
    fn change(&self, number: usize) -> Change<'_> {
        let Writes { puts, deletes, .. } = &*self.writes;
        match number.checked_sub(puts.len()) {
            Some(index) => (deletes.at(index), None),
            None => {
                let (key, value) = puts.at(number);
                (key, Some(value))
            }
        }
    }

    fn order(&self) -> &[usize] {
        self.order.get_or_init(|| {
            let mut order = Vec::from_iter(0..self.writes.puts.len() + self.writes.deletes.len());
            order.sort_by_key(|number| self.change(*number).0);
            order.dedup_by_key(|number| self.change(*number).0);
            order
        })
    }

    /// Returns a search that has no earlier key.
    fn search(&self) -> Search<'_> {
        Search { write: self, rank: None }
    }
}

/// Finds keys in a pending write, fastest if each closely follows the one before.
struct Search<'a> {
    write: &'a PendingWrite,
    /// The number of changes before the last key.
    rank: Option<usize>,
}

impl<'a> Search<'a> {
    /// Returns the changes from a key on.
    fn numbers_from(&mut self, start: &[u8]) -> &'a [usize] {
        let order = self.write.order();
        let is_before = |number: &usize| self.write.change(*number).0 < start;
        let mut range = 0..order.len();

        // Narrow the range in strides that double, unless the key is before the last one.
        if let Some(rank) = self.rank.filter(|rank| order[..*rank].last().is_none_or(is_before)) {
            range.start = rank;
            let mut stride = 1;
            while order.get(range.start + stride - 1).is_some_and(is_before) {
                range.start += stride;
                stride *= 2;
            }
            range.end = range.end.min(range.start + stride - 1);
        }
        let rank = range.start + order[range].partition_point(is_before);
        self.rank = Some(rank);
        &order[rank..]
    }

    /// Lays the changes in `[start, end)` over a forward scan of that range.
    fn scan(
        &mut self,
        stored: &mut Scan<'_>,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let changes = self.numbers_from(start).iter().map(|number| self.write.change(*number));
        let changes = changes.take_while(|(key, _)| end.is_none_or(|end| *key < end));
        merge(changes, Ordering::Less, |visit| stored(start, end, visit), visit)
    }
}

impl Stored for WriteBehind {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        let Some(write) = self.pending() else { return self.base.get(keys) };
        let mut values = self.base.get(keys)?;
        let mut search = write.search();
        for (key, value) in keys.iter().zip(&mut values) {
            let next = search.numbers_from(key).first().map(|number| write.change(*number));
            if let Some((_, written)) = next.filter(|(found, _)| found == key) {
                *value = written.map(<[u8]>::to_vec);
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
        let Some(write) = self.pending() else { return self.base.scan(start, end, visit) };
        let stored: &mut Scan<'_> = &mut |start, end, visit| self.base.scan(start, end, visit);
        write.search().scan(stored, start, end, visit)
    }

    fn scan_back(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let Some(write) = self.pending() else { return self.base.scan_back(start, end, visit) };
        let numbers = write.search().numbers_from(start);
        let count = numbers.partition_point(|it| end.is_none_or(|end| write.change(*it).0 < end));
        let changes = numbers[..count].iter().rev().map(|number| write.change(*number));
        merge(changes, Ordering::Greater, |visit| self.base.scan_back(start, end, visit), visit)
    }

    fn cursor<'a>(&'a self, end: Option<&[u8]>) -> Box<Scan<'a>> {
        let Some(write) = self.pending() else { return self.base.cursor(end) };
        let mut stored = self.base.cursor(end);
        let mut rank = None;
        Box::new(move |start, end, visit| {
            let mut search = Search { write: &write, rank };
            let scanned = search.scan(&mut *stored, start, end, visit);
            rank = search.rank;
            scanned
        })
    }
}

impl StateStore for WriteBehind {
    fn progress(&self) -> Result<Option<Vec<u8>>, StorageError> {
        self.pending().map_or_else(|| self.base.progress(), |it| Ok(Some(it.progress.clone())))
    }

    /// Blocks only just after an advance that was cancelled within a backlog.
    fn snapshot(&self) -> Arc<dyn StateStore> {
        if self.wait().is_ok() {
            return self.base.snapshot();
        }
        Arc::new(WriteBehind { pending: Mutex::new(self.pending()), base: self.base.snapshot() })
    }

    fn write(&self, writes: &Writes, progress: &[u8]) -> Result<(), StorageError> {
        self.finish()?;
        self.base.write(writes, progress)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.wait()?;
        self.base.flush()
    }

    fn flush_early(&self) -> Result<(), StorageError> {
        self.base.flush_early()
    }

    fn clear(&self) -> Result<(), StorageError> {
        drop(self.finish());
        self.base.clear()
    }

    fn is_damaged(&self) -> bool {
        self.base.is_damaged()
    }

    fn export(&self, send: &mut dyn FnMut(Vec<u8>) -> ControlFlow<()>) -> Result<(), StorageError> {
        self.wait()?;
        self.base.export(send)
    }

    fn import(&self, chunks: &mut dyn Iterator<Item = Bytes>) -> Result<(), StorageError> {
        self.finish()?;
        self.base.import(chunks)
    }
}
