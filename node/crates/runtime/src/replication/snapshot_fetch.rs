//! Fetches a checkpoint and its segments for a replica that is behind the start of its leader's
//! log.
//!
//! Segments that are already present are not fetched again, and an interrupted transfer resumes.

use std::sync::Arc;

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::replica::{Checkpoint, Fetch};
use alluvium_store::{SegmentOffer, Staged, Staging, Store};

use crate::peer::backup::Keep;
use crate::peer::{PeerError, Peers};

/// A checkpoint whose segments are all staged on this node.
#[derive(Debug)]
pub struct FetchedCheckpoint {
    /// The checkpoint to pass to the replica.
    pub checkpoint: Checkpoint,
    /// Its segments. `None` for the meta group, which has no events.
    pub staged: Option<Staged>,
}

/// The reason a fetch failed. The leader will request another.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The call to the leader failed.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// The data could not be written or does not match the offer.
    #[error(transparent)]
    Store(#[from] alluvium_store::StoreError),
    /// The leader offered an older checkpoint than it announced.
    #[error("the checkpoint offered is older than the one announced")]
    Old,
    /// The writing thread is gone because the node is stopping.
    #[error("the node is stopping")]
    Stopping,
}

/// Fetches and stages a checkpoint from the node named in `fetch`.
pub async fn fetch(
    store: Arc<Store>,
    peers: Arc<Peers>,
    group: GroupId,
    fetch: Fetch,
) -> Result<FetchedCheckpoint, FetchError> {
    let (id, checkpoint, offer) = peers.open_snapshot(fetch.from, group).await?;
    if checkpoint.position.index < fetch.position.index {
        return Err(FetchError::Old);
    }
    if group == GroupId::META {
        return Ok(FetchedCheckpoint { checkpoint, staged: None });
    }
    let (files, bytes) = (offer.segments.len(), offer.file_bytes());
    tracing::info!(%group, from = %fetch.from, files, bytes, "fetching a checkpoint");
    let disk = store.clone();
    let transfer = async {
        let mut staging = blocking(move || disk.stage(group, offer)).await??;
        for (segment, there) in staging.missing() {
            staging = fetch_segment(&peers, fetch.from, id, staging, segment, there).await?;
        }
        Ok::<_, FetchError>(staging)
    };
    let transferred = transfer.await;
    if files != 0 {
        // The snapshot keeps replaced segments on the other node's disk, with any values that have
        // been erased since, so a failed transfer releases it too. If this call fails, it expires
        // after a minute.
        let from = fetch.from;
        tokio::spawn(async move { peers.keep_snapshots(from, vec![id], Keep::LetGo).await });
    }
    let staging = transferred?;
    let staged = blocking(move || staging.finish()).await??;
    let (disk, ready, whole) = (store.clone(), staged.clone(), checkpoint.clone());
    // Otherwise the log writer would do this work and stall all groups.
    blocking(move || disk.prepare(&ready, &whole)).await??;
    tracing::info!(%group, end = %staged.sealed_end(), "fetched a checkpoint");
    Ok(FetchedCheckpoint { checkpoint, staged: Some(staged) })
}

async fn fetch_segment(
    peers: &Peers,
    from: NodeId,
    snapshot: u64,
    mut staging: Staging,
    segment: SegmentOffer,
    there: u64,
) -> Result<Staging, FetchError> {
    let mut chunks = peers.read_snapshot(from, snapshot, segment.id, there).await?;
    while let Some((at, data)) = chunks.next().await? {
        peers.cluster().metrics().snapshot_bytes.inc_by(data.len() as u64);
        let written;
        (staging, written) = blocking(move || {
            let written = staging.write(segment.id, at, &data);
            (staging, written)
        })
        .await?;
        written?;
    }
    Ok(staging)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, FetchError> {
    tokio::task::spawn_blocking(work).await.map_err(|_| FetchError::Stopping)
}
