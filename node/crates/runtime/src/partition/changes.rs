//! Lets a node without a replica sleep until a partition changes.
//!
//! The owner holds a request until it has other offsets or loses the partition. A frozen or deposed
//! owner may never respond, so the node also waits for a successor.
//!
//! A response is only a hint to ask for the offsets. It needs no confirmation of the leadership,
//! which would wake a hibernating group.

use std::ops::Range;

use alluvium_core::ids::Offset;
use alluvium_core::meta::version::HELD_REQUESTS;

use super::handle::{PartitionHandle, Serving};
use super::owner_request::SUCCESSOR_DELAY;
use crate::peer::changes::HOLD_MAX;

impl PartitionHandle {
    /// Completes when a remote partition may hold other offsets than the `known` ones. That is at
    /// once if its owner cannot hold a request, so the caller must pace itself.
    pub async fn remote_change(&self, known: Range<Offset>) {
        let cluster = self.peers.cluster();
        let mut changes = cluster.changes();
        let Some(owner) = self.owner() else { return };
        if owner == cluster.me() || cluster.known().version < HELD_REQUESTS {
            return;
        }

        let replicas = cluster.candidates(self.group);
        let moved = async {
            while self.owner() == Some(owner) && cluster.candidates(self.group) == replicas {
                if changes.changed().await.is_err() {
                    break;
                }
            }
        };
        let successors = async {
            // A short gap between two events costs the other replicas nothing.
            tokio::time::sleep(SUCCESSOR_DELAY).await;
            self.peers.find_successor(self.group, owner).await;
        };
        tokio::select! {
            // After a failure, the caller's next request looks for the owner.
            _ = self.peers.await_change(owner, self.group, Some(known)) => {}
            () = moved => {}
            () = successors => {}
        }
    }

    /// Waits until the offsets that this node owns, if any, differ from `known`. Returns false if
    /// the request has been held long enough, and `None` if no replica runs here.
    ///
    /// Retention wakes nobody, so a new start alone may be found only by the next request.
    pub async fn change_here(&self, known: Option<Range<Offset>>) -> Option<bool> {
        let Serving::Running { log, advanced, .. } = &self.serving else { return None };
        let cluster = self.peers.cluster();
        let mut advanced = advanced.subscribe();
        let mut changes = cluster.changes();
        let mut timeout = std::pin::pin!(tokio::time::sleep(HOLD_MAX));
        while !self.has_left() {
            let owned = (self.owner() == Some(cluster.me())).then(|| {
                let view = log.view();
                view.start..view.end
            });
            if owned != known {
                return Some(true);
            }
            tokio::select! {
                Ok(()) = advanced.changed() => {}
                Ok(()) = changes.changed() => {}
                () = &mut timeout => return Some(false),
            }
        }
        None
    }
}
