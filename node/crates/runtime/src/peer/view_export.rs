//! Transfers the stored state of a view partition between nodes, for a replica whose log starts
//! after events that the view has folded.

use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId, ViewId};
use alluvium_proto::peer::v1 as proto;
use alluvium_store::ViewChunk;
use tonic::Streaming;

use super::{PeerError, Peers, Route, convert, with_deadline};

/// The longest wait for the next chunk.
const SILENCE_MAX: Duration = Duration::from_secs(8);

/// The stream of a view partition's state from another node.
#[derive(Debug)]
pub struct ExportedView {
    node: NodeId,
    chunks: Streaming<proto::ViewRows>,
    /// True once the node has reported that its state is lost or corrupt.
    pub is_lost: bool,
}

impl Peers {
    /// Requests the stored state of a view partition from a node.
    ///
    /// # Errors
    /// Fails if the node does not respond or does not have the view partition.
    pub async fn export_view(
        &self,
        node: NodeId,
        group: GroupId,
        view: ViewId,
    ) -> Result<ExportedView, PeerError> {
        let mut client = self.client(node, Route::Calls)?;
        let (to, group, view) = (Some(self.addressed(node)), group.0, view.0);
        let request = proto::ExportViewRequest { to, group, view };
        let chunks = with_deadline(node, client.export_view(request)).await?;
        Ok(ExportedView { node, chunks, is_lost: false })
    }
}

impl ExportedView {
    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Errors
    /// Fails if the peer reports an error or times out.
    pub async fn next(&mut self) -> Result<Option<ViewChunk>, PeerError> {
        let peer = || self.node.to_string();
        let next = tokio::time::timeout(SILENCE_MAX, self.chunks.message()).await;
        let next = next.map_err(|_| PeerError::Unreachable {
            peer: peer(),
            reason: format!("no response within {SILENCE_MAX:?}"),
        })?;
        self.is_lost = next.as_ref().is_err_and(|status| status.code() == tonic::Code::DataLoss);
        let next = next.map_err(|status| convert::peer_error(peer(), &status))?;
        Ok(next.map(|proto::ViewRows { preceding, rows }| {
            let rows = rows.into_iter().map(|row| (row.key.into(), row.value.into()));
            ViewChunk { preceding, rows: rows.collect() }
        }))
    }
}
