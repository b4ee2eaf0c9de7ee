//! The gRPC `Query` service: SQL statements, view lookups and subscriptions.

use std::convert::identity;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_formats::wire;
use alluvium_proto::v1 as proto;
use alluvium_proto::v1::query_response::Part;
use alluvium_proto::v1::query_server::Query;
use alluvium_service::change_log::subscribe_to_view;
use alluvium_service::client::{ClientContext, Protocol};
use alluvium_service::node::Node;
use alluvium_service::statement::{RunningStatement, StatementError, StatementRequest};
use alluvium_service::subscription;
use alluvium_service::view::{self, Begin, ViewReader, VisibleRows};
use futures::{StreamExt, TryFutureExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::convert::{self, VisibleStreams};
use super::{is_only_here, requester, status, stream_events};
use crate::subscription_end;

/// The default and maximum timeout of a lookup. A lookup takes longer only if its view is far
/// behind.
const LOOKUP_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// The batches buffered between the engine and the network, enough to keep both busy.
pub(super) const BATCHES_BUFFERED: usize = 4;

/// The target size of a response message, below the default limit of 4 MiB in gRPC libraries.
const PIECE_BYTES: usize = 2 << 20;

/// The implementation of the `Query` service.
#[derive(Clone, Debug)]
pub struct QueryService {
    node: Arc<Node>,
    reader: Arc<dyn ViewReader>,
}

impl QueryService {
    /// Creates the service for `node`.
    pub fn new(node: Arc<Node>, reader: Arc<dyn ViewReader>) -> QueryService {
        QueryService { node, reader }
    }
}

type Stream<T> = Pin<Box<dyn futures::Stream<Item = Result<T, Status>> + Send>>;
type Parts = Stream<proto::QueryResponse>;

#[tonic::async_trait]
impl Query for QueryService {
    type QueryStream = Parts;
    type SubscribeStream = Stream<proto::SubscribeResponse>;

    async fn query(
        &self,
        request: Request<proto::QueryRequest>,
    ) -> Result<Response<Parts>, Status> {
        let requester = requester(&request);
        let request = request.into_inner();
        let rights = self.node.guard.rights(&requester.caller);
        let known = VisibleStreams { streams: &self.node.streams, rights: &rights };
        let freshness = convert::freshness(request.freshness, &known)?;
        let timeout = Some(timeout(request.timeout_ms, Duration::MAX));
        let requested = StatementRequest {
            freshness,
            timeout,
            exact_schema: true,
            ..StatementRequest::new(request.sql, Protocol::Grpc, requester)
        };
        let watch = Stopwatch::start();
        let begun =
            self.node.statements.start(requested).map_err(|full| status::run_status(&full))?;
        let (parts, responses) = mpsc::channel(BATCHES_BUFFERED);
        // Encode on the query runtime, so that a large result does not delay appends.
        self.node.query_runtime.spawn(async move {
            let ended = tokio::select! {
                biased;
                () = parts.closed() => return,
                ended = async { encode(begun.await?, watch, &parts, identity).await } => ended,
            };
            if let Err(error) = ended {
                // The client may have disconnected.
                let _ = parts.send(Err(status::run_status(&error))).await;
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(responses))))
    }

    async fn lookup(
        &self,
        request: Request<proto::LookupRequest>,
    ) -> Result<Response<proto::LookupResponse>, Status> {
        let (requester, is_only_here) = (requester(&request), is_only_here(&request));
        let request = request.into_inner();
        let filter = visible_rows(&self.node, &requester, &request.view).await?.filter;
        let (json_rows, timeout_ms) = (request.json_rows, request.timeout_ms);
        self.learn_view(&request.view).await?;
        if is_only_here {
            self.check_owned_here(&request.view)?;
        }
        let rights = self.node.guard.rights(&requester.caller);
        let known = VisibleStreams { streams: &self.node.streams, rights: &rights };
        let requested = view::Lookup { filter, ..convert::lookup(request, &known)? };
        let timeout = timeout(timeout_ms, LOOKUP_TIMEOUT_MAX);
        let found =
            tokio::time::timeout(timeout, view::lookup(self.reader.as_ref(), &requested)).await;
        match found {
            Ok(Ok(found)) => Ok(Response::new(convert::lookup_response(found, json_rows))),
            Ok(Err(error)) => Err(status::view_status(error)),
            Err(_) => {
                let waited = format!("view \"{}\" did not catch up in {timeout:?}", requested.view);
                Err(Status::deadline_exceeded(waited))
            }
        }
    }

    async fn subscribe(
        &self,
        request: Request<proto::SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let requester = requester(&request);
        let request = request.into_inner();
        if let Some(served) = subscription::stream_named(&self.node, &request.view).await {
            let responses = stream_events::subscribe(&self.node, &requester, served, request);
            return Ok(Response::new(Box::pin(responses.await?)));
        }
        let VisibleRows { allowed, filter } =
            visible_rows(&self.node, &requester, &request.view).await?;
        if let Some(proto::subscribe_request::From::Stream(_)) = request.from {
            return Err(status::sql_status(&subscription::not_a_stream(&request.view)));
        }
        let requested = convert::subscribe(request);
        self.learn_view(&requested.view).await?;
        let (parts, responses) = mpsc::channel(BATCHES_BUFFERED);
        let is_from_now = requested.from == Begin::Now;
        let serving = self.node.clone();
        let (node, view) = (self.node.clone(), requested.view.clone());
        self.node.query_runtime.spawn(async move {
            subscribe_to_view(&serving, &requested, &[], filter, parts).await;
        });

        // The first message follows the choice of the starting point, and the call returns only
        // then, so that the client's next write arrives as a change. An error stays in the stream.
        // Only a subscriber from now would miss that write, so no other risks the call's timeout.
        let mut responses = ReceiverStream::new(responses).peekable();
        tokio::select! {
            _ = Pin::new(&mut responses).peek() => {}
            () = tokio::time::sleep(node.limits.call_timeout / 2), if !is_from_now => {}
        }
        let responses = responses.flat_map(|message| {
            let responses: Vec<_> = match message {
                Ok(message) => convert::subscribe_responses(message).into_iter().map(Ok).collect(),
                Err(error) => vec![Err(status::view_status(error))],
            };
            futures::stream::iter(responses)
        });
        let responses = subscription_end::until(responses, async move {
            node.revoked(&requester, &view, &allowed).await;
            let error = node.policy_change(&requester, &view, &allowed)?;
            Some(Err(status::sql_status(&error)))
        });
        Ok(Response::new(Box::pin(responses)))
    }
}

impl QueryService {
    /// Rejects a lookup if another node owns a partition of the view's source stream.
    fn check_owned_here(&self, view: &str) -> Result<(), Status> {
        let folds = self.node.views.get(view).and_then(|it| it.current.view.definition.folds);
        let streams = self.node.streams.all();
        let stream = streams.values().find(|served| Some(served.stream.id) == folds);
        // If the view or its source is missing, the lookup itself reports the error.
        let Some(stream) = stream else { return Ok(()) };
        let all = stream.partitions.iter().map(|partition| partition.number);
        stream.check_owned_here(all).map_err(|error| status::not_here_status(&error))
    }

    /// Catches up with the catalog if the view is unknown, since it may just have been created
    /// through another node.
    async fn learn_view(&self, name: &str) -> Result<(), Status> {
        if self.node.views.get(name).is_some() {
            return Ok(());
        }
        self.node.meta.catch_up().await.map_err(|error| Status::unavailable(error.to_string()))
    }
}

async fn visible_rows(node: &Node, by: &ClientContext, view: &str) -> Result<VisibleRows, Status> {
    node.visible_rows(by, view).await.map_err(|error| status::sql_status(&error))
}

/// Returns the requested timeout, capped at `max`. Zero selects `max`.
pub(super) fn timeout(requested_ms: u32, max: Duration) -> Duration {
    let requested = Duration::from_millis(u64::from(requested_ms));
    if requested.is_zero() { max } else { requested.min(max) }
}

/// Sends the schema, the rows and the summary of a result, each in the message that `wrap` builds.
pub(super) async fn encode<M>(
    RunningStatement { schema, as_of, tag, notices, mut batches, .. }: RunningStatement,
    watch: Stopwatch,
    parts: &mpsc::Sender<Result<M, Status>>,
    wrap: fn(proto::QueryResponse) -> M,
) -> Result<(), StatementError> {
    let send = |part| {
        let message = wrap(proto::QueryResponse { part: Some(part) });
        parts.send(Ok(message)).map_err(|_| StatementError::Cancelled)
    };
    send(Part::Schema(wire::encode_schema(&schema))).await?;
    let mut row_count = 0;
    while let Some(batch) = batches.recv().await.transpose()? {
        row_count += batch.num_rows() as u64;
        for piece in wire::encode_batch_in_pieces(&batch, PIECE_BYTES) {
            send(Part::Batch(piece)).await?;
        }
    }
    let as_of = as_of.iter().map(|(stream, frontier)| convert::frontier(stream, frontier));
    let elapsed_us = u64::try_from(watch.elapsed().as_micros()).unwrap_or(u64::MAX);
    let tag = tag.to_string();
    let summary =
        proto::QuerySummary { as_of: as_of.collect(), row_count, elapsed_us, tag, notices };
    send(Part::Summary(summary)).await
}
