//! Divides the batches of a large load into groups, which their partitions log together.
//!
//! The client's window holds two groups, so that one arrives while the other is encoded.

use std::time::Duration;

use alluvium_proto::{LOAD_HEADER, LOAD_WINDOW_BATCHES};
use alluvium_service::node::Node;
use tonic::Request;

use super::ingest::WINDOW_BATCHES;

const GROUP_BATCHES_MAX: usize = LOAD_WINDOW_BATCHES * 2 / 5;
const GROUP_BYTES_MAX: usize = 64 << 20;

/// The time between two looks at the append budget while a load waits for it.
const BUDGET_POLL: Duration = Duration::from_millis(2);

/// Returns true if a call announces a large load.
pub(super) fn is_announced<T>(request: &Request<T>) -> bool {
    request.metadata().get(LOAD_HEADER).is_some_and(|value| value == "true")
}

/// Waits until a load may have another batch in flight. Beyond the window of any call, loads use
/// only half of the append budget, so that they do not make the node refuse other appends.
pub(super) async fn await_room(node: &Node, in_flight: impl Fn() -> usize) {
    while WINDOW_BATCHES < in_flight() && !node.appends.has_spare_budget() {
        tokio::time::sleep(BUDGET_POLL).await;
    }
}

/// The group that a call is receiving.
#[derive(Debug)]
pub(super) struct LoadGroup {
    bytes_max: usize,
    batches: usize,
    bytes: usize,
}

impl LoadGroup {
    /// Creates the first group, on a node with this append budget.
    pub(super) fn new(budget_bytes: usize) -> LoadGroup {
        LoadGroup { bytes_max: GROUP_BYTES_MAX.min(budget_bytes / 4), batches: 0, bytes: 0 }
    }

    /// Adds a batch. Returns true if its group has room for another.
    pub(super) fn add(&mut self, byte_count: usize) -> bool {
        (self.batches, self.bytes) = (self.batches + 1, self.bytes + byte_count);
        let has_room = self.batches < GROUP_BATCHES_MAX && self.bytes < self.bytes_max;
        if !has_room {
            (self.batches, self.bytes) = (0, 0);
        }
        has_room
    }
}
