//! Errands between nodes: steps of a query's plan go to where the events are, rows come back.
//!
//! A node that carries one out asks for nobody's rights: who may read the events was decided where
//! the question came in. It is asked by members alone, and an errand can name nothing but events.
//!
//! Invariant: rows end with the word that nothing is missing, or with an error. An answer that
//! breaks off is never taken for a whole one.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId, Offset};
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::carry_out_response::Part;
use alluvium_query::errand::{self, Over};
use alluvium_query::host::SentRows;
use alluvium_query::{Engine, SqlError};
use bytes::Bytes;
use futures::StreamExt;
use tokio::runtime::Handle;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tonic::{Code, Request, Status, Streaming};
use tracing::{Instrument, Span};

use super::calls::{PeerError, Peers, Route, in_time};
use super::convert;
use super::sender::check_other;
use super::standing::PeerDoor;
use crate::grpc::status::sql_status;
use crate::sql::throttle::Throttle;
use crate::trace::{self, TRACEPARENT};

/// Messages on their way.
const PIECES_IN_FLIGHT: usize = 4;

/// Bytes of rows in one message: as many as a piece has, unless it is a single larger row.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Bytes of a single row. Counting distinct values brings all that a group has in one, which here
/// is in memory beside what the query may take.
const ROW_BYTES_MAX: usize = 512 << 20;

/// Errands of other nodes that are computed at once. Each uses all cores, and takes its part of the
/// memory that queries share; a few more hide the time in which one waits for a disk.
const COMPUTED_MAX: usize = 16;

/// What another node says of a partition that it owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteEnds {
    /// The first offset that retention has not taken.
    pub start: Offset,
    /// The offset after the last acknowledged event.
    pub end: Offset,
    /// Whether it carries out errands as this node writes them.
    pub takes_errands: bool,
}

/// What carries out errands of other nodes.
#[derive(Debug)]
pub struct ErrandWorker {
    engine: Engine,
    runtime: Handle,
    throttle: Arc<Throttle>,
    /// By the depth of errands. A join waits for the errands of its sides, so joins must not be
    /// able to take all places of those.
    places: Arc<[Semaphore]>,
}

impl ErrandWorker {
    /// One that computes with this engine, where queries run.
    pub fn new(engine: Engine, runtime: Handle, throttle: Arc<Throttle>) -> ErrandWorker {
        let places = (0..=errand::DEPTH_MAX).map(|_| Semaphore::new(COMPUTED_MAX)).collect();
        ErrandWorker { engine, runtime, throttle, places }
    }
}

/// Why an errand brought nothing.
#[derive(Debug, thiserror::Error)]
pub enum ErrandError {
    /// The node is in trouble; another one may carry it out.
    #[error(transparent)]
    Node(#[from] PeerError),
    /// The node has too much to do; another one may carry it out.
    #[error("{peer} is busy: {reason}")]
    Busy {
        /// Its name.
        peer: String,
        /// What is full.
        reason: String,
        /// When it may be asked again.
        retry_after: Duration,
    },
    /// It fails on every node, and the query with it.
    #[error(transparent)]
    Query(SqlError),
}

impl From<ErrandError> for SqlError {
    fn from(error: ErrandError) -> SqlError {
        let reason = format!("{error}; try again");
        match error {
            ErrandError::Node(_) => SqlError::Unavailable { reason },
            ErrandError::Busy { retry_after, .. } => {
                SqlError::ResourceExhausted { reason, retry_after: Some(retry_after) }
            }
            ErrandError::Query(error) => error,
        }
    }
}

/// What the asking node is told.
pub(super) type Pieces = mpsc::Receiver<Result<proto::CarryOutResponse, Status>>;

/// Begins to carry out an errand of another node; `span` ends with it.
pub(super) fn send(
    worker: Option<&ErrandWorker>,
    door: &PeerDoor,
    request: proto::CarryOutRequest,
    span: Span,
) -> Result<Pieces, Status> {
    check_other(&door.cluster, NodeId(request.to.as_ref().map_or(0, |to| to.from)))?;
    let unknown = |what: &str| Status::unavailable(format!("{what} here yet"));
    let worker = worker.ok_or_else(|| unknown("no queries are answered"))?;
    let partition = door.streams.partition(GroupId(request.group));
    let partition = partition.ok_or_else(|| unknown("the partition is not known"))?;
    let stream = door.streams.get(&partition.stream);
    let stream = stream.ok_or_else(|| unknown("the stream is not known"))?;
    let over = Over {
        stream: Arc::clone(&stream.stream),
        partition: partition.number,
        start: Offset(request.start),
        end: Offset(request.end),
    };
    let errand = errand::Request::decode(&request.errand).map_err(|error| sql_status(&error))?;
    let (pieces, received) = mpsc::channel(PIECES_IN_FLIGHT);
    let (engine, places) = (worker.engine.clone(), worker.places.clone());
    let work = async move {
        let reader = Reader { pieces: &pieces, places: &places[errand.depth()] };
        tokio::select! {
            biased;
            // The asking node left, or has enough, or its query's time is over.
            () = pieces.closed() => {}
            () = carry_out(&engine, errand, over, reader) => {}
        }
    };
    worker.runtime.spawn(worker.throttle.run(work).instrument(span));
    Ok(received)
}

async fn carry_out(engine: &Engine, errand: errand::Request, over: Over, reader: Reader<'_>) {
    let last = match send_rows(engine, errand, over, reader).await {
        Ok(()) => Part::Done(true),
        Err(error) => Part::Failed(failed(&error)),
    };
    // Who left needs no last word.
    let _ = reader.pieces.send(Ok(proto::CarryOutResponse { part: Some(last) })).await;
}

async fn send_rows(
    engine: &Engine,
    errand: errand::Request,
    over: Over,
    reader: Reader<'_>,
) -> Result<(), SqlError> {
    let mut place = reader.place().await?;
    let mut rows = engine.carry_out(errand, over).await?;
    while let Some(piece) = rows.next().await {
        for part in parts_of(piece?) {
            place = reader.take(part, place).await?;
        }
    }
    Ok(())
}

/// Who takes the rows of an errand, and the places of those that are computed.
///
/// A reader may wait for the rows of other errands before it takes more of these, so nothing that
/// waits for a reader has a place: they would wait for each other.
#[derive(Clone, Copy)]
struct Reader<'a> {
    pieces: &'a mpsc::Sender<Result<proto::CarryOutResponse, Status>>,
    places: &'a Semaphore,
}

impl<'a> Reader<'a> {
    /// A place among the errands that are computed, in turn.
    async fn place(self) -> Result<SemaphorePermit<'a>, SqlError> {
        self.places.acquire().await.map_err(|_| SqlError::Cancelled)
    }

    /// Hands a part over. While there is no room for it, the place is another errand's.
    async fn take(
        self,
        part: Part,
        place: SemaphorePermit<'a>,
    ) -> Result<SemaphorePermit<'a>, SqlError> {
        match self.pieces.try_send(Ok(proto::CarryOutResponse { part: Some(part) })) {
            Ok(()) => Ok(place),
            Err(TrySendError::Full(part)) => {
                drop(place);
                self.pieces.send(part).await.map_err(|_| SqlError::Cancelled)?;
                self.place().await
            }
            Err(TrySendError::Closed(_)) => Err(SqlError::Cancelled),
        }
    }
}

/// A piece in as many messages as it takes.
fn parts_of(mut rows: Bytes) -> Vec<Part> {
    let mut parts = Vec::new();
    while MESSAGE_BYTES_MAX < rows.len() {
        parts.push(Part::Begun(rows.split_to(MESSAGE_BYTES_MAX)));
    }
    parts.push(Part::Rows(rows));
    parts
}

impl Peers {
    /// Has a node carry out an errand over the events in `[start, end)` of a partition. Answered
    /// when the first rows are here, so that until then another node can be asked. `span` goes
    /// along and ends with the rows.
    ///
    /// # Errors
    /// When the node does not, or when the errand cannot be carried out at all.
    pub async fn carry_out(
        &self,
        node: NodeId,
        group: GroupId,
        (start, end): (Offset, Offset),
        errand: Bytes,
        span: Span,
    ) -> Result<SentRows, ErrandError> {
        let mut client = self.client(node, Route::Errands)?;
        let (to, group) = (Some(self.addressed(node)), group.0);
        let request = proto::CarryOutRequest { to, group, start: start.0, end: end.0, errand };
        let mut request = Request::new(request);
        if let Some(told) = trace::traceparent(&span).and_then(|told| told.parse().ok()) {
            request.metadata_mut().insert(TRACEPARENT, told);
        }
        let mut parts = in_time(node, client.carry_out(request)).await?;
        let Some(first) = next(node, &mut parts).await? else {
            return Ok(Box::pin(futures::stream::empty()));
        };
        let rest =
            futures::stream::try_unfold((parts, span), move |(mut parts, span)| async move {
                let rows = next(node, &mut parts).await?;
                Ok::<_, SqlError>(rows.map(|rows| (rows, (parts, span))))
            });
        Ok(Box::pin(futures::stream::iter([Ok(first)]).chain(rest)))
    }
}

/// The next rows; `None` when nothing is missing.
async fn next(
    node: NodeId,
    parts: &mut Streaming<proto::CarryOutResponse>,
) -> Result<Option<Bytes>, ErrandError> {
    let peer = || node.to_string();
    let mut begun: Vec<u8> = Vec::new();
    loop {
        let part = parts.message().await.map_err(|status| convert::peer_error(peer(), &status))?;
        match part.and_then(|part| part.part) {
            Some(Part::Begun(more)) if begun.len() + more.len() <= ROW_BYTES_MAX => {
                begun.extend_from_slice(&more);
            }
            Some(Part::Begun(_)) => return Err(ErrandError::Query(too_large())),
            Some(Part::Rows(rows)) if begun.is_empty() => return Ok(Some(rows)),
            Some(Part::Rows(rows)) => {
                begun.extend_from_slice(&rows);
                return Ok(Some(begun.into()));
            }
            Some(Part::Done(_)) if begun.is_empty() => return Ok(None),
            Some(Part::Failed(failed)) => return Err(failure(peer(), failed)),
            Some(Part::Done(_)) | None => {
                let reason = "its rows broke off".into();
                return Err(PeerError::Unreachable { peer: peer(), reason }.into());
            }
        }
    }
}

fn too_large() -> SqlError {
    let reason = format!(
        "what one group has on another node takes more than {} MiB; group by more columns, or use \
         approx_distinct",
        ROW_BYTES_MAX >> 20
    );
    SqlError::ResourceExhausted { reason, retry_after: None }
}

/// A failure here, for the asking node.
fn failed(error: &SqlError) -> proto::ErrandFailure {
    let retry_after = error.retry_after();
    proto::ErrandFailure {
        code: i32::from(sql_status(error).code()),
        reason: error.to_string(),
        retry_after_ms: retry_after.map(|wait| u32::try_from(wait.as_millis()).unwrap_or(u32::MAX)),
    }
}

/// What a failure there means here: what is wrong with the question is so on every node, and so is
/// what takes more memory than a query may have.
fn failure(peer: String, failed: proto::ErrandFailure) -> ErrandError {
    let proto::ErrandFailure { code, reason, retry_after_ms } = failed;
    if let Some(wait_ms) = retry_after_ms {
        let retry_after = Duration::from_millis(wait_ms.into());
        return ErrandError::Busy { peer, reason, retry_after };
    }
    ErrandError::Query(match Code::from_i32(code) {
        Code::InvalidArgument => SqlError::InvalidArgument { reason },
        Code::Unimplemented => SqlError::Unsupported { reason },
        Code::ResourceExhausted => SqlError::ResourceExhausted { reason, retry_after: None },
        Code::Internal => SqlError::Internal { reason },
        _ => return PeerError::Unreachable { peer, reason }.into(),
    })
}

#[cfg(test)]
mod tests {
    use alluvium_query::ErrorKind;

    use super::*;

    #[test]
    fn a_row_larger_than_a_message_goes_in_several() {
        for (length, count) in [(0, 1), (MESSAGE_BYTES_MAX, 1), (2 * MESSAGE_BYTES_MAX + 1, 3)] {
            let rows: Bytes = (0..length).map(|at| at.to_le_bytes()[0]).collect();
            let parts = parts_of(rows.clone());
            assert_eq!(parts.len(), count);
            assert!(matches!(parts.last(), Some(Part::Rows(_))));
            let sent = parts.into_iter().flat_map(|part| match part {
                Part::Begun(bytes) | Part::Rows(bytes) => bytes,
                Part::Done(_) | Part::Failed(_) => Bytes::new(),
            });
            assert!(sent.eq(rows), "{length} bytes");
        }
    }

    #[test]
    fn a_busy_node_leaves_an_errand_to_others() {
        let wait = Duration::from_millis(50);
        for (retry_after, is_busy) in [(Some(wait), true), (None, false)] {
            let error = SqlError::ResourceExhausted { reason: "full".into(), retry_after };
            let error = failure("n2".into(), failed(&error));
            assert_eq!(matches!(error, ErrandError::Busy { .. }), is_busy, "{error}");
            let error = SqlError::from(error);
            assert_eq!(error.kind(), ErrorKind::ResourceExhausted);
            assert_eq!(error.retry_after(), retry_after);
        }
    }

    #[tokio::test]
    async fn an_errand_that_waits_for_its_reader_has_no_place() {
        let (pieces, mut received) = mpsc::channel(1);
        let places = Semaphore::new(1);
        let reader = Reader { pieces: &pieces, places: &places };
        let place = reader.place().await.unwrap();
        let place = reader.take(Part::Done(false), place).await.unwrap();
        assert_eq!(places.available_permits(), 0, "there was room");
        let mut taken = Box::pin(reader.take(Part::Done(true), place));
        assert!(futures::poll!(&mut taken).is_pending());
        assert_eq!(places.available_permits(), 1);
        received.recv().await.unwrap().unwrap();
        let _place = taken.await.unwrap();
        assert_eq!(places.available_permits(), 0);
    }
}
