//! Tells a data directory that has lost what it had synced: a copy of an earlier time, or one on a
//! disk that does not keep its word.
//!
//! Raft rests on nodes that never forget a vote or an entry they have confirmed. So each node
//! counts the syncs of its log, in the log, and says the count with its messages. A message that
//! confirms something leaves after its sync: who relies on it has heard a count that includes it. A
//! process that began with a lower one is *outdated*, and nothing of it may reach a replica.
//!
//! Not here: where counts are kept, and what an outdated node does.

use std::collections::BTreeMap;

use crate::ids::NodeId;

/// How often the log of a data directory was synced: rises, also from one process to the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncCount(pub u64);

/// What a node says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Said {
    /// Drawn by its process.
    pub process: u64,
    /// What that process found in the data directory.
    pub at_start: SyncCount,
    /// What is durable there by now.
    pub now: SyncCount,
}

/// What is remembered of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heard {
    /// Who said it.
    pub process: u64,
    /// The highest that it said.
    pub count: SyncCount,
}

/// A process began with less than one before it had synced. Starting it again does not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it was heard at sync {} of its log, and has begun again at {}", heard.0, found.0)]
pub struct Outdated {
    /// What was said before.
    pub heard: SyncCount,
    /// What the data directory had.
    pub found: SyncCount,
}

/// What one node has heard of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncCounts(pub BTreeMap<NodeId, Heard>);

impl SyncCount {
    /// After one more sync.
    #[must_use]
    pub fn next(self) -> SyncCount {
        SyncCount(self.0.checked_add(1).expect("no disk syncs 2^64 times"))
    }
}

impl Said {
    /// Compares it with what was heard of the same node.
    ///
    /// # Errors
    /// When another process had come further than this one began.
    pub fn check(&self, heard: Option<Heard>) -> Result<(), Outdated> {
        match heard.filter(|heard| heard.process != self.process && self.at_start < heard.count) {
            Some(heard) => Err(Outdated { heard: heard.count, found: self.at_start }),
            None => Ok(()),
        }
    }
}

impl SyncCounts {
    /// Takes what a node says with its messages. One that says nothing is of a release that does
    /// not count, or was told by a person to go on all the same: what it said before is forgotten.
    ///
    /// # Errors
    /// When it is outdated; nothing changes then.
    pub fn hear(&mut self, node: NodeId, said: Option<Said>) -> Result<(), Outdated> {
        let Some(said) = said else {
            self.0.remove(&node);
            return Ok(());
        };
        let before = self.0.get(&node).copied();
        said.check(before)?;
        // A link that is made again may overtake the one before it.
        let count = before.map_or(said.now, |before| before.count.max(said.now));
        self.0.insert(node, Heard { process: said.process, count });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Process, count at its start, count now; and whether it is taken.
    fn check(story: &[(Option<[u64; 3]>, bool)]) {
        let mut counts = SyncCounts::default();
        for (place, (said, is_taken)) in story.iter().enumerate() {
            let said = said.map(|[process, at_start, now]| Said {
                process,
                at_start: SyncCount(at_start),
                now: SyncCount(now),
            });
            assert_eq!(counts.hear(NodeId(2), said).is_ok(), *is_taken, "{place} of {story:?}");
        }
    }

    #[test]
    fn who_starts_again_with_all_it_had_goes_on() {
        check(&[(Some([1, 0, 7]), true), (Some([2, 7, 7]), true), (Some([3, 9, 12]), true)]);
    }

    #[test]
    fn who_lacks_one_sync_is_refused_however_far_it_comes() {
        check(&[(Some([1, 0, 7]), true), (Some([2, 6, 6]), false), (Some([2, 6, 99]), false)]);
    }

    #[test]
    fn a_late_word_lowers_nothing() {
        check(&[(Some([1, 0, 7]), true), (Some([1, 0, 3]), true), (Some([2, 5, 5]), false)]);
    }

    #[test]
    fn a_copy_beside_its_original_is_refused_and_the_original_is_not() {
        check(&[(Some([1, 0, 7]), true), (Some([2, 5, 5]), false), (Some([1, 0, 8]), true)]);
    }

    #[test]
    fn who_says_nothing_begins_anew() {
        check(&[(Some([1, 0, 7]), true), (None, true), (Some([3, 2, 2]), true)]);
    }
}
