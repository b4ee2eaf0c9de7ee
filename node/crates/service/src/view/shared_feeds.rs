//! Reads the changes of a fold, stream or change log once for all subscribers that have a key.
//!
//! One task for each source follows it from the present and publishes to a [`Feed`], which finds
//! the subscribers of each row. The task ends when it has no subscribers, or meets anything
//! unusual, such as an error.
//!
//! The feed is only a shortcut. A subscriber keeps its own frontier, and reads the source itself
//! while it is behind the feed, or after it has been cut off.
//!
//! Invariant: a subscriber gets changes up to a frontier only if they include every change with its
//! key between its own frontier and that one.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use alluvium_core::ids::{Offset, StreamId, ViewId};
use alluvium_core::stream::Frontier;
use alluvium_dataflow::feed::{Backlog, Feed, Update, Updates};
use alluvium_dataflow::request::Frontiers;
use alluvium_dataflow::routing::Key;
use alluvium_formats::rows::own_bytes;
use alluvium_views::dataflow::Changes;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::changes::Parts;
use super::direct::{Channels, Loan, StepEnd};

/// The interval at which a feed checks that it still has subscribers.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The most that one subscriber gathers for a frontier. Beyond that it reads the source itself.
const GATHERED_BYTES_MAX: usize = 16 << 20;

/// The size from which the parts of a step are published before its end.
const HELD_BYTES_MAX: usize = 1 << 20;

/// The epochs of a change log, each by the end of its first published step.
type Epochs = Arc<Mutex<BTreeMap<Offset, ViewId>>>;

/// The feeds of a node's folds and streams.
#[derive(Debug)]
pub(crate) struct SharedFeeds {
    backlog: Arc<Backlog>,
    feeds: Mutex<Vec<(Source, Weak<Mutex<SharedFeed>>)>>,
}

/// What a feed follows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub stream: StreamId,
    /// The generation of a fold over the stream, or `None` for its events or its logged changes.
    pub view: Option<ViewId>,
    /// The columns, which a stream can change.
    pub schema: SchemaRef,
}

/// The sending end of a feed.
pub(crate) struct Publisher {
    stream: StreamId,
    shared: Arc<Mutex<SharedFeed>>,
    /// The parts of the present step that some subscriber wants, and their size.
    held: Vec<Changes>,
    held_bytes: usize,
}

/// The receiving end of one subscriber.
#[derive(Debug)]
pub struct KeyedReader {
    stream: StreamId,
    /// The last frontiers. Those of a change log include the streams of its view.
    pub(crate) frontiers: Arc<Frontiers>,
    updates: Updates,
    /// The frontier after which `gathered` and `updates` have all changes with the key.
    start: Frontier,
    /// The changes whose frontier has not arrived yet.
    gathered: Vec<Arc<Changes>>,
    gathered_bytes: usize,
    epochs: Epochs,
    channels: Arc<Mutex<Channels>>,
}

/// What a subscriber does next.
pub(crate) enum Next {
    /// It sends these changes, which lead to the frontier. They may begin before its own. There are
    /// none if the feed only reports its progress.
    Changes(Vec<Arc<Changes>>, Frontier),
    /// It reads the source itself, and then asks again.
    Behind,
    /// It reads the source itself, and then joins anew.
    Closed,
}

#[derive(Debug)]
struct SharedFeed {
    stream: StreamId,
    feed: Feed,
    /// The frontier up to which changes have been published.
    reached: Frontier,
    epochs: Epochs,
    channels: Arc<Mutex<Channels>>,
}

impl SharedFeeds {
    pub fn new(backlog: Arc<Backlog>) -> SharedFeeds {
        SharedFeeds { backlog, feeds: Mutex::default() }
    }

    /// Subscribes to the feed of a source. If there is none, `publish` is started at the frontier
    /// that `present` finds. Returns `None` if it finds none.
    pub async fn join(
        &self,
        source: Source,
        key: &Key,
        present: BoxFuture<'_, Option<Frontier>>,
        publish: impl FnOnce(Publisher, Frontier) -> BoxFuture<'static, ()>,
    ) -> Option<KeyedReader> {
        let running = find(&self.feeds.lock(), &source);
        if let Some(shared) = running {
            return Some(self.subscribe(&shared, key));
        }
        let reached = present.await?;

        // Another subscriber may have started the feed meanwhile.
        let mut feeds = self.feeds.lock();
        if let Some(shared) = find(&feeds, &source) {
            return Some(self.subscribe(&shared, key));
        }
        let shared = SharedFeed {
            stream: source.stream,
            feed: Feed::default(),
            reached: reached.clone(),
            epochs: Epochs::default(),
            channels: Arc::default(),
        };
        let shared = Arc::new(Mutex::new(shared));
        let reader = self.subscribe(&shared, key);
        let publisher = Publisher {
            stream: source.stream,
            shared: Arc::clone(&shared),
            held: Vec::new(),
            held_bytes: 0,
        };
        feeds.retain(|(_, shared)| shared.strong_count() != 0);
        feeds.push((source, Arc::downgrade(&shared)));

        // The task owns the feed, so its end closes the queues.
        let publishing = publish(publisher, reached);
        tokio::spawn(async move {
            tokio::select! {
                () = publishing => {}
                () = abandoned(&shared) => {}
            }
        });
        Some(reader)
    }

    fn subscribe(&self, shared: &Mutex<SharedFeed>, key: &Key) -> KeyedReader {
        let mut shared = shared.lock();
        let updates = shared.feed.subscribe_to(Some(key), &self.backlog);
        KeyedReader {
            stream: shared.stream,
            frontiers: Arc::default(),
            updates,
            start: shared.reached.clone(),
            gathered: Vec::new(),
            gathered_bytes: 0,
            epochs: Arc::clone(&shared.epochs),
            channels: Arc::clone(&shared.channels),
        }
    }
}

fn find(
    feeds: &[(Source, Weak<Mutex<SharedFeed>>)],
    source: &Source,
) -> Option<Arc<Mutex<SharedFeed>>> {
    feeds.iter().filter(|feed| feed.0 == *source).find_map(|feed| feed.1.upgrade())
}

/// Completes when a feed has no subscribers.
async fn abandoned(shared: &Mutex<SharedFeed>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !shared.lock().feed.has_subscribers() {
            return;
        }
    }
}

impl Publisher {
    /// Publishes all changes from the previous frontier to this one. Nobody joins in between.
    pub fn publish(&self, changes: Vec<Changes>, frontier: &Frontier) {
        self.publish_with(changes, frontier, Frontiers::new());
    }

    /// Like [`Publisher::publish`], with the frontiers of further streams.
    fn publish_with(&self, changes: Vec<Changes>, frontier: &Frontier, mut frontiers: Frontiers) {
        let mut shared = self.shared.lock();
        frontiers.insert(self.stream, frontier.clone());
        shared.feed.end_step(changes, frontiers);
        shared.reached.clone_from(frontier);
    }

    /// Adds changes whose frontier is yet to come. `inside` must lie between the previous frontier
    /// and that one, so that a subscriber who joins meanwhile reads them itself.
    ///
    /// The parts are joined in their order, so that most subscribers get one message for a step.
    pub fn add_part(&mut self, changes: &Changes, inside: Frontier) -> Result<(), ArrowError> {
        let mut shared = self.shared.lock();
        shared.reached = inside;
        let wanted = shared.feed.wanted(changes)?;
        drop(shared);
        if !wanted.weights.is_empty() {
            self.held_bytes += own_bytes(&wanted.rows);
            self.held.push(wanted);
        }
        if HELD_BYTES_MAX < self.held_bytes
            && let Some(held) = self.take_held()?
        {
            self.send(held, None);
        }
        Ok(())
    }

    /// Publishes the frontier of the added parts, with those of further streams.
    pub fn end_step(
        &mut self,
        frontier: &Frontier,
        further: Frontiers,
        end: &StepEnd,
    ) -> Result<(), ArrowError> {
        if let Some(held) = self.take_held()? {
            self.send(held, Some(end));
        }
        self.publish_with(Vec::new(), frontier, further);
        Ok(())
    }

    /// Sends added parts. `end` is given with the last of a step.
    fn send(&self, changes: Changes, end: Option<&StepEnd>) {
        let SharedFeed { feed, channels, .. } = &mut *self.shared.lock();
        let mut channels = channels.lock();
        feed.send_or_divert(changes, end.is_some(), |changes, routed| match end {
            Some(end) => channels.send(changes, end, routed),
            None => channels.give_up(routed),
        });
    }

    fn take_held(&mut self) -> Result<Option<Changes>, ArrowError> {
        self.held_bytes = 0;
        let parts = std::mem::take(&mut self.held);
        let Some(first) = parts.first() else { return Ok(None) };
        let rows = concat_batches(first.rows.schema_ref(), parts.iter().map(|part| &part.rows))?;
        Ok(Some(Changes { rows, weights: parts.into_iter().flat_map(|it| it.weights).collect() }))
    }

    /// Records the epoch of the steps that end at `offset` or later.
    pub fn begin_epoch(&self, offset: Offset, epoch: ViewId) {
        self.shared.lock().epochs.lock().insert(offset, epoch);
    }
}

impl KeyedReader {
    /// Waits for news for a subscriber that has sent all changes before `since`. Cancelling it
    /// loses nothing.
    pub(crate) async fn next(&mut self, since: &Frontier) -> Next {
        while includes(since, &self.start) {
            match self.updates.next().await {
                Some(Update::Rows(changes)) => {
                    self.gathered_bytes += own_bytes(&changes.rows);
                    if GATHERED_BYTES_MAX < self.gathered_bytes {
                        return Next::Closed;
                    }
                    self.gathered.push(changes);
                }
                Some(Update::Reached(frontiers)) => {
                    let changes = std::mem::take(&mut self.gathered);
                    self.gathered_bytes = 0;
                    self.start = frontiers.get(&self.stream).cloned().unwrap_or_default();
                    self.frontiers = frontiers;

                    // Skip what the subscriber has read itself. If it is ahead in only some
                    // partitions, it reads the others too, so that its frontier never moves back.
                    let is_repeated = !changes.is_empty() && includes(since, &self.start);
                    if includes(&self.start, since) && !is_repeated {
                        return Next::Changes(changes, self.start.clone());
                    }
                }
                Some(Update::Dropped(_)) => {}
                Some(Update::Overflow | Update::Interrupted(_)) | None => return Next::Closed,
            }
        }
        Next::Behind
    }

    /// Lets the feed of a change log send to `parts` while the subscriber waits, if that has sent
    /// all changes before `since`, and the feed has all later ones.
    pub(crate) fn lend(&self, parts: &Parts, name: &str, since: &Frontier) -> Option<Loan> {
        if !self.gathered.is_empty() || !includes(since, &self.start) {
            return None;
        }
        Loan::begin(&self.channels, &self.updates, parts, name, *since.0.values().next()?)
    }

    /// Returns the epoch of the step that ends at `offset`, if the source is a change log.
    pub(crate) fn epoch_at(&self, offset: Offset) -> Option<ViewId> {
        self.epochs.lock().range(..=offset).next_back().map(|(_, epoch)| *epoch)
    }
}

/// Returns true if no partition of `frontier` lies before `floor`.
fn includes(frontier: &Frontier, floor: &Frontier) -> bool {
    let offset = |partition| frontier.0.get(partition).copied().unwrap_or_default();
    floor.0.iter().all(|(partition, end)| *end <= offset(partition))
}
