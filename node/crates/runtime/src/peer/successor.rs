//! Finds the next owner of a partition whose owner does not respond.
//!
//! A node with a replica hears of an election from Raft. Any other node has to ask, so each other
//! replica holds a request until it becomes the owner.

use std::future::pending;
use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::meta::version::HELD_REQUESTS;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::{PeerResponse, Peers};

/// The pause before a replica is asked again. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// The longest pause, and the same while the replicas hold no requests and must be polled.
const PAUSE_MAX: Duration = Duration::from_secs(2);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(300);

impl Peers {
    /// Completes when a call to `node` is in vain, because another node owns the partition now.
    /// `known` is the owner that this node knew when the caller chose `node`.
    pub(crate) async fn until_succeeded(
        &self,
        group: GroupId,
        node: NodeId,
        known: Option<NodeId>,
    ) {
        let cluster = self.cluster();
        let search = async {
            cluster.until_silent(node).await;
            if cluster.hosts(group) {
                return pending().await;
            }
            Box::pin(self.find_successor(group, node)).await;
        };
        tokio::select! {
            () = cluster.owned_by_another(group, node, known) => {}
            () = search => {}
        }
    }

    /// Waits until another replica than `former` owns a partition, and records it as the owner.
    pub(crate) async fn find_successor(&self, group: GroupId, former: NodeId) {
        let mut waits = FuturesUnordered::new();
        for node in self.cluster().candidates(group) {
            if node != former {
                waits.push(self.until_owner(group, node));
            }
        }
        let Some(owner) = waits.next().await else { return pending().await };
        self.cluster().seems_led_by(group, Some(owner));
    }

    /// Returns a node once it has shown that it owns a partition.
    async fn until_owner(&self, group: GroupId, node: NodeId) -> NodeId {
        let is_held = HELD_REQUESTS <= self.cluster().known().version;
        let mut pause = PAUSE_MIN;
        loop {
            // A deposed owner may still claim the partition, but cannot confirm its offsets.
            let may_own = !is_held || self.await_change(node, group, None).await.is_ok();
            if may_own && let Ok(PeerResponse::Here(_)) = self.frontier(node, group, None).await {
                return node;
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(if is_held { PAUSE_MAX } else { POLL_PAUSE_MAX });
        }
    }
}
