//! Node faults: crashes, pauses, full disks and permanent losses.

use alluvium_core::ids::{GroupId, NodeId};

use super::network::Links;
use super::{Counter, Event, MILLI, Result, SECOND, Scenario, World};

impl<S: Scenario> World<S> {
    /// Crashes a random node, or occasionally all nodes.
    pub(super) fn inject_crash(&mut self) -> Result {
        self.schedule_fault(self.config.crash_every, Event::Crash);
        if self.faults_ended {
            return Ok(());
        }
        if self.config.crash_all && self.rng.once_in(S::TUNING.crash_all_one_in) {
            self.coverage.count(Counter::CrashOfAll);
            return self.live_nodes().into_iter().try_for_each(|id| self.crash(id));
        }
        let id = self.random_node();
        self.crash(id)
    }

    /// Crashes a node with probability `1 / one_in`. Called right after the node has issued a
    /// write, which is the most dangerous moment.
    pub(super) fn maybe_crash_at_write(&mut self, id: NodeId, one_in: u64) -> Result {
        if !self.faults_ended && self.rng.once_in(one_in) {
            self.coverage.count(Counter::CrashAtWrite);
            return self.crash(id);
        }
        Ok(())
    }

    /// Crashes a node, which loses a random suffix of its unsynced writes, and schedules its
    /// restart.
    ///
    /// A lying disk would also lose synced writes. Raft cannot tolerate a voter that forgets its
    /// votes and acknowledgements, and no software can detect one. Such a node therefore either
    /// loses power and is replaced like a lost node, or loses only its process and keeps all
    /// writes.
    pub fn crash(&mut self, id: NodeId) -> Result {
        if !self.is_up(id) {
            return Ok(());
        }
        let unsynced = self.node(id).disk.unsynced_count();
        let mut survivors = self.rng.between(0, unsynced + 1);
        let torn = self.rng.coin();
        if self.node(id).lying_disk {
            let loses_power = !S::TUNING.spares_lying_disk || self.rng.coin();
            if loses_power && S::may_lose(self, id) {
                self.coverage.count(Counter::SyncLied);
                return self.lose_node(id);
            }
            survivors = unsynced;
        }
        let node = self.node_mut(id);
        let was_fetching = node.replicas.values().any(|hosted| hosted.fetch.is_some());
        node.stop();
        let loss = node.disk.crash(survivors, torn);
        let boot = node.boot;
        self.log(format_args!("{id} crashes: {loss:?}"));
        self.coverage.count(Counter::Crash);
        self.coverage.add(Counter::FetchInterrupted, u64::from(was_fetching));
        self.coverage.add(Counter::WriteLost, loss.lost);
        self.coverage.add(Counter::WriteSurvived, loss.survived);
        self.coverage.add(Counter::WriteTorn, loss.torn);
        self.schedule_around(self.config.restart_after, Event::Restart(id, boot));
        Ok(())
    }

    /// Checks the disk of a crashed node and restarts it, unless it has been restarted or lost in
    /// the meantime.
    pub(super) fn restart(&mut self, id: NodeId, boot: u64) -> Result {
        let node = self.node(id);
        if node.boot != boot || node.up || node.gone {
            return Ok(());
        }
        let groups: Vec<GroupId> = node.disk.groups.keys().copied().collect();
        for group in groups {
            let (oracle, stored) = self.oracle_and_stored(id, group);
            oracle.on_restart(id, stored)?;
            // Unsynced entries that survived the crash are new to the oracle.
            oracle.on_durable(stored.entries.values())?;
        }
        self.coverage.count(Counter::Restart);
        self.log(format_args!("{id} restarts"));
        S::start_node(self, id)
    }

    /// Pauses a random node. The node does not notice the pause.
    pub(super) fn inject_pause(&mut self) {
        self.schedule_fault(self.config.pause_every, Event::Pause);
        let mut id = self.random_node();
        if S::TUNING.pauses_target_leader && self.rng.coin() {
            id = self.nodes.values().find(|node| node.groups_led() != 0).map_or(id, |node| node.id);
        }
        if self.faults_ended || !self.is_up(id) {
            return;
        }
        let duration = self.rng.around(self.config.pause_length);
        self.node_mut(id).paused_until = self.now + duration;
        self.coverage.count(Counter::Pause);
        if self.node(id).groups_led() != 0 && 2 * SECOND < duration {
            self.coverage.count(Counter::LeaderPaused);
        }
        self.log(format_args!("{id} pauses for {} ms", duration / MILLI));
    }

    /// Fills the disk of a random node for a while.
    pub(super) fn inject_full_disk(&mut self) {
        self.schedule_fault(self.config.full_every, Event::FillDisk);
        let id = self.random_node();
        if self.faults_ended || !self.is_up(id) {
            return;
        }
        let duration = self.rng.around(self.config.full_length);
        self.node_mut(id).full_until = self.now + duration;
        self.coverage.count(Counter::DiskFull);
        self.log(format_args!("{id} has a full disk for {} ms", duration / MILLI));
    }

    /// Destroys a random node and its disk, if its groups can survive that.
    pub(super) fn inject_node_loss(&mut self) -> Result {
        self.schedule_fault(self.config.lose_every, Event::LoseNode);
        let id = self.random_node();
        if self.faults_ended || !S::may_lose(self, id) {
            return Ok(());
        }
        self.lose_node(id)
    }

    fn lose_node(&mut self, id: NodeId) -> Result {
        self.log(format_args!("{id} is lost with its disk"));
        self.coverage.count(Counter::NodeLost);
        let node = self.node_mut(id);
        node.stop();
        node.gone = true;
        S::replace_node(self, id)
    }

    /// Ends fault injection: restores all links, resumes paused nodes, frees full disks and
    /// restarts crashed nodes.
    pub(super) fn end_faults(&mut self) -> Result {
        self.faults_ended = true;
        self.links = Links::default();
        self.config.jitter = 0;
        self.config.fetch = self.config.fetch.min(SECOND / 5);
        self.log(format_args!("the faults end"));
        let mut crashed = Vec::new();
        for node in self.nodes.values_mut().filter(|node| !node.gone) {
            node.paused_until = node.paused_until.min(self.now);
            node.full_until = node.full_until.min(self.now);
            // A node without replicas is a spare. It starts when it is given one.
            if !node.up && !node.disk.groups.is_empty() {
                crashed.push((node.id, node.boot));
            }
        }
        for (id, boot) in crashed {
            self.restart(id, boot)?;
        }
        S::after_faults(self)
    }
}
