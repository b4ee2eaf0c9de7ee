//! Produce and InitProducerId.
//!
//! The batches of a connection reach their partitions in order, and several are in flight at once.
//! Every value of `acks` gets the same durability.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use alluvium_base::clock;
use alluvium_connectors::kafka::{Reading, Record, decode, raw};
use alluvium_core::ids::{PartitionNumber, ProducerId, Sequence, StreamId};
use alluvium_core::meta::KAFKA;
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::version::RESUMED_PRODUCERS;
use alluvium_core::partition::ProducerSequence;
use alluvium_formats::rows::UNPACKED_BYTES_MAX;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::ingest::{AppendAck, ClientRows};
use alluvium_service::append::{RecordRows, bad_record};
use bytes::Bytes;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::produce_request::PartitionProduceData;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use kafka_protocol::messages::{InitProducerIdResponse, ProduceRequest, ProduceResponse};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use xxhash_rust::xxh3::xxh3_64;

use super::configs;
use super::records::{self, Numbering};
use super::refusal::{Refusal, Result, code, message};
use super::topics::{self, Topics};

/// For each partition, the first idempotent batch of a connection that has failed since the last
/// success.
#[derive(Clone, Default)]
pub(super) struct Failures(Arc<Mutex<BTreeMap<(StreamId, PartitionNumber), Numbering>>>);

/// A batch as it was sent, and its destination.
pub(super) struct Sent {
    served: Arc<ServedStream>,
    pub partition: PartitionNumber,
    bytes: Bytes,
    /// The numbers in the batch, once it has been decoded.
    numbering: Option<Numbering>,
    /// True once a partition has said that it does not know the producer.
    resumes: bool,
    /// The time of its arrival, in milliseconds.
    arrived_at: i64,
}

/// A task that awaits an ack, and so frees the batch's share of the append budget in any case.
type InFlight = JoinHandle<std::result::Result<AppendAck, AppendError>>;

/// Gives an idempotent producer a random id. Partitions learn of it with its first batch.
pub(super) fn init_producer(topics: &Topics) -> InitProducerIdResponse {
    let id =
        check_version(topics, Code::CoordinatorLoadInProgress).map(|()| clock::random_id() >> 1);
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
        let served = topics.open(&topic.name, Privilege::Insert).await;
        let mut batches = Vec::new();
        for data in topic.partition_data {
            let sent = served.clone().and_then(|served| Sent::new(served, &data));
            batches.push(match sent {
                Ok(mut sent) => {
                    let started = Box::pin(sent.start(topics)).await;
                    (data.index, Ok((started, sent)))
                }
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
                let time = batch.as_ref().ok().and_then(|(_, sent)| sent.append_time());
                let offset = match batch {
                    Ok((started, sent)) => sent.finish(&topics, started, &failures).await,
                    Err(refusal) => Err(refusal),
                };
                let response = PartitionProduceResponse::default().with_error_code(code(&offset));
                let response = response.with_error_message(message(&offset)).with_index(index);
                let response = response.with_log_append_time_ms(time.unwrap_or(-1));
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
    pub fn new(served: Arc<ServedStream>, data: &PartitionProduceData) -> Result<Sent> {
        let partition = topics::partition(&served, data.index)?;
        let bytes = data.records.clone().unwrap_or_default();
        Ok(Sent {
            served,
            partition,
            bytes,
            numbering: None,
            resumes: false,
            arrived_at: clock::now().0.div_euclid(1_000),
        })
    }

    /// Returns the time that the records get in place of their own, if the topic says so.
    pub fn append_time(&self) -> Option<i64> {
        self.served.stream.definition.schema.topic().has_append_times().then_some(self.arrived_at)
    }

    pub fn decode(&mut self) -> Result<records::Batch> {
        let batch = records::decode(&self.bytes)?;
        self.numbering = batch.producer;
        let bytes_max = configs::batch_bytes_max(&self.served.stream.definition);
        if let Some(limit) = bytes_max.filter(|limit| *limit < self.bytes.len()) {
            let reason = format!("the topic's max.message.bytes is {limit}");
            return Err(Refusal::new(Code::MessageTooLarge, reason));
        }
        Ok(batch)
    }

    async fn start(&mut self, topics: &Topics) -> Result<InFlight> {
        let records::Batch { producer, is_transactional, records } = self.decode()?;
        if is_transactional {
            return Err(Refusal::new(
                Code::InvalidRecord,
                "the request lacks the transactional id",
            ));
        }
        let (partition, count) = (self.partition, records.len());
        let stamp = producer.map(|(id, epoch, first)| {
            // The user is a part of the id, so that no one can use up another's sequence numbers.
            let identity = format!("{} {id} {epoch} {partition}", topics.by.caller);
            let producer = ProducerId::of_kafka(xxh3_64(identity.as_bytes()));
            check_version(topics, Code::NotEnoughReplicas)
                .map(|()| ProducerSequence::of_kafka(producer, first, count as u32))
                .map(|stamp| if self.resumes { stamp.resuming() } else { stamp })
        });
        let (stamp, rows) = (stamp.transpose()?, self.rows(topics, records).await?);
        let (appends, served) = (Arc::clone(&topics.node().appends), Arc::clone(&self.served));
        let rows = RecordRows { partition, stamp, rows };
        let submitted = appends.submit_records(&topics.by, served, rows).await;
        Ok(tokio::spawn(async move { appends.acknowledged(submitted, None).await }))
    }

    pub async fn rows(&self, topics: &Topics, mut records: Vec<Record>) -> Result<ClientRows> {
        let schema = &self.served.stream.definition.schema;
        configs::admit(schema.topic(), &mut records, self.arrived_at)?;
        if schema.is_raw() {
            let mut times = records.iter().filter_map(|record| record.timestamp);
            if schema.position("timestamp").is_some() && times.any(|ms| raw::micros(ms).is_none()) {
                let reason = "the time of a record is out of range; count milliseconds since 1970";
                return Err(Refusal::new(Code::InvalidTimestamp, reason));
            }
            let rows = raw::rows(schema, &records).map(ClientRows::Columns);
            return rows.map_err(|error| Refusal::new(Code::InvalidRecord, error));
        }
        let registry = topics.node().connectors.listener_registry.as_ref();
        let bytes_max = UNPACKED_BYTES_MAX;
        let reading =
            Reading { schema, registry, is_debezium: false, keeps_going: false, bytes_max };
        let found = decode(&records, reading);
        let found = found.await.map_err(|error| Refusal::new(Code::NotEnoughReplicas, error))?;
        match found.bad.first() {
            Some(bad) => Err(bad_record(bad.position, bad).into()),
            None if found.record_count < records.len() => {
                Err(Refusal::new(Code::MessageTooLarge, "the decoded batch has more than 32 MiB"))
            }
            None => Ok(ClientRows::Datums(found.rows.into())),
        }
    }

    /// Returns the offset of the first record, or -1 if the records went to other partitions.
    async fn finish(
        mut self,
        topics: &Topics,
        started: Result<InFlight>,
        failures: &Failures,
    ) -> Result<i64> {
        let key = (self.served.stream.id, self.partition);
        let follows_failure = self.numbering.is_some_and(|own @ (id, epoch, _)| {
            let mut failures = failures.0.lock();
            let first = failures.entry(key).or_insert(own);
            if (first.0, first.1) != (id, epoch) {
                *first = own;
            }
            *first != own
        });
        let mut outcome = started?.await.unwrap_or(Err(AppendError::Lost));
        // A batch can overtake an earlier one when the owner changes. That one is complete by now.
        if matches!(outcome, Err(AppendError::OutOfSequence { .. })) {
            outcome = Box::pin(self.start(topics)).await?.await.unwrap_or(Err(AppendError::Lost));
        }
        // The producer was idle for a day, or is older than the topic. It goes on at its present
        // number, unless an earlier batch is still to be sent again.
        self.resumes =
            matches!(outcome, Err(AppendError::OutOfSequence { expected: Sequence(0), .. }))
                && !follows_failure
                && RESUMED_PRODUCERS <= topics.node().cluster.known().version;
        if self.resumes {
            outcome = Box::pin(self.start(topics)).await?.await.unwrap_or(Err(AppendError::Lost));
        }
        let ack = outcome.map_err(|error| match error {
            AppendError::OutOfSequence { expected: Sequence(0), .. } if !follows_failure => {
                Refusal::new(Code::UnknownProducerId, "the producer was idle for more than a day")
            }
            error => error.into(),
        })?;
        failures.0.lock().remove(&key);
        // The records have the offsets that the client computes only if all are in its partition.
        let own = ack.partitions.iter().find(|part| part.partition == self.partition);
        let offsets = own
            .and_then(|part| part.offsets)
            .filter(|(first, end)| end.since(*first) == ack.event_count);
        Ok(offsets.map_or(-1, |(first, _)| first.0.cast_signed()))
    }
}
