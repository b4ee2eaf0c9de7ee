//! The memory budget for view groups on this node, divided evenly among all view partitions.
//!
//! A view partition keeps as many groups in memory as its share allows; the rest are in the
//! database. Groups changed since the last checkpoint cannot be evicted. So a partition above its
//! share checkpoints immediately, and one far above it pauses until the checkpoint is written.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The smallest share, which keeps a few small groups in memory however many views there are.
const SHARE_MIN: usize = 16 << 10;

/// The largest share, which bounds the size of one checkpoint.
const SHARE_MAX: usize = 256 << 20;

/// The multiple of its share above which a partition waits for its checkpoint.
const WAITS_ABOVE: usize = 2;

/// The memory budget shared by all view partitions.
#[derive(Debug)]
pub struct GroupMemory {
    bytes: usize,
    parts: AtomicUsize,
}

/// The share of one view partition, returned on drop.
#[derive(Debug)]
pub struct Share(Arc<GroupMemory>);

/// A view partition's remaining memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Headroom {
    /// It is within its share.
    Enough,
    /// It is above its share. A checkpoint will allow eviction.
    Little,
    /// It is so far above its share that folding must wait for a checkpoint.
    None,
}

impl GroupMemory {
    /// Creates a budget of `bytes` in total.
    pub fn new(bytes: usize) -> Arc<GroupMemory> {
        Arc::new(GroupMemory { bytes, parts: AtomicUsize::new(0) })
    }

    /// Adds a share, which shrinks the others.
    pub fn join(self: &Arc<GroupMemory>) -> Share {
        self.parts.fetch_add(1, Ordering::Relaxed);
        Share(Arc::clone(self))
    }
}

impl Share {
    /// Returns the current size of the share.
    pub fn bytes(&self) -> usize {
        let parts = self.0.parts.load(Ordering::Relaxed).max(1);
        (self.0.bytes / parts).clamp(SHARE_MIN, SHARE_MAX)
    }

    /// Classifies a usage of `taken_bytes` against the share.
    pub fn room(&self, taken_bytes: usize) -> Headroom {
        let share = self.bytes();
        if taken_bytes <= share {
            Headroom::Enough
        } else if taken_bytes <= WAITS_ABOVE * share {
            Headroom::Little
        } else {
            Headroom::None
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.0.parts.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_shared_evenly() {
        let memory = GroupMemory::new(100 << 20);
        let first = memory.join();
        assert_eq!(first.bytes(), 100 << 20);
        let others: Vec<Share> = (0..3).map(|_| memory.join()).collect();
        assert_eq!(first.bytes(), 25 << 20);
        let room = |mebibytes: usize| first.room(mebibytes << 20);
        assert_eq!(
            [25, 26, 50, 51].map(room),
            [Headroom::Enough, Headroom::Little, Headroom::Little, Headroom::None]
        );
        drop(others);
        assert_eq!(first.bytes(), 100 << 20);
        let many: Vec<Share> = (0..10_000).map(|_| memory.join()).collect();
        assert_eq!(many[0].bytes(), SHARE_MIN);
        assert_eq!(GroupMemory::new(usize::MAX).join().bytes(), SHARE_MAX);
    }
}
