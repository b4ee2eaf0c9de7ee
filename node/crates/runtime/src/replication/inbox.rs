//! Routes incoming Raft messages to the local replica of their group.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::prelude::SendError;
use actix::{Message, Recipient};
use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::replica::{Envelope, FailureDetector, Input};
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::cluster::Cluster;
use crate::ticker::TICK;

/// A message from another replica of the group.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Deliver(pub Envelope);

/// Reports trouble with a node.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub enum PeerUnreachable {
    /// Its link broke, or it has gone silent.
    CutOff(NodeId),
    /// Its link broke, and it accepts no new connection.
    Down(NodeId),
}

impl From<PeerUnreachable> for Input {
    fn from(report: PeerUnreachable) -> Input {
        match report {
            PeerUnreachable::CutOff(node) => Input::Unreachable { node },
            PeerUnreachable::Down(node) => Input::Down { node },
        }
    }
}

/// Transfers leadership to another voter, if there is one. A partition replies once it no longer
/// leads; the meta actor replies immediately.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct StepDown(pub tokio::sync::oneshot::Sender<()>);

/// The recipients of one replica.
#[derive(Clone, Debug)]
struct Recipients {
    messages: Recipient<Deliver>,
    cut_off: Recipient<PeerUnreachable>,
}

/// The routing table for incoming messages, with a failure detector for their senders.
#[derive(Debug, Default)]
pub struct Inbox {
    groups: ArcSwap<BTreeMap<GroupId, Recipients>>,
    silence: Mutex<FailureDetector>,
}

impl Inbox {
    /// Registers a replica.
    pub fn open(
        &self,
        group: GroupId,
        messages: Recipient<Deliver>,
        cut_off: Recipient<PeerUnreachable>,
    ) {
        let recipients = Recipients { messages, cut_off };
        self.groups.rcu(|groups| {
            let mut groups = BTreeMap::clone(groups);
            groups.insert(group, recipients.clone());
            groups
        });
    }

    /// Unregisters a replica.
    pub fn close(&self, group: GroupId) {
        self.groups.rcu(|groups| {
            let mut groups = BTreeMap::clone(groups);
            groups.remove(&group);
            groups
        });
    }

    /// Delivers a message. It is dropped if the replica is missing or its mailbox is full; Raft
    /// retransmits as needed.
    pub fn deliver(&self, envelope: Envelope) {
        let groups = self.groups.load();
        let Some(recipients) = groups.get(&envelope.group) else { return };
        match recipients.messages.try_send(Deliver(envelope)) {
            Ok(()) | Err(SendError::Full(_) | SendError::Closed(_)) => {}
        }
    }

    /// Records traffic on the link from `node`.
    pub fn heard(&self, node: NodeId) {
        self.silence.lock().heard(node);
    }

    /// Notifies the replicas and `cluster` whenever a node goes silent. Runs until cancelled.
    pub async fn listen(self: Arc<Self>, cluster: Arc<Cluster>) {
        loop {
            tokio::time::sleep(TICK).await;
            let silent = self.silence.lock().tick();
            for node in silent {
                cluster.set_silent(node, true);
                self.report(PeerUnreachable::CutOff(node));
            }
        }
    }

    /// Notifies every replica that a node is unreachable.
    pub fn report(&self, report: PeerUnreachable) {
        for recipients in self.groups.load().values() {
            match recipients.cut_off.try_send(report) {
                Ok(()) | Err(SendError::Full(_) | SendError::Closed(_)) => {}
            }
        }
    }
}
