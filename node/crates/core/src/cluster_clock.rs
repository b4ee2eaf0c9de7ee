//! A node's reading of the cluster's time, from which owners take the append times of events.
//!
//! The time has a physical and a logical part:
//!
//! - The physical part is the time that the clocks of a majority of the members have reached. A
//!   minority of wrong clocks can therefore not move it outside the range of the right ones.
//! - The logical part is the highest *closed* time, up to which a read may have fixed its events.
//!   No event may get an append time at or below it.
//!
//! The shell keeps the second promise across elections and restarts by three rules:
//!
//! 1. Every Raft message carries [`ClusterClock::closed`], and its receiver calls
//!    [`ClusterClock::close`]. A new owner thus learns from its voters what they had confirmed.
//! 2. A node acts on a message only once [`ClusterClock::is_durable`] is true of that time.
//! 3. A node syncs each [`ClusterClock::next_ceiling`], and restarts from the last one. The ceiling
//!    runs ahead of the time, so that few messages wait for it.
//!
//! The parameter `elapsed` is a reading of the node's monotonic clock.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::ids::NodeId;
use crate::time::Time;

/// How far a ceiling is ahead of the physical time. A restart can advance the time by this much.
pub const CEILING_LEAD: Duration = Duration::from_secs(1);

/// How far a ceiling is ahead of the closed time, at least. It is small because successive restarts
/// add it up.
const CEILING_LEAD_MIN: Duration = Duration::from_millis(10);

/// A node's reading of the cluster's time.
#[derive(Clone, Debug, Default)]
pub struct ClusterClock {
    /// For each member that has reported its clock, what that showed when `elapsed` was zero.
    origins: BTreeMap<NodeId, Option<Time>>,
    /// The highest origin that a majority of the members has reached.
    majority_origin: Option<Time>,
    /// The last result of [`ClusterClock::now`].
    latest: Time,
    closed: Time,
    /// The highest ceiling that is synced.
    ceiling: Time,
}

impl ClusterClock {
    /// Creates the clock of a node that has synced `ceiling`. Any time up to it may be closed.
    #[must_use]
    pub fn restart(ceiling: Time) -> ClusterClock {
        ClusterClock { closed: ceiling, ceiling, ..ClusterClock::default() }
    }

    /// Sets the members of the cluster, which include this node.
    pub fn set_members(&mut self, members: impl IntoIterator<Item = NodeId>) {
        let origin_of = |node| self.origins.get(&node).copied().flatten();
        self.origins = members.into_iter().map(|node| (node, origin_of(node))).collect();
        self.find_majority();
    }

    /// Records the wall clock of a member, which may be this node.
    pub fn sample(&mut self, member: NodeId, wall: Time, elapsed: Duration) {
        if let Some(origin) = self.origins.get_mut(&member) {
            *origin = Some(wall.before(elapsed));
            self.find_majority();
        }
    }

    fn find_majority(&mut self) {
        // A member without a sample sorts last, like a clock that is far behind.
        let mut origins: Vec<Option<Time>> = self.origins.values().copied().collect();
        origins.sort_unstable_by(|left, right| right.cmp(left));
        self.majority_origin = origins.get(origins.len() / 2).copied().flatten();
    }

    /// Returns the physical time, or `None` until a majority of the members has reported.
    #[must_use]
    pub fn physical(&self, elapsed: Duration) -> Option<Time> {
        self.majority_origin.map(|origin| origin.after(elapsed))
    }

    /// Returns the time for a new log entry. It is after every closed time, and never decreases.
    pub fn now(&mut self, elapsed: Duration) -> Time {
        let physical = self.physical(elapsed).unwrap_or_default();
        self.latest = self.latest.max(physical).max(self.closed.next());
        self.latest
    }

    /// Promises that [`ClusterClock::now`] is after `time` from here on.
    pub fn close(&mut self, time: Time) {
        self.closed = self.closed.max(time);
    }

    /// Returns the highest closed time.
    #[must_use]
    pub fn closed(&self) -> Time {
        self.closed
    }

    /// Returns true if `time` would still be closed after a restart.
    #[must_use]
    pub fn is_durable(&self, time: Time) -> bool {
        time <= self.ceiling
    }

    /// Returns the ceiling to sync, if one is due. None becomes due while no time is being closed.
    #[must_use]
    pub fn next_ceiling(&self, elapsed: Duration) -> Option<Time> {
        let ahead = self.physical(elapsed).unwrap_or_default().after(CEILING_LEAD);
        let next = ahead.max(self.closed.after(CEILING_LEAD_MIN));
        // Renew a ceiling that is half used, provided that the new one is well beyond it.
        let half = CEILING_LEAD / 2;
        let is_renewed = self.ceiling < self.closed.after(half) && self.ceiling.after(half) <= next;
        (is_renewed || !self.is_durable(self.closed)).then_some(next)
    }

    /// Records that a ceiling is synced.
    pub fn ceiling_synced(&mut self, ceiling: Time) {
        self.ceiling = self.ceiling.max(ceiling);
    }
}
