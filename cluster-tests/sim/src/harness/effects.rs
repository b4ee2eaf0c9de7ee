//! The effect loop of a node: it steps a replica and performs the resulting effects, as the real
//! runtime does, but on the simulated network and disk.
//!
//! Messages that need no durability are sent at once. Writes become durable in order, and only then
//! are the messages held for them released.

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::invariant::Invariant;
use alluvium_core::partition::{self, Appended, LoadChange, Release};
use alluvium_core::replica::{
    Applied, Effects, Held, Input, LogPosition, Role, RoleChange, Writes,
};

use super::disk::{AfterSync, Op, SyncMode};
use super::machine::Outcome;
use super::requests::Completion;
use super::world::Timer;
use super::{Counter, Mutant, Result, SECOND, Scenario, Violation, World, ensure};

impl<S: Scenario> World<S> {
    /// Passes an input to a replica, if it is running, and performs the effects. With
    /// [`super::Config::input_linger`], inputs queue up as in an actor's mailbox.
    pub fn submit(&mut self, id: NodeId, group: GroupId, input: Input) -> Result {
        let linger = self.config.input_linger;
        let Some(hosted) = self.hosted_mut(id, group) else { return Ok(()) };
        if linger == 0 {
            let effects = hosted.replica.step(input);
            return self.perform(id, group, effects);
        }
        hosted.inbox.push(input);
        if hosted.inbox.len() == 1 {
            let delay = self.rng.between(0, linger);
            self.set_timer(id, delay, Timer::DrainInbox(group));
        }
        Ok(())
    }

    /// Steps all queued inputs of a replica together.
    pub(super) fn drain_inbox(&mut self, id: NodeId, group: GroupId) -> Result {
        let Some(hosted) = self.hosted_mut(id, group) else { return Ok(()) };
        let inputs = std::mem::take(&mut hosted.inbox);
        let batched = 1 < inputs.len();
        let effects = hosted.replica.step_all(inputs);
        self.coverage.add(Counter::InputsBatched, u64::from(batched));
        self.perform(id, group, effects)
    }

    fn perform(&mut self, id: NodeId, group: GroupId, effects: Effects<Outcome>) -> Result {
        let Effects { sends, writes, held, applied, replies, .. } = effects;
        if let Some(stopped) = effects.stopped {
            return Err(Violation::fatal(format!("{id} {group} stopped: {stopped}")));
        }
        if let Some(refused) = effects.refused.first() {
            return Err(Violation::fatal(format!("{id} {group}: {refused}")));
        }
        let boot = self.node(id).boot;
        let advanced = effects.installed.is_some() || !applied.is_empty();
        if let Some(change) = effects.role_changed {
            self.on_role_change(id, group, &change)?;
        }
        if let Some(position) = effects.installed {
            self.on_install(id, group, position)?;
        }
        self.check_configuration(id, group)?;
        self.on_applied(id, group, applied)?;
        for reply in replies {
            self.on_reply(id, &reply)?;
        }
        self.send(sends);
        if let Some(fetch) = effects.fetch {
            self.start_fetch(id, group, fetch);
        }
        match writes {
            Some(writes) => self.write(id, group, writes, held)?,
            None => ensure(Invariant::ProofMatchesWrites, held.is_empty(), || {
                format!("{id} {group} holds messages without a write")
            })?,
        }
        if effects.checkpoint_wanted && self.is_running(id, boot) {
            self.offer_checkpoint(id, group)?;
        }
        if self.is_running(id, boot) {
            S::after_step(self, id, group, advanced)?;
        }
        Ok(())
    }

    fn on_role_change(&mut self, id: NodeId, group: GroupId, change: &RoleChange) -> Result {
        self.log(format_args!("{id} {group} is {:?} in {}", change.role, change.term));
        S::on_role_change(self, id, group, change);
        if change.role != Role::Leader {
            return Ok(());
        }
        self.coverage.count(Counter::LeaderElected);
        if self.group_mut(group).transfer_target.take() == Some(id) {
            self.coverage.count(Counter::TransferDone);
        }
        let (oracle, stored) = self.oracle_and_stored(id, group);
        oracle.on_elected(id, change.term, stored)
    }

    fn on_install(&mut self, id: NodeId, group: GroupId, at: LogPosition) -> Result {
        self.log(format_args!("{id} {group} installed checkpoint {at}"));
        self.coverage.count(Counter::CheckpointInstalled);
        if group == GroupId::META {
            self.coverage.count(Counter::CatalogInstalled);
        }
        let hosted = self.hosted_mut(id, group).expect("the replica has just stepped");
        hosted.checked = 0;
        let state = hosted.replica.machine().state_hash();
        self.groups[&group].oracle.on_install(id, at, state)
    }

    /// Checks applied commands against the oracle and completes the requests that proposed them.
    fn on_applied(&mut self, id: NodeId, group: GroupId, applied: Vec<Applied<Outcome>>) -> Result {
        if applied.is_empty() {
            return Ok(());
        }
        let hosted = self.hosted_mut(id, group).expect("the replica has just stepped");
        let term = hosted.replica.status().term;
        let history = hosted.replica.machine().history()[hosted.checked..].to_vec();
        hosted.checked += history.len();
        ensure(Invariant::AppliedInOrder, history.len() == applied.len(), || {
            format!(
                "{id} {group} applied {} commands and reported {}",
                history.len(),
                applied.len()
            )
        })?;
        for (command, (index, state)) in applied.into_iter().zip(history) {
            let at = LogPosition { index: command.index, term: command.term };
            ensure(Invariant::AppliedInOrder, index == at.index, || {
                format!("{id} {group} applied {index} and reported {at}")
            })?;
            if self.group_mut(group).oracle.on_apply(id, at, term, state)? {
                self.log(format_args!("{id} {group} is the first to apply {at}"));
                self.check_durable_on_quorum(id, group, at)?;
                match &command.outcome {
                    Outcome::Partition(partition::Outcome::Appended(appended)) => {
                        self.check_events(id, group, appended)?;
                    }
                    Outcome::Partition(partition::Outcome::Transacted { load, releases }) => {
                        load.iter().for_each(|change| self.change_load(group, change));
                        for release in releases {
                            self.check_release(id, group, release)?;
                        }
                    }
                    Outcome::Partition(_) => {}
                    Outcome::Catalog(outcome) => S::on_catalog_commit(self, id, outcome)?,
                }
            }
            if let Some(request) = command.request {
                self.check_durable_in_two_zones(id, group, at)?;
                self.complete(id, request, Completion::Applied(command.outcome))?;
            }
        }
        Ok(())
    }

    fn change_load(&mut self, group: GroupId, change: &LoadChange) {
        match change {
            LoadChange::Staged(piece) => self.group_mut(group).loaded.push(piece.clone()),
            LoadChange::Discarded if self.has_mutant(Mutant::AbortedLoadKept) => {}
            LoadChange::Discarded => {
                self.coverage.count(Counter::LoadDiscarded);
                self.group_mut(group).loaded.clear();
            }
        }
    }

    fn check_release(&mut self, id: NodeId, group: GroupId, release: &Release) -> Result {
        if !release.loaded.is_empty() {
            self.coverage.count(Counter::LoadReleased);
            for piece in std::mem::take(&mut self.group_mut(group).loaded) {
                // The rows of a table show no append time, so readers go by that of the commit.
                let piece = Appended { appended_at: release.committed_at, ..piece };
                self.check_events(id, group, &piece)?;
            }
        }
        release.pieces.iter().try_for_each(|piece| self.check_events(id, group, piece))
    }

    fn check_events(&mut self, id: NodeId, group: GroupId, events: &Appended) -> Result {
        self.group_mut(group).oracle.on_append(events)?;
        S::on_events(self, id, group, events)
    }

    fn write(&mut self, id: NodeId, group: GroupId, writes: Writes, held: Held) -> Result {
        self.log(format_args!("{id} {group} writes {writes}"));
        let boot = self.node(id).boot;
        let op = Op::log(&writes);
        let vote_only = writes.entries.is_empty() && writes.install.is_none();
        let skips_sync = vote_only && self.has_mutant(Mutant::VoteNotSynced);
        let mode = if skips_sync { SyncMode::Skipped } else { SyncMode::Requested };
        if skips_sync || self.has_mutant(Mutant::AckBeforeSync) {
            self.node_mut(id).disk.write(group, op, AfterSync::Nothing, mode);
            self.start_sync(id);
            self.release(id, group, writes, held)?;
        } else {
            let after = AfterSync::Release(Box::new(writes), held);
            self.node_mut(id).disk.write(group, op, after, mode);
            self.start_sync(id);
        }
        if !self.is_running(id, boot) {
            return Ok(());
        }
        let one_in = if vote_only { self.config.crash_at_vote } else { self.config.crash_at_write };
        self.maybe_crash_at_write(id, one_in)
    }

    /// Starts a sync, if a write has requested one and none is in progress.
    pub(super) fn start_sync(&mut self, id: NodeId) {
        if !self.node_mut(id).disk.start_sync() {
            return;
        }
        let mut duration = self.rng.around(self.config.sync);
        if self.config.full_stalls {
            duration += self.node(id).full_until.saturating_sub(self.now);
        }
        if self.draw_fault(self.config.slow_sync) {
            self.coverage.count(Counter::SlowSync);
            duration += self.rng.between(SECOND / 20, 2 * SECOND);
        }
        self.set_timer(id, duration, Timer::SyncDone);
    }

    /// Completes a sync, runs the actions that waited for it, and starts the next sync.
    pub(super) fn finish_sync(&mut self, id: NodeId) -> Result {
        let boot = self.node(id).boot;
        let (actions, overwritten) = self.node_mut(id).disk.finish_sync();
        self.coverage.add(Counter::EntryOverwritten, overwritten as u64);
        for (group, action) in actions {
            // An earlier action may have removed the replica or crashed the node.
            if self.is_running(id, boot) && self.replica(id, group).is_some() {
                self.after_sync(id, group, action)?;
            }
        }
        if self.is_running(id, boot) {
            self.start_sync(id);
        }
        Ok(())
    }

    fn after_sync(&mut self, id: NodeId, group: GroupId, action: AfterSync) -> Result {
        let (oracle, stored) = self.oracle_and_stored(id, group);
        oracle.on_sync(id, stored)?;
        match action {
            AfterSync::Release(writes, held) => {
                oracle.on_durable(&writes.entries)?;
                self.release(id, group, *writes, held)
            }
            AfterSync::Truncate(through) => self.on_checkpoint_synced(id, group, through),
            AfterSync::Nothing => Ok(()),
        }
    }

    /// Declares writes durable: sends the messages held for them and notifies the replica.
    fn release(&mut self, id: NodeId, group: GroupId, writes: Writes, held: Held) -> Result {
        if let Some(hard_state) = writes.hard_state {
            self.group_mut(group).oracle.on_promise(id, hard_state)?;
        }
        let (envelopes, persisted) = held.release(writes.into_durable());
        self.send(envelopes);
        self.submit(id, group, Input::Persisted(persisted))
    }
}
