//! Streams the changes of a view from its log.
//!
//! A subscription's only state is the [`Position`] of a mark, which means the same on every node.
//! A subscriber whose condition has a key gets live changes from a shared feed, and reads the log
//! itself whenever that does not cover its position.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::ViewId;
use alluvium_core::stream::Frontier;
use alluvium_core::view::ChangeLog;
use alluvium_dataflow::maintainer::ends;
use alluvium_dataflow::request::{Frontiers, includes};
use alluvium_dataflow::routing::Key;
use alluvium_query::change_records::{EncodedRows, Step};
use alluvium_query::host::Freshness;
use alluvium_query::{ErrorKind, Followed, Literal, PinnedLog, RowFilter, SqlError};
use alluvium_runtime::ingest::streams::ServedStream;
use futures::future::ready;
use futures::{FutureExt, StreamExt, TryStreamExt};

use super::tail::{Item, Position, Tail};
use super::{LoggedView, PARTITION, engine, implicit};
use crate::node::Node;
use crate::view::changes::UPSERT;
use crate::view::replays::Turn;
use crate::view::row_sender::{End, RowSender, until_end};
use crate::view::shared_feeds::{KeyedReader, Next, Publisher, Source};
use crate::view::{
    Begin, Parts, Subscribe, ViewAccessError, optional_condition, stored_changes,
    subscribe_filtered, under_policies,
};

/// The longest wait of a new subscriber for the log to have all acknowledged events, and the
/// bounds of the pause between two looks.
const CATCH_UP_MAX: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The same for an implicit log. The subscriber then follows this node's copy, and cannot resume.
const IMPLICIT_CATCH_UP_MAX: Duration = Duration::from_secs(10);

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

/// The step after which a subscription begins.
struct Start {
    log: Arc<ServedStream>,
    records: PinnedLog,
    step: Step,
}

/// Streams the changes of a view or table, from its change log if it has one. See
/// [`subscribe_filtered`] for the parameters.
pub async fn subscribe_to_view(
    node: &Arc<Node>,
    request: &Subscribe,
    parameters: &[Literal],
    filter: Option<Arc<RowFilter>>,
    parts: Parts,
) {
    let log = Box::pin(implicit::ensure(node, &request.view)).await;
    subscribe_with_log(node, log, Steps::Combined, request, parameters, filter, parts).await;
}

/// Like [`subscribe_to_view`], from this log or from none.
pub(crate) async fn subscribe_with_log(
    node: &Arc<Node>,
    log: Option<ChangeLog>,
    steps: Steps,
    request: &Subscribe,
    parameters: &[Literal],
    filter: Option<Arc<RowFilter>>,
    parts: Parts,
) {
    let reader = node.view_reader.as_ref();
    let Some(log) = log else {
        return Box::pin(subscribe_filtered(reader, request, parameters, filter, parts)).await;
    };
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
    async fn run(mut self, from: &Begin) -> Result<Infallible, End> {
        let is_implicit = self.view.log.is_implicit();
        let found = match from {
            Begin::Now | Begin::Snapshot => self.find_present().await?,
            Begin::Frontier { frontier, view, .. }
                if is_implicit && !view.is_some_and(implicit::is_position) =>
            {
                self.find_present().await?.filter(|it| self.is_unchanged(&it.step, frontier, *view))
            }
            Begin::Frontier { frontier, view, .. } => {
                Some(self.find_earlier(frontier, *view).await?)
            }
        };
        let Some(Start { log, records, step }) = found else {
            let unlogged =
                stored_changes::Subscription { engine: &engine(self.node), sender: self.sender };
            return Box::pin(unlogged.run(from)).await;
        };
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

    /// Waits for a step that includes all acknowledged events. Returns `None` if an implicit log
    /// lags.
    async fn find_present(&self) -> Result<Option<Start>, End> {
        let is_implicit = self.view.log.is_implicit();
        let engine = engine(self.node);
        let stream = self.view.log.stream_name();
        let mut floor = None;
        let waited = Stopwatch::start();
        while waited.elapsed() < CATCH_UP_MAX {
            if is_implicit && IMPLICIT_CATCH_UP_MAX < waited.elapsed() {
                return Ok(None);
            }
            // The view may get another generation meanwhile, which can read other streams.
            let view = self.view.present(self.node)?;
            if view.codec.layout() != self.view.codec.layout()
                || is_implicit && view.rows.id() != self.view.rows.id()
            {
                return Err(self.sender.ended());
            }
            if floor.as_ref().is_none_or(|(generation, _)| *generation != view.rows.id()) {
                let inputs = view.rows.streams();
                let pins = engine.host().pin_together(inputs, &Freshness::Linearizable).await;
                let each = inputs.iter().zip(pins.map_err(SqlError::from)?);
                floor =
                    Some((view.rows.id(), each.map(|(it, pins)| (it.id, ends(&pins))).collect()));
            }

            if let Some(log) = self.node.streams.get(&stream) {
                let records = engine.pin_log(&log.stream, None).await?;
                if let Some(step) = records.last_step().await?
                    && view.matches(&step.mark, step.layout)
                    && floor.as_ref().is_some_and(|(_, floor)| includes(&step.mark.inputs, floor))
                {
                    return Ok(Some(Start { log, records, step }));
                }
            }
            tokio::time::sleep(waited.elapsed().clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
        let reason = format!(
            "the change log of view \"{}\" has not caught up; see system.views and `alluvium \
             status`, and try again",
            self.view.name
        );
        Err(SqlError::unavailable(reason).into())
    }

    /// Returns true if a step has the rows that a subscription without a log had at a frontier.
    fn is_unchanged(&self, step: &Step, frontier: &Frontier, generation: Option<ViewId>) -> bool {
        step.mark.inputs.values().eq([frontier])
            && generation.is_none_or(|generation| generation == self.view.rows.id())
            && self.has_rows_by_frontier()
    }

    /// Returns true if the frontiers of the view's streams determine its rows.
    fn has_rows_by_frontier(&self) -> bool {
        let rows = &self.view.rows;
        !rows.reads_time() && !rows.has_erasures(engine(self.node).host().as_ref())
    }

    /// Finds the step whose frontier the subscriber has.
    async fn find_earlier(&self, frontier: &Frontier, epoch: Option<ViewId>) -> Result<Start, End> {
        let Some(epoch) = epoch else {
            let reason = "the frontier lacks the number after its @; pass it as it was sent".into();
            return Err(End::Failed(ViewAccessError::Invalid { reason }));
        };
        let log = self.node.appends.stream(&self.view.log.stream_name()).await;
        let is_implicit = self.view.log.is_implicit();
        let replaced = || End::Failed(ViewAccessError::Replaced { view: self.view.name.clone() });
        let log = match log {
            // The frontier is of an earlier log, and this subscriber has just asked for a new one.
            Err(_) if is_implicit && self.node.availability().is_ok() => {
                return Err(replaced());
            }
            log => log.map_err(SqlError::unavailable)?,
        };
        let records = engine(self.node).pin_log(&log.stream, None).await?;
        let offset = match is_implicit {
            true => implicit::offset_of(epoch, records.offsets().end),
            false => frontier.0.get(&PARTITION).copied(),
        };

        // A position that an implicit log has not trimmed, and yet lacks, is from another log.
        let is_trimmed = offset.is_some_and(|offset| offset <= records.offsets().start);
        let unknown =
            || if is_implicit && !is_trimmed { replaced() } else { self.sender.forgotten() };
        let records = records.before(offset.ok_or_else(unknown)?);
        let step = records.last_step().await?.filter(|step| {
            self.shown(Position::of(step), &step.mark.inputs) == (frontier.clone(), epoch)
        });
        let step = step.ok_or_else(unknown)?;
        if step.layout != self.view.codec.layout()
            || is_implicit && step.mark.generation != Some(self.view.rows.id())
        {
            return Err(replaced());
        }
        Ok(Start { log, records, step })
    }

    /// Adds the rows at a step. Those of other keys are left out before the log is added up.
    async fn add_snapshot(&mut self, records: PinnedLog, step: Step) -> Result<(), End> {
        // This node's copy has the rows in order and by key, if it stands at the same step.
        if self.has_rows_by_frontier() && step.mark.generation == Some(self.view.rows.id()) {
            let Followed { mut snapshot, frontiers, updates } =
                engine(self.node).follow_key(&self.view.rows, self.key.as_ref()).await?;
            drop(updates);
            if frontiers == step.mark.inputs && self.has_rows_by_frontier() {
                while let Some(rows) = snapshot.try_next().await? {
                    self.sender.add(UPSERT, &rows).await?;
                }
                return Ok(());
            }
        }

        let turn = Turn::take().await;
        let records = records.before(step.end);
        let mut terms = records.terms(step).await?;
        if let Some(key) = self.key.clone() {
            let codec = Arc::clone(&self.view.codec);
            let restrict =
                move |rows: EncodedRows| rows.filter(&key.matches(&codec.decode(&rows)?.rows)?);
            terms = terms.map(move |rows| restrict(rows?)).boxed();
        }
        let mut sums = turn.run(records.sum(terms).await?).await?;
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
            publish(Arc::clone(self.node), tail, position, publisher).boxed()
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
            match reader.next(&position.frontier()).await {
                Next::Changes(parts, frontier) => {
                    for changes in &parts {
                        self.sender.add_changes(changes).await?;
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

    /// Returns the frontier of a step as the subscriber gets it, and the number after its `@`.
    fn shown(&self, position: Position, inputs: &Frontiers) -> (Frontier, ViewId) {
        if !self.view.log.is_implicit() {
            return (position.frontier(), position.epoch);
        }
        let frontier = inputs.get(&self.view.rows.streams()[0].id).cloned().unwrap_or_default();
        (frontier, implicit::number_of(position))
    }

    async fn finish(&mut self, position: Position, inputs: &Frontiers) -> Result<(), End> {
        let (frontier, number) = self.shown(position, inputs);
        let LoggedView { name, log, rows, .. } = self.view;
        self.sender.set_generation(number);
        let name = if log.is_implicit() { &rows.streams()[0].definition.name } else { name };
        self.sender.finish(name, frontier).await
    }
}

/// Publishes the steps after `last`, one by one. It ends at anything else, which each subscriber
/// then meets in its own reads.
async fn publish(node: Arc<Node>, mut tail: Tail, mut last: Position, publisher: Publisher) {
    publisher.begin_epoch(last.offset, last.epoch);
    while node.availability().is_ok()
        && let Ok(items) = tail.read().await
    {
        let Some(items) = items else {
            tail.wait().await;
            continue;
        };
        for item in items {
            match item {
                Item::Changes(changes) => {
                    let inside = Position { offset: last.offset.advance(1), ..last };
                    publisher.publish_part(changes, inside.frontier());
                }
                Item::StepEnd(end, inputs) => {
                    if end.epoch != last.epoch {
                        publisher.begin_epoch(end.offset, end.epoch);
                    }
                    publisher.publish_with(Vec::new(), &end.frontier(), inputs);
                    last = end;
                }
                Item::Trimmed | Item::Ended => return,
            }
        }
        tokio::task::yield_now().await;
    }
}
