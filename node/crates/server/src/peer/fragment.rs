//! Executes fragments, tasks and requests for shards for other nodes, and streams the rows back.
//!
//! The executing node checks no privileges, because the node that received the query has done so.
//! Only members can send a request, and the node has no file system for it to read.
//!
//! Invariant: a response ends with a completion marker or an error, so a truncated result is never
//! mistaken for a complete one.

use std::sync::Arc;

use alluvium_core::ids::{GroupId, NodeId, Offset};
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::carry_out_response::Part;
use alluvium_query::distributed::FragmentInput;
use alluvium_query::host::FragmentOutput;
use alluvium_query::{Engine, SqlError};
use alluvium_runtime::cluster::Cluster;
use alluvium_service::statement::throttle::Throttle;
use bytes::Bytes;
use futures::StreamExt;
use tokio::runtime::Handle;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tonic::Status;
use tracing::{Instrument, Span};

use super::sender::check_other;
use super::state::PeerContext;
use crate::grpc::status::sql_status;

/// The number of response messages buffered.
const PIECES_IN_FLIGHT: usize = 4;

/// The maximum bytes of rows per message. An encoded chunk exceeds it only if it is a single larger
/// row.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// The maximum fragments executing concurrently. Each uses all cores, and running several hides
/// disk waits.
const CONCURRENT_MAX: usize = 16;

/// The executor of other nodes' plan fragments.
#[derive(Debug)]
pub struct FragmentWorker {
    engine: Engine,
    runtime: Handle,
    throttle: Arc<Throttle>,
    permits: Arc<Semaphore>,
}

impl FragmentWorker {
    /// Creates a worker that executes fragments with `engine` on the query runtime.
    pub fn new(engine: Engine, runtime: Handle, throttle: Arc<Throttle>) -> FragmentWorker {
        let permits = Arc::new(Semaphore::new(CONCURRENT_MAX));
        FragmentWorker { engine, runtime, throttle, permits }
    }
}

/// The response stream for the requesting node.
pub(super) type Pieces = mpsc::Receiver<Result<proto::CarryOutResponse, Status>>;

/// Starts executing a fragment for another node. `span` ends when the fragment does.
pub(super) fn send(
    worker: Option<&FragmentWorker>,
    context: &PeerContext,
    request: proto::CarryOutRequest,
    span: Span,
) -> Result<Pieces, Status> {
    check_other(&context.cluster, NodeId(request.to.as_ref().map_or(0, |to| to.from)))?;
    let unknown = |what: &str| Status::unavailable(format!("{what} here yet"));
    let worker = worker.ok_or_else(|| unknown("queries are not served"))?;
    let partition = context.streams.partition(GroupId(request.group));
    let partition = partition.ok_or_else(|| unknown("the partition is not known"))?;
    let stream = context.streams.get(&partition.stream_name());
    let stream = stream.ok_or_else(|| unknown("the stream is not known"))?;
    let over = FragmentInput {
        stream: Arc::clone(&stream.stream),
        partition: partition.number,
        start: Offset(request.start),
        end: Offset(request.end),
    };
    let (pieces, received) = mpsc::channel(PIECES_IN_FLIGHT);
    let (engine, permits) = (worker.engine.clone(), worker.permits.clone());
    let work = async move {
        let sink = FragmentSink { pieces: &pieces, permits: &permits };
        tokio::select! {
            biased;
            // The requesting node disconnected, has enough rows, or timed out.
            () = pieces.closed() => {}
            () = execute_fragment(&engine, &request.errand, over, sink) => {}
        }
    };
    worker.runtime.spawn(worker.throttle.run(work).instrument(span));
    Ok(received)
}

/// Starts to serve a request for a shard. It takes no permit, because it may wait for a lease whose
/// holder needs further requests to be served.
pub(super) fn serve_shard(
    worker: Option<&FragmentWorker>,
    cluster: Arc<Cluster>,
    request: Bytes,
) -> Result<Pieces, Status> {
    let worker = worker.ok_or_else(|| Status::unavailable("queries are not served here yet"))?;
    let (engine, (pieces, received)) = (worker.engine.clone(), mpsc::channel(PIECES_IN_FLIGHT));
    let work = async move {
        let response = engine.serve_shard(&request);
        relay(response, pieces, |part| shard_message(&cluster, part)).await;
    };
    worker.runtime.spawn(work);
    Ok(received)
}

/// Returns a message of a shard, which may be beyond every offset that its reader has pinned.
fn shard_message(cluster: &Cluster, part: Part) -> proto::CarryOutResponse {
    // After a restart, a stored shard can have rows whose deletions only the catalog knows of.
    let heard_deletion = cluster.heard_deletion().max(cluster.known().deletions.serial);
    proto::CarryOutResponse { heard_deletion, ..message(part) }
}

fn message(part: Part) -> proto::CarryOutResponse {
    proto::CarryOutResponse { part: Some(part), heard_deletion: 0 }
}

/// Starts to serve a request for a task. It takes no permit, because a task waits for other tasks.
pub(super) fn serve_task(
    worker: Option<&FragmentWorker>,
    request: Bytes,
    span: Span,
) -> Result<Pieces, Status> {
    let worker = worker.ok_or_else(|| Status::unavailable("queries are not served here yet"))?;
    let (engine, (pieces, received)) = (worker.engine.clone(), mpsc::channel(PIECES_IN_FLIGHT));
    let work = async move { relay(engine.serve_task(&request), pieces, message).await };
    worker.runtime.spawn(worker.throttle.run(work).instrument(span));
    Ok(received)
}

/// Sends a response of the engine, until it ends or the requesting node stops listening.
async fn relay(
    response: impl Future<Output = Result<FragmentOutput, SqlError>>,
    pieces: mpsc::Sender<Result<proto::CarryOutResponse, Status>>,
    to_message: impl Fn(Part) -> proto::CarryOutResponse,
) {
    let send = |part| pieces.send(Ok(to_message(part)));
    let serve = async {
        let mut response = response.await?;
        while let Some(piece) = response.next().await {
            for part in parts_of(piece?) {
                send(part).await.map_err(|_| SqlError::cancelled())?;
            }
        }
        Ok(())
    };
    tokio::select! {
        () = pieces.closed() => {}
        outcome = serve => {
            let last = outcome.err().map_or(Part::Done(true), |it| Part::Failed(failed(&it)));
            // The requesting node may have disconnected.
            let _ = send(last).await;
        }
    }
}

async fn execute_fragment(
    engine: &Engine,
    fragment: &[u8],
    over: FragmentInput,
    sink: FragmentSink<'_>,
) {
    let last = match send_rows(engine, fragment, over, sink).await {
        Ok(()) => Part::Done(true),
        Err(error) => Part::Failed(failed(&error)),
    };
    // The requesting node may have disconnected.
    let _ = sink.pieces.send(Ok(message(last))).await;
}

async fn send_rows(
    engine: &Engine,
    fragment: &[u8],
    over: FragmentInput,
    sink: FragmentSink<'_>,
) -> Result<(), SqlError> {
    let mut permit = sink.permit().await?;
    let mut rows = engine.execute_fragment(fragment, over).await?;
    while let Some(piece) = rows.next().await {
        for part in parts_of(piece?) {
            permit = sink.take(part, permit).await?;
        }
    }
    Ok(())
}

/// The output channel of a fragment, with the semaphore that limits concurrent execution.
///
/// The receiver may wait for other fragments before it reads more of this one. To avoid a deadlock,
/// a fragment never holds a permit while it waits for its receiver.
#[derive(Clone, Copy)]
struct FragmentSink<'a> {
    pieces: &'a mpsc::Sender<Result<proto::CarryOutResponse, Status>>,
    permits: &'a Semaphore,
}

impl<'a> FragmentSink<'a> {
    /// Acquires an execution permit, in FIFO order.
    async fn permit(self) -> Result<SemaphorePermit<'a>, SqlError> {
        self.permits.acquire().await.map_err(|_| SqlError::cancelled())
    }

    /// Sends one message. While the channel is full, the permit is released to other fragments.
    async fn take(
        self,
        part: Part,
        permit: SemaphorePermit<'a>,
    ) -> Result<SemaphorePermit<'a>, SqlError> {
        match self.pieces.try_send(Ok(message(part))) {
            Ok(()) => Ok(permit),
            Err(TrySendError::Full(part)) => {
                drop(permit);
                self.pieces.send(part).await.map_err(|_| SqlError::cancelled())?;
                self.permit().await
            }
            Err(TrySendError::Closed(_)) => Err(SqlError::cancelled()),
        }
    }
}

/// Splits an encoded chunk into messages of at most `MESSAGE_BYTES_MAX`.
fn parts_of(mut rows: Bytes) -> Vec<Part> {
    let mut parts = Vec::new();
    while MESSAGE_BYTES_MAX < rows.len() {
        parts.push(Part::Begun(rows.split_to(MESSAGE_BYTES_MAX)));
    }
    parts.push(Part::Rows(rows));
    parts
}

/// Encodes an error for the requesting node.
pub(crate) fn failed(error: &SqlError) -> proto::ErrandFailure {
    let retry_after = error.retry_after();
    proto::ErrandFailure {
        code: i32::from(sql_status(error).code()),
        reason: error.to_string(),
        retry_after_ms: retry_after.map(|wait| u32::try_from(wait.as_millis()).unwrap_or(u32::MAX)),
        sql_state: error.state().code().into(),
        line: error.location().map_or(0, |location| location.line),
        column: error.location().map_or(0, |location| location.column),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use alluvium_query::{ErrorKind, Location, SqlState};
    use alluvium_service::read::fragment::FragmentError;
    use alluvium_service::read::fragment::failure;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_row_larger_than_a_message_goes_in_several() {
        for (length, count) in [(0, 1), (MESSAGE_BYTES_MAX, 1), (2 * MESSAGE_BYTES_MAX + 1, 3)] {
            let rows: Bytes = (0..length).map(|at| at.to_le_bytes()[0]).collect();
            let parts = parts_of(rows.clone());
            assert_eq!(parts.len(), count);
            assert_matches!(parts.last(), Some(Part::Rows(_)));
            let sent = parts.into_iter().flat_map(|part| match part {
                Part::Begun(bytes) | Part::Rows(bytes) => bytes,
                Part::Done(_) | Part::Failed(_) => Bytes::new(),
            });
            assert!(sent.eq(rows), "{length} bytes");
        }
    }

    #[test]
    fn a_busy_node_leaves_a_fragment_to_other_replicas() {
        let wait = Duration::from_millis(50);
        for (retry_after, is_busy) in [(Some(wait), true), (None, false)] {
            let error = SqlError::exhausted("full").with_retry_after(retry_after);
            let error = failure("n2".into(), failed(&error));
            assert_eq!(matches!(error, FragmentError::Busy { .. }), is_busy, "{error}");
            let error = SqlError::from(error);
            assert_eq!(error.kind(), ErrorKind::ResourceExhausted);
            assert_eq!(error.retry_after(), retry_after);
        }
    }

    #[test]
    fn the_code_and_location_reach_another_node_whatever_the_message() {
        let location = Some(Location { line: 2, column: 7 });
        for state in [SqlState::UniqueViolation, SqlState::InvalidParameterValue] {
            let sent = SqlError::new(ErrorKind::InvalidArgument, "division by zero");
            let sent = sent.with_details(state, location);
            let received = SqlError::from(failure("n2".into(), failed(&sent)));
            assert_eq!(received.kind(), ErrorKind::InvalidArgument);
            assert_eq!(received.state(), state);
            assert_eq!(received.location(), location);
        }
    }

    #[test]
    fn a_failure_from_a_released_node_keeps_its_code() {
        let fixtures: [(&[u8], &str); 2] = [
            (b"\x08\x03\x12\x10division by zero", "22012"),
            (b"\x08\x0d\x12\x19tiered storage has lost k", "XX001"),
        ];
        for (bytes, code) in fixtures {
            let sent: proto::ErrandFailure = prost::Message::decode(bytes).unwrap();
            assert_eq!(SqlError::from(failure("n2".into(), sent)).state().code(), code);
        }
    }

    #[tokio::test]
    async fn each_message_of_a_shard_has_the_deletions_up_to_its_rows() {
        let cluster = Arc::new(Cluster::new(NodeId(1), 1, String::new()));
        let advancing = Arc::clone(&cluster);
        let rows = futures::stream::iter([4, 7]).map(move |serial| {
            advancing.hear_deletion(serial);
            Ok::<_, SqlError>(Bytes::new())
        });
        let response: FragmentOutput = Box::pin(rows);
        let (pieces, mut received) = mpsc::channel(PIECES_IN_FLIGHT);
        relay(async { Ok(response) }, pieces, |part| shard_message(&cluster, part)).await;

        let messages = std::iter::from_fn(|| received.try_recv().ok());
        let heard = Vec::from_iter(messages.map(|message| message.unwrap().heard_deletion));
        assert_eq!(heard, [4, 7, 7]);
    }

    #[tokio::test]
    async fn a_blocked_fragment_releases_its_permit() {
        let (pieces, mut received) = mpsc::channel(1);
        let permits = Semaphore::new(1);
        let sink = FragmentSink { pieces: &pieces, permits: &permits };
        let permit = sink.permit().await.unwrap();
        let permit = sink.take(Part::Done(false), permit).await.unwrap();
        assert_eq!(permits.available_permits(), 0, "the channel had capacity");
        let mut taken = Box::pin(sink.take(Part::Done(true), permit));
        assert!(futures::poll!(&mut taken).is_pending());
        assert_eq!(permits.available_permits(), 1);
        received.recv().await.unwrap().unwrap();
        let _permit = taken.await.unwrap();
        assert_eq!(permits.available_permits(), 0);
    }
}
