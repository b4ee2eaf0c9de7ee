//! Extends the snapshots of a backup to a cut that divides no transaction.
//!
//! Partitions seal at different moments. [`alluvium_core::partition::journal`] describes how their
//! owners then agree on a cut.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_base::clock;
use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::partition::Partition;
use alluvium_core::replica::Machine;
use alluvium_core::time::Time;
use alluvium_runtime::partition::PartitionHandle;
use alluvium_service::node::Node;
use futures::future::join_all;

use super::{PartitionSnapshot, RemoteSnapshots};

type Snapshots = BTreeMap<GroupId, PartitionSnapshot>;

/// Returns snapshots in which every transaction is whole or absent, or why the attempt must be
/// repeated.
pub(super) async fn align(
    node: &Node,
    remote: &RemoteSnapshots,
    sealed: Snapshots,
) -> Result<Snapshots, String> {
    // This also covers every cluster that has a node too old for a cut.
    if !has_shared_transactions(&sealed)? {
        return Ok(sealed);
    }
    remote.let_go(node).await;
    let attempt = clock::random_id();
    let mut owners = Vec::with_capacity(sealed.len());
    for (group, snapshot) in sealed {
        let unknown = || format!("{group} was dropped during the backup; try again");
        let partition = node.streams.partition(group).ok_or_else(unknown)?;
        let peer = match snapshot {
            PartitionSnapshot::Local(_) => None,
            PartitionSnapshot::Remote(snapshot) => Some(snapshot.node),
        };
        owners.push(Owner { partition, peer, attempt });
    }

    let mut time = Time::default();
    for earliest in join_all(owners.iter().map(Owner::begin)).await {
        time = time.max(earliest?);
    }
    join_all(owners.iter().map(|owner| owner.finish(time, remote))).await.into_iter().collect()
}

fn has_shared_transactions(sealed: &Snapshots) -> Result<bool, String> {
    for snapshot in sealed.values() {
        let (checkpoint, _) = snapshot.parts();
        let state = Partition::restore(&checkpoint.state).map_err(|error| error.to_string())?;
        if state.transactions().last_shared().is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The node that has sealed a partition.
struct Owner {
    partition: Arc<PartitionHandle>,
    /// `None` if it is this node.
    peer: Option<NodeId>,
    attempt: u64,
}

impl Owner {
    async fn begin(&self) -> Result<Time, String> {
        let partition = &self.partition;
        let Some(peer) = self.peer else {
            let earliest = partition.begin_backup_cut(self.attempt).await;
            return earliest.map_err(|error| self.failure(&error));
        };
        let earliest = partition.peers.begin_backup_cut(peer, partition.group, self.attempt).await;
        earliest.map_err(|error| self.failure(&error))
    }

    async fn finish(
        &self,
        time: Time,
        remote: &RemoteSnapshots,
    ) -> Result<(GroupId, PartitionSnapshot), String> {
        let group = self.partition.group;
        let Some(peer) = self.peer else {
            let snapshot = self.partition.finish_backup_cut(self.attempt, time).await;
            let snapshot = snapshot.map_err(|error| self.failure(&error))?;
            return Ok((group, PartitionSnapshot::Local(Arc::new(snapshot))));
        };
        let snapshot =
            self.partition.peers.finish_backup_cut(peer, group, self.attempt, time).await;
        let snapshot = snapshot.map_err(|error| self.failure(&error))?;
        remote.add(&snapshot);
        Ok((group, PartitionSnapshot::Remote(Box::new(snapshot))))
    }

    fn failure(&self, error: &dyn std::error::Error) -> String {
        format!("back up stream \"{}\": {error}", self.partition.stream_name())
    }
}
