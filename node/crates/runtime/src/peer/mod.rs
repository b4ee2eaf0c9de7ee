//! The client side of the peer protocol.
//!
//! Every call has a deadline. A redirect to another node is a regular response that names the node,
//! not an error.

pub mod backup;
pub(crate) mod changes;
pub mod convert;
mod holds;
pub mod scan;
mod successor;
pub mod syncs;
pub mod transact;
pub mod view_export;
pub mod view_read;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::trace;
use alluvium_core::growth::Routing;
use alluvium_core::ids::{Epoch, GroupId, Index, NodeId, ProducerId, SegmentId, Term};
use alluvium_core::meta::{MetaCommand, NodeReport};
use alluvium_core::partition::{Part, PartOutcome, ProducerState};
use alluvium_core::replica::Checkpoint;
use alluvium_core::time::Time;
use alluvium_formats::rows;
use alluvium_net::channel::Dialer;
use alluvium_net::discovery::DISCOVERY_TIMEOUT;
use alluvium_net::tls::Tls;
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::peer_client::PeerClient;
use alluvium_store::SnapshotOffer;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};
use tracing::Span;

use self::convert::{Fetched, JoinOutcome, JoinParams, PeerInfo, RemoteEnds};
use self::scan::RemoteRows;
use crate::cluster::Cluster;
use crate::error::AppendError;

/// The size limit of a peer message: the largest decoded batch, plus its entry and framing, plus
/// the contents that precede it in the message.
pub const PEER_MESSAGE_BYTES_MAX: usize = rows::UNPACKED_BYTES_MAX + (8 << 20);

/// The connect timeout.
const CONNECT_MAX: Duration = Duration::from_secs(1);

/// The keepalive interval and timeout. A frozen node is detected after their sum.
const KEEPALIVE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(2));

/// The deadline of one call.
pub const CALL_MAX: Duration = Duration::from_secs(5);

/// The deadline for opening a snapshot. Its checkpoint includes the staged rows of transactions, so
/// the size limit of messages does not apply either.
const OPEN_SNAPSHOT_MAX: Duration = Duration::from_secs(60);

/// The number of parts buffered on one stream before the sender waits for the network.
const PARTS_IN_FLIGHT: usize = 16;

/// The connection that a call uses. Raft messages have their own, so that client data cannot delay
/// an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    /// Raft messages.
    Link,
    /// Short requests.
    Calls,
    /// Plan fragment results. They stall when their consumer does, and must not block other calls.
    Fragments,
    /// Requests that are held until a partition changes. They must not use up the others' streams.
    Waits,
}

impl Route {
    /// Returns the HTTP/2 flow-control windows per stream and per connection. Unread responses must
    /// leave capacity for the others.
    fn windows(self) -> (u32, u32) {
        match self {
            Route::Link | Route::Calls | Route::Waits => (8 << 20, 16 << 20),
            // The largest connection window that HTTP/2 allows.
            Route::Fragments => (1 << 20, (1 << 31) - 1),
        }
    }
}

/// The key of a connection: the address, the expected node name and the route.
type ChannelKey = (String, Option<String>, Route);

/// The reason a peer call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The node is not a member, or not known here yet.
    #[error("node {node} is not known")]
    Unknown {
        /// The node's id.
        node: NodeId,
    },
    /// The node was unreachable or did not respond in time.
    #[error("{peer} does not answer: {reason}")]
    Unreachable {
        /// Its name or address.
        peer: String,
        /// The cause.
        reason: String,
    },
    /// The node rejected the call.
    #[error("{peer} refused: {reason}")]
    Refused {
        /// Its name or address.
        peer: String,
        /// The reason that it gave.
        reason: String,
    },
}

/// A response or a redirect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerResponse<T> {
    /// The response.
    Here(T),
    /// Another node owns the group. Holds that node, if known.
    Remote(Option<NodeId>),
    /// The node cannot serve the request now, for this reason.
    NotServed(String),
}

impl<T> PeerResponse<T> {
    /// Maps the response and leaves the other variants unchanged.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> PeerResponse<U> {
        match self {
            PeerResponse::Here(answer) => PeerResponse::Here(change(answer)),
            PeerResponse::Remote(owner) => PeerResponse::Remote(owner),
            PeerResponse::NotServed(reason) => PeerResponse::NotServed(reason),
        }
    }
}

/// The sending half of a stream of parts to a partition's owner.
#[derive(Debug)]
pub struct PartSender {
    peers: Arc<Peers>,
    owner: NodeId,
    group: GroupId,
    parts: mpsc::Sender<proto::PartRequest>,
}

/// The owner's responses, in the order of the parts.
#[derive(Debug)]
pub struct PartResponses(Streaming<proto::PartResponse>);

/// The client for calls to other nodes. It caches one connection per node and route.
#[derive(Debug)]
pub struct Peers {
    cluster: Arc<Cluster>,
    io: Handle,
    tls: Arc<Tls>,
    channels: Mutex<BTreeMap<ChannelKey, Channel>>,
    /// The encoding of the plan fragments that this node writes.
    fragment_format: String,
}

impl Peers {
    /// Creates a client whose connections run on the `io` runtime.
    pub fn new(cluster: Arc<Cluster>, io: Handle, tls: Arc<Tls>, fragment_format: String) -> Peers {
        Peers { cluster, io, tls, channels: Mutex::default(), fragment_format }
    }

    /// Returns the runtime on which calls run.
    pub fn io(&self) -> &Handle {
        &self.io
    }

    /// Returns the cluster state.
    pub fn cluster(&self) -> &Arc<Cluster> {
        &self.cluster
    }

    fn channel(
        &self,
        addr: String,
        name: Option<String>,
        route: Route,
    ) -> Result<Channel, PeerError> {
        let mut channels = self.channels.lock();
        let key = (addr, name, route);
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let channel = connect(&self.tls, &key.0, key.1.clone(), &self.io, route)?;
        channels.insert(key, channel.clone());
        Ok(channel)
    }

    /// Returns a client for `node` that uses the connection of `route`.
    pub fn client(&self, node: NodeId, route: Route) -> Result<PeerClient<Channel>, PeerError> {
        let addr = self.cluster.peer_addr(node).ok_or(PeerError::Unknown { node })?;
        // A node that is not in the local catalog yet need only prove that it is a node.
        let name = self.cluster.known().members.get(&node).map(|member| member.name.clone());
        Ok(client(self.channel(addr, name, route)?))
    }

    /// Returns the header that names this node as the sender and `to` as the recipient.
    pub fn addressed(&self, to: NodeId) -> proto::Addressed {
        let (cluster_id, from) = (self.cluster.id(), self.cluster.me().0);
        proto::Addressed { cluster_id, from, to: to.0 }
    }

    /// True if a node responds to a hello.
    pub async fn responds(&self, node: NodeId) -> bool {
        let Ok(mut client) = self.client(node, Route::Link) else { return false };
        let hello = client.hello(proto::HelloRequest::default());
        tokio::time::timeout(CONNECT_MAX, hello).await.is_ok_and(|answer| answer.is_ok())
    }

    /// Proposes a catalog change at the meta leader.
    pub async fn change(
        &self,
        leader: NodeId,
        command: &MetaCommand,
    ) -> Result<Fetched, PeerError> {
        let mut client = self.client(leader, Route::Calls)?;
        let to = Some(self.addressed(leader));
        let request = proto::ChangeRequest { to, command: command.encode() };
        let answer = with_deadline(leader, client.change(request)).await?;
        Ok(convert::change_answer(answer))
    }

    /// Requests a read index from the meta leader that covers every acknowledged change.
    pub async fn catalogue_index(&self, leader: NodeId) -> Result<PeerResponse<Index>, PeerError> {
        let mut client = self.client(leader, Route::Calls)?;
        let request = proto::CatalogueIndexRequest { to: Some(self.addressed(leader)) };
        let answer = with_deadline(leader, client.catalogue_index(request)).await?;
        Ok(convert::catalog_index_result(answer))
    }

    /// Requests a partition's offset range from its owner. The range ends after the last
    /// acknowledged event, and after the releases up to the time to `close`.
    pub async fn frontier(
        &self,
        owner: NodeId,
        group: GroupId,
        close: Option<Time>,
    ) -> Result<PeerResponse<RemoteEnds>, PeerError> {
        let mut client = self.client(owner, Route::Calls)?;
        let request = proto::FrontierRequest {
            to: Some(self.addressed(owner)),
            groups: vec![group.0],
            close: close.unwrap_or_default().0,
        };
        let answer = with_deadline(owner, client.frontier(request)).await?;
        let answer = convert::frontier_answer(answer, &self.fragment_format);
        if let PeerResponse::Here(ends) = &answer {
            self.cluster().hear_deletion(ends.boundary.heard_deletion);
            self.cluster().hear_routing(group, ends.boundary.routing);
        }
        Ok(answer)
    }

    /// Fetches every event of a partition from its owner.
    pub async fn scan(
        &self,
        owner: NodeId,
        group: GroupId,
    ) -> Result<PeerResponse<RemoteRows>, PeerError> {
        let mut client = self.client(owner, Route::Calls)?;
        let request = proto::ScanRequest { to: Some(self.addressed(owner)), group: group.0 };
        let parts = with_deadline(owner, client.scan(request)).await?;
        scan::receive(owner, parts).await
    }

    /// Starts a new producer epoch in a partition.
    pub async fn fence(
        &self,
        owner: NodeId,
        group: GroupId,
        producer: ProducerId,
        epoch: Epoch,
    ) -> Result<PeerResponse<ProducerState>, PeerError> {
        let mut client = self.client(owner, Route::Calls)?;
        let (to, producer, epoch) = (Some(self.addressed(owner)), producer.0, epoch.0);
        let request = proto::FenceRequest { to, group: group.0, producer, epoch };
        let answer = with_deadline(owner, client.fence(request)).await?;
        Ok(convert::fence_answer(answer))
    }

    /// Asks a group's leader whether this node may delete its replica.
    pub async fn let_go(
        &self,
        leader: NodeId,
        group: GroupId,
        term: Term,
    ) -> Result<bool, PeerError> {
        let mut client = self.client(leader, Route::Calls)?;
        let to = Some(self.addressed(leader));
        let request = proto::LetGoRequest { to, group: group.0, term: term.0 };
        Ok(with_deadline(leader, client.let_go(request)).await?.may_go)
    }

    /// Sends a heartbeat to the meta leader.
    pub async fn heartbeat(&self, leader: NodeId, report: NodeReport) -> Result<bool, PeerError> {
        let mut client = self.client(leader, Route::Calls)?;
        let request = convert::heartbeat(self.addressed(leader), report);
        Ok(with_deadline(leader, client.heartbeat(request)).await?.heard)
    }

    /// Opens a snapshot on a node, for a replica that is behind the start of that node's log.
    pub async fn open_snapshot(
        &self,
        node: NodeId,
        group: GroupId,
    ) -> Result<(u64, Checkpoint, SnapshotOffer), PeerError> {
        let mut client = self.client(node, Route::Calls)?.max_decoding_message_size(usize::MAX);
        let to = Some(self.addressed(node));
        let request = proto::OpenSnapshotRequest { to, group: group.0, whole: false };
        let answer =
            with_deadline_of(OPEN_SNAPSHOT_MAX, node, client.open_snapshot(request)).await?;
        convert::opened_snapshot(node, answer)
    }

    /// Reads one segment file of a snapshot, starting at a byte offset.
    pub async fn read_snapshot(
        &self,
        node: NodeId,
        snapshot: u64,
        segment: SegmentId,
        offset: u64,
    ) -> Result<SnapshotChunks, PeerError> {
        let mut client = self.client(node, Route::Calls)?;
        let to = Some(self.addressed(node));
        let request = proto::ReadSnapshotRequest { to, snapshot, segment: segment.0, offset };
        let chunks = with_deadline(node, client.read_snapshot(request)).await?;
        Ok(SnapshotChunks { node, chunks })
    }

    /// Opens a stream of parts to the owner of a partition.
    pub async fn append(
        self: &Arc<Peers>,
        owner: NodeId,
        group: GroupId,
    ) -> Result<(PartSender, PartResponses), PeerError> {
        let mut client = self.client(owner, Route::Calls)?;
        let (parts, received) = mpsc::channel(PARTS_IN_FLIGHT);
        let answers = with_deadline(owner, client.append(ReceiverStream::new(received))).await?;
        let sender = PartSender { peers: self.clone(), owner, group, parts };
        Ok((sender, PartResponses(answers)))
    }
}

/// The chunks of one snapshot file, in order.
#[derive(Debug)]
pub struct SnapshotChunks {
    node: NodeId,
    chunks: Streaming<proto::SnapshotChunk>,
}

impl SnapshotChunks {
    /// Returns the next chunk with its byte offset, or `None` at the end of the file.
    pub async fn next(&mut self) -> Result<Option<(u64, Bytes)>, PeerError> {
        let next = tokio::time::timeout(CALL_MAX, self.chunks.message()).await;
        let peer = self.node.to_string();
        let unreachable =
            |reason: &str| PeerError::Unreachable { peer: peer.clone(), reason: reason.into() };
        let chunk = match next {
            Ok(Ok(Some(chunk))) => chunk,
            Ok(Ok(None)) => return Ok(None),
            Ok(Err(status)) => return Err(convert::peer_error(peer, &status)),
            Err(_) => return Err(unreachable("the transfer stalled")),
        };
        if crc32fast::hash(&chunk.data) != chunk.crc {
            return Err(unreachable("a chunk failed its checksum"));
        }
        Ok(Some((chunk.offset, chunk.data)))
    }
}

/// Reserved capacity for one part on a stream.
#[derive(Debug)]
pub struct PartPermit<'a> {
    sender: &'a PartSender,
    permit: mpsc::Permit<'a, proto::PartRequest>,
}

impl PartPermit<'_> {
    /// Sends a part with its trace context. It `is_followed` if more of a large load are to come.
    pub fn send(
        self,
        part: &Part,
        routing: Routing,
        payload: Bytes,
        span: &Span,
        is_followed: bool,
    ) {
        let PartSender { peers, owner, group, .. } = self.sender;
        let to = Some(peers.addressed(*owner));
        self.permit.send(proto::PartRequest {
            traceparent: trace::traceparent(span),
            routing: routing.0,
            is_followed,
            ..convert::part_request(to, *group, part, payload)
        });
    }
}

impl PartSender {
    /// Waits for capacity for another part. Returns `None` if the stream is broken.
    pub async fn ready(&self) -> Option<PartPermit<'_>> {
        let permit = self.parts.reserve().await.ok()?;
        Some(PartPermit { sender: self, permit })
    }
}

impl PartResponses {
    /// Returns the next response, or `None` if the stream is broken.
    pub async fn next(&mut self) -> Option<Result<PartOutcome, AppendError>> {
        let answer = self.0.message().await.ok()??;
        Some(convert::part_answer(answer))
    }
}

/// Asks the node at an address to identify itself.
pub async fn hello(
    tls: &Arc<Tls>,
    io: &Handle,
    addr: &str,
    seed_hash: u64,
) -> Result<PeerInfo, PeerError> {
    let mut client = client(connect(tls, addr, None, io, Route::Calls)?);
    let answer = with_deadline(addr, client.hello(proto::HelloRequest { seed_hash })).await?;
    Ok(convert::greeting(answer))
}

/// Asks the node at an address to admit this node to its cluster.
pub async fn join(
    tls: &Arc<Tls>,
    io: &Handle,
    addr: &str,
    joining: &JoinParams,
) -> Result<JoinOutcome, PeerError> {
    let mut client = client(connect(tls, addr, None, io, Route::Calls)?);
    let answer = with_deadline(addr, client.join(convert::join_request(joining))).await?;
    convert::welcome(addr, answer)
}

/// Tells a node that is waiting for its seeds to create the cluster. Returns the cluster id.
pub async fn begin(tls: &Arc<Tls>, io: &Handle, addr: &str) -> Result<String, PeerError> {
    let mut client = client(connect(tls, addr, None, io, Route::Calls)?);
    let begun = client.begin(proto::BeginRequest::default());
    Ok(with_deadline_of(BEGIN_MAX + CALL_MAX, addr, begun).await?.cluster_id)
}

fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
}

fn connect(
    tls: &Arc<Tls>,
    addr: &str,
    name: Option<String>,
    io: &Handle,
    route: Route,
) -> Result<Channel, PeerError> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"));
    let endpoint = endpoint.map_err(|error| PeerError::Unreachable {
        peer: addr.to_owned(),
        reason: format!("not an address: {error}"),
    })?;
    let (interval, timeout) = KEEPALIVE;
    let (stream_bytes, connection_bytes) = route.windows();
    let endpoint = endpoint
        .connect_timeout(CONNECT_MAX)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(interval)
        .keep_alive_timeout(timeout)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(stream_bytes)
        .initial_connection_window_size(connection_bytes)
        // Responses cancelled in transit count as peer errors for the lifetime of the connection.
        // They are normal here: a query with a LIMIT cancels many.
        .http2_max_local_error_reset_streams(None::<usize>);
    // The connection's task runs on the runtime that creates it.
    let _on_io = io.enter();
    Ok(endpoint.connect_with_connector_lazy(Dialer { tls: tls.clone(), name }))
}

/// Awaits a call to `peer` within the default time limit.
pub async fn with_deadline<T>(
    peer: impl ToString,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, PeerError> {
    with_deadline_of(CALL_MAX, peer, call).await
}

/// Awaits a call with a custom deadline, for calls that take longer than [`CALL_MAX`].
pub async fn with_deadline_of<T>(
    max: Duration,
    peer: impl ToString,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, PeerError> {
    match tokio::time::timeout(max, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(convert::peer_error(peer.to_string(), &status)),
        Err(_) => {
            let reason = format!("no response within {max:?}");
            Err(PeerError::Unreachable { peer: peer.to_string(), reason })
        }
    }
}

/// The time a node may spend on a last round of contacting its seeds after it is told to create a
/// cluster. It may have to finish the current round, rediscover the seeds and contact them again,
/// and each discovery and each call to a dead seed can use its full timeout. The time of two more
/// calls is allowed for its own work.
pub const BEGIN_MAX: Duration = DISCOVERY_TIMEOUT.saturating_add(CALL_MAX.saturating_mul(4));
