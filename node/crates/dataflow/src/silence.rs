//! Lets requests avoid the nodes whose links have fallen silent.
//!
//! A frozen node counts as alive for several seconds, and so do the connections to it. Its link
//! shows the failure within an election timeout. Nothing but speed depends on this.

use std::collections::BTreeSet;

use alluvium_core::ids::NodeId;
use alluvium_sql::error::SqlError;
use tokio::sync::watch;

/// Follows the nodes from which this one has lately heard nothing.
pub type SilentPeers = watch::Receiver<BTreeSet<NodeId>>;

/// Completes when a node falls silent that is not silent at the time of the call.
pub fn any_falls_silent(mut silent: SilentPeers) -> impl Future<Output = ()> {
    let mut known = silent.borrow_and_update().clone();
    async move {
        while silent.changed().await.is_ok() {
            let now = silent.borrow_and_update().clone();
            if !now.is_subset(&known) {
                return;
            }
            known = now;
        }
        std::future::pending().await
    }
}

/// Awaits a node's response, and fails if the node falls silent meanwhile. One that is silent
/// already is the caller's last resort, and gets all the time that its connection allows.
///
/// # Errors
/// Is unavailable in that case.
pub async fn unless_silent<T>(
    mut silent: SilentPeers,
    node: NodeId,
    response: impl Future<Output = T>,
) -> Result<T, SqlError> {
    let was_heard = !silent.borrow().contains(&node);
    let falls_silent = async { silent.wait_for(|nodes| nodes.contains(&node)).await.is_ok() };
    tokio::select! {
        biased;
        response = response => Ok(response),
        true = falls_silent, if was_heard => {
            Err(SqlError::unavailable(format!("{node} does not answer; try again")))
        }
    }
}
