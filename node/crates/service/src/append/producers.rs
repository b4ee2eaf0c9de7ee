//! Named producers, which make appends idempotent.
//!
//! Some protocols send a producer name and a sequence number with each batch and have no call that
//! opens the producer. This node opens such a producer when it first sees the name. If another node
//! has reopened it since, the cached epoch is fenced, so this node opens a new epoch and retries
//! the batch. The retry is safe because partitions recognize a sequence number across epochs.
//!
//! A producer that is dropped and used again gets a new id and starts at sequence 0, so the cached
//! epoch of a dropped producer is not used.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::{Epoch, ProducerId, Sequence};
use alluvium_core::meta::{MetaCommand, MetaOutcome, check_producer_name, is_anonymous_producer};
use alluvium_core::partition::{
    NO_EPOCH, ProducerSequence, ProducerState, is_partially_expired, resume_range,
};
use alluvium_runtime::error::{AppendError, ChangeError};
use alluvium_runtime::ingest::AppendAck;
use alluvium_runtime::ingest::streams::ServedStream;
use parking_lot::Mutex;

use super::{AppendService, Input};
use crate::client::ClientContext;

/// The maximum number of cached producers. A full cache is cleared, and its producers are reopened
/// on their next use.
const CACHED_MAX: usize = 10_000;

/// The producers that this node has opened, keyed by producer name and stream name.
#[derive(Debug, Default)]
pub(super) struct OpenProducers(Mutex<BTreeMap<(String, String), ProducerEpoch>>);

/// An open epoch of a producer and the point from which the producer resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerEpoch {
    /// The producer's id.
    pub id: ProducerId,
    /// The epoch, which fences all earlier ones.
    pub epoch: Epoch,
    /// The first sequence number that at least one partition lacked when the epoch was opened.
    pub next: Sequence,
    /// The first sequence number that no partition held.
    pub end: Sequence,
    /// The source position stored with the batch before `next`, or 0 if none is remembered.
    pub position: u64,
    /// The source position of batch `next`, if some partition already holds that batch.
    pub next_position: Option<u64>,
    /// The source position of the batch before `end`, if some partition lacks that batch.
    pub end_position: Option<u64>,
}

/// An error from opening a producer or appending one of its batches.
#[derive(Debug, thiserror::Error)]
pub enum ProducerError {
    /// The producer name is invalid.
    #[error("{reason}")]
    Name {
        /// The naming rule that it violates.
        reason: String,
    },
    /// The append failed.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The catalog change failed.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// The producer's state has expired in only some partitions. The others would discard its new
    /// batches as duplicates.
    #[error(
        "the producer was idle for so long that its state expired in some partitions, and the \
         others would discard its new batches as duplicates; open it under another name"
    )]
    Forgotten,
    /// The producer has used all of its epochs.
    #[error("the producer has used all of its epochs; open it under another name")]
    Spent,
    /// A partition did not respond.
    #[error("{reason}")]
    Unavailable {
        /// The underlying error.
        reason: String,
    },
}

impl AppendService {
    /// Opens a producer. This starts a new epoch and fences earlier ones in every partition of the
    /// stream.
    pub async fn open_producer(
        &self,
        name: &str,
        stream: &str,
    ) -> Result<ProducerEpoch, ProducerError> {
        check_producer_name(name)
            .map_err(|error| ProducerError::Name { reason: error.to_string() })?;
        let served = self.stream(stream).await?;
        let outcome = self.meta.change(MetaCommand::OpenProducer { name: name.to_owned() }).await?;
        let (id, epoch) = match outcome {
            MetaOutcome::ProducerOpened { id, epoch } => (id, epoch),
            MetaOutcome::ProducerEpochsExhausted { .. } => return Err(ProducerError::Spent),
            other => {
                let reason = format!("unexpected outcome of opening a producer: {other:?}");
                return Err(ProducerError::Unavailable { reason });
            }
        };
        let states = self.fence_through_growth(served, id, epoch).await?;
        let expected = resume_range(states.iter().map(|state| state.next));
        let (next, end) = expected.ok_or(ProducerError::Forgotten)?;
        let position_of = |sequence: Sequence| {
            // Positions differ if a source has completed a batch with an empty one.
            let batches = states.iter().flat_map(|state| &state.window);
            batches.filter(|batch| batch.sequence == sequence).map(|batch| batch.position).min()
        };
        let position = next.0.checked_sub(1).map(Sequence).and_then(position_of).unwrap_or(0);
        let next_position = position_of(next);
        let end_position = (next < end).then(|| Sequence(end.0 - 1)).and_then(position_of);
        Ok(ProducerEpoch { id, epoch, next, end, position, next_position, end_position })
    }

    /// Fences all partitions, and does so again if a new one may have inherited an older epoch.
    async fn fence_through_growth(
        &self,
        mut served: Arc<ServedStream>,
        id: ProducerId,
        epoch: Epoch,
    ) -> Result<Vec<ProducerState>, ProducerError> {
        loop {
            served = served.grown().await?;
            let states = fence(&served, id, epoch).await;
            if let Err(error) = self.meta.catch_up().await {
                tracing::debug!(%error, "cannot bring the catalog up to date");
            }
            if served.grown().await?.partitions.len() == served.partitions.len() {
                return states;
            }
        }
    }

    /// Appends a named producer's batch exactly once, however often the client sends it.
    pub async fn append_as_producer(
        &self,
        by: &ClientContext,
        (name, sequence): (&str, Sequence),
        stream: &str,
        input: impl Into<Input>,
    ) -> Result<AppendAck, ProducerError> {
        let input = input.into();
        let key = (name.to_owned(), stream.to_owned());
        let cached = self.producers.0.lock().get(&key).copied();
        let cached = cached.filter(|producer| !self.is_dropped(&key, producer.id));
        let mut producer = match cached {
            Some(producer) => producer,
            None => self.open_and_cache(&key).await?,
        };
        let mut just_opened = cached.is_none();
        loop {
            let stamp = ProducerSequence {
                producer: producer.id,
                epoch: producer.epoch,
                sequence,
                position: 0,
            };
            let outcome = self.append_waiting(by, stream, Some(stamp), input.clone()).await;
            if just_opened || !self.is_stale(&key, producer.id, &outcome).await {
                return Ok(outcome?);
            }
            just_opened = true;
            producer = self.open_and_cache(&key).await?;
        }
    }

    /// Returns true if `outcome` is due to a cached epoch that is out of date.
    async fn is_stale(
        &self,
        key: &(String, String),
        id: ProducerId,
        outcome: &Result<AppendAck, AppendError>,
    ) -> bool {
        if !matches!(outcome, Ok(AppendAck { duplicate: true, .. })) {
            return matches!(outcome, Err(AppendError::Fenced { .. }));
        }
        // The producer may just have been dropped through another node. Its new batches would then
        // be taken for duplicates of the old ones.
        if let Err(error) = self.meta.catch_up().await {
            tracing::debug!(%error, "cannot bring the catalog up to date");
        }
        self.is_dropped(key, id)
    }

    /// Returns true if this node's catalog no longer has the named producer `id`.
    fn is_dropped(&self, (name, stream): &(String, String), id: ProducerId) -> bool {
        let Some(served) = self.streams.get(stream) else { return false };
        let Some(partition) = served.partitions.first() else { return false };
        !is_anonymous_producer(name)
            && !partition.peers.cluster().known().named_producers.contains(&id)
    }

    async fn open_and_cache(&self, key: &(String, String)) -> Result<ProducerEpoch, ProducerError> {
        let producer = self.open_producer(&key.0, &key.1).await?;
        let mut cached = self.producers.0.lock();
        if CACHED_MAX <= cached.len() {
            cached.clear();
        }
        cached.insert(key.clone(), producer);
        Ok(producer)
    }
}

/// Fences the producer's earlier epochs in every partition and returns the partitions' producer
/// states. If the state has expired in only some partitions, this fails without changing anything,
/// so that the next attempt detects the same condition.
async fn fence(
    served: &ServedStream,
    id: ProducerId,
    epoch: Epoch,
) -> Result<Vec<ProducerState>, ProducerError> {
    if is_partially_expired(&fence_all(served, id, NO_EPOCH).await?) {
        return Err(ProducerError::Forgotten);
    }
    fence_all(served, id, epoch).await
}

async fn fence_all(
    served: &ServedStream,
    id: ProducerId,
    epoch: Epoch,
) -> Result<Vec<ProducerState>, ProducerError> {
    let fences = served.partitions.iter().map(|partition| partition.fence(id, epoch));
    let states = futures::future::try_join_all(fences).await;
    states.map_err(|error| ProducerError::Unavailable { reason: error.to_string() })
}
