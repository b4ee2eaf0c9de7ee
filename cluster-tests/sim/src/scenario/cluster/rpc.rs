//! The RPCs that nodes exchange in addition to Raft messages.

use alluvium_core::ids::{GroupId, Index, NodeId, Term};
use alluvium_core::meta::{MetaOutcome, NodeReport};

use super::catalog::Change;
use super::transactions::Message;
use super::{ClusterEvent, ClusterRequest, ClusterScenario};
use crate::harness::producer::Request;
use crate::harness::{Result, World};

/// A request or response between two nodes.
pub enum Rpc {
    /// A heartbeat to the meta leader, with the sender's status.
    Heartbeat(NodeReport),
    /// The receiver is not a member. `is_final` is true if the rejected RPC was a catalog change,
    /// such as its announcement, and false if it was a heartbeat.
    NotMember { is_final: bool },
    /// A catalog change, forwarded to the meta leader.
    Change(Box<Change>),
    /// The outcome of the receiver's announcement.
    Announced(MetaOutcome),
    /// Requests a read index of the meta group.
    GetCatalogIndex,
    /// The read index of the meta group, or `None` if the sender is not its leader.
    CatalogIndex(Option<Index>),
    /// A producer's request, forwarded to the owner.
    Forward(Request),
    /// Requests the end offset of a partition for a read.
    GetFrontier { group: GroupId, read: u64 },
    /// The end offset for a read. If it is `None`, `owner` may name a better node to ask.
    Frontier { read: u64, end: Option<u64>, owner: Option<NodeId> },
    /// Asks whether the group can do without the sender's replica, which is in `term`.
    RequestRelease { group: GroupId, term: Term },
    /// The receiver may remove its replica of this group.
    Released(GroupId),
    /// A message of the transactions, to or from the owner of this partition.
    Transaction(GroupId, Message),
}

impl World<ClusterScenario> {
    /// Sends an RPC.
    pub(super) fn call(&mut self, from: NodeId, to: NodeId, rpc: Rpc) {
        self.send_rpc(from, to, ClusterEvent::Rpc(from, to, Box::new(rpc)).into());
    }

    /// Handles an RPC that has reached a node, or postpones it while the node is paused.
    pub(super) fn on_rpc(&mut self, from: NodeId, to: NodeId, rpc: Rpc) -> Result {
        if let Some(until) = self.paused_until(to) {
            self.schedule_at(until, ClusterEvent::Rpc(from, to, Box::new(rpc)).into());
            return Ok(());
        }
        if self.links.is_blocked(from, to) || !self.is_up(to) {
            return Ok(());
        }
        if !self.node(to).accepts(from) {
            if matches!(rpc, Rpc::Heartbeat(_) | Rpc::Change(_)) {
                self.call(to, from, Rpc::NotMember { is_final: matches!(rpc, Rpc::Change(_)) });
            }
            return Ok(());
        }
        match rpc {
            Rpc::Heartbeat(report) => self.record_heartbeat(to, from, report),
            Rpc::NotMember { is_final } => self.on_not_member(to, is_final),
            Rpc::Change(change) => self.propose_change(to, *change)?,
            Rpc::Announced(outcome) => self.on_announced(to, &outcome),
            Rpc::GetCatalogIndex => {
                self.read_index(to, GroupId::META, ClusterRequest::CatalogIndex(from))?;
            }
            Rpc::CatalogIndex(index) => self.on_catalog_index(to, index)?,
            Rpc::Forward(request) => self.route(to, request, Some(from))?,
            Rpc::GetFrontier { group, read } => self.resolve_frontier(to, group, read, from)?,
            Rpc::Frontier { read, end, owner } => self.on_frontier(to, read, end, owner)?,
            Rpc::RequestRelease { group, term } => self.on_release_request(to, from, group, term),
            Rpc::Transaction(group, message) => {
                self.on_transaction_message(from, to, group, message)?
            }
            Rpc::Released(group) => self.remove_unwanted(to, group)?,
        }
        Ok(())
    }
}
