//! What can be seen of a replica from outside.

use super::effects::Role;
use super::{Machine, Members, Replica, RoleChange};
use crate::ids::{Index, NodeId, Term};

/// Where a replica stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// The leader of the term, when known.
    pub leader: Option<NodeId>,
    /// Highest index known to be agreed.
    pub commit: Index,
    /// Highest index executed.
    pub applied: Index,
    /// Last index of the log, durable or not.
    pub last_index: Index,
    /// First index still in the log in memory; one after `last_index` when that is empty.
    pub first_index: Index,
    /// Last index that a durable checkpoint contains.
    pub covered: Index,
    /// A change of members is on its way, or may be: another one would be refused. Only a leader
    /// knows.
    pub changing: bool,
    /// Size of the log after `covered`, which is what another checkpoint would free at most.
    pub log_bytes: u64,
}

/// How far a member is, as far as the leader knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The member, voter or learner; the leader itself too.
    pub node: NodeId,
    /// Everything up to here is durable there.
    pub matched: Index,
    /// It was heard within the longest election timeout.
    pub active: bool,
    /// It is sent entries as they come, and has answered since its link last broke. A node that
    /// has just restarted is active and may lack little, but is not in step until it has read its
    /// log.
    pub in_step: bool,
}

impl<M: Machine> Replica<M> {
    /// What can be seen from outside.
    #[must_use]
    pub fn status(&self) -> Status {
        let RoleChange { role, term, leader } = self.announced;
        let log = self.consensus.log();
        Status {
            role,
            term,
            leader,
            commit: self.consensus.commit(),
            applied: self.applied.index,
            last_index: log.last().index,
            first_index: log.truncated().index.next(),
            covered: log.covered(),
            changing: self.consensus.is_changing(),
            log_bytes: log.bytes(),
        }
    }

    /// The members, as of the last executed entry.
    #[must_use]
    pub fn members(&self) -> Members {
        self.consensus.members()
    }

    /// While voters change, those before: their majority counts too. Empty otherwise.
    #[must_use]
    pub fn outgoing_voters(&self) -> Vec<NodeId> {
        self.consensus.outgoing_voters()
    }

    /// How far the members are, by name; empty unless this replica leads.
    #[must_use]
    pub fn progress(&self) -> Vec<Progress> {
        self.consensus.progress()
    }

    /// Whether a read is answered by what is applied here, with nobody to be asked: this node
    /// leads, decides alone, and has executed everything agreed. What is acknowledged from now on
    /// is applied here first, for as long as this holds.
    #[must_use]
    pub fn answers_alone(&self) -> bool {
        self.stopped.is_none()
            && self.consensus.may_read()
            && self.consensus.alone()
            && self.applied.index == self.consensus.commit()
    }

    /// Whether this replica leads and takes no commands, because another one is about to take over.
    /// That ends within an election timeout, whether the other one does or not.
    #[must_use]
    pub fn hands_over(&self) -> bool {
        self.consensus.hands_over()
    }

    /// Whether this replica leads and takes no commands, because it does not reach voters in two
    /// sites: see [`super::Sites`].
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.announced.role == Role::Leader && !self.consensus.acknowledges()
    }
}
