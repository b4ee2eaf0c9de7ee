//! Folds the events of one partition into one view.
//!
//! Backfill and live events use the same loop: read the next events from the log, fold them,
//! repeat. Each slice is short (see `pacing`), because all views share the view arbiters, which run
//! nothing else and may block on file reads. Checkpoints, the slices of a costly view, and backfill
//! during ingest run in the *background*: on low-priority threads, while only this actor waits.
//!
//! If retention removed events that the view still needs before this node got its replica, the
//! actor imports the state from another node (see `history`).
//!
//! A panic in a slice discards the in-memory state of this view partition only. The actor reloads
//! its last checkpoint, folds one event at a time up to the one that panics, and parks there.

mod compaction;
mod history;
mod lineage;
mod pacing;
mod slice;

use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message, StreamHandler,
    WrapFuture,
};
use alluvium_base::clock::{Moment, Stopwatch};
use alluvium_base::metrics::{Activity, ActorKind, Metrics};
use alluvium_base::panic::contain;
use alluvium_core::ids::{Offset, ViewId};
use alluvium_core::lineage::Lineage;
use alluvium_store::{EventBatch, EventReader, PartitionLog, StoreError};
use alluvium_views::fold::FoldError;
use arrow::datatypes::SchemaRef;
use tokio::sync::{oneshot, watch};
use tokio_stream::wrappers::WatchStream;

use self::pacing::{CHECKPOINT_TICKS, Pacer, is_checkpoint_due};
use self::slice::{Slice, Sliced};
use super::{Condition, Headroom, PendingCheckpoint, ViewPart, Views, reason_of};
use crate::peer::Peers;
use crate::ticker::Tick;

/// The delay after a failed checkpoint write or segment read, which allows time to free disk space
/// or repair the segment.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The mailbox capacity, for ticks, the actor's own slices and a few commands.
pub const MAILBOX_MESSAGES_MAX: usize = 64;

/// Resumes a parked view partition.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Resume;

/// Writes a checkpoint, then stops the actor.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct StopView(pub oneshot::Sender<()>);

/// The dependencies of a view actor.
#[derive(Debug)]
pub struct ViewActorArgs {
    /// The view's generation.
    pub view: ViewId,
    /// The generation that this one replaces, if its state is the same and can be copied.
    pub predecessor: Option<ViewId>,
    /// The origin of the generation's state, unless that is built from the events alone.
    pub lineage: Option<Arc<Lineage>>,
    /// The views of this node, among which a predecessor may be.
    pub views: Arc<Views>,
    /// True if the view has caught up with the log at least once in every partition.
    pub is_built: bool,
    /// True if a panic is injected until the view is resumed.
    pub panics: bool,
    /// The state to fold into.
    pub part: Arc<ViewPart>,
    /// The event log to read.
    pub log: Arc<PartitionLog>,
    /// The peer client.
    pub peers: Arc<Peers>,
    /// The columns it needs.
    pub columns: SchemaRef,
    /// Signals that events were appended.
    pub advanced: watch::Receiver<Offset>,
    /// Notified when the view partition has caught up.
    pub caught_up: actix::Recipient<CaughtUp>,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
}

/// The actor that maintains one view partition.
#[derive(Debug)]
pub struct ViewActor {
    parts: ViewActorArgs,
    /// `None` before the actor starts, and while it is parked because no reader could be opened.
    reader: Option<EventReader>,
    pace: Pacer,
    /// True if a slice is already scheduled.
    scheduled: bool,
    /// True if folding waits for the running checkpoint to free memory.
    full: bool,
    /// True if folding waits for a reader's hold to move or end, or for a compaction.
    is_held: bool,
    parked: bool,
    /// True if parked for a transient reason, with an automatic retry.
    auto_resume: bool,
    /// True if parked at a damaged segment, whose repair resumes the view before the retry.
    awaits_repair: bool,
    /// After a panic, events are folded one at a time up to this offset.
    careful_until: Option<Offset>,
    ticks: u32,
    checkpoint: CheckpointState,
    /// A stop request that waits for the running checkpoint.
    stopping: Option<oneshot::Sender<()>>,
    history: history::History,
    /// The node's applied event count at the last tick, and whether it had grown.
    applied: (u64, bool),
    activity: Arc<Activity>,
}

/// The state of checkpoint writing: idle, with the offset of the last checkpoint, or in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckpointState {
    Idle { next: Offset },
    InProgress,
}

impl ViewActor {
    /// Creates the actor without starting it.
    pub fn new(parts: ViewActorArgs) -> ViewActor {
        let next = parts.part.status().next;
        let serves = Some((parts.part.name(), parts.part.partition()));
        let activity = parts.metrics.actors().join(ActorKind::View, serves);
        // Stagger the checkpoints of views that start together.
        let turn = parts.view.0 + u64::from(parts.part.partition().0);
        let ticks = (turn % u64::from(CHECKPOINT_TICKS)) as u32;
        ViewActor {
            parts,
            reader: None,
            pace: Pacer::default(),
            scheduled: false,
            full: false,
            is_held: false,
            parked: false,
            auto_resume: false,
            awaits_repair: false,
            careful_until: None,
            ticks,
            checkpoint: CheckpointState::Idle { next },
            stopping: None,
            history: history::History::default(),
            applied: (0, false),
            activity,
        }
    }

    /// Schedules a slice after the other actors on this thread have run. A message to itself would
    /// be handled without yielding.
    fn schedule(&mut self, ctx: &mut Context<Self>) {
        self.schedule_after(1, ctx);
    }

    fn schedule_after(&mut self, waits: u32, ctx: &mut Context<Self>) {
        if self.scheduled || self.parked || self.full {
            return;
        }
        self.scheduled = true;
        let others = async move {
            for _ in 0..waits {
                tokio::task::yield_now().await;
            }
        };
        let turn = others.into_actor(self).map(|(), actor, ctx| {
            actor.scheduled = false;
            if !actor.parked {
                actor.slice(ctx);
            }
        });
        ctx.spawn(turn);
    }

    fn slice(&mut self, ctx: &mut Context<Self>) {
        let _turn = self.activity.turn();
        let rows_max = if self.careful_until.is_some() { 1 } else { self.pace.rows() };
        if self.waits_for_compaction(ctx) {
            return;
        }
        let Some(mut reader) = self.reader.take() else { return };
        let next = reader.offset();
        let allowed = self.parts.log.timeline().fold_limit().max(next).since(next);
        self.is_held = allowed == 0 && self.lag() != 0;
        if allowed == 0 {
            return self.sliced((reader, Ok(None)), ctx);
        }
        let limit = next.advance(allowed);
        let (panics, watch) = (self.parts.panics, Stopwatch::start());
        let fold = move |part: &ViewPart| {
            let slice = Slice::fold(&mut reader, limit, rows_max, part, panics, watch);
            (reader, slice)
        };
        if self.is_throttled() || self.pace.is_costly() && self.lag() != 0 {
            self.in_background(fold, Self::sliced, ctx);
        } else {
            self.sliced(fold(&self.parts.part), ctx);
        }
    }

    /// True if the view is backfilling during ingest and should throttle itself. The last slice is
    /// exempt, because ingest may never pause for as long as the view would rest.
    fn is_throttled(&self) -> bool {
        let (_, ingesting) = self.applied;
        ingesting
            && self.parts.part.status().condition == Condition::Building
            && (self.pace.rows() as u64) < self.lag()
    }

    /// Returns the number of applied events that are not yet folded.
    fn lag(&self) -> u64 {
        let next = self.parts.part.status().next;
        self.parts.log.view().end.max(next).since(next)
    }

    /// Runs `work` on a background thread. The actor handles nothing else until `then` has the
    /// result, so the effect is the same as running it inline.
    fn in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ViewPart) -> T + Send + 'static,
        then: fn(&mut Self, T, &mut Context<Self>),
        ctx: &mut Context<Self>,
    ) {
        let part = Arc::clone(&self.parts.part);
        let done = tokio::task::spawn_blocking(move || work(&part)).into_actor(self);
        ctx.wait(done.map(move |done, actor, ctx| match done {
            Ok(result) => then(actor, result, ctx),
            Err(error) => actor.park(error.to_string()),
        }));
    }

    fn sliced(&mut self, (reader, slice): (EventReader, Sliced), ctx: &mut Context<Self>) {
        self.reader = Some(reader);
        let Slice { events, folded, cost, rest } = match slice {
            Ok(Some(slice)) => slice,
            Ok(None) => return self.caught_up(),
            Err(StoreError::Gone { .. }) => return self.lacks_history(ctx),
            Err(error @ (StoreError::Tier { .. } | StoreError::TierLost { .. })) => {
                return self.park_briefly(error.to_string(), ctx);
            }
            Err(error @ StoreError::Corrupt { .. }) => {
                self.awaits_repair = self.parts.log.damage().is_some();
                return self.park_briefly(
                    format!("{error}; it resumes once the segment is repaired"),
                    ctx,
                );
            }
            Err(error) => return self.park(error.to_string()),
        };
        match folded {
            Ok(Ok(room)) => {
                self.pace.took(events.rows.num_rows(), cost);
                self.free_memory(room, ctx);
                self.folded(&events, rest, ctx);
            }
            Ok(Err(error)) => self.failed(&error),
            Err(panic) => self.panicked(&events, panic, ctx),
        }
    }

    /// Starts a checkpoint under memory pressure. Groups can be evicted once their changes are
    /// stored.
    fn free_memory(&mut self, room: Headroom, ctx: &mut Context<Self>) {
        if room != Headroom::Enough {
            self.begin_checkpoint(ctx);
        }
        self.full = room == Headroom::None && self.checkpoint == CheckpointState::InProgress;
    }

    fn folded(&mut self, events: &EventBatch, rest: Duration, ctx: &mut Context<Self>) {
        let rows = events.rows.num_rows();
        self.history.is_complete();
        self.parts.metrics.view_folded(rows as u64);
        if self.careful_until.is_some_and(|until| until <= self.parts.part.status().next) {
            self.careful_until = None;
        }
        if !self.is_throttled() {
            return self.schedule(ctx);
        }
        self.scheduled = true;
        ctx.run_later(rest, |actor, ctx| {
            actor.scheduled = false;
            actor.schedule(ctx);
        });
    }

    fn caught_up(&mut self) {
        if self.parts.part.status().condition == Condition::Building {
            self.parts.part.set_condition(Condition::Serving);
            // Sent only on the transition from building to serving.
            self.parts.caught_up.do_send(CaughtUp(self.parts.view));
        }
    }

    fn failed(&mut self, error: &FoldError) {
        let reason = reason_of(error);
        let next = self.parts.part.status().next;
        self.read_from(next);
        self.park(reason);
    }

    /// Recovers from a panic, after which the in-memory state cannot be trusted.
    fn panicked(&mut self, events: &EventBatch, panic: String, ctx: &mut Context<Self>) {
        let start = self.parts.log.view().start;
        if let Err(reason) = self.parts.part.reopen(start) {
            return self.park(reason);
        }
        self.activity.restarted();
        let next = self.parts.part.status().next;
        self.checkpoint = CheckpointState::Idle { next };
        self.read_from(next);
        if events.rows.num_rows() == 1 {
            return self.park(format!("a panic at offset {}: {panic}", events.first));
        }
        self.careful_until = Some(events.end);
        self.schedule(ctx);
    }

    /// Positions the reader at `next`. Parks if the log cannot be read.
    fn read_from(&mut self, next: Offset) {
        let (log, columns) = (Arc::clone(&self.parts.log), SchemaRef::clone(&self.parts.columns));
        match EventReader::new(log, columns, next) {
            Ok(reader) => self.reader = Some(reader),
            Err(error) => self.park(error.to_string()),
        }
    }

    fn park(&mut self, reason: String) {
        let (view, partition) = (self.parts.part.name(), self.parts.part.partition());
        // The reason may quote an event, which `DELETE` could not erase from the log.
        tracing::error!(view, %partition, "the view is parked; system.views shows the cause");
        self.parked = true;
        self.parts.part.set_condition(Condition::Parked { reason });
    }

    fn checkpoint_if_due(&mut self, ctx: &mut Context<Self>) {
        self.ticks += 1;
        let CheckpointState::Idle { next } = self.checkpoint else { return };
        let progress = self.parts.part.progress();
        if is_checkpoint_due(self.ticks, progress.next.since(next), progress.dirty_groups) {
            self.ticks = 0;
            self.parts.part.shrink_to_share();
            // The last checkpoint of an idle view becomes durable only later. On an idle node no
            // write causes that flush, and retention waits for it.
            if self.parts.log.held().is_some_and(|held| held < next) {
                self.hold();
                if progress.next == next {
                    let stored = self.parts.part.stored().clone();
                    tokio::task::spawn_blocking(move || stored.flush_if_due());
                }
            }
            self.begin_checkpoint(ctx);
        }
    }

    fn begin_checkpoint(&mut self, ctx: &mut Context<Self>) {
        let next = self.parts.part.status().next;
        if self.checkpoint == CheckpointState::InProgress
            || self.checkpoint == (CheckpointState::Idle { next })
        {
            return;
        }
        self.take_checkpoint(ctx);
    }

    fn take_checkpoint(&mut self, ctx: &mut Context<Self>) {
        self.checkpoint = CheckpointState::InProgress;
        let take = |part: &ViewPart| match contain(|| part.checkpoint()) {
            Ok(taken) => taken.map_err(|error| reason_of(&error)),
            Err(panic) => Err(format!("a panic during its checkpoint: {panic}")),
        };
        self.in_background(take, Self::write_checkpoint, ctx);
    }

    fn write_checkpoint(
        &mut self,
        taken: Result<PendingCheckpoint, String>,
        ctx: &mut Context<Self>,
    ) {
        let taken = match taken {
            Ok(taken) => taken,
            Err(reason) => return self.park(reason),
        };
        let next = self.parts.part.status().next;
        let part = Arc::clone(&self.parts.part);
        // The write may block on the database's own threads.
        let written = tokio::task::spawn_blocking(move || part.write(&taken).map(|()| taken));
        let done = written.into_actor(self).map(move |written, actor, ctx| {
            match written {
                Ok(Ok(taken)) if actor.parts.part.checkpointed(&taken) => {
                    actor.checkpoint = CheckpointState::Idle { next };
                    actor.hold();
                }
                // The state was reloaded meanwhile and has its own checkpoints.
                Ok(Ok(_)) => {}
                Ok(Err(error)) => actor.not_written(&error.to_string(), ctx),
                Err(error) => actor.not_written(&error.to_string(), ctx),
            }
            if let Some(done) = actor.stopping.take() {
                return actor.stop_soon(done, ctx);
            }
            if std::mem::take(&mut actor.full) {
                actor.schedule(ctx);
            }
        });
        ctx.spawn(done);
    }

    /// Handles a failed checkpoint write, usually a full disk. The changes were already counted as
    /// stored, so the actor parks and reloads its state after a delay.
    fn not_written(&mut self, reason: &str, ctx: &mut Context<Self>) {
        if self.history.is_awaited() {
            return;
        }
        let reason = format!(
            "its checkpoint could not be written: {reason}; it resumes automatically once a write \
             succeeds"
        );
        self.park_briefly(reason, ctx);
    }

    /// Parks for a cause that may go away, and tries again after a delay.
    fn park_briefly(&mut self, reason: String, ctx: &mut Context<Self>) {
        self.park(reason);
        self.auto_resume = true;
        ctx.run_later(RETRY_INTERVAL, |actor, ctx| {
            if actor.auto_resume {
                actor.resume(ctx);
            }
        });
    }

    fn resume(&mut self, ctx: &mut Context<Self>) {
        (self.auto_resume, self.awaits_repair) = (false, false);
        self.full = false;
        let start = self.parts.log.view().start;
        if let Err(reason) = self.parts.part.reopen(start) {
            return self.park(reason);
        }
        self.activity.restarted();
        let next = self.parts.part.status().next;
        self.checkpoint = CheckpointState::Idle { next };
        self.parked = false;
        self.parts.part.set_condition(Condition::Building);
        self.read_from(next);
        self.schedule(ctx);
    }

    /// Stops the actor, as soon as no import is running.
    fn stop_soon(&mut self, done: oneshot::Sender<()>, ctx: &mut Context<Self>) {
        if let Some(done) = self.history.give_up(done) {
            self.end(done, ctx);
        }
    }

    fn end(&self, done: oneshot::Sender<()>, ctx: &mut Context<Self>) {
        if !self.parked && self.checkpoint != CheckpointState::InProgress {
            let part = &self.parts.part;
            let written = contain(|| part.checkpoint().map(|taken| part.write(&taken)));
            if !matches!(written, Ok(Ok(Ok(())))) {
                tracing::warn!(view = part.name(), "failed to write the final checkpoint");
            }
        }
        // The stored state may be deleted next. A late checkpoint would then look complete, and a
        // late read would find no groups.
        self.parts.part.stop();
        self.parts.log.release(self.parts.view);
        ctx.stop();
        // The caller may have gone away.
        let _ = done.send(());
    }

    /// Makes retention keep the events that this view partition would fold again after a crash.
    fn hold(&self) {
        match self.parts.part.stored().durable_next() {
            Ok(Some(next)) => self.parts.log.hold(self.parts.view, next),
            Ok(None) => {}
            Err(error) => {
                tracing::warn!(%error, view = self.parts.part.name(), "failed to read view state")
            }
        }
    }
}

impl Actor for ViewActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let next = self.parts.part.status().next;
        self.parts.log.hold(self.parts.view, next);
        if self.begins_late(next) {
            self.import_history(ctx);
        } else {
            self.remove_predecessor();
            self.read_from(next);
        }
        ctx.add_stream(WatchStream::new(self.parts.advanced.clone()));
    }
}

impl StreamHandler<Offset> for ViewActor {
    fn handle(&mut self, _end: Offset, ctx: &mut Self::Context) {
        self.schedule_after(self.pace.waits(), ctx);
    }

    // The partition stopped. This actor keeps running until it is told to stop.
    fn finished(&mut self, _ctx: &mut Self::Context) {}
}

impl Handler<Tick> for ViewActor {
    type Result = ();

    fn handle(&mut self, _tick: Tick, ctx: &mut Self::Context) {
        let _turn = self.activity.turn();
        let lag = self.lag();
        self.activity.set_waiting(lag);
        self.activity.set_lag(lag);
        let applied = self.parts.metrics.events_applied();
        self.applied = (applied, applied != self.applied.0);
        if let Some(reason) = self.parts.part.take_damage().filter(|_| !self.parked) {
            self.park(reason);
        }
        if self.is_held {
            self.parts.log.timeline().expire_holds(Moment::now().steady);
            self.schedule(ctx);
        }
        if self.awaits_repair && self.parts.log.damage().is_none() {
            self.resume(ctx);
        }
        if !self.parked {
            self.checkpoint_if_due(ctx);
        }
    }
}

impl Handler<Resume> for ViewActor {
    type Result = ();

    fn handle(&mut self, _resume: Resume, ctx: &mut Self::Context) {
        self.parts.panics = false;
        if self.parked && !self.history.is_awaited() {
            self.resume(ctx);
        }
    }
}

impl Handler<StopView> for ViewActor {
    type Result = ();

    fn handle(&mut self, StopView(done): StopView, ctx: &mut Self::Context) {
        // The final checkpoint follows the running one. The next generation may inherit it.
        if !self.parked && self.checkpoint == CheckpointState::InProgress {
            self.stopping = Some(done);
        } else {
            self.stop_soon(done, ctx);
        }
    }
}

/// Reports that a view partition has folded all available events.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct CaughtUp(pub ViewId);
