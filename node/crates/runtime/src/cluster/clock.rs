//! This node's reading of the cluster's time, by the rules of [`alluvium_core::cluster_clock`].
//!
//! The clocks that count depend on the members that the node has heard since it started:
//!
//! | heard, itself included | the time is | data expires |
//! |---|---|---|
//! | a majority | what a majority of the members has reached | yes |
//! | fewer | what a majority of those heard has reached | no |
//!
//! A single node, and every node below cluster version [`TRANSACTIONS`], follows its own clock,
//! also when that is set back.

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_base::clock::{self, Moment, Stopwatch};
use alluvium_core::cluster_clock::{CEILING_LEAD, ClusterClock};
use alluvium_core::ids::NodeId;
use alluvium_core::meta::version::TRANSACTIONS;
use alluvium_core::time::Time;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// A sample that is at most this far behind is explained by its time in transit.
const TRANSIT_MAX: Duration = Duration::from_millis(100);

/// The time for which a peer's samples must stay behind before its clock counts as set back.
const SETBACK_WAIT: Duration = Duration::from_secs(2);

/// The offset from the cluster's time above which the node warns.
const OFFSET_SECONDS_MAX: f64 = 1.0;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// This node's reading of the cluster's time.
#[derive(Debug)]
pub struct NodeClock {
    me: NodeId,
    started: Stopwatch,
    state: Mutex<State>,
    /// Notified when the closed time comes near the ceiling.
    ceiling_due: Notify,
    /// The highest ceiling that is synced.
    ceiling: watch::Sender<Time>,
}

#[derive(Debug, Default)]
struct State {
    clock: ClusterClock,
    version: u32,
    members: Vec<NodeId>,
    /// Includes nodes that the local catalog does not list yet.
    peers: BTreeMap<NodeId, PeerClock>,
    /// The number of members whose clock is known, including this node.
    heard: usize,
    next_warning: Duration,
}

/// A peer's wall clock, without the samples that were delayed.
#[derive(Debug)]
struct PeerClock {
    /// What it showed when this node started.
    origin: Time,
    /// The arrival of the first sample in the current run of samples that are behind.
    behind_since: Option<Duration>,
}

impl NodeClock {
    pub(super) fn new(me: NodeId) -> NodeClock {
        NodeClock {
            me,
            started: Stopwatch::start(),
            state: Mutex::default(),
            ceiling_due: Notify::new(),
            ceiling: watch::Sender::new(Time::default()),
        }
    }

    /// Returns the time for a new log entry. It is after every closed time.
    pub fn now(&self) -> Time {
        let mut state = self.state.lock();
        if state.is_shared() {
            state.clock.now(self.started.elapsed())
        } else {
            clock::now().max(state.clock.closed().next())
        }
    }

    /// Returns the time by which ages are measured. Closed times do not advance it.
    pub fn physical(&self) -> Time {
        self.shared().unwrap_or_else(clock::now)
    }

    /// Returns the physical time, if enough members have been heard to delete data by it.
    pub fn for_expiry(&self) -> Option<Time> {
        let state = self.state.lock();
        let is_trusted = state.version < TRANSACTIONS || state.has_majority();
        drop(state);
        is_trusted.then(|| self.physical())
    }

    /// Returns the physical time, unless this node follows its own clock.
    pub(crate) fn shared(&self) -> Option<Time> {
        let state = self.state.lock();
        state.is_shared().then(|| state.clock.physical(self.started.elapsed()))?
    }

    /// Returns the seconds by which this node's wall clock is ahead of the cluster's time.
    pub fn offset_seconds(&self) -> f64 {
        self.shared().map_or(0.0, |time| clock::now().0.saturating_sub(time.0) as f64 / 1e6)
    }

    /// Promises that [`NodeClock::now`] is after `time` from here on.
    pub fn close(&self, time: Time) {
        let mut state = self.state.lock();
        if state.clock.closed() < time {
            state.clock.close(time);
            if !state.clock.is_durable(time.after(CEILING_LEAD / 2)) {
                self.ceiling_due.notify_one();
            }
        }
    }

    /// Returns the highest closed time.
    pub fn closed(&self) -> Time {
        self.state.lock().clock.closed()
    }

    /// Waits until `time`, which must be closed, would still be closed after a restart.
    pub async fn durable(&self, time: Time) {
        let mut ceiling = self.ceiling.subscribe();
        // This cannot fail, because `self` has the sender.
        let _ = ceiling.wait_for(|ceiling| time <= *ceiling).await;
    }

    /// Records the wall clock that a peer has sent, and warns if this node's clock is off.
    pub fn sample(&self, peer: NodeId, wall: Time) {
        let own = self.moment();
        self.state.lock().sample(self.me, own, peer, wall);
        let offset_seconds = self.offset_seconds();
        if OFFSET_SECONDS_MAX < offset_seconds.abs() && self.state.lock().take_warning(own.steady) {
            tracing::warn!(
                offset_seconds,
                "this node's clock differs from the cluster's time; synchronize the clocks of all \
                 nodes, for example with chrony"
            );
        }
    }

    /// Sets the members and the cluster version from the catalog.
    pub(super) fn configure(&self, members: Vec<NodeId>, version: u32) {
        let mut state = self.state.lock();
        state.members = members;
        state.version = version;
        state.choose_clocks(self.me, self.moment());
    }

    /// Returns true if this node is the only member.
    pub(super) fn is_alone(&self) -> bool {
        self.state.lock().members == [self.me]
    }

    /// Continues from the ceiling of an earlier process.
    pub(super) fn restart(&self, ceiling: Time) {
        self.state.lock().clock.close(ceiling);
        self.ceiling_synced(ceiling);
    }

    /// Waits for a ceiling to sync. None is due before this process closes a time.
    pub(super) async fn next_ceiling(&self) -> Time {
        loop {
            self.ceiling_due.notified().await;
            let own = self.moment();
            let mut state = self.state.lock();
            state.clock.sample(self.me, own.wall, own.steady);
            if let Some(ceiling) = state.clock.next_ceiling(own.steady) {
                // A node that still replays its catalog may have only its own, wrong clock.
                return ceiling.min(state.clock.closed().after(CEILING_LEAD));
            }
        }
    }

    /// Records that a ceiling is synced.
    pub(super) fn ceiling_synced(&self, ceiling: Time) {
        self.state.lock().clock.ceiling_synced(ceiling);
        self.ceiling.send_modify(|highest| *highest = ceiling.max(*highest));
    }

    fn moment(&self) -> Moment {
        // In this order, a pause between the two readings cannot advance the time.
        let wall = clock::now();
        Moment { wall, steady: self.started.elapsed() }
    }
}

impl State {
    fn is_shared(&self) -> bool {
        TRANSACTIONS <= self.version && 1 < self.heard
    }

    fn has_majority(&self) -> bool {
        self.members.len() / 2 < self.heard
    }

    fn sample(&mut self, me: NodeId, own: Moment, peer: NodeId, wall: Time) {
        // Among synchronized clocks, the time does not lag by the network's latency.
        let wall = if own.wall.since(wall) <= TRANSIT_MAX { wall.max(own.wall) } else { wall };
        let origin = wall.before(own.steady);
        if let Some(known) = self.peers.get_mut(&peer) {
            known.update(origin, own.steady);
            self.clock.sample(peer, known.origin, Duration::ZERO);
            self.clock.sample(me, own.wall, own.steady);
        } else {
            self.peers.insert(peer, PeerClock { origin, behind_since: None });
            self.choose_clocks(me, own);
        }
    }

    /// Decides whose clocks count, and passes on their latest samples.
    fn choose_clocks(&mut self, me: NodeId, own: Moment) {
        let mut heard = self.members.clone();
        heard.retain(|node| *node == me || self.peers.contains_key(node));
        self.heard = heard.len();
        let counted = if self.has_majority() { self.members.clone() } else { heard };
        self.clock.set_members(counted);
        self.clock.sample(me, own.wall, own.steady);
        for (node, peer) in &self.peers {
            self.clock.sample(*node, peer.origin, Duration::ZERO);
        }
    }

    fn take_warning(&mut self, elapsed: Duration) -> bool {
        let is_due = self.next_warning <= elapsed;
        if is_due {
            self.next_warning = elapsed + WARNING_INTERVAL;
        }
        is_due
    }
}

impl PeerClock {
    /// A delayed sample looks like a clock that was set back, but timely ones soon follow it.
    fn update(&mut self, origin: Time, elapsed: Duration) {
        let is_behind = TRANSIT_MAX < self.origin.since(origin);
        if !is_behind || *self.behind_since.get_or_insert(elapsed) + SETBACK_WAIT <= elapsed {
            *self = PeerClock { origin, behind_since: None };
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn first_of(members: u64, version: u32) -> NodeClock {
        let node = NodeClock::new(NodeId(1));
        node.configure((1..=members).map(NodeId).collect(), version);
        node
    }

    fn days_ahead(time: Time) -> i64 {
        (time.after(DAY / 2).0 - clock::now().0).div_euclid(86_400_000_000)
    }

    #[test]
    fn the_majority_counts_once_the_cluster_is_upgraded() {
        for (version, days) in [(TRANSACTIONS - 1, 0), (TRANSACTIONS, -1)] {
            let node = first_of(3, version);
            assert_eq!(days_ahead(node.now()), 0);
            node.sample(NodeId(2), clock::now().before(DAY));
            node.sample(NodeId(3), clock::now().before(DAY));
            assert_eq!(days_ahead(node.now()), days);
            assert_eq!(node.for_expiry().map(days_ahead), Some(days));
        }
    }

    #[test]
    fn a_minority_has_a_time_but_expires_nothing() {
        let node = first_of(5, TRANSACTIONS);
        node.sample(NodeId(2), clock::now().after(DAY));
        assert_eq!(days_ahead(node.now()), 0);
        assert_eq!(node.for_expiry(), None);
        node.sample(NodeId(3), clock::now());
        assert_eq!(node.for_expiry().map(days_ahead), Some(0));
    }

    #[test]
    fn a_sample_that_is_behind_counts_only_if_later_ones_confirm_it() {
        let right = Time(0).after(DAY);
        let mut peer = PeerClock { origin: right, behind_since: None };
        for (second, sample, expected) in
            [(60, Time(0), right), (60, right, right), (70, Time(0), right), (72, Time(0), Time(0))]
        {
            peer.update(sample, Duration::from_secs(second));
            assert_eq!(peer.origin, expected, "at {second} s");
        }
    }

    #[test]
    fn only_a_closed_time_needs_a_ceiling_and_it_survives_a_restart() {
        let node = first_of(1, TRANSACTIONS);
        node.close(Time::default());
        assert_eq!(node.next_ceiling().now_or_never(), None);

        let closed = node.now().after(DAY);
        node.close(closed);
        assert_eq!(node.durable(closed).now_or_never(), None);
        let ceiling = node.next_ceiling().now_or_never().unwrap();
        node.ceiling_synced(ceiling);
        assert_eq!(node.durable(closed).now_or_never(), Some(()));

        let node = first_of(1, TRANSACTIONS);
        node.restart(ceiling);
        assert!(closed < node.now());
        assert_eq!(node.for_expiry().map(days_ahead), Some(0));
        assert_eq!(node.next_ceiling().now_or_never(), None);
    }
}
