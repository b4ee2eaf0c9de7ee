//! Divides the batches of a large load into groups, which their partitions log together.
//!
//! A load's window holds two groups, so that one arrives while the other is encoded.

use alluvium_proto::LOAD_WINDOW_BATCHES;

const GROUP_BATCHES_MAX: usize = LOAD_WINDOW_BATCHES * 2 / 5;
pub(super) const GROUP_BYTES_MAX: usize = 64 << 20;

/// The group that a call is receiving.
#[derive(Debug)]
pub struct LoadGroup {
    bytes_max: usize,
    batches: usize,
    bytes: usize,
}

impl LoadGroup {
    /// Creates the first group, on a node with this append budget.
    #[must_use]
    pub fn new(budget_bytes: usize) -> LoadGroup {
        LoadGroup { bytes_max: GROUP_BYTES_MAX.min(budget_bytes / 4), batches: 0, bytes: 0 }
    }

    /// Adds a batch. Returns true if its group has room for another.
    pub fn add(&mut self, byte_count: usize) -> bool {
        (self.batches, self.bytes) = (self.batches + 1, self.bytes + byte_count);
        let has_room = self.batches < GROUP_BATCHES_MAX && self.bytes < self.bytes_max;
        if !has_room {
            self.end();
        }
        has_room
    }

    /// Lets the next batch begin a group.
    pub fn end(&mut self) {
        (self.batches, self.bytes) = (0, 0);
    }
}
