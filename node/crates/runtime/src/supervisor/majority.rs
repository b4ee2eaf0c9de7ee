//! Waits until most replicas of a partition have the state that a generation has inherited.
//!
//! A generation that is reported as built ends its predecessor, or may get an heir of its own. Its
//! state cannot be built from the log, so by then it must survive what the log survives.

use std::time::Duration;

use alluvium_core::ids::{GroupId, NodeId, Offset, ViewId};
use alluvium_views::fold::Keys;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::peer::Peers;
use crate::peer::view_read::{ViewReadRequest, ViewSelection};

/// The pause before a replica is asked again.
const ASK_INTERVAL: Duration = Duration::from_millis(50);

/// The time after which a wait ends, so that the next one sees a change of the voters.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Returns true once a majority of the group's voters has the state of `view`, or false after some
/// time. This node must have it.
pub(super) async fn has_state(peers: &Peers, group: GroupId, view: ViewId) -> bool {
    let known = peers.cluster().known();
    let Some(placement) = known.placements.get(&group) else { return false };
    let answers = FuturesUnordered::new();
    for node in &placement.replicas {
        answers.push(await_state(peers, *node, group, view));
    }
    let majority = answers.take(placement.replicas.len() / 2 + 1).count();
    tokio::time::timeout(WAIT_MAX, majority).await.is_ok()
}

/// Waits until a node has the state. A replica serves no read before it has stored it durably.
async fn await_state(peers: &Peers, node: NodeId, group: GroupId, view: ViewId) {
    if node == peers.cluster().me() {
        return;
    }
    let ask = ViewSelection::Groups(Keys::These(Vec::new()));
    let request = ViewReadRequest { group, view, at_least: Offset::ZERO, ask };
    while peers.read_view(node, &request).await.is_err() {
        tokio::time::sleep(ASK_INTERVAL).await;
    }
}
