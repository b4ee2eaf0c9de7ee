//! Reads the committed records of a topic, from offsets that the caller keeps.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::BorrowedMessage;
use rdkafka::{Message, Offset, TopicPartitionList};

use super::client::{self, Detached, REQUEST_TIMEOUT, Reports};
use super::{Record, native};
use crate::guard::Guard;
use crate::{ConnectorError, Connectors, Result, Settings, blocking};

/// The size at which one poll ends.
const POLL_RECORDS_MAX: usize = 8_192;
const POLL_BYTES_MAX: usize = 2 << 20;

/// The longest wait for the first record of a poll.
const POLL_WAIT: Duration = Duration::from_millis(200);

/// A consumer that joins no group and commits nothing.
pub struct Reader {
    consumer: Arc<Detached<BaseConsumer<Reports>>>,
    reports: Reports,
    guard: Guard,
    topic: String,
}

/// News from one partition.
#[derive(Debug)]
pub enum Polled {
    /// The next record.
    Record(Record),
    /// All committed records have been read.
    End,
}

/// The records of transactions that a reader gets.
#[derive(Clone, Copy, Debug)]
pub enum Isolation {
    /// Only those that have committed.
    Committed,
    /// Also those of open and aborted transactions.
    Uncommitted,
}

impl Connectors {
    /// Creates a reader of a topic. It reads nothing until partitions are assigned to it.
    pub async fn kafka_reader(&self, settings: &Settings, topic: &str) -> Result<Reader> {
        self.reader_with(settings, topic, &[]).await
    }

    /// Creates a reader whose [positions](Reader::positions) also pass a gap at the end of a
    /// partition.
    pub async fn kafka_mirror_reader(&self, settings: &Settings, topic: &str) -> Result<Reader> {
        self.reader_with(settings, topic, &[("statistics.interval.ms", "1000")]).await
    }

    /// Creates a reader with which a sink compares its topic. A damaged record merely differs, so
    /// it skips checksums, which the transaction markers of librdkafka's mock cluster lack.
    pub async fn kafka_sink_reader(
        &self,
        settings: &Settings,
        topic: &str,
        isolation: Isolation,
    ) -> Result<Reader> {
        let level = match isolation {
            Isolation::Committed => "read_committed",
            Isolation::Uncommitted => "read_uncommitted",
        };
        self.reader_with(settings, topic, &[("isolation.level", level), ("check.crcs", "false")])
            .await
    }

    /// Creates a reader that can ask for the offsets of a group, which it does not join.
    pub async fn kafka_group_reader(
        &self,
        settings: &Settings,
        topic: &str,
        group: &str,
    ) -> Result<Reader> {
        self.reader_with(settings, topic, &[("group.id", group)]).await
    }

    async fn reader_with(
        &self,
        settings: &Settings,
        topic: &str,
        properties: &[(&str, &str)],
    ) -> Result<Reader> {
        let (mut config, reports) =
            (client::config(&self.guard, settings).await?, Reports::new(settings));
        config
            .set("group.id", settings.get("group_id").unwrap_or("alluvium"))
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false")
            .set("enable.partition.eof", "true")
            .set("isolation.level", "read_committed")
            .set("auto.offset.reset", "error")
            .set("check.crcs", "true")
            .set("queued.max.messages.kbytes", "16384")
            .set("fetch.max.bytes", "16777216")
            .set("fetch.queue.backoff.ms", "10");
        for (name, value) in properties {
            config.set(*name, *value);
        }
        let consumer = client::tune(&mut config, settings)?.create_with_context(reports.clone());
        let consumer = Arc::new(Detached::new(consumer.map_err(|error| reports.error(&error))?));
        Ok(Reader { consumer, reports, guard: self.guard.clone(), topic: topic.to_owned() })
    }
}

impl Reader {
    /// Returns the topic's partitions, and checks that this node may connect to every broker.
    pub async fn partitions(&self) -> Result<Vec<i32>> {
        let (brokers, found) = self
            .call(|consumer, topic| {
                let metadata = consumer.fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
                let brokers = metadata.brokers().iter().map(|it| (it.host().to_owned(), it.port()));
                let found = metadata.topics().first().map(|it| match it.error() {
                    None => Ok(it.partitions().iter().map(|partition| partition.id()).collect()),
                    Some(code) => Err(RDKafkaErrorCode::from(code)),
                });
                Ok((Vec::from_iter(brokers), found))
            })
            .await?;
        for (host, port) in brokers {
            self.guard.resolve(&host, u16::try_from(port).unwrap_or_default()).await?;
        }
        let topic = &self.topic;
        match found {
            Some(Ok(partitions)) => Ok(partitions),
            None | Some(Err(RDKafkaErrorCode::UnknownTopicOrPartition)) => Err(
                ConnectorError::NotFound(format!("topic \"{topic}\" does not exist; create it")),
            ),
            Some(Err(code)) => Err(ConnectorError::Unavailable(format!("\"{topic}\": {code}"))),
        }
    }

    /// Returns 63 bits of the topic's id, which changes when the topic is created again. Brokers
    /// before Kafka 2.8 have none.
    pub async fn topic_id(&self) -> Result<Option<u64>> {
        self.call(|consumer, topic| {
            // The broker that has just responded is alive, which the controller need not be.
            let broker = consumer.fetch_metadata(Some(topic), REQUEST_TIMEOUT)?.orig_broker_id();
            let [high, low] = native::topic_id(consumer.client(), broker, topic)?;
            Ok(Some((high ^ low).cast_unsigned() >> 1).filter(|id| *id != 0))
        })
        .await
    }

    /// Returns the offsets that a partition holds.
    pub async fn offsets(&self, partition: i32) -> Result<Range<i64>> {
        let marks =
            self.call(move |it, topic| it.fetch_watermarks(topic, partition, REQUEST_TIMEOUT));
        marks.await.map(|(start, end)| start..end)
    }

    /// Returns for each partition the offset after all that the polls have passed, which includes
    /// the markers and aborted records of transactions.
    pub async fn positions(&self) -> Result<BTreeMap<i32, i64>> {
        let mut passed = self.reports.ends.lock().clone();
        self.call(move |consumer, _| {
            for position in consumer.position()?.elements() {
                if let Offset::Offset(offset) = position.offset() {
                    let end = passed.entry(position.partition()).or_default();
                    *end = offset.max(*end);
                }
            }
            Ok(passed)
        })
        .await
    }

    /// Starts to read a partition at an offset, or at its start.
    pub async fn assign(&self, partition: i32, offset: Option<i64>) -> Result<()> {
        self.call(move |consumer, topic| {
            let (mut list, offset) =
                (TopicPartitionList::new(), offset.map_or(Offset::Beginning, Offset::Offset));
            list.add_partition_offset(topic, partition, offset)?;
            consumer.incremental_assign(&list)
        })
        .await
    }

    /// Waits briefly for news, and returns it by partition number in the order of arrival.
    pub async fn poll(&self) -> Result<Vec<(i32, Polled)>> {
        self.call(|consumer, _| {
            let (mut polled, mut byte_count) = (Vec::new(), 0);
            while polled.len() < POLL_RECORDS_MAX && byte_count < POLL_BYTES_MAX {
                match consumer.poll(if polled.is_empty() { POLL_WAIT } else { Duration::ZERO }) {
                    None => break,
                    Some(Ok(message)) => {
                        let record = owned(&message);
                        byte_count += record.byte_count();
                        polled.push((message.partition(), Polled::Record(record)));
                    }
                    Some(Err(KafkaError::PartitionEOF(number))) => {
                        polled.push((number, Polled::End))
                    }
                    Some(Err(error)) if is_retried(&error) => {}
                    Some(Err(error)) => return Err(error),
                }
            }
            Ok(polled)
        })
        .await
    }

    pub(super) async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&BaseConsumer<Reports>, &str) -> KafkaResult<T> + Send + 'static,
    ) -> Result<T> {
        let (consumer, topic) = (Arc::clone(&self.consumer), self.topic.clone());
        let reports = self.reports.clone();
        blocking(move || {
            call(&consumer, &topic).map_err(|error| {
                // Reports arrive only through polls. The caller gives up after an error.
                (0..16).for_each(|_| drop(consumer.poll(Duration::from_millis(1))));
                reports.error(&error)
            })
        })
        .await
    }
}

/// Returns true for the loss of a connection, which librdkafka opens again.
fn is_retried(error: &KafkaError) -> bool {
    use RDKafkaErrorCode::{AllBrokersDown, BrokerTransportFailure, OperationTimedOut, Resolve};
    let code = error.rdkafka_error_code();
    matches!(code, Some(AllBrokersDown | BrokerTransportFailure | OperationTimedOut | Resolve))
}

fn owned(message: &BorrowedMessage<'_>) -> Record {
    let copied = |bytes: Option<&[u8]>| bytes.map(Bytes::copy_from_slice);
    Record {
        offset: message.offset(),
        timestamp: message.timestamp().to_millis(),
        key: copied(message.key()),
        value: copied(message.payload()),
        headers: native::headers(message),
    }
}
