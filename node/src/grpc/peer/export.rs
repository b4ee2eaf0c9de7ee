//! What a view keeps of a partition, from node to node: for a replica whose log begins behind
//! events that the view has folded.

use std::ops::ControlFlow;
use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId, ViewId};
use alluvium_proto::peer::v1 as proto;
use alluvium_store::ViewChunk;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::calls::{PeerError, Peers, Route, in_time};
use super::{convert, views};
use crate::streams::Streams;
use crate::views::Views;

/// Messages on their way.
const CHUNKS_IN_FLIGHT: usize = 4;

/// Silence after which the other side is given up.
const SILENCE_MAX: Duration = Duration::from_secs(8);

/// What a taking node is told.
pub(super) type Chunks = mpsc::Receiver<Result<proto::ViewRows, Status>>;

/// Sends what a view keeps here; nothing where it has no checkpoint.
pub(super) fn send(
    streams: &Streams,
    views: &Views,
    request: &proto::ExportViewRequest,
) -> Result<Chunks, Status> {
    let (group, view) = (GroupId(request.group), ViewId(request.view));
    let part = views::part_of(streams, views, group, view).map_err(Status::unavailable)?;
    let (chunks, received) = mpsc::channel(CHUNKS_IN_FLIGHT);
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
        if let Err(error) = exported {
            // A reader that left needs no reason.
            let _ = chunks.blocking_send(Err(Status::data_loss(error.to_string())));
        }
    });
    Ok(received)
}

/// What another node sends of a view.
#[derive(Debug)]
pub struct ExportedView {
    node: NodeId,
    chunks: Streaming<proto::ViewRows>,
}

impl Peers {
    /// Asks a node for what a view keeps of a partition.
    ///
    /// # Errors
    /// When it does not answer, or has no such part.
    pub async fn export_view(
        &self,
        node: NodeId,
        group: GroupId,
        view: ViewId,
    ) -> Result<ExportedView, PeerError> {
        let mut client = self.client(node, Route::Calls)?;
        let (to, group, view) = (Some(self.addressed(node)), group.0, view.0);
        let request = proto::ExportViewRequest { to, group, view };
        let chunks = in_time(node, client.export_view(request)).await?;
        Ok(ExportedView { node, chunks })
    }
}

impl ExportedView {
    /// The next rows; `None` at the end.
    ///
    /// # Errors
    /// When the other side fails, or is silent for too long.
    pub async fn next(&mut self) -> Result<Option<ViewChunk>, PeerError> {
        let peer = || self.node.to_string();
        let next = tokio::time::timeout(SILENCE_MAX, self.chunks.message()).await;
        let next = next.map_err(|_| PeerError::Unreachable {
            peer: peer(),
            reason: format!("no answer within {SILENCE_MAX:?}"),
        })?;
        let next = next.map_err(|status| convert::peer_error(peer(), &status))?;
        Ok(next.map(|proto::ViewRows { preceding, rows }| {
            let rows = rows.into_iter().map(|row| (row.key.into(), row.value.into()));
            ViewChunk { preceding, rows: rows.collect() }
        }))
    }
}
