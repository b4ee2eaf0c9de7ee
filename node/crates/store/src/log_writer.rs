//! Group commit: one thread makes the writes of all Raft groups durable.
//!
//! The thread drains its queue up to a size limit, writes the tasks as one batch, syncs once, and
//! runs their callbacks in submission order. A failed write is fatal and nothing further is
//! attempted, because a later sync can succeed without the pages that the failed one lost.
//!
//! Invariant: a task's `done` callback runs only after its writes, and those of all earlier tasks,
//! are synced.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, sync_channel};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use alluvium_core::ids::{GroupId, Index};
use alluvium_core::replica::{Checkpoint, Envelope, Held, Persisted, Writes};
use rocksdb::WriteBatch;

use crate::checkpoints;
use crate::databases::Sync;
use crate::entry;
use crate::error::StoreError;
use crate::keys;
use crate::nice;
use crate::open_logs::OpenLogs;
use crate::plug::{Plug, Plugs};
use crate::shared::Shared;
use crate::snapshot::install;

/// Maximum queued tasks: a few steps each for a thousand groups. Beyond that the disk cannot keep
/// up, and the caller gets backpressure.
const QUEUE_TASKS_MAX: usize = 4_096;

/// Maximum queued bytes: a quarter of a second at 1 GB/s. Also bounds the queue's memory.
const QUEUE_BYTES_MAX: u64 = 256 << 20;

/// A batch is written once it reaches this size, even if more tasks are queued. That is about 4 ms
/// of disk time, so the first task waits no longer than the sync itself takes.
const BATCH_BYTES_MAX: u64 = 4 << 20;

/// The longest that a batch waits for [plugs](Plug): about the time of the sync that it may save.
const PLUGGED_MAX: Duration = Duration::from_micros(500);

/// Writes at least this slow are logged, since metrics show how many were slow but not when.
const SLOW_WRITE: Duration = Duration::from_millis(20);

/// A replica's writes, with a callback to run once they are durable.
pub struct WriteTask {
    /// The writes of one replica step.
    pub writes: Writes,
    /// The effects that must be withheld until the writes are durable.
    pub held: Held,
    /// Runs on the log writer thread once the writes are durable. Must not block.
    pub done: Box<dyn FnOnce(Vec<Envelope>, Persisted) + Send>,
}

/// The reason why a task was rejected.
#[derive(Debug)]
pub enum SubmitError {
    /// The queue is full. The returned task must be resubmitted before any later task of its group.
    Full(Box<WriteTask>),
    /// The store is closing, or a write failed fatally.
    Stopped,
}

/// A handle for submitting tasks to the log writer thread.
#[derive(Clone)]
pub struct LogWriter {
    sender: SyncSender<Work>,
    queue: Arc<Queue>,
    thread: Thread,
}

/// Owns the log writer thread, and stops it when dropped.
pub(crate) struct LogWriterThread {
    sender: SyncSender<Work>,
    thread: Option<JoinHandle<()>>,
}

enum Work {
    Task(Box<WriteTask>),
    /// The thread drops `before` once all earlier tasks are done.
    Barrier {
        before: SyncSender<()>,
    },
    Stop,
}

struct Queue {
    bytes: AtomicU64,
    plugs: Arc<Plugs>,
    shared: std::sync::Weak<Shared>,
}

impl LogWriter {
    /// Queues a task and wakes the writer. Never blocks.
    ///
    /// # Errors
    /// [`SubmitError::Full`] if the queue is full.
    pub fn submit(&self, task: WriteTask) -> Result<(), SubmitError> {
        self.enqueue(task).inspect(|()| self.wake())
    }

    /// Announces a task. The caller drops the plug once the task is queued.
    #[must_use]
    pub fn plug(&self) -> Plug {
        self.queue.plugs.plug()
    }

    /// Wakes the writer to process the queued tasks.
    pub fn wake(&self) {
        self.thread.unpark();
    }

    /// Like [`LogWriter::submit`], but does not wake the writer. The task may wait until
    /// [`LogWriter::wake`] and share a sync with the tasks queued in the meantime.
    ///
    /// # Errors
    /// [`SubmitError::Full`] if the queue is full.
    pub fn enqueue(&self, task: WriteTask) -> Result<(), SubmitError> {
        let Some(shared) = self.queue.shared.upgrade() else { return Err(SubmitError::Stopped) };
        let bytes = task.writes.size_bytes();
        let before = self.queue.bytes.fetch_add(bytes, Ordering::Relaxed);
        // An empty queue accepts a task of any size, or an oversized task could never be written.
        if before != 0 && QUEUE_BYTES_MAX < before + bytes {
            self.queue.bytes.fetch_sub(bytes, Ordering::Relaxed);
            shared.metrics.rejected_tasks.increment();
            return Err(SubmitError::Full(Box::new(task)));
        }
        shared.metrics.queued_tasks.raise(1);
        shared.metrics.queued_bytes.raise(bytes);
        match self.sender.try_send(Work::Task(Box::new(task))) {
            Ok(()) => Ok(()),
            Err(rejected) => {
                self.queue.bytes.fetch_sub(bytes, Ordering::Relaxed);
                shared.metrics.queued_tasks.lower(1);
                shared.metrics.queued_bytes.lower(bytes);
                shared.metrics.rejected_tasks.increment();
                Err(submit_error(rejected))
            }
        }
    }

    /// Waits until all previously submitted tasks have completed, or the writer has stopped.
    pub(crate) fn wait(&self) {
        let (before, reached) = sync_channel(0);
        if send_blocking(&self.sender, &self.thread, Work::Barrier { before }) {
            // The sender is dropped without sending, so this always returns an error.
            let _ = reached.recv();
        }
    }
}

/// Sends `work`, blocking while the queue is full. Returns false if the thread has exited.
fn send_blocking(sender: &SyncSender<Work>, thread: &Thread, work: Work) -> bool {
    // The queue may be full of tasks that were enqueued without waking the thread.
    thread.unpark();
    sender.send(work).inspect(|()| thread.unpark()).is_ok()
}

fn submit_error(rejected: TrySendError<Work>) -> SubmitError {
    match rejected {
        TrySendError::Full(Work::Task(task)) => SubmitError::Full(task),
        TrySendError::Full(Work::Barrier { .. } | Work::Stop) | TrySendError::Disconnected(_) => {
            SubmitError::Stopped
        }
    }
}

impl LogWriterThread {
    pub(crate) fn start(
        shared: Arc<Shared>,
        logs: Arc<OpenLogs>,
    ) -> Result<(LogWriterThread, LogWriter), StoreError> {
        let (sender, receiver) = sync_channel(QUEUE_TASKS_MAX);
        let queue = Arc::new(Queue {
            bytes: AtomicU64::new(0),
            plugs: Arc::default(),
            shared: Arc::downgrade(&shared),
        });
        let dir = shared.dir.clone();
        let (last_indexes, barriers) = (LastIndexes::default(), Vec::new());
        let worker =
            Worker { shared, logs, receiver, queue: Arc::clone(&queue), last_indexes, barriers };
        let thread = std::thread::Builder::new()
            .name("log-writer".into())
            .spawn(move || {
                nice::set(nice::LOG_WRITER);
                worker.run();
            })
            .map_err(StoreError::io("start the log writer for", &dir))?;
        let writer = LogWriter { sender: sender.clone(), queue, thread: thread.thread().clone() };
        Ok((LogWriterThread { sender, thread: Some(thread) }, writer))
    }

    /// Waits for all submitted tasks to be written, then stops the thread.
    pub(crate) fn stop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        send_blocking(&self.sender, thread.thread(), Work::Stop);
        if thread.join().is_err() {
            tracing::error!("the log writer panicked");
        }
    }
}

impl Drop for LogWriterThread {
    fn drop(&mut self) {
        self.stop();
    }
}

struct Worker {
    shared: Arc<Shared>,
    logs: Arc<OpenLogs>,
    receiver: Receiver<Work>,
    queue: Arc<Queue>,
    last_indexes: LastIndexes,
    /// Barriers to release once the current batch is done.
    barriers: Vec<SyncSender<()>>,
}

impl Worker {
    fn run(mut self) {
        let mut tasks = Vec::new();
        while let Some(work) = self.next() {
            self.queue.plugs.wait(PLUGGED_MAX);
            let stop = self.gather(work, &mut tasks);
            if let Err(error) = self.write(&tasks) {
                (self.shared.options.on_fatal)(&error.to_string());
                return;
            }
            for task in tasks.drain(..) {
                let WriteTask { writes, held, done } = task;
                let bytes = writes.size_bytes();
                self.queue.bytes.fetch_sub(bytes, Ordering::Relaxed);
                self.shared.metrics.queued_tasks.lower(1);
                self.shared.metrics.queued_bytes.lower(bytes);
                let (envelopes, persisted) = held.release(writes.into_durable());
                done(envelopes, persisted);
            }
            self.barriers.clear();
            if stop {
                return;
            }
        }
    }

    fn next(&self) -> Option<Work> {
        loop {
            match self.receiver.try_recv() {
                Ok(work) => return Some(work),
                Err(TryRecvError::Empty) => std::thread::park(),
                Err(TryRecvError::Disconnected) => return None,
            }
        }
    }

    /// Collects the tasks that are already queued. Returns true if the thread must stop after them.
    fn gather(&mut self, first: Work, tasks: &mut Vec<WriteTask>) -> bool {
        let mut bytes = 0;
        let mut work = first;
        loop {
            match work {
                Work::Task(task) => {
                    bytes += task.writes.size_bytes();
                    tasks.push(*task);
                }
                Work::Barrier { before } => self.barriers.push(before),
                Work::Stop => return true,
            }
            if BATCH_BYTES_MAX <= bytes {
                return false;
            }
            match self.receiver.try_recv() {
                Ok(next) => work = next,
                Err(_) => return false,
            }
        }
    }

    fn write(&mut self, tasks: &[WriteTask]) -> Result<(), StoreError> {
        // A checkpoint install gets its own batch, because it must read and replace the writes of
        // earlier tasks.
        let is_install = |task: &WriteTask| task.writes.install.is_some();
        for tasks in tasks.chunk_by(|one, next| !is_install(one) && !is_install(next)) {
            let installing = tasks
                .iter()
                .map(|task| &task.writes)
                .find_map(|writes| Some((writes.group, writes.install.as_ref()?.position)));
            // The segment threads also modify replica rows.
            let _manifest = installing.map(|_| self.shared.manifest.lock());
            let writes = tasks.iter().map(|task| &task.writes);
            write_all(&self.shared, &self.logs, &mut self.last_indexes, writes)?;
            if let Some((group, position)) = installing {
                install::written(&self.shared, group, position);
            }
        }
        Ok(())
    }
}

/// Caches the last stored index of each group, so that an append can delete a conflicting suffix.
#[derive(Debug, Default)]
struct LastIndexes {
    last: BTreeMap<GroupId, Index>,
}

impl LastIndexes {
    fn last(&mut self, shared: &Shared, group: GroupId) -> Result<Index, StoreError> {
        if let Some(&last) = self.last.get(&group) {
            return Ok(last);
        }
        let last = shared.databases.last_entry(group)?.unwrap_or(Index(0));
        self.last.insert(group, last);
        Ok(last)
    }
}

/// Writes and syncs one step directly, bypassing the log writer. Only for groups without a running
/// replica.
pub(crate) fn write_direct(
    shared: &Shared,
    logs: &OpenLogs,
    writes: &Writes,
) -> Result<(), StoreError> {
    let mut batch = WriteBatch::default();
    add(shared, logs, &mut LastIndexes::default(), writes, &mut batch, &mut Vec::new())?;
    shared.databases.write(batch, Sync::Yes)
}

/// Writes all steps as one batch, and syncs it if any step requires that.
fn write_all<'a>(
    shared: &Shared,
    logs: &OpenLogs,
    last_indexes: &mut LastIndexes,
    all: impl Iterator<Item = &'a Writes> + Clone,
) -> Result<(), StoreError> {
    let bytes: u64 = all.clone().map(Writes::size_bytes).sum();
    let mut batch =
        WriteBatch::with_capacity_bytes(usize::try_from(bytes).unwrap_or(0) + (4 << 10));
    let mut value = Vec::new();
    let mut sync = Sync::No;
    let (mut task_count, mut entry_count) = (0, 0);
    for writes in all {
        task_count += 1;
        entry_count += writes.entries.len() as u64;
        if writes.must_sync {
            sync = Sync::Yes;
        }
        add(shared, logs, last_indexes, writes, &mut batch, &mut value)?;
    }
    let batch_bytes = batch.size_in_bytes() as u64;
    let clock = &shared.options.clock;
    let before = clock.elapsed();
    match sync {
        Sync::Yes => shared.syncs.sync(&shared.databases, batch)?,
        Sync::No => shared.databases.write(batch, sync)?,
    }
    let (metrics, took) = (&shared.metrics, clock.elapsed().saturating_sub(before));
    if SLOW_WRITE <= took {
        tracing::debug!(?took, batch_bytes, "slow log write");
    }
    match sync {
        Sync::Yes => metrics.sync_micros.observe_duration(took),
        Sync::No => metrics.unsynced_batches.increment(),
    }
    metrics.batch_tasks.observe(task_count);
    metrics.entries.add(entry_count);
    metrics.written_bytes.add(batch_bytes);
    Ok(())
}

fn add(
    shared: &Shared,
    logs: &OpenLogs,
    last_indexes: &mut LastIndexes,
    writes: &Writes,
    batch: &mut WriteBatch,
    value: &mut Vec<u8>,
) -> Result<(), StoreError> {
    let Writes { group, install, hard_state, entries, .. } = writes;
    let group = *group;
    let (log, meta) = (shared.databases.log(), shared.databases.meta());
    if let Some(checkpoint) = install {
        replace(shared, logs, last_indexes, group, checkpoint, batch)?;
    }
    if let Some(state) = hard_state {
        batch.put_cf(meta, keys::hard_state::key(group), keys::hard_state::encode(state));
    }
    let Some(last_new) = entries.last() else { return Ok(()) };
    let mut stale = last_new.index;
    let last = last_indexes.last(shared, group)?;
    while stale < last {
        stale = stale.next();
        batch.delete_cf(log, keys::log::encode(group, stale));
    }
    for entry in entries {
        entry::encode(group, entry, value);
        batch.put_cf(log, keys::log::encode(group, entry.index), &*value);
    }
    last_indexes.last.insert(group, last_new.index);
    Ok(())
}

/// Replaces the group's stored state with a checkpoint from its leader and, for a partition, the
/// segments staged for that checkpoint.
fn replace(
    shared: &Shared,
    logs: &OpenLogs,
    last_indexes: &mut LastIndexes,
    group: GroupId,
    checkpoint: &Checkpoint,
    batch: &mut WriteBatch,
) -> Result<(), StoreError> {
    let mut row = shared.replica_row(group)?;
    let prepared = install::add(shared, logs, group, checkpoint.position, &mut row, batch)?;
    let digest = match prepared.filter(|digest| *digest == checkpoints::digest(checkpoint)) {
        Some(digest) => digest,
        None => checkpoints::write(shared, group, checkpoint)?,
    };
    row.members.clone_from(&checkpoint.members);
    row.truncated = checkpoint.position;
    row.checkpoint = Some(digest);
    let mut rows = shared.databases.log_rows(group, Index(0));
    while let Some((key, _)) = rows.next()? {
        batch.delete_cf(shared.databases.log(), key);
    }
    let meta = shared.databases.meta();
    batch.put_cf(meta, keys::replica::key(group), keys::replica::encode(&row));
    last_indexes.last.insert(group, Index(0));
    Ok(())
}

impl fmt::Debug for WriteTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteTask").field("writes", &self.writes).finish_non_exhaustive()
    }
}

impl fmt::Debug for LogWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogWriter").finish_non_exhaustive()
    }
}
