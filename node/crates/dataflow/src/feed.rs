//! Passes the changes of a dataflow's result to its subscribers.
//!
//! A step never waits for a subscriber. Subscribers share the changes, which count against one
//! budget for the node. When that is used up, the subscribers that are behind are cut off.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use alluvium_core::ids::StreamId;
use alluvium_core::stream::Frontier;
use alluvium_formats::rows::own_bytes;
use alluvium_views::dataflow::Changes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The size of the changes that may wait for one subscriber.
pub const BACKLOG_BYTES_MAX: usize = 64 << 20;

/// The size that is assumed for a message besides its rows.
const MESSAGE_BYTES: usize = 1_024;

/// A message to a subscriber.
#[derive(Clone, Debug)]
pub enum Update {
    /// The changes of one step.
    Rows(Arc<Changes>),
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
    pub(crate) reply: oneshot::Sender<Updates>,
}

/// The changes that wait for the subscribers of all copies.
#[derive(Debug)]
pub struct Backlog {
    bytes_max: usize,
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
    updates: VecDeque<Arc<Waiting>>,
    bytes: usize,
    has_overflowed: bool,
    is_closed: bool,
}

/// The subscribers of one copy.
#[derive(Debug, Default)]
pub struct Feed(Vec<(Weak<Queue>, Arc<Backlog>)>);

/// The receiving end of one subscriber.
#[derive(Debug)]
pub struct Updates(Arc<Queue>);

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
        while self.bytes_max < self.bytes.load(Ordering::Relaxed) {
            let queues: Vec<_> = self.queues.lock().iter().filter_map(Weak::upgrade).collect();
            let sized = queues.iter().map(|queue| (queue.state.lock().bytes, queue));
            let Some((1.., longest)) = sized.max_by_key(|(bytes, _)| *bytes) else { return };
            longest.cut_off();
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Queue {
    fn cut_off(&self) {
        *self.state.lock() = Queued { has_overflowed: true, ..Queued::default() };
        self.changed.notify_one();
    }

    fn push(&self, waiting: &Arc<Waiting>) {
        let mut state = self.state.lock();
        if state.has_overflowed || BACKLOG_BYTES_MAX < state.bytes {
            drop(state);
            return self.cut_off();
        }
        state.bytes += waiting.bytes;
        state.updates.push_back(Arc::clone(waiting));
        self.changed.notify_one();
    }
}

impl Feed {
    /// Adds a subscriber, whose queue counts against `backlog`.
    pub fn subscribe(&mut self, backlog: &Arc<Backlog>) -> Updates {
        let queue = Arc::new(Queue::default());
        let mut all = backlog.queues.lock();
        all.retain(|queue| queue.strong_count() != 0);
        all.push(Arc::downgrade(&queue));
        self.0.push((Arc::downgrade(&queue), Arc::clone(backlog)));
        Updates(queue)
    }

    pub(crate) fn has_subscribers(&self) -> bool {
        self.0.iter().any(|(queue, _)| queue.strong_count() != 0)
    }

    /// Sends an update. `update` is not called if there is no subscriber.
    pub fn send(&mut self, update: impl FnOnce() -> Update) {
        self.0.retain(|(queue, _)| queue.strong_count() != 0);
        let Some((_, backlog)) = self.0.first() else { return };
        let update = update();
        let mut bytes = MESSAGE_BYTES;
        if let Update::Rows(changes) = &update {
            // Shedding comes first, so that one large step cuts off no subscriber that keeps up.
            backlog.shed();
            bytes += own_bytes(&changes.rows);
        }
        backlog.bytes.fetch_add(bytes, Ordering::Relaxed);
        let waiting = Arc::new(Waiting { update, bytes, backlog: Arc::clone(backlog) });
        self.0.iter().filter_map(|(queue, _)| queue.upgrade()).for_each(|it| it.push(&waiting));
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        for queue in self.0.iter().filter_map(|(queue, _)| queue.upgrade()) {
            queue.state.lock().is_closed = true;
            queue.changed.notify_one();
        }
    }
}

impl Updates {
    /// Returns the next update, or `None` once the copy has been discarded.
    pub async fn next(&mut self) -> Option<Update> {
        loop {
            {
                let mut state = self.0.state.lock();
                if let Some(waiting) = state.updates.pop_front() {
                    state.bytes -= waiting.bytes;
                    return Some(waiting.update.clone());
                }
                if state.has_overflowed || state.is_closed {
                    return state.has_overflowed.then_some(Update::Overflow);
                }
            }
            self.0.changed.notified().await;
        }
    }
}
