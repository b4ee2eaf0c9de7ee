//! Chooses among the copies of a dataflow that may have different state (ADR 0023).
//!
//! A copy whose state has come to depend on its position draws a random number, its *variant*.
//! Copies with equal variants have equal state at equal frontiers. The first variant that is
//! reported counts for as long as a live holder has it. A copy with another imports that state.
//!
//! Invariant: all reports about one shard are of the same variant.

use super::holds::{FlushedCopy, History};

impl History {
    /// Returns the variant that all copies of a shard must have, if a live holder has reported one.
    #[must_use]
    pub fn variant(&self, shard: u32) -> Option<u64> {
        let mut holders = self.holders.iter().filter(|copy| copy.shard == shard);
        holders.any(|copy| self.flushed.contains_key(copy)).then(|| self.last_variant(shard))
    }

    /// Records a report, unless another variant counts.
    pub(super) fn record(&mut self, copy: FlushedCopy) {
        let shard = copy.id.shard;
        self.flushed.remove(&copy.id);
        let is_superseded = self.variant(shard).is_some_and(|chosen| chosen != copy.variant);
        if copy.positions.is_empty() || is_superseded {
            return;
        }

        // The nodes that have the former variant must import the state when they return.
        if self.last_variant(shard) != copy.variant {
            self.flushed.retain(|other, _| other.shard != shard);
            self.variants.insert(shard, copy.variant);
        }
        self.flushed.insert(copy.id, copy.positions);
    }

    fn last_variant(&self, shard: u32) -> u64 {
        self.variants.get(&shard).copied().unwrap_or(0)
    }
}
