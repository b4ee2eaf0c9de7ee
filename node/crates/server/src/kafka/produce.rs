//! Produce and InitProducerId.
//!
//! The batches of a connection reach their partitions in order, and several are in flight at once.
//! Every value of `acks` gets the same durability.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;

use alluvium_base::clock;
use alluvium_connectors::kafka::{Reading, Record, objects, raw};
use alluvium_core::ids::{PartitionNumber, ProducerId, Sequence, StreamId};
use alluvium_core::meta::KAFKA;
use alluvium_core::meta::access::Privilege;
use alluvium_core::partition::ProducerSequence;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::ingest::{AppendAck, ClientRows};
use alluvium_service::append::{RecordRows, bad_record};
use bytes::Bytes;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{
    InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse,
};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use xxhash_rust::xxh3::xxh3_64;

use super::records;
use super::refusal::{Refusal, Result, code, message};
use super::topics::{self, Topics};

/// The partitions whose latest batch on a connection has failed.
#[derive(Clone, Default)]
pub(super) struct Failures(Arc<Mutex<BTreeSet<(StreamId, PartitionNumber)>>>);

/// A batch as it was sent, and its destination.
struct Sent {
    served: Arc<ServedStream>,
    partition: PartitionNumber,
    bytes: Bytes,
}

/// A task that awaits an ack, and so frees the batch's share of the append budget in any case.
type InFlight = JoinHandle<std::result::Result<AppendAck, AppendError>>;

/// Gives an idempotent producer a random id. Partitions learn of it with its first batch.
pub(super) fn init_producer(
    topics: &Topics,
    request: &InitProducerIdRequest,
) -> InitProducerIdResponse {
    let id = match request.transactional_id {
        Some(_) => Err(Refusal::of_transactions()),
        None => {
            check_version(topics, Code::CoordinatorLoadInProgress).map(|()| clock::random_id() >> 1)
        }
    };
    let response = InitProducerIdResponse::default().with_error_code(code(&id));
    response.with_producer_id(id.map_or(-1, u64::cast_signed).into()).with_producer_epoch(0)
}

fn check_version(topics: &Topics, code: Code) -> Result<()> {
    let reason = "idempotent producers can write once every node runs this release and none sets \
                  hold_cluster_version";
    (KAFKA <= topics.node().cluster.known().version).then_some(()).ok_or(Refusal::new(code, reason))
}

/// Hands the batches of a request to their partitions, and returns the future of the response.
/// Those futures must be awaited in the order of their requests.
pub(super) async fn submit(
    topics: &Topics,
    request: ProduceRequest,
    failures: Failures,
) -> impl Future<Output = ProduceResponse> + Send + use<> {
    let mut submitted = Vec::new();
    for topic in request.topic_data {
        let served = match request.transactional_id {
            Some(_) => Err(Refusal::of_transactions()),
            None => topics.open(&topic.name, Privilege::Insert).await,
        };
        let mut batches = Vec::new();
        for data in topic.partition_data {
            let sent = served.clone().and_then(|served| {
                let partition = topics::partition(&served, data.index)?;
                Ok(Sent { served, partition, bytes: data.records.unwrap_or_default() })
            });
            batches.push(match sent {
                Ok(sent) => (data.index, Ok((Box::pin(sent.start(topics)).await, sent))),
                Err(refusal) => (data.index, Err(refusal)),
            });
        }
        submitted.push((topic.name, batches));
    }
    let topics = topics.clone();
    async move {
        let mut responses = Vec::new();
        for (name, batches) in submitted {
            let mut partitions = Vec::new();
            for (index, batch) in batches {
                let offset = match batch {
                    Ok((started, sent)) => sent.finish(&topics, started, &failures).await,
                    Err(refusal) => Err(refusal),
                };
                let response = PartitionProduceResponse::default().with_error_code(code(&offset));
                let response = response.with_error_message(message(&offset)).with_index(index);
                partitions.push(response.with_base_offset(offset.unwrap_or(-1)));
            }
            let response = TopicProduceResponse::default().with_name(name);
            responses.push(response.with_partition_responses(partitions));
        }
        ProduceResponse::default().with_responses(responses)
    }
}

pub(super) fn has_failed(response: &ProduceResponse) -> bool {
    response.responses.iter().flat_map(|it| &it.partition_responses).any(|it| it.error_code != 0)
}

impl Sent {
    async fn start(&self, topics: &Topics) -> Result<InFlight> {
        let records::Batch { producer, records } = records::decode(&self.bytes)?;
        let (partition, count) = (self.partition, records.len());
        let stamp = producer.map(|(id, epoch, first)| {
            // The user is a part of the id, so that no one can use up another's sequence numbers.
            let identity = format!("{} {id} {epoch} {partition}", topics.by.caller);
            let producer = ProducerId::of_kafka(xxh3_64(identity.as_bytes()));
            check_version(topics, Code::NotEnoughReplicas)
                .map(|()| ProducerSequence::of_kafka(producer, first, count as u32))
        });
        let (stamp, rows) = (stamp.transpose()?, self.rows(topics, records).await?);
        let (appends, served) = (Arc::clone(&topics.node().appends), Arc::clone(&self.served));
        let rows = RecordRows { partition, stamp, rows, count };
        let submitted = appends.submit_records(&topics.by, served, rows).await;
        Ok(tokio::spawn(async move { appends.acknowledged(submitted, None).await }))
    }

    async fn rows(&self, topics: &Topics, records: Vec<Record>) -> Result<ClientRows> {
        let schema = &self.served.stream.definition.schema;
        if raw::is_raw(schema) {
            let rows = raw::rows(schema, &records).map(ClientRows::Columns);
            return rows.map_err(|error| Refusal::new(Code::InvalidRecord, error));
        }
        let registry = topics.node().connectors.listener_registry.as_ref();
        let found =
            objects(&records, Reading { schema, registry, is_debezium: false, isolates: false });
        let found = found.await.map_err(|error| Refusal::new(Code::NotEnoughReplicas, error))?;
        match found.bad.first() {
            Some(bad) => Err(bad_record(bad.position, bad).into()),
            None => Ok(ClientRows::Json(found.json.into())),
        }
    }

    /// Returns the offset of the first record, or -1 if the records went to other partitions.
    async fn finish(
        &self,
        topics: &Topics,
        started: Result<InFlight>,
        failures: &Failures,
    ) -> Result<i64> {
        let key = (self.served.stream.id, self.partition);
        let follows_failure = !failures.0.lock().insert(key);
        let mut outcome = started?.await.unwrap_or(Err(AppendError::Lost));
        // A batch can overtake an earlier one when the owner changes. That one is complete by now.
        if matches!(outcome, Err(AppendError::OutOfSequence { .. })) {
            outcome = Box::pin(self.start(topics)).await?.await.unwrap_or(Err(AppendError::Lost));
        }
        let ack = outcome.map_err(|error| match error {
            AppendError::OutOfSequence { expected: Sequence(0), .. } if !follows_failure => {
                Refusal::new(Code::UnknownProducerId, "the producer was idle for more than a day")
            }
            error => error.into(),
        })?;
        failures.0.lock().remove(&key);
        let definition = &self.served.stream.definition;
        let is_placed = definition.partition_by.is_empty() || definition.partitions == 1;
        let offsets = ack.partitions.first().and_then(|it| it.offsets).filter(|_| is_placed);
        Ok(offsets.map_or(-1, |(first, _)| first.0.cast_signed()))
    }
}
