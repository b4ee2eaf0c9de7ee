//! The requests with which a transactional producer starts, and begins and ends its transactions.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::consumer_group::Group;
use alluvium_core::ids::NodeId;
use alluvium_core::meta::access::Privilege;
use alluvium_core::transactional_producer::{Identity, Outcome};
use alluvium_service::kafka_transaction::{self, Kind, Table, TransactionalId};
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::add_partitions_to_txn_response::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, EndTxnRequest, EndTxnResponse, InitProducerIdRequest,
    InitProducerIdResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};

use super::brokers::{Address, Brokers};
use super::coordinator::Intent;
use super::groups::Context;
use super::offsets::commit_of;
use super::refusal::{Refusal, Result, code};
use super::topics::{self, Topics};

/// The longest transactional id. It is a part of the key of each chunk.
const ID_BYTES_MAX: usize = 1_000;

/// The interval at which transactions that have timed out are aborted.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The number of those intervals between two searches for unused ids.
const ROUNDS_PER_SEARCH: u32 = 3_600;

pub(super) fn transactional_id<'a>(topics: &'a Topics, name: &'a str) -> TransactionalId<'a> {
    TransactionalId { node: topics.node(), by: &topics.by, name }
}

/// Returns the broker that is nearest to the table of transactions. Any other would serve too.
pub(super) async fn coordinator(brokers: &Brokers) -> Result<Option<(NodeId, Address)>> {
    let table = Table::create(&brokers.node).await.map_err(refusal)?;
    let all = brokers.all();
    Ok(brokers.leader(&all, table.group()).map(|node| (node, all[&node].clone())))
}

/// Expires transactions and ids, whenever this node is their coordinator.
pub(super) async fn expire(brokers: Arc<Brokers>) {
    let node = &brokers.node;
    for round in (1..=ROUNDS_PER_SEARCH).cycle() {
        tokio::time::sleep(EXPIRY_INTERVAL).await;
        let leader =
            Table::known(node).and_then(|table| brokers.leader(&brokers.all(), table.group()));
        let kind = if round == ROUNDS_PER_SEARCH { Kind::Producer } else { Kind::Open };
        if leader == Some(node.cluster.me())
            && let Err(error) = kafka_transaction::expire(node, kind).await
        {
            tracing::debug!(%error, "cannot expire Kafka transactions");
        }
    }
}

pub(super) async fn initialize(
    topics: &Topics,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let name = request.transactional_id.unwrap_or_default();
    let former = Identity { id: request.producer_id.0, epoch: request.producer_epoch };
    let former = (0 <= former.id).then_some(former);
    let timeout = Duration::from_millis(request.transaction_timeout_ms.try_into().unwrap_or(0));
    let identity = if (1..=ID_BYTES_MAX).contains(&name.len()) && !name.contains('\0') {
        transactional_id(topics, &name).initialize(former, timeout).await.map_err(refusal)
    } else {
        Err(Refusal::new(Code::InvalidRequest, "a transactional id has 1 to 1000 bytes of text"))
    };
    let response = InitProducerIdResponse::default().with_error_code(code(&identity));
    let Identity { id, epoch } = identity.unwrap_or(Identity { id: -1, epoch: -1 });
    response.with_producer_id(id.into()).with_producer_epoch(epoch)
}

/// Opens the transaction. The partitions are only checked, because they need no markers.
pub(super) async fn add_partitions(
    topics: &Topics,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let mut checked = Vec::new();
    for topic in &request.v3_and_below_topics {
        let served =
            topics.open(&topic.name, Privilege::Insert).await.map_err(Refusal::at_coordinator);
        for index in &topic.partitions {
            checked.push(served.clone().and_then(|served| topics::partition(&served, *index)));
        }
    }
    let sender = Identity {
        id: request.v3_and_below_producer_id.0,
        epoch: request.v3_and_below_producer_epoch,
    };
    let begun = if checked.iter().all(Result::is_ok) {
        let id = transactional_id(topics, &request.v3_and_below_transactional_id);
        id.begin(sender).await.map_err(refusal)
    } else {
        Err(Refusal::new(Code::OperationNotAttempted, "another partition was refused"))
    };
    let mut codes = checked.into_iter().map(|checked| code(&checked.and(begun.clone())));
    let results = request.v3_and_below_topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut codes).map(|(index, code)| {
            let result = AddPartitionsToTxnPartitionResult::default().with_partition_index(*index);
            result.with_partition_error_code(code)
        });
        AddPartitionsToTxnTopicResult::default()
            .with_results_by_partition(partitions.collect())
            .with_name(topic.name)
    });
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(results.collect())
}

pub(super) async fn add_group(
    topics: &Topics,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let sender = Identity { id: request.producer_id.0, epoch: request.producer_epoch };
    let begun = transactional_id(topics, &request.transactional_id).begin(sender).await;
    AddOffsetsToTxnResponse::default().with_error_code(code(&begun.map_err(refusal)))
}

pub(super) async fn add_offsets(
    (coordinator, topics): Context<'_>,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let mut checked = Vec::new();
    for topic in &request.topics {
        for asked in &topic.partitions {
            let metadata = asked.committed_metadata.as_deref();
            let index = asked.partition_index;
            checked.push(
                commit_of(topics, &topic.name, index, asked.committed_offset, metadata).await,
            );
        }
    }
    let commits = Vec::from_iter(checked.iter().flatten().cloned());
    let stored = async {
        let member = (&*request.member_id, request.generation_id_or_member_epoch);
        let step = |group: &mut Group, now| {
            group.check_instance(
                member.0,
                request.group_instance_id.as_deref().unwrap_or_default(),
            )?;
            group.check_transactional_commit(member, now)
        };
        // The next generation must find these offsets pending. The group's lock keeps this node
        // from starting it before they are stored, and the last step shows that no other node has.
        let intent = Intent::of_commit(member.1);
        let group = coordinator.find(&topics.by, &request.group_id, intent).await?;
        let ((), mut entry) = coordinator.apply_to(group, step).await?;
        let sender = Identity { id: request.producer_id.0, epoch: request.producer_epoch };
        let id = transactional_id(topics, &request.transactional_id);
        id.add_offsets(sender, &entry.consumer, &commits).await.map_err(refusal)?;
        coordinator.check_unchanged(&mut entry).await
    };
    let stored = stored.await;
    let mut codes = checked.into_iter().map(|checked| code(&checked.and(stored.clone())));
    let responses = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut codes).map(|(asked, code)| {
            let response = TxnOffsetCommitResponsePartition::default().with_error_code(code);
            response.with_partition_index(asked.partition_index)
        });
        TxnOffsetCommitResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name)
    });
    TxnOffsetCommitResponse::default().with_topics(responses.collect())
}

pub(super) async fn end(topics: &Topics, request: EndTxnRequest) -> EndTxnResponse {
    let sender = Identity { id: request.producer_id.0, epoch: request.producer_epoch };
    let outcome = if request.committed { Outcome::Commit } else { Outcome::Abort };
    let ended = transactional_id(topics, &request.transactional_id).end(sender, outcome).await;
    EndTxnResponse::default().with_error_code(code(&ended.map_err(refusal)))
}

fn refusal(error: kafka_transaction::Error) -> Refusal {
    Refusal::of_transaction(error, Code::CoordinatorNotAvailable)
}
