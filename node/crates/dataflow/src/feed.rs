//! Passes the changes of a dataflow's result to its subscribers.
//!
//! A step never waits for a subscriber. Subscribers share the changes, which count against one
//! budget for the node. When that is used up, the subscribers that are behind are cut off.
//!
//! A subscriber with a [`Key`] is woken only by a step that has rows with that key. It gets those
//! rows and the frontiers that follow them, and other frontiers at an interval.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::Frontier;
use alluvium_formats::rows::own_bytes;
use alluvium_views::dataflow::Changes;
use arrow::array::UInt32Array;
use arrow::compute::take_record_batch;
use arrow::error::ArrowError;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, Interval, MissedTickBehavior};

use crate::routing::{Key, KeyIndex, Routed};

/// The size of the changes that may wait for one subscriber.
pub const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The size that is assumed for a message besides its rows.
const MESSAGE_BYTES: usize = 1_024;

/// The interval at which a subscriber with a key learns the frontiers that other rows have led to.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The interval is at least this much for each such subscriber of the feed, up to a limit.
const PROGRESS_INTERVAL_EACH: Duration = Duration::from_millis(5);
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The last frontiers of a feed.
type Latest = Option<Arc<BTreeMap<StreamId, Frontier>>>;

/// A message to a subscriber.
#[derive(Clone, Debug)]
pub enum Update {
    /// The changes of one step.
    Rows(Arc<Changes>),
    /// The rows that retention drops from a view with a change log. Only its writer needs them.
    Dropped(Arc<Changes>),
    /// The changes so far lead to the result at these frontiers.
    Reached(Arc<BTreeMap<StreamId, Frontier>>),
    /// The subscriber was too slow, and later changes are lost to it.
    Overflow,
    /// The changes of a shard can no longer be received, for this reason.
    Interrupted(Arc<str>),
}

/// A subscriber's request to join a feed once that has reached these frontiers.
#[derive(Debug)]
pub(crate) struct Joining {
    pub(crate) frontiers: BTreeMap<StreamId, Frontier>,
    pub(crate) key: Option<Key>,
    pub(crate) reply: oneshot::Sender<Updates>,
}

/// The changes that wait for the subscribers of all copies.
#[derive(Debug)]
pub struct Backlog {
    pub(crate) bytes_max: usize,
    bytes: AtomicUsize,
    queues: Mutex<Vec<Weak<Queue>>>,
}

/// An update that counts against the backlog until its last subscriber has taken it.
#[derive(Debug)]
struct Waiting {
    update: Update,
    bytes: usize,
    backlog: Arc<Backlog>,
}

#[derive(Debug, Default)]
struct Queue {
    state: Mutex<Queued>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Queued {
    /// Each update with the numbers of the subscriber's rows, unless it gets all.
    updates: VecDeque<(Arc<Waiting>, Option<Vec<u32>>)>,
    bytes: usize,
    /// True if rows have been queued, and the frontiers after them not yet.
    awaits_frontiers: bool,
    has_overflowed: bool,
    is_closed: bool,
}

/// The subscribers of one source of changes.
#[derive(Debug, Default)]
pub struct Feed {
    /// The subscribers that get all rows.
    unkeyed: Vec<Weak<Queue>>,
    keyed: KeyIndex<Weak<Queue>>,
    /// The subscribers with a key that have got rows since the last frontiers.
    woken: Vec<Weak<Queue>>,
    /// Shared with each subscriber that has a key, so its references count them.
    latest: Arc<Mutex<Latest>>,
    backlog: Option<Arc<Backlog>>,
    /// The time of the first report to a subscriber with a key.
    origin: Arc<OnceLock<Instant>>,
}

/// The receiving end of one subscriber.
#[derive(Debug)]
pub struct Updates {
    queue: Arc<Queue>,
    /// `None` for a subscriber without a key, which is sent all frontiers.
    progress: Option<Progress>,
}

/// Tells a subscriber with a key how far its feed has come.
#[derive(Debug)]
struct Progress {
    id: u64,
    latest: Arc<Mutex<Latest>>,
    /// The value of `latest` at the previous report, or when the subscriber joined.
    reported: Latest,
    interval: Interval,
    /// Reports are due at whole seconds after this time, so that many share a write to a socket.
    origin: Arc<OnceLock<Instant>>,
}

impl Backlog {
    /// Creates an empty backlog with a budget of `bytes_max`.
    pub fn new(bytes_max: usize) -> Arc<Backlog> {
        Arc::new(Backlog { bytes_max, bytes: AtomicUsize::new(0), queues: Mutex::default() })
    }

    /// Returns the size of the changes that wait.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Cuts off the subscribers with the longest queues until the rest is within the budget.
    fn shed(&self) {
        if self.bytes() <= self.bytes_max {
            return;
        }
        let queues: Vec<_> = self.queues.lock().iter().filter_map(Weak::upgrade).collect();
        let mut sized: Vec<_> =
            queues.iter().map(|queue| (queue.state.lock().bytes, queue)).collect();
        sized.sort_unstable_by_key(|(bytes, _)| Reverse(*bytes));
        for (bytes, queue) in sized {
            if bytes == 0 || self.bytes() <= self.bytes_max {
                return;
            }
            queue.cut_off();
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Queue {
    fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.updates.is_empty() && !state.awaits_frontiers && !state.has_overflowed
    }

    fn cut_off(&self) {
        *self.state.lock() = Queued { has_overflowed: true, ..Queued::default() };
        self.changed.notify_one();
    }

    /// Queues an update, and wakes nobody. Returns true if it has the first rows since the last
    /// frontiers.
    fn push(&self, waiting: &Arc<Waiting>, numbers: Option<Vec<u32>>) -> bool {
        let mut state = self.state.lock();
        if state.has_overflowed || BACKLOG_BYTES_MAX < state.bytes {
            drop(state);
            self.cut_off();
            return false;
        }
        let has_rows = matches!(waiting.update, Update::Rows(_));
        let is_first = has_rows && !state.awaits_frontiers;
        state.awaits_frontiers = has_rows;
        state.bytes += waiting.bytes;
        state.updates.push_back((Arc::clone(waiting), numbers));
        is_first
    }
}

impl Feed {
    /// Adds a subscriber to all rows, whose queue counts against `backlog`.
    pub fn subscribe(&mut self, backlog: &Arc<Backlog>) -> Updates {
        self.subscribe_to(None, backlog)
    }

    /// Like [`Feed::subscribe`], for the rows with a key if there is one.
    pub fn subscribe_to(&mut self, key: Option<&Key>, backlog: &Arc<Backlog>) -> Updates {
        let queue = Arc::new(Queue::default());
        let mut all = backlog.queues.lock();
        all.retain(|queue| queue.strong_count() != 0);
        all.push(Arc::downgrade(&queue));
        drop(all);
        self.backlog = Some(Arc::clone(backlog));
        self.forget_departed();

        let Some(key) = key else {
            self.unkeyed.push(Arc::downgrade(&queue));
            return Updates { queue, progress: None };
        };
        let id = self.keyed.insert(key, Arc::downgrade(&queue));
        let mut interval = tokio::time::interval(PROGRESS_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let reported = self.latest.lock().clone();
        let origin = Arc::clone(&self.origin);
        let latest = Arc::clone(&self.latest);
        let progress = Progress { id, latest, reported, interval, origin };
        Updates { queue, progress: Some(progress) }
    }

    /// Returns true if an update would have a receiver.
    #[must_use]
    pub fn has_subscribers(&self) -> bool {
        self.keyed_count() != 0 || self.unkeyed.iter().any(|queue| queue.strong_count() != 0)
    }

    /// Sends an update. `update` is not called if there is no subscriber.
    pub fn send(&mut self, update: impl FnOnce() -> Update) {
        self.deliver(update, true, |_, _| {});
    }

    /// Sends the last changes of a step and its frontiers. A subscriber with a key is woken once.
    pub fn end_step(&mut self, changes: Vec<Changes>, frontiers: BTreeMap<StreamId, Frontier>) {
        for part in changes {
            self.deliver(|| Update::Rows(Arc::new(part)), false, |_, _| {});
        }
        self.send(|| Update::Reached(Arc::new(frontiers)));
    }

    /// Sends changes to the subscribers that `divert` leaves, of those whose keys they have. The
    /// last changes of a step wake them only together with its frontiers.
    pub fn send_or_divert(
        &mut self,
        changes: Changes,
        is_last: bool,
        divert: impl FnOnce(&Changes, &mut Routed),
    ) {
        self.deliver(|| Update::Rows(Arc::new(changes)), !is_last, divert);
    }

    /// Returns the changes that have the key of some subscriber.
    ///
    /// # Errors
    /// Fails if a column cannot be converted to a key's type.
    pub fn wanted(&self, changes: &Changes) -> Result<Changes, ArrowError> {
        take(changes, self.keyed.wanted(&changes.rows)?)
    }

    /// Queues an update. `wakes` is false if subscribers with a key may wait for the frontiers.
    fn deliver(
        &mut self,
        update: impl FnOnce() -> Update,
        wakes: bool,
        divert: impl FnOnce(&Changes, &mut Routed),
    ) {
        self.forget_departed();
        let Some(backlog) = self.backlog.as_ref().filter(|_| self.has_subscribers()) else {
            return;
        };
        let update = update();
        let mut bytes = MESSAGE_BYTES;
        if let Update::Rows(changes) | Update::Dropped(changes) = &update {
            // Shedding comes first, so that one large step cuts off no subscriber that keeps up.
            backlog.shed();
            bytes += own_bytes(&changes.rows);
        }
        backlog.bytes.fetch_add(bytes, Ordering::Relaxed);
        let waiting = Arc::new(Waiting { update, bytes, backlog: Arc::clone(backlog) });
        push_to(self.unkeyed.iter(), &waiting);
        match &waiting.update {
            Update::Rows(changes) => self.route(changes, &waiting, wakes, divert),
            Update::Dropped(_) => {}
            Update::Reached(frontiers) => {
                // This comes first, so that a report is never older than frontiers from the queue.
                *self.latest.lock() = Some(Arc::clone(frontiers));
                push_to(self.woken.iter(), &waiting);
                self.woken.clear();
            }
            Update::Overflow | Update::Interrupted(_) => {
                push_to(self.keyed.subscribers(), &waiting)
            }
        }
    }

    /// Queues changes for the subscribers whose keys they have.
    fn route(
        &mut self,
        changes: &Changes,
        waiting: &Arc<Waiting>,
        wakes: bool,
        divert: impl FnOnce(&Changes, &mut Routed),
    ) {
        let Ok(mut routed) = self.keyed.route(&changes.rows) else {
            // Any of the subscribers may have lost a row.
            for queue in self.keyed.subscribers().filter_map(Weak::upgrade) {
                queue.cut_off();
            }
            return;
        };
        divert(changes, &mut routed);
        for (id, numbers) in routed {
            let subscriber = self.keyed.get(id);
            let Some(queue) = subscriber.upgrade() else { continue };
            if queue.push(waiting, Some(numbers)) {
                self.woken.push(Weak::clone(subscriber));
            }
            if wakes {
                queue.changed.notify_one();
            }
        }
    }

    /// Removes the subscribers that have gone. Those with a key wait until they are the majority,
    /// so that a step does not visit them all.
    fn forget_departed(&mut self) {
        self.unkeyed.retain(|queue| queue.strong_count() != 0);
        if 2 * self.keyed_count() < self.keyed.subscribers().len() {
            self.keyed.retain(|queue| queue.strong_count() != 0);
        }
    }

    fn keyed_count(&self) -> usize {
        Arc::strong_count(&self.latest) - 1
    }
}

fn push_to<'a>(queues: impl Iterator<Item = &'a Weak<Queue>>, waiting: &Arc<Waiting>) {
    for queue in queues.filter_map(Weak::upgrade) {
        queue.push(waiting, None);
        queue.changed.notify_one();
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let all = self.unkeyed.iter().chain(self.keyed.subscribers());
        for queue in all.filter_map(Weak::upgrade) {
            queue.state.lock().is_closed = true;
            queue.changed.notify_one();
        }
    }
}

impl Updates {
    /// Returns the id of a subscriber with a key, if it has taken all its rows and their frontiers.
    #[must_use]
    pub fn id_if_idle(&self) -> Option<u64> {
        let id = self.progress.as_ref()?.id;
        self.queue.is_idle().then_some(id)
    }

    /// Returns the next update, or `None` once the feed has ended. Cancelling it loses nothing.
    pub async fn next(&mut self) -> Option<Update> {
        loop {
            {
                let mut state = self.queue.state.lock();
                if let Some((waiting, numbers)) = state.updates.pop_front() {
                    state.bytes -= waiting.bytes;
                    drop(state);
                    return Some(match (&waiting.update, numbers) {
                        (Update::Rows(changes), Some(numbers)) => selected(changes, numbers),
                        (update, _) => update.clone(),
                    });
                }
                if state.has_overflowed || state.is_closed {
                    return state.has_overflowed.then_some(Update::Overflow);
                }
            }
            let Some(progress) = &mut self.progress else {
                self.queue.changed.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = self.queue.changed.notified() => continue,
                due = progress.interval.tick() => progress.schedule_after(due),
            }
            if let Some(update) = progress.report(&self.queue) {
                return Some(update);
            }
        }
    }
}

impl Progress {
    /// Sets the time of the report after the one that was due at `last`.
    fn schedule_after(&mut self, last: Instant) {
        let shared = PROGRESS_INTERVAL_EACH * Arc::strong_count(&self.latest) as u32;
        let due = last + shared.clamp(PROGRESS_INTERVAL, PROGRESS_INTERVAL_MAX);
        let origin = *self.origin.get_or_init(|| last);
        let seconds = due.duration_since(origin).as_secs();
        self.interval.reset_at(origin + Duration::from_secs(seconds));
    }

    /// Returns the feed's frontiers, if they are new and the subscriber has all rows before them.
    fn report(&mut self, queue: &Queue) -> Option<Update> {
        // The rows before these frontiers have been queued by now, so they are read first.
        let latest = self.latest.lock().clone()?;
        let is_new = !self.reported.as_ref().is_some_and(|known| Arc::ptr_eq(known, &latest));
        if !queue.is_idle() || !is_new {
            return None;
        }
        self.reported = Some(Arc::clone(&latest));
        Some(Update::Reached(latest))
    }
}

/// Returns the update that has only the rows with these numbers.
fn selected(changes: &Changes, numbers: Vec<u32>) -> Update {
    match take(changes, numbers) {
        Ok(changes) => Update::Rows(Arc::new(changes)),
        Err(error) => Update::Interrupted(error.to_string().into()),
    }
}

fn take(changes: &Changes, numbers: Vec<u32>) -> Result<Changes, ArrowError> {
    let weights = numbers.iter().map(|number| changes.weights[*number as usize]).collect();
    Ok(Changes { rows: take_record_batch(&changes.rows, &UInt32Array::from(numbers))?, weights })
}
