//! The nodes' clocks. All wall clocks jump within five seconds, and one is wrong by up to an hour.

use std::time::Duration;

use alluvium_core::cluster_clock::{CEILING_LEAD, ClusterClock};
use alluvium_core::ids::NodeId;
use alluvium_core::replica::Envelope;
use alluvium_core::time::Time;

use super::{ClusterScenario, TransactionEvent};
use crate::harness::{Counter, Event, Mutant, Result, SECOND, World};

/// The most by which a right clock is ahead.
const SKEW_MAX: u64 = 5 * SECOND;

/// The node with the wrong clock. It is not the first, which is for a while the only member.
const WRONG_NODE: NodeId = NodeId(2);
const HOUR: u64 = 3_600 * SECOND;

impl World<ClusterScenario> {
    /// Sets the clock of a starting node from its disk.
    pub fn restart_clock(&mut self, id: NodeId) {
        let ceiling = self.scenario.transactions.ceilings.get(&id).copied();
        let ceiling = ceiling.filter(|_| !self.has_mutant(Mutant::CeilingForgotten));
        self.transaction_state(id).clock = ClusterClock::restart(ceiling.unwrap_or_default());
    }

    /// Returns a node's reading of the cluster's time.
    pub fn cluster_time(&mut self, id: NodeId) -> Time {
        let elapsed = self.elapsed();
        self.transaction_state(id).clock.now(elapsed)
    }

    /// Returns the latest time that the right clocks and the ceilings of restarts can explain.
    pub(super) fn latest_plausible_time(&self) -> Time {
        self.true_time().after(Duration::from_micros(SKEW_MAX) + 2 * CEILING_LEAD)
    }

    fn elapsed(&self) -> Duration {
        Duration::from_micros(self.now)
    }

    fn true_time(&self) -> Time {
        Time((24 * HOUR + self.now).cast_signed())
    }

    pub(super) fn jump_clock(&mut self) {
        self.schedule_fault(self.scenario.transactions.jump_every, TransactionEvent::Jump.into());
        if self.rng.once_in(15) {
            // Put all clocks far ahead, so that they can fall back by more than an election takes.
            let ahead = self.nodes.keys().map(|id| (*id, SKEW_MAX.cast_signed()));
            self.scenario.transactions.clock_errors = ahead.collect();
            self.schedule_fault(2 * SECOND, TransactionEvent::Rewind.into());
        }
        let id = self.random_node();
        let error = if id == WRONG_NODE {
            self.rng.between(0, 2 * HOUR).cast_signed() - HOUR.cast_signed()
        } else {
            self.rng.between(0, SKEW_MAX).cast_signed()
        };
        self.log(format_args!("the clock of {id} is now off by {error} us"));
        self.coverage.count(Counter::ClockJumped);
        self.scenario.transactions.clock_errors.insert(id, error);
    }

    /// Sets all clocks back, and cuts off an owner or crashes all nodes. Only the closed time then
    /// keeps the next owners from using times that reads have fixed.
    pub(super) fn rewind_clocks(&mut self) -> Result {
        if self.faults_ended {
            return Ok(());
        }
        self.log(format_args!("all clocks jump back"));
        self.scenario.transactions.clock_errors.clear();
        if self.rng.coin() {
            return self.live_nodes().into_iter().try_for_each(|id| self.crash(id));
        }
        let owner = self.partitions().into_iter().find_map(|group| Some(self.leader(group)?.id));
        if let Some(owner) = owner {
            self.isolate_leader(owner, 3 * SECOND);
        }
        Ok(())
    }

    /// Gives a node the wall clocks of some of the members that can reach it, as their pings would.
    pub(super) fn sample_clocks(&mut self, id: NodeId) {
        let Some(catalog) = self.node(id).catalog() else { return };
        let members = catalog.members().values().filter(|member| member.is_member());
        let mut members: Vec<NodeId> = members.map(|member| member.node).collect();
        if self.has_mutant(Mutant::OwnClockTrusted) {
            members = vec![id];
        }
        self.transaction_state(id).clock.set_members(members.iter().copied());
        let elapsed = self.elapsed();
        for member in members {
            if self.is_up(member) && !self.links.is_blocked(member, id) && self.rng.once_in(5) {
                let error = self.scenario.transactions.clock_errors.get(&member).unwrap_or(&0);
                let wall = Time(self.true_time().0 + error);
                self.transaction_state(id).clock.sample(member, wall, elapsed);
            }
        }
    }

    /// Closes a time on a node's clock. Returns true if that is durable.
    pub(super) fn close_on_clock(&mut self, id: NodeId, time: Time) -> bool {
        let elapsed = self.elapsed();
        let boot = self.node(id).boot;
        let state = self.transaction_state(id);
        state.clock.close(time);
        let is_durable = state.clock.is_durable(time);
        if let Some(ceiling) =
            state.clock.next_ceiling(elapsed).filter(|_| !state.is_syncing_ceiling)
        {
            state.is_syncing_ceiling = true;
            let synced = TransactionEvent::CeilingSynced(id, boot, ceiling);
            self.schedule_around(self.config.sync, synced.into());
        }
        self.coverage.add(Counter::CeilingAwaited, u64::from(!is_durable));
        is_durable
    }

    pub(super) fn on_ceiling_synced(&mut self, id: NodeId, boot: u64, ceiling: Time) {
        if self.is_running(id, boot) {
            self.scenario.transactions.ceilings.insert(id, ceiling);
            let state = self.transaction_state(id);
            state.clock.ceiling_synced(ceiling);
            state.is_syncing_ceiling = false;
        }
    }

    /// Appends the sender's closed time to a Raft message.
    pub fn add_closed_time(&self, envelope: Envelope) -> Envelope {
        let mut closed = self.node(envelope.from).state.transactions.clock.closed();
        if self.has_mutant(Mutant::ClosedTimeNotSent) {
            closed = Time::default();
        }
        let bytes = [&envelope.bytes[..], &closed.0.to_le_bytes()].concat().into();
        Envelope { bytes, ..envelope }
    }

    /// Takes the closed time off a Raft message. The message is postponed until that is durable.
    pub fn take_closed_time(&mut self, mut envelope: Envelope) -> Option<Envelope> {
        let (message, closed) = envelope.bytes.split_last_chunk().expect("the sender added a time");
        let length = message.len();
        if !self.close_on_clock(envelope.to, Time(i64::from_le_bytes(*closed))) {
            self.schedule(self.config.sync, Event::Deliver(envelope));
            return None;
        }
        envelope.bytes.truncate(length);
        Some(envelope)
    }
}
