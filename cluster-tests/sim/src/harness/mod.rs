//! The simulator that both scenarios share.
//!
//! A [`World`] holds all state of a run and processes one [`Event`] at a time. Whatever differs
//! between the scenarios goes through the [`Scenario`] trait.
//!
//! | subject | modules |
//! |---|---|
//! | event loop | [`world`], [`queue`], [`rng`], [`config`] |
//! | a node | [`node`], [`machine`], [`effects`], [`requests`], [`checkpoints`] |
//! | its environment | [`network`], [`splits`], [`disk`], [`faults`], [`zones`] |
//! | load | [`producer`], [`clients`] |
//! | checking | [`oracle`], [`group`], [`violation`], [`coverage`], [`mutant`] |
//! | running and reporting | [`run`], [`summary`], [`trace`], [`hash`] |
//!
//! A run follows from the order of its random draws. Adding, removing or reordering a draw changes
//! the run of every seed, and with it the seeds that catch each mutant.

pub mod checkpoints;
pub mod clients;
pub mod config;
pub mod coverage;
pub mod disk;
pub mod effects;
pub mod faults;
pub mod group;
pub mod hash;
pub mod machine;
pub mod mutant;
pub mod network;
pub mod node;
pub mod oracle;
pub mod producer;
pub mod queue;
pub mod requests;
pub mod rng;
pub mod run;
pub mod splits;
pub mod summary;
pub mod trace;
pub mod violation;
pub mod world;
pub mod zones;

use std::fmt::Debug;

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::meta::MetaOutcome;
use alluvium_core::partition::{Appended, Command};
use alluvium_core::replica::{Envelope, RoleChange};
use alluvium_core::time::Time;

pub use config::{Config, MILLI, SECOND, Tuning};
pub use coverage::Counter;
pub use mutant::Mutant;
use producer::Request;
use requests::Completion;
pub use rng::Rng;
pub use violation::{Result, Violation, ensure};
pub use world::{Event, World};

/// The part of a simulation that the harness leaves open: how nodes are started and replaced, how
/// replicas are placed, and how requests are routed.
///
/// The implementing type is the scenario's own state, stored in [`World::scenario`].
pub trait Scenario: Sized {
    /// The scenario's own events.
    type Event;
    /// Extra state of a node.
    type NodeState: Default;
    /// Extra in-memory state of a replica.
    type ReplicaState;
    /// The scenario's own kinds of pending request.
    type Pending: Debug;

    /// Harness parameters that are the same for every seed.
    const TUNING: Tuning;
    /// The counters that this scenario must hit in addition to [`Counter::COMMON`].
    const COUNTERS: &[Counter];

    /// Draws the configuration of a run.
    fn draw(seed: u64, rng: &mut Rng) -> (Config, Self);

    /// Creates the first nodes and schedules the load and the faults.
    fn set_up(world: &mut World<Self>) -> Result;

    /// Handles one of the scenario's own events.
    fn on_event(world: &mut World<Self>, event: Self::Event) -> Result;

    /// Describes why the run has not converged, or returns `None` if it has.
    fn unconverged(world: &World<Self>) -> Option<String>;

    /// Starts the process of a node from the contents of its disk.
    fn start_node(world: &mut World<Self>, id: NodeId) -> Result;

    /// Returns true if every group can survive the permanent loss of this node.
    fn may_lose(world: &World<Self>, id: NodeId) -> bool;

    /// Brings in a replacement for a node that was lost with its disk.
    fn replace_node(world: &mut World<Self>, id: NodeId) -> Result;

    /// Handles a tick of a running node.
    fn on_tick(world: &mut World<Self>, id: NodeId) -> Result;

    /// Routes a producer's request that has reached a node. The node may be down, but not paused.
    fn on_request(world: &mut World<Self>, id: NodeId, request: Request) -> Result;

    /// Completes one of the scenario's own pending requests.
    fn on_completion(
        world: &mut World<Self>,
        id: NodeId,
        group: GroupId,
        pending: Self::Pending,
        completion: Completion,
    ) -> Result;

    /// Starts a linearizable read at a random node.
    fn start_read(world: &mut World<Self>);

    /// Draws a command that the owner of a partition proposes on its own, such as retention.
    fn maintenance_command(world: &mut World<Self>, id: NodeId, group: GroupId) -> Command;

    /// Filters or rewrites a Raft message before the receiving replica sees it.
    fn on_receive(world: &mut World<Self>, envelope: Envelope) -> Option<Envelope>;

    /// Rewrites Raft messages before they enter the network.
    fn on_send(_world: &mut World<Self>, envelopes: Vec<Envelope>) -> Vec<Envelope> {
        envelopes
    }

    /// Returns the time that an owner gives to an entry.
    fn entry_time(world: &mut World<Self>, id: NodeId) -> Time {
        world.clock(id)
    }

    /// Called when events are applied for the first time on any node.
    fn on_events(
        _world: &mut World<Self>,
        _id: NodeId,
        _group: GroupId,
        _events: &Appended,
    ) -> Result {
        Ok(())
    }

    /// Discards the in-memory part of a node's extra state when its process stops.
    fn on_stop(_state: &mut Self::NodeState) {}

    /// Called when a replica's role or known leader changes.
    fn on_role_change(_world: &mut World<Self>, _id: NodeId, _group: GroupId, _to: &RoleChange) {}

    /// Called when a catalog command is applied for the first time on any node.
    fn on_catalog_commit(_world: &mut World<Self>, _id: NodeId, _outcome: &MetaOutcome) -> Result {
        Ok(())
    }

    /// Called after the effects of a replica's step are performed, if the node is still running.
    /// `advanced` is true if the step applied commands or installed a checkpoint.
    fn after_step(
        _world: &mut World<Self>,
        _id: NodeId,
        _group: GroupId,
        _advanced: bool,
    ) -> Result {
        Ok(())
    }

    /// Called when fault injection has ended and all crashed nodes have restarted.
    fn after_faults(_world: &mut World<Self>) -> Result {
        Ok(())
    }
}

/// Converts a small number, such as a producer id, to an index.
pub fn to_index(number: u64) -> usize {
    usize::try_from(number).expect("the number is small")
}
