//! Routes requests that only a partition's owner can serve, whether it is local or remote.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::{Moment, Stopwatch};
use alluvium_core::ids::{Epoch, NodeId, ProducerId};
use alluvium_core::partition::ProducerState;
use alluvium_core::time::Time;
use alluvium_store::PartitionView;

use super::handle::{OWNER_TIMEOUT, PartitionHandle};
use crate::error::ReadError;
use crate::peer::backup::RemoteSnapshot;
use crate::peer::convert::RemoteEnds;
use crate::peer::scan::RemoteRows;
use crate::peer::{PeerError, PeerResponse};

/// The time after which a node without a replica looks for the successor of a slow owner.
pub(super) const SUCCESSOR_DELAY: Duration = Duration::from_millis(300);

/// The delay between attempts, cut short by a cluster change.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A request that only the owner can serve.
#[derive(Clone, Copy, Debug)]
pub(super) enum OwnerRequest {
    Frontier,
    Close(Time),
    Rows,
    Fence { producer: ProducerId, epoch: Epoch },
    Seal,
}

#[derive(Debug)]
pub(super) enum OwnerResponse {
    /// A snapshot pinned on this node.
    View(Arc<PartitionView>),
    /// The offset range of a remote owner's event log.
    Frontier(RemoteEnds),
    Rows(RemoteRows),
    Fenced(ProducerState),
    /// The tail is sealed. Holds a snapshot if the owner is remote.
    Sealed(Option<Box<RemoteSnapshot>>),
}

impl PartitionHandle {
    /// Sends a request to the owner, retrying until it succeeds or times out.
    pub(super) async fn call_owner(
        &self,
        request: OwnerRequest,
    ) -> Result<OwnerResponse, ReadError> {
        let asked = Moment::now();
        let answer = self.call_with_retries(request).await?;
        match &answer {
            OwnerResponse::View(view) => self.recency.heard(asked, view.end),
            OwnerResponse::Frontier(ends) => self.recency.record_remote(asked, *ends),
            OwnerResponse::Rows(rows) => self.recency.heard(asked, rows.end),
            OwnerResponse::Fenced(_) | OwnerResponse::Sealed(_) => {}
        }
        Ok(answer)
    }

    async fn call_with_retries(&self, request: OwnerRequest) -> Result<OwnerResponse, ReadError> {
        let watch = Stopwatch::start();
        let cluster = self.peers.cluster();
        let mut changes = cluster.changes();
        let (mut reason, mut hint) = (None, None);
        loop {
            changes.mark_unchanged();
            let known = cluster.owner(self.group);
            if self.has_left() {
                return Err(ReadError::Moved { partition: self.number });
            }
            let owner = match self.call_local(request).await {
                Ok(answer) => return Ok(answer),
                Err(ReadError::NoOwner { owner, .. }) => owner,
                Err(error) => return Err(error),
            };
            if owner == Some(cluster.me()) {
                let why = "this node owns it but cannot reach most of its replicas; try again";
                reason = Some(why.to_owned());
            }
            // A redirect from the previous attempt is newer than the local replica's knowledge.
            let follows = hint.is_some();
            let named = hint.take().or(owner);
            let others = named.map_or_else(|| cluster.candidates(self.group), |owner| vec![owner]);
            for node in others.into_iter().filter(|node| *node != cluster.me()) {
                let answer = tokio::select! {
                    // Boxed because this future would enlarge every request, and few are remote.
                    answer = Box::pin(self.call_remote(node, request)) => answer,
                    // An unresponsive former owner would otherwise delay the request.
                    () = cluster.owned_by_another(self.group, node, known) => break,
                    () = Box::pin(self.find_successor(node)), if self.log().is_none() => break,
                };
                match answer {
                    Ok(PeerResponse::Here(answer)) => {
                        cluster.seems_led_by(self.group, Some(node));
                        return Ok(answer);
                    }
                    Ok(PeerResponse::Remote(named)) => {
                        reason = Some(not_owner(node, named));
                        hint = named.filter(|named| *named != node);
                        if hint.is_some() {
                            break;
                        }
                    }
                    Ok(PeerResponse::NotServed(why)) => reason = Some(why),
                    Err(error) => reason = Some(error.to_string()),
                }
            }
            // Without a replica, this node hears of an election only by asking the other replicas.
            if self.log().is_none() && named == cluster.owner(self.group) {
                cluster.seems_led_by(self.group, hint);
            }
            if OWNER_TIMEOUT < watch.elapsed() {
                let partition = self.number;
                let missing = cluster.missing_majority(self.group);
                return Err(match missing.map(|it| format!("{it}; try again")).or(reason) {
                    Some(reason) => ReadError::NotServed { partition, reason },
                    None => ReadError::NoOwner { partition, owner: None },
                });
            }
            // Pause between redirects, in case two nodes name each other.
            if hint.is_none() || follows {
                // Retry after either a cluster change or the timeout.
                let _ = tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await;
            }
        }
    }

    /// Completes when a replica other than the `asked` one turns out to own the partition.
    async fn find_successor(&self, asked: NodeId) {
        let _ =
            tokio::time::timeout(SUCCESSOR_DELAY, self.peers.cluster().until_silent(asked)).await;
        self.peers.find_successor(self.group, asked).await;
    }

    async fn call_local(&self, request: OwnerRequest) -> Result<OwnerResponse, ReadError> {
        match request {
            OwnerRequest::Frontier | OwnerRequest::Rows => {
                self.read_here().await.map(OwnerResponse::View)
            }
            OwnerRequest::Close(time) => {
                Box::pin(self.close_here(time)).await.map(OwnerResponse::View)
            }
            OwnerRequest::Fence { producer, epoch } => {
                self.fence_here(producer, epoch).await.map(OwnerResponse::Fenced)
            }
            OwnerRequest::Seal => self.seal_here().await.map(|()| OwnerResponse::Sealed(None)),
        }
    }

    async fn call_remote(
        &self,
        node: NodeId,
        request: OwnerRequest,
    ) -> Result<PeerResponse<OwnerResponse>, PeerError> {
        Ok(match request {
            OwnerRequest::Frontier => {
                self.peers.frontier(node, self.group, None).await?.map(OwnerResponse::Frontier)
            }
            OwnerRequest::Close(time) => {
                let ends = self.peers.frontier(node, self.group, Some(time)).await?;
                ends.map(OwnerResponse::Frontier)
            }
            OwnerRequest::Rows => self.peers.scan(node, self.group).await?.map(OwnerResponse::Rows),
            OwnerRequest::Fence { producer, epoch } => self
                .peers
                .fence(node, self.group, producer, epoch)
                .await?
                .map(OwnerResponse::Fenced),
            OwnerRequest::Seal => {
                let snapshot = self.peers.whole_snapshot(node, self.group).await?;
                snapshot.map(|snapshot| OwnerResponse::Sealed(Some(Box::new(snapshot))))
            }
        })
    }
}

/// Describes a redirect from a node that is not the owner.
fn not_owner(node: NodeId, hint: Option<NodeId>) -> String {
    match hint {
        Some(owner) if owner == node => format!("node {node} is about to own it; try again"),
        Some(owner) => format!("node {node} reports that node {owner} owns it; try again"),
        None => format!("node {node} does not know its owner; try again"),
    }
}
