//! Keeps the silent partitions of a fold from holding its windows back.
//!
//! A window is final once the lowest watermark has passed it. By default, a silent partition is
//! left out of that. With `idle_after`, it follows the clock. Both decide only when a group is
//! sent, so each subscription measures the silence by itself, and no state depends on it. An event
//! that the partition gets later changes its group as any other does, which is then sent again.

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::time::Time;
use alluvium_core::view::ViewOptions;

use super::reader::GroupsChanged;

/// The least silence after which a partition is left out. Producers pause for less than this.
const SILENCE_MIN: Duration = Duration::from_secs(5);

/// The partitions of a fold, as one subscription has seen them.
#[derive(Debug)]
pub struct Idleness {
    idle_after: Duration,
    rule: IdleRule,
    partitions: BTreeMap<PartitionNumber, Seen>,
}

/// The watermark with which a silent partition counts.
#[derive(Clone, Copy, Debug)]
enum IdleRule {
    /// The highest of all partitions. Only events make a window final.
    Highest,
    /// That of an event from `idle_after` ago.
    Clock { lateness: Duration },
}

#[derive(Debug)]
struct Seen {
    next: Offset,
    /// The time at which `next` was first seen.
    since: Time,
    watermark: Option<i64>,
}

impl Idleness {
    /// Returns `None` if the view waits for silent partitions for ever.
    pub fn of(options: &ViewOptions) -> Option<Idleness> {
        let lateness = options.lateness;
        let (idle_after, rule) = match options.idle_after {
            Some(idle_after) if idle_after == ViewOptions::FOREVER => return None,
            Some(idle_after) => (idle_after, IdleRule::Clock { lateness }),
            // The view waits for a silent partition as long as for a late event.
            None => {
                let delay = lateness.saturating_add(options.emit_final_after.unwrap_or_default());
                (delay.max(SILENCE_MIN), IdleRule::Highest)
            }
        };
        Some(Idleness { idle_after, rule, partitions: BTreeMap::new() })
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
            // A partition without events counts with the lowest watermark of the others.
            let own = changed.watermarks.get(partition).copied();
            seen.watermark = own.or(changed.watermark).or(seen.watermark);
        }
    }

    /// Returns the lowest watermark at a time.
    pub fn watermark(&self, now: Time) -> Option<i64> {
        let of_idle = match self.rule {
            IdleRule::Highest => self.partitions.values().filter_map(|seen| seen.watermark).max(),
            IdleRule::Clock { lateness } => Some(now.before(self.idle_after).before(lateness).0),
        };
        let watermarks = self.partitions.values().filter_map(|seen| {
            let is_idle = seen.since.after(self.idle_after) <= now;
            seen.watermark.max(of_idle.filter(|_| is_idle))
        });
        watermarks.min()
    }
}

#[cfg(test)]
mod tests {
    use alluvium_core::stream::Frontier;

    use super::*;

    const SECOND: i64 = 1_000_000;

    /// Returns the changes after which each partition has this next offset and this watermark.
    fn changed(partitions: [(u64, i64); 2]) -> GroupsChanged {
        let numbered = || (0..).map(PartitionNumber).zip(partitions);
        let offsets = numbered().map(|(partition, (next, _))| (partition, Offset(next)));
        let watermarks = numbered().map(|(partition, (_, watermark))| (partition, watermark));
        GroupsChanged {
            groups: Vec::new(),
            removed: Vec::new(),
            frontier: Frontier(offsets.collect()),
            watermark: partitions.iter().map(|(_, watermark)| *watermark).min(),
            watermarks: watermarks.collect(),
        }
    }

    #[test]
    fn a_partition_is_left_out_only_while_it_is_silent() {
        let emit_final_after = Some(Duration::from_secs(10));
        let options = ViewOptions { emit_final_after, ..ViewOptions::default() };
        let mut idleness = Idleness::of(&options).unwrap();
        idleness.observe(&changed([(1, 100), (1, 700)]), Time(0));
        assert_eq!(idleness.watermark(Time(9 * SECOND)), Some(100));
        assert_eq!(idleness.watermark(Time(10 * SECOND)), Some(700));

        idleness.observe(&changed([(2, 200), (1, 700)]), Time(11 * SECOND));
        assert_eq!(idleness.watermark(Time(20 * SECOND)), Some(200));
        assert_eq!(idleness.watermark(Time(99 * SECOND)), Some(700));

        let waiting = ViewOptions { idle_after: Some(ViewOptions::FOREVER), ..options };
        assert!(Idleness::of(&waiting).is_none());
    }
}
