//! A cluster node: its extra state, start-up, ticks and request routing.

use std::collections::BTreeMap;

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::meta::locality::sites;
use alluvium_core::meta::{Meta, Placement};
use alluvium_core::replica::{FailureDetector, Input, ReplicaConfig, Sites};
use alluvium_core::stream::Survive;

use super::catalog::Readiness;
use super::meta_leader::MetaLeaderState;
use super::rpc::Rpc;
use super::transactions::TransactionState;
use super::{ClusterEvent, ClusterScenario};
use crate::harness::node::Node;
use crate::harness::producer::{Request, Response};
use crate::harness::requests::Caller;
use crate::harness::{Counter, Mutant, Result, World, to_index};

/// The extra state of a cluster node. Only `token`, `former` and `ticks` survive a crash.
#[derive(Default)]
pub struct NodeState {
    /// The join token, which identifies the node's data directory.
    pub token: u128,
    /// The id that the node had before it discarded a corrupt log.
    pub former: Option<NodeId>,
    /// Number of ticks so far.
    pub ticks: u32,
    /// The detector for silent peers.
    pub silence: FailureDetector,
    /// The freshness of the local catalog.
    pub readiness: Readiness,
    /// True if the catalog has accepted the node's announcement.
    pub announced: bool,
    /// Heartbeats without a known meta leader since the last accepted announcement.
    pub leaderless_heartbeats: u32,
    /// The most recently reported owner of each group.
    pub owner_hints: BTreeMap<GroupId, NodeId>,
    /// The state kept while the node leads the meta group.
    pub meta_leader: MetaLeaderState,
    /// The clock, and the transactions in progress.
    pub transactions: TransactionState,
}

/// The extra state of a replica on a cluster node.
pub struct ReplicaState {
    /// Ticks until the group's placement may be reported to the catalog again.
    pub report_backoff: u32,
    /// Ticks until the replica may ask to be released again.
    pub release_backoff: u32,
    /// True if the replica has ever been the leader.
    pub has_led: bool,
    /// The zone assignment that the replica was last given.
    pub sites: Sites,
    /// Consecutive ticks for which the replica has hibernated under a leader that is down.
    pub orphaned_ticks: u32,
    /// Ticks of this leadership in which the replica was damaged and could have handed over.
    pub damaged_ticks: u32,
}

impl Node<ClusterScenario> {
    /// Returns the node's copy of the catalog, which may be stale.
    pub(super) fn catalog(&self) -> Option<&Meta> {
        self.replica(GroupId::META)?.machine().catalog()
    }

    /// Returns a group's placement according to the node's catalog.
    pub(super) fn placement(&self, group: GroupId) -> Option<&Placement> {
        self.catalog()?.placement(group)
    }

    /// Returns the leader that the node's replica of a group knows.
    pub(super) fn known_leader(&self, group: GroupId) -> Option<NodeId> {
        self.replica(group)?.status().leader
    }

    /// Returns the node's best guess of a group's owner, unless that is the node itself. It
    /// consults its own replica, then the hints of other nodes, then the catalog's target.
    pub(super) fn remote_owner(&self, group: GroupId) -> Option<NodeId> {
        self.known_leader(group)
            .or_else(|| self.state.owner_hints.get(&group).copied())
            .or_else(|| Some(self.placement(group)?.leader))
            .filter(|owner| *owner != self.id)
    }

    /// Returns true unless the node's catalog says that the peer has been removed.
    pub(super) fn accepts(&self, peer: NodeId) -> bool {
        self.catalog().and_then(|meta| meta.member(peer)).is_none_or(|member| member.is_member())
    }

    /// Returns the failure domain that a group must survive according to the node's catalog.
    fn survive(&self, group: GroupId) -> Survive {
        let mut streams = self.catalog().into_iter().flat_map(Meta::stored_streams);
        let stream = streams.find(|stream| stream.groups.contains(&group));
        stream.map_or(Survive::Node, |stream| stream.definition.survive)
    }
}

impl World<ClusterScenario> {
    /// Starts a node's timers and its replica of the meta group. Its other replicas start once its
    /// catalog is up to date.
    pub(super) fn start_node(&mut self, id: NodeId) -> Result {
        self.draw_clock(id);
        self.restart_clock(id);
        let first_tick = self.start_process(id);
        self.schedule(first_tick, ClusterEvent::Heartbeat(id, self.node(id).boot).into());
        self.start_group(id, GroupId::META, vec![NodeId(1)])
    }

    /// Starts a node's replica of a group whose initial voters were `founders`.
    pub(super) fn start_group(
        &mut self,
        id: NodeId,
        group: GroupId,
        founders: Vec<NodeId>,
    ) -> Result {
        let is_partition = group != GroupId::META;
        self.register_group(group, founders, self.node(id).survive(group));
        let disk = &self.node(id).disk;
        if is_partition && !disk.groups.contains_key(&group) {
            let removed = disk.tombstones.contains_key(&group);
            self.coverage.count(if removed {
                Counter::ReplicaReadded
            } else {
                Counter::ReplicaAdded
            });
        }
        let sites = self.sites(id, group);
        let mut config = ReplicaConfig::new(group, id, self.rng.seed());
        config.idle_ticks_max = is_partition.then_some(self.scenario.config.idle_ticks_max);
        config.sites = sites.clone();
        let state = ReplicaState {
            report_backoff: 0,
            release_backoff: 0,
            has_led: false,
            sites,
            orphaned_ticks: 0,
            damaged_ticks: 0,
        };
        self.start_replica(config, state)?;

        // A sole voter and a partition's target owner campaign at once. Other replicas wait for
        // their election timeout.
        let node = self.node(id);
        let sole_voter =
            node.replica(group).is_some_and(|replica| replica.members().voters == [id]);
        let target_owner = node.placement(group).is_some_and(|placement| placement.leader == id);
        if sole_voter || is_partition && target_owner {
            return self.submit(id, group, Input::Campaign);
        }
        Ok(())
    }

    /// Ticks all replicas of a node and runs their periodic tasks.
    pub(super) fn tick(&mut self, id: NodeId) -> Result {
        let (boot, groups) = (self.node(id).boot, self.node(id).groups());
        self.detect_silent_peers(id)?;
        for group in groups {
            self.tick_replica(id, group)?;
            if !self.is_running(id, boot) {
                break;
            }
            if group == GroupId::META {
                self.request_catalog_index(id)?;
                self.tick_meta_leader(id)?;
            } else {
                self.check_damaged_leader(id, group)?;
                self.update_sites(id, group)?;
                self.drive_partition(id, group)?;
                self.request_release(id, group)?;
            }
            if !self.is_running(id, boot) {
                break;
            }
        }
        Ok(())
    }

    /// Returns the zone assignment for a replica according to its node's catalog.
    fn sites(&self, id: NodeId, group: GroupId) -> Sites {
        let node = self.node(id);
        let has_zones = self.config.zone_count != 0 && !self.has_mutant(Mutant::ZonesWithheld);
        match node.catalog().filter(|_| has_zones) {
            Some(meta) => sites(node.survive(group), meta.members()),
            None => Sites::Any,
        }
    }

    /// Gives a replica the current zone assignment if it has changed.
    fn update_sites(&mut self, id: NodeId, group: GroupId) -> Result {
        let sites = self.sites(id, group);
        match self.hosted_mut(id, group) {
            Some(hosted) if hosted.state.sites != sites => {
                hosted.state.sites = sites.clone();
                self.submit(id, group, Input::Sites(sites))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Serves a producer's request if the node owns the partition, and otherwise forwards it. A
    /// request is forwarded at most once; `via` is the node that forwarded it.
    pub(super) fn route(&mut self, id: NodeId, request: Request, via: Option<NodeId>) -> Result {
        if !self.is_up(id) {
            return Ok(());
        }
        let attempt = request.attempt();
        let group = self.producers[to_index(attempt.producer)].group;
        if self.node(id).leads(group) {
            return self.serve(id, group, request, via);
        }
        match self.node(id).remote_owner(group) {
            Some(owner) if via.is_none() => {
                self.coverage.count(Counter::AppendForwarded);
                self.call(id, owner, Rpc::Forward(request));
            }
            owner => self.respond(id, Caller { attempt, via }, Response::NotOwner(owner)),
        }
        Ok(())
    }
}
