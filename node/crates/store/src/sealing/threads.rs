//! The background threads for segments.
//!
//! The seal thread seals tails. The maintenance thread merges, expires and verifies segments. They
//! are separate because a merge takes seconds, while seals must promptly free memory and log space.
//! Both run at low priority. A third thread updates the manifest for them at normal priority,
//! because the log writer may have to wait for it.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use alluvium_core::ids::{GroupId, Offset};
use alluvium_core::replica::Checkpoint;

use super::merge;
use super::seal::{self, SealDone, SealTask};
use crate::error::StoreError;
use crate::nice;
use crate::partition_log::{LoadView, PartitionLog};
use crate::shared::{ManifestWork, Shared};

/// Maximum queued seals: one per partition of a busy node. A partition retries if the queue is
/// full.
const QUEUED_SEALS_MAX: usize = 1_024;

/// Maximum queued maintenance tasks. If a task is dropped, the next seal requests maintenance
/// again.
const QUEUED_MAINTENANCE_MAX: usize = 4_096;

/// The seal queue is full. Contains the rejected task.
#[derive(Debug)]
pub struct SegmentBusy<T>(pub T);

/// A handle for submitting work to the segment threads.
#[derive(Clone)]
pub struct SegmentWriter {
    seals: SyncSender<SealWork>,
    maintenance: SyncSender<Maintenance>,
}

/// Owns the segment threads, and stops them when dropped.
pub(crate) struct SegmentThreads {
    shared: Arc<Shared>,
    stopping: Arc<AtomicBool>,
    writer: SegmentWriter,
    threads: Vec<JoinHandle<()>>,
}

enum SealWork {
    Tail(SealTask, LoadView),
    Checkpoint {
        group: GroupId,
        checkpoint: Checkpoint,
        done: SealDone,
    },
    /// The thread drops the sender once all earlier work is done.
    Barrier {
        _before: SyncSender<()>,
    },
    Stop,
}

enum Maintenance {
    /// Deletes expired segments and runs any worthwhile merges.
    Compact(Weak<PartitionLog>),
    /// Verifies the checksum of every segment.
    Verify(Weak<PartitionLog>),
    /// The thread drops the sender once all earlier work is done.
    Barrier {
        _before: SyncSender<()>,
    },
    Stop,
}

impl SegmentWriter {
    /// Queues a task that seals a partition's tail and truncates its log. The partition's load must
    /// still be as it was at the checkpoint.
    ///
    /// # Errors
    /// [`SegmentBusy`] with the task if the queue is full.
    pub fn seal(&self, task: SealTask) -> Result<(), SegmentBusy<SealTask>> {
        let load = task.log.load_view();
        let seal = SealWork::Tail(task, load);
        self.seals.try_send(seal).map_err(|rejected| match into_inner(rejected) {
            SealWork::Tail(task, _) => SegmentBusy(task),
            SealWork::Checkpoint { .. } | SealWork::Barrier { .. } | SealWork::Stop => {
                unreachable!("the channel returns the rejected message")
            }
        })
    }

    /// Queues a checkpoint and log truncation for a group without events, such as the meta group.
    ///
    /// # Errors
    /// [`SegmentBusy`] with the checkpoint if the queue is full.
    pub fn checkpoint_only(
        &self,
        group: GroupId,
        checkpoint: Checkpoint,
        done: SealDone,
    ) -> Result<(), SegmentBusy<Checkpoint>> {
        let seal = SealWork::Checkpoint { group, checkpoint, done };
        self.seals.try_send(seal).map_err(|rejected| match into_inner(rejected) {
            SealWork::Checkpoint { checkpoint, .. } => SegmentBusy(checkpoint),
            SealWork::Tail(..) | SealWork::Barrier { .. } | SealWork::Stop => {
                unreachable!("the channel returns the rejected message")
            }
        })
    }

    /// Schedules a merge of a partition's small segments. Every seal does this automatically.
    pub fn merge(&self, log: &Arc<PartitionLog>) {
        self.send(Maintenance::Compact(Arc::downgrade(log)));
    }

    /// Hides the events before `start` from readers immediately, and schedules the deletion of
    /// segments that contain no later events.
    pub fn retain(&self, log: &Arc<PartitionLog>, start: Offset) {
        log.retain(start);
        self.send(Maintenance::Compact(Arc::downgrade(log)));
    }

    /// Waits for all previously submitted work: first seals, then maintenance.
    pub fn wait(&self) {
        let (before, reached) = sync_channel(0);
        if self.seals.send(SealWork::Barrier { _before: before }).is_ok() {
            // The sender is dropped without sending, so this always returns an error.
            let _ = reached.recv();
        }
        let (before, reached) = sync_channel(0);
        if self.maintenance.send(Maintenance::Barrier { _before: before }).is_ok() {
            let _ = reached.recv();
        }
    }

    /// Schedules the initial maintenance of a newly opened partition.
    pub(crate) fn schedule_maintenance(&self, log: &Arc<PartitionLog>) {
        self.send(Maintenance::Compact(Arc::downgrade(log)));
        if log.shared().options.verify_after_open {
            self.send(Maintenance::Verify(Arc::downgrade(log)));
        }
    }

    fn send(&self, maintenance: Maintenance) {
        match self.maintenance.try_send(maintenance) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => tracing::debug!("the segment maintenance queue is full"),
            Err(TrySendError::Disconnected(_)) => tracing::debug!("the store is closing"),
        }
    }
}

impl SegmentThreads {
    pub(crate) fn start(
        shared: &Arc<Shared>,
    ) -> Result<(SegmentThreads, SegmentWriter), StoreError> {
        let (seals, seal_receiver) = sync_channel(QUEUED_SEALS_MAX);
        let (maintenance, maintenance_receiver) = sync_channel(QUEUED_MAINTENANCE_MAX);
        let writer = SegmentWriter { seals, maintenance };
        let stopping = Arc::new(AtomicBool::new(false));
        let spawn = |name: &str, nice: i32, run: Box<dyn FnOnce() + Send>| {
            let body = move || {
                nice::set(nice);
                run();
            };
            let spawned = std::thread::Builder::new().name(name.into()).spawn(body);
            spawned.map_err(StoreError::io("start the segment threads for", &shared.dir))
        };
        let sealer = {
            let (shared, stopping) = (Arc::clone(shared), Arc::clone(&stopping));
            let maintenance = writer.maintenance.clone();
            move || run_seals(&shared, &seal_receiver, &maintenance, &stopping)
        };
        let maintainer = {
            let (shared, stopping) = (Arc::clone(shared), Arc::clone(&stopping));
            move || run_maintenance(&shared, &maintenance_receiver, &stopping)
        };
        let (manifest_sender, manifest_work) = sync_channel(1);
        let manifest_writer = {
            let shared = Arc::clone(shared);
            move || run_manifest(&shared, &manifest_work)
        };
        let threads = vec![
            spawn("segment-cut", nice::SEAL, Box::new(sealer))?,
            spawn("segment-merge", nice::MAINTENANCE, Box::new(maintainer))?,
            spawn("manifest", 0, Box::new(manifest_writer))?,
        ];
        *shared.manifest_thread.lock() = Some(manifest_sender);
        let shared = Arc::clone(shared);
        Ok((SegmentThreads { shared, stopping, writer: writer.clone(), threads }, writer))
    }

    /// Finishes the running seal, cancels the running merge, and rejects queued seals, whose events
    /// remain in the log.
    pub(crate) fn stop(&mut self) {
        if self.threads.is_empty() {
            return;
        }
        self.stopping.store(true, Ordering::Relaxed);
        // An error means that the thread has already exited.
        let _ = self.writer.seals.send(SealWork::Stop);
        let _ = self.writer.maintenance.send(Maintenance::Stop);
        // Any remaining callers of `with_manifest` take the lock themselves.
        *self.shared.manifest_thread.lock() = None;
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a segment thread panicked");
            }
        }
    }
}

impl Drop for SegmentThreads {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Runs the manifest thread until its channel is closed.
fn run_manifest(shared: &Shared, all: &Receiver<ManifestWork>) {
    while let Ok(work) = all.recv() {
        work(shared);
    }
}

fn run_seals(
    shared: &Arc<Shared>,
    seals: &Receiver<SealWork>,
    maintenance: &SyncSender<Maintenance>,
    stopping: &AtomicBool,
) {
    while let Ok(seal) = seals.recv() {
        let closing = stopping.load(Ordering::Relaxed);
        match seal {
            SealWork::Tail(SealTask { done, .. }, _) | SealWork::Checkpoint { done, .. }
                if closing =>
            {
                done(Err(StoreError::Closing));
            }
            SealWork::Tail(SealTask { log, checkpoint, end, done }, load) => {
                let result = seal::seal(&log, &checkpoint, end, load);
                report_seal(shared, &log.group(), &result);
                if result.is_ok() {
                    // If the queue is full, the next seal requests maintenance again.
                    let _ = maintenance.try_send(Maintenance::Compact(Arc::downgrade(&log)));
                }
                done(result);
            }
            SealWork::Checkpoint { group, checkpoint, done } => {
                let result = seal::checkpoint_only(shared, group, &checkpoint);
                report_seal(shared, &group, &result);
                done(result);
            }
            SealWork::Barrier { .. } => {}
            SealWork::Stop => return,
        }
    }
}

fn report_seal<T>(shared: &Shared, group: &GroupId, result: &Result<T, StoreError>) {
    let Err(error) = result else { return };
    shared.metrics.seals_failed.increment();
    tracing::warn!(%group, %error, "cannot seal; the events stay in the log");
    shared.abort_if_sync_failed(error);
}

fn run_maintenance(
    shared: &Arc<Shared>,
    maintenance: &Receiver<Maintenance>,
    stopping: &AtomicBool,
) {
    while let Ok(next) = maintenance.recv() {
        if stopping.load(Ordering::Relaxed) {
            return;
        }
        match next {
            Maintenance::Compact(log) => {
                if let Some(log) = log.upgrade()
                    && let Err(error) = compact(shared, &log, stopping)
                {
                    report_failure(shared, &log, &error);
                }
            }
            Maintenance::Verify(log) => verify(shared, &log, stopping),
            Maintenance::Barrier { .. } => {}
            Maintenance::Stop => return,
        }
    }
}

fn compact(
    shared: &Shared,
    log: &Arc<PartitionLog>,
    stopping: &AtomicBool,
) -> Result<(), StoreError> {
    merge::expire(log)?;
    if !shared.options.merge || log.damage().is_some() {
        return Ok(());
    }
    while merge::merge_once(log, stopping)? {
        if stopping.load(Ordering::Relaxed) {
            return Ok(());
        }
    }
    Ok(())
}

fn verify(shared: &Shared, log: &Weak<PartitionLog>, stopping: &AtomicBool) {
    let Some(segments) = log.upgrade().map(|log| Arc::clone(&log.view().segments)) else { return };
    for segment in segments.iter() {
        // Stop if the partition has been dropped in the meantime.
        let Some(log) = log.upgrade() else { return };
        if !segment.is_verified()
            && let Err(error) = segment.verify_unless(stopping, || ())
        {
            report_failure(shared, &log, &error);
        }
    }
}

fn report_failure(shared: &Shared, log: &PartitionLog, error: &StoreError) {
    match error {
        StoreError::Closing => {}
        // The segment has recorded its damage.
        StoreError::Corrupt { .. } => shared.metrics.segments_corrupt.increment(),
        other => {
            shared.metrics.merges_failed.increment();
            let group = log.group();
            tracing::warn!(%group, error = %other, "cannot merge; will retry");
            shared.abort_if_sync_failed(other);
        }
    }
}

fn into_inner<T>(rejected: TrySendError<T>) -> T {
    match rejected {
        TrySendError::Full(task) | TrySendError::Disconnected(task) => task,
    }
}

impl fmt::Debug for SegmentWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SegmentWriter").finish_non_exhaustive()
    }
}
