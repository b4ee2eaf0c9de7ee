//! The committed offsets of groups. They are the positions of the named consumers of SQL.

use std::collections::BTreeSet;

use alluvium_core::consumer_group::{Group, Phase};
use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_service::connector::mirrored_positions;
use alluvium_service::kafka_transaction::pending_offsets;
use alluvium_service::subscription::consumers::{Commit, Consumer};
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, GroupId, ListGroupsRequest, ListGroupsResponse,
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::coordinator::Intent;
use super::groups::{Context, protocol_type, state};
use super::refusal::{Refusal, Result, code};
use super::topics::{self, Topics};

/// The longest text that a client may store with an offset, as in Kafka.
const METADATA_BYTES_MAX: usize = 4_096;

/// The type of all groups, as opposed to that of KIP-848.
const GROUP_TYPE: &str = "classic";

pub(super) async fn commit(
    (coordinator, topics): Context<'_>,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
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
            let instance = request.group_instance_id.as_deref().unwrap_or_default();
            group.check_instance(member.0, instance)?;
            group.check_commit(member, now)
        };
        let intent = Intent::of_commit(member.1);
        let group = coordinator.find(&topics.by, &request.group_id, intent).await?;
        // The lock keeps the next generation from starting before the offsets are stored.
        let ((), entry) = coordinator.apply_to(group, step).await?;
        let stored = coordinator.consumers().commit(&entry.consumer, &commits).await;
        stored.map_err(Refusal::of_coordinator)
    };
    let stored = stored.await;
    let mut codes = checked.into_iter().map(|checked| code(&checked.and(stored.clone())));
    let responses = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut codes).map(|(asked, code)| {
            let response = OffsetCommitResponsePartition::default().with_error_code(code);
            response.with_partition_index(asked.partition_index)
        });
        OffsetCommitResponseTopic::default()
            .with_partitions(partitions.collect())
            .with_name(topic.name)
    });
    OffsetCommitResponse::default().with_topics(responses.collect())
}

/// Checks an offset that a client commits.
pub(super) async fn commit_of(
    topics: &Topics,
    topic: &str,
    index: i32,
    offset: i64,
    metadata: Option<&str>,
) -> Result<Commit> {
    let served = topics.open_to_read(topic).await.map_err(Refusal::at_coordinator)?;
    let partition = topics::partition(&served, index)?;
    let next = u64::try_from(offset).map(Offset);
    let next = next.map_err(|error| Refusal::new(Code::OffsetOutOfRange, error))?;
    let metadata = metadata.unwrap_or_default().to_owned();
    if METADATA_BYTES_MAX < metadata.len() {
        return Err(Refusal::new(Code::OffsetMetadataTooLarge, "the limit is 4096 bytes"));
    }
    Ok(Commit { stream: served.stream.id, partition, next, metadata })
}

pub(super) async fn fetch(
    context: Context<'_>,
    request: OffsetFetchRequest,
    version: i16,
) -> OffsetFetchResponse {
    // From version 8 on, a request has a list of groups.
    if version < 8 {
        let asked = request.topics.map(|topics| {
            topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
        });
        return fetch_group(context, &request.group_id, asked, request.require_stable).await;
    }
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for group in request.groups {
        if !seen.insert(group.group_id.clone()) {
            continue;
        }
        let asked = group.topics.map(|topics| {
            topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)).collect()
        });
        let found = fetch_group(context, &group.group_id, asked, request.require_stable).await;
        groups.push(as_list_element(found).with_group_id(group.group_id));
    }
    OffsetFetchResponse::default().with_groups(groups)
}

fn as_list_element(response: OffsetFetchResponse) -> OffsetFetchResponseGroup {
    let topics = response.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            OffsetFetchResponsePartitions::default()
                .with_partition_index(partition.partition_index)
                .with_committed_offset(partition.committed_offset)
                .with_metadata(partition.metadata)
                .with_error_code(partition.error_code)
        });
        OffsetFetchResponseTopics::default()
            .with_name(topic.name)
            .with_partitions(partitions.collect())
    });
    OffsetFetchResponseGroup::default()
        .with_error_code(response.error_code)
        .with_topics(topics.collect())
}

async fn fetch_group(
    (coordinator, topics): Context<'_>,
    group: &str,
    asked: Option<Vec<(TopicName, Vec<i32>)>>,
    requires_stable: bool,
) -> OffsetFetchResponse {
    let mut pending = BTreeSet::new();
    let stored = async {
        let consumer = coordinator.find(&topics.by, group, Intent::See).await?;
        // In this order, a transaction that commits meanwhile is seen by one of the two reads.
        if requires_stable {
            let found = Box::pin(pending_offsets(topics.node(), &consumer)).await;
            pending = found.map_err(|error| Refusal::new(Code::CoordinatorNotAvailable, error))?;
        }
        let own =
            coordinator.consumers().positions(&consumer).await.map_err(Refusal::of_coordinator)?;
        Box::pin(with_mirrored(topics, &consumer, asked.as_deref().unwrap_or_default(), own)).await
    };
    let stored = stored.await;
    let is_pending =
        |stream, index: i32| pending.contains(&(stream, PartitionNumber(index.cast_unsigned())));
    let asked = asked
        .unwrap_or_else(|| committed_partitions(topics, stored.as_deref().unwrap_or_default()));
    let mut error_code = code(&stored);
    let mut responses = Vec::new();
    for (name, indexes) in asked {
        let served = topics.open_to_read(&name).await.map_err(Refusal::at_coordinator);
        // Clients retry this code only if the whole group has it.
        if code(&served) == Code::CoordinatorNotAvailable.code() {
            error_code = code(&served);
        }
        let partitions = indexes.into_iter().map(|index| {
            let found = stored.as_ref().map_err(Refusal::clone).and_then(|stored| match &served {
                Ok(served) if is_pending(served.stream.id, index) => {
                    Err(Refusal::new(Code::UnstableOffsetCommit, "a transaction has a new offset"))
                }
                Ok(served) => Ok(stored.iter().find(|it| {
                    it.stream == served.stream.id && it.partition.0.cast_signed() == index
                })),
                // Kafka reports a missing topic as one without offsets.
                Err(Refusal { code: Code::UnknownTopicOrPartition, .. }) => Ok(None),
                Err(refusal) => Err(refusal.clone()),
            });
            let response = OffsetFetchResponsePartition::default().with_error_code(code(&found));
            let found = found.unwrap_or_default();
            response
                .with_partition_index(index)
                .with_committed_offset(found.map_or(-1, |it| it.next.0.cast_signed()))
                .with_metadata(Some(found.map(|it| it.metadata.clone()).unwrap_or_default().into()))
        });
        responses.push(
            OffsetFetchResponseTopic::default()
                .with_partitions(partitions.collect())
                .with_name(name),
        );
    }
    OffsetFetchResponse::default().with_topics(responses).with_error_code(error_code)
}

/// Adds the offsets that a group has in mirrored topics, where it has none of its own.
async fn with_mirrored(
    topics: &Topics,
    group: &Consumer,
    asked: &[(TopicName, Vec<i32>)],
    mut own: Vec<Commit>,
) -> Result<Vec<Commit>> {
    let mut wanted = Vec::new();
    for (name, indexes) in asked {
        let Ok(served) = topics.open_to_read(name).await else { continue };
        let has = |index: &i32| {
            own.iter()
                .any(|it| it.stream == served.stream.id && it.partition.0.cast_signed() == *index)
        };
        if !indexes.iter().all(has) {
            wanted.push(served.stream.clone());
        }
    }
    let mut copies =
        mirrored_positions(topics.node(), group, &wanted).await.map_err(Refusal::of_coordinator)?;
    copies.retain(|copy| !own.iter().any(|commit| commit.has_partition_of(copy)));
    own.extend(copies);
    Ok(own)
}

fn committed_partitions(topics: &Topics, stored: &[Commit]) -> Vec<(TopicName, Vec<i32>)> {
    let all = topics.listed().into_iter().map(|(name, served)| {
        let own = stored.iter().filter(|it| it.stream == served.stream.id);
        (name, Vec::from_iter(own.map(|it| it.partition.0.cast_signed())))
    });
    all.filter(|(_, indexes)| !indexes.is_empty()).collect()
}

/// Deletes a group's offsets in topics to which no member subscribes.
pub(super) async fn delete(
    (coordinator, topics): Context<'_>,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let deleted = async {
        let consumer = coordinator.find(&topics.by, &request.group_id, Intent::Change).await?;
        let (group, entry) = coordinator.apply_to(consumer, |group, _| Ok(group.clone())).await?;
        let consumers = coordinator.consumers();
        let mut commits =
            consumers.positions(&entry.consumer).await.map_err(Refusal::of_coordinator)?;
        if commits.is_empty() && group.phase() == Phase::Empty {
            return Err(Refusal::new(Code::GroupIdNotFound, "there is no such group"));
        }
        let mut places = BTreeSet::new();
        let mut responses = Vec::new();
        for topic in &request.topics {
            let mut served = topics.open_to_read(&topic.name).await;
            if served.is_ok() && is_subscribed(&group, &topic.name) {
                served =
                    Err(Refusal::new(Code::GroupSubscribedToTopic, "a member reads the topic"));
            }
            let partitions = topic.partitions.iter().map(|asked| {
                let place = served.clone().and_then(|served| {
                    Ok((served.stream.id, topics::partition(&served, asked.partition_index)?))
                });
                let response =
                    OffsetDeleteResponsePartition::default().with_error_code(code(&place));
                places.extend(place);
                response.with_partition_index(asked.partition_index)
            });
            let response = OffsetDeleteResponseTopic::default().with_name(topic.name.clone());
            responses.push(response.with_partitions(partitions.collect()));
        }
        commits.retain(|commit| places.contains(&(commit.stream, commit.partition)));
        consumers.delete(&entry.consumer, &commits).await.map_err(Refusal::of_coordinator)?;
        Ok(responses)
    };
    let deleted = deleted.await;
    OffsetDeleteResponse::default()
        .with_error_code(code(&deleted))
        .with_topics(deleted.unwrap_or_default())
}

/// Returns true if a member's subscription has the topic's name, as a string of the protocol.
fn is_subscribed(group: &Group, topic: &str) -> bool {
    let name = [&(topic.len() as u16).to_be_bytes(), topic.as_bytes()].concat();
    let mut subscriptions = group.members().flat_map(|(member, _)| &member.protocols);
    subscriptions.any(|(_, bytes)| bytes.windows(name.len()).any(|part| part == name))
}

/// Lists the groups that the client sees. It asks every broker, so only the coordinator has any.
pub(super) async fn list_groups(
    (coordinator, topics): Context<'_>,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    if coordinator.consumers().group_table().is_some() && coordinator.check_here().is_err() {
        return ListGroupsResponse::default();
    }
    let caller = &topics.by.caller;
    let stored = coordinator.consumers().keys(caller).await.map_err(Refusal::of_coordinator);
    let keys = stored.iter().flatten().cloned().chain(coordinator.keys()).collect();
    let passes = |filter: &[StrBytes], value: &str| {
        filter.is_empty() || filter.iter().any(|wanted| wanted.eq_ignore_ascii_case(value))
    };
    let mut groups = Vec::new();
    for (name, key) in coordinator.consumers().rights(caller).listed(keys) {
        let (state, kind) =
            coordinator.peek(&key, |group| (state(group), protocol_type(group))).await;
        if passes(&request.states_filter, state) && passes(&request.types_filter, GROUP_TYPE) {
            let group = ListedGroup::default().with_group_id(GroupId(name.into()));
            let group = group.with_protocol_type(kind).with_group_state(state.into());
            groups.push(group.with_group_type(GROUP_TYPE.into()));
        }
    }
    ListGroupsResponse::default().with_groups(groups).with_error_code(code(&stored))
}

pub(super) async fn delete_groups(
    (coordinator, topics): Context<'_>,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut results = Vec::new();
    for name in request.groups_names {
        let deleted = async {
            let group = coordinator.find(&topics.by, &name, Intent::Change).await?;
            let (phase, entry) = coordinator.apply_to(group, |it, _| Ok(it.phase())).await?;
            if phase != Phase::Empty {
                return Err(Refusal::new(Code::NonEmptyGroup, "the group has members"));
            }
            match coordinator.consumers().forget(&entry.consumer).await {
                Ok(true) => Ok(()),
                Ok(false) => Err(Refusal::new(Code::GroupIdNotFound, "there is no such group")),
                Err(error) => Err(Refusal::of_coordinator(error)),
            }
        };
        let result = DeletableGroupResult::default().with_error_code(code(&deleted.await));
        results.push(result.with_group_id(name));
    }
    DeleteGroupsResponse::default().with_results(results)
}
