//! The global view of a Raft group, and the checks on its configurations and quorums.
//!
//! A configuration is recorded when the first replica enters it. An entry commits under the latest
//! configuration, or under the previous one if the leader had not yet applied the change.

use alluvium_core::ids::{GroupId, Index, NodeId};
use alluvium_core::invariant::Invariant;
use alluvium_core::partition::Appended;
use alluvium_core::replica::{LogPosition, Members};
use alluvium_core::stream::Survive;

use super::disk::Stored;
use super::oracle::Oracle;
use super::zones::ZoneAck;
use super::{Counter, Mutant, Result, Scenario, World, ensure};

/// The voters of a group at some point in its history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// The voters.
    pub voters: Vec<NodeId>,
    /// In a joint configuration, the previous voters, of which a majority is also required.
    pub outgoing: Vec<NodeId>,
}

impl Configuration {
    /// Returns true if the node is a current or outgoing voter.
    pub fn has_voter(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.outgoing.contains(&id)
    }

    /// Returns true if joint consensus allows this configuration directly after `previous`.
    fn may_follow(&self, previous: &Configuration) -> bool {
        if previous.outgoing.is_empty() {
            self.outgoing == previous.voters
        } else {
            self.outgoing.is_empty() && self.voters == previous.voters
        }
    }

    /// Returns true if the nodes that satisfy `predicate` form a quorum.
    fn has_quorum(&self, predicate: impl Fn(NodeId) -> bool) -> bool {
        let majority = |voters: &[NodeId]| {
            voters.len() < 2 * voters.iter().filter(|voter| predicate(**voter)).count()
        };
        majority(&self.voters) && (self.outgoing.is_empty() || majority(&self.outgoing))
    }
}

/// The state of a group across all nodes, which no single node can see.
pub struct Group {
    /// The group's oracle.
    pub oracle: Oracle,
    /// The members with which the group was created.
    pub founders: Members,
    /// Every configuration so far, with the applied index of the first replica that entered it.
    pub configurations: Vec<(Index, Configuration)>,
    /// The failure domain whose loss acknowledged entries must survive.
    pub survive: Survive,
    /// The latest acknowledgement that must survive a zone outage.
    pub last_zone_ack: Option<ZoneAck>,
    /// The target of a leadership transfer requested since the last election.
    pub transfer_target: Option<NodeId>,
    /// The pieces of the partition's load. They stand in for those that each node stores.
    pub loaded: Vec<Appended>,
}

impl Group {
    /// Returns the latest configuration.
    pub fn configuration(&self) -> &Configuration {
        &self.latest().1
    }

    fn latest(&self) -> &(Index, Configuration) {
        self.configurations.last().expect("a group starts with one configuration")
    }
}

impl<S: Scenario> World<S> {
    /// Creates the global view of a group, unless it exists.
    pub fn register_group(&mut self, group: GroupId, voters: Vec<NodeId>, survive: Survive) {
        let oracle = Oracle::new(self.has_mutant(Mutant::LeaveJointSkipped));
        self.groups.entry(group).or_insert_with(|| Group {
            oracle,
            founders: Members::of_voters(voters.iter().copied()),
            configurations: vec![(Index(0), Configuration { voters, outgoing: Vec::new() })],
            survive,
            last_zone_ack: None,
            transfer_target: None,
            loaded: Vec::new(),
        });
    }

    /// Returns a group's oracle together with the durable state of one of its replicas.
    pub(super) fn oracle_and_stored(
        &mut self,
        id: NodeId,
        group: GroupId,
    ) -> (&mut Oracle, &Stored) {
        let view = self.groups.get_mut(&group).expect("a group with a replica is registered");
        (&mut view.oracle, &self.nodes[&id].disk.groups[&group])
    }

    /// Checks I8 after a replica's step: a new configuration must be a valid successor of the
    /// latest one.
    pub(super) fn check_configuration(&mut self, id: NodeId, group: GroupId) -> Result {
        let replica = self.replica(id, group).expect("the replica has just stepped");
        let applied = replica.status().applied;
        let (voters, outgoing) = (replica.members().voters, replica.outgoing_voters());
        let current = Configuration { voters, outgoing };
        let (entered_at, latest) = self.groups[&group].latest();
        if applied < *entered_at || *latest == current {
            return Ok(());
        }
        ensure(Invariant::OneChangeOfVoters, current.may_follow(latest), || {
            format!("{id} {group} goes from {latest:?} to {current:?} at {applied}")
        })?;
        self.log(format_args!("{id} {group} is the first to enter {current:?}"));
        self.coverage.count(Counter::ConfigurationEntered);
        if !self.spans_two_zones(&current.voters) {
            self.coverage.count(Counter::VotersInOneZone);
        }
        self.group_mut(group).configurations.push((applied, current));
        Ok(())
    }

    /// Checks I6: an entry must be synced on a quorum before any replica applies it.
    pub(super) fn check_durable_on_quorum(
        &self,
        id: NodeId,
        group: GroupId,
        at: LogPosition,
    ) -> Result {
        let synced =
            |voter| self.nodes.get(&voter).is_some_and(|node| node.disk.contains(group, at));
        let mut recent = self.groups[&group].configurations.iter().rev().take(2);
        let durable = recent.any(|(_, configuration)| configuration.has_quorum(synced));
        ensure(Invariant::CommittedIsDurable, durable, || {
            format!("{id} {group} applied {at}, which is not synced on a quorum")
        })
    }
}
