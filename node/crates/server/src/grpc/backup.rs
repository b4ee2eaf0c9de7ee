//! Streams a backup of the whole cluster to a client.
//!
//! The owners of all partitions concurrently seal their acknowledged events. The resulting segments
//! and checkpoints stay pinned for the duration of the call, and the client requests the files it
//! needs. If transactions span partitions, [`cut`] first moves all snapshots to one commit time.
//!
//! Invariant: the catalog is read after the snapshots are taken, so it contains every producer
//! that a partition knows. View state is taken before them, so it reflects no event that the backup
//! lacks.

mod cut;
mod dataflow_state;
mod view_state;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId, SegmentId, ViewId};
use alluvium_core::meta::Meta;
use alluvium_core::replica::{Checkpoint, Machine};
use alluvium_proto::v1 as proto;
use alluvium_runtime::error::ReadError;
use alluvium_runtime::partition::sealed_for_backup;
use alluvium_runtime::peer::PeerError;
use alluvium_runtime::peer::backup::{Keep, RemoteSnapshot};
use alluvium_service::node::Node;
use alluvium_service::read::{MOVED_TRIES_MAX, MOVED_WAIT};
use alluvium_store::{GroupSnapshot, SnapshotOffer};
use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use self::view_state::ViewSpool;
use super::status;

/// The maximum attempts to seal all partitions. An attempt is repeated if a stream is created or
/// dropped during it, if it may divide a transaction, or if the view state does not fit the sealed
/// events.
const TRIES_MAX: usize = 5;

/// The delay between attempts, in which owners and checkpoints can settle.
const RETRY_WAIT: Duration = Duration::from_millis(500);

/// The bytes of file data per message.
const CHUNK_BYTES: usize = 1 << 20;

/// The number of messages buffered for the client.
const PARTS_IN_FLIGHT: usize = 4;

/// The interval at which remote snapshots are renewed. A node releases a snapshot after it has been
/// idle for a minute.
const KEEP_INTERVAL: Duration = Duration::from_secs(15);

type Parts = mpsc::Sender<Result<proto::BackUpResponse, Status>>;

/// A snapshot of a partition, taken at its seal or at the cut.
enum PartitionSnapshot {
    /// Held by this node.
    Local(Arc<GroupSnapshot>),
    /// Held by the partition's owner on another node.
    Remote(Box<RemoteSnapshot>),
}

/// The contents of a backup: the catalog and a snapshot of every partition.
struct Backup {
    catalog: Box<Meta>,
    partitions: BTreeMap<GroupId, PartitionSnapshot>,
    /// The state of the views, if the client asked for it.
    views: Option<ViewSpool>,
}

impl Backup {
    /// Returns the backup, or why its view state does not fit its events.
    fn checked(
        catalog: Box<Meta>,
        partitions: BTreeMap<GroupId, PartitionSnapshot>,
        views: Option<ViewSpool>,
    ) -> Result<Backup, String> {
        if let Some(views) = &views {
            views.check(&catalog, |group| {
                let (_, offer) = partitions[&group].parts();
                offer.start..=offer.sealed_end
            })?;
        }
        Ok(Backup { catalog, partitions, views })
    }
}

impl PartitionSnapshot {
    fn parts(&self) -> (&Checkpoint, &SnapshotOffer) {
        match self {
            PartitionSnapshot::Local(snapshot) => (&snapshot.checkpoint, &snapshot.offer),
            PartitionSnapshot::Remote(snapshot) => (&snapshot.checkpoint, &snapshot.offer),
        }
    }
}

/// The snapshots that other nodes hold open for this backup. Each is renewed from the moment it is
/// opened, because the first partitions to be sealed wait for the last.
#[derive(Default)]
struct RemoteSnapshots(Mutex<BTreeMap<NodeId, Vec<u64>>>);

impl RemoteSnapshots {
    fn add(&self, snapshot: &RemoteSnapshot) {
        self.0.lock().entry(snapshot.node).or_default().push(snapshot.id);
    }

    /// Renews the snapshots periodically. Never returns.
    async fn hold(&self, node: &Node) {
        let mut ticks = tokio::time::interval(KEEP_INTERVAL);
        loop {
            ticks.tick().await;
            let held = self.0.lock().clone();
            keep(node, held, Keep::Open).await;
        }
    }

    async fn let_go(&self, node: &Node) {
        let held = std::mem::take(&mut *self.0.lock());
        keep(node, held, Keep::LetGo).await;
    }
}

async fn keep(node: &Node, held: BTreeMap<NodeId, Vec<u64>>, keep: Keep) {
    for (holder, snapshots) in held {
        if let Err(error) = node.peers.keep_snapshots(holder, snapshots, keep).await {
            // If the snapshots are gone, reading them reports the error.
            tracing::debug!(%error, ?keep, "failed to renew or release backup snapshots");
        }
    }
}

/// Starts a backup: snapshots all partitions, lists their segments, and sends the files that the
/// client requests.
pub(super) fn start(
    node: Arc<Node>,
    requests: Streaming<proto::BackUpRequest>,
) -> mpsc::Receiver<Result<proto::BackUpResponse, Status>> {
    let (parts, received) = mpsc::channel(PARTS_IN_FLIGHT);
    tokio::spawn(async move {
        let remote = RemoteSnapshots::default();
        let outcome = serve(&node, &remote, requests, &parts);
        let outcome = tokio::select! {
            outcome = outcome => outcome,
            () = remote.hold(&node) => Ok(()),
        };
        remote.let_go(&node).await;
        if let Err(status) = outcome {
            // The client may have disconnected.
            let _ = parts.send(Err(status)).await;
        }
    });
    received
}

async fn snapshot_cluster(
    node: &Node,
    remote: &RemoteSnapshots,
    with_views: bool,
) -> Result<Backup, Status> {
    let mut obstacle = String::new();
    let mut holds_deletions = false;
    for _ in 0..TRIES_MAX {
        // Transactions wait for a backup only after one of them has made it start again.
        let held =
            if holds_deletions { Box::pin(node.transactions.hold_deletions()).await } else { None };
        let known = settled_catalog(node).await?;
        let views = if with_views { Some(ViewSpool::take(node, &known).await?) } else { None };
        let before = groups(&known);
        let sealed = join_all(before.iter().map(|group| seal(node, *group, remote))).await;
        let aligned = match sealed.into_iter().collect::<Result<_, Status>>() {
            Ok(sealed) => Ok(Box::pin(cut::align(node, remote, sealed)).await),
            Err(status) => Err(status),
        };
        let mut catalog = catalog(node).await?;
        drop(held);
        let may_divide = known.deletions().may_divide(catalog.deletions());
        // Unless the attempt is repeated, these have no rows, and so can come after the backup.
        catalog.end_deletions(&BTreeSet::new());
        // A failed seal ends the backup, unless the cause may be that its stream was dropped.
        if may_divide {
            holds_deletions = true;
            obstacle = "a transaction that deletes from a stream and writes rows was committing \
                        during the backup; try again"
                .into();
        } else if growths(&known).is_none_or(|before| Some(before) != growths(&catalog)) {
            obstacle = "a stream was gaining partitions during the backup; try again".into();
        } else if groups(&catalog) == before {
            match aligned?.and_then(|partitions| Backup::checked(catalog, partitions, views)) {
                Ok(backup) => return Ok(backup),
                Err(reason) => obstacle = reason,
            }
        } else {
            obstacle = "streams were created or dropped during the backup; try again".into();
        }
        remote.let_go(node).await;
        tokio::time::sleep(RETRY_WAIT).await;
    }
    Err(Status::unavailable(obstacle))
}

/// Returns how far each stream that has grown has settled, or `None` while one is being split.
fn growths(catalog: &Meta) -> Option<Vec<u32>> {
    let definitions = catalog.streams().values().map(|stream| &stream.definition);
    let grown = definitions.filter(|definition| definition.has_grown());
    grown
        .map(|definition| (!definition.is_growing()).then(|| definition.settled_partitions()))
        .collect()
}

/// Returns the catalog, after a short wait for the transactions that delete events and write rows.
async fn settled_catalog(node: &Node) -> Result<Box<Meta>, Status> {
    let cluster = node.peers.cluster();
    let mut changes = cluster.changes();
    let settled = changes.wait_for(|_| !cluster.known().deletions.has_pending_rows());
    // After a timeout, the attempt finds that they are still pending.
    let _ = tokio::time::timeout(RETRY_WAIT, settled).await.is_ok();
    catalog(node).await
}

/// Returns the catalog without the dropped streams, whose events a backup does not hold.
async fn catalog(node: &Node) -> Result<Box<Meta>, Status> {
    let catalog = node.meta.catalog().await.map_err(|error| status::change_status(&error))?;
    Ok(Box::new(catalog.without_dropped_streams()))
}

fn groups(catalog: &Meta) -> BTreeSet<GroupId> {
    catalog.streams().values().flat_map(|stream| stream.groups.iter().copied()).collect()
}

async fn seal(
    node: &Node,
    group: GroupId,
    remote: &RemoteSnapshots,
) -> Result<(GroupId, PartitionSnapshot), Status> {
    let mut tries = 0;
    let (partition, sealed) = loop {
        let Some(partition) = node.streams.partition(group) else {
            return Err(Status::unavailable(format!("{group} is not known here yet; try again")));
        };
        let sealed = partition.seal().await;
        match sealed {
            // The retry goes to the new owner.
            Err(ReadError::Moved { .. }) if tries < MOVED_TRIES_MAX => tries += 1,
            sealed => break (partition, sealed),
        }
        tokio::time::sleep(MOVED_WAIT).await;
    };
    let failed = |reason: String| {
        Status::unavailable(format!("back up stream \"{}\": {reason}", partition.stream_name()))
    };
    if let Some(snapshot) = sealed.map_err(|error| failed(error.to_string()))? {
        remote.add(&snapshot);
        return Ok((group, PartitionSnapshot::Remote(snapshot)));
    }
    let store = node.store.clone();
    let snapshot = tokio::task::spawn_blocking(move || sealed_for_backup(&store, group)).await;
    let snapshot = snapshot.map_err(|error| failed(error.to_string()))?;
    let snapshot = snapshot.map_err(failed)?;
    Ok((group, PartitionSnapshot::Local(Arc::new(snapshot))))
}

async fn serve(
    node: &Node,
    remote: &RemoteSnapshots,
    mut requests: Streaming<proto::BackUpRequest>,
    parts: &Parts,
) -> Result<(), Status> {
    let mut backup = snapshot_cluster(node, remote, false).await?;
    send_offer(node, &backup, parts).await?;
    while let Some(request) = requests.message().await? {
        if request.with_view_state {
            drop(backup);
            remote.let_go(node).await;
            backup = snapshot_cluster(node, remote, true).await?;
            send_offer(node, &backup, parts).await?;
        } else {
            send_file(node, &backup, &request, parts).await?;
        }
    }
    Ok(())
}

async fn send_offer(node: &Node, backup: &Backup, parts: &Parts) -> Result<(), Status> {
    use proto::back_up_response::Part;
    let has_views = view_state::view_partitions(&backup.catalog).next().is_some()
        || !dataflow_state::with_history(&backup.catalog).is_empty();
    let head = proto::BackUpHead {
        cluster_id: node.identity.cluster_id.clone(),
        catalogue: backup.catalog.checkpoint(),
        partitions: u32::try_from(backup.partitions.len()).unwrap_or(u32::MAX),
        offers_view_state: has_views && backup.views.is_none(),
    };
    put(parts, Part::Head(head)).await?;
    for (group, sealed) in &backup.partitions {
        let views = backup.views.as_ref().map(|views| views.offered(*group)).unwrap_or_default();
        put(parts, Part::Partition(offered(*group, sealed, views))).await?;
    }
    Ok(())
}

async fn send_file(
    node: &Node,
    backup: &Backup,
    request: &proto::BackUpRequest,
    parts: &Parts,
) -> Result<(), Status> {
    let (group, segment) = (GroupId(request.group), SegmentId(request.segment));
    if let Some(view) = request.view {
        let Some(views) = &backup.views else {
            return Err(Status::not_found("this backup has no view state"));
        };
        return views.send(group, ViewId(view), parts).await;
    }
    match backup.partitions.get(&group) {
        Some(PartitionSnapshot::Local(snapshot)) => send_local(snapshot, segment, parts).await,
        Some(PartitionSnapshot::Remote(snapshot)) => {
            send_remote(node, snapshot, segment, parts).await
        }
        None => Err(Status::not_found(format!("{group} is not in this backup"))),
    }
}

async fn put(parts: &Parts, part: proto::back_up_response::Part) -> Result<(), Status> {
    let part = proto::BackUpResponse { part: Some(part) };
    parts.send(Ok(part)).await.map_err(|_| Status::cancelled("the client disconnected"))
}

fn offered(
    group: GroupId,
    sealed: &PartitionSnapshot,
    views: Vec<proto::BackUpViewState>,
) -> proto::BackUpPartition {
    let (checkpoint, offer) = sealed.parts();
    let segments = offer.segments.iter().map(|segment| proto::BackUpSegment {
        id: segment.id.0,
        first: segment.first.0,
        end: segment.end.0,
        file_bytes: segment.file_bytes,
        file_crc: segment.file_crc,
        row: segment.row.clone(),
    });
    proto::BackUpPartition {
        group: group.0,
        index: checkpoint.position.index.0,
        term: checkpoint.position.term.0,
        state: checkpoint.state.clone(),
        start: offer.start.0,
        end: offer.sealed_end.0,
        segments: segments.collect(),
        views,
    }
}

async fn send_local(
    snapshot: &Arc<GroupSnapshot>,
    segment: SegmentId,
    parts: &Parts,
) -> Result<(), Status> {
    let (snapshot, parts) = (snapshot.clone(), parts.clone());
    let sent = tokio::task::spawn_blocking(move || {
        let damaged = |error: String| Status::data_loss(error);
        let mut file = snapshot.open(segment).map_err(|error| damaged(error.to_string()))?;
        loop {
            let mut data = vec![0; CHUNK_BYTES];
            let count = file.read(&mut data).map_err(|error| damaged(error.to_string()))?;
            data.truncate(count);
            let part = proto::back_up_response::Part::Data(data.into());
            let is_sent = 0 < count
                && parts.blocking_send(Ok(proto::BackUpResponse { part: Some(part) })).is_ok();
            if !is_sent {
                return Ok(());
            }
        }
    });
    sent.await.map_err(|error| Status::internal(error.to_string()))?
}

async fn send_remote(
    node: &Node,
    snapshot: &RemoteSnapshot,
    segment: SegmentId,
    parts: &Parts,
) -> Result<(), Status> {
    let broken = |error: PeerError| match error {
        PeerError::Refused { reason, .. } => Status::data_loss(reason),
        PeerError::Unknown { .. } | PeerError::Unreachable { .. } => {
            Status::unavailable(error.to_string())
        }
    };
    let chunks = node.peers.read_snapshot(snapshot.node, snapshot.id, segment, 0).await;
    let mut chunks = chunks.map_err(broken)?;
    while let Some((_, data)) = chunks.next().await.map_err(broken)? {
        let data: Bytes = data;
        put(parts, proto::back_up_response::Part::Data(data)).await?;
    }
    Ok(())
}
