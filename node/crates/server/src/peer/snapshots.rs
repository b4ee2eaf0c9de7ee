//! Serves snapshots to backups and to replicas that have fallen behind the Raft log.
//!
//! An open snapshot pins its files against merges and retention for as long as it is being read. An
//! idle snapshot is released, and its reader has to open another.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::{Arc, Weak};
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{GroupId, SegmentId};
use alluvium_proto::peer::v1 as proto;
use alluvium_runtime::partition::sealed_for_backup;
use alluvium_runtime::peer::convert;
use alluvium_store::{GroupSnapshot, Store, StoreError};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

/// The maximum open snapshots for replicas. Each pins files that may have left the manifest.
const OPEN_MAX: usize = 64;

/// The maximum open snapshots for backups. A backup holds all partitions at once, and this allows
/// several backups of a large cluster.
const BACKUP_OPEN_MAX: usize = 16_384;

/// The idle time after which a snapshot is released.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The idle time after which a replica's snapshot may be evicted for a new one. Its reader has
/// either finished or will open another. A node that receives a thousand replicas opens a thousand
/// snapshots.
const IDLE_MIN: Duration = Duration::from_secs(3);

/// The bytes of file data per message.
const CHUNK_BYTES: usize = 1 << 20;

/// The number of chunks buffered per reader.
const CHUNKS_IN_FLIGHT: usize = 4;

/// The rate limit per reader. It is about the bandwidth of a fast network and leaves capacity for
/// client traffic.
const BYTES_PER_SECOND: u64 = 256 << 20;

/// The registry of snapshots that this node holds open for peers.
#[derive(Debug)]
pub struct Snapshots {
    store: Arc<Store>,
    open: Mutex<OpenSnapshots>,
}

#[derive(Debug)]
struct OpenSnapshots<T = GroupSnapshot> {
    next: u64,
    by_id: BTreeMap<u64, OpenSnapshot<T>>,
}

#[derive(Debug)]
struct OpenSnapshot<T> {
    snapshot: Arc<T>,
    purpose: Purpose,
    used: Stopwatch,
}

/// The kind of reader that a snapshot is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Replica,
    Backup,
}

impl Purpose {
    fn open_max(self) -> usize {
        match self {
            Purpose::Replica => OPEN_MAX,
            Purpose::Backup => BACKUP_OPEN_MAX,
        }
    }
}

impl<T> Default for OpenSnapshots<T> {
    fn default() -> OpenSnapshots<T> {
        OpenSnapshots { next: 0, by_id: BTreeMap::new() }
    }
}

impl<T> OpenSnapshots<T> {
    /// Registers a snapshot and returns its id, or `None` if the limit is reached and none can be
    /// evicted.
    fn keep(&mut self, snapshot: Arc<T>, purpose: Purpose, idle_min: Duration) -> Option<u64> {
        let alike = self.by_id.iter().filter(|(_, open)| open.purpose == purpose);
        if purpose.open_max() <= alike.clone().count() {
            // A backup reads its snapshots in sequence and needs them all, so they are never
            // evicted.
            let may_go = alike.filter(|_| purpose == Purpose::Replica);
            let longest = may_go.map(|(id, open)| (open.used.elapsed(), *id)).max();
            let (_, longest) = longest.filter(|(idle, _)| idle_min <= *idle)?;
            self.by_id.remove(&longest);
        }
        self.next += 1;
        let used = Stopwatch::start();
        self.by_id.insert(self.next, OpenSnapshot { snapshot, purpose, used });
        Some(self.next)
    }

    /// Releases a snapshot that has been idle for `idle_max`. Returns its remaining time if it
    /// stays open.
    fn expire(&mut self, id: u64, idle_max: Duration) -> Option<Duration> {
        let left = idle_max.checked_sub(self.by_id.get(&id)?.used.elapsed());
        let left = left.filter(|left| !left.is_zero());
        if left.is_none() {
            self.by_id.remove(&id);
        }
        left
    }
}

/// A stream of file chunks, which may end with an error.
pub(super) type Chunks = mpsc::Receiver<Result<proto::SnapshotChunk, Status>>;

impl Snapshots {
    /// Creates an empty registry over `store`.
    pub fn new(store: Arc<Store>) -> Snapshots {
        Snapshots { store, open: Mutex::default() }
    }

    /// Opens a snapshot of a group.
    pub(super) async fn open(
        self: &Arc<Snapshots>,
        group: GroupId,
        purpose: Purpose,
    ) -> Result<proto::Snapshot, String> {
        let store = self.store.clone();
        let opened = tokio::task::spawn_blocking(move || match purpose {
            Purpose::Replica => store.snapshot(group).map_err(|error| error.to_string()),
            Purpose::Backup => sealed_for_backup(&store, group),
        });
        let snapshot = opened.await.map_err(|error| error.to_string())??;
        self.hold(snapshot, purpose)
    }

    /// Holds a snapshot open for a peer, and describes it.
    pub(super) fn hold(
        self: &Arc<Snapshots>,
        snapshot: GroupSnapshot,
        purpose: Purpose,
    ) -> Result<proto::Snapshot, String> {
        let snapshot = Arc::new(snapshot);
        if snapshot.offer.segments.is_empty() {
            // There are no files to pin. This is the case for the catalog, which a node needs in
            // order to start, so the limit must not apply.
            return Ok(convert::snapshot(0, &snapshot));
        }
        let id = self.open.lock().keep(snapshot.clone(), purpose, IDLE_MIN);
        let full = || format!("{} snapshots are open already; try again later", purpose.open_max());
        let id = id.ok_or_else(full)?;
        tokio::spawn(expire_when_idle(Arc::downgrade(self), id));
        Ok(convert::snapshot(id, &snapshot))
    }

    /// Resets the idle timers of snapshots, or releases them if `let_go` is set.
    pub(super) fn keep(&self, ids: &[u64], let_go: bool) {
        let mut open = self.open.lock();
        for id in ids {
            if let_go {
                open.by_id.remove(id);
            } else if let Some(open) = open.by_id.get_mut(id) {
                open.used = Stopwatch::start();
            }
        }
    }

    fn used(&self, id: u64) -> Option<Arc<GroupSnapshot>> {
        let mut open = self.open.lock();
        let open = open.by_id.get_mut(&id)?;
        open.used = Stopwatch::start();
        Some(open.snapshot.clone())
    }

    /// Streams a segment file of a snapshot, starting at `offset`.
    pub(super) fn read(
        self: &Arc<Snapshots>,
        id: u64,
        segment: SegmentId,
        offset: u64,
    ) -> Result<Chunks, Status> {
        let Some(snapshot) = self.used(id) else {
            return Err(Status::not_found(format!("snapshot {id} is not open; open another")));
        };
        let (chunks, received) = mpsc::channel(CHUNKS_IN_FLIGHT);
        let snapshots = self.clone();
        tokio::task::spawn_blocking(move || {
            let give = |chunk| {
                snapshots.used(id);
                chunks.blocking_send(Ok(chunk)).is_ok()
            };
            let file = snapshot.open(segment).map_err(io::Error::other);
            if let Err(error) = file.and_then(|file| send(file, offset, BYTES_PER_SECOND, give)) {
                // The reader may have disconnected.
                let _ = chunks.blocking_send(Err(read_failure(&error)));
            }
        });
        Ok(received)
    }
}

/// Converts a failed read. The loss of a tiered file is a refusal, since a retry cannot succeed.
fn read_failure(error: &io::Error) -> Status {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<StoreError>());
    if matches!(cause, Some(StoreError::TierLost { .. })) {
        return Status::failed_precondition(error.to_string());
    }
    Status::data_loss(error.to_string())
}

/// Releases a snapshot when it expires, even if no other snapshot is opened. Its files hold disk
/// space that merges and retention would have freed.
async fn expire_when_idle(snapshots: Weak<Snapshots>, id: u64) {
    let look = || snapshots.upgrade()?.open.lock().expire(id, IDLE_MAX);
    while let Some(left) = look() {
        tokio::time::sleep(left).await;
    }
}

/// Sends a file from offset `first` at a limited rate, until it ends or `give` returns false.
fn send(
    mut file: impl Read + Seek,
    first: u64,
    bytes_per_second: u64,
    mut give: impl FnMut(proto::SnapshotChunk) -> bool,
) -> io::Result<()> {
    file.seek(SeekFrom::Start(first))?;
    let (watch, mut offset) = (Stopwatch::start(), first);
    loop {
        let mut data = vec![0; CHUNK_BYTES];
        let count = file.read(&mut data)?;
        data.truncate(count);
        let crc = crc32fast::hash(&data);
        if count == 0 || !give(proto::SnapshotChunk { offset, data: data.into(), crc }) {
            return Ok(());
        }
        offset += count as u64;
        let due = Duration::from_millis((offset - first).saturating_mul(1_000) / bytes_per_second);
        std::thread::sleep(due.saturating_sub(watch.elapsed()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLICA: Purpose = Purpose::Replica;

    #[test]
    fn file_reads_resume_at_an_offset_and_are_rate_limited() {
        let file: Vec<u8> = (0..3 * CHUNK_BYTES + 5).map(|place| (place % 251) as u8).collect();
        let (mut taken, watch) = (Vec::new(), Stopwatch::start());
        for chunks_max in [1, usize::MAX] {
            let (first, mut chunks) = (taken.len() as u64, 0);
            let give = |chunk: proto::SnapshotChunk| {
                assert_eq!(chunk.offset, taken.len() as u64);
                assert_eq!(chunk.crc, crc32fast::hash(&chunk.data));
                taken.extend_from_slice(&chunk.data);
                chunks += 1;
                chunks < chunks_max
            };
            send(io::Cursor::new(&file), first, 10 * CHUNK_BYTES as u64, give).unwrap();
            assert_eq!(chunks, chunks_max.min(3));
        }
        assert!(taken == file, "the received bytes differ");
        assert!(Duration::from_millis(200) <= watch.elapsed(), "two chunks at ten a second");
    }

    #[test]
    fn only_idle_snapshots_are_evicted() {
        let mut open = OpenSnapshots::<()>::default();
        let now = Duration::ZERO;
        for number in 1..=OPEN_MAX as u64 {
            assert_eq!(open.keep(Arc::default(), REPLICA, IDLE_MIN), Some(number));
        }
        assert_eq!(open.keep(Arc::default(), REPLICA, IDLE_MIN), None, "all are being read");
        open.by_id.get_mut(&1).unwrap().used = Stopwatch::start();
        assert_eq!(open.keep(Arc::default(), REPLICA, now), Some(OPEN_MAX as u64 + 1));
        assert!(open.by_id.contains_key(&1), "it was read last");
        assert_eq!(open.by_id.len(), OPEN_MAX);
        assert!(open.keep(Arc::default(), Purpose::Backup, IDLE_MIN).is_some(), "of another kind");
    }

    #[test]
    fn an_idle_snapshot_expires() {
        let mut open = OpenSnapshots::<()>::default();
        let id = open.keep(Arc::default(), REPLICA, IDLE_MIN).unwrap();
        let left = open.expire(id, IDLE_MAX).expect("it was opened a moment ago");
        assert!(left <= IDLE_MAX && open.by_id.len() == 1);
        assert_eq!(open.expire(id, Duration::ZERO), None);
        assert!(open.by_id.is_empty());
        assert_eq!(open.expire(id, IDLE_MAX), None, "it was let go before");
    }
}
