//! Sends a view partition's stored state to another replica.

use std::ops::ControlFlow;

use alluvium_core::ids::{GroupId, Offset, ViewId};
use alluvium_proto::peer::v1 as proto;
use alluvium_runtime::ingest::streams::Streams;
use alluvium_runtime::view::Views;
use alluvium_store::ViewChunk;
use tokio::sync::mpsc;
use tonic::Status;

/// The number of response messages buffered.
const CHUNKS_IN_FLIGHT: usize = 4;

/// The response stream for the receiving node.
pub(super) type Chunks = mpsc::Receiver<Result<proto::ViewRows, Status>>;

/// Streams the stored state of a view partition. The stream is empty if there is no checkpoint,
/// and fails with `DataLoss` if state that the log cannot replace is lost or corrupt.
pub(super) fn send(
    streams: &Streams,
    views: &Views,
    request: &proto::ExportViewRequest,
) -> Result<Chunks, Status> {
    let (group, view) = (GroupId(request.group), ViewId(request.view));
    let part =
        super::view_read::part_of(streams, views, group, view).map_err(Status::unavailable)?;
    let (chunks, received) = mpsc::channel(CHUNKS_IN_FLIGHT);
    let log = streams.partition(group).and_then(|partition| partition.log().cloned());
    let lacks_events = log.is_some_and(|log| Offset::ZERO < log.view().start);
    tokio::task::spawn_blocking(move || {
        let exported = part.stored().export(&mut |ViewChunk { preceding, rows }| {
            let rows = rows.into_iter();
            let rows =
                rows.map(|(key, value)| proto::ViewGroup { key: key.into(), value: value.into() });
            let chunk = proto::ViewRows { preceding, rows: rows.collect() };
            match chunks.blocking_send(Ok(chunk)) {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        });
        let loss = match exported {
            Ok(false) if lacks_events && part.stored().is_lost().unwrap_or(true) => {
                "the view's state is lost".to_owned()
            }
            Ok(_) => return,
            Err(error) => error.to_string(),
        };
        // The reader may have disconnected.
        let _ = chunks.blocking_send(Err(Status::data_loss(loss)));
    });
    Ok(received)
}
