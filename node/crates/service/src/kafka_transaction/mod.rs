//! The transactions of Kafka's producers (ADR 0035).
//!
//! Each request is one of the node's own transactions. It locks the row of its transactional id
//! (`table`), lets [`Producer`] decide, and stores the result. No node keeps anything in memory, so
//! any node serves any request. Records wait in the same table, and a commit moves them to their
//! streams (`commit`).

mod commit;
mod table;
mod writes;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::codec::{Malformed, Writer};
use alluvium_core::ids::{PartitionNumber, StreamId};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::time::Time;
use alluvium_core::transactional_producer::{
    GroupPartition, Identity, Outcome, Placement, Producer, ProducerError, StagedBatch,
};
use alluvium_formats::rows;
use alluvium_query::SqlError;
use alluvium_query::host::Freshness;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::transaction::TransactionError;
use arrow::error::ArrowError;
use bytes::Bytes;

pub use self::table::{Kind, Table};
use self::writes::Writes;
use crate::client::ClientContext;
use crate::node::Node;
use crate::subscription::consumers::{Commit, Consumer};

/// The largest chunk of records.
const CHUNK_BYTES: usize = 1 << 20;

/// The most attempts of a request that loses its locks. The client then repeats it.
const ATTEMPTS_MAX: usize = 4;

/// The reason why a request has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster is being upgraded.
    #[error(
        "transactions work once every node runs this release and none sets hold_cluster_version"
    )]
    Unsupported,
    /// The state of the transactional id forbids the request.
    #[error(transparent)]
    Producer(#[from] ProducerError),
    /// A stream does not take the rows.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// A write has failed, or its outcome is unknown. The request may be repeated.
    #[error(transparent)]
    Write(#[from] TransactionError),
    /// The table cannot be read or created.
    #[error(transparent)]
    Read(#[from] SqlError),
    /// The table has been changed by hand.
    #[error("sys_kafka_transactions is damaged: {0}")]
    Damaged(#[from] Malformed),
}

type Result<T> = std::result::Result<T, Error>;

/// A transactional id, among those of its user.
#[derive(Clone, Copy, Debug)]
pub struct TransactionalId<'a> {
    /// The node that serves the request.
    pub node: &'a Node,
    /// The producer.
    pub by: &'a ClientContext,
    /// The id.
    pub name: &'a str,
}

/// A batch that a producer adds to its transaction.
#[derive(Debug)]
pub struct Batch {
    /// The producer.
    pub sender: Identity,
    /// The topic as the producer names it.
    pub topic: String,
    /// The sequence number of the first record.
    pub first: u32,
    /// The number of records.
    pub count: u32,
    /// The result of [`TransactionalId::check_rows`].
    pub rows: StagedBatch,
}

/// The state of a transactional id while a request changes it.
struct Change {
    producer: Producer,
    /// The new chunks with their numbers.
    chunks: Vec<(u32, Bytes)>,
}

/// Applies a request to the state. It runs again after a lost lock.
type Request<'a> = dyn FnMut(&mut Change) -> std::result::Result<(), ProducerError> + Send + 'a;

impl TransactionalId<'_> {
    /// Starts an epoch, which fences the earlier producers and aborts their transaction.
    pub async fn initialize(self, former: Option<Identity>, timeout: Duration) -> Result<Identity> {
        let random_id = (clock::random_id() >> 1).cast_signed();
        let cluster = self.node.cluster.id();
        let mut identity = Identity::default();
        self.apply(&mut |change| {
            identity =
                change.producer.initialize(&cluster, former, timeout, random_id, now(self.node))?;
            Ok(())
        })
        .await?;
        Ok(identity)
    }

    /// Opens a transaction unless one is open.
    pub async fn begin(self, sender: Identity) -> Result<()> {
        self.apply(&mut |change| change.producer.begin(sender, now(self.node))).await
    }

    /// Applies the user's quota, the stream's rules and the row policies to the rows of a batch.
    pub async fn check_rows(
        self,
        served: Arc<ServedStream>,
        partition: PartitionNumber,
        rows: ClientRows,
    ) -> Result<StagedBatch> {
        let appends = &self.node.appends;
        let _permit = appends.admit_patiently(&self.by.user(), rows.byte_count()).await?;
        let (served, events) = appends.fit_records(self.by, served, rows).await?;
        appends.guard_records(self.by, &served, events.clone()).await?;
        Ok(StagedBatch {
            stream: served.stream.id,
            partition,
            payload: rows::encode_payload(&served.layout.to_stored(events)),
        })
    }

    /// Stores batches in the open transaction, and returns the outcome of each.
    pub async fn add_batches(
        self,
        batches: &[Batch],
    ) -> Result<Vec<std::result::Result<Placement, ProducerError>>> {
        let mut outcomes = Vec::new();
        self.apply(&mut |Change { producer, chunks }| {
            outcomes.clear();
            let mut series = Writer::new();
            for Batch { sender, topic, first, count, rows } in batches {
                let outcome = producer.add_batch(*sender, topic, rows.partition, *first, *count);
                if let Ok(Placement::New(_)) = outcome {
                    rows.encode(&mut series);
                }
                outcomes.push(outcome);
            }
            let series = series.finish();
            for chunk in series.chunks(CHUNK_BYTES) {
                chunks.push((producer.add_chunk(chunk.len())?, series.slice_ref(chunk)));
            }
            Ok(())
        })
        .await?;
        Ok(outcomes)
    }

    /// Stores offsets of a group in the open transaction.
    pub async fn add_offsets(
        self,
        sender: Identity,
        group: &Consumer,
        commits: &[Commit],
    ) -> Result<()> {
        self.apply(&mut |change| {
            let offsets = commits.iter().cloned().map(|commit| {
                let Commit { stream, partition, next, metadata } = commit;
                (GroupPartition { group: group.key().clone(), stream, partition }, (next, metadata))
            });
            change.producer.add_offsets(sender, offsets)
        })
        .await
    }

    /// Commits or aborts the open transaction.
    pub async fn end(self, sender: Identity, outcome: Outcome) -> Result<()> {
        self.apply(&mut |change| change.producer.end(sender, outcome)).await
    }

    async fn apply(self, request: &mut Request<'_>) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            match Box::pin(self.attempt(request)).await {
                Err(Error::Write(TransactionError::Refused)) => {}
                outcome => return outcome,
            }
        }
        Err(TransactionError::Refused.into())
    }

    async fn attempt(self, request: &mut Request<'_>) -> Result<()> {
        let table = Table::create(self.node).await?;
        let mut writes = Writes::begin(self.node, &self.by.caller)?;
        let key = [self.by.caller.owner().unwrap_or_default(), self.name.to_owned()];
        let locked = table.lock(&writes, key).await?;

        let before = locked.producer().await?;
        let producer = before.clone().in_cluster(&self.node.cluster.id());
        let mut change = Change { producer, chunks: Vec::new() };
        request(&mut change)?;
        if change.producer == before {
            return Ok(());
        }
        change.producer.check_size()?;

        // The records, the offsets and the new state commit together. A repeated request therefore
        // finds either all of them or none.
        let mut _memory = None;
        if let Some(open) = before.open().filter(|_| change.producer.has_committed()) {
            _memory = Some(commit::reserve_memory(open).await);
            let batches = locked.batches(open).await?;
            Box::pin(commit::write_records(self, &mut writes, batches)).await?;
            Box::pin(commit::write_offsets(self.node, &mut writes, open)).await?;
        }
        locked.store(&mut writes, &before, change).await?;
        writes.commit().await
    }
}

/// Returns the partitions in which an open transaction has an offset of a group.
pub async fn pending_offsets(
    node: &Node,
    group: &Consumer,
) -> Result<BTreeSet<(StreamId, PartitionNumber)>> {
    let Some(table) = Table::find(node).await? else { return Ok(BTreeSet::new()) };
    let producers = table.producers(Kind::Open, Freshness::Linearizable).await?;
    let open = producers.iter().filter_map(|(_, producer)| producer.open());
    let places = open.flat_map(|open| open.offsets.keys());
    let own = places.filter(|place| place.group == *group.key());
    Ok(own.map(|place| (place.stream, place.partition)).collect())
}

/// Aborts the transactions that have timed out and forgets unused ids, among the rows of one kind.
pub async fn expire(node: &Node, kind: Kind) -> Result<()> {
    let Some(table) = Table::known(node) else { return Ok(()) };
    // A stale read lets an idle table hibernate. Each state is read again under its lock.
    for ([owner, name], producer) in table.producers(kind, Freshness::AtLeast(Vec::new())).await? {
        if !producer.is_overdue(now(node)) {
            continue;
        }
        let caller =
            if owner.is_empty() { Caller::Unrestricted } else { Caller::Role(owner.into()) };
        let id = TransactionalId { node, by: &ClientContext::new(caller, None), name: &name };
        id.apply(&mut |change| {
            change.producer.expire(now(node));
            Ok(())
        })
        .await?;
    }
    Ok(())
}

fn now(node: &Node) -> Time {
    node.cluster.clock().physical()
}

impl From<ArrowError> for Error {
    fn from(error: ArrowError) -> Error {
        Error::Read(error.into())
    }
}
