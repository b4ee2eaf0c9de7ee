//! DeleteRecords.
//!
//! The catalog stores the new start, so Kafka's clients see it at once and on any node. The owner
//! of the partition then deletes the records as retention does, once the views have stored them.

use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::cleanup::CleanupChange;
use alluvium_core::meta::holds::HoldChange;
use alluvium_core::meta::{MetaCommand, MetaOutcome};
use alluvium_core::topic_settings::DELETE_RECORDS;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_service::subscription::reader::held_offsets;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::delete_records_request::DeleteRecordsPartition;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};

use super::configs::Settings;
use super::refusal::{Refusal, Result, code};
use super::topics::{self, Topics};

/// The offset that stands for the end of a partition.
const END: i64 = -1;

/// Returns the offset before which DeleteRecords has deleted.
pub(super) fn start(topics: &Topics, served: &ServedStream, partition: PartitionNumber) -> Offset {
    topics.node().cluster.known().holds.cleanup(served.stream.id, partition).start
}

pub(super) async fn delete(
    topics: &Topics,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut results = Vec::new();
    for topic in request.topics {
        let served = open(topics, &topic.name).await;
        let mut partitions = Vec::new();
        for asked in &topic.partitions {
            let start = match &served {
                Ok(served) => delete_before(topics, served, asked).await,
                Err(refusal) => Err(refusal.clone()),
            };
            let result = DeleteRecordsPartitionResult::default()
                .with_partition_index(asked.partition_index)
                .with_error_code(code(&start));
            partitions
                .push(result.with_low_watermark(start.map_or(-1, |start| start.0.cast_signed())));
        }
        results.push(
            DeleteRecordsTopicResult::default().with_name(topic.name).with_partitions(partitions),
        );
    }
    DeleteRecordsResponse::default().with_topics(results)
}

/// Returns a topic that the client owns, after telling its views that events can leave it.
async fn open(topics: &Topics, name: &str) -> Result<Arc<ServedStream>> {
    topics.catch_up().await?;
    let served = topics.describe_own(name).await?;
    let definition = &served.stream.definition;
    if topics.is_view(&served)
        || definition.schema.is_table()
        || !definition.schema.topic().deletes()
    {
        return Err(Refusal::new(Code::PolicyViolation, "the cleanup policy is not delete"));
    }
    let guard = &topics.node().guard;
    if let Err(refused) = guard.rights(&topics.by.caller).drops(&definition.name) {
        guard.audit().table_refused(&topics.by, "DELETE", &definition.name, refused.to_string());
        return Err(Refusal::new(Code::TopicAuthorizationFailed, refused));
    }
    if !definition.expires() {
        let mut settings = Settings::of(definition);
        settings.set(DELETE_RECORDS, Some("true"))?;
        topics.run(settings.alter_statement(definition)).await?;
    }
    Ok(served)
}

async fn delete_before(
    topics: &Topics,
    served: &ServedStream,
    asked: &DeleteRecordsPartition,
) -> Result<Offset> {
    let partition = topics::partition(served, asked.partition_index)?;
    let held = held_offsets(served, partition).await?;
    let wanted = if asked.offset == END { held.end } else { Offset(asked.offset.cast_unsigned()) };
    if held.end < wanted {
        return Err(Refusal::new(Code::OffsetOutOfRange, "no such offset"));
    }
    let present = held.start.max(start(topics, served, partition));
    if wanted <= present {
        return Ok(present);
    }
    let change = HoldChange::Clean {
        stream: served.stream.id,
        partition,
        change: CleanupChange::Delete(wanted),
    };
    match topics.node().meta.change(MetaCommand::Holds(change)).await {
        Ok(MetaOutcome::HoldsChanged) => Ok(wanted),
        Ok(_) => Err(Refusal::new(Code::NotLeaderOrFollower, "the topic has just been changed")),
        Err(error) => Err(Refusal::new(Code::RequestTimedOut, error)),
    }
}
