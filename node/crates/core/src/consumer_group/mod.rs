//! The coordinator's side of Kafka's classic consumer group protocol.
//!
//! The members divide the partitions among themselves. The coordinator only counts generations,
//! passes the members' subscriptions to the leader, and passes its assignments back:
//!
//! ```text
//! Empty ─▶ Joining ─▶ Syncing ─▶ Stable
//!             ▲──────────┴──────────┘  a member joins, leaves or falls silent
//! ```
//!
//! A request that has to wait for other members gets `None`, and is repeated until it gets a
//! result. Every call takes the time on a monotonic clock, and first expires what is overdue.
//!
//! Invariant: outside a transaction, offsets are committed only by a member of the current
//! generation, or while the group has no members.

mod codec;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;

/// The most members of one group.
pub const MEMBERS_MAX: usize = 1_000;

/// The most bytes of subscriptions, and of assignments, in one group. A group is stored as one row.
pub const METADATA_BYTES_MAX: usize = 1 << 20;

/// The reason why a member's request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupError {
    /// The group has no such member, which must join as a new one.
    UnknownMember,
    /// A newer member has the same instance id. This one must not join again.
    Fenced,
    /// The request belongs to another generation.
    IllegalGeneration,
    /// The member must join again.
    Rebalancing,
    /// The member shares no protocol with the others.
    InconsistentProtocol,
    /// The group would exceed [`MEMBERS_MAX`] or [`METADATA_BYTES_MAX`].
    Full,
}

/// The step that a group has reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The group has no members.
    #[default]
    Empty,
    /// The members are joining. Those that have not done so by the deadline are removed.
    Joining {
        /// The end of the phase.
        deadline: Duration,
    },
    /// The leader is computing assignments. It is removed if it misses the deadline.
    Syncing {
        /// The end of the phase.
        deadline: Duration,
    },
    /// Every member has its assignment.
    Stable,
}

/// A consumer as it describes itself when it joins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The id that the coordinator gave it.
    pub id: String,
    /// The id that it keeps across restarts, or empty. It replaces a member with the same one.
    pub instance: String,
    /// The name that the client gave itself.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
    /// The silence after which it is removed.
    pub session_timeout: Duration,
    /// The time that it may need to join again.
    pub rebalance_timeout: Duration,
    /// The kind of group, such as `consumer` or `connect`.
    pub protocol_type: String,
    /// The assignment strategies that it supports, by preference, each with its subscription.
    pub protocols: Vec<(String, Bytes)>,
}

/// A member's place in its group.
#[derive(Clone, Debug)]
struct Seat {
    member: Member,
    assignment: Bytes,
    heard_at: Duration,
    has_joined: bool,
}

/// The response to a member that has joined a generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The generation.
    pub generation: i32,
    /// The assignment strategy.
    pub protocol: String,
    /// The id of the member that computes the assignments.
    pub leader: String,
    /// For the leader, all members.
    pub members: Vec<Member>,
}

/// One consumer group.
#[derive(Clone, Debug, Default)]
pub struct Group {
    generation: i32,
    phase: Phase,
    protocol: String,
    /// The oldest member comes first, and is the leader.
    seats: Vec<Seat>,
}

impl Member {
    /// Returns the member's subscription under a protocol, if it supports that protocol.
    #[must_use]
    pub fn subscription(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, bytes)| bytes)
    }

    fn byte_count(&self) -> usize {
        let texts = [&self.id, &self.instance, &self.client_id, &self.protocol_type];
        let protocols = self.protocols.iter().map(|(name, bytes)| 8 + name.len() + bytes.len());
        texts.map(String::len).into_iter().chain(protocols).sum()
    }

    fn replaces(&self, other: &Member) -> bool {
        self.id == other.id || !self.instance.is_empty() && self.instance == other.instance
    }
}

impl Group {
    /// Returns the current generation.
    #[must_use]
    pub fn generation(&self) -> i32 {
        self.generation
    }

    /// Returns the current phase.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns the assignment strategy of the current generation.
    #[must_use]
    pub fn protocol(&self) -> &str {
        &self.protocol
    }

    /// Returns the members with their assignments.
    pub fn members(&self) -> impl Iterator<Item = (&Member, &Bytes)> {
        self.seats.iter().map(|seat| (&seat.member, &seat.assignment))
    }

    /// Returns the id of the member that has an instance id.
    #[must_use]
    pub fn member_of_instance(&self, instance: &str) -> Option<&str> {
        let found = self.seats.iter().find(|seat| seat.member.instance == instance);
        found.filter(|_| !instance.is_empty()).map(|seat| seat.member.id.as_str())
    }

    /// Refuses the request of a static member that another has replaced (KIP-345).
    pub fn check_instance(&self, id: &str, instance: &str) -> Result<(), GroupError> {
        let is_replaced = self.member_of_instance(instance).is_some_and(|present| present != id);
        if is_replaced { Err(GroupError::Fenced) } else { Ok(()) }
    }

    /// Adds or updates a member and starts a rebalance. [`Group::joined`] has the outcome.
    pub fn join(&mut self, member: Member, is_new: bool, now: Duration) -> Result<(), GroupError> {
        self.expire(now);
        if !is_new {
            self.check_instance(&member.id, &member.instance)?;
            self.heard(&member.id, now)?;
        }
        let others = || self.members().map(|(it, _)| it).filter(|it| !member.replaces(it));
        let is_common = |name: &str| others().all(|other| other.subscription(name).is_some());
        if others().any(|other| other.protocol_type != member.protocol_type)
            || !member.protocols.iter().any(|(name, _)| is_common(name))
        {
            return Err(GroupError::InconsistentProtocol);
        }
        let byte_count: usize = others().chain([&member]).map(Member::byte_count).sum();
        if MEMBERS_MAX <= others().count() || METADATA_BYTES_MAX < byte_count {
            return Err(GroupError::Full);
        }
        let place = self.seats.iter().position(|seat| member.replaces(&seat.member));
        self.seats.retain(|seat| !member.replaces(&seat.member));
        let (id, assignment) = (member.id.clone(), Bytes::new());
        let seat = Seat { member, assignment, heard_at: now, has_joined: false };
        self.seats.insert(place.unwrap_or(self.seats.len()), seat);
        self.rebalance(now);
        self.joined(&id, now).map(drop)
    }

    /// Returns the generation that a waiting member has joined, once all members have.
    pub fn joined(&mut self, id: &str, now: Duration) -> Result<Option<Joined>, GroupError> {
        self.expire(now);
        self.heard(id, now)?.has_joined = true;
        self.complete_join(now);
        if let Phase::Joining { .. } = self.phase {
            return Ok(None);
        }
        let (protocol, leader) = (self.protocol.clone(), self.seats[0].member.id.clone());
        let told = self.members().filter(|_| id == leader);
        let members = told.map(|(member, _)| member.clone()).collect();
        Ok(Some(Joined { generation: self.generation, protocol, leader, members }))
    }

    /// Takes the leader's assignments, and returns the member's own once they have come.
    pub fn sync(
        &mut self,
        (id, generation): (&str, i32),
        assignments: &[(String, Bytes)],
        now: Duration,
    ) -> Result<Option<Bytes>, GroupError> {
        self.heartbeat((id, generation), now)?;
        if self.phase != Phase::Stable && self.seats[0].member.id == id {
            if METADATA_BYTES_MAX < assignments.iter().map(|(_, bytes)| bytes.len()).sum() {
                return Err(GroupError::Full);
            }
            for seat in &mut self.seats {
                let own = assignments.iter().find(|(member, _)| *member == seat.member.id);
                seat.assignment = own.map(|(_, bytes)| bytes.clone()).unwrap_or_default();
            }
            self.phase = Phase::Stable;
        }
        let assignment = self.heard(id, now)?.assignment.clone();
        Ok((self.phase == Phase::Stable).then_some(assignment))
    }

    /// Keeps a member's session alive, and tells it whether it must join again.
    pub fn heartbeat(&mut self, member: (&str, i32), now: Duration) -> Result<(), GroupError> {
        self.check_current(member, now)?;
        match self.phase {
            Phase::Joining { .. } => Err(GroupError::Rebalancing),
            Phase::Empty | Phase::Syncing { .. } | Phase::Stable => Ok(()),
        }
    }

    /// Removes a member.
    pub fn leave(&mut self, id: &str, now: Duration) -> Result<(), GroupError> {
        self.expire(now);
        self.heard(id, now)?;
        self.remove(now, |seat| seat.member.id == id);
        Ok(())
    }

    /// Checks that a client may commit offsets. One that is no member sends a negative generation.
    pub fn check_commit(&mut self, member: (&str, i32), now: Duration) -> Result<(), GroupError> {
        self.expire(now);
        if member.1 < 0 && self.phase == Phase::Empty {
            return Ok(());
        }
        self.check_current(member, now)?;
        // Members commit while they join again, before they give up their partitions.
        match self.phase {
            Phase::Syncing { .. } => Err(GroupError::Rebalancing),
            Phase::Empty | Phase::Joining { .. } | Phase::Stable => Ok(()),
        }
    }

    /// Checks that a transaction may have offsets of the group (KIP-447). An older producer names
    /// no member, and is fenced by its transactional id alone.
    pub fn check_transactional_commit(
        &mut self,
        member: (&str, i32),
        now: Duration,
    ) -> Result<(), GroupError> {
        if member.0.is_empty() && member.1 < 0 { Ok(()) } else { self.check_current(member, now) }
    }

    /// Removes the members that are silent or have missed a deadline.
    pub fn expire(&mut self, now: Duration) {
        self.remove(now, |seat| seat.heard_at + seat.member.session_timeout < now);
        match self.phase {
            Phase::Joining { deadline } if deadline < now => self.remove(now, |it| !it.has_joined),
            Phase::Syncing { deadline } if deadline < now => {
                let leader = self.seats[0].member.id.clone();
                self.remove(now, |seat| seat.member.id == leader);
            }
            Phase::Empty | Phase::Joining { .. } | Phase::Syncing { .. } | Phase::Stable => {}
        }
    }

    fn check_current(&mut self, member: (&str, i32), now: Duration) -> Result<(), GroupError> {
        self.expire(now);
        self.heard(member.0, now)?;
        if member.1 == self.generation { Ok(()) } else { Err(GroupError::IllegalGeneration) }
    }

    fn heard(&mut self, id: &str, now: Duration) -> Result<&mut Seat, GroupError> {
        let seat = self.seats.iter_mut().find(|seat| seat.member.id == id);
        let seat = seat.ok_or(GroupError::UnknownMember)?;
        seat.heard_at = now;
        Ok(seat)
    }

    fn remove(&mut self, now: Duration, is_gone: impl Fn(&Seat) -> bool) {
        let count = self.seats.len();
        self.seats.retain(|seat| !is_gone(seat));
        if self.seats.len() < count {
            self.rebalance(now);
            self.complete_join(now);
        }
    }

    fn rebalance(&mut self, now: Duration) {
        if !matches!(self.phase, Phase::Joining { .. }) {
            self.phase = Phase::Joining { deadline: self.deadline(now) };
            self.seats.iter_mut().for_each(|seat| seat.has_joined = false);
        }
    }

    fn deadline(&self, now: Duration) -> Duration {
        now + self.members().map(|(it, _)| it.rebalance_timeout).max().unwrap_or_default()
    }

    /// Starts the next generation if every member has joined. Its protocol is the common one that
    /// the leader prefers.
    fn complete_join(&mut self, now: Duration) {
        let is_joining = matches!(self.phase, Phase::Joining { .. });
        if !is_joining || self.seats.iter().any(|seat| !seat.has_joined) {
            return;
        }
        let offered = self.seats.first().into_iter().flat_map(|seat| &seat.member.protocols);
        let is_common = |name: &&String| self.members().all(|it| it.0.subscription(name).is_some());
        self.protocol = offered.map(|(name, _)| name).find(is_common).cloned().unwrap_or_default();
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        let deadline = self.deadline(now);
        self.phase = if self.seats.is_empty() { Phase::Empty } else { Phase::Syncing { deadline } };
    }
}
