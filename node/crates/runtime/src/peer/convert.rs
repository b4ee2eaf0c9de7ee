//! Conversions between peer protocol messages and internal types.

use std::sync::Arc;

use alluvium_core::growth::Routing;
use alluvium_core::ids::{
    Epoch, GroupId, Index, NodeId, Offset, ProducerId, SegmentId, Sequence, Term,
};
use alluvium_core::meta::{Addresses, NodeReport};
use alluvium_core::partition::{BatchMetadata, Part, PartOutcome, ProducerSequence, ProducerState};
use alluvium_core::replica::{Checkpoint, LogPosition, Members};
use alluvium_core::time::Time;
use alluvium_core::timeline::Boundary;
use alluvium_proto::peer::v1 as proto;
use alluvium_store::{GroupSnapshot, PartitionView, SegmentOffer, SnapshotOffer};
use bytes::Bytes;
use tonic::{Code, Status};

use super::{PeerError, PeerResponse};
use crate::error::{AppendError, ChangeError, ReadError};

/// The join request of a node that has no identity yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinParams {
    /// A random token, generated once per data directory.
    pub token: u128,
    /// The node's name.
    pub name: String,
    /// Its listener addresses.
    pub addresses: Addresses,
    /// Its locality tiers.
    pub locality: Vec<(String, String)>,
    /// The oldest and newest cluster versions that it supports.
    pub versions: (u32, u32),
    /// The name of the cluster that it expects, if configured.
    pub cluster_name: Option<String>,
}

/// The response to a join request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinOutcome {
    /// The node is a member.
    Joined {
        /// The cluster's id.
        cluster_id: u128,
        /// The node's assigned id.
        node: NodeId,
        /// The cluster's name, if it has one.
        cluster_name: Option<String>,
    },
    /// The request must go to the meta leader.
    Ask {
        /// The leader's peer address, if known.
        peer_addr: Option<String>,
    },
}

/// The identity of the node at an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerInfo {
    /// Its cluster, if it belongs to one.
    pub cluster_id: Option<String>,
    /// The hash of its seed list.
    pub seed_hash: u64,
    /// The random id of its process.
    pub process: u64,
    /// The actual or configured name of its cluster, if any.
    pub cluster_name: Option<String>,
    /// Its id and advertised peer address, once it participates in its cluster.
    pub place: Option<(NodeId, String)>,
    /// The ids and peer addresses that other nodes reported to it.
    pub heard: Vec<(NodeId, String)>,
}

/// The result of a catalog change proposed through another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetched {
    /// The change was applied there. Its outcome is at this log index.
    Applied(Index),
    /// Another node leads.
    Remote(Option<NodeId>),
    /// The change failed, or its outcome is unknown.
    Failed(ChangeError),
}

/// Decodes a node id; 0 means none.
pub fn node_id(id: u64) -> Option<NodeId> {
    (id != 0).then_some(NodeId(id))
}

/// Encodes a redirect to the owner, if it is known.
pub fn not_owner(owner: Option<NodeId>) -> proto::NotOwner {
    proto::NotOwner { node_id: owner.map_or(0, |node| node.0), peer_addr: String::new() }
}

/// Converts the status of a failed call.
pub fn peer_error(peer: String, status: &Status) -> PeerError {
    let reason = status.message().to_owned();
    match status.code() {
        Code::FailedPrecondition | Code::InvalidArgument | Code::PermissionDenied => {
            PeerError::Refused { peer, reason }
        }
        code => PeerError::Unreachable { peer, reason: format!("{code:?}: {reason}") },
    }
}

/// Encodes a request to join the cluster.
pub fn join_request(joining: &JoinParams) -> proto::JoinRequest {
    let JoinParams { token, name, addresses, locality, versions, cluster_name } = joining;
    let locality = locality
        .iter()
        .map(|(key, value)| proto::LocalityTier { key: key.clone(), value: value.clone() });
    proto::JoinRequest {
        token: Bytes::copy_from_slice(&token.to_le_bytes()),
        name: name.clone(),
        addresses: Some(proto::NodeAddresses {
            client: addresses.client.clone(),
            peer: addresses.peer.clone(),
            http: addresses.http.clone(),
            pg: addresses.pg.clone(),
        }),
        locality: locality.collect(),
        version_min: versions.0,
        version_max: versions.1,
        cluster_name: cluster_name.clone().unwrap_or_default(),
    }
}

/// Decodes a request to join the cluster.
pub fn joining(request: proto::JoinRequest) -> Result<JoinParams, Status> {
    let token = <[u8; 16]>::try_from(&request.token[..])
        .map_err(|_| Status::invalid_argument("the token must be 16 bytes long"))?;
    let addresses = request.addresses.unwrap_or_default();
    let locality = request.locality.into_iter().map(|tier| (tier.key, tier.value));
    Ok(JoinParams {
        token: u128::from_le_bytes(token),
        name: request.name,
        addresses: Addresses {
            client: addresses.client,
            peer: addresses.peer,
            http: addresses.http,
            pg: addresses.pg,
        },
        locality: locality.collect(),
        versions: (request.version_min, request.version_max),
        cluster_name: said(request.cluster_name),
    })
}

/// Decodes the response to a join request that was sent to `addr`.
pub fn welcome(addr: &str, answer: proto::JoinResponse) -> Result<JoinOutcome, PeerError> {
    use proto::join_response::Answer;
    let refused = |reason: &str| PeerError::Refused { peer: addr.into(), reason: reason.into() };
    match answer.answer {
        Some(Answer::Joined(joined)) => Ok(JoinOutcome::Joined {
            cluster_id: u128::from_str_radix(&joined.cluster_id, 16)
                .map_err(|_| refused("its cluster id is invalid"))?,
            node: NodeId(joined.node_id),
            cluster_name: said(joined.cluster_name),
        }),
        Some(Answer::NotLeader(ask)) => Ok(JoinOutcome::Ask { peer_addr: said(ask.peer_addr) }),
        None => Err(refused("its response is empty")),
    }
}

/// Decodes the response to a catalog change.
pub fn change_answer(answer: proto::ChangeResponse) -> Fetched {
    use proto::change_response::Answer;
    match answer.answer {
        Some(Answer::Index(index)) => Fetched::Applied(Index(index)),
        Some(Answer::NotLeader(ask)) => Fetched::Remote(node_id(ask.node_id)),
        Some(Answer::Busy(_)) => Fetched::Failed(ChangeError::Busy),
        Some(Answer::Removed(_)) => Fetched::Failed(ChangeError::Removed),
        Some(Answer::Lost(_)) | None => Fetched::Failed(ChangeError::Lost),
    }
}

/// Encodes the response to a catalog change.
pub fn change_response(
    result: Result<Index, ChangeError>,
) -> Result<proto::ChangeResponse, Status> {
    use proto::change_response::Answer;
    let answer = match result {
        Ok(index) => Answer::Index(index.0),
        Err(ChangeError::NotLeader { leader }) => Answer::NotLeader(not_owner(leader)),
        Err(ChangeError::Busy) => Answer::Busy(ChangeError::Busy.to_string()),
        Err(error @ ChangeError::Lost) => Answer::Lost(error.to_string()),
        Err(ChangeError::Removed) => Answer::Removed(true),
        Err(ChangeError::Invalid { reason }) => return Err(Status::invalid_argument(reason)),
        Err(ChangeError::ClusterVersionTooLow(refused)) => {
            return Err(Status::failed_precondition(refused.to_string()));
        }
        Err(
            error @ (ChangeError::NotStarted { .. }
            | ChangeError::Refused { .. }
            | ChangeError::Stopping),
        ) => {
            return Err(Status::unavailable(error.to_string()));
        }
    };
    Ok(proto::ChangeResponse { answer: Some(answer) })
}

/// Decodes the meta group leader's read index.
pub fn catalog_index_result(answer: proto::CatalogueIndexResponse) -> PeerResponse<Index> {
    use proto::catalogue_index_response::Answer;
    match answer.answer {
        Some(Answer::Index(index)) => PeerResponse::Here(Index(index)),
        Some(Answer::NotLeader(ask)) => PeerResponse::Remote(node_id(ask.node_id)),
        None => PeerResponse::Remote(None),
    }
}

/// Decodes a partition's offsets, and compares the owner's fragment encoding with ours.
pub fn frontier_answer(
    answer: proto::FrontierResponse,
    fragment_format: &str,
) -> PeerResponse<RemoteEnds> {
    use proto::group_frontier::Answer;
    let group = answer.groups.into_iter().next().unwrap_or_default();
    match group.answer {
        Some(Answer::End(end)) => PeerResponse::Here(RemoteEnds {
            start: Offset(group.start),
            log_start: Offset(group.log_start.max(group.start)),
            end: Offset(end),
            takes_fragments: group.errands == fragment_format,
            boundary: boundary(group.boundary),
            closed_end: group.closed_end.map(Offset),
        }),
        Some(Answer::NotOwner(ask)) => PeerResponse::Remote(node_id(ask.node_id)),
        Some(Answer::NotServed(reason)) => PeerResponse::NotServed(reason),
        None => PeerResponse::Remote(None),
    }
}

/// Decodes a boundary. A node that sends none has no transactions.
pub fn boundary(sent: Option<proto::Boundary>) -> Boundary {
    let proto::Boundary { offset, latest, shared, complete, heard_deletion, routing } =
        sent.unwrap_or_default();
    Boundary {
        offset: Offset(offset),
        latest: Time(latest),
        shared: Time(shared),
        complete: Time(complete),
        heard_deletion,
        routing: Routing(routing),
    }
}

/// Encodes a boundary.
pub fn boundary_to_wire(boundary: Boundary) -> proto::Boundary {
    let Boundary { offset, latest, shared, complete, heard_deletion, routing } = boundary;
    proto::Boundary {
        offset: offset.0,
        latest: latest.0,
        shared: shared.0,
        complete: complete.0,
        heard_deletion,
        routing: routing.0,
    }
}

/// Decodes a node's heartbeat.
pub fn report(request: &proto::HeartbeatRequest) -> NodeReport {
    NodeReport {
        disk_used_bytes: request.disk_used_bytes,
        disk_total_bytes: request.disk_total_bytes,
        groups_led: request.groups_led,
        refuses_events: request.refuses_events,
    }
}

/// Encodes a node's heartbeat.
pub fn heartbeat(to: proto::Addressed, report: NodeReport) -> proto::HeartbeatRequest {
    proto::HeartbeatRequest {
        to: Some(to),
        disk_used_bytes: report.disk_used_bytes,
        disk_total_bytes: report.disk_total_bytes,
        groups_led: report.groups_led,
        refuses_events: report.refuses_events,
    }
}

/// Decodes the response to `Hello`.
pub fn greeting(answer: proto::HelloResponse) -> PeerInfo {
    let heard = answer.heard.into_iter().map(|node| (NodeId(node.node_id), node.peer_addr));
    PeerInfo {
        cluster_id: said(answer.cluster_id),
        seed_hash: answer.seed_hash,
        process: answer.process,
        cluster_name: said(answer.cluster_name),
        place: node_id(answer.node_id).zip(said(answer.peer_addr)),
        heard: heard.collect(),
    }
}

/// Converts an optional string, which is empty on the wire if unset.
fn said(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

/// Encodes the description of an open snapshot.
pub fn snapshot(id: u64, snapshot: &GroupSnapshot) -> proto::Snapshot {
    let GroupSnapshot { checkpoint, offer, .. } = snapshot;
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let segments = offer.segments.iter().map(|segment| proto::SnapshotSegment {
        id: segment.id.0,
        first: segment.first.0,
        end: segment.end.0,
        file_bytes: segment.file_bytes,
        file_crc: segment.file_crc,
        row: segment.row.clone(),
    });
    proto::Snapshot {
        id,
        index: checkpoint.position.index.0,
        term: checkpoint.position.term.0,
        voters: ids(&checkpoint.members.voters),
        learners: ids(&checkpoint.members.learners),
        state: checkpoint.state.clone(),
        start: offer.start.0,
        sealed_end: offer.sealed_end.0,
        segments: segments.collect(),
        whole: false,
    }
}

/// Decodes the response to a request for a snapshot.
pub fn opened_snapshot(
    peer: NodeId,
    answer: proto::OpenSnapshotResponse,
) -> Result<(u64, Checkpoint, SnapshotOffer), PeerError> {
    use proto::open_snapshot_response::Answer;
    let refused = |reason: String| PeerError::Refused { peer: peer.to_string(), reason };
    let snapshot = match answer.answer {
        Some(Answer::Snapshot(snapshot)) => snapshot,
        Some(Answer::Refused(reason)) => return Err(refused(reason)),
        Some(Answer::NotOwner(_)) => return Err(refused("another node owns the group".into())),
        None => return Err(refused("its response is empty".into())),
    };
    let position = LogPosition { index: Index(snapshot.index), term: Term(snapshot.term) };
    let nodes = |ids: Vec<u64>| ids.into_iter().map(NodeId);
    let members = Members::new(nodes(snapshot.voters), nodes(snapshot.learners));
    let segments = snapshot.segments.into_iter().map(|segment| SegmentOffer {
        id: SegmentId(segment.id),
        first: Offset(segment.first),
        end: Offset(segment.end),
        file_bytes: segment.file_bytes,
        file_crc: segment.file_crc,
        row: segment.row,
    });
    let offer = SnapshotOffer {
        position,
        start: Offset(snapshot.start),
        sealed_end: Offset(snapshot.sealed_end),
        segments: segments.collect(),
    };
    Ok((snapshot.id, Checkpoint { position, members, state: snapshot.state }, offer))
}

/// Encodes a partition's offsets, with the fragment encoding that this node executes.
pub fn group_frontier(
    result: Result<Arc<PartitionView>, ReadError>,
    fragment_format: String,
) -> proto::GroupFrontier {
    use proto::group_frontier::Answer;
    let mut frontier = proto::GroupFrontier { errands: fragment_format, ..Default::default() };
    let answer = match result {
        Ok(view) => {
            frontier.start = view.start.0;
            frontier.log_start = view.log_start.0;
            Answer::End(view.end.0)
        }
        Err(ReadError::NoOwner { owner, .. }) => Answer::NotOwner(not_owner(owner)),
        Err(ReadError::Moved { .. }) => Answer::NotOwner(not_owner(None)),
        Err(error @ (ReadError::Busy { .. } | ReadError::NotServed { .. })) => {
            Answer::NotServed(error.to_string())
        }
    };
    proto::GroupFrontier { answer: Some(answer), ..frontier }
}

/// Decodes the response to fencing a producer.
pub fn fence_answer(answer: proto::FenceResponse) -> PeerResponse<ProducerState> {
    use proto::fence_response::Answer;
    match answer.answer {
        Some(Answer::Known(known)) => PeerResponse::Here(producer_state(&known)),
        Some(Answer::NotOwner(ask)) => PeerResponse::Remote(node_id(ask.node_id)),
        Some(Answer::NotServed(reason)) => PeerResponse::NotServed(reason),
        None => PeerResponse::Remote(None),
    }
}

fn producer_state(known: &proto::ProducerKnown) -> ProducerState {
    let window = known.window.iter().map(|batch| BatchMetadata {
        sequence: Sequence(batch.sequence),
        first: Offset(batch.first),
        end: Offset(batch.end),
        position: batch.position,
    });
    ProducerState {
        epoch: Epoch(known.epoch),
        next: Sequence(known.next_sequence),
        window: window.collect(),
        last_appended_at: Time(known.last_appended_at_us),
    }
}

/// Encodes the response to fencing a producer.
pub fn fence_response(result: Result<ProducerState, ReadError>) -> proto::FenceResponse {
    use proto::fence_response::Answer;
    let answer = match result {
        Ok(state) => {
            let window = state.window.iter().map(|batch| proto::RememberedBatch {
                sequence: batch.sequence.0,
                first: batch.first.0,
                end: batch.end.0,
                position: batch.position,
            });
            Answer::Known(proto::ProducerKnown {
                epoch: state.epoch.0,
                next_sequence: state.next.0,
                last_appended_at_us: state.last_appended_at.0,
                window: window.collect(),
            })
        }
        Err(ReadError::NoOwner { owner, .. }) => Answer::NotOwner(not_owner(owner)),
        Err(ReadError::Moved { .. }) => Answer::NotOwner(not_owner(None)),
        Err(error @ (ReadError::Busy { .. } | ReadError::NotServed { .. })) => {
            Answer::NotServed(error.to_string())
        }
    };
    proto::FenceResponse { answer: Some(answer) }
}

/// Encodes a forwarded sub-batch.
pub fn part_request(
    to: Option<proto::Addressed>,
    group: GroupId,
    part: &Part,
    payload: Bytes,
) -> proto::PartRequest {
    let stamp = part.producer.map(|stamp| proto::Stamp {
        producer: stamp.producer.0,
        epoch: stamp.epoch.0,
        sequence: stamp.sequence.0,
        position: stamp.position,
    });
    let (group, event_count) = (group.0, part.event_count);
    proto::PartRequest { to, group, stamp, event_count, payload, ..proto::PartRequest::default() }
}

/// Decodes the metadata of a forwarded sub-batch.
pub fn part(request: &proto::PartRequest) -> Part {
    let producer = request.stamp.as_ref().map(|stamp| ProducerSequence {
        producer: ProducerId(stamp.producer),
        epoch: Epoch(stamp.epoch),
        sequence: Sequence(stamp.sequence),
        position: stamp.position,
    });
    Part { producer, event_count: request.event_count }
}

/// Decodes the outcome of a forwarded sub-batch.
pub fn part_answer(answer: proto::PartResponse) -> Result<PartOutcome, AppendError> {
    use proto::part_response::Outcome;
    let range = |range: proto::Appended| (Offset(range.first), Offset(range.end));
    match answer.outcome {
        Some(Outcome::Appended(appended)) => {
            let (first, end) = range(appended);
            Ok(PartOutcome::Appended { first, end })
        }
        Some(Outcome::Duplicate(duplicate)) => {
            Ok(PartOutcome::Duplicate { offsets: duplicate.offsets.map(range) })
        }
        Some(Outcome::Fenced(epoch)) => Ok(PartOutcome::Fenced { current: Epoch(epoch) }),
        Some(Outcome::OutOfSequence(expected)) => {
            Ok(PartOutcome::OutOfSequence { expected: Sequence(expected) })
        }
        Some(Outcome::NotOwner(ask)) => Err(AppendError::NotOwner { owner: node_id(ask.node_id) }),
        Some(Outcome::Busy(_)) => {
            Err(AppendError::Busy { reason: "the partition's owner is overloaded" })
        }
        Some(Outcome::DiskFull(_)) => Err(AppendError::DiskFull),
        Some(Outcome::Damaged(reason) | Outcome::Malformed(reason)) => {
            Err(AppendError::Refused { reason })
        }
        Some(Outcome::Split(_)) => Err(AppendError::Split),
        Some(Outcome::Suspended(reason)) => Err(AppendError::Suspended { reason }),
        Some(Outcome::Lost(_)) | None => Err(AppendError::Lost),
    }
}

/// Encodes the outcome of a forwarded sub-batch.
pub fn part_response(result: Result<PartOutcome, AppendError>) -> proto::PartResponse {
    use proto::part_response::Outcome;
    let range = |(first, end): (Offset, Offset)| proto::Appended { first: first.0, end: end.0 };
    let outcome = match result {
        Ok(PartOutcome::Appended { first, end }) => Outcome::Appended(range((first, end))),
        Ok(PartOutcome::Duplicate { offsets }) => {
            Outcome::Duplicate(proto::Duplicate { offsets: offsets.map(range) })
        }
        Ok(PartOutcome::Fenced { current }) => Outcome::Fenced(current.0),
        Ok(PartOutcome::OutOfSequence { expected }) => Outcome::OutOfSequence(expected.0),
        Err(AppendError::NotOwner { owner }) => Outcome::NotOwner(not_owner(owner)),
        Err(error @ AppendError::Busy { .. }) => Outcome::Busy(error.to_string()),
        // A stopping node has transferred leadership, so the part goes to the next owner.
        Err(AppendError::NoMajority { .. } | AppendError::Stopping) => {
            Outcome::NotOwner(not_owner(None))
        }
        Err(AppendError::Split) => Outcome::Split(true),
        Err(AppendError::Suspended { reason }) => Outcome::Suspended(reason),
        Err(error @ AppendError::DiskFull) => Outcome::DiskFull(error.to_string()),
        Err(error @ (AppendError::Lost | AppendError::InDoubt)) => Outcome::Lost(error.to_string()),
        Err(AppendError::Refused { reason }) => Outcome::Damaged(reason),
        Err(
            error @ (AppendError::Damaged { .. }
            | AppendError::UnknownStream { .. }
            | AppendError::Invalid(_)
            | AppendError::Denied { .. }
            | AppendError::OverQuota { .. }
            | AppendError::Fenced { .. }
            | AppendError::OutOfSequence { .. }),
        ) => Outcome::Damaged(error.to_string()),
    };
    proto::PartResponse { outcome: Some(outcome) }
}

/// A partition's offset range, as reported by its remote owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteEnds {
    /// The first retained offset.
    pub start: Offset,
    /// The start of the replicated log. It is after `start` while a view holds earlier offsets.
    pub log_start: Offset,
    /// The offset after the last acknowledged event.
    pub end: Offset,
    /// True if the owner executes plan fragments in the encoding that this node writes.
    pub takes_fragments: bool,
    /// The boundary at or after `end`.
    pub boundary: Boundary,
    /// The offset after the releases up to the time that the request closed, if the owner knows it.
    pub closed_end: Option<Offset>,
}
