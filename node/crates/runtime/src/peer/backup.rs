//! Opens snapshots of remote partitions for a backup. They include every event acknowledged so far.

use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::replica::Checkpoint;
use alluvium_core::time::Time;
use alluvium_proto::peer::v1 as proto;
use alluvium_store::SnapshotOffer;

use super::{PeerError, PeerResponse, Peers, Route, convert, with_deadline, with_deadline_of};

/// The time an owner may take to seal its tail. Hundreds of tails may queue for one thread.
const SEAL_MAX: Duration = Duration::from_secs(120);

/// A snapshot that another node holds open.
#[derive(Clone, Debug)]
pub struct RemoteSnapshot {
    /// The node that holds it.
    pub node: NodeId,
    /// The snapshot's id on that node.
    pub id: u64,
    /// The state of the partition.
    pub checkpoint: Checkpoint,
    /// Its segments.
    pub offer: SnapshotOffer,
}

/// The action to take on open snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Extend their lease.
    Open,
    /// Release them.
    LetGo,
}

impl Peers {
    /// Has a partition's owner seal all acknowledged events and open a snapshot.
    pub async fn whole_snapshot(
        &self,
        owner: NodeId,
        group: GroupId,
    ) -> Result<PeerResponse<RemoteSnapshot>, PeerError> {
        use proto::open_snapshot_response::Answer;
        let mut client = self.client(owner, Route::Calls)?.max_decoding_message_size(usize::MAX);
        let to = Some(self.addressed(owner));
        let request = proto::OpenSnapshotRequest { to, group: group.0, whole: true };
        let answer = with_deadline_of(SEAL_MAX, owner, client.open_snapshot(request)).await?;
        match &answer.answer {
            Some(Answer::NotOwner(ask)) => {
                return Ok(PeerResponse::Remote(convert::node_id(ask.node_id)));
            }
            Some(Answer::Snapshot(snapshot)) if !snapshot.whole => {
                let reason = "its version does not support backups; upgrade it first".into();
                return Ok(PeerResponse::NotServed(reason));
            }
            Some(Answer::Snapshot(_) | Answer::Refused(_)) | None => {}
        }
        let (id, checkpoint, offer) = convert::opened_snapshot(owner, answer)?;
        Ok(PeerResponse::Here(RemoteSnapshot { node: owner, id, checkpoint, offer }))
    }

    /// Has a partition's owner begin a journal. Returns the earliest time to which it can rewind.
    pub async fn begin_backup_cut(
        &self,
        owner: NodeId,
        group: GroupId,
        attempt: u64,
    ) -> Result<Time, PeerError> {
        let mut client = self.client(owner, Route::Calls)?;
        let to = Some(self.addressed(owner));
        let request = proto::BeginBackupCutRequest { to, group: group.0, attempt };
        let answer = with_deadline(owner, client.begin_backup_cut(request)).await?;
        Ok(Time(answer.earliest))
    }

    /// Has that owner open a snapshot with exactly the shared transactions up to `time`.
    pub async fn finish_backup_cut(
        &self,
        owner: NodeId,
        group: GroupId,
        attempt: u64,
        time: Time,
    ) -> Result<RemoteSnapshot, PeerError> {
        let mut client = self.client(owner, Route::Calls)?;
        let to = Some(self.addressed(owner));
        let request = proto::FinishBackupCutRequest { to, group: group.0, attempt, time: time.0 };
        let answer = with_deadline_of(SEAL_MAX, owner, client.finish_backup_cut(request)).await?;
        let (id, checkpoint, offer) = convert::opened_snapshot(owner, answer)?;
        Ok(RemoteSnapshot { node: owner, id, checkpoint, offer })
    }

    /// Extends or releases snapshots that a node holds open.
    pub async fn keep_snapshots(
        &self,
        node: NodeId,
        snapshots: Vec<u64>,
        keep: Keep,
    ) -> Result<(), PeerError> {
        let mut client = self.client(node, Route::Calls)?;
        let (to, let_go) = (Some(self.addressed(node)), keep == Keep::LetGo);
        let request = proto::KeepSnapshotsRequest { to, snapshots, let_go };
        with_deadline(node, client.keep_snapshots(request)).await.map(drop)
    }
}
