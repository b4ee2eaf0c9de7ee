//! The committed offsets of groups. They are the positions of the named consumers of SQL.

use std::collections::BTreeSet;

use alluvium_core::consumer_group::{Group, Phase};
use alluvium_core::ids::Offset;
use alluvium_service::subscription::consumers::{Commit, Consumer};
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, GroupId, ListGroupsRequest, ListGroupsResponse,
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse, TopicName,
};

use super::groups::{Context, state};
use super::refusal::{Refusal, Result, code};
use super::topics::{self, Topics};

/// The longest text that a client may store with an offset, as in Kafka.
const METADATA_BYTES_MAX: usize = 4_096;

pub(super) async fn commit(
    (coordinator, topics): Context<'_>,
    request: OffsetCommitRequest,
) -> OffsetCommitResponse {
    let mut checked = Vec::new();
    for topic in &request.topics {
        for asked in &topic.partitions {
            checked.push(commit_of(topics, &topic.name, asked).await);
        }
    }
    let commits = Vec::from_iter(checked.iter().flatten().cloned());
    let stored = async {
        let group = (&topics.by.caller, &**request.group_id);
        let member = (&*request.member_id, request.generation_id_or_member_epoch);
        let step = |group: &mut Group, now| {
            let instance = request.group_instance_id.as_deref().unwrap_or_default();
            group.check_instance(member.0, instance)?;
            group.check_commit(member, now)
        };
        // The lock keeps the next generation from starting before the offsets are stored.
        let ((), entry) = coordinator.apply(group, step).await?;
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

async fn commit_of(
    topics: &Topics,
    topic: &str,
    asked: &OffsetCommitRequestPartition,
) -> Result<Commit> {
    let served = topics.open_to_read(topic).await?;
    let partition = topics::partition(&served, asked.partition_index)?;
    let next = u64::try_from(asked.committed_offset).map(Offset);
    let next = next.map_err(|error| Refusal::new(Code::OffsetOutOfRange, error))?;
    let metadata = asked.committed_metadata.as_deref().unwrap_or_default().to_owned();
    if METADATA_BYTES_MAX < metadata.len() {
        return Err(Refusal::new(Code::OffsetMetadataTooLarge, "the limit is 4096 bytes"));
    }
    Ok(Commit { stream: served.stream.id, partition, next, metadata })
}

pub(super) async fn fetch(
    (coordinator, topics): Context<'_>,
    request: OffsetFetchRequest,
) -> OffsetFetchResponse {
    let stored = async {
        let consumer = Consumer::new(&topics.by.caller, &request.group_id)?;
        coordinator.consumers().positions(&consumer).await
    };
    let stored = stored.await.map_err(Refusal::of_coordinator);
    let asked = match request.topics {
        Some(asked) => asked.into_iter().map(|it| (it.name, it.partition_indexes)).collect(),
        None => committed_partitions(topics, stored.as_deref().unwrap_or_default()),
    };
    let mut responses = Vec::new();
    for (name, indexes) in asked {
        let served = topics.open_to_read(&name).await;
        let partitions = indexes.into_iter().map(|index| {
            let found = stored.as_ref().map_err(Refusal::clone).and_then(|stored| match &served {
                Ok(served) => Ok(stored.iter().find(|it| {
                    it.stream == served.stream.id && it.partition.0.cast_signed() == index
                })),
                // Kafka reports a missing topic as one without offsets.
                Err(Refusal { code: Code::UnknownTopicOrPartition, .. }) => Ok(None),
                Err(Refusal { code: Code::NotLeaderOrFollower, reason }) => {
                    Err(Refusal::new(Code::CoordinatorNotAvailable, reason))
                }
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
    OffsetFetchResponse::default().with_topics(responses).with_error_code(code(&stored))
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
        let name = (&topics.by.caller, &**request.group_id);
        let (group, entry) = coordinator.apply(name, |group, _| Ok(group.clone())).await?;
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

/// Lists the client's groups. Clients ask every broker, so only the coordinator has any.
pub(super) async fn list_groups(
    (coordinator, topics): Context<'_>,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    if coordinator.consumers().group_table().is_some() && coordinator.check_here().is_err() {
        return ListGroupsResponse::default();
    }
    let stored =
        coordinator.consumers().names(&topics.by.caller).await.map_err(Refusal::of_coordinator);
    let names = stored.iter().flatten().cloned().chain(coordinator.names(&topics.by.caller));
    let names = BTreeSet::from_iter(names);
    let mut groups = Vec::new();
    for name in names {
        let state = coordinator.peek(&topics.by.caller, &name, state).await;
        let wanted = &request.states_filter;
        if wanted.is_empty() || wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(state)) {
            let group = ListedGroup::default().with_group_id(GroupId(name.into()));
            groups.push(group.with_protocol_type("consumer".into()).with_group_state(state.into()));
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
            let (phase, entry) =
                coordinator.apply((&topics.by.caller, &name), |it, _| Ok(it.phase())).await?;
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
