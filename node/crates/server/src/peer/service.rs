//! The gRPC `Peer` service.
//!
//! A message that is addressed to another cluster or node, or comes from a non-member, is rejected
//! before it is processed.

use std::pin::Pin;
use std::sync::Arc;

use alluvium_base::{clock, trace};
use alluvium_core::growth::Routing;
use alluvium_core::ids::{Epoch, GroupId, NodeId, Offset, ProducerId, SegmentId, Term};
use alluvium_core::meta::{MetaCommand, MetaOutcome};
use alluvium_core::replica::Envelope;
use alluvium_core::time::Time;
use alluvium_net::channel::caller;
use alluvium_net::connection::identity::ConnectionInfo;
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::peer_server::Peer;
use alluvium_runtime::error::{AppendError, ChangeError, ReadError};
use alluvium_runtime::partition::{Append, Origin};
use alluvium_runtime::peer::{convert, transact};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::snapshots::Purpose;
use super::state::{MembershipState, PeerContext};
use super::{cuts, fragment, queries, sender};
use crate::grpc::traceparent;

/// The maximum unacknowledged sub-batches per forwarding stream.
const PARTS_WAITING_MAX: usize = 256;

/// The maximum bytes of forwarded sub-batches in flight per stream.
const STREAM_BYTES_MAX: usize = 64 << 20;

/// The implementation of the `Peer` service.
#[derive(Clone, Debug)]
pub struct PeerService {
    membership: Arc<MembershipState>,
}

impl PeerService {
    /// Creates the service over this node's membership state.
    pub fn new(membership: Arc<MembershipState>) -> PeerService {
        PeerService { membership }
    }

    fn context(&self) -> Result<&PeerContext, Status> {
        let context = self.membership.context.get();
        context.ok_or_else(|| Status::unavailable("this node does not belong to a cluster yet"))
    }

    /// Authorizes a request for data, which is served only to members.
    fn authorize_request(
        &self,
        to: Option<&proto::Addressed>,
        caller: Option<&ConnectionInfo>,
    ) -> Result<&PeerContext, Status> {
        let context = self.authorize_message(to, caller)?;
        sender::check_known(&context.cluster, sender_of(to), caller)?;
        Ok(context)
    }

    /// Authorizes a message whose sender may be so new that its join has not been applied here.
    fn authorize_message(
        &self,
        to: Option<&proto::Addressed>,
        caller: Option<&ConnectionInfo>,
    ) -> Result<&PeerContext, Status> {
        let (context, from) = self.check_address(to)?;
        sender::check(&context.cluster, from, caller)?;
        if let Some(caller) = caller {
            caller.mark_authenticated();
        }
        Ok(context)
    }

    /// Checks that a message is addressed to this node. Returns the context and the claimed sender.
    fn check_address(
        &self,
        to: Option<&proto::Addressed>,
    ) -> Result<(&PeerContext, NodeId), Status> {
        let context = self.context()?;
        let Some(to) = to else {
            return Err(Status::invalid_argument("the message is not addressed"));
        };
        if to.cluster_id != context.cluster.id() {
            return Err(Status::failed_precondition(format!(
                "this node belongs to cluster {}, the message to cluster {}; start its sender with \
                 the seeds of its own cluster, or with an empty data directory",
                context.cluster.id(),
                to.cluster_id
            )));
        }
        if to.to != context.cluster.me().0 {
            // Restarted nodes may swap addresses. The addressee is unreachable here, which is not
            // the sender's fault.
            return Err(Status::unavailable(format!(
                "this is node {}, the message is for n{}",
                context.cluster.me(),
                to.to
            )));
        }
        Ok((context, NodeId(to.from)))
    }
}

fn sender_of(to: Option<&proto::Addressed>) -> NodeId {
    NodeId(to.map_or(0, |to| to.from))
}

type ResponseStream<T> = Pin<Box<dyn futures::Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Peer for PeerService {
    async fn hello(
        &self,
        _request: Request<proto::HelloRequest>,
    ) -> Result<Response<proto::HelloResponse>, Status> {
        Ok(Response::new(self.membership.greeting()))
    }

    async fn begin(
        &self,
        _request: Request<proto::BeginRequest>,
    ) -> Result<Response<proto::BeginResponse>, Status> {
        self.membership.begin().await.map(Response::new)
    }

    async fn join(
        &self,
        request: Request<proto::JoinRequest>,
    ) -> Result<Response<proto::JoinResponse>, Status> {
        use proto::join_response::Answer;
        let context = self.context()?;
        let caller = caller(&request).filter(|caller| caller.is_encrypted);
        let joining = convert::joining(request.into_inner())?;
        context.check_name(joining.cluster_name.as_deref().unwrap_or_default())?;
        if caller.is_some_and(|caller| !caller.is_node(&joining.name)) {
            let reason = format!("the certificate is not valid for a node named {}", joining.name);
            return Err(Status::failed_precondition(reason));
        }
        let command = MetaCommand::Join {
            token: joining.token,
            name: joining.name,
            addresses: joining.addresses,
            locality: joining.locality,
            versions: joining.versions,
            at: clock::now(),
        };
        let answer = match context.meta.change(command).await {
            Ok(MetaOutcome::Joined { node }) => {
                let cluster_name = context.cluster_name.clone().unwrap_or_default();
                let (cluster_id, node_id) = (context.cluster.id(), node.0);
                Answer::Joined(proto::Joined { cluster_id, node_id, cluster_name })
            }
            Ok(MetaOutcome::JoinRefused { reason }) => {
                return Err(Status::failed_precondition(reason));
            }
            Ok(other) => {
                return Err(Status::internal(format!("unexpected join outcome {other:?}")));
            }
            Err(ChangeError::NotLeader { leader }) => {
                let addr = leader.and_then(|leader| context.cluster.peer_addr(leader));
                let peer_addr = addr.unwrap_or_default();
                Answer::NotLeader(proto::NotOwner { peer_addr, ..convert::not_owner(leader) })
            }
            Err(error) => return Err(Status::unavailable(error.to_string())),
        };
        Ok(Response::new(proto::JoinResponse { answer: Some(answer) }))
    }

    async fn deliver(
        &self,
        request: Request<Streaming<proto::EnvelopeBatch>>,
    ) -> Result<Response<proto::Delivered>, Status> {
        let caller = caller(&request);
        let mut batches = request.into_inner();
        while let Some(batch) = batches.message().await? {
            let context = self.authorize_message(batch.to.as_ref(), caller.as_ref())?;
            let from = sender_of(batch.to.as_ref());
            sender::check_other(&context.cluster, from)?;
            alluvium_runtime::peer::syncs::check(&context.syncs, from, &batch)?;
            context.cluster.heard_from(from, &batch.from_addr);
            context.cluster.set_stopping(from, batch.stopping);
            context.cluster.set_damaged(from, batch.damaged.iter().copied().map(GroupId).collect());
            context.inbox.heard(from);
            context.cluster.set_silent(from, false);
            let clock = context.cluster.clock();
            if let Some(wall_time) = batch.wall_time {
                clock.sample(from, Time(wall_time));
            }
            // A response confirms the closed time, so a restart must not forget it.
            clock.close(Time(batch.closed_time));
            if !batch.envelopes.is_empty() {
                clock.durable(Time(batch.closed_time)).await;
            }
            for envelope in batch.envelopes {
                context.inbox.deliver(Envelope {
                    group: GroupId(envelope.group),
                    from,
                    to: context.cluster.me(),
                    bytes: envelope.message,
                });
            }
        }
        Ok(Response::new(proto::Delivered {}))
    }

    async fn change(
        &self,
        request: Request<proto::ChangeRequest>,
    ) -> Result<Response<proto::ChangeResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let (context, from) = self.check_address(request.to.as_ref())?;
        if sender::was_removed(&context.cluster, from, caller.as_ref())? {
            // Tell the node that it was removed, so that it can rejoin as a new node.
            return Ok(Response::new(convert::change_response(Err(ChangeError::Removed))?));
        }
        let context = self.authorize_message(request.to.as_ref(), caller.as_ref())?;
        sender::check_other(&context.cluster, from)?;
        let command = MetaCommand::decode(&request.command)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let result = context.meta.propose_here(command).await;
        Ok(Response::new(convert::change_response(result)?))
    }

    async fn catalogue_index(
        &self,
        request: Request<proto::CatalogueIndexRequest>,
    ) -> Result<Response<proto::CatalogueIndexResponse>, Status> {
        use proto::catalogue_index_response::Answer;
        let caller = caller(&request);
        let context = self.authorize_request(request.get_ref().to.as_ref(), caller.as_ref())?;
        let answer = match context.meta.index_here().await {
            Ok(index) => Answer::Index(index.0),
            Err(ChangeError::NotLeader { leader }) => Answer::NotLeader(convert::not_owner(leader)),
            Err(error) => return Err(Status::unavailable(error.to_string())),
        };
        Ok(Response::new(proto::CatalogueIndexResponse { answer: Some(answer) }))
    }

    type AppendStream = ResponseStream<proto::PartResponse>;

    async fn append(
        &self,
        request: Request<Streaming<proto::PartRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        self.context()?;
        let (started, waiting) = mpsc::channel(PARTS_WAITING_MAX);
        let caller = caller(&request);
        tokio::spawn(receive_parts(self.clone(), caller, request.into_inner(), started));
        let responses = futures::StreamExt::then(ReceiverStream::new(waiting), part_response);
        Ok(Response::new(Box::pin(responses)))
    }

    async fn hold_folds(
        &self,
        request: Request<proto::HoldFoldsRequest>,
    ) -> Result<Response<proto::HoldFoldsResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        Ok(Response::new(cuts::hold(&context.streams, &request)))
    }

    async fn frontier(
        &self,
        request: Request<proto::FrontierRequest>,
    ) -> Result<Response<proto::FrontierResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let time = Time(request.close);
        let groups = request.groups.into_iter();
        let frontiers = groups.map(|group| cuts::frontier(&context.streams, GroupId(group), time));
        let groups = futures::future::join_all(frontiers).await;
        Ok(Response::new(proto::FrontierResponse { groups }))
    }

    async fn await_change(
        &self,
        request: Request<proto::AwaitChangeRequest>,
    ) -> Result<Response<proto::AwaitChangeResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let Some(partition) = context.streams.partition(GroupId(request.group)) else {
            return Err(Status::unavailable("the partition is not known here"));
        };
        let known = request.owned.map(|owned| Offset(owned.start)..Offset(owned.end));
        let Some(has_changed) = partition.change_here(known).await else {
            return Err(Status::unavailable("no replica of the partition runs here"));
        };
        Ok(Response::new(proto::AwaitChangeResponse { has_changed }))
    }

    type ScanStream = ResponseStream<proto::ScanResponse>;

    async fn scan(
        &self,
        request: Request<proto::ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let Some(partition) = context.streams.partition(GroupId(request.group)) else {
            return Err(Status::unavailable("the partition is not known here"));
        };
        let Some(stream) = context.streams.get(&partition.stream_name()) else {
            return Err(Status::unavailable("the stream is not known here"));
        };
        let parts = super::scan::send(&partition, stream.scan_schema.clone()).await;
        Ok(Response::new(Box::pin(ReceiverStream::new(parts))))
    }

    type CarryOutStream = ResponseStream<proto::CarryOutResponse>;

    async fn carry_out(
        &self,
        request: Request<proto::CarryOutRequest>,
    ) -> Result<Response<Self::CarryOutStream>, Status> {
        let caller = caller(&request);
        let span = trace::for_node("carry out an errand", traceparent(&request));
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let rows = fragment::send(self.membership.worker.get(), context, request, span)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(rows))))
    }

    type AskWorkerStream = ResponseStream<proto::CarryOutResponse>;

    async fn ask_worker(
        &self,
        request: Request<proto::AskWorkerRequest>,
    ) -> Result<Response<Self::AskWorkerStream>, Status> {
        let to = request.get_ref().to.as_ref();
        let context = self.authorize_request(to, caller(&request).as_ref())?;
        sender::check_other(&context.cluster, sender_of(to))?;
        let span = trace::for_node("serve a task", traceparent(&request));
        let request = request.into_inner().request;
        let response = fragment::serve_task(self.membership.worker.get(), request, span)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(response))))
    }

    type AskShardStream = ResponseStream<proto::CarryOutResponse>;

    async fn ask_shard(
        &self,
        request: Request<proto::AskShardRequest>,
    ) -> Result<Response<Self::AskShardStream>, Status> {
        let to = request.get_ref().to.as_ref();
        let context = self.authorize_request(to, caller(&request).as_ref())?;
        sender::check_other(&context.cluster, sender_of(to))?;
        let cluster = context.cluster.clone();
        let request = request.into_inner().request;
        let response = fragment::serve_shard(self.membership.worker.get(), cluster, request)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(response))))
    }

    async fn stop_query(
        &self,
        request: Request<proto::StopQueryRequest>,
    ) -> Result<Response<proto::StopQueryResponse>, Status> {
        let to = request.get_ref().to.as_ref();
        let context = self.authorize_request(to, caller(&request).as_ref())?;
        sender::check_other(&context.cluster, sender_of(to))?;
        let was_there = queries::stop(&self.membership.statements, request.get_ref());
        Ok(Response::new(proto::StopQueryResponse { was_there }))
    }

    async fn list_queries(
        &self,
        request: Request<proto::ListQueriesRequest>,
    ) -> Result<Response<proto::ListQueriesResponse>, Status> {
        let context =
            self.authorize_request(request.get_ref().to.as_ref(), caller(&request).as_ref())?;
        queries::list(&context.cluster, &self.membership.statements, request.get_ref())
    }

    async fn transact(
        &self,
        request: Request<proto::TransactRequest>,
    ) -> Result<Response<proto::TransactResponse>, Status> {
        let to = request.get_ref().to.as_ref();
        let context = self.authorize_request(to, caller(&request).as_ref())?;
        sender::check_other(&context.cluster, sender_of(to))?;
        let proto::TransactRequest { group, action, .. } = request.into_inner();
        let request = action.and_then(transact::Request::decode);
        let request = request.ok_or_else(|| Status::invalid_argument("the action is malformed"))?;
        Ok(Response::new(context.transactions.serve(GroupId(group), request).await.encode()))
    }

    async fn list_transactions(
        &self,
        request: Request<proto::ListTransactionsRequest>,
    ) -> Result<Response<proto::ListTransactionsResponse>, Status> {
        let to = request.get_ref().to.as_ref();
        let context = self.authorize_request(to, caller(&request).as_ref())?;
        sender::check_other(&context.cluster, sender_of(to))?;
        let open = context.transactions.list_here();
        let transactions = open.into_iter().map(transact::encode_activity).collect();
        Ok(Response::new(proto::ListTransactionsResponse { transactions }))
    }

    async fn kill_transaction(
        &self,
        request: Request<proto::KillTransactionRequest>,
    ) -> Result<Response<proto::KillTransactionResponse>, Status> {
        let to = request.get_ref().to.as_ref();
        let context = self.authorize_request(to, caller(&request).as_ref())?;
        sender::check_other(&context.cluster, sender_of(to))?;
        let is_killed = context.transactions.kill_here(request.get_ref().number);
        Ok(Response::new(proto::KillTransactionResponse { is_killed }))
    }

    type ReadViewStream = ResponseStream<proto::ReadViewResponse>;

    async fn read_view(
        &self,
        request: Request<proto::ReadViewRequest>,
    ) -> Result<Response<Self::ReadViewStream>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let parts = super::view_read::send(&context.streams, &context.views, request).await?;
        Ok(Response::new(Box::pin(ReceiverStream::new(parts))))
    }

    type ExportViewStream = ResponseStream<proto::ViewRows>;

    async fn export_view(
        &self,
        request: Request<proto::ExportViewRequest>,
    ) -> Result<Response<Self::ExportViewStream>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let chunks = super::view_export::send(&context.streams, &context.views, &request)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(chunks))))
    }

    async fn fence(
        &self,
        request: Request<proto::FenceRequest>,
    ) -> Result<Response<proto::FenceResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let Some(partition) = context.streams.partition(GroupId(request.group)) else {
            let answer = proto::fence_response::Answer::NotOwner(convert::not_owner(None));
            return Ok(Response::new(proto::FenceResponse { answer: Some(answer) }));
        };
        let (producer, epoch) = (ProducerId(request.producer), Epoch(request.epoch));
        let fenced = partition.fence_here(producer, epoch).await;
        Ok(Response::new(convert::fence_response(fenced)))
    }

    async fn heartbeat(
        &self,
        request: Request<proto::HeartbeatRequest>,
    ) -> Result<Response<proto::HeartbeatResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let from = sender_of(request.to.as_ref());
        sender::check_other(&context.cluster, from)?;
        let heard = context.meta.heard_of(from, convert::report(&request));
        Ok(Response::new(proto::HeartbeatResponse { heard }))
    }

    async fn let_go(
        &self,
        request: Request<proto::LetGoRequest>,
    ) -> Result<Response<proto::LetGoResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let requester = sender_of(request.to.as_ref());
        sender::check_other(&context.cluster, requester)?;
        let may_go = match context.streams.partition(GroupId(request.group)) {
            Some(partition) => partition.let_go_here(requester, Term(request.term)).await,
            None => false,
        };
        Ok(Response::new(proto::LetGoResponse { may_go }))
    }

    async fn open_snapshot(
        &self,
        request: Request<proto::OpenSnapshotRequest>,
    ) -> Result<Response<proto::OpenSnapshotResponse>, Status> {
        use proto::open_snapshot_response::Answer;
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let (group, mut purpose) = (GroupId(request.group), Purpose::Replica);
        let mut sealed = Ok(());
        if request.whole {
            purpose = Purpose::Backup;
            sealed = match context.streams.partition(group) {
                Some(partition) => partition.seal_here().await,
                None => Err(ReadError::NoOwner { partition: Default::default(), owner: None }),
            };
        }
        let answer = match sealed {
            Ok(()) => match context.snapshots.open(group, purpose).await {
                Ok(snapshot) => {
                    Answer::Snapshot(proto::Snapshot { whole: request.whole, ..snapshot })
                }
                Err(reason) => Answer::Refused(reason),
            },
            Err(ReadError::NoOwner { owner, .. }) => Answer::NotOwner(convert::not_owner(owner)),
            Err(error) => Answer::Refused(error.to_string()),
        };
        Ok(Response::new(proto::OpenSnapshotResponse { answer: Some(answer) }))
    }

    async fn begin_backup_cut(
        &self,
        request: Request<proto::BeginBackupCutRequest>,
    ) -> Result<Response<proto::BeginBackupCutResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        super::backup::begin_cut(context, &request).await.map(Response::new)
    }

    async fn finish_backup_cut(
        &self,
        request: Request<proto::FinishBackupCutRequest>,
    ) -> Result<Response<proto::OpenSnapshotResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        super::backup::finish_cut(context, &request).await.map(Response::new)
    }

    async fn keep_snapshots(
        &self,
        request: Request<proto::KeepSnapshotsRequest>,
    ) -> Result<Response<proto::KeepSnapshotsResponse>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        context.snapshots.keep(&request.snapshots, request.let_go);
        Ok(Response::new(proto::KeepSnapshotsResponse {}))
    }

    type ReadSnapshotStream = ResponseStream<proto::SnapshotChunk>;

    async fn read_snapshot(
        &self,
        request: Request<proto::ReadSnapshotRequest>,
    ) -> Result<Response<Self::ReadSnapshotStream>, Status> {
        let caller = caller(&request);
        let request = request.into_inner();
        let context = self.authorize_request(request.to.as_ref(), caller.as_ref())?;
        let segment = SegmentId(request.segment);
        let chunks = context.snapshots.read(request.snapshot, segment, request.offset)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(chunks))))
    }
}

/// The pending outcome of a sub-batch that was submitted to its partition or rejected.
type PendingOutcome = oneshot::Receiver<Result<alluvium_core::partition::PartOutcome, AppendError>>;

async fn receive_parts(
    service: PeerService,
    caller: Option<ConnectionInfo>,
    mut requests: Streaming<proto::PartRequest>,
    started: mpsc::Sender<PendingOutcome>,
) {
    let budget = Arc::new(Semaphore::new(STREAM_BYTES_MAX));
    loop {
        let Ok(slot) = started.reserve().await else { return };
        let Ok(Some(request)) = requests.message().await else { return };
        let units = request.payload.len().clamp(1, STREAM_BYTES_MAX);
        let units = u32::try_from(units).expect("the budget fits");
        let Ok(permit) = budget.clone().acquire_many_owned(units).await else { return };
        let (reply, answer) = oneshot::channel();
        if let Err((reply, error)) = submit_part(&service, caller.as_ref(), request, permit, reply)
        {
            // Cannot fail, because this function holds the receiver.
            let _ = reply.send(Err(error));
        }
        slot.send(answer);
    }
}

type Reply = oneshot::Sender<Result<alluvium_core::partition::PartOutcome, AppendError>>;

fn submit_part(
    service: &PeerService,
    caller: Option<&ConnectionInfo>,
    request: proto::PartRequest,
    permit: OwnedSemaphorePermit,
    reply: Reply,
) -> Result<(), (Reply, AppendError)> {
    let refused = |reason: String| AppendError::Refused { reason };
    let context = match service.authorize_request(request.to.as_ref(), caller) {
        Ok(context) => context,
        Err(status) if status.code() == Code::Unavailable => {
            return Err((reply, AppendError::NotOwner { owner: None }));
        }
        Err(status) => return Err((reply, refused(status.message().to_owned()))),
    };
    let Some(partition) = context.streams.partition(GroupId(request.group)) else {
        return Err((reply, AppendError::NotOwner { owner: None }));
    };
    let part = convert::part(&request);
    let rows = match partition.decode_part(&part, &request.payload) {
        Ok(rows) => rows,
        Err(reason) => return Err((reply, refused(reason))),
    };
    let span = trace::for_node("take a part", request.traceparent.as_deref());
    let append = Append::received(part, rows, request.payload, Arc::new(permit), reply);
    let append = Append {
        span,
        routing: Routing(request.routing),
        is_followed: request.is_followed,
        ..append
    };
    debug_assert_eq!(append.origin, Origin::Peer);
    partition.append_here(append)
}

async fn part_response(started: PendingOutcome) -> Result<proto::PartResponse, Status> {
    // A stopped partition drops its reply channels, so the outcome is unknown.
    let outcome = started.await.unwrap_or(Err(AppendError::Lost));
    Ok(convert::part_response(outcome))
}
