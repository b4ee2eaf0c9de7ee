//! Keeps a node unready until the copies that it had at its start have caught up once.
//!
//! Only [`Node::readiness`] depends on this. The node serves clients and peers meanwhile, so nodes
//! that start together do not wait for each other.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::view::View;
use alluvium_dataflow::copies::Dataflows;

use super::Node;
use super::dataflows::{holds, shards_of, wanted};

/// The attempts after which the node stops waiting for a copy. They outlast an election.
const ATTEMPTS_MAX: usize = 3;

/// The pause after an attempt that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The copies for which a node waits.
#[derive(Debug, Default)]
pub struct WarmUp {
    /// Each view with one of its shards. The list is made once, so a ready node stays ready.
    copies: OnceLock<Vec<(Arc<View>, u32)>>,
    /// The number of those that have caught up, or cannot.
    finished: AtomicUsize,
}

/// Starts a task for each awaited copy.
pub fn start(node: &Arc<Node>, dataflows: &Arc<Dataflows>) {
    for (view, shard) in node.warm_up.copies(node) {
        let task = catch_up(Arc::clone(node), Arc::clone(dataflows), Arc::clone(view), *shard);
        let task = node.query_runtime.spawn(task);
        let waiting = Arc::clone(node);
        node.query_runtime.spawn(async move {
            // A task that has panicked is finished too.
            drop(task.await);
            waiting.warm_up.finished.fetch_add(1, Ordering::Relaxed);
        });
    }
}

impl WarmUp {
    /// Returns the number of copies for which the node still waits.
    pub(super) fn remaining(&self, node: &Node) -> usize {
        self.copies(node).len() - self.finished.load(Ordering::Relaxed)
    }

    fn copies(&self, node: &Node) -> &[(Arc<View>, u32)] {
        self.copies.get_or_init(|| {
            let mut copies = Vec::new();
            // The backfill of a new generation may take any time.
            for (view, _) in wanted(node).into_values().filter(|(_, is_built)| *is_built) {
                let shards =
                    shards_of(node, &view).into_iter().filter(|shard| holds(node, &view, *shard));
                copies.extend(shards.map(|shard| (Arc::clone(&view), shard)));
            }
            copies
        })
    }
}

/// Returns once a copy has every acknowledged event, is parked, or has failed too often.
async fn catch_up(node: Arc<Node>, dataflows: Arc<Dataflows>, view: Arc<View>, shard: u32) {
    let engine = node.statements.engine(&Caller::Unrestricted);
    for _ in 0..ATTEMPTS_MAX {
        if engine.catch_up(&view, shard).await.is_ok() {
            return;
        }
        let statuses = dataflows.statuses(view.id);
        let is_parked =
            statuses.iter().any(|(number, status)| *number == shard && status.error.is_some());
        if is_parked || !node.pause(RETRY_DELAY).await {
            return;
        }
    }
}
