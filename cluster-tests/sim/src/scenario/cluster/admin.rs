//! The operator: bootstraps the cluster, adds nodes, creates streams, and drains, reactivates and
//! removes nodes.
//!
//! In a run with zones, the first stream must survive the loss of a zone. The operator never
//! removes a node if that would leave all others in one zone, because the planner would keep that
//! node for ever.

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::meta::{MemberState, MetaCommand};
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_core::stream::{StreamDefinition, Survive};

use super::catalog::{Change, Requester, placeholder_addresses};
use super::{ClusterEvent, ClusterScenario};
use crate::harness::node::Node;
use crate::harness::{Mutant, Result, SECOND, World};

/// The operator does not shrink the cluster below this size.
const NODES_MIN: usize = 3;
/// The operator does not grow the cluster beyond this size.
const NODES_MAX: usize = 6;

/// Mean interval between the operator's checks for lost nodes.
pub const REPAIR_INTERVAL: u64 = 4 * SECOND;

/// An empty data directory that joins the cluster to become a node.
#[derive(Clone, Copy, Debug)]
pub struct Joiner {
    token: u128,
    zone: u32,
    joined: bool,
    /// The id under which the machine was a member until its log was found corrupt.
    former: Option<NodeId>,
}

impl World<ClusterScenario> {
    /// Starts the first node, and schedules the other initial nodes and the streams.
    pub(super) fn bootstrap(&mut self) -> Result {
        self.scenario.joiners.push(Joiner {
            token: 1,
            zone: self.next_zone(),
            joined: false,
            former: None,
        });
        self.on_joined(0, NodeId(1))?;
        let node_count = self.scenario.config.node_count;
        for _ in 1..node_count {
            let delay = self.rng.between(0, 8 * SECOND);
            self.add_joiner(self.next_zone(), delay);
        }
        for stream in 0..self.scenario.config.streams.len() {
            let delay = self.rng.between(SECOND, 12 * SECOND);
            self.schedule(delay, ClusterEvent::CreateStream(stream).into());
        }
        if self.config.lying_disk {
            let id = NodeId(self.rng.between(1, node_count + 1));
            self.log(format_args!("{id} gets a lying disk when it joins"));
            self.scenario.lying_node = Some(id);
        }
        Ok(())
    }

    fn next_zone(&self) -> u32 {
        self.zone_of_nth_node(self.scenario.joiners.len() as u64 + 1)
    }

    /// Creates a joiner that sends its first request after `delay`.
    pub(super) fn add_joiner(&mut self, zone: u32, delay: u64) {
        let index = self.scenario.joiners.len();
        self.scenario.joiners.push(Joiner {
            token: index as u128 + 1,
            zone,
            joined: false,
            former: None,
        });
        self.schedule(delay, ClusterEvent::Join(index).into());
    }

    /// Creates a joiner on the machine of `former`, which has set its data aside.
    pub(super) fn add_successor(&mut self, former: NodeId, delay: u64) {
        self.add_joiner(self.node(former).zone, delay);
        self.scenario.joiners.last_mut().expect("one was just added").former = Some(former);
    }

    /// Returns true if the machine of `former` will decommission that id without the operator.
    fn has_successor(&self, former: NodeId) -> bool {
        let former = Some(former);
        self.scenario.joiners.iter().any(|joiner| !joiner.joined && joiner.former == former)
            || self.nodes.values().any(|node| !node.gone && node.state.former == former)
    }

    /// Sends a join request through a random node, and repeats it until the joiner has an id.
    pub(super) fn request_join(&mut self, index: usize) -> Result {
        if self.scenario.joiners[index].joined {
            return Ok(());
        }
        self.schedule(SECOND, ClusterEvent::Join(index).into());
        if self.has_mutant(Mutant::JoinTokenRedrawn) {
            self.scenario.joiners[index].token = u128::from(self.rng.seed());
        }
        let contact = self.random_node();
        let Some(leader) = self.node(contact).known_leader(GroupId::META) else { return Ok(()) };
        if self.draw_fault(self.config.client_loss) || !self.is_responsive(leader) {
            return Ok(());
        }
        let Joiner { token, zone, .. } = self.scenario.joiners[index];
        let command = MetaCommand::Join {
            token,
            name: format!("d{index}"),
            addresses: placeholder_addresses(),
            locality: self.locality(zone),
            versions: (1, 1),
            at: self.clock(leader),
        };
        self.propose_change(leader, Change { command, requester: Requester::Joiner(index) })
    }

    /// Starts a joiner as a node with the id that it was assigned. Repeated responses are ignored.
    pub(super) fn on_joined(&mut self, index: usize, id: NodeId) -> Result {
        let joiner = &mut self.scenario.joiners[index];
        if std::mem::replace(&mut joiner.joined, true) {
            return Ok(());
        }
        let mut node = Node::<ClusterScenario>::new(id, joiner.zone);
        node.state.token = joiner.token;
        node.state.former = joiner.former;
        node.lying_disk = self.scenario.lying_node == Some(id);
        self.nodes.insert(id, node);
        self.log(format_args!("joiner {index} becomes {id}"));
        self.start_node(id)
    }

    /// Creates a stream through a random node, and repeats the request until it succeeds.
    pub(super) fn create_stream(&mut self, index: usize) -> Result {
        if self.scenario.streams.contains(&index) {
            return Ok(());
        }
        self.schedule(2 * SECOND, ClusterEvent::CreateStream(index).into());
        let contact = self.random_node();
        if !self.is_responsive(contact) {
            return Ok(());
        }
        let (definition, created_at) = (self.stream_definition(index), self.clock(contact));
        let command = MetaCommand::CreateStream { definition, if_not_exists: true, created_at };
        self.submit_change(contact, command, Requester::StreamCreator(index))
    }

    fn stream_definition(&self, index: usize) -> StreamDefinition {
        let id = Column::new("id", ColumnType::BigInt, false);
        let survives_zone = self.config.zone_count != 0 && index == 0;
        StreamDefinition {
            name: stream_name(index),
            schema: StreamSchema::new(vec![id]).expect("one column is a valid schema"),
            partition_by: vec![0],
            event_time: None,
            partitions: self.scenario.config.streams[index],
            retention: None,
            local_retention: None,
            replicas: 3,
            survive: if survives_zone { Survive::Zone } else { Survive::Node },
            locality: Vec::new(),
        }
    }

    /// Starts the producers of a stream once it is in the catalog of the meta leader `id`.
    pub(super) fn on_stream_created(&mut self, id: NodeId, index: usize) {
        let stream = self.node(id).catalog().and_then(|meta| meta.stream(&stream_name(index)));
        let Some(groups) = stream.map(|stream| stream.groups.clone()) else { return };
        if !self.scenario.streams.insert(index) {
            return;
        }
        for group in groups {
            for _ in 0..self.config.producer_count {
                let target = self.random_node();
                self.add_producer(group, target);
            }
        }
    }

    /// Returns true if every configured stream has been created.
    pub(super) fn all_streams_created(&self) -> bool {
        self.scenario.streams.len() == self.scenario.config.streams.len()
    }

    /// Adds a node, or tells a random one to leave, drain or become active.
    pub(super) fn administer(&mut self) -> Result {
        self.schedule_fault(self.scenario.config.administer_every, ClusterEvent::Administer.into());
        if self.faults_ended {
            return Ok(());
        }
        let contact = self.random_node();
        let Some(meta) = self.node(contact).catalog() else { return Ok(()) };
        let live = self.live_nodes();
        let members = meta.members().values().filter(|member| member.is_member());
        let member_count = members.clone().count();
        let staying: Vec<NodeId> = members
            .filter(|member| member.state != MemberState::Leaving && live.contains(&member.node))
            .map(|member| member.node)
            .collect();
        if staying.is_empty() {
            return Ok(());
        }
        let node = *self.rng.pick(&staying);
        let joining = self.scenario.joiners.iter().any(|joiner| !joiner.joined);
        let state = match self.rng.between(0, 5) {
            0 if member_count < NODES_MAX && !joining => {
                self.add_joiner(self.next_zone(), 0);
                return Ok(());
            }
            1 if NODES_MIN < staying.len() && self.zones_allow_leaving(node, staying) => {
                MemberState::Leaving
            }
            2 | 3 => MemberState::Draining,
            _ => MemberState::Active,
        };
        self.set_member_state(contact, node, state)
    }

    /// Returns true if the other staying nodes span two zones. All catalogs are consulted, because
    /// the one that `staying` came from may not yet know that another node is leaving.
    fn zones_allow_leaving(&self, node: NodeId, mut staying: Vec<NodeId>) -> bool {
        let is_leaving = |id: NodeId| {
            let catalogs = self.nodes.values().filter_map(Node::catalog);
            let mut states = catalogs.filter_map(|meta| meta.member(id)).map(|member| member.state);
            states.any(|state| matches!(state, MemberState::Leaving | MemberState::Removed))
        };
        staying.retain(|id| *id != node && !is_leaving(*id));
        self.spans_two_zones(&staying)
    }

    /// Marks lost nodes as leaving. After the faults end, it also reactivates drained nodes, so
    /// that every group has enough nodes.
    pub(super) fn repair(&mut self) -> Result {
        self.schedule_around(REPAIR_INTERVAL, ClusterEvent::Repair.into());
        let contact = self.random_node();
        let Some(meta) = self.node(contact).catalog() else { return Ok(()) };
        let is_lost = |id: NodeId| self.nodes.get(&id).is_some_and(|node| node.gone);
        let mut changes = Vec::new();
        for member in meta.members().values() {
            match member.state {
                MemberState::Active | MemberState::Draining
                    if is_lost(member.node) && !self.has_successor(member.node) =>
                {
                    changes.push((member.node, MemberState::Leaving));
                }
                MemberState::Draining if self.faults_ended => {
                    changes.push((member.node, MemberState::Active));
                }
                MemberState::Active
                | MemberState::Draining
                | MemberState::Leaving
                | MemberState::Removed => {}
            }
        }
        changes
            .into_iter()
            .try_for_each(|(node, state)| self.set_member_state(contact, node, state))
    }

    /// Changes the state of `node` with a command sent to `contact`.
    fn set_member_state(&mut self, contact: NodeId, node: NodeId, state: MemberState) -> Result {
        if !self.is_responsive(contact) {
            return Ok(());
        }
        self.log(format_args!("the operator sets {node} to {state} through {contact}"));
        let command = MetaCommand::SetMemberState { node, state, at: self.clock(contact) };
        self.submit_change(contact, command, Requester::None)
    }

    fn is_responsive(&self, id: NodeId) -> bool {
        self.is_up(id) && self.paused_until(id).is_none()
    }
}

/// Returns the name of the stream with this index.
pub(super) fn stream_name(index: usize) -> String {
    format!("s{index}")
}
