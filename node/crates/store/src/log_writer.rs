//! Group commit: one thread makes the writes of all Raft groups durable.
//!
//! The thread drains its queue up to a size limit, writes the tasks as one batch, syncs once, and
//! runs their callbacks in submission order. A failed write is fatal and nothing further is
//! attempted, because a later sync can succeed without the pages that the failed one lost.
//!
//! A lone task gains nothing from the thread, so its [caller](LogWriter::write_or_wake) may write
//! it. Whoever writes has the lock of the worker, and takes the tasks from the same queue.
//!
//! Invariant: a task's `done` callback runs only after its writes, and those of all earlier tasks,
//! are synced.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, sync_channel};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;

use alluvium_core::replica::{Envelope, Held, Persisted, Writes};
use parking_lot::Mutex;

use crate::error::StoreError;
use crate::log_batch::{LastIndexes, write_all};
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

/// The largest task that a caller writes itself.
const LONE_BYTES_MAX: u64 = 16 << 10;

/// A caller writes only after this many quick batches in a row that had one task each. With more
/// tasks, the thread is better, because it lets them share a sync.
const LONE_BATCHES_MIN: u32 = 4;

/// The time below which a batch is quick. Saving two thread switches matters only then.
const LONE_WRITE_MAX: Duration = Duration::from_millis(1);

/// A replica's writes, with a callback to run once they are durable.
pub struct WriteTask {
    /// The writes of one replica step.
    pub writes: Writes,
    /// The effects that must be withheld until the writes are durable.
    pub held: Held,
    /// Runs on the thread that has written, once the writes are durable. Must not block.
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
    worker: Arc<WorkerSlot>,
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

    /// Like [`LogWriter::wake`], but writes a lone, small task on the calling thread while syncs
    /// are quick. It then blocks for one sync, and runs the task's callback.
    pub fn write_or_wake(&self) {
        if let Some(mut slot) = self.worker.try_lock()
            && let Some(worker) = slot.as_mut()
            && let Some(task) = worker.take_lone()
        {
            if worker.complete(&mut vec![task]).is_continue() {
                return;
            }
            *slot = None;
        }
        self.wake();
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
        let worker = Arc::new(Mutex::new(Some(Worker {
            shared,
            logs,
            receiver,
            head: None,
            queue: Arc::clone(&queue),
            last_indexes: LastIndexes::default(),
            barriers: Vec::new(),
            lone_batches: 0,
        })));
        let slot = StopOnExit(Arc::clone(&worker));
        let thread = std::thread::Builder::new()
            .name("log-writer".into())
            .spawn(move || {
                nice::set(nice::LOG_WRITER);
                run(&slot);
            })
            .map_err(StoreError::io("start the log writer for", &dir))?;
        let writer =
            LogWriter { sender: sender.clone(), queue, worker, thread: thread.thread().clone() };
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

/// The state of whoever writes. It is `None` once the writer has stopped.
type WorkerSlot = Mutex<Option<Worker>>;

struct Worker {
    shared: Arc<Shared>,
    logs: Arc<OpenLogs>,
    receiver: Receiver<Work>,
    /// The head of the queue, if a caller has looked at it and left it to the thread.
    head: Option<Work>,
    queue: Arc<Queue>,
    last_indexes: LastIndexes,
    /// Barriers to release once the current batch is done.
    barriers: Vec<SyncSender<()>>,
    /// The number of the latest batches that had one task and were written quickly.
    lone_batches: u32,
}

/// Drops the worker when its thread ends, even by a panic, so that nobody waits for it.
struct StopOnExit(Arc<WorkerSlot>);

impl Drop for StopOnExit {
    fn drop(&mut self) {
        *self.0.lock() = None;
    }
}

/// Writes batches until the writer stops.
fn run(StopOnExit(slot): &StopOnExit) {
    let mut tasks = Vec::new();
    loop {
        let mut guard = slot.lock();
        let Some(worker) = guard.as_mut() else { return };
        match worker.next() {
            Ok(work) => {
                worker.queue.plugs.wait(PLUGGED_MAX);
                let stop = worker.gather(work, &mut tasks);
                if worker.complete(&mut tasks).is_break() || stop {
                    *guard = None;
                }
            }
            Err(TryRecvError::Empty) => {
                drop(guard);
                std::thread::park();
            }
            Err(TryRecvError::Disconnected) => return,
        }
    }
}

impl Worker {
    fn next(&mut self) -> Result<Work, TryRecvError> {
        self.head.take().map_or_else(|| self.receiver.try_recv(), Ok)
    }

    /// Takes the only task from the queue, if a caller should write it.
    fn take_lone(&mut self) -> Option<WriteTask> {
        let is_alone = self.shared.metrics.queued_tasks.get() == 1 && !self.queue.plugs.has_any();
        if !is_alone || self.lone_batches < LONE_BATCHES_MIN {
            return None;
        }
        match self.next().ok()? {
            Work::Task(task)
                if task.writes.install.is_none() && task.writes.size_bytes() <= LONE_BYTES_MAX =>
            {
                Some(*task)
            }
            other => {
                self.head = Some(other);
                None
            }
        }
    }

    /// Writes a batch and runs its callbacks. Breaks if the write has failed.
    fn complete(&mut self, tasks: &mut Vec<WriteTask>) -> ControlFlow<()> {
        match self.write(tasks) {
            Ok(took) if tasks.len() == 1 && took < LONE_WRITE_MAX => {
                self.lone_batches = self.lone_batches.saturating_add(1);
            }
            Ok(_) => self.lone_batches = 0,
            Err(error) => {
                (self.shared.options.on_fatal)(&error.to_string());
                return ControlFlow::Break(());
            }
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
        ControlFlow::Continue(())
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

    /// Returns the time that the database has taken.
    fn write(&mut self, tasks: &[WriteTask]) -> Result<Duration, StoreError> {
        let mut took = Duration::ZERO;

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
            took += write_all(&self.shared, &self.logs, &mut self.last_indexes, writes)?;
            if let Some((group, position)) = installing {
                install::written(&self.shared, group, position);
            }
        }
        Ok(took)
    }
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
