//! A node's use of the catalog: it announces itself, sends heartbeats, submits changes, waits until
//! its copy is up to date, and then starts the replicas that are placed on it.

use alluvium_core::ids::{GroupId, Index, NodeId};
use alluvium_core::meta::{Addresses, Locality, MetaCommand, MetaOutcome, NodeReport};

use super::placement::is_placed_on;
use super::rpc::Rpc;
use super::{ClusterEvent, ClusterRequest, ClusterScenario};
use crate::harness::requests::Pending;
use crate::harness::{Result, SECOND, Violation, World};

/// Interval between the heartbeats of a node.
const HEARTBEAT_INTERVAL: u64 = SECOND;

/// Heartbeats without a meta leader after which a node announces itself again, to find out whether
/// it is still a member.
const LEADERLESS_HEARTBEATS_MAX: u32 = 10;

/// Timeout of a request for the meta group's read index.
const CATALOG_INDEX_TIMEOUT: u64 = 2 * SECOND;

/// The party that waits for the outcome of a catalog change.
#[derive(Clone, Copy, Debug)]
pub enum Requester {
    /// The outcome is not needed.
    None,
    /// A node that is announcing itself.
    Announcer(NodeId),
    /// The joiner with this index.
    Joiner(usize),
    /// The operator creating the stream with this index.
    StreamCreator(usize),
}

/// A catalog change that has not been proposed yet.
pub struct Change {
    /// The command.
    pub command: MetaCommand,
    /// The recipient of the outcome.
    pub requester: Requester,
}

/// The freshness of a node's catalog.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Readiness {
    /// The catalog may lack acknowledged changes.
    #[default]
    Unknown,
    /// A read index has been requested. The request is repeated after this time.
    Requested(u64),
    /// The catalog is catching up to this read index.
    CatchingUp(Index),
    /// The catalog holds every change that was acknowledged before the node started.
    Ready,
}

impl World<ClusterScenario> {
    /// Sends a heartbeat to the meta leader, and announces the node until the catalog accepts it.
    pub(super) fn heartbeat(&mut self, id: NodeId, boot: u64) -> Result {
        if !self.is_running(id, boot) {
            return Ok(());
        }
        let next = ClusterEvent::Heartbeat(id, boot).into();
        if let Some(until) = self.paused_until(id) {
            self.schedule_at(until, next);
            return Ok(());
        }
        self.schedule(HEARTBEAT_INTERVAL, next);
        let report = self.node_report(id);
        match self.node(id).known_leader(GroupId::META) {
            Some(leader) if leader == id => self.record_heartbeat(id, id, report),
            Some(leader) => self.call(id, leader, Rpc::Heartbeat(report)),
            None => {
                // A node that has been removed no longer hears from any leader.
                let state = &mut self.node_mut(id).state;
                state.leaderless_heartbeats += 1;
                if state.leaderless_heartbeats.is_multiple_of(LEADERLESS_HEARTBEATS_MAX) {
                    state.announced = false;
                }
            }
        }
        if self.node(id).state.announced { self.decommission_former(id) } else { self.announce(id) }
    }

    fn node_report(&self, id: NodeId) -> NodeReport {
        let full = self.is_disk_full(id);
        NodeReport {
            disk_used_bytes: if full { 100 } else { 10 },
            disk_total_bytes: 100,
            groups_led: self.node(id).groups_led() as u64,
            refuses_events: full,
        }
    }

    fn announce(&mut self, id: NodeId) -> Result {
        let node = self.node(id);
        let command = MetaCommand::Announce {
            node: id,
            token: node.state.token,
            name: format!("n{id}"),
            addresses: placeholder_addresses(),
            locality: self.locality(node.zone),
            versions: (1, 1),
            at: self.clock(id),
        };
        self.submit_change(id, command, Requester::Announcer(id))
    }

    /// Returns the locality that a node in this zone reports.
    pub(super) fn locality(&self, zone: u32) -> Locality {
        match self.config.zone_count {
            0 => Locality::new(),
            _ => vec![("zone".into(), format!("z{zone}"))],
        }
    }

    /// Handles the outcome of a node's announcement. A rejected node shuts down for good.
    pub(super) fn on_announced(&mut self, id: NodeId, outcome: &MetaOutcome) {
        let rejected = matches!(
            outcome,
            MetaOutcome::MemberRemoved { .. }
                | MetaOutcome::MemberRefused { .. }
                | MetaOutcome::MemberUnknown { .. }
        );
        let node = self.node_mut(id);
        if rejected {
            node.stop();
            node.gone = true;
            self.log(format_args!("{id} shuts down: {outcome:?}"));
        } else {
            node.state.announced = true;
            node.state.leaderless_heartbeats = 0;
        }
    }

    /// Handles a peer's claim that this node is not a member. The node announces itself again, and
    /// shuts down if that is rejected too.
    pub(super) fn on_not_member(&mut self, id: NodeId, is_final: bool) {
        if is_final {
            self.on_announced(id, &MetaOutcome::MemberRemoved { node: id });
        } else {
            self.node_mut(id).state.announced = false;
        }
    }

    /// Submits a catalog change at any node. A follower forwards it to the meta leader, or to a
    /// random voter if it knows no leader.
    pub(super) fn submit_change(
        &mut self,
        id: NodeId,
        command: MetaCommand,
        requester: Requester,
    ) -> Result {
        let change = Change { command, requester };
        let node = self.node(id);
        if node.leads(GroupId::META) {
            return self.propose_change(id, change);
        }
        let voters =
            node.placement(GroupId::META).map(|it| it.replicas.clone()).unwrap_or_default();
        let to = match node.known_leader(GroupId::META) {
            Some(leader) => leader,
            None if voters.is_empty() => return Ok(()),
            None => *self.rng.pick(&voters),
        };
        if to != id {
            self.call(id, to, Rpc::Change(Box::new(change)));
        }
        Ok(())
    }

    /// Proposes a catalog change, or drops it if the node is not the meta leader.
    pub(super) fn propose_change(&mut self, id: NodeId, change: Change) -> Result {
        let node = self.node(id);
        let Some(meta) = node.catalog().filter(|_| node.leads(GroupId::META)) else {
            return Ok(());
        };
        let refused = |error| Violation::fatal(format!("{id}: {:?}: {error}", change.command));
        let entry = meta.admit(&change.command).map_err(refused)?;
        let pending = Pending::Scenario(ClusterRequest::CatalogChange(change.requester));
        self.propose(id, GroupId::META, entry, pending)
    }

    /// Passes the outcome of a change that this node proposed to its requester.
    pub(super) fn on_change_applied(
        &mut self,
        id: NodeId,
        requester: Requester,
        outcome: MetaOutcome,
    ) {
        if matches!(outcome, MetaOutcome::Placed { .. }) {
            // A move has started or finished, so the next one need not wait.
            self.node_mut(id).state.meta_leader.plan_on_next_tick();
        }
        match requester {
            Requester::None => {}
            Requester::Announcer(node) if node == id => self.on_announced(id, &outcome),
            Requester::Announcer(node) => self.call(id, node, Rpc::Announced(outcome)),
            Requester::Joiner(joiner) => {
                if let MetaOutcome::Joined { node } = outcome {
                    self.send_client_message(ClusterEvent::Joined(joiner, node).into());
                }
            }
            Requester::StreamCreator(stream) => self.on_stream_created(id, stream),
        }
    }

    /// Requests the meta group's read index from its leader, until the node has one.
    pub(super) fn request_catalog_index(&mut self, id: NodeId) -> Result {
        let due = match self.node(id).state.readiness {
            Readiness::Unknown => true,
            Readiness::Requested(until) => until <= self.now,
            Readiness::CatchingUp(_) | Readiness::Ready => false,
        };
        let Some(leader) = self.node(id).known_leader(GroupId::META).filter(|_| due) else {
            return Ok(());
        };
        self.node_mut(id).state.readiness = Readiness::Requested(self.now + CATALOG_INDEX_TIMEOUT);
        if leader == id {
            return self.read_index(id, GroupId::META, ClusterRequest::CatalogIndex(id));
        }
        self.call(id, leader, Rpc::GetCatalogIndex);
        Ok(())
    }

    /// Handles the response to a read-index request. `None` means that the request failed.
    pub(super) fn on_catalog_index(&mut self, id: NodeId, index: Option<Index>) -> Result {
        let readiness = &mut self.node_mut(id).state.readiness;
        if matches!(readiness, Readiness::Requested(_)) {
            *readiness = index.map_or(Readiness::Unknown, Readiness::CatchingUp);
        }
        self.try_become_ready(id)
    }

    /// Marks the catalog as ready and starts the node's replicas, once the read index is applied.
    pub(super) fn try_become_ready(&mut self, id: NodeId) -> Result {
        let node = self.node_mut(id);
        let Readiness::CatchingUp(index) = node.state.readiness else { return Ok(()) };
        if node.replica(GroupId::META).is_none_or(|replica| replica.status().applied < index) {
            return Ok(());
        }
        node.state.readiness = Readiness::Ready;
        // Every replica on disk takes part in its group until the group releases it.
        let stored: Vec<GroupId> = node.disk.groups.keys().copied().collect();
        self.log(format_args!("{id} has an up-to-date catalog"));
        self.start_missing_replicas(id, &stored)
    }

    /// Reacts to a change in the node's catalog.
    pub(super) fn on_catalog_advanced(&mut self, id: NodeId) -> Result {
        self.try_become_ready(id)?;
        if self.node(id).state.readiness == Readiness::Ready {
            return self.start_missing_replicas(id, &[]);
        }
        Ok(())
    }

    /// Starts the replicas that the catalog places on the node, and those in `extra`. Unwanted
    /// replicas are removed separately, by [`super::removal`].
    fn start_missing_replicas(&mut self, id: NodeId, extra: &[GroupId]) -> Result {
        let node = self.node(id);
        let (boot, Some(meta)) = (node.boot, node.catalog()) else { return Ok(()) };
        let missing: Vec<(GroupId, Vec<NodeId>)> = meta
            .placements()
            .iter()
            .filter(|(group, _)| node.replica(**group).is_none())
            .filter(|(group, _)| extra.contains(group) || is_placed_on(meta, **group, id))
            .map(|(group, placement)| (*group, placement.initial.clone()))
            .collect();
        for (group, founders) in missing {
            self.start_group(id, group, founders)?;
            if !self.is_running(id, boot) {
                break;
            }
        }
        Ok(())
    }
}

/// Returns addresses for a member record. The simulation never connects to them.
pub(super) fn placeholder_addresses() -> Addresses {
    let address = || String::from("127.0.0.1:1");
    Addresses { client: address(), peer: address(), http: address(), pg: address() }
}
