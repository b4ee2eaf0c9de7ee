//! The uncommitted writes of a session (ADR 0016).
//!
//! They stay in this node's memory until the commit, so a rollback only frees memory and locks.
//! `buffer` holds the writes to one stream or table, and `overlay` shows them to the transaction's
//! own queries. [`crate::statements::transaction`] locks rows and commits.

pub(crate) mod buffer;
pub(crate) mod overlay;
mod progress;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use alluvium_core::ids::StreamId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_sql::error::{SqlError, SqlState};
use datafusion::execution::memory_pool::MemoryReservation;
use parking_lot::Mutex;

use self::buffer::{Buffer, Mark};
use crate::host::Host;
use crate::host::transactions::OpenTransaction;

pub use self::progress::{WriteProgress, WriteState};

/// A transaction. Dropping it rolls it back.
#[derive(Debug, Default)]
pub struct Transaction {
    /// See [`crate::host::transactions::LockOptions::delays_upserts`].
    pub(crate) delays_upserts: Duration,
    /// True if it consists of one statement, to which the size limit does not apply.
    is_lone: bool,
    /// The time at which its queries read under `REPEATABLE READ`.
    pub(crate) snapshot: OnceLock<Time>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    writes: Writes,
    /// The number of times that `writes` was taken for a commit.
    commit_count: u64,
    irrevocable: Irrevocable,
    is_over: bool,
}

/// All that a commit or a rollback takes from a transaction.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// `None` until the first lock or write.
    pub open: Option<Arc<dyn OpenTransaction>>,
    pub buffers: BTreeMap<StreamId, Buffer>,
    memory: Option<MemoryReservation>,
}

/// Counts the statements whose effect a rollback does not undo.
#[derive(Clone, Copy, Debug, Default)]
struct Irrevocable {
    rows: u64,
    last_cause: Option<KeptCause>,
    catalog: u64,
    files: u64,
}

/// A point to which a transaction can be rolled back.
#[derive(Clone, Debug)]
pub struct Savepoint {
    marks: BTreeMap<StreamId, Mark>,
    lock_mark: u64,
    commit_count: u64,
    irrevocable: Irrevocable,
}

/// The changes that a rollback could not undo.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// Why rows were kept, if any were. Of several causes, this is the last.
    pub rows: Option<KeptCause>,
    /// A statement has changed the catalog.
    pub catalog: bool,
    /// A `COPY … TO` has written a file.
    pub files: bool,
}

/// Why rows have taken effect before the end of their transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptCause {
    /// A statement that drops stored values has committed the writes before it.
    Drop,
    /// `ADVANCE CONSUMER` has committed the writes before it.
    Consumer,
    /// A change of a definition that rests on the writes before it has committed them.
    Definition,
    /// A statement alone has exceeded the size limit.
    Size,
    /// The cluster version has no transactions.
    ClusterVersion,
}

impl KeptCause {
    /// Returns the explanation for the client.
    #[must_use]
    pub fn reason(self) -> &'static str {
        match self {
            KeptCause::Drop => {
                "the transaction's earlier writes were committed before the DROP of a table, \
                 stream, materialized view or column"
            }
            KeptCause::Consumer => {
                "the transaction's earlier writes were committed before ADVANCE CONSUMER"
            }
            KeptCause::Definition => {
                "the transaction's earlier writes were committed, because a table that it had \
                 written got a constraint, was rewritten, or had its identity restarted"
            }
            KeptCause::Size => {
                "a statement above the size limit of a transaction took effect at once"
            }
            KeptCause::ClusterVersion => {
                "every write takes effect at once below cluster version 11"
            }
        }
    }
}

impl Transaction {
    /// Creates the transaction of a statement that commits on its own.
    pub(crate) fn lone(delays_upserts: Duration) -> Transaction {
        Transaction {
            delays_upserts,
            is_lone: true,
            snapshot: OnceLock::new(),
            state: Mutex::default(),
        }
    }

    /// Checks that the transaction can go on.
    ///
    /// # Errors
    /// Fails if it is over, or an operator or the time limit has ended it.
    pub fn check(&self) -> Result<(), SqlError> {
        let state = self.state.lock();
        let open = state.writes.open.clone();
        state.check_not_over()?;
        drop(state);
        open.map_or(Ok(()), |open| open.check())
    }

    /// Returns true if the transaction has uncommitted writes.
    pub fn needs_commit(&self) -> bool {
        self.state.lock().writes.buffers.values().any(Buffer::has_writes)
    }

    /// Returns the present point.
    pub fn savepoint(&self) -> Savepoint {
        let state = self.state.lock();
        let marks = state.writes.buffers.iter().map(|(id, buffer)| (*id, buffer.mark())).collect();
        let lock_mark = state.writes.open.as_ref().map_or(0, |open| open.lock_mark());
        Savepoint {
            marks,
            lock_mark,
            commit_count: state.commit_count,
            irrevocable: state.irrevocable,
        }
    }

    /// Undoes the writes since a savepoint, and frees the locks that were taken since.
    pub fn roll_back_to(&self, savepoint: &Savepoint) -> Kept {
        let mut state = self.state.lock();
        let has_committed = state.commit_count != savepoint.commit_count;
        state.writes.buffers.retain(|id, buffer| {
            let mark = savepoint.marks.get(id).filter(|_| !has_committed);
            mark.map(|mark| buffer.truncate(*mark)).is_some()
        });
        if let Some(open) = &state.writes.open {
            open.unlock_since(if has_committed { 0 } else { savepoint.lock_mark });
        }
        state.writes.release_unused_memory();
        state.irrevocable.since(savepoint.irrevocable)
    }

    /// Ends the transaction, and frees its rows and locks.
    pub fn roll_back(&self) -> Kept {
        let mut state = self.state.lock();
        state.is_over = true;
        let kept = state.irrevocable.since(Irrevocable::default());
        let writes = std::mem::take(&mut state.writes);
        drop(state);
        drop(writes);
        kept
    }

    /// Returns the cluster's side of the transaction, or `None` if the cluster version has none.
    pub(crate) fn open(
        self: &Arc<Self>,
        host: &dyn Host,
        user: &Caller,
    ) -> Result<Option<Arc<dyn OpenTransaction>>, SqlError> {
        let mut state = self.state.lock();
        state.check_not_over()?;
        if state.writes.open.is_some() {
            return Ok(state.writes.open.clone());
        }
        let Some(open) = host.open_transaction(user) else { return Ok(None) };
        state.writes.open = Some(Arc::clone(&open));
        drop(state);

        // The client of a transaction that is ended from outside may never send another statement.
        let transaction = Arc::downgrade(self);
        open.on_end(Box::new(move || {
            if let Some(transaction) = transaction.upgrade() {
                let writes = &mut transaction.state.lock().writes;
                writes.buffers.clear();
                writes.memory = None;
            }
        }));
        Ok(Some(open))
    }

    /// Reads the writes to a stream, converted to this definition. Returns `None` without any.
    pub(crate) fn read<T>(
        &self,
        stream: &Arc<Stream>,
        read: impl FnOnce(&mut Buffer) -> Result<T, SqlError>,
    ) -> Result<Option<T>, SqlError> {
        let mut state = self.state.lock();
        let buffer = state.writes.buffers.get_mut(&stream.id);
        let Some(buffer) = buffer.filter(|buffer| buffer.has_writes()) else { return Ok(None) };
        buffer.convert_to(stream)?;
        read(buffer).map(Some)
    }

    /// Adds the writes of one statement, or nothing if it fails. A statement is refused if those
    /// before it exceed `bytes_max`. `reserve` is called for the first one.
    pub(crate) fn write(
        &self,
        stream: &Arc<Stream>,
        bytes_max: usize,
        reserve: &dyn Fn() -> MemoryReservation,
        write: &dyn Fn(&mut Buffer) -> Result<(), SqlError>,
    ) -> Result<(), SqlError> {
        let mut state = self.state.lock();
        state.check_not_over()?;
        let writes = &mut state.writes;
        let bytes_before = writes.bytes();
        if bytes_max < bytes_before && !self.is_lone {
            return Err(too_large(bytes_max));
        }
        let buffer = writes.buffers.entry(stream.id).or_insert_with(|| Buffer::new(stream));
        let other_bytes = bytes_before - buffer.bytes();
        buffer.convert_to(stream)?;
        let mark = buffer.mark();
        let mut outcome = write(buffer);
        if outcome.is_ok() {
            let memory = writes.memory.get_or_insert_with(reserve);
            outcome = memory.try_resize(other_bytes + buffer.bytes()).map_err(|_| no_memory());
        }
        if outcome.is_err() {
            buffer.truncate(mark);
        }
        writes.report_size();
        outcome
    }

    /// Returns true if the transaction has written or locked rows of a stream.
    pub(crate) fn touches(&self, stream: StreamId) -> bool {
        self.state.lock().writes.buffers.contains_key(&stream)
    }

    /// Returns true if the transaction has uncommitted writes to a stream.
    pub(crate) fn has_written(&self, stream: StreamId) -> bool {
        self.state.lock().writes.buffers.get(&stream).is_some_and(Buffer::has_writes)
    }

    /// Takes the writes for a commit. The transaction goes on without any.
    pub(crate) fn take(&self) -> Result<Writes, SqlError> {
        let mut state = self.state.lock();
        state.check_not_over()?;
        state.commit_count += 1;
        Ok(std::mem::take(&mut state.writes))
    }

    /// Records that a statement writes rows which a rollback does not undo.
    pub(crate) fn record_kept_rows(&self, cause: KeptCause) {
        let irrevocable = &mut self.state.lock().irrevocable;
        irrevocable.rows += 1;
        irrevocable.last_cause = Some(cause);
    }

    /// Records a statement that has changed the catalog.
    pub(crate) fn record_catalog_change(&self) {
        self.state.lock().irrevocable.catalog += 1;
    }

    /// Records a statement that has written a file.
    pub(crate) fn record_file(&self) {
        self.state.lock().irrevocable.files += 1;
    }

    /// Returns what a rollback to a savepoint would not undo.
    pub(crate) fn kept_since(&self, savepoint: &Savepoint) -> Kept {
        self.state.lock().irrevocable.since(savepoint.irrevocable)
    }
}

impl Savepoint {
    /// Returns the lengths that the buffer of a stream had.
    pub(crate) fn mark(&self, stream: StreamId) -> Mark {
        self.marks.get(&stream).copied().unwrap_or_default()
    }
}

impl State {
    fn check_not_over(&self) -> Result<(), SqlError> {
        if self.is_over {
            let error = SqlError::invalid("the transaction has ended; begin another");
            return Err(error.with_state(SqlState::TransactionRollback));
        }
        Ok(())
    }
}

impl Writes {
    fn bytes(&self) -> usize {
        self.buffers.values().map(Buffer::bytes).sum()
    }

    fn report_size(&self) {
        if let Some(open) = &self.open {
            let rows: usize = self.buffers.values().map(Buffer::row_count).sum();
            open.set_size(rows as u64, self.bytes() as u64);
        }
    }

    fn release_unused_memory(&self) {
        if let Some(memory) = &self.memory {
            memory.shrink(memory.size().saturating_sub(self.bytes()));
        }
        self.report_size();
    }
}

impl Irrevocable {
    fn since(self, earlier: Irrevocable) -> Kept {
        let rows = self.last_cause.filter(|_| earlier.rows < self.rows);
        Kept { rows, catalog: earlier.catalog < self.catalog, files: earlier.files < self.files }
    }
}

/// Returns the error for a transaction that exceeds the size limit.
pub(crate) fn too_large(bytes_max: usize) -> SqlError {
    SqlError::invalid(format!(
        "the transaction exceeds the limit of {} MiB of uncommitted rows; commit more often, or \
         run bulk statements outside a transaction",
        bytes_max.div_ceil(1 << 20)
    ))
    .with_state(SqlState::LimitExceeded)
}

/// Returns the error for uncommitted rows that find no memory.
pub(crate) fn no_memory() -> SqlError {
    SqlError::exhausted(
        "the memory for statements has no room for the uncommitted rows; commit more often, or end \
         large transactions that system.transactions lists",
    )
}
