//! Gives a subscriber with a key its live events from the stream's shared feed.
//!
//! The feed is itself a subscription, without a condition or a policy. Its frontiers are therefore
//! between transactions. A subscriber under a policy never uses it.

use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns::{OFFSET, PARTITION};
use alluvium_query::SqlError;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_views::dataflow::Changes;
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use futures::future::BoxFuture;

use super::backlog::integers;
use super::{CHECK_INTERVAL, Follower, Message, Position, StreamRequest, position, subscribe};
use crate::client::ClientContext;
use crate::node::Node;
use crate::view::Begin;
use crate::view::shared_feeds::{KeyedReader, Next, Publisher, Source};

/// The lag in a partition above which a subscriber does not join the feed, in events. Its queue
/// would only grow while it reads the history.
const LAG_MAX: u64 = 100_000;

/// A subscriber's place in the feed.
pub(super) struct Joined {
    reader: KeyedReader,
    /// The stream when the subscriber joined. A `DELETE` changes it, and outdates the queue.
    stream: Arc<Stream>,
}

impl Follower {
    /// Waits for events from the feed and sends them. Returns false if the subscriber must read the
    /// partitions itself. After a failure it is no longer in the feed.
    pub(super) async fn keyed_round(&mut self) -> Result<bool, SqlError> {
        if self.key.is_none() || !self.cut.is_empty() {
            return Ok(false);
        }
        if self.joined.is_none() {
            self.joined = Box::pin(self.join()).await?;
        }
        let Some(mut joined) = self.joined.take() else { return Ok(false) };
        let next = joined.reader.next(&self.reached.frontier);
        let next = tokio::time::timeout(CHECK_INTERVAL, next).await;

        // Privileges, policies and the stream may have changed during the wait.
        self.check()?;
        let present = self.readers[0].present()?;
        if !self.sees_all() || !Arc::ptr_eq(&present.stream, &joined.stream) {
            return Ok(false);
        }

        self.add_partitions(&present);
        match next {
            Ok(Next::Changes(changes, frontier)) => self.gather_routed(&changes, frontier)?,
            Ok(Next::Behind) => {
                self.joined = Some(joined);
                return Ok(false);
            }
            Ok(Next::Closed) => return Ok(false),
            // A node that is cut off from its cluster would otherwise seem to have no events.
            Err(_) => self.node.availability().map_err(SqlError::unavailable)?,
        }
        self.joined = Some(joined);
        self.flush().await?;
        Ok(true)
    }

    fn sees_all(&self) -> bool {
        self.node.guard.rights(&self.by.caller).sees_all(&self.reached.stream)
    }

    /// Joins the feed, if the subscriber may use it and is near the end of the stream.
    async fn join(&mut self) -> Result<Option<Joined>, SqlError> {
        let Some(key) = self.key.clone().filter(|_| self.sees_all()) else { return Ok(None) };
        for (reader, next) in self.readers.iter_mut().zip(self.reached.frontier.0.values()) {
            if LAG_MAX < reader.known()?.end.0.saturating_sub(next.0) {
                return Ok(None);
            }
        }
        let node = Arc::clone(&self.node);
        let served = self.readers[0].present()?;
        let source =
            Source { stream: served.stream.id, view: None, schema: Arc::clone(&self.schema) };
        let present = Box::pin(async {
            let engine = node.statements.engine(&Caller::Unrestricted);
            position::resolve(&engine, &served, &Position::Begin(Begin::Now)).await.ok()
        });
        let start = |publisher: Publisher, since: Frontier| {
            publish(Arc::clone(&node), Arc::clone(&served), publisher, since)
        };
        let reader = node.view_reader.shared_feeds.join(source, &key, present, start).await;
        Ok(reader.map(|reader| Joined { reader, stream: Arc::clone(&served.stream) }))
    }

    /// Gathers the new events that satisfy the condition, and advances to their frontier.
    fn gather_routed(
        &mut self,
        changes: &[Arc<Changes>],
        frontier: Frontier,
    ) -> Result<(), SqlError> {
        for part in changes {
            let rows = self.matching(after(&part.rows, &self.reached.frontier)?)?;
            if rows.num_rows() != 0 {
                self.gathered.push(rows);
            }
        }
        for (partition, next) in frontier.0 {
            if self.reached.frontier.0[&partition] < next {
                self.advance(partition, next);
            }
        }
        Ok(())
    }
}

/// Publishes the events after a frontier. It ends at missed events, at a transaction that does not
/// fit one message, and at an error. Each subscriber then meets these in its own reads.
fn publish(
    node: Arc<Node>,
    served: Arc<ServedStream>,
    publisher: Publisher,
    frontier: Frontier,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let stream = served.stream.definition.name.clone();
        let from = Position::Begin(Begin::Frontier { stream, frontier, view: None });
        let request = StreamRequest { condition: String::new(), from, consumer: None };
        let by = ClientContext::new(Caller::Unrestricted, None);
        let Ok(mut all) = Box::pin(subscribe(&node, &by, served, request)).await else { return };
        while let Some(Ok(Message::Events(rows, Some(reached)))) = all.messages.recv().await {
            let weights = vec![1; rows.num_rows()];
            publisher.publish(vec![Changes { rows, weights }], &reached.frontier);
        }
    })
}

/// Returns the events that do not lie before a frontier.
fn after(events: &RecordBatch, frontier: &Frontier) -> Result<RecordBatch, SqlError> {
    let partitions = integers(events, PARTITION)?;
    let offsets = integers(events, OFFSET)?;
    let mut is_new = Vec::with_capacity(events.num_rows());
    for (partition, offset) in partitions.values().iter().zip(offsets.values().iter()) {
        let number = u32::try_from(*partition).expect("a partition's number has 32 bits");
        is_new.push(frontier.0[&PartitionNumber(number)].0 <= offset.unsigned_abs());
    }
    Ok(filter_record_batch(events, &BooleanArray::from(is_new))?)
}
