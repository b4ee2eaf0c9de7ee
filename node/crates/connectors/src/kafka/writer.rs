//! Writes records to a topic with an idempotent producer.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::ClientConfig;
use rdkafka::error::RDKafkaErrorCode::{MessageBatchTooLarge, MessageSizeTooLarge};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};

use super::Record;
use super::client::{self, Detached, Reports};
use crate::{Connectors, Result, Settings};

/// The time within which a record must be acknowledged.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The largest record. It must fit the producer's queue.
pub(super) const RECORD_BYTES_MAX: usize = 16_000_000;

/// A producer for one topic. Dropping it discards the records that it has not sent.
pub struct Writer {
    pub(super) producer: Arc<Detached<FutureProducer<Reports>>>,
    pub(super) reports: Reports,
    pub(super) topic: String,
}

impl Connectors {
    /// Creates a writer, which chooses the partition of a key as Kafka's Java client does.
    pub async fn kafka_writer(&self, settings: &Settings, topic: &str) -> Result<Writer> {
        Writer::new(&self.writer_config(settings).await?, settings, topic)
    }

    pub(super) async fn writer_config(&self, settings: &Settings) -> Result<ClientConfig> {
        let mut config = client::config(&self.guard, settings).await?;
        config
            .set("enable.idempotence", "true")
            .set("partitioner", "murmur2_random")
            .set("compression.type", "lz4")
            // The topic's limit decides. `batch.size` still keeps batches of small records at 1 MB.
            .set("message.max.bytes", RECORD_BYTES_MAX.to_string())
            .set("queue.buffering.max.kbytes", "16384")
            .set("message.timeout.ms", DELIVERY_TIMEOUT.as_millis().to_string());
        client::tune(&mut config, settings).cloned()
    }
}

impl Writer {
    pub(super) fn new(config: &ClientConfig, settings: &Settings, topic: &str) -> Result<Writer> {
        let reports = Reports::new(settings);
        let producer = config.create_with_context(reports.clone());
        let producer = Arc::new(Detached::new(producer.map_err(|error| reports.error(&error))?));
        Ok(Writer { producer, reports, topic: topic.to_owned() })
    }

    /// Sends records in any order, and waits until all are acknowledged. Returns those that are too
    /// large for the topic.
    pub async fn write<'a>(&self, records: &'a [Record]) -> Result<Vec<&'a Record>> {
        let mut too_large = Vec::new();
        let mut groups = vec![Vec::from_iter(records)];
        // A broker refuses a whole batch, so the records at fault are found by halving.
        while let Some(group) = groups.pop() {
            let sends = Vec::from_iter(group.iter().map(|record| self.send(record)));
            let outcomes = futures::future::try_join_all(sends).await?;
            let refused = Vec::from_iter(outcomes.into_iter().flatten());
            if group.len() == 1 || refused.is_empty() {
                too_large.extend(refused);
            } else {
                groups.extend(refused.chunks(refused.len().div_ceil(2)).map(<[_]>::to_vec));
            }
        }
        Ok(too_large)
    }

    /// Sends one record, and returns it if it or its batch is too large.
    async fn send<'a>(&self, record: &'a Record) -> Result<Option<&'a Record>> {
        self.send_to(None, record).await
    }

    /// Like [`Writer::send`], and to a given partition if there is one.
    pub(super) async fn send_to<'a>(
        &self,
        partition: Option<i32>,
        record: &'a Record,
    ) -> Result<Option<&'a Record>> {
        if RECORD_BYTES_MAX < record.byte_count() {
            return Ok(Some(record));
        }
        let mut sent = FutureRecord::<[u8], [u8]>::to(&self.topic);
        sent.partition = partition;
        sent.timestamp = record.timestamp;
        sent.key = record.key.as_deref();
        sent.payload = record.value.as_deref();
        let headers = record.headers.iter().fold(OwnedHeaders::new(), |all, (key, value)| {
            all.insert(Header { key, value: value.as_deref() })
        });
        let outcome = self.producer.send(sent.headers(headers), DELIVERY_TIMEOUT).await;
        let Err((error, _)) = outcome else { return Ok(None) };
        match error.rdkafka_error_code() {
            Some(MessageSizeTooLarge | MessageBatchTooLarge) => Ok(Some(record)),
            _ => Err(self.reports.error(&error)),
        }
    }
}
