//! The planner, which reassigns replicas and leaders.
//!
//! [`plan`] is a pure function. The meta leader runs it periodically and proposes the commands it
//! returns; a command that has not been applied yet is returned again. The planner sees only
//! desired placements and leaders' reports, not live Raft state, and executes nothing itself.
//!
//! The rules, in order:
//!
//! 1. Remove leaving members that hold no replicas, and raise the cluster version to the highest
//!    that all members support.
//! 2. Move leadership off nodes that are down, draining, leaving or out of disk space, if another
//!    replica can take it (`leaders`).
//! 3. Balance leaders, since leadership transfer is cheap (`leaders`).
//! 4. Repair groups: reach the replication factor, and move replicas off nodes that are leaving,
//!    lost or overfull (`replicas`).
//! 5. Only if no repair is waiting, spread replicas across localities, then balance them
//!    (`replicas`).
//!
//! Ties favour the current placement. Each move improves a measure that no later move worsens, so
//! the planner converges in a stable cluster.
//!
//! A group with a zone or region survival goal never loses its second site: if that site has no
//! other node, the replica stays even on a leaving or lost one. A group with a locality constraint
//! gets no replica outside it, and a replica that ends up outside is replaced.
//!
//! # Invariants
//!
//! - A node holds at most one replica of a group.
//! - A group has one voter or at least three, and the meta group has an odd number.
//! - Every planned move leaves a live majority.
//! - At most [`MOVES_MAX`] moves are in progress, and at most one to each node.

mod leaders;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::catalog::Meta;
use super::command::MetaCommand;
use super::locality::is_within;
use super::members::{Member, MemberState};
use super::placement::{Loads, Placement, REPLICAS_MIN_TO_SURVIVE, replica_count};
use crate::ids::{GroupId, NodeId};
use crate::stream::Survive;
use crate::time::Time;

/// Maximum number of concurrent moves in the cluster. A move copies a partition, which competes
/// with the workload for disk and network.
pub const MOVES_MAX: usize = 2;

/// Disk usage at which a node gets no new replicas. The rest is reserved for the growth of its
/// existing ones.
pub const DISK_USED_PERCENT_MAX: u64 = 85;

/// Disk usage at which a node sheds replicas. The gap to [`DISK_USED_PERCENT_MAX`] keeps them from
/// moving back.
pub const DISK_OVERFULL_PERCENT: u64 = 95;

/// Cluster size from which the meta group has five voters and tolerates two failures.
const META_MEMBERS_FOR_FIVE: usize = 5;

/// A node's latest heartbeat report to the meta leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// Bytes used on the node's disk, including by other programs.
    pub disk_used_bytes: u64,
    /// The capacity of the node's disk.
    pub disk_total_bytes: u64,
    /// The number of groups that the node leads. For display only: the planner counts placements,
    /// which are always current.
    pub groups_led: u64,
    /// True if the disk is so full that the node rejects appends.
    pub refuses_events: bool,
}

impl NodeReport {
    /// Returns true if disk usage is at least `percent`, and false if the capacity is unknown.
    fn uses(&self, percent: u64) -> bool {
        let (used, total) = (u128::from(self.disk_used_bytes), u128::from(self.disk_total_bytes));
        total != 0 && total * u128::from(percent) <= used * 100
    }
}

/// Returns the commands to propose next. Returns none if the cluster has converged or must wait for
/// moves in progress.
///
/// A member's replicas are rebuilt on other nodes once it has been down for `dead_after`.
#[must_use]
pub fn plan(
    meta: &Meta,
    dead_after: Duration,
    now: Time,
    reports: &BTreeMap<NodeId, NodeReport>,
) -> Vec<MetaCommand> {
    let mut planner = Planner::new(meta, dead_after, now, reports);
    planner.move_leaders();
    planner.balance_owners();
    if planner.repair() == Waiting::Nothing {
        planner.improve();
    }
    let mut commands = removals(meta, now);
    commands.extend(purges(meta, now, reports));
    commands
        .extend(meta.version_to_raise_to().map(|version| MetaCommand::RaiseVersion { version }));
    commands.extend(planner.commands());
    commands
}

/// Purges the dropped streams whose time is up, and those that take space on a full disk: keeping
/// them there would refuse the events of other streams.
fn purges(meta: &Meta, now: Time, reports: &BTreeMap<NodeId, NodeReport>) -> Vec<MetaCommand> {
    let is_full = |node: &NodeId| reports.get(node).is_some_and(|report| report.refuses_events);
    let due = meta.dropped_streams().values().filter(|dropped| {
        let mut placements = dropped.stream.groups.iter().filter_map(|it| meta.placement(*it));
        dropped.purge_at <= now || placements.any(|it| it.replicas.iter().any(is_full))
    });
    due.map(|dropped| MetaCommand::PurgeStream { id: dropped.stream.id }).collect()
}

/// A member's ability to host replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fitness {
    /// Accepts new replicas and keeps its existing ones.
    Accepts,
    /// Only keeps its replicas: it is draining, nearly full, or briefly down.
    Keeps,
    /// Keeps only the replicas that no other node can take, because its disk is almost full.
    /// Initial placement ignores disk usage, so this is how new streams leave such a node while
    /// they are still small.
    Overfull,
    /// Has been down for too long and should host nothing.
    Lost,
    /// Is being decommissioned and should host nothing.
    Leaving,
}

/// Indicates that a group needs a move that could not be started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Waiting {
    Nothing,
    Something,
}

struct Node<'a> {
    member: &'a Member,
    fitness: Fitness,
    refuses_events: bool,
}

/// A working copy of the placements that includes the decisions made so far.
struct Planner<'a> {
    meta: &'a Meta,
    nodes: BTreeMap<NodeId, Node<'a>>,
    /// The requested replication factor of each partition.
    requested: BTreeMap<GroupId, u32>,
    /// The survival goal of each partition.
    goals: BTreeMap<GroupId, Survive>,
    /// The locality constraint of each partition.
    localities: BTreeMap<GroupId, &'a [(String, String)]>,
    placements: BTreeMap<GroupId, Placement>,
    loads: Loads,
    moves: usize,
    receiving: BTreeSet<NodeId>,
}

fn removals(meta: &Meta, now: Time) -> Vec<MetaCommand> {
    let mut removals = Vec::new();
    for (&node, member) in meta.members() {
        let is_leaving = member.state == MemberState::Leaving;
        if is_leaving
            && !meta.placements().values().any(|placement| placement.hosts(node))
            && !meta.needs_state_of(node)
        {
            let state = MemberState::Removed;
            removals.push(MetaCommand::SetMemberState { node, state, at: now });
        }
    }
    removals
}

impl<'a> Planner<'a> {
    fn new(
        meta: &'a Meta,
        dead_after: Duration,
        now: Time,
        reports: &BTreeMap<NodeId, NodeReport>,
    ) -> Planner<'a> {
        let mut nodes = BTreeMap::new();
        for (&node, member) in meta.members() {
            let is_lost = !member.alive && dead_after <= now.since(member.changed_at);
            // A node without a report is assumed to have free space. It has just joined, or the
            // meta leader has just changed.
            let report = reports.get(&node).copied().unwrap_or_default();
            let refuses_events = report.refuses_events;
            let is_overfull = refuses_events || report.uses(DISK_OVERFULL_PERCENT);
            let fitness = match member.state {
                MemberState::Removed => continue,
                MemberState::Leaving => Fitness::Leaving,
                MemberState::Active | MemberState::Draining if is_lost => Fitness::Lost,
                MemberState::Active | MemberState::Draining if member.alive && is_overfull => {
                    Fitness::Overfull
                }
                MemberState::Active if member.alive && !report.uses(DISK_USED_PERCENT_MAX) => {
                    Fitness::Accepts
                }
                MemberState::Active | MemberState::Draining => Fitness::Keeps,
            };
            nodes.insert(node, Node { member, fitness, refuses_events });
        }
        let (mut requested, mut goals) = (BTreeMap::new(), BTreeMap::new());
        let mut localities = BTreeMap::new();
        for stream in meta.stored_streams() {
            let locality = stream.definition.locality.as_slice();
            localities.extend(stream.groups.iter().map(|&group| (group, locality)));
            goals.extend(stream.groups.iter().map(|&group| (group, stream.definition.survive)));
            requested
                .extend(stream.groups.iter().map(|&group| (group, stream.definition.replicas)));
        }
        let placements = meta.placements().clone();
        let loads = Loads::of(&placements);
        let (moves, receiving) = (0, BTreeSet::new());
        let mut planner = Planner {
            meta,
            nodes,
            requested,
            goals,
            localities,
            placements,
            loads,
            moves,
            receiving,
        };
        planner.count_moves();
        planner
    }

    /// Counts the moves in progress. Moves of groups without a live majority are excluded: they use
    /// no resources and may be waiting for a node that never returns.
    fn count_moves(&mut self) {
        (self.moves, self.receiving) = (0, BTreeSet::new());
        for placement in self.placements.values() {
            if !placement.is_settled() && self.has_live_majority(&placement.replicas) {
                self.moves += 1;
                self.receiving.extend(gaining(placement));
            }
        }
    }

    /// Returns a command for each changed placement, in group order.
    fn commands(self) -> Vec<MetaCommand> {
        let mut commands = Vec::new();
        for (group, placement) in self.placements {
            let before = self.meta.placement(group).expect("groups are neither made nor dropped");
            if placement != *before {
                let Placement { wanted, leader, .. } = placement;
                commands.push(MetaCommand::Place { group, wanted, leader });
            }
        }
        commands
    }

    /// Sets a group's desired voters, and keeps its preferred leader if possible.
    fn want(&mut self, group: GroupId, wanted: Vec<NodeId>) {
        let mut placement = self.placements[&group].clone();
        placement.wanted = wanted;
        self.set(group, placement);
        self.move_leader(group);
    }

    /// Replaces a placement and updates the loads.
    fn set(&mut self, group: GroupId, placement: Placement) {
        let before = self.placements.insert(group, placement).expect("groups are not made here");
        if group != GroupId::META {
            self.loads.add(&before, -1);
            self.loads.add(&self.placements[&group], 1);
        }
    }

    /// Returns a group's desired replica count, based on the eligible members that are not leaving.
    /// Members that are down still count, so that an hour's outage does not cost every group a
    /// replica. So does a member that has moved outside the locality but still holds a replica.
    fn desired(&self, group: GroupId) -> usize {
        let replicas = &self.placements[&group].replicas;
        let counts = |member: &&Member| {
            self.is_in_locality(group, member) || replicas.contains(&member.node)
        };
        let staying = self.staying().filter(counts).count();
        match (self.requested.get(&group), staying) {
            (Some(&requested), staying) => replica_count(requested, staying),
            (None, ..REPLICAS_MIN_TO_SURVIVE) => 1,
            (None, REPLICAS_MIN_TO_SURVIVE..META_MEMBERS_FOR_FIVE) => 3,
            (None, META_MEMBERS_FOR_FIVE..) => 5,
        }
    }

    /// Returns the group's survival goal.
    fn goal(&self, group: GroupId) -> Survive {
        self.goals.get(&group).copied().unwrap_or_default()
    }

    /// Returns true if the member satisfies the group's locality constraint.
    fn is_in_locality(&self, group: GroupId, member: &Member) -> bool {
        self.localities.get(&group).is_none_or(|locality| is_within(member, locality))
    }

    fn staying(&self) -> impl Iterator<Item = &'a Member> {
        let nodes = self.nodes.values().filter(|node| node.fitness != Fitness::Leaving);
        nodes.map(|node| node.member)
    }

    fn fitness(&self, node: NodeId) -> Option<Fitness> {
        self.nodes.get(&node).map(|node| node.fitness)
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.member.alive)
    }

    fn is_active(&self, node: NodeId) -> bool {
        let state = self.nodes.get(&node).map(|node| node.member.state);
        state == Some(MemberState::Active) && self.is_alive(node)
    }

    /// Returns true if a majority of `voters` is alive.
    fn has_live_majority(&self, voters: &[NodeId]) -> bool {
        let alive = voters.iter().filter(|&&node| self.is_alive(node)).count();
        voters.len() < 2 * alive
    }

    fn members<'s>(&'s self, nodes: &'s [NodeId]) -> impl Iterator<Item = &'a Member> + 's {
        nodes.iter().filter_map(|node| self.nodes.get(node)).map(|node| node.member)
    }
}

/// Returns the nodes that gain a replica in a move.
fn gaining(placement: &Placement) -> impl Iterator<Item = NodeId> + '_ {
    placement.wanted.iter().copied().filter(|node| !placement.replicas.contains(node))
}
