//! Implements `idle_after` for the subscribers of a fold.
//!
//! A window is final once the lowest watermark has passed it. A partition that has had no event for
//! `idle_after` follows the clock instead of holding that back. This decides only when a group is
//! sent, so each subscription measures the silence by itself, and no state depends on it.

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::time::Time;
use alluvium_core::view::ViewOptions;

use super::reader::GroupsChanged;

/// The partitions of a fold, as one subscription has seen them.
#[derive(Debug)]
pub struct Idleness {
    idle_after: Duration,
    lateness: Duration,
    partitions: BTreeMap<PartitionNumber, Seen>,
}

#[derive(Debug)]
struct Seen {
    next: Offset,
    /// The time at which `next` was first seen.
    since: Time,
    watermark: Option<i64>,
}

impl Idleness {
    /// Returns `None` if the view has no `idle_after`.
    pub fn of(options: &ViewOptions) -> Option<Idleness> {
        let idle_after = options.idle_after?;
        Some(Idleness { idle_after, lateness: options.lateness, partitions: BTreeMap::new() })
    }

    /// Records the positions of the partitions after some changes.
    pub fn observe(&mut self, changed: &GroupsChanged, now: Time) {
        for (partition, &next) in &changed.frontier.0 {
            let first = Seen { next, since: now, watermark: None };
            let seen = self.partitions.entry(*partition).or_insert(first);
            if seen.next != next {
                seen.next = next;
                seen.since = now;
            }
            // A snapshot has only the lowest watermark.
            let own = changed.watermarks.get(partition).copied();
            seen.watermark = seen.watermark.max(own).max(changed.watermark);
        }
    }

    /// Returns the lowest watermark at a time.
    pub fn watermark(&self, now: Time) -> Option<i64> {
        let of_clock = now.before(self.idle_after).before(self.lateness).0;
        let watermarks = self.partitions.values().filter_map(|seen| {
            let is_idle = seen.since.after(self.idle_after) <= now;
            seen.watermark.max(is_idle.then_some(of_clock))
        });
        watermarks.min()
    }
}
