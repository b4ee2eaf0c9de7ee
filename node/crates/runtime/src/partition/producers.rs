//! The owner's commands that expire anonymous producers and keep named ones.

use std::time::Duration;

use alluvium_core::meta::KEEPS_HISTORY;
use alluvium_core::partition::Command;

use super::PartitionActor;

/// The interval at which an owner with producers writes the time to its log, so that idle producers
/// expire identically on every replica.
const CLOCK_INTERVAL: Duration = Duration::from_secs(3_600);

impl PartitionActor {
    /// Stops the expiry of named producers, once every member understands the command. Call this
    /// before proposing a command that could expire one.
    pub(super) fn keep_named_producers(&mut self) {
        let is_due = self.shell.leads() && !self.shell.machine().keeps_named_producers();
        if is_due && KEEPS_HISTORY <= self.peers.cluster().known().version {
            self.propose_own(&Command::Expire { producers: Vec::new() });
        }
    }

    /// Advances the partition's time, and expires the idle producers that the catalog does not
    /// keep.
    pub(super) fn expire_producers(&mut self) {
        let Some(now) = self.peers.cluster().clock().for_expiry() else { return };
        if now.since(self.clocked_at) < CLOCK_INTERVAL {
            return;
        }
        self.clocked_at = now;
        let (known, machine) = (self.peers.cluster().known(), self.shell.machine());
        let expiring = || machine.producers().filter(|(id, _)| !known.named_producers.contains(id));
        if expiring().next().is_none() {
            return;
        }
        let producers: Vec<_> =
            expiring().filter(|(_, state)| state.is_idle(now)).map(|(id, _)| id).collect();
        let is_listed = machine.keeps_named_producers() && !producers.is_empty();
        let command = Command::Clock { now: self.peers.cluster().clock().now() };
        self.propose_own(&command);
        if is_listed {
            self.propose_own(&Command::Expire { producers });
        }
    }
}
