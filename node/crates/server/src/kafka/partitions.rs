//! The request that adds partitions to topics.

use alluvium_core::stream::{PARTITIONS_MAX, StreamDefinition};
use alluvium_formats::sql::ddl;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};

use super::refusal::{Refusal, Result, code, message};
use super::topics::Topics;

pub(super) async fn create(
    topics: &Topics,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut results = Vec::new();
    for topic in request.topics {
        let outcome = match statement(topics, &topic).await {
            Ok(sql) if !request.validate_only => topics.run(sql).await,
            checked => checked.map(drop),
        };
        let result = CreatePartitionsTopicResult::default().with_error_code(code(&outcome));
        results.push(result.with_error_message(message(&outcome)).with_name(topic.name));
    }
    CreatePartitionsResponse::default().with_results(results)
}

/// Checks the request for one topic, and returns its statement.
async fn statement(topics: &Topics, topic: &CreatePartitionsTopic) -> Result<String> {
    topics.catch_up().await?;
    let served = topics.describe(&topic.name).await?;
    let present = &served.stream.definition;
    if topic.assignments.as_ref().is_some_and(|assignments| !assignments.is_empty()) {
        let reason = "the cluster places the replicas itself; leave out the assignments";
        return Err(Refusal::new(Code::InvalidReplicaAssignment, reason));
    }

    let invalid = |reason: String| Refusal::new(Code::InvalidPartitions, reason);
    let partitions = u32::try_from(topic.count).unwrap_or(0);
    if PARTITIONS_MAX < partitions {
        return Err(invalid(format!("a topic has at most {PARTITIONS_MAX} partitions")));
    }
    let mut grown = StreamDefinition { partitions, ..present.clone() };
    grown.schema.partitioning_mut().growing_from = Some(present.partitions);
    grown.check_partitioning().map_err(invalid)?;
    Ok(format!("ALTER STREAM {} SET (partitions = {partitions})", ddl::qualified(&present.name)))
}
