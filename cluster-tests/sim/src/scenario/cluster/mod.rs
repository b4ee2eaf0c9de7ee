//! The cluster scenario: the meta group and several partitions on three to six nodes.
//!
//! Nodes join, drain, leave and are lost. Owners move their groups to where the planner wants them,
//! and clients write and read through any node. The catalog, the planner, the steps of a move and
//! the replicas are the real ones. The runtime around them is simulated, as thinly as possible.
//!
//! | subject | modules |
//! |---|---|
//! | a node | [`node`], [`rpc`], [`catalog`], [`hibernation`] |
//! | the meta leader | [`meta_leader`] |
//! | moving replicas | [`placement`], [`removal`] |
//! | the outside world | [`config`], [`admin`], [`reads`], [`faults`], [`damage`] |
//! | an optional load | [`transactions`] |
//! | checking | [`checks`], [`convergence`] |

mod admin;
mod catalog;
mod checks;
mod config;
mod convergence;
mod damage;
mod faults;
mod hibernation;
mod meta_leader;
mod node;
mod placement;
mod reads;
mod removal;
mod rpc;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::ids::{GroupId, NodeId, Offset};
use alluvium_core::meta::MetaOutcome;
use alluvium_core::partition::{Appended, Command};
use alluvium_core::replica::{Envelope, Role, RoleChange};
use alluvium_core::time::Time;

use crate::harness::machine::Outcome;
use crate::harness::producer::Request;
use crate::harness::requests::Completion;
use crate::harness::{Config, Counter, Event, MILLI, Result, Rng, SECOND, Scenario, Tuning, World};
use admin::Joiner;
use catalog::Requester;
use config::ClusterConfig;
use node::{NodeState, ReplicaState};
use reads::Read;
use rpc::Rpc;
use transactions::{TransactionEvent, TransactionRequest, Transactions};

/// The state of the cluster scenario.
#[derive(Default)]
pub struct ClusterScenario {
    config: ClusterConfig,
    /// Every node that has joined or is trying to, in order of creation.
    joiners: Vec<Joiner>,
    /// The node that is given a lying disk when it joins.
    lying_node: Option<NodeId>,
    /// The indexes of the streams that have been created.
    streams: BTreeSet<usize>,
    /// The reads in progress, by id.
    reads: BTreeMap<u64, Read>,
    /// The highest end offset that a finished read of each partition has seen.
    read_ends: BTreeMap<GroupId, u64>,
    /// For each group, the index of the configuration that the catalog last recorded.
    recorded_configurations: BTreeMap<GroupId, usize>,
    /// The damaged replica of each partition that has one.
    damage: BTreeMap<GroupId, damage::Damage>,
    transactions: Transactions,
}

/// The events of the cluster scenario.
pub enum ClusterEvent {
    /// A node's heartbeat is due. The number is the boot in which it was scheduled.
    Heartbeat(NodeId, u64),
    /// An RPC from the first node reaches the second.
    Rpc(NodeId, NodeId, Box<Rpc>),
    /// A client starts a read of a partition at this node.
    StartRead(NodeId, GroupId),
    /// The read with this id reaches a node.
    Read(NodeId, u64),
    /// The joiner with this index sends a join request.
    Join(usize),
    /// The joiner with this index learns its node id.
    Joined(usize, NodeId),
    /// An operator creates the stream with this index.
    CreateStream(usize),
    /// An operator adds, drains, removes or reactivates a random node.
    Administer,
    /// An operator looks for lost nodes to remove.
    Repair,
    /// A partition's owner is cut off from all nodes, but not from clients.
    IsolateOwner,
    /// The meta leader is cut off from some nodes.
    CutOffMetaLeader,
    /// The segments of a random replica are found damaged.
    DamageSegments,
    /// The damaged replica of this partition has fetched good copies of its segments.
    SegmentsRepaired(GroupId),
    /// A random node finds its log corrupt.
    CorruptLog,
    /// An event of the transactions.
    Transaction(TransactionEvent),
}

/// The pending requests of the cluster scenario.
#[derive(Debug)]
pub enum ClusterRequest {
    /// A read index on a partition, for the read with this id that `reader` is serving.
    Frontier { read: u64, reader: NodeId },
    /// A read index on the meta group, for this node.
    CatalogIndex(NodeId),
    /// A catalog command.
    CatalogChange(Requester),
    /// A request of the transactions.
    Transaction(TransactionRequest),
}

impl Scenario for ClusterScenario {
    type Event = ClusterEvent;
    type NodeState = NodeState;
    type ReplicaState = ReplicaState;
    type Pending = ClusterRequest;

    const TUNING: Tuning = Tuning {
        // A node lost at the last moment must be declared dead, replaced and emptied, and groups
        // move only two at a time, one to each node.
        converges_within: 120 * SECOND,
        retry_backoff: 60 * MILLI,
        crash_all_one_in: 5,
        pauses_target_leader: false,
        delays_target_resume: false,
        spares_lying_disk: false,
        fetch_fails_early: false,
    };

    const COUNTERS: &[Counter] = &[
        Counter::SlowTick,
        Counter::LeaderLostInHibernation,
        Counter::MetaLeaderCutOff,
        Counter::NodeJoined,
        Counter::NodeDrained,
        Counter::NodeRemoved,
        Counter::NodeSilent,
        Counter::ReplicasRaised,
        Counter::AppendForwarded,
        Counter::ReadForwarded,
        Counter::ReadAtFollower,
        Counter::CatalogInstalled,
        Counter::FetchInterrupted,
        Counter::RemovalWaited,
        Counter::ZoneLost,
        Counter::SegmentsDamaged,
        Counter::DamagedLeaderHandedOver,
        Counter::LogCorrupted,
        Counter::FormerIdDecommissioned,
    ];

    fn draw(seed: u64, rng: &mut Rng) -> (Config, ClusterScenario) {
        let (common, config) = config::draw(seed, rng);
        (common, ClusterScenario { config, ..ClusterScenario::default() })
    }

    fn set_up(world: &mut World<Self>) -> Result {
        world.trace.log(0, format_args!("{:?}", world.scenario.config));
        world.bootstrap()?;
        world.schedule(world.config.read_every, Event::Read);
        world.schedule(admin::REPAIR_INTERVAL, ClusterEvent::Repair.into());
        let (common, cluster) = (&world.config, &world.scenario.config);
        let faults = [
            (common.reopen_every, Event::Reopen),
            (common.crash_every, Event::Crash),
            (common.pause_every, Event::Pause),
            (cluster.isolate_every, ClusterEvent::IsolateOwner.into()),
            (cluster.meta_cut_off_every, ClusterEvent::CutOffMetaLeader.into()),
            (common.split_every, Event::Split),
            (common.full_every, Event::FillDisk),
            (cluster.administer_every, ClusterEvent::Administer.into()),
            (common.lose_every, Event::LoseNode),
            (common.zone_outage_every, Event::ZoneOutage),
            (cluster.damage_every, ClusterEvent::DamageSegments.into()),
            (cluster.corrupt_every, ClusterEvent::CorruptLog.into()),
        ];
        for (every, event) in faults {
            world.schedule_fault(every, event);
        }
        Ok(())
    }

    fn on_event(world: &mut World<Self>, event: ClusterEvent) -> Result {
        match event {
            ClusterEvent::Heartbeat(id, boot) => world.heartbeat(id, boot)?,
            ClusterEvent::Rpc(from, to, rpc) => world.on_rpc(from, to, *rpc)?,
            ClusterEvent::StartRead(id, group) => world.start_read_at(id, group),
            ClusterEvent::Read(id, read) => world.on_read(id, read)?,
            ClusterEvent::Join(joiner) => world.request_join(joiner)?,
            ClusterEvent::Joined(joiner, id) => world.on_joined(joiner, id)?,
            ClusterEvent::CreateStream(stream) => world.create_stream(stream)?,
            ClusterEvent::Administer => world.administer()?,
            ClusterEvent::Repair => world.repair()?,
            ClusterEvent::IsolateOwner => world.isolate_owner(),
            ClusterEvent::CutOffMetaLeader => world.cut_off_meta_leader(),
            ClusterEvent::DamageSegments => world.damage_segments(),
            ClusterEvent::SegmentsRepaired(group) => world.repair_segments(group),
            ClusterEvent::CorruptLog => world.corrupt_log(),
            ClusterEvent::Transaction(event) => world.on_transaction_event(&event)?,
        }
        Ok(())
    }

    fn unconverged(world: &World<Self>) -> Option<String> {
        world.unconverged().or_else(|| world.unconverged_transaction())
    }

    fn start_node(world: &mut World<Self>, id: NodeId) -> Result {
        world.start_node(id)
    }

    fn may_lose(world: &World<Self>, id: NodeId) -> bool {
        world.may_lose(id)
    }

    fn replace_node(world: &mut World<Self>, id: NodeId) -> Result {
        world.replace_node(id)
    }

    fn on_tick(world: &mut World<Self>, id: NodeId) -> Result {
        world.tick(id)?;
        world.tick_transactions(id)
    }

    fn on_request(world: &mut World<Self>, id: NodeId, request: Request) -> Result {
        world.route(id, request, None)
    }

    fn on_completion(
        world: &mut World<Self>,
        id: NodeId,
        group: GroupId,
        pending: ClusterRequest,
        completion: Completion,
    ) -> Result {
        use ClusterRequest::{CatalogChange, CatalogIndex, Frontier};
        use Completion::{Applied, Failed, NotOwner, ReadReady};
        match (pending, completion) {
            (ClusterRequest::Transaction(request), completion) => {
                world.on_transaction_completion(id, group, request, &completion)?;
            }
            (Frontier { read, reader }, ReadReady(_)) => {
                world.send_frontier(id, group, read, reader)?
            }
            (Frontier { read, reader }, NotOwner(owner)) => {
                world.refuse_frontier(id, group, read, reader, owner);
            }
            (Frontier { read, reader }, Failed) => {
                world.refuse_frontier(id, group, read, reader, None)
            }
            (CatalogIndex(node), ReadReady(index)) if node == id => {
                world.on_catalog_index(id, Some(index))?;
            }
            (CatalogIndex(node), NotOwner(_) | Failed) if node == id => {
                world.node_mut(id).state.readiness = catalog::Readiness::Unknown;
            }
            (CatalogIndex(node), ReadReady(index)) => {
                world.call(id, node, Rpc::CatalogIndex(Some(index)));
            }
            (CatalogIndex(node), NotOwner(_)) => world.call(id, node, Rpc::CatalogIndex(None)),
            (CatalogChange(requester), Applied(Outcome::Catalog(outcome))) => {
                world.on_change_applied(id, requester, outcome);
            }
            // The requester times out and retries.
            (CatalogIndex(_), Failed) | (CatalogChange(_), NotOwner(_) | Failed) => {}
            (pending, completion) => return Err(completion.mismatch(id, group, &pending)),
        }
        Ok(())
    }

    fn start_read(world: &mut World<Self>) {
        let partitions = world.partitions();
        if !partitions.is_empty() {
            let (id, group) = (world.random_node(), *world.rng.pick(&partitions));
            world.start_read_at(id, group);
        }
    }

    fn maintenance_command(world: &mut World<Self>, id: NodeId, group: GroupId) -> Command {
        let end = world.node(id).end_offset(group).unwrap_or(0);
        Command::Retain { start: Offset(world.rng.between(0, end / 2 + 1)) }
    }

    fn on_receive(world: &mut World<Self>, envelope: Envelope) -> Option<Envelope> {
        let node = world.node_mut(envelope.to);
        if !node.accepts(envelope.from) {
            return None;
        }
        node.state.silence.heard(envelope.from);
        if world.scenario.transactions.is_enabled {
            world.take_closed_time(envelope)
        } else {
            Some(envelope)
        }
    }

    fn on_send(world: &mut World<Self>, envelopes: Vec<Envelope>) -> Vec<Envelope> {
        if !world.scenario.transactions.is_enabled {
            return envelopes;
        }
        envelopes.into_iter().map(|envelope| world.add_closed_time(envelope)).collect()
    }

    fn entry_time(world: &mut World<Self>, id: NodeId) -> Time {
        if world.scenario.transactions.is_enabled {
            world.cluster_time(id)
        } else {
            world.clock(id)
        }
    }

    fn on_events(world: &mut World<Self>, id: NodeId, group: GroupId, events: &Appended) -> Result {
        if world.scenario.transactions.is_enabled {
            world.record_events(id, group, events)?;
        }
        Ok(())
    }

    fn on_stop(state: &mut NodeState) {
        *state = NodeState {
            token: state.token,
            former: state.former,
            ticks: state.ticks,
            ..NodeState::default()
        };
    }

    fn on_role_change(world: &mut World<Self>, id: NodeId, group: GroupId, to: &RoleChange) {
        if let Some(leader) = to.leader {
            world.node_mut(id).state.owner_hints.insert(group, leader);
        }
        if let Some(hosted) = world.hosted_mut(id, group) {
            hosted.state.has_led |= to.role == Role::Leader;
            hosted.state.damaged_ticks = 0;
        }
    }

    fn on_catalog_commit(world: &mut World<Self>, id: NodeId, outcome: &MetaOutcome) -> Result {
        world.check_catalog_deletions(id)?;
        world.check_catalog_commit(id, outcome)
    }

    fn after_step(world: &mut World<Self>, id: NodeId, group: GroupId, advanced: bool) -> Result {
        world.serve_cuts(id, group)?;
        match (group == GroupId::META, advanced) {
            (true, true) => world.on_catalog_advanced(id),
            // The awaited index may be a new leader's empty entry, which applies no command.
            (true, false) => world.try_become_ready(id),
            (false, true) => world.serve_waiting_reads(id, group),
            (false, false) => Ok(()),
        }
    }
}

impl World<ClusterScenario> {
    /// Returns the partitions that have had a replica.
    fn partitions(&self) -> Vec<GroupId> {
        self.groups.keys().copied().filter(|group| *group != GroupId::META).collect()
    }
}
