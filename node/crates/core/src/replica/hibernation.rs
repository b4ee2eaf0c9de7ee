//! A group in which nothing happens stops ticking and sending heartbeats.
//!
//! A leader whose members all have its whole log, and that has been idle for a while, *offers*
//! hibernation: its heartbeats name its last index. A follower that has executed exactly that much
//! hibernates and names the index in its answer. Once all have, the leader hibernates too. Raft
//! leaves that field of both messages empty, so a replica that knows nothing of this keeps its
//! leader awake and is otherwise not concerned.
//!
//! What heartbeats would have found out, the shell finds out once for each node
//! ([`super::Silence`]) and says by [`Input::Unreachable`]. For whatever that misses, a leader
//! renews its offer with each [`Input::SlowTick`], and a follower wakes when it does not.
//!
//! Invariant: to Raft this is a clock that stands still. Nothing that is promised rests on a clock,
//! so hibernation can delay an election and do nothing else.
//!
//! After the quiescence of ranges in CockroachDB and the hibernating regions of TiKV.

use std::collections::BTreeSet;

use super::message::{MessageKind, PeerMessage};
use super::{Effects, Input, Machine, Replica, Role};
use crate::ids::NodeId;

/// Ticks from one [`Input::SlowTick`] to the next.
pub const SLOW_TICK_TICKS: u32 = 100;

/// Slow ticks without an offer at which a follower wakes. Two can fall between two offers, since
/// the clocks of nodes are not in step.
const SLOW_TICKS_MAX: u32 = 3;

/// Ticks of its election timeout that a follower takes as gone by when its leader's node is lost:
/// it is told after [`super::Silence`] has waited about as long.
const MISSED_TICKS: usize = 5;

/// How far a replica is on its way into hibernation.
#[derive(Debug)]
pub(super) enum Hibernation {
    Awake { idle_ticks: u32 },
    Offered { agreed: BTreeSet<NodeId> },
    Hibernates { slow_ticks: u32 },
}

impl Hibernation {
    pub(super) const AWAKE: Hibernation = Hibernation::Awake { idle_ticks: 0 };
}

impl<M: Machine> Replica<M> {
    /// Whether [`Input::Tick`] does nothing, and may be left out until the next other input.
    #[must_use]
    pub fn hibernates(&self) -> bool {
        matches!(self.hibernation, Hibernation::Hibernates { .. })
    }

    /// Sees an input before Raft does.
    pub(super) fn stir(&mut self, input: &Input, effects: &mut Effects<M::Outcome>) {
        match input {
            Input::Tick => self.count_idle(),
            Input::SlowTick => self.renew(effects),
            Input::Unreachable { node } => self.miss(*node, effects),
            // A message is seen once it is read.
            Input::Message(_) | Input::Truncate { .. } => {}
            // It only says who leads.
            Input::Propose { .. } | Input::ReadIndex { .. } if !self.leads() => {}
            Input::Propose { .. }
            | Input::ReadIndex { .. }
            | Input::ChangeMembers { .. }
            | Input::TransferLeader { .. }
            | Input::OfferCheckpoint { .. }
            | Input::Fetched { .. }
            | Input::FetchFailed
            | Input::Persisted(_)
            | Input::Campaign
            | Input::Sites(_) => self.wake(effects),
        }
    }

    /// Sees a message before Raft does.
    pub(super) fn stir_by(
        &mut self,
        from: NodeId,
        message: &PeerMessage,
        effects: &mut Effects<M::Outcome>,
    ) {
        let now = self.consensus.role();
        // A log that has a leader is not empty, so an empty field never names its end.
        let names_end = message.index.0 != 0 && message.index == self.consensus.log().last().index;
        if message.term != now.term {
            self.wake(effects);
        } else if now.leader == Some(from) {
            let agrees = message.kind == MessageKind::Heartbeat && names_end && self.is_idle();
            self.hibernation =
                if agrees { Hibernation::Hibernates { slow_ticks: 0 } } else { Hibernation::AWAKE };
        } else if message.kind == MessageKind::HeartbeatAnswer && self.leads() {
            self.answered(from, names_end);
        } else {
            self.wake(effects);
        }
    }

    /// The message as an offer, or as the answer that agrees to one; none where it is neither.
    pub(super) fn marked(&self, message: &PeerMessage) -> Option<PeerMessage> {
        let kind = match self.hibernation {
            Hibernation::Awake { .. } => return None,
            Hibernation::Offered { .. } => MessageKind::Heartbeat,
            Hibernation::Hibernates { .. } => MessageKind::HeartbeatAnswer,
        };
        (message.kind == kind).then(|| PeerMessage { index: self.applied.index, ..message.clone() })
    }

    fn leads(&self) -> bool {
        self.consensus.role().role == Role::Leader
    }

    /// Whether its whole log is durable and executed, and nobody waits for anything.
    fn is_idle(&self) -> bool {
        self.applied.index == self.consensus.log().last().index
            && self.outstanding.is_empty()
            && self.pending.is_empty()
            && self.reads.is_empty()
            && self.fetching.is_none()
    }

    fn count_idle(&mut self) {
        let Some(ticks_max) = self.idle_ticks_max.filter(|_| !self.hibernates()) else { return };
        if !(self.is_idle() && self.consensus.leads_all_caught_up()) {
            self.hibernation = Hibernation::AWAKE;
        } else if let Hibernation::Awake { idle_ticks } = &mut self.hibernation {
            *idle_ticks += 1;
            if ticks_max <= *idle_ticks {
                self.offer();
            }
        }
    }

    fn offer(&mut self) {
        self.hibernation = Hibernation::Offered { agreed: BTreeSet::new() };
        self.consensus.send_heartbeats();
        self.answered(self.node, true);
    }

    fn answered(&mut self, from: NodeId, agrees: bool) {
        match &mut self.hibernation {
            Hibernation::Offered { agreed } if agrees => {
                agreed.insert(from);
                if self.consensus.progress().iter().all(|it| agreed.contains(&it.node)) {
                    self.hibernation = Hibernation::Hibernates { slow_ticks: 0 };
                }
            }
            Hibernation::Offered { agreed } => drop(agreed.remove(&from)),
            Hibernation::Hibernates { .. } if !agrees => self.offer(),
            Hibernation::Hibernates { .. } | Hibernation::Awake { .. } => {}
        }
    }

    fn renew(&mut self, effects: &mut Effects<M::Outcome>) {
        let leads = self.leads();
        let Hibernation::Hibernates { slow_ticks } = &mut self.hibernation else { return };
        *slow_ticks += 1;
        if leads {
            self.offer();
        } else if SLOW_TICKS_MAX <= *slow_ticks {
            self.wake(effects);
        }
    }

    fn miss(&mut self, node: NodeId, effects: &mut Effects<M::Outcome>) {
        if self.leads() && self.members().contains(node) {
            self.wake(effects);
        } else if self.hibernates() && self.consensus.role().leader == Some(node) {
            self.consensus.skip_ticks(MISSED_TICKS);
            self.wake(effects);
        }
    }

    /// A follower takes its word back: a leader that lives is heard before an election is due.
    fn wake(&mut self, effects: &mut Effects<M::Outcome>) {
        let had_agreed = self.hibernates() && !self.leads();
        self.hibernation = Hibernation::AWAKE;
        let now = self.consensus.role();
        if let Some(leader) = now.leader.filter(|_| had_agreed) {
            let answer = PeerMessage::new(MessageKind::HeartbeatAnswer, now.term);
            effects.sends.push(self.envelope(leader, &answer));
        }
    }
}
