//! Publishes the damage of this node's replicas, and rewrites damaged segments from other replicas.
//!
//! Readers and the scrub mark a segment as damaged. Publishing that moves leadership and reads to
//! other replicas. The repair first reads the file again, in case the fault was transient, and then
//! downloads the files that hold the same events on another node.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_store::{PartitionLog, Segment, SegmentOffer, Store, StoreError};

use crate::ingest::streams::Streams;
use crate::peer::backup::Keep;
use crate::peer::{PeerError, Peers};

/// The interval at which damage is published. Each look visits all replicas, so the interval is
/// at least [`PUBLISH_INTERVAL_EACH`] for each group, up to a limit.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(200);
const PUBLISH_INTERVAL_EACH: Duration = Duration::from_millis(1);
const PUBLISH_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The interval between attempts to repair, which doubles while they fail.
const REPAIR_INTERVAL_MIN: Duration = Duration::from_millis(500);
const REPAIR_INTERVAL_MAX: Duration = Duration::from_secs(16);

/// The background task that repairs this node's replicas.
#[derive(Clone, Debug)]
pub struct Repairer {
    /// The storage to repair.
    pub store: Arc<Store>,
    /// The streams of this node.
    pub streams: Arc<Streams>,
    /// The peer client.
    pub peers: Arc<Peers>,
    /// The directory for downloaded files. It is emptied when the node starts.
    pub scratch: PathBuf,
}

/// The reason why an attempt to repair a segment failed.
#[derive(Debug, thiserror::Error)]
enum RepairError {
    #[error("no other node has a replica; restore the file or the stream from a backup")]
    NoCopy,
    #[error("the other replica has not sealed these events yet")]
    NotSealed,
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("write a downloaded file: {0}")]
    Io(#[from] std::io::Error),
    #[error("the node is stopping")]
    Stopping(#[from] tokio::task::JoinError),
}

impl Repairer {
    /// Starts a task that runs for as long as the node does.
    pub fn start(self, io: &tokio::runtime::Handle) {
        io.spawn(async move { tokio::join!(self.publish(), self.repair()) });
    }

    async fn publish(&self) {
        let cluster = self.peers.cluster();
        loop {
            let damaged: BTreeSet<GroupId> = match self.store.corruption() {
                // Every replica depends on both databases.
                Some(_) => cluster.held_here().iter().map(|held| held.group).collect(),
                None => self.store.damaged_logs().iter().map(|log| log.group()).collect(),
            };
            cluster.set_damaged(cluster.me(), damaged);
            let groups = u32::try_from(cluster.known().placements.len()).unwrap_or(u32::MAX);
            let interval = groups * PUBLISH_INTERVAL_EACH;
            tokio::time::sleep(interval.clamp(PUBLISH_INTERVAL, PUBLISH_INTERVAL_MAX)).await;
        }
    }

    async fn repair(&self) {
        let mut interval = REPAIR_INTERVAL_MIN;
        loop {
            tokio::time::sleep(interval).await;
            let cluster = self.peers.cluster();
            if cluster.damaged_on(cluster.me()).is_empty() {
                interval = REPAIR_INTERVAL_MIN;
                continue;
            }
            let mut has_failed = false;
            for log in self.store.damaged_logs() {
                let segments = Arc::clone(&log.view().segments);
                for segment in segments.iter().filter(|segment| segment.damage().is_some()) {
                    let path = segment.path.display();
                    match self.repair_segment(&log, segment).await {
                        Ok(()) => tracing::info!(%path, "repaired a segment"),
                        Err(error) => {
                            has_failed = true;
                            tracing::warn!(%path, %error, "cannot repair a segment yet");
                        }
                    }
                }
            }
            interval = if has_failed {
                (2 * interval).min(REPAIR_INTERVAL_MAX)
            } else {
                REPAIR_INTERVAL_MIN
            };
        }
    }

    async fn repair_segment(
        &self,
        log: &Arc<PartitionLog>,
        segment: &Arc<Segment>,
    ) -> Result<(), RepairError> {
        let again = Arc::clone(segment);
        if tokio::task::spawn_blocking(move || again.verify()).await?.is_ok() {
            return Ok(());
        }
        let (cluster, group) = (self.peers.cluster(), log.group());
        let mut nodes = cluster.candidates(group);
        // A damaged replica may still have this range intact, so it is asked last.
        nodes.sort_by_key(|node| cluster.is_damaged(group, *node));
        let (mut failed, mut lacks_seal) = (RepairError::NoCopy, false);
        for node in nodes {
            match self.repair_from(node, log, segment).await {
                Ok(()) => {
                    cluster.metrics().segments_repaired.inc();
                    return Ok(());
                }
                Err(error) => {
                    // A replica that has never sealed refuses to open a snapshot.
                    lacks_seal |= matches!(
                        error,
                        RepairError::NotSealed | RepairError::Peer(PeerError::Refused { .. })
                    );
                    failed = error;
                }
            }
        }
        // The owner's seal lets the next attempt succeed.
        if lacks_seal
            && let Some(handle) = self.streams.partition(group)
            && let Ok(Some(snapshot)) = handle.seal().await
        {
            self.peers.keep_snapshots(snapshot.node, vec![snapshot.id], Keep::LetGo).await?;
        }
        Err(failed)
    }

    async fn repair_from(
        &self,
        node: NodeId,
        log: &Arc<PartitionLog>,
        segment: &Arc<Segment>,
    ) -> Result<(), RepairError> {
        let (snapshot, _, offer) = self.peers.open_snapshot(node, log.group()).await?;
        if offer.sealed_end < segment.end {
            return Err(RepairError::NotSealed);
        }
        let overlaps = |it: &SegmentOffer| it.first < segment.end && segment.first < it.end;
        let sources = offer.segments.into_iter().filter(overlaps).map(|it| {
            let copy = self.scratch.join(format!("repair-{}", it.id.0));
            (it, copy)
        });
        let sources: Arc<[_]> = sources.collect();
        let repaired = async {
            for (source, copy) in sources.iter() {
                self.download(node, snapshot, source, copy.clone()).await?;
            }
            let (log, segment, sources) = (log.clone(), segment.clone(), sources.clone());
            Ok(tokio::task::spawn_blocking(move || log.repair(&segment, offer.start, &sources))
                .await??)
        };
        let repaired = repaired.await;
        for (_, copy) in sources.iter() {
            // The download may not have reached this file.
            let _ = std::fs::remove_file(copy);
        }
        // A snapshot that is not released expires after a minute.
        let _ = self.peers.keep_snapshots(node, vec![snapshot], Keep::LetGo).await;
        repaired
    }

    async fn download(
        &self,
        node: NodeId,
        snapshot: u64,
        source: &SegmentOffer,
        copy: PathBuf,
    ) -> Result<(), RepairError> {
        std::fs::create_dir_all(&self.scratch)?;
        let file = Arc::new(std::fs::File::create(copy)?);
        let mut chunks = self.peers.read_snapshot(node, snapshot, source.id, 0).await?;
        while let Some((_, data)) = chunks.next().await? {
            let file = Arc::clone(&file);
            tokio::task::spawn_blocking(move || (&*file).write_all(&data)).await??;
        }
        Ok(())
    }
}
