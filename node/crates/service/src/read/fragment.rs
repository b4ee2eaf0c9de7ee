//! Sends a part of a query to another node and receives its rows.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::trace::{self, TRACEPARENT};
use alluvium_core::ids::{GroupId, NodeId, Offset};
use alluvium_proto::peer::v1 as proto;
use alluvium_proto::peer::v1::carry_out_response::Part;
use alluvium_query::host::FragmentOutput;
use alluvium_query::{ErrorKind, Location, SqlError, SqlState};
use alluvium_runtime::cluster::Cluster;
use alluvium_runtime::peer::{PeerError, Peers, Route, convert, with_deadline};
use bytes::Bytes;
use futures::StreamExt;
use tonic::{Code, Request, Streaming};
use tracing::Span;

/// The maximum size of one row. A distinct count sends a group's whole state as one row, which this
/// node buffers outside the query's memory budget.
const ROW_BYTES_MAX: usize = 512 << 20;

/// The failure of a remote plan fragment.
#[derive(Debug, thiserror::Error)]
pub enum FragmentError {
    /// The node failed or is unreachable. Another replica may succeed.
    #[error(transparent)]
    Node(#[from] PeerError),
    /// The node is overloaded. Another replica may succeed.
    #[error("{peer} is busy: {reason}")]
    Busy {
        /// The node's name.
        peer: String,
        /// The exhausted resource.
        reason: String,
        /// The time to wait before retrying on this node.
        retry_after: Duration,
    },
    /// The fragment would fail on every node, so the query fails.
    #[error(transparent)]
    Query(SqlError),
}

impl From<FragmentError> for SqlError {
    fn from(error: FragmentError) -> SqlError {
        let reason = format!("{error}; try again");
        match error {
            FragmentError::Node(_) => SqlError::unavailable(reason),
            FragmentError::Busy { retry_after, .. } => {
                SqlError::exhausted(reason).with_retry_after(Some(retry_after))
            }
            FragmentError::Query(error) => error,
        }
    }
}

/// Executes a plan fragment on `node` over the offsets `[start, end)` of a partition.
///
/// Returns only after the first rows have arrived, so that the caller can still fail over to
/// another replica. `span` is propagated to the node and ends with the returned stream.
///
/// # Errors
/// If the node fails or is busy, or if the fragment itself fails.
pub async fn execute_fragment(
    peers: &Peers,
    node: NodeId,
    group: GroupId,
    (start, end): (Offset, Offset),
    errand: Bytes,
    span: Span,
) -> Result<FragmentOutput, FragmentError> {
    let mut client = peers.client(node, Route::Fragments)?;
    let (to, group) = (Some(peers.addressed(node)), group.0);
    let request = proto::CarryOutRequest { to, group, start: start.0, end: end.0, errand };
    let parts = with_deadline(node, client.carry_out(traced(request, &span))).await?;
    output(peers, node, parts, span).await
}

/// Sends a request for a task of a distributed query to `node`, and returns once the response has
/// begun.
///
/// # Errors
/// If the node or the request fails.
pub async fn ask_worker(
    peers: &Peers,
    node: NodeId,
    request: Bytes,
    span: Span,
) -> Result<FragmentOutput, FragmentError> {
    let mut client = peers.client(node, Route::Fragments)?;
    let request = proto::AskWorkerRequest { to: Some(peers.addressed(node)), request };
    let parts = with_deadline(node, client.ask_worker(traced(request, &span))).await?;
    output(peers, node, parts, span).await
}

fn traced<T>(message: T, span: &Span) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(header) = trace::traceparent(span).and_then(|header| header.parse().ok()) {
        request.metadata_mut().insert(TRACEPARENT, header);
    }
    request
}

/// Sends a request for a shard of a view to `node`, and returns once the response has begun.
///
/// # Errors
/// If the node or the request fails.
pub async fn ask_shard(
    peers: &Peers,
    node: NodeId,
    request: Bytes,
) -> Result<FragmentOutput, FragmentError> {
    let mut client = peers.client(node, Route::Fragments)?;
    let request = proto::AskShardRequest { to: Some(peers.addressed(node)), request };
    let parts = with_deadline(node, client.ask_shard(request)).await?;
    output(peers, node, parts, Span::none()).await
}

async fn output(
    peers: &Peers,
    node: NodeId,
    mut parts: Streaming<proto::CarryOutResponse>,
    span: Span,
) -> Result<FragmentOutput, FragmentError> {
    let cluster = Arc::clone(peers.cluster());
    let Some(first) = next(&cluster, node, &mut parts).await? else {
        return Ok(Box::pin(futures::stream::empty()));
    };
    let state = (cluster, parts, span);
    let rest = futures::stream::try_unfold(state, move |(cluster, mut parts, span)| async move {
        let rows = next(&cluster, node, &mut parts).await?;
        Ok::<_, SqlError>(rows.map(|rows| (rows, (cluster, parts, span))))
    });
    Ok(Box::pin(futures::stream::iter([Ok(first)]).chain(rest)))
}

/// Receives the next batch and reassembles its chunks. Returns `None` after a complete result.
async fn next(
    cluster: &Cluster,
    node: NodeId,
    parts: &mut Streaming<proto::CarryOutResponse>,
) -> Result<Option<Bytes>, FragmentError> {
    let peer = || node.to_string();
    let mut begun: Vec<u8> = Vec::new();
    loop {
        let part = parts.message().await.map_err(|status| convert::peer_error(peer(), &status))?;
        if let Some(part) = &part {
            cluster.hear_deletion(part.heard_deletion);
        }
        match part.and_then(|part| part.part) {
            Some(Part::Begun(more)) if begun.len() + more.len() <= ROW_BYTES_MAX => {
                begun.extend_from_slice(&more);
            }
            Some(Part::Begun(_)) => return Err(FragmentError::Query(too_large())),
            Some(Part::Rows(rows)) if begun.is_empty() => return Ok(Some(rows)),
            Some(Part::Rows(rows)) => {
                begun.extend_from_slice(&rows);
                return Ok(Some(begun.into()));
            }
            Some(Part::Done(_)) if begun.is_empty() => return Ok(None),
            Some(Part::Failed(failed)) => return Err(failure(peer(), failed)),
            Some(Part::Done(_)) | None => {
                let reason = "the result stream ended early".into();
                return Err(PeerError::Unreachable { peer: peer(), reason }.into());
            }
        }
    }
}

fn too_large() -> SqlError {
    let reason = format!(
        "the state of one group on another node exceeds {} MiB; group by more columns, or use \
         approx_distinct",
        ROW_BYTES_MAX >> 20
    );
    SqlError::exhausted(reason)
}

/// Classifies a failure that another node reported. An invalid query, or one that exceeds its
/// memory limit, would fail on every node and is not retried.
pub fn failure(peer: String, failed: proto::ErrandFailure) -> FragmentError {
    let proto::ErrandFailure { code, reason, retry_after_ms, sql_state, line, column } = failed;
    if let Some(wait_ms) = retry_after_ms {
        let retry_after = Duration::from_millis(wait_ms.into());
        return FragmentError::Busy { peer, reason, retry_after };
    }
    let error = match Code::from_i32(code) {
        Code::InvalidArgument => SqlError::new(ErrorKind::InvalidArgument, reason),
        Code::Unimplemented => SqlError::new(ErrorKind::Unsupported, reason),
        Code::ResourceExhausted => SqlError::exhausted(reason),
        Code::Internal => SqlError::internal(reason),
        _ => return PeerError::Unreachable { peer, reason }.into(),
    };
    let location = (line != 0).then_some(Location { line, column });
    FragmentError::Query(match SqlState::from_code(&sql_state) {
        // The client's statement has been parsed on this node, so its syntax is not at fault.
        Some(SqlState::SyntaxError) => {
            error.with_details(SqlState::InvalidParameterValue, location)
        }
        Some(state) => error.with_details(state, location),
        // The node runs another release, which sends no code or one that is unknown here.
        None => error.classified(),
    })
}
