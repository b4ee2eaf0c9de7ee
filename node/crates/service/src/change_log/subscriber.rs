//! Streams the changes of a view from its log.
//!
//! A subscription's only state is the [`Position`] of a mark, which means the same on every node.
//! A subscriber whose condition has a key gets live changes from a shared feed, and reads the log
//! itself whenever that does not cover its position.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_dataflow::request::Frontiers;
use alluvium_dataflow::routing::Key;
use alluvium_query::change_records::Step;
use alluvium_query::{ErrorKind, Followed, Literal, PinnedLog, RowFilter, SqlError};
use alluvium_runtime::ingest::streams::ServedStream;
use futures::future::ready;
use futures::{FutureExt, TryStreamExt};
use tokio::task::JoinSet;

use super::start::{Search, Start};
use super::tail::{Item, Position, Tail};
use super::{LoggedView, PARTITION, engine, lease};
use crate::node::Node;
use crate::view::changes::UPSERT;
use crate::view::direct::{Loan, StepEnd};
use crate::view::replays::Turn;
use crate::view::row_sender::{End, RowSender, until_end};
use crate::view::shared_feeds::{KeyedReader, Next, Publisher, Source};
use crate::view::{
    Begin, Parts, Subscribe, optional_condition, subscribe_filtered, under_policies,
};

/// The time for which a subscription outlasts a log or a cluster without a leader.
const OUTAGE_MAX: Duration = Duration::from_secs(15);

/// How a subscriber that is behind gets the steps of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Steps {
    /// Those of one read share a frontier, so that a sink needs few transactions.
    Combined,
    /// Each has its frontier, so that a row which comes and goes does not cancel.
    Apart,
}

struct Subscription<'a> {
    steps: Steps,
    node: &'a Arc<Node>,
    view: &'a LoggedView,
    sender: RowSender<'a>,
    key: Option<Key>,
}

/// Streams the changes of a view or table, from a change log if it is a view with stored rows. See
/// [`subscribe_filtered`] for the parameters. The first message follows the choice of the start.
pub async fn subscribe_to_view(
    node: &Arc<Node>,
    request: &Subscribe,
    parameters: &[Literal],
    filter: Option<Arc<RowFilter>>,
    parts: Parts,
) {
    subscribe_in_steps(node, Steps::Combined, request, parameters, filter, parts).await;
}

/// Like [`subscribe_to_view`], with a choice of [`Steps`].
pub(crate) async fn subscribe_in_steps(
    node: &Arc<Node>,
    steps: Steps,
    request: &Subscribe,
    parameters: &[Literal],
    filter: Option<Arc<RowFilter>>,
    parts: Parts,
) {
    let reader = node.view_reader.as_ref();
    let log = match Box::pin(lease::acquire(node, &request.view)).await {
        Ok(log) => log,
        // The send fails only if the subscriber is gone.
        Err(error) => return drop(parts.send(Err(error)).await),
    };
    let Some(log) = log else {
        return Box::pin(subscribe_filtered(reader, request, parameters, filter, parts)).await;
    };

    // Dropping the set ends the renewals.
    let mut renewals = JoinSet::new();
    if log.is_implicit() {
        renewals.spawn(lease::hold(Arc::clone(node), log));
    }
    let parts = &parts;
    let follow = |filter| async move {
        let view = &LoggedView::of_stream(node, &log.stream_name())?;
        let condition =
            optional_condition(reader, &view.rows.schema, &request.condition, parameters)?;
        let sender = RowSender::new(&view.name, &view.rows, filter, condition, parts);
        let subscription = Subscription { steps, node, view, key: sender.key(), sender };
        until_end(parts, subscription.run(&request.from).boxed()).await
    };
    Box::pin(under_policies(request, filter, parts, follow)).await;
}

impl Subscription<'_> {
    async fn run(mut self, from: &Begin) -> Result<!, End> {
        let search = Search {
            node: self.node,
            view: self.view,
            sender: &self.sender,
            key: self.key.as_ref(),
        };
        let Start { log, records, step } = Box::pin(search.find(from)).await?;
        let start = Position::of(&step);
        self.sender.set_generation(start.epoch);
        self.sender.send_schema().await?;
        if *from == Begin::Snapshot {
            let inputs = step.mark.inputs.clone();
            Box::pin(self.add_snapshot(records, step)).await?;
            self.finish(start, &inputs).await?;
        } else {
            drop(records);
        }

        // The position is `None` inside a step.
        let mut position = Some(start);
        let mut tail = Tail::new(self.node, &log, self.view, start.offset);
        let mut available = Stopwatch::start();
        let mut feed = None;
        loop {
            if let Some(position) = position.as_mut().filter(|_| feed.is_some()) {
                self.follow_feed(&mut feed, position).await?;
                tail.next = tail.next.max(position.offset);
                available = Stopwatch::start();
            }
            let read = match &self.key {
                Some(key) => tail.read_key(key).await,
                None => tail.read().await,
            };
            let problem = match read {
                Ok(Some(items)) => {
                    self.send(items, &mut position).await?;
                    available = Stopwatch::start();
                    tokio::task::yield_now().await;
                    continue;
                }
                // A node that is cut off from its cluster would otherwise seem to have no changes.
                Ok(None) => self.node.availability().err().map(SqlError::unavailable),
                Err(error) if error.kind() == ErrorKind::Unavailable => Some(error),
                Err(error) => return Err(error.into()),
            };
            match problem {
                Some(error) if OUTAGE_MAX < available.elapsed() => return Err(error.into()),
                Some(_) => {}
                None => {
                    available = Stopwatch::start();
                    if let Some(position) = position.filter(|_| feed.is_none()) {
                        feed = self.join_feed(&log, position).await;
                    }
                }
            }
            tail.wait().await;
        }
    }

    /// Adds the rows at a step. Those of other keys are left out before the log is added up.
    async fn add_snapshot(&mut self, records: PinnedLog, step: Step) -> Result<(), End> {
        // A copy has the rows in order and by key, if it stands at the same step.
        if self.view.has_rows_by_frontier(self.node)
            && step.mark.generation == Some(self.view.rows.id())
        {
            let Followed { mut snapshot, frontiers, updates, .. } =
                engine(self.node).follow_key(&self.view.rows, self.key.as_ref()).await?;
            drop(updates);
            if frontiers == step.mark.inputs && self.view.has_rows_by_frontier(self.node) {
                while let Some(rows) = snapshot.try_next().await? {
                    self.sender.add(UPSERT, &rows).await?;
                }
                return Ok(());
            }
        }

        let turn = Turn::take().await;
        let rows = records.rows(step, &self.view.rows, self.key.as_ref()).await?;
        let mut sums = turn.run(rows).await?;
        while let Some(rows) = sums.try_next().await? {
            self.sender.add_changes(&self.view.codec.decode(&rows)?).await?;
        }
        Ok(())
    }

    /// Sends the items of one read.
    async fn send(&mut self, items: Vec<Item>, position: &mut Option<Position>) -> Result<(), End> {
        let last = items.iter().rposition(|item| matches!(item, Item::StepEnd(..)));
        for (index, item) in items.into_iter().enumerate() {
            match item {
                Item::Changes(changes) => {
                    *position = None;
                    self.sender.add_changes(&changes).await?;
                }
                Item::StepEnd(end, inputs) if Some(index) == last || self.steps == Steps::Apart => {
                    *position = Some(end);
                    self.finish(end, &inputs).await?;
                }
                Item::StepEnd(..) => {}
                Item::Trimmed => return Err(self.sender.forgotten()),
                Item::Ended => return Err(self.sender.ended()),
            }
        }
        Ok(())
    }

    /// Joins the shared feed, if the subscriber has a key. A new feed begins at `position`.
    async fn join_feed(&self, log: &Arc<ServedStream>, position: Position) -> Option<KeyedReader> {
        let schema = Arc::clone(&self.view.rows.schema);
        let source = Source { stream: log.stream.id, view: None, schema };
        let start = |publisher, _| {
            let tail = Tail::new(self.node, log, self.view, position.offset);
            publish(Arc::clone(self.node), self.view.clone(), tail, position, publisher).boxed()
        };
        let present = ready(Some(position.frontier())).boxed();
        self.node.view_reader.shared_feeds.join(source, self.key.as_ref()?, present, start).await
    }

    /// Sends changes from the shared feed and advances `position`, for as long as that covers it.
    async fn follow_feed(
        &mut self,
        feed: &mut Option<KeyedReader>,
        position: &mut Position,
    ) -> Result<(), End> {
        while let Some(reader) = feed.as_mut() {
            let since = position.frontier();
            let is_exact = self.key.as_ref().is_some_and(Key::is_exact);
            let parts = self.sender.unfiltered_parts().filter(|_| is_exact);
            let loan =
                parts.and_then(|parts| reader.lend(parts, self.view.frontier_name(), &since));
            let next = reader.next(&since).await;

            // The feed may have sent steps itself, even one after those that it has just reported.
            let sent = loan.map(Loan::end).filter(|sent| position.offset < *sent);
            if let Some(offset) = sent {
                *position =
                    Position { offset, epoch: reader.epoch_at(offset).unwrap_or(position.epoch) };
            }
            match next {
                Next::Changes(_, frontier) if Some(frontier.0[&PARTITION]) <= sent => {}
                Next::Changes(parts, frontier) => {
                    for changes in &parts {
                        self.sender.add_in_order(changes).await?;
                    }
                    position.offset = frontier.0[&PARTITION];
                    position.epoch = reader.epoch_at(position.offset).unwrap_or(position.epoch);
                    // A frontier without rows would reveal that a hidden row has the key.
                    if parts.is_empty() || self.sender.has_rows() {
                        self.finish(*position, &reader.frontiers).await?;
                    }
                }
                Next::Behind => break,
                Next::Closed => *feed = None,
            }
        }
        Ok(())
    }

    async fn finish(&mut self, position: Position, inputs: &Frontiers) -> Result<(), End> {
        let (frontier, number) = self.view.shown(position, inputs);
        self.sender.set_generation(number);
        self.sender.finish(self.view.frontier_name(), frontier).await
    }
}

/// Publishes the steps after `last`, one by one. It ends at anything else, which each subscriber
/// then meets in its own reads.
async fn publish(
    node: Arc<Node>,
    view: LoggedView,
    mut tail: Tail,
    mut last: Position,
    mut publisher: Publisher,
) {
    publisher.begin_epoch(last.offset, last.epoch);
    while node.availability().is_ok()
        && let Ok(items) = tail.read().await
    {
        let Some(items) = items else {
            tail.wait().await;
            continue;
        };
        for item in items {
            let published = match item {
                Item::Changes(changes) => {
                    let inside = Position { offset: last.offset.advance(1), ..last };
                    publisher.add_part(&changes, inside.frontier())
                }
                Item::StepEnd(end, inputs) => {
                    if end.epoch != last.epoch {
                        publisher.begin_epoch(end.offset, end.epoch);
                    }
                    last = end;
                    let (frontier, number) = view.shown(end, &inputs);
                    let shown = StepEnd { offset: end.offset, frontier, number };
                    publisher.end_step(&end.frontier(), inputs, &shown)
                }
                Item::Trimmed | Item::Ended => return,
            };
            if published.is_err() {
                return;
            }
        }
        tokio::task::yield_now().await;
    }
}
