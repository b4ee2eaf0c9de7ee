//! Announces the node's addresses to the cluster at each start, and sends periodic heartbeats.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::ids::GroupId;
use alluvium_core::meta::{MetaCommand, MetaOutcome, NodeReport};
use alluvium_runtime::cluster::Cluster;
use alluvium_runtime::error::ChangeError;
use alluvium_runtime::meta::MetaHandle;
use alluvium_runtime::peer::{PeerError, Peers};
use alluvium_server::state::ServerState;
use alluvium_store::Store;

use super::cluster_version;

/// The interval between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The number of heartbeat intervals without a meta leader after which the node checks that it is
/// still a member. It spans several elections.
const LEADERLESS_BEATS: u32 = 10;

/// Sends this node's announcements and heartbeats.
#[derive(Clone, Debug)]
pub(super) struct Presence {
    pub cluster: Arc<Cluster>,
    pub peers: Arc<Peers>,
    pub meta: Arc<MetaHandle>,
    pub store: Arc<Store>,
    pub state: Arc<ServerState>,
    pub name: String,
    pub locality: Vec<(String, String)>,
    pub token: u128,
    /// The oldest and newest cluster versions to announce.
    pub versions: (u32, u32),
    /// True if a removed node joins as a new node on its next start.
    pub rejoin: bool,
}

impl Presence {
    /// Announces the node's addresses until the catalog has recorded them. Stops the node if its id
    /// is unknown, was removed or belongs to another node.
    pub async fn announce(self) {
        loop {
            let command = MetaCommand::Announce {
                node: self.cluster.me(),
                token: self.token,
                name: self.name.clone(),
                addresses: self.state.advertised().clone(),
                locality: self.locality.clone(),
                versions: self.versions,
                at: clock::now(),
            };
            match self.meta.change(command).await {
                Ok(MetaOutcome::MemberRemoved { .. }) | Err(ChangeError::Removed) => {
                    let (node, how) = (self.cluster.me(), self.join_again());
                    let reason = format!("node {node} was removed from the cluster; {how}");
                    return self.state.expel(reason);
                }
                Ok(MetaOutcome::MemberRefused { node, reason }) => {
                    let reason = cluster_version::with_remedy(reason, self.versions);
                    return self.state.expel(format!("the cluster refuses node {node}: {reason}"));
                }
                Ok(MetaOutcome::MemberUnknown { node }) => {
                    let reason = format!(
                        "node {node} is unknown to this cluster, so the data directory belongs to \
                         another one; correct the seeds, or use an empty data directory"
                    );
                    return self.state.expel(reason);
                }
                Ok(_) => return,
                Err(ChangeError::Refused { reason }) => return self.state.expel(reason),
                // There is no leader, or the outcome is unknown. Retry.
                Err(_) => tokio::time::sleep(HEARTBEAT_INTERVAL).await,
            }
        }
    }

    /// Marks the data directory as decommissioned if `rejoin` is set. Returns instructions for
    /// joining the cluster again.
    fn join_again(&self) -> &'static str {
        let empty = "start with an empty data directory to join again";
        if !self.rejoin {
            return empty;
        }
        match self.store.mark_decommissioned() {
            Ok(()) => "it will join as a new node on its next start",
            Err(error) => {
                tracing::error!(%error, "cannot mark the data directory as decommissioned");
                empty
            }
        }
    }

    /// Sends heartbeats to the leader of the meta group for as long as the node runs.
    pub async fn beat(self) {
        let mut alone = 0_u32;
        let mut beat = tokio::time::interval(HEARTBEAT_INTERVAL);
        beat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            beat.tick().await;
            let Some(leader) = self.cluster.owner(GroupId::META) else {
                // A removed node no longer hears from any leader.
                alone += 1;
                if alone.is_multiple_of(LEADERLESS_BEATS) {
                    self.clone().announce().await;
                }
                continue;
            };
            alone = 0;
            let report = self.report();
            if leader == self.cluster.me() {
                self.meta.heard_of(leader, report);
            } else {
                match self.peers.heartbeat(leader, report).await {
                    // This node may have been removed. An announcement will confirm that.
                    Err(PeerError::Refused { .. }) => self.clone().announce().await,
                    // The next heartbeat follows in a second.
                    Ok(_) | Err(PeerError::Unreachable { .. } | PeerError::Unknown { .. }) => {}
                }
            }
        }
    }

    fn report(&self) -> NodeReport {
        let (free, total) = self.store.disk_space();
        NodeReport {
            disk_used_bytes: total.saturating_sub(free),
            disk_total_bytes: total,
            groups_led: self.cluster.led_here(),
            refuses_events: !self.store.has_space(),
        }
    }
}
