//! Appends over gRPC.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{Epoch, ProducerId, Sequence};
use alluvium_core::meta::access::Privilege;
use alluvium_core::meta::{MetaCommand, MetaOutcome};
use alluvium_core::partition::{Stamp, goes_on};
use alluvium_proto::v1 as proto;
use alluvium_proto::v1::ingest_server::Ingest;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::{Instrument, Span};

use super::convert::{self, AppendCall};
use super::{asker, is_only_here, status, traceparent};
use crate::bootstrap::Node;
use crate::clock::Stopwatch;
use crate::ingest::{AppendAck, AppendError, HereError, PendingAppend};
use crate::sql::producers::{ProducerError, fence};
use crate::sql::run::Asker;
use crate::streams::ServedStream;
use crate::trace;

/// Batches of one `AppendStream` call that may wait for their answer. A partition remembers this
/// many batches of a producer, so a retry of any of them is answered with its offsets.
pub const WINDOW_BATCHES: usize = alluvium_core::partition::REMEMBERED_MAX;

/// How long a whole window of answers may lie before its call ends. Meanwhile the batch that was
/// read last keeps its room among those that arrive, which others need.
const ANSWERS_LIE_MAX: Duration = Duration::from_secs(120);

/// See the module.
#[derive(Clone, Debug)]
pub struct IngestService {
    node: Arc<Node>,
}

impl IngestService {
    /// Over one node.
    pub fn new(node: Arc<Node>) -> IngestService {
        IngestService { node }
    }
}

type Answers = Pin<Box<dyn futures::Stream<Item = Answer> + Send>>;

#[tonic::async_trait]
impl Ingest for IngestService {
    async fn open_producer(
        &self,
        request: Request<proto::OpenProducerRequest>,
    ) -> Result<Response<proto::OpenProducerResponse>, Status> {
        let asker = asker(&request);
        let request = request.into_inner();
        check_append(&self.node, &asker, &request.stream).await?;
        alluvium_core::meta::check_producer_name(&request.name)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let stream = self.node.stream(&request.stream).await;
        let stream = stream.map_err(|error| status::append_status(&error))?;
        let command = MetaCommand::OpenProducer { name: request.name };
        let outcome = self.node.meta.change(command).await;
        match outcome.map_err(|error| status::change_status(&error))? {
            MetaOutcome::ProducerOpened { id, epoch } => {
                Ok(Response::new(opened(&stream, id, epoch).await?))
            }
            MetaOutcome::ProducerSpent { .. } => {
                Err(status::producer_status(&ProducerError::Spent))
            }
            other => Err(Status::internal(format!("opening a producer led to {other:?}"))),
        }
    }

    async fn append(
        &self,
        request: Request<proto::AppendRequest>,
    ) -> Result<Response<proto::AppendResponse>, Status> {
        let watch = Stopwatch::start();
        let (asker, is_only_here) = (asker(&request), is_only_here(&request));
        let AppendCall { stream, stamp, rows, .. } = convert::append_call(request.into_inner())?;
        check_append(&self.node, &asker, &stream).await?;
        let answer = match self.node.stream(&stream).await {
            Ok(_) if is_only_here => {
                self.node.ingest.append_here(&asker.caller, &stream, stamp, rows).await
            }
            Ok(_) => {
                let append = self.node.ingest.append(&asker.caller, &stream, stamp, rows);
                append.await.map_err(HereError::Append)
            }
            Err(error) => Err(HereError::Append(error)),
        };
        self.node.metrics.append_answered(answer.is_ok(), watch.elapsed());
        match answer {
            Ok(ack) => Ok(Response::new(convert::append_response(&stream, ack))),
            Err(error) => Err(status::here_status(&error)),
        }
    }

    type AppendStreamStream = Answers;

    async fn append_stream(
        &self,
        request: Request<Streaming<proto::AppendRequest>>,
    ) -> Result<Response<Answers>, Status> {
        // The answers are the window: while so many wait to be taken, no further batch is read, and
        // HTTP/2 flow control holds the client back.
        let (answers, taken) = mpsc::channel(WINDOW_BATCHES);
        let (started, pending) = mpsc::channel(WINDOW_BATCHES);
        let asked = Asked {
            asker: asker(&request),
            is_only_here: is_only_here(&request),
            traceparent: traceparent(&request).map(str::to_owned),
        };
        let node = self.node.clone();
        tokio::spawn(read_batches(node.clone(), asked, request.into_inner(), answers, started));
        tokio::spawn(answer_batches(node, pending));
        Ok(Response::new(Box::pin(ReceiverStream::new(taken))))
    }
}

/// Whether the caller may append to a stream: asked for each batch, so that what was revoked ends.
async fn check_append(node: &Node, asker: &Asker, stream: &str) -> Result<(), Status> {
    let allowed = node.allowed(asker, Privilege::Insert, stream).await;
    allowed.map_err(|refused| status::refused_status(&refused))
}

/// What the client is told of a batch, or why it is told no more.
type Answer = Result<proto::AppendStreamResponse, Status>;

/// A batch that was handed to its partitions, or refused on the way.
struct Started {
    stream: String,
    watch: Stopwatch,
    append: Result<PendingAppend, StartError>,
    span: Span,
    /// Where its answer goes, without waiting.
    place: mpsc::OwnedPermit<Answer>,
}

/// What holds for each batch of a call.
struct Asked {
    asker: Asker,
    is_only_here: bool,
    traceparent: Option<String>,
}

enum StartError {
    Append(AppendError),
    Call(Status),
}

impl From<HereError> for StartError {
    fn from(error: HereError) -> StartError {
        match error {
            HereError::Append(error) => StartError::Append(error),
            // The whole call is at the wrong node: it ends.
            HereError::NotHere(error) => StartError::Call(status::not_here_status(&error)),
        }
    }
}

async fn read_batches(
    node: Arc<Node>,
    asked: Asked,
    mut requests: Streaming<proto::AppendRequest>,
    answers: mpsc::Sender<Answer>,
    started: mpsc::Sender<Started>,
) {
    loop {
        // A place for the answer comes before the batch is read.
        let place = tokio::time::timeout(ANSWERS_LIE_MAX, answers.clone().reserve_owned()).await;
        let Ok(Ok(place)) = place else { return };
        let request = match requests.message().await {
            Ok(Some(request)) => request,
            Ok(None) => return,
            Err(error) => {
                let append = Err(StartError::Call(error));
                let (stream, watch, span) = (String::new(), Stopwatch::start(), Span::none());
                // Whoever answers ends after this.
                let _ = started.send(Started { stream, watch, append, span, place }).await;
                return;
            }
        };
        let watch = Stopwatch::start();
        let told = || asked.traceparent.as_deref();
        let span = trace::call("alluvium.v1.Ingest/AppendStream", told);
        let (stream, append) = tokio::select! {
            biased;
            begun = start(&node, &asked, request).instrument(span.clone()) => begun,
            // What waits for its turn or quota is not held for a client that has left.
            () = answers.closed() => return,
        };
        // Nobody would be told what became of further batches.
        let is_last = matches!(append, Err(StartError::Call(_)));
        let begun = Started { stream, watch, append, span, place };
        if started.send(begun).await.is_err() || is_last {
            return;
        }
    }
}

async fn start(
    node: &Node,
    asked: &Asked,
    request: proto::AppendRequest,
) -> (String, Result<PendingAppend, StartError>) {
    let call = match convert::append_call(request) {
        Ok(call) => call,
        Err(error) => return (String::new(), Err(StartError::Call(error))),
    };
    let AppendCall { stream, stamp, rows, byte_count } = call;
    if let Err(refused) = check_append(node, &asked.asker, &stream).await {
        return (stream, Err(StartError::Call(refused)));
    }
    if let Err(error) = node.stream(&stream).await {
        return (stream, Err(StartError::Append(error)));
    }
    let append = match node.ingest.admit_in_turn(&asked.asker.caller, byte_count).await {
        Ok(permit) if asked.is_only_here => {
            node.ingest.submit_here(&stream, stamp, rows, permit).map_err(StartError::from)
        }
        Ok(permit) => node.ingest.submit(&stream, stamp, rows, permit).map_err(StartError::Append),
        Err(error) => Err(StartError::Append(error)),
    };
    (stream, append)
}

/// Answers the batches of one call, in their order. It never waits for the client: one that takes
/// no answers would keep the place of its batches in the append budget.
async fn answer_batches(node: Arc<Node>, mut pending: mpsc::Receiver<Started>) {
    // The last batch of this call that was acknowledged.
    let mut before: Option<Stamp> = None;
    while let Some(Started { stream, watch, append, span, place }) = pending.recv().await {
        let acknowledged = match append {
            Ok(append) => {
                let stamp = append.stamp();
                let acknowledged = append.acknowledged(before.as_ref()).instrument(span).await;
                before = stamp.filter(|_| acknowledged.is_ok());
                acknowledged
            }
            Err(StartError::Append(error)) => Err(error),
            Err(StartError::Call(status)) => {
                place.send(Err(status));
                continue;
            }
        };
        node.metrics.append_answered(acknowledged.is_ok(), watch.elapsed());
        place.send(Ok(answer(&stream, acknowledged)));
    }
}

fn answer(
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

/// Fences the producer's former life in every partition, and says where the new one goes on: with
/// the first sequence that not every partition holds.
async fn opened(
    stream: &ServedStream,
    id: ProducerId,
    epoch: Epoch,
) -> Result<proto::OpenProducerResponse, Status> {
    let states = fence(stream, id, epoch).await;
    let states = states.map_err(|error| status::producer_status(&error))?;
    let expected = goes_on(states.iter().map(|state| state.next));
    let (next, _) = expected.ok_or_else(|| status::producer_status(&ProducerError::Forgotten))?;
    let position_of = |sequence: Sequence| {
        let windows = states.iter().flat_map(|state| &state.window);
        windows.filter(|known| known.sequence == sequence).map(|known| known.position).next()
    };
    let before = next.0.checked_sub(1).map(Sequence);
    Ok(proto::OpenProducerResponse {
        producer_id: id.0,
        epoch: epoch.0,
        next_sequence: next.0,
        position: before.and_then(position_of).unwrap_or(0),
        next_position: position_of(next),
    })
}
