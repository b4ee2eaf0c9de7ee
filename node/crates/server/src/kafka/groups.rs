//! The requests with which consumers find their coordinator and take part in a group.

use std::ops::RangeInclusive;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::consumer_group::{Group, GroupError, Member, Phase};
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    BrokerId, DescribeGroupsRequest, DescribeGroupsResponse, FindCoordinatorRequest,
    FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, RequestHeader, SyncGroupRequest,
    SyncGroupResponse, find_coordinator_response,
};
use kafka_protocol::protocol::StrBytes;

use super::brokers::broker_id;
use super::coordinator::{Coordinator, Intent};
use super::refusal::{Refusal, Result, code, message};
use super::topics::Topics;
use super::transactions;

/// The session timeouts that a member may ask for, in milliseconds.
const SESSION_TIMEOUTS: RangeInclusive<i32> = 1_000..=1_800_000;

/// The types of keys that have a coordinator.
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;

/// The coordinator, and the client that asks it.
pub(super) type Context<'a> = (&'a Coordinator, &'a Topics);

pub(super) async fn find(
    (coordinator, _): Context<'_>,
    request: FindCoordinatorRequest,
    version: i16,
) -> FindCoordinatorResponse {
    let found = async {
        let broker = match request.key_type {
            GROUP_KEY => {
                let created = coordinator.consumers().create_group_table().await;
                created.map_err(Refusal::of_coordinator)?;
                coordinator.broker()
            }
            TRANSACTION_KEY => transactions::coordinator(&coordinator.brokers).await?,
            _ => {
                return Err(Refusal::new(Code::InvalidRequest, "the type of key is not supported"));
            }
        };
        broker.ok_or_else(|| Refusal::new(Code::CoordinatorNotAvailable, "try again"))
    };
    let found = found.await;
    let response = FindCoordinatorResponse::default().with_error_code(code(&found));
    let response = response.with_error_message(message(&found));
    let response = match found {
        Ok((node, (host, port))) => {
            response.with_node_id(broker_id(node)).with_host(host).with_port(port)
        }
        Err(_) => response.with_node_id(BrokerId(-1)).with_port(-1),
    };
    // From version 4 on, a request has a list of keys.
    if version < 4 {
        return response;
    }
    let each = find_coordinator_response::Coordinator::default()
        .with_error_code(response.error_code)
        .with_error_message(response.error_message)
        .with_node_id(response.node_id)
        .with_host(response.host)
        .with_port(response.port);
    let all = request.coordinator_keys.into_iter().map(|key| each.clone().with_key(key));
    FindCoordinatorResponse::default().with_coordinators(all.collect())
}

pub(super) async fn join(
    (coordinator, topics): Context<'_>,
    header: &RequestHeader,
    request: JoinGroupRequest,
) -> JoinGroupResponse {
    let (is_new, group) = (request.member_id.is_empty(), (&topics.by.caller, &**request.group_id));
    let id = if is_new {
        format!("{:032x}", clock::random_wide())
    } else {
        request.member_id.to_string()
    };
    let time = |ms: i32| Duration::from_millis(ms.try_into().unwrap_or(0));
    // A copy does not keep the whole request in memory.
    let protocols =
        request.protocols.iter().map(|it| (it.name.to_string(), it.metadata.to_vec().into()));
    let instance = request.group_instance_id.as_deref().unwrap_or_default();
    let member = Member {
        id: id.clone(),
        instance: instance.into(),
        client_id: header.client_id.as_deref().unwrap_or_default().into(),
        client_host: topics.by.client.map(|it| it.ip().to_string()).unwrap_or_default(),
        session_timeout: time(request.session_timeout_ms),
        rebalance_timeout: time(request.rebalance_timeout_ms.max(request.session_timeout_ms)),
        protocol_type: request.protocol_type.to_string(),
        protocols: protocols.collect(),
    };
    let joined = async {
        if !SESSION_TIMEOUTS.contains(&request.session_timeout_ms) {
            return Err(Refusal::new(Code::InvalidSessionTimeout, "it must be 1 s to 30 min"));
        }
        coordinator.apply(group, |group, now| group.join(member, is_new, now)).await?;
        let step = |group: &mut Group, now| {
            group.check_instance(&id, instance)?;
            group.joined(&id, now)
        };
        coordinator.wait(group, step).await
    };
    let joined = joined.await;
    let response = JoinGroupResponse::default().with_error_code(code(&joined));
    let Ok(joined) = joined else { return response.with_member_id(request.member_id) };
    let members = joined.members.iter().map(|member| {
        JoinGroupResponseMember::default()
            .with_member_id(member.id.clone().into())
            .with_group_instance_id(instance_of(member))
            .with_metadata(member.subscription(&joined.protocol).cloned().unwrap_or_default())
    });
    response
        .with_generation_id(joined.generation)
        .with_protocol_type(Some(request.protocol_type))
        .with_protocol_name(Some(joined.protocol.clone().into()))
        .with_leader(joined.leader.into())
        .with_member_id(id.into())
        .with_members(members.collect())
}

pub(super) async fn sync(
    (coordinator, topics): Context<'_>,
    request: SyncGroupRequest,
) -> SyncGroupResponse {
    let (group, member) =
        ((&topics.by.caller, &**request.group_id), (&*request.member_id, request.generation_id));
    let assignments = request.assignments.iter();
    let assignments = Vec::from_iter(
        assignments.map(|it| (it.member_id.to_string(), it.assignment.to_vec().into())),
    );
    let step = |group: &mut Group, now| {
        group.check_instance(member.0, request.group_instance_id.as_deref().unwrap_or_default())?;
        group.sync(member, &assignments, now)
    };
    let own = coordinator.wait(group, step).await;
    SyncGroupResponse::default()
        .with_error_code(code(&own))
        .with_protocol_type(request.protocol_type)
        .with_protocol_name(request.protocol_name)
        .with_assignment(own.unwrap_or_default())
}

pub(super) async fn heartbeat(
    (coordinator, topics): Context<'_>,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let (group, member) =
        ((&topics.by.caller, &**request.group_id), (&*request.member_id, request.generation_id));
    let step = |group: &mut Group, now| {
        group.check_instance(member.0, request.group_instance_id.as_deref().unwrap_or_default())?;
        group.heartbeat(member, now)
    };
    let heard = coordinator.apply(group, step).await;
    HeartbeatResponse::default().with_error_code(code(&heard))
}

pub(super) async fn leave(
    (coordinator, topics): Context<'_>,
    request: LeaveGroupRequest,
) -> LeaveGroupResponse {
    let step = |group: &mut Group, now| {
        // Before version 3, a request has no list.
        if request.members.is_empty() {
            group.leave(&request.member_id, now)?;
        }
        let members = request.members.iter().map(|member| {
            let instance = member.group_instance_id.as_deref().unwrap_or_default();
            let left = remove(group, &member.member_id, instance, now);
            MemberResponse::default()
                .with_member_id(member.member_id.clone())
                .with_group_instance_id(member.group_instance_id.clone())
                .with_error_code(code(&left))
        });
        Ok(members.collect())
    };
    let left = async {
        let group = coordinator.find(&topics.by, &request.group_id, Intent::Change).await?;
        coordinator.apply_to(group, step).await.map(|(members, _)| members)
    };
    let left = left.await;
    LeaveGroupResponse::default()
        .with_error_code(code(&left))
        .with_members(left.unwrap_or_default())
}

/// Removes a member. An administrator names a static one by its instance id alone.
fn remove(group: &mut Group, id: &str, instance: &str, now: Duration) -> Result<()> {
    let id = if id.is_empty() { group.member_of_instance(instance) } else { Some(id) };
    let id = id.ok_or(GroupError::UnknownMember)?.to_owned();
    group.check_instance(&id, instance)?;
    Ok(group.leave(&id, now)?)
}

pub(super) async fn describe(
    (coordinator, topics): Context<'_>,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut groups = Vec::new();
    for name in std::collections::BTreeSet::from_iter(request.groups) {
        let found = describe_one((coordinator, topics), &name).await;
        let failed = DescribedGroup::default().with_error_code(code(&found));
        groups.push(found.unwrap_or(failed).with_group_id(name));
    }
    DescribeGroupsResponse::default().with_groups(groups)
}

async fn describe_one((coordinator, topics): Context<'_>, name: &str) -> Result<DescribedGroup> {
    let step = |group: &mut Group, _| Ok(described(group));
    let consumer = coordinator.find(&topics.by, name, Intent::See).await?;
    let (group, entry) = coordinator.apply_to(consumer, step).await?;
    if group.members.is_empty() {
        let positions = coordinator.consumers().positions(&entry.consumer).await;
        if positions.map_err(Refusal::of_coordinator)?.is_empty() {
            return Ok(DescribedGroup::default().with_group_state("Dead".into()));
        }
    }
    Ok(group)
}

/// Returns Kafka's name for the state of a group.
pub(super) fn state(group: &Group) -> &'static str {
    match group.phase() {
        Phase::Empty => "Empty",
        Phase::Joining { .. } => "PreparingRebalance",
        Phase::Syncing { .. } => "CompletingRebalance",
        Phase::Stable => "Stable",
    }
}

fn instance_of(member: &Member) -> Option<StrBytes> {
    (!member.instance.is_empty()).then(|| member.instance.clone().into())
}

/// Returns the kind of a group, such as `consumer` or `connect`.
pub(super) fn protocol_type(group: &Group) -> StrBytes {
    let kind = group.members().next().map_or("consumer", |(member, _)| &member.protocol_type);
    kind.to_owned().into()
}

fn described(group: &Group) -> DescribedGroup {
    let members = group.members().map(|(member, assignment)| {
        DescribedGroupMember::default()
            .with_member_id(member.id.clone().into())
            .with_group_instance_id(instance_of(member))
            .with_client_id(member.client_id.clone().into())
            .with_client_host(member.client_host.clone().into())
            .with_member_metadata(
                member.subscription(group.protocol()).cloned().unwrap_or_default(),
            )
            .with_member_assignment(assignment.clone())
    });
    DescribedGroup::default()
        .with_group_state(state(group).into())
        .with_protocol_type(protocol_type(group))
        .with_protocol_data(group.protocol().to_owned().into())
        .with_members(members.collect())
}
