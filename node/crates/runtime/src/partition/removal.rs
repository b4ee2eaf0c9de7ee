//! Removes a replica that is no longer placed on this node.
//!
//! A catalog change starts the removal, but it completes only when the group's leader confirms that
//! the group no longer needs the replica (see [`alluvium_core::replica::may_delete_replica`]).
//! Until then the replica participates as before, because it may be part of the quorum of an
//! acknowledged event. It is silent while its request is in flight, so nothing that it sends after
//! the leader's decision can count towards a quorum.
//!
//! The supervisor, which deletes the replica, may be busy for a long time. If the catalog places
//! the replica here again meanwhile, the first to act decides: either the replica resumes and the
//! confirmation becomes void, or the supervisor removes it and it stays silent.

use actix::Message;
use alluvium_core::ids::{GroupId, NodeId, Term};
use alluvium_core::replica::Goal;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::PartitionActor;
use super::mailbox::Receive;

/// Ticks between two removal requests.
const REQUEST_TICKS: u32 = 5;

/// Ticks for which a released node is not added back to its group. This exceeds the time that its
/// earlier messages can be in flight.
const AWAY_TICKS: u32 = 50;

/// A node's request for permission to delete its replica.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct LetGo {
    /// The requesting node.
    pub caller: NodeId,
    /// The newest term that its replica knows.
    pub term: Term,
    /// Receives true if the node may delete the replica.
    pub reply: oneshot::Sender<bool>,
}

/// The leader's response to a removal request.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct RemovalResponse {
    /// The number of the request.
    number: u64,
    may_go: bool,
}

/// The progress of this replica's removal, and the nodes that it recently released as leader.
#[derive(Debug, Default)]
pub(super) struct RemovalState {
    silence: RemovalPhase,
    /// The number of removal requests sent.
    asked: u64,
    ticks: u32,
    let_go: Vec<(NodeId, u32)>,
}

/// The reason a replica is not participating in its group, if any.
#[derive(Debug, Default)]
enum RemovalPhase {
    #[default]
    None,
    /// A removal request is in flight.
    Requested,
    /// The leader allowed removal. The supervisor claims it through this channel, unless the
    /// replica closes the channel first.
    Allowed(oneshot::Receiver<()>),
    /// The supervisor is removing the replica.
    Removing,
}

impl RemovalState {
    /// True if the replica is not participating in its group.
    pub fn is_silent(&self) -> bool {
        !matches!(self.silence, RemovalPhase::None)
    }

    /// True if no removal or release is in progress, so no ticks are needed.
    pub fn is_idle(&self) -> bool {
        !self.is_silent() && self.let_go.is_empty()
    }

    /// Resumes participation if the replica is wanted here again or the supervisor declined to
    /// remove it.
    fn resume_if_due(&mut self, is_wanted: bool) {
        match &mut self.silence {
            RemovalPhase::Requested if is_wanted => self.silence = RemovalPhase::None,
            RemovalPhase::Allowed(removed) => {
                if is_wanted {
                    removed.close();
                }
                match removed.try_recv() {
                    Ok(()) => self.silence = RemovalPhase::Removing,
                    Err(TryRecvError::Closed) => self.silence = RemovalPhase::None,
                    Err(TryRecvError::Empty) => {}
                }
            }
            RemovalPhase::None | RemovalPhase::Requested | RemovalPhase::Removing => {}
        }
    }

    /// Handles the leader's response. If removal is allowed, returns the channel through which the
    /// supervisor claims it.
    fn answered(
        &mut self,
        answer: &RemovalResponse,
        is_wanted: bool,
    ) -> Option<oneshot::Sender<()>> {
        if answer.number != self.asked || !matches!(self.silence, RemovalPhase::Requested) {
            return None;
        }
        if !answer.may_go || is_wanted {
            self.silence = RemovalPhase::None;
            return None;
        }
        let (removes, removed) = oneshot::channel();
        self.silence = RemovalPhase::Allowed(removed);
        Some(removes)
    }

    /// True if the goal includes a node that was released recently.
    pub fn keeps_away(&self, goal: &Goal<'_>) -> bool {
        let mut away = self.let_go.iter().map(|(node, _)| node);
        away.any(|node| goal.voters.contains(node) || goal.learners.contains(node))
    }

    fn tick(&mut self) {
        self.ticks = self.ticks.saturating_sub(1);
        self.let_go.iter_mut().for_each(|(_, ticks)| *ticks -= 1);
        self.let_go.retain(|(_, ticks)| 0 < *ticks);
    }
}

impl PartitionActor {
    /// Requests removal if the replica is no longer placed here. Called on each tick.
    pub(super) fn leave_when_due(&mut self) {
        self.leaving.tick();
        let is_wanted = self.peers.cluster().hosts(self.group);
        self.leaving.resume_if_due(is_wanted);
        // A silent replica would not learn the outcome of its own proposals.
        let is_awaited = self.appends.is_followed() || !self.fences.is_empty();
        let is_busy = self.leaving.is_silent() || 0 < self.leaving.ticks || is_awaited;
        if is_wanted || is_busy || self.shell.leads() {
            return;
        }
        self.leaving.silence = RemovalPhase::Requested;
        self.leaving.asked += 1;
        self.leaving.ticks = REQUEST_TICKS;
        let number = self.leaving.asked;
        let (peers, group, term) = (self.peers.clone(), self.group, self.shell.status().term);
        let own = self.mailbox.addr().clone();
        self.peers.io().spawn(async move {
            let cluster = peers.cluster();
            let owner = cluster.owner(group);
            let others = cluster.candidates(group).into_iter().filter(|node| Some(*node) != owner);
            let mut may_go = false;
            for node in owner.into_iter().chain(others).filter(|node| *node != cluster.me()) {
                if let Ok(true) = peers.let_go(node, group, term).await {
                    may_go = true;
                    break;
                }
            }
            // Only one request is in flight at a time.
            own.do_send(RemovalResponse { number, may_go });
        });
    }
}

impl Receive<RemovalResponse> for PartitionActor {
    fn receive(&mut self, answer: RemovalResponse) {
        let is_wanted = self.peers.cluster().hosts(self.group);
        if let Some(removes) = self.leaving.answered(&answer, is_wanted) {
            let GroupId(group) = self.group;
            tracing::info!(group, "the group released this replica");
            // Bounded: not sent again until the supervisor has claimed or declined this one.
            self.released.do_send(Released { group: self.group, removes });
        }
    }
}

impl Receive<LetGo> for PartitionActor {
    fn receive(&mut self, LetGo { caller, term, reply }: LetGo) {
        let may_go = self.may_go(caller, term);
        if may_go {
            self.leaving.let_go.push((caller, AWAY_TICKS));
        }
        // If the requester has gone away, it will retry.
        let _ = reply.send(may_go);
    }
}

/// Tells the supervisor that a group no longer needs this node's replica.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Released {
    /// The group.
    pub group: GroupId,
    /// Claims the removal. Sending fails if the replica has resumed, in which case it stays.
    pub removes: oneshot::Sender<()>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a replica that is allowed to leave, and the channel that claims its removal.
    fn let_go() -> (RemovalState, oneshot::Sender<()>) {
        let mut leaving =
            RemovalState { silence: RemovalPhase::Requested, asked: 1, ..RemovalState::default() };
        let removes = leaving.answered(&RemovalResponse { number: 1, may_go: true }, false);
        assert!(leaving.is_silent());
        (leaving, removes.expect("it may go"))
    }

    #[test]
    fn a_stale_confirmation_does_not_remove_a_resumed_replica() {
        let (mut leaving, removes) = let_go();
        leaving.resume_if_due(false);
        assert!(leaving.is_silent(), "the supervisor is busy");
        leaving.resume_if_due(true);
        assert!(!leaving.is_silent() && removes.send(()).is_err());
    }

    #[test]
    fn a_replica_being_removed_stays_silent() {
        let (mut leaving, removes) = let_go();
        removes.send(()).unwrap();
        for is_wanted in [true, false, true] {
            leaving.resume_if_due(is_wanted);
            assert!(leaving.is_silent(), "its votes and acks would be lost");
        }
    }

    #[test]
    fn a_replica_that_is_not_removed_resumes_and_retries() {
        let (mut leaving, removes) = let_go();
        // The catalog wanted the replica when the supervisor checked, but not a moment later.
        drop(removes);
        leaving.resume_if_due(false);
        assert!(!leaving.is_silent());
        leaving.silence = RemovalPhase::Requested;
        leaving.asked = 2;
        assert!(leaving.answered(&RemovalResponse { number: 1, may_go: true }, false).is_none());
        assert!(leaving.is_silent(), "the response is to an earlier request");
        assert!(leaving.answered(&RemovalResponse { number: 2, may_go: false }, false).is_none());
        assert!(!leaving.is_silent());
    }
}
