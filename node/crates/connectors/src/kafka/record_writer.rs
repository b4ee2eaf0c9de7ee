//! Writes records to given partitions in order, in transactions that also store the writer's
//! position as the offsets of a group.

use std::collections::BTreeMap;

use rdkafka::consumer::Consumer;
use rdkafka::producer::Producer;
use rdkafka::{Offset, TopicPartitionList};

use super::transactional_writer::{COORDINATOR_TIMEOUT, TransactionalWriter};
use super::writer::RECORD_BYTES_MAX;
use super::{Reader, Record};
use crate::{Connectors, Result, Settings};

/// The most records in a transaction. All must fit the producer's queue, or they would lose their
/// order while they wait for it.
const RECORDS_MAX: usize = 50_000;

/// A transactional producer for one topic, and the group with its position.
pub struct RecordWriter {
    writer: TransactionalWriter,
    group: Reader,
}

impl Connectors {
    /// Creates a writer, and fences the earlier ones with this id. The group has the same name.
    pub async fn kafka_record_writer(
        &self,
        settings: &Settings,
        topic: &str,
        id: &str,
    ) -> Result<RecordWriter> {
        let group = self.kafka_group_reader(settings, topic, id).await?;
        group.partitions().await?;
        Ok(RecordWriter {
            writer: self.kafka_transactional_writer(settings, topic, id).await?,
            group,
        })
    }
}

impl RecordWriter {
    /// Returns the reader of the group that has the position.
    #[must_use]
    pub fn group(&self) -> &Reader {
        &self.group
    }

    /// Commits records and the position after them. Returns false, and commits nothing, if they are
    /// too large for one transaction or for the topic.
    pub async fn commit(
        &self,
        records: &[(i32, Record)],
        position: &BTreeMap<i32, i64>,
    ) -> Result<bool> {
        let byte_count: usize = records.iter().map(|(_, record)| record.byte_count()).sum();
        if RECORDS_MAX < records.len() || RECORD_BYTES_MAX < byte_count {
            return Ok(false);
        }
        let writer = &self.writer;
        let records =
            Vec::from_iter(records.iter().map(|(partition, record)| (Some(*partition), record)));
        if !writer.begin_with(&records).await? {
            return Ok(false);
        }

        let group = self.group.call(|consumer, _| Ok(consumer.group_metadata())).await?;
        let group = group.expect("every reader has a group id");
        let topic = writer.0.topic.clone();
        let position = position.clone();
        let committed = writer.call(move |producer| {
            let mut offsets = TopicPartitionList::new();
            for (partition, next) in position {
                offsets.add_partition_offset(&topic, partition, Offset::Offset(next))?;
            }
            producer.send_offsets_to_transaction(&offsets, &group, COORDINATOR_TIMEOUT)?;
            producer.commit_transaction(COORDINATOR_TIMEOUT)
        });
        committed.await.map(|()| true)
    }
}
