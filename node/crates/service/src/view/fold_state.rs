//! Reads the last checkpoint of a fold's partition, from which a companion of the view starts.

use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::ids::{Offset, ViewId};
use alluvium_dataflow::host::FoldState;
use alluvium_query::SqlError;
use alluvium_runtime::peer::view_read::{ViewReadRequest, ViewSelection};
use alluvium_runtime::view::ViewPart;
use alluvium_store::{ChunkState, ViewChunk, ViewPartitionId};
use alluvium_views::dataflow::SeedChunk;
use alluvium_views::fold::Keys;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::sync::mpsc;

use super::partitions::{Location, ViewPartitionError, ask_holders};

type Chunks = BoxStream<'static, Result<ViewChunk, SqlError>>;

/// Begins to read a replica that has folded the events before `end`. That one has its history.
pub(crate) async fn read(
    view: ViewId,
    location: Location,
    end: Offset,
) -> Result<FoldState, ViewPartitionError> {
    let id = ViewPartitionId { view, partition: location.partition() };
    let (start, chunks) = match &location {
        Location::Local { part, .. } => {
            part.reach(end).await?;
            (part.progress().start, local(Arc::clone(part)))
        }
        Location::Remote { handle, .. } => {
            let ask = ViewSelection::Groups(Keys::These(Vec::new()));
            let request = &ViewReadRequest { group: handle.group, view, at_least: end, ask };
            let export = |node| async move {
                let start = handle.peers.read_view(node, request).await?.start;
                Ok((start, handle.peers.export_view(node, handle.group, view).await?))
            };
            let (start, exported) = ask_holders(handle, export).await?;
            let chunks = stream::try_unfold(exported, |mut exported| async {
                let chunk = exported.next().await.map_err(SqlError::unavailable)?;
                Ok(chunk.map(|chunk| (chunk, exported)))
            });
            (start, chunks.boxed())
        }
    };
    let chunks = chunks.and_then(move |chunk| async move {
        let ChunkState { groups, values, row } = chunk.state(id).map_err(SqlError::unavailable)?;
        Ok(SeedChunk { groups, values, row })
    });
    Ok(FoldState { start, chunks: chunks.boxed() })
}

fn local(part: Arc<ViewPart>) -> Chunks {
    let (sender, mut receiver) = mpsc::channel(1);
    tokio::task::spawn_blocking(move || {
        let exported = part.stored().export(&mut |chunk| {
            let sent = sender.blocking_send(Ok(chunk));
            if sent.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        if let Err(error) = exported {
            // The receiver may have gone away.
            let _ = sender.blocking_send(Err(SqlError::unavailable(error)));
        }
    });
    stream::poll_fn(move |context| receiver.poll_recv(context)).boxed()
}
