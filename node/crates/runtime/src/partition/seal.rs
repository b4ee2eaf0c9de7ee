//! Decides when a partition seals its tail into a segment.

use std::sync::Arc;
use std::time::Duration;

use actix::Message;
use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{Index, Offset, ViewId};
use alluvium_core::partition::seal::SealPolicy;
use alluvium_core::replica::{Checkpoint, Input};
use alluvium_core::time::Time;
use alluvium_store::{
    PartitionLog, SealTask, SegmentBusy, SegmentWriter, StoreError, StoreMetrics,
};
use tokio::sync::oneshot;

use super::PartitionActor;
use super::mailbox::Receive;
use crate::error::ReadError;

/// The thresholds for sealing.
#[derive(Clone, Copy, Debug)]
pub struct SealLimits {
    /// Size and age at which a tail is sealed.
    pub policy: SealPolicy,
    /// The total unsealed bytes of all partitions above which the larger tails are sealed.
    pub pressure_bytes: u64,
}

/// Under memory pressure, a tail of this size is worth a file. A smaller one is sealed only if it
/// exceeds an equal share of the memory, which some tail always does.
const PRESSURE_TAIL_BYTES_MIN: u64 = 1 << 20;

/// On a full disk, no smaller tail is sealed early, because a follower may still get events.
const FULL_DISK_TAIL_BYTES_MIN: u64 = 64 << 10;

/// A partition can hibernate with a tail of this size, until this long before that is old enough to
/// be sealed. The margin is two slow ticks.
const HIBERNATING_TAIL_BYTES_MAX: u64 = 16 << 10;
const HIBERNATION_MARGIN: Duration = Duration::from_secs(20);

/// The size at which a log without events (only empty parts and elections) is checkpointed and
/// truncated.
const EVENTLESS_LOG_BYTES_MAX: u64 = 4 << 20;

/// A checkpoint includes the staged rows of transactions. Beyond this size, a smaller tail waits
/// for their release, unless memory is short.
const STAGED_BYTES_CHEAP: u64 = 1 << 20;

/// No checkpoint is taken with more staged rows, because it is stored as one value.
const STAGED_BYTES_MAX: u64 = 2 << 30;

/// The delay after a failed seal, usually a full disk. It gives retention or an operator time to
/// free space.
const FAILED_WAIT: Duration = Duration::from_secs(5);

/// The delay while the segment writer is saturated: about the duration of one seal.
const BUSY_WAIT: Duration = Duration::from_millis(200);

/// The result of a seal.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Sealed(pub Result<Index, StoreError>);

/// Seals every event applied so far. The reply follows once checkpoint and segments hold them.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Seal(pub SealCaller);

/// Proposes a later start of a table's log, which the views up to this one allow. Only the owner
/// acts on it.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Trim(pub Offset, pub ViewId, pub SealCaller);

/// The reply channel of a seal request.
type SealCaller = oneshot::Sender<Result<(), ReadError>>;

/// A partition's sealing state.
#[derive(Debug)]
pub struct Sealing {
    segments: SegmentWriter,
    store: Arc<StoreMetrics>,
    limits: SealLimits,
    state: State,
    /// Callers that wait for the next seal. A seal already in progress may not cover their events.
    asked: Vec<SealCaller>,
}

#[derive(Debug)]
enum State {
    Idle,
    /// Backing off, measured on the monotonic clock.
    BackingOff {
        since: Stopwatch,
        wait: Duration,
    },
    /// This checkpoint and the events before it are being written.
    InProgress {
        checkpoint: Checkpoint,
        callers: Vec<SealCaller>,
    },
}

impl Sealing {
    pub(super) fn new(
        segments: SegmentWriter,
        store: Arc<StoreMetrics>,
        limits: SealLimits,
    ) -> Sealing {
        Sealing { segments, store, limits, state: State::Idle, asked: Vec::new() }
    }

    pub(super) fn retain(&self, log: &Arc<PartitionLog>, start: Offset) {
        self.segments.retain(log, start);
    }
}

fn back_off(wait: Duration) -> State {
    State::BackingOff { since: Stopwatch::start(), wait }
}

impl PartitionActor {
    /// Seals the tail on request, or if its size, its age, memory pressure, a full disk or the log
    /// size requires it.
    pub(super) fn seal_if_due(&mut self) {
        let now = self.peers.cluster().clock().physical();
        match self.sealing.state {
            State::Idle => {}
            State::BackingOff { since, wait } if wait <= since.elapsed() => {}
            State::BackingOff { .. } | State::InProgress { .. } => return,
        }
        let is_asked = self.place.wanted || !self.sealing.asked.is_empty();
        if !is_asked && !self.seal_is_due(now) {
            return;
        }
        if self.seal_waits_for_release(is_asked) {
            return;
        }
        let Some(checkpoint) = self.shell.checkpoint() else {
            return;
        };
        let addr = self.mailbox.addr().clone();
        // A partition runs one seal at a time, so this notice is bounded.
        let done = Box::new(move |result| addr.do_send(Sealed(result)));
        let end = self.shell.machine().end();
        let written = checkpoint.clone();
        let task = SealTask { log: self.log.clone(), checkpoint, end, done };
        self.sealing.state = match self.sealing.segments.seal(task) {
            Ok(()) => {
                self.writer.unsealed_since = None;
                let callers = std::mem::take(&mut self.sealing.asked);
                State::InProgress { checkpoint: written, callers }
            }
            // The segment writer is behind. The tail grows until ingest applies backpressure.
            Err(SegmentBusy(_)) => back_off(BUSY_WAIT),
        };
    }

    /// True if no seal or checkpoint is requested, and a slow tick is early enough for the tail.
    pub(super) fn can_sealing_wait(&self) -> bool {
        let view = self.log.view();
        let is_young = || {
            let later = self.peers.cluster().clock().physical().after(HIBERNATION_MARGIN);
            view.tail_bytes <= HIBERNATING_TAIL_BYTES_MAX
                && matches!(self.sealing.state, State::Idle)
                && !self.seal_is_due(later)
        };
        let has_load = view.load_bytes != 0 || view.has_ended_load;
        let is_asked = self.place.wanted || !self.sealing.asked.is_empty();
        !has_load && !is_asked && (view.tail_bytes == 0 || is_young())
    }

    /// True if the unsealed events of all partitions take too much memory.
    pub(super) fn is_pressed(&self) -> bool {
        self.sealing.limits.pressure_bytes < self.sealing.store.tail_bytes.get()
    }

    fn seal_waits_for_release(&self, is_asked: bool) -> bool {
        let staged = self.shell.machine().transactions().staged_bytes();
        let tail = self.log.view().tail_bytes;
        let is_urgent = is_asked || self.is_pressed() && tail != 0;
        let limit = if is_urgent {
            STAGED_BYTES_MAX
        } else {
            tail.clamp(STAGED_BYTES_CHEAP, STAGED_BYTES_MAX)
        };
        limit < staged
    }

    /// True if the disk is full, and a tail of this size is worth the space that is kept for it.
    fn seal_frees_disk(&self, bytes: u64) -> bool {
        let mean = self.sealing.store.tail_bytes.get() / self.sealing.store.tails.get().max(1);
        mean.clamp(FULL_DISK_TAIL_BYTES_MIN, PRESSURE_TAIL_BYTES_MIN) <= bytes
            && !self.place.has_room()
    }

    fn seal_is_due(&self, now: Time) -> bool {
        let view = self.log.view();
        let limits = &self.sealing.limits;
        // The rows of transactions leave the log as soon as events would, even if they abort.
        let has_old_steps = || {
            self.writer.unsealed_since.is_some_and(|since| limits.policy.age_max <= since.elapsed())
        };
        if view.has_ended_load || self.seal_frees_disk(view.tail_bytes + view.load_bytes) {
            return true;
        }
        if view.load_bytes != 0 {
            let is_large = limits.policy.bytes_max <= view.tail_bytes + view.load_bytes;
            return is_large || has_old_steps() || self.is_pressed();
        }
        if view.tail_bytes == 0 {
            return has_old_steps() || EVENTLESS_LOG_BYTES_MAX < self.shell.status().log_bytes;
        }
        let share = limits.pressure_bytes / self.sealing.store.tails.get().max(1);
        let policy = self.log.stream().definition.schema.topic().seal_policy(limits.policy);
        policy.due(view.tail_bytes, view.tail_oldest, now)
            || self.is_pressed() && PRESSURE_TAIL_BYTES_MIN.min(share) < view.tail_bytes
    }
}

impl Receive<Sealed> for PartitionActor {
    fn receive(&mut self, Sealed(result): Sealed) {
        match result {
            Ok(through) => {
                let before = std::mem::replace(&mut self.sealing.state, State::Idle);
                self.step(Input::Truncate { through });
                let State::InProgress { checkpoint, callers } = before else { return };
                reply_all(callers, &Ok(()));
                if std::mem::take(&mut self.place.wanted) {
                    self.step(Input::OfferCheckpoint { checkpoint });
                }
            }
            Err(error) => {
                let stream = &self.log.stream().definition.name;
                tracing::error!(%stream, partition = %self.number, %error, "failed to seal the tail");
                self.metrics.seal_failed();
                let before = std::mem::replace(&mut self.sealing.state, back_off(FAILED_WAIT));
                if let State::InProgress { callers, .. } = before {
                    let (partition, reason) =
                        (self.number, format!("failed to seal the tail: {error}"));
                    reply_all(callers, &Err(ReadError::NotServed { partition, reason }));
                }
            }
        }
    }
}

fn reply_all(callers: Vec<SealCaller>, sealed: &Result<(), ReadError>) {
    for caller in callers {
        // The caller may have gone away.
        let _ = caller.send(sealed.clone());
    }
}

impl Receive<Seal> for PartitionActor {
    fn receive(&mut self, Seal(caller): Seal) {
        self.sealing.asked.push(caller);
        self.seal_if_due();
    }
}

impl Receive<Trim> for PartitionActor {
    fn receive(&mut self, Trim(start, checked, caller): Trim) {
        self.compact_before(start, checked);
        reply_all(vec![caller], &Ok(()));
    }
}
