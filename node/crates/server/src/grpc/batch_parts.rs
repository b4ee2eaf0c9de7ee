//! Joins a batch of an `AppendStream` call that is too large for one message.

use std::time::Duration;

use alluvium_formats::rows::{self, UNPACKED_BYTES_MAX};
use alluvium_proto::v1 as proto;
use alluvium_proto::v1::append_request::Rows;
use alluvium_runtime::ingest::ClientRows;
use alluvium_service::node::Node;
use tokio::sync::Semaphore;
use tonic::{Status, Streaming};

use super::convert::{self, AppendCall};

/// The number of such batches that a node holds outside the budget for appends.
pub(super) const JOINED_AT_ONCE: usize = 2;

/// The size limit in a cluster, where a batch must fit a message between nodes.
const REPLICATED_BYTES_MAX: usize = UNPACKED_BYTES_MAX + (2 << 20);

/// The size limit on a single node.
const BYTES_MAX: usize = 256 << 20;

/// The time limit for receiving all parts.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns true if further messages of its batch follow.
pub(super) fn is_part(request: &proto::AppendRequest) -> bool {
    matches!(request.rows, Some(Rows::ArrowIpcPart(_)))
}

/// Takes one of the node's places for a batch in parts.
pub(super) fn admit(places: &Semaphore) -> Result<tokio::sync::SemaphorePermit<'_>, Status> {
    let place = places.try_acquire();
    place.map_err(|_| Status::unavailable("too many batches are arriving in parts; try again"))
}

/// Receives the rest of the batch that begins with `first`.
pub(super) async fn join(
    node: &Node,
    first: proto::AppendRequest,
    requests: &mut Streaming<proto::AppendRequest>,
) -> Result<AppendCall, Status> {
    let is_alone = node.peers.cluster().others().is_empty();
    let bytes_max = if is_alone { BYTES_MAX } else { REPLICATED_BYTES_MAX };
    let received = tokio::time::timeout(RECEIVE_TIMEOUT, receive(first, requests, bytes_max)).await;
    let (last, bytes) =
        received.map_err(|_| Status::unavailable("timed out receiving a batch; try again"))??;
    let byte_count = bytes.len();
    let read = tokio::task::spawn_blocking(move || rows::read_parted_ipc(bytes.into())).await;
    let read = read.map_err(|error| Status::internal(error.to_string()))?;
    let columns = read.map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(AppendCall { rows: ClientRows::Columns(columns), byte_count, ..convert::append_call(last)? })
}

/// Returns the last message of a batch, and the bytes of all.
async fn receive(
    mut request: proto::AppendRequest,
    requests: &mut Streaming<proto::AppendRequest>,
    bytes_max: usize,
) -> Result<(proto::AppendRequest, Vec<u8>), Status> {
    let unfinished = || Status::invalid_argument("a batch in parts must end with arrow_ipc");
    let mut joined = Vec::new();
    loop {
        let Some(Rows::ArrowIpcPart(bytes) | Rows::ArrowIpc(bytes)) = &request.rows else {
            return Err(unfinished());
        };
        if bytes_max < joined.len() + bytes.len() {
            return Err(Status::out_of_range(format!(
                "the parts of a batch exceed {bytes_max} bytes; send smaller batches"
            )));
        }
        joined.extend_from_slice(bytes);
        if !is_part(&request) {
            return Ok((request, joined));
        }
        request = requests.message().await?.ok_or_else(unfinished)?;
    }
}
