//! Reaches other nodes for a query. A scan of a partition orders its replicas by preference, sends
//! the fragment to the first and fails over to the rest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::trace;
use alluvium_core::ids::{NodeId, Offset};
use alluvium_core::meta::Locality;
use alluvium_dataflow::silence::unless_silent;
use alluvium_query::SqlError;
use alluvium_query::host::{FragmentOutput, RemotePartition, Workers};
use alluvium_runtime::partition::PartitionHandle;
use alluvium_runtime::peer::Peers;
use async_trait::async_trait;
use bytes::Bytes;
use tracing::Span;

use super::fragment::{FragmentError, execute_fragment};

/// The number of passes over a partition's replicas. A second pass may find a new owner.
const ROUNDS: u32 = 2;

/// The maximum wait between passes, about the time of an election. A cluster change ends it early.
const ROUND_WAIT: Duration = Duration::from_secs(2);

/// The replicas of one partition on other nodes.
#[derive(Debug)]
pub(crate) struct RemoteReplicas {
    handle: Arc<PartitionHandle>,
    /// The statement's span. Fragments are sent from threads that have no tracing context.
    statement: Span,
}

impl RemoteReplicas {
    /// Creates the replica set within the span of the current statement.
    pub fn new(handle: Arc<PartitionHandle>) -> RemoteReplicas {
        RemoteReplicas { handle, statement: trace::current() }
    }
}

/// The peers of this node, as the workers of one statement.
#[derive(Debug)]
pub(crate) struct PeerWorkers {
    peers: Arc<Peers>,
    statement: Span,
}

impl PeerWorkers {
    /// Creates the workers within the span of the current statement.
    pub fn new(peers: Arc<Peers>) -> PeerWorkers {
        PeerWorkers { peers, statement: trace::current() }
    }
}

#[async_trait]
impl Workers for PeerWorkers {
    fn me(&self) -> NodeId {
        self.peers.cluster().me()
    }

    async fn call(&self, node: NodeId, request: Bytes) -> Result<FragmentOutput, SqlError> {
        let span = trace::task(&self.statement, node);
        Ok(super::fragment::ask_worker(&self.peers, node, request, span).await?)
    }
}

/// Returns the other nodes that replicate a partition, in order of preference for reads: those in
/// this node's zone, then the owner, then the rest.
pub(crate) fn holders(handle: &PartitionHandle) -> Vec<NodeId> {
    let cluster = handle.peers.cluster();
    let owner = handle.owner().filter(|owner| *owner != cluster.me());
    let others = cluster.candidates(handle.group).into_iter();
    let mut nodes = Vec::from_iter(owner);
    nodes.extend(others.filter(|node| Some(*node) != owner));
    let (known, alive) = (cluster.known(), cluster.alive());
    if let Some(me) = known.members.get(&cluster.me())
        && let Some(placement) = known.placements.get(&handle.group)
    {
        let live = placement.replicas.iter().filter(|node| alive.contains(node));
        let live = live.filter_map(|node| Some((*node, &known.members.get(node)?.locality)));
        near_first(&mut nodes, &me.locality, &live.collect());
    }
    nodes
}

/// Moves live replicas with this node's locality to the front, because cross-zone traffic costs
/// time and money. The sort is stable. Nodes without a locality are never considered near.
fn near_first(nodes: &mut [NodeId], here: &Locality, live: &BTreeMap<NodeId, &Locality>) {
    nodes.sort_by_key(|node| here.is_empty() || live.get(node) != Some(&here));
}

#[async_trait]
impl RemotePartition for RemoteReplicas {
    fn location(&self) -> String {
        holders(&self.handle).first().map_or_else(|| "no node".into(), NodeId::to_string)
    }

    async fn execute_fragment(
        &self,
        errand: Bytes,
        start: Offset,
        end: Offset,
    ) -> Result<FragmentOutput, SqlError> {
        let PartitionHandle { peers, group, number, .. } = self.handle.as_ref();
        let mut changes = peers.cluster().changes();
        let reason = format!("no known node has a replica of partition {number}; try again");
        let mut failed = SqlError::unavailable(reason);
        for round in 1..=ROUNDS {
            changes.mark_unchanged();
            let silent = peers.cluster().silent_peers();
            let mut nodes = holders(&self.handle);
            nodes.sort_by_cached_key(|node| silent.borrow().contains(node));
            for node in nodes {
                let span = trace::fragment(&self.statement, node, *number);
                let rows =
                    execute_fragment(peers, node, *group, (start, end), errand.clone(), span);
                match unless_silent(silent.clone(), node, rows).await {
                    Ok(Ok(rows)) => return Ok(rows),
                    Ok(Err(FragmentError::Query(error))) => return Err(error),
                    Err(error) => failed = error,
                    Ok(Err(error @ (FragmentError::Node(_) | FragmentError::Busy { .. }))) => {
                        tracing::debug!(
                            %error, %node, partition = %number,
                            "remote plan fragment failed"
                        );
                        failed = error.into();
                    }
                }
            }
            if round < ROUNDS {
                // The next pass follows whether the cluster changed or the wait timed out.
                let _ = tokio::time::timeout(ROUND_WAIT, changes.changed()).await;
            }
        }
        Err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locality(text: &str) -> Locality {
        let tiers = text.split(',').filter_map(|tier| tier.split_once('='));
        tiers.map(|(key, value)| (key.into(), value.into())).collect()
    }

    /// Node 1 is the owner. `None` stands for a node that is dead or has no replica yet.
    #[test]
    fn a_live_replica_in_the_same_zone_is_asked_before_an_owner_farther_away() {
        let (a, b, far) = ("region=e,zone=a", "region=e,zone=b", "region=w,zone=a");
        for (here, there, expected) in [
            (a, [Some(b), Some(b), Some(a)], [3, 1, 2]),
            (a, [Some(a), Some(b), Some(a)], [1, 3, 2]),
            (a, [Some(b), None, Some(a)], [3, 1, 2]),
            (a, [Some(b), Some(far), Some("region=e")], [1, 2, 3]),
            ("", [Some(b), Some(""), Some("")], [1, 2, 3]),
        ] {
            let mut nodes = [1, 2, 3].map(NodeId);
            let localities = there.map(|text| text.map(locality));
            let live = nodes.iter().zip(&localities);
            let live = live.filter_map(|(node, at)| Some((*node, at.as_ref()?))).collect();
            near_first(&mut nodes, &locality(here), &live);
            assert_eq!(nodes, expected.map(NodeId), "{here}: {there:?}");
        }
    }
}
