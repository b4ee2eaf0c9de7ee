//! The gRPC `Ingest` service: producers and appends.

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::trace;
use alluvium_core::meta::access::Privilege;
use alluvium_core::partition::ProducerSequence;
use alluvium_proto::v1 as proto;
use alluvium_proto::v1::ingest_server::Ingest;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::AppendAck;
use alluvium_service::append::{AppendRequest, LoadGroup, Routing, Submitted};
use alluvium_service::client::ClientContext;
use alluvium_service::node::Node;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::{Instrument, Span};

use super::convert::{self, AppendCall};
use super::large_loads;
use super::{batch_parts, is_only_here, requester, status, traceparent};

/// The maximum unacknowledged batches per `AppendStream` call. A partition remembers this many
/// batches per producer, so a retry of any of them is acknowledged with its original offsets.
pub const WINDOW_BATCHES: usize = alluvium_core::partition::RECENT_BATCHES_MAX;

/// The time after which a call ends if its client leaves a full window of responses unread. Until
/// then, the last batch read holds inbound memory that other calls need.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(120);

/// The implementation of the `Ingest` service.
#[derive(Clone, Debug)]
pub struct IngestService {
    node: Arc<Node>,
    /// The places for batches that arrive in parts.
    joining: Arc<Semaphore>,
}

impl IngestService {
    /// Creates the service for `node`.
    pub fn new(node: Arc<Node>) -> IngestService {
        IngestService { node, joining: Arc::new(Semaphore::new(batch_parts::JOINED_AT_ONCE)) }
    }
}

type ResponseStream = Pin<Box<dyn futures::Stream<Item = BatchResponse> + Send>>;

#[tonic::async_trait]
impl Ingest for IngestService {
    async fn open_producer(
        &self,
        request: Request<proto::OpenProducerRequest>,
    ) -> Result<Response<proto::OpenProducerResponse>, Status> {
        let requester = requester(&request);
        let request = request.into_inner();
        let stream = writable(&self.node, &requester, request.stream).await?;
        let opened = self.node.appends.open_producer(&request.name, &stream).await;
        let opened = opened.map_err(|error| status::producer_status(&error))?;
        let mut response = Response::new(proto::OpenProducerResponse {
            producer_id: opened.id.0,
            epoch: opened.epoch.0,
            next_sequence: opened.next.0,
            position: opened.position,
            next_position: opened.next_position,
        });
        if let Some(position) = opened.end_position {
            let value = format!("{}:{position}", opened.end.0 - 1).parse();
            let value = value.expect("digits are valid metadata");
            response.metadata_mut().insert(alluvium_proto::LAST_PARTIAL_HEADER, value);
        }
        Ok(response)
    }

    async fn append(
        &self,
        request: Request<proto::AppendRequest>,
    ) -> Result<Response<proto::AppendResponse>, Status> {
        let (requester, routing) = (requester(&request), routing(&request));
        let AppendCall { stream, stamp, rows, .. } = convert::append_call(request.into_inner())?;
        let stream = writable(&self.node, &requester, stream).await?;
        let request = AppendRequest { by: &requester, stream: &stream, stamp, rows, routing };
        match self.node.appends.append(request).await {
            Ok(ack) => Ok(Response::new(convert::append_response(&stream, ack))),
            Err(error) => Err(status::here_status(&error)),
        }
    }

    type AppendStreamStream = ResponseStream;

    async fn append_stream(
        &self,
        request: Request<Streaming<proto::AppendRequest>>,
    ) -> Result<Response<ResponseStream>, Status> {
        // The response channel is the window. While it is full, no further batch is read, and
        // HTTP/2 flow control applies backpressure to the client.
        let is_load = large_loads::is_announced(&request);
        let window = if is_load { alluvium_proto::LOAD_WINDOW_BATCHES } else { WINDOW_BATCHES };
        let (responses, taken) = mpsc::channel(window);
        let (started, pending) = mpsc::channel(window);
        let has_parts = batch_parts::are_announced(&request);
        let context = CallContext {
            requester: requester(&request),
            routing: routing(&request),
            traceparent: traceparent(&request).map(str::to_owned),
            has_parts,
            joining: Arc::clone(&self.joining),
            load: is_load.then(|| LoadGroup::new(self.node.appends.pending_bytes_max())),
        };
        let node = self.node.clone();
        tokio::spawn(read_batches(node.clone(), context, request.into_inner(), responses, started));
        tokio::spawn(acknowledge_batches(node, pending));
        let mut response = Response::new(Box::pin(ReceiverStream::new(taken)) as ResponseStream);
        if has_parts {
            batch_parts::confirm(&mut response);
        }
        Ok(response)
    }
}

/// Returns the present name of the stream that has or had `name`, if the caller may append to it.
/// Called for each batch, so that a revocation takes effect during a call.
pub(crate) async fn writable(
    node: &Node,
    requester: &ClientContext,
    mut name: String,
) -> Result<String, Status> {
    if let Cow::Owned(present) = node.streams.present_name(&name) {
        name = present;
    }
    let Err(refused) = node.allowed(requester, Privilege::Insert, &name).await else {
        return Ok(name);
    };
    // Grants follow a rename, which the catalog may have learned of while it caught up.
    let present = node.streams.present_name(&name);
    match present != name && node.allowed(requester, Privilege::Insert, &present).await.is_ok() {
        true => Ok(present.into_owned()),
        false => Err(status::refused_status(&refused)),
    }
}

/// The response to one batch, or the status that ends the call.
type BatchResponse = Result<proto::AppendStreamResponse, Status>;

fn routing<T>(request: &Request<T>) -> Routing {
    if is_only_here(request) { Routing::LocalOnly } else { Routing::Forward }
}

/// A batch of an `AppendStream` call that is waiting for its response.
struct InFlight {
    /// The name of the stream with the submitted batch, or an error that ends the call.
    batch: Result<(String, Submitted), Status>,
    span: Span,
    /// A reserved slot for the response, so that sending it never waits.
    slot: mpsc::OwnedPermit<BatchResponse>,
}

/// The settings that apply to every batch of one call.
struct CallContext {
    requester: ClientContext,
    routing: Routing,
    traceparent: Option<String>,
    /// True if a message without rows begins a batch in parts.
    has_parts: bool,
    joining: Arc<Semaphore>,
    /// The present group of batches, if the call is a large load.
    load: Option<LoadGroup>,
}

async fn read_batches(
    node: Arc<Node>,
    mut context: CallContext,
    mut requests: Streaming<proto::AppendRequest>,
    responses: mpsc::Sender<BatchResponse>,
    in_flight: mpsc::Sender<InFlight>,
) {
    loop {
        // A batch is read only once there is a slot for its response.
        let slot = tokio::time::timeout(UNREAD_TIMEOUT, responses.clone().reserve_owned()).await;
        let Ok(Ok(slot)) = slot else { return };
        let waiting = || in_flight.max_capacity() - in_flight.capacity();
        large_loads::await_room(&node, waiting).await;
        let request = match requests.message().await {
            Ok(Some(request)) => request,
            Ok(None) => return,
            Err(error) => {
                // The call ends here whether or not the acknowledging task still runs.
                let _ =
                    in_flight.send(InFlight { batch: Err(error), span: Span::none(), slot }).await;
                return;
            }
        };
        let span =
            trace::call("alluvium.v1.Ingest/AppendStream", || context.traceparent.as_deref());
        let submitted =
            submit(&node, &mut context, request, &mut requests, waiting).instrument(span.clone());
        let batch = tokio::select! {
            biased;
            batch = submitted => batch,
            // A batch that waits for capacity or quota is dropped when its client disconnects.
            () = responses.closed() => return,
        };
        // An error status ends the call, so the outcome of later batches could not be reported.
        let is_last = batch.is_err();
        if in_flight.send(InFlight { batch, span, slot }).await.is_err() || is_last {
            return;
        }
    }
}

async fn submit(
    node: &Node,
    context: &mut CallContext,
    request: proto::AppendRequest,
    requests: &mut Streaming<proto::AppendRequest>,
    in_flight: impl Fn() -> usize,
) -> Result<(String, Submitted), Status> {
    let (call, _place) = if context.has_parts && request.rows.is_none() {
        // Only a caller that may append can take a place.
        writable(node, &context.requester, request.stream.clone()).await?;
        let place = batch_parts::admit(&context.joining)?;
        (Box::pin(batch_parts::join(node, request, requests)).await?, Some(place))
    } else {
        (convert::append_call(request)?, None)
    };
    let AppendCall { stream, stamp, rows, byte_count } = call;
    let stream = writable(node, &context.requester, stream).await?;
    let routing = context.routing;
    // The client waits for the ack of its first batch.
    let is_later = stamp.is_some_and(|stamp| stamp.sequence.0 != 0);
    let group = context.load.as_mut().filter(|_| is_later);
    let is_followed =
        group.is_some_and(|group| large_loads::is_followed(node, group, byte_count, in_flight()));
    let request = AppendRequest { by: &context.requester, stream: &stream, stamp, rows, routing };
    match node.appends.submit(request, byte_count, is_followed).await {
        Ok(submitted) => Ok((stream, submitted)),
        // The call was sent to the wrong node, so it fails as a whole.
        Err(error) => Err(status::not_here_status(&error)),
    }
}

/// Responds to the batches of one call in order. It never waits for the client, because a client
/// that reads no responses would otherwise keep its batches in the append budget.
async fn acknowledge_batches(node: Arc<Node>, mut in_flight: mpsc::Receiver<InFlight>) {
    // The last batch that reached its partitions, if it was acknowledged.
    let mut previous: Option<ProducerSequence> = None;
    while let Some(InFlight { batch, span, slot }) = in_flight.recv().await {
        let (stream, submitted) = match batch {
            Ok(batch) => batch,
            Err(status) => {
                slot.send(Err(status));
                continue;
            }
        };
        let (stamp, is_refused) = (submitted.stamp(), submitted.is_refused());
        let outcome =
            node.appends.acknowledged(submitted, previous.as_ref()).instrument(span).await;
        if !is_refused {
            previous = stamp.filter(|_| outcome.is_ok());
        }
        slot.send(Ok(batch_response(&stream, outcome)));
    }
}

fn batch_response(
    stream: &str,
    acknowledged: Result<AppendAck, AppendError>,
) -> proto::AppendStreamResponse {
    let answer = match acknowledged {
        Ok(ack) => {
            proto::append_stream_response::Answer::Ack(convert::append_response(stream, ack))
        }
        Err(error) => {
            let (code, retry_after) = status::append_code(&error);
            proto::append_stream_response::Answer::Failure(proto::AppendFailure {
                code: code as u32,
                message: error.to_string(),
                retry_after_ms: retry_after
                    .map(|wait| u32::try_from(wait.as_millis()).unwrap_or(u32::MAX)),
            })
        }
    };
    proto::AppendStreamResponse { answer: Some(answer) }
}
