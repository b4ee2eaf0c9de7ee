//! Subscriptions to streams: history and live events through one call.
//!
//! A subscription's only state is a frontier. It reads each partition from there (`reader`), at the
//! subscriber's pace, so a slow one builds up no queue and an idle one only waits. A named consumer
//! keeps its frontier in the cluster ([`consumers`]).
//!
//! Once a stream has transactions, a subscription goes from one cut to the next, in the order of
//! append times (`backlog`). It reports a frontier only between transactions.
//!
//! A subscriber whose condition has a key gets live events from a shared feed instead (`keyed`).
//!
//! Invariant: every event after the starting point is delivered once and in partition order, is
//! filtered out, or is reported as [`Missed`].

mod backlog;
pub mod consumers;
mod keyed;
mod position;
pub mod reader;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::Frontier;
use alluvium_dataflow::routing::Key;
use alluvium_formats::rows::own_bytes;
use alluvium_query::{ErrorKind, Literal, SqlError};
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_views::fold::Evaluate;
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::SchemaRef;
use futures::future::select_all;
use tokio::sync::mpsc;

use self::backlog::{Ahead, Horizon};
use self::consumers::{Commit, Consumers};
use self::keyed::Joined;
use self::reader::{PartitionReader, Read, event_schema};
use crate::client::ClientContext;
use crate::node::Node;
use crate::read::cut;
use crate::view::groups::{keep, mask};
use crate::view::{Begin, optional_condition};

pub use self::position::Position;

/// The interval at which an idle subscription checks its stream, its privileges and its node.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a round in which the condition passed nothing, so that the next reads more.
const FILTERED_PAUSE: Duration = Duration::from_millis(20);

/// The time for which a subscription outlasts a partition or cluster without a leader, and the
/// pause between its attempts.
const OUTAGE_MAX: Duration = Duration::from_secs(15);
const OUTAGE_PAUSE: Duration = Duration::from_millis(200);

/// The size at which events are sent without a frontier, because their transaction goes on.
const GATHERED_BYTES_MAX: usize = 4 << 20;

/// The size of one read from each partition of a cut, all of which are in memory together.
const AHEAD_BYTES: usize = 8 << 20;

/// A request to subscribe to a stream.
#[derive(Clone, Debug)]
pub struct StreamRequest {
    /// A SQL predicate over the stream's columns. Empty means no filter.
    pub condition: String,
    /// The starting point. A consumer that has a position starts there instead.
    pub from: Position,
    /// The name of the consumer, if any.
    pub consumer: Option<String>,
}

/// A running subscription. Dropping it ends it.
#[derive(Debug)]
pub struct Subscription {
    /// The columns of the events.
    pub schema: SchemaRef,
    /// The messages. They start with what was missed, and the starting point as a frontier without
    /// rows. An error is the last one.
    pub messages: mpsc::Receiver<Result<Message, SqlError>>,
}

/// A message to a subscriber.
#[derive(Debug)]
pub enum Message {
    /// Events, possibly none, and the point from which to resume after them. Without one, they may
    /// end inside a transaction, and more events follow.
    Events(RecordBatch, Option<Reached>),
    /// Events that retention deleted before they were delivered.
    Missed(Missed),
}

/// A frontier of a stream. Its text is what `FROM` and `ADVANCE CONSUMER` take.
#[derive(Clone, Debug)]
pub struct Reached {
    /// The stream's name.
    pub stream: String,
    /// The stream's id, which tells it from a later one with the same name.
    pub id: StreamId,
    /// The offsets.
    pub frontier: Frontier,
}

/// The events of a partition that a subscriber will never get.
#[derive(Clone, Debug)]
pub struct Missed {
    /// The partition.
    pub partition: PartitionNumber,
    /// The offsets.
    pub offsets: Range<Offset>,
}

struct Follower {
    node: Arc<Node>,
    by: ClientContext,
    schema: SchemaRef,
    condition: Option<Arc<dyn Evaluate>>,
    /// The values that the condition requires, by which the shared feed finds the subscriber.
    key: Option<Key>,
    joined: Option<Joined>,
    /// By partition number.
    readers: Vec<PartitionReader>,
    reached: Reached,
    /// The cut to read up to, by partition number. Empty between two cuts.
    cut: Vec<Offset>,
    /// The events of the cut that have been read after `reached`, by partition number.
    ahead: Vec<Option<Ahead>>,
    /// The horizon up to which the events of the cut have been gathered.
    horizon: Horizon,
    /// The events before `reached` that wait for the rest of their transactions.
    gathered: Vec<RecordBatch>,
    /// Measures the time since the frontier was sent, if it has advanced since.
    unsent: Option<Stopwatch>,
    messages: mpsc::Sender<Result<Message, SqlError>>,
}

impl std::fmt::Display for Reached {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&Begin::text_of(&self.stream, &self.frontier, ViewId(self.id.0)))
    }
}

impl std::fmt::Display for Missed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Missed { partition, offsets: Range { start, end } } = self;
        let count = end.since(*start);
        write!(f, "retention deleted {count} unread events of partition {partition}: ")?;
        write!(f, "offsets {start} to {}", end.0.saturating_sub(1))
    }
}

/// Returns the stream that a subscription names, or `None` for a view, a table or an unknown name.
pub async fn stream_named(node: &Node, name: &str) -> Option<Arc<ServedStream>> {
    if node.views.get(name).is_some() {
        return None;
    }
    let served = node.appends.stream(name).await.ok();
    served.filter(|served| !served.stream.definition.schema.is_table())
}

/// Returns the error for a time or a consumer in a subscription to anything but a stream.
#[must_use]
pub fn not_a_stream(name: &str) -> SqlError {
    let reason = format!(
        "\"{name}\" is not a stream, and only a stream has consumers and can be read from a time"
    );
    SqlError::new(ErrorKind::InvalidArgument, reason)
}

/// Starts a subscription.
///
/// # Errors
/// Fails if the caller may not read the stream, or the request is invalid.
pub async fn subscribe(
    node: &Arc<Node>,
    by: &ClientContext,
    served: Arc<ServedStream>,
    request: StreamRequest,
) -> Result<Subscription, SqlError> {
    subscribe_with(node, by, served, request, &[]).await
}

/// Like [`subscribe`], with the values of `$1`, `$2`, … in the condition.
///
/// # Errors
/// See [`subscribe`].
pub async fn subscribe_with(
    node: &Arc<Node>,
    by: &ClientContext,
    served: Arc<ServedStream>,
    request: StreamRequest,
    parameters: &[Literal],
) -> Result<Subscription, SqlError> {
    // The frontier may be from a node that has learned of a growth first.
    let mut served = served;
    if let Position::Begin(Begin::Frontier { frontier, .. }) = &request.from
        && served.stream.lacks_partition_of(frontier)
        && node.meta.catch_up().await.is_ok()
    {
        served = node.streams.of(&served.stream).unwrap_or(served);
    }
    let (stream, id) = (served.stream.definition.name.clone(), served.stream.id);
    node.allowed(by, Privilege::Select, &stream).await?;
    let schema = event_schema(&served);
    let condition =
        optional_condition(node.view_reader.as_ref(), &schema, &request.condition, parameters)?;
    let key = condition.as_deref().and_then(|condition| Key::of(condition, &schema, Some));
    let frontier = Box::pin(start(node, &by.caller, &served, &request)).await?;
    let reader = |(number, _)| PartitionReader::new(node, by, &served, number);
    let (sender, messages) = mpsc::channel(1);
    let mut follower = Follower {
        node: Arc::clone(node),
        by: by.clone(),
        schema: Arc::clone(&schema),
        condition,
        key,
        joined: None,
        readers: served.stream.partitions().map(reader).collect(),
        reached: Reached { stream, id, frontier },
        cut: Vec::new(),
        ahead: served.stream.partitions().map(|_| None).collect(),
        horizon: Horizon::Unknown,
        gathered: Vec::new(),
        unsent: None,
        messages: sender.clone(),
    };
    node.query_runtime.spawn(async move {
        tokio::select! {
            () = sender.closed() => {}
            // The send fails only if the subscriber is gone.
            Err(error) = follower.run(&served) => drop(sender.send(Err(error)).await),
        }
    });
    Ok(Subscription { schema, messages })
}

/// Returns the first offsets. Those of a new consumer are stored, so that it misses nothing even
/// if it stops before it has advanced.
async fn start(
    node: &Node,
    caller: &Caller,
    served: &ServedStream,
    request: &StreamRequest,
) -> Result<Frontier, SqlError> {
    let engine = node.statements.engine(&Caller::Unrestricted);
    let mut first = position::resolve(&engine, served, &request.from).await?;
    let Some(name) = &request.consumer else { return Ok(first) };
    let consumers = Consumers::of(node);
    let consumer = consumers.used(caller, name)?;
    let (stored, mut new) = (consumers.positions(&consumer).await?, Vec::new());
    for (&partition, next) in &mut first.0 {
        let stream = served.stream.id;
        match stored.iter().find(|it| (it.stream, it.partition) == (stream, partition)) {
            Some(commit) => *next = commit.next,
            None => {
                // A consumer that knows the stream has yet to read a partition that it has gained.
                let is_gained = served.stream.definition.first_partitions() <= partition.0;
                if is_gained && stored.iter().any(|commit| commit.stream == stream) {
                    *next = Offset::ZERO;
                }
                new.push(Commit { stream, partition, next: *next, metadata: String::new() });
            }
        }
    }
    consumers.commit(&consumer, &new).await?;
    Ok(first)
}

impl Follower {
    async fn run(&mut self, served: &ServedStream) -> Result<!, SqlError> {
        for (partition, _) in served.stream.partitions() {
            self.skip_to(partition, reader::held_offsets(served, partition).await?.start).await?;
        }
        self.send(RecordBatch::new_empty(self.schema.clone())).await?;
        let mut outage: Option<Stopwatch> = None;
        loop {
            self.check()?;
            match self.round().await {
                Ok(()) => outage = None,
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Unavailable | ErrorKind::ResourceExhausted
                    ) =>
                {
                    if OUTAGE_MAX < outage.get_or_insert_with(Stopwatch::start).elapsed() {
                        return Err(error);
                    }
                    tokio::time::sleep(OUTAGE_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Checks what ends a subscription at once.
    fn check(&mut self) -> Result<(), SqlError> {
        if self.node.is_stopping() {
            return Err(SqlError::unavailable("the node is stopping"));
        }
        self.reached.stream.clone_from(&self.readers[0].present()?.stream.definition.name);
        self.node.check_role(&self.by)?;
        let rights = self.node.guard.rights(&self.by.caller);
        Ok(rights.on_table(Privilege::Select, &self.reached.stream)?)
    }

    /// Takes events from the shared feed, or reads each partition once and waits if it had none.
    async fn round(&mut self) -> Result<(), SqlError> {
        if self.keyed_round().await? {
            return Ok(());
        }
        let (mut has_read, mut has_sent, mut is_behind) = (false, false, false);
        let mut has_news = false;
        let limits = Box::pin(self.limits()).await?;
        for (number, &limit) in (0..).map(PartitionNumber).zip(&limits) {
            let index = number.0 as usize;
            if self.ahead[index].is_some() {
                continue;
            }
            let reader = &mut self.readers[index];
            match reader.read_until(self.reached.frontier.0[&number], limit).await? {
                Read::Pending => {
                    // These events arrived after the limit was set, and wake nobody again.
                    has_news |= self.reached.frontier.0[&number] < reader.peek().end;
                    continue;
                }
                Read::Deleted { start } => self.skip_to(number, start).await?,
                Read::Events { rows, next } => {
                    is_behind |= next < reader.peek().end;
                    if self.cut.is_empty() {
                        let rows = self.matching(rows)?;
                        self.advance(number, next);
                        if rows.num_rows() != 0 {
                            self.send(rows).await?;
                            has_sent = true;
                        }
                    } else if let Some(ahead) = Ahead::new(rows, next)? {
                        self.ahead[index] = Some(ahead);
                    } else {
                        self.advance(number, next);
                    }
                }
            }
            has_read = true;
        }
        has_sent |= self.deliver().await?;
        if self.cut.is_empty() {
            is_behind |= has_news;
        }
        if !has_read && !is_behind {
            // A node that is cut off from its cluster would otherwise seem to have no events.
            self.node.availability().map_err(SqlError::unavailable)?;
            let changes = self.readers.iter_mut().map(|reader| Box::pin(reader.changed()));
            drop(tokio::time::timeout(CHECK_INTERVAL, select_all(changes)).await);
        } else if has_sent || is_behind {
            tokio::task::yield_now().await;
        } else {
            tokio::time::sleep(FILTERED_PAUSE).await;
        }
        Ok(())
    }

    /// Returns the offsets up to which a round reads, and begins the next cut if one is due.
    async fn limits(&mut self) -> Result<Vec<Offset>, SqlError> {
        if !self.cut.is_empty() {
            return Ok(self.cut.clone());
        }
        let served = self.readers[0].present()?;
        self.add_partitions(&served);
        let definition = &served.stream.definition;
        let mut known = Vec::with_capacity(self.readers.len());
        for (number, reader) in (0..).map(PartitionNumber).zip(&mut self.readers) {
            known
                .push(reader.known()?.end.max(definition.growth_floor(number).unwrap_or_default()));
        }
        let mut points = cut::above(&served, &known).await?;

        // The events of a new partition wait until the catalog has the split of its parent.
        let unrouted = &points[definition.routed_partitions() as usize..];
        if served.is_outgrown() || unrouted.iter().any(|point| point.end != Offset::ZERO) {
            return Err(SqlError::unavailable("the stream is gaining partitions; try again"));
        }
        if points.iter().any(|point| point.boundary.offset != Offset::ZERO) {
            self.cut = cut::ends(&points);
            let share = AHEAD_BYTES / self.cut.len();
            self.readers.iter_mut().for_each(|reader| reader.limit_reads(share));
        } else {
            // Within a cut, the order of append times puts a parent first.
            let reached = &self.reached.frontier;
            for point in
                points.iter_mut().filter(|it| !definition.may_read(it.handle.number, reached))
            {
                point.end = reached.0[&point.handle.number];
            }
        }
        Ok(cut::ends(&points))
    }

    /// Begins to read the partitions that the stream has gained.
    fn add_partitions(&mut self, served: &Arc<ServedStream>) {
        for (number, _) in served.stream.partitions().skip(self.readers.len()) {
            self.readers.push(PartitionReader::new(&self.node, &self.by, served, number));
            self.ahead.push(None);
            self.reached.frontier.include([number]);
        }
    }

    /// Sends what has been read of the cut in all partitions, and ends the cut if that is all of
    /// it. Returns true if a frontier was sent with events.
    async fn deliver(&mut self) -> Result<bool, SqlError> {
        let partitions = self.ahead.iter().zip(self.reached.frontier.0.values()).zip(&self.cut);
        let horizons = partitions.map(|((ahead, at), end)| Horizon::of(ahead.as_ref(), *at, *end));
        let horizon = horizons.min().unwrap_or(Horizon::End);
        let time = match horizon {
            Horizon::Unknown => return Ok(false),
            Horizon::Time(time) => time,
            Horizon::End => {
                self.gather(i64::MAX)?;
                self.cut.clear();
                self.horizon = Horizon::Unknown;
                return self.flush().await;
            }
        };
        let mut has_sent = false;
        if self.horizon < horizon {
            self.horizon = horizon;
            self.gather(time.saturating_sub(1))?;
            has_sent = self.flush().await?;
        }
        // This leaves a partition without events ahead, so the next round reads on.
        self.gather(time)?;
        if GATHERED_BYTES_MAX < self.gathered.iter().map(own_bytes).sum::<usize>() {
            // One event stays, because the PostgreSQL protocol needs a row for the frontier.
            let rows = concat_batches(&self.schema, &self.gathered)?;
            let count = rows.num_rows() - 1;
            self.gathered = vec![rows.slice(count, 1)];
            if count != 0 {
                let events = Ok(Message::Events(rows.slice(0, count), None));
                self.messages.send(events).await.map_err(|_| SqlError::cancelled())?;
            }
        }
        Ok(has_sent)
    }

    /// Gathers the events that have been read, up to and including an append time.
    fn gather(&mut self, time: i64) -> Result<(), SqlError> {
        for (number, index) in (0..).map(PartitionNumber).zip(0..self.ahead.len()) {
            let Some(ahead) = self.ahead[index].take() else { continue };
            let (rows, next, rest) = ahead.split(time);
            self.ahead[index] = rest;
            if rows.num_rows() == 0 {
                continue;
            }
            let rows = self.matching(rows)?;
            self.advance(number, next);
            if rows.num_rows() != 0 {
                self.gathered.push(rows);
            }
        }
        Ok(())
    }

    /// Sends the gathered events with the frontier, which must be between transactions. Returns
    /// true if there were any. Without events, the frontier is sent only at an interval.
    async fn flush(&mut self) -> Result<bool, SqlError> {
        let has_events = !self.gathered.is_empty();
        if has_events || self.unsent.as_ref().is_some_and(|it| CHECK_INTERVAL <= it.elapsed()) {
            let rows = concat_batches(&self.schema, &self.gathered)?;
            self.gathered.clear();
            self.send(rows).await?;
        }
        Ok(has_events)
    }

    fn matching(&self, rows: RecordBatch) -> Result<RecordBatch, SqlError> {
        let Some(condition) = &self.condition else { return Ok(rows) };
        let kept = mask(condition.as_ref(), &rows).and_then(|mask| keep(&rows, &mask));
        kept.map_err(|error| {
            SqlError::new(
                ErrorKind::InvalidArgument,
                format!("the condition fails for an event after {}: {error}", self.reached),
            )
            .with_code(error.code)
        })
    }

    /// Reports the unread events before `start`, if there are any.
    async fn skip_to(&mut self, partition: PartitionNumber, start: Offset) -> Result<(), SqlError> {
        let offsets = self.reached.frontier.0[&partition]..start;
        if offsets.is_empty() {
            return Ok(());
        }
        self.advance(partition, start);
        let missed = Ok(Message::Missed(Missed { partition, offsets }));
        self.messages.send(missed).await.map_err(|_| SqlError::cancelled())
    }

    fn advance(&mut self, partition: PartitionNumber, next: Offset) {
        self.reached.frontier.0.insert(partition, next);
        self.unsent.get_or_insert_with(Stopwatch::start);
    }

    async fn send(&mut self, rows: RecordBatch) -> Result<(), SqlError> {
        self.unsent = None;
        let events = Ok(Message::Events(rows, Some(self.reached.clone())));
        self.messages.send(events).await.map_err(|_| SqlError::cancelled())
    }
}
