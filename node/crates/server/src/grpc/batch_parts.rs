//! Joins a batch of an `AppendStream` call that is too large for one message.
//!
//! Two messages without rows enclose the parts. An older node ends the call at the first of them.

use std::time::Duration;

use alluvium_formats::rows::{self, UNPACKED_BYTES_MAX};
use alluvium_proto::v1 as proto;
use alluvium_proto::v1::append_request::Rows;
use alluvium_runtime::ingest::ClientRows;
use alluvium_service::node::Node;
use tokio::sync::Semaphore;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::convert::{self, AppendCall};

/// The number of such batches that a node holds outside the budget for appends.
pub(super) const JOINED_AT_ONCE: usize = 2;

/// The size limit in a cluster, where a batch must fit a message between nodes.
const REPLICATED_BYTES_MAX: usize = UNPACKED_BYTES_MAX + (2 << 20);

/// The size limit on a single node.
const BYTES_MAX: usize = 256 << 20;

/// The time limit for receiving all parts.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns true if a call may have batches in parts. In any other, missing rows are an error.
pub(super) fn are_announced<T>(request: &Request<T>) -> bool {
    let value = request.metadata().get(alluvium_proto::BATCH_PARTS_HEADER);
    value.and_then(|value| value.to_str().ok()) == Some("true")
}

/// Tells the client that it may send batches in parts.
pub(super) fn confirm<T>(response: &mut Response<T>) {
    let value = MetadataValue::from_static("true");
    response.metadata_mut().insert(alluvium_proto::BATCH_PARTS_HEADER, value);
}

/// Takes one of the node's places for a batch in parts.
pub(super) fn admit(places: &Semaphore) -> Result<tokio::sync::SemaphorePermit<'_>, Status> {
    let place = places.try_acquire();
    place.map_err(|_| Status::unavailable("too many batches are arriving in parts; try again"))
}

/// Receives the parts of the batch that `header` begins.
pub(super) async fn join(
    node: &Node,
    header: proto::AppendRequest,
    requests: &mut Streaming<proto::AppendRequest>,
) -> Result<AppendCall, Status> {
    let is_alone = node.peers.cluster().others().is_empty();
    let bytes_max = if is_alone { BYTES_MAX } else { REPLICATED_BYTES_MAX };
    let received = tokio::time::timeout(RECEIVE_TIMEOUT, receive(requests, bytes_max)).await;
    let bytes =
        received.map_err(|_| Status::unavailable("timed out receiving a batch; try again"))??;
    let byte_count = bytes.len();
    let read = tokio::task::spawn_blocking(move || rows::read_parted_ipc(bytes.into())).await;
    let read = read.map_err(|error| Status::internal(error.to_string()))?;
    let columns = read.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let stamp = convert::stamp(header.producer)?;
    Ok(AppendCall { stream: header.stream, stamp, rows: ClientRows::Columns(columns), byte_count })
}

/// Returns the bytes of all parts, up to the next message without rows.
async fn receive(
    requests: &mut Streaming<proto::AppendRequest>,
    bytes_max: usize,
) -> Result<Vec<u8>, Status> {
    let malformed = || {
        Status::invalid_argument(
            "the parts of a batch must be in arrow_ipc, and a message without rows must end them",
        )
    };
    let mut joined = Vec::new();
    loop {
        let part = match requests.message().await?.ok_or_else(malformed)?.rows {
            Some(Rows::ArrowIpc(part)) => part,
            Some(Rows::Json(_)) => return Err(malformed()),
            None => return Ok(joined),
        };
        if bytes_max < joined.len() + part.len() {
            return Err(Status::out_of_range(format!(
                "the parts of a batch exceed {bytes_max} bytes; send smaller batches"
            )));
        }
        joined.extend_from_slice(&part);
    }
}
