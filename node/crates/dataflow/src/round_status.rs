//! What the copy of a shard with stages tells the requests that wait for it, without its lock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::rounds::RoundId;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::RoundPosition;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::round_request::Counters;
use crate::snapshot::Snapshot;

/// The part of a copy that concerns its rounds.
#[derive(Debug, Default)]
pub(crate) struct RoundStatus {
    pub signal: watch::Sender<Signal>,
    /// The state after recent rounds, and after those that another generation inherits.
    pub kept: Mutex<BTreeMap<RoundId, Snapshot>>,
    /// The node that last supplied the blocks of each shard.
    pub sources: Mutex<BTreeMap<u32, Option<NodeId>>>,
    /// Taken in turn by those who add rounds, if this is the first holder of shard 0.
    pub turn: Arc<tokio::sync::Mutex<()>>,
    pub counters: Mutex<Counters>,
    /// A round up to which sent blocks may have erased rows, or 0.
    pub erased_through: AtomicU64,
}

/// The condition of the task that runs the rounds of a copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Signal {
    /// `None` unless the state is open.
    pub reached: Option<Reached>,
    pub is_running: bool,
    /// The reason for which the last task has ended early.
    pub error: Option<SqlError>,
}

/// See [`RoundPosition`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reached {
    pub run: u64,
    pub round: u64,
    pub action: u32,
    pub trimmed: u64,
}

impl Signal {
    /// Returns true if the copy has completed a round, and this many actions of the next.
    pub fn has_passed(&self, id: RoundId, actions: u32) -> bool {
        self.reached
            .is_some_and(|at| at.run == id.run && (id.number, actions) <= (at.round, at.action))
    }
}

impl RoundStatus {
    /// Tells the waiting requests of a position, or that the state is not open.
    pub fn publish(&self, position: Option<&RoundPosition>) {
        let reached = position.map(|&RoundPosition { run, round, action, trimmed, .. }| Reached {
            run,
            round,
            action,
            trimmed,
        });
        self.signal.send_modify(|signal| signal.reached = reached);
    }
}
