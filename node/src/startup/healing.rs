//! The parts of a node's self-repair that concern the whole node: restarting to replace a corrupt
//! database, and retiring the ids that the node had before.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::ids::NodeId;
use alluvium_core::meta::{Member, MemberState, MetaCommand};
use alluvium_runtime::cluster::risk::Reason;
use alluvium_service::node::Node;
use alluvium_store::{Database, Replacement};

use super::node_name;

/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Completes when a database is corrupt and the node can restart to repair it without taking a
/// group's quorum with it.
pub(super) async fn restart_due(node: Arc<Node>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(corruption) = node.store.corruption() else { continue };
        // Salvaging the state keeps every replica, whereas replacing the log gives them all up.
        let is_harmless = |reason: &Reason| {
            corruption.database == Database::State && *reason == Reason::OnlyReplica
        };
        if node.restart_risk().await.iter().all(|risk| is_harmless(&risk.reason)) {
            return;
        }
    }
}

/// Keeps the addresses of the other members on disk, for a start without a usable catalog.
pub(super) async fn save_peers(node: Arc<Node>) {
    let mut saved = Replacement(node.store.dir()).peers();
    loop {
        let (cluster, store) = (&node.cluster, node.store.clone());
        let peers: Vec<String> =
            cluster.others().into_iter().filter_map(|other| cluster.peer_addr(other)).collect();
        if saved.as_ref() != Some(&peers) {
            let save = move || Replacement(store.dir()).save_peers(&peers).map(|()| peers);
            // A failure, usually a full disk, is retried.
            saved = tokio::task::spawn_blocking(save).await.ok().and_then(Result::ok);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Decommissions the ids whose data this node has set aside, and deletes that data once the cluster
/// has removed them.
pub(super) async fn retire_former_ids(node: Arc<Node>) {
    let former = Replacement(node.store.dir()).former().into_iter();
    for former in former.filter(|it| it.cluster_id == node.identity.cluster).map(|it| it.node_id) {
        loop {
            match node.cluster.known().members.get(&former).map(|member| member.state) {
                Some(MemberState::Removed) => break,
                Some(MemberState::Active | MemberState::Draining) => retire(&node, former).await,
                Some(MemberState::Leaving) | None => {}
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        let store = node.store.clone();
        match tokio::task::spawn_blocking(move || Replacement(store.dir()).discard(former)).await {
            Ok(Ok(())) => tracing::info!(%former, "every replica of the former id is replaced"),
            failed => tracing::warn!(?failed, %former, "cannot delete the damaged data"),
        }
    }
}

/// Decommissions the members that this node was before it lost its data directory. Ends when there
/// is none.
pub(super) async fn retire_lost_ids(node: Arc<Node>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let known = node.cluster.known();
        let Some(me) = known.members.get(&node.cluster.me()) else { continue };
        let former: Vec<&Member> = known.members.values().filter(|it| is_former(it, me)).collect();
        if former.is_empty() {
            return;
        }
        // A member that still sends heartbeats is another process, whatever it calls itself.
        for former in former.into_iter().filter(|it| !it.alive) {
            tracing::warn!(former = %former.node, "replacing the dead member that had this name");
            retire(&node, former.node).await;
        }
    }
}

/// Returns true if `member` had the name and address of `me` before it, and is not yet leaving.
fn is_former(member: &Member, me: &Member) -> bool {
    matches!(member.state, MemberState::Active | MemberState::Draining)
        && member.node < me.node
        && node_name::are_equivalent(&member.name, &me.name)
        && member.addresses.peer == me.addresses.peer
}

async fn retire(node: &Node, former: NodeId) {
    let leave =
        MetaCommand::SetMemberState { node: former, state: MemberState::Leaving, at: clock::now() };
    if let Err(error) = node.meta.change(leave).await {
        tracing::debug!(%error, %former, "cannot decommission the former id yet");
    }
}
