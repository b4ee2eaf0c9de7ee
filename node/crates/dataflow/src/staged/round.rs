//! Takes the copy of a shard through one round.
//!
//! A round is a list of actions, which is the same for all shards. The position is stored with each
//! write, and an action that was interrupted goes on or begins again. One that writes nothing
//! leaves no trace, and is repeated after a crash.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::meta::holds::offset_in;
use alluvium_core::meta::rounds::{Round, RoundId, RoundKind, Run};
use alluvium_core::stream::Stream;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::dataflow::{
    Block, EntryPage, Progress, RoundJournal, StepError, Stored, Supplied, Writes, outbox_range,
};

use super::driver::Shard;
use crate::advance::{Work, WriteGuard};
use crate::copies::blocking;
use crate::feed::Update;
use crate::maintainer::changed;
use crate::ranges::{Pins, Ranges, has_events_from, is_overtaken};
use crate::read_ahead::ReadAhead;
use crate::request::Frontiers;
use crate::round_request::Counters;
use crate::step_size::StepSize;

/// The part of a step's memory that the rows from the inbox may take while they are encoded.
const INBOX_SHARE: usize = 8;

/// The most encoded rows that a step takes from the inbox. It needs about fifty times their size,
/// on each node and however small its share of the view is.
const INBOX_BYTES_MAX: usize = 256 << 10;

/// The most rounds by which a copy may be behind when it begins to count as built.
const NEAR_ROUNDS_MAX: u64 = 4;

/// The interval at which a round checks whether a stream has finished gaining partitions.
const GROWTH_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
enum Action {
    /// Passes the events of the shard's own partitions through stage 0.
    Read,
    /// Sends the watermarks of those partitions to all shards.
    SendMarks,
    /// Combines those of all shards.
    TakeMarks,
    /// Fills the inbox with the blocks for a stage.
    Receive(u16),
    /// Passes the inbox through a stage.
    Apply(u16),
    /// Moves the stage to the new horizon. It has had all its input, also the final rows of others.
    Sweep,
    /// Sends the entries of the generation before.
    Inherit(RoundId),
    /// Sends the entries that an erasure changes.
    Erase(u64),
    /// Stores the entries in the inbox.
    Store,
}

/// Stores the writes that `work` computes from an open state. They must leave its rows as they are.
pub(super) async fn amend(
    mut state: WriteGuard,
    work: impl FnOnce(&dyn Stored, &mut Progress) -> Result<Writes, StepError> + Send + 'static,
) -> Result<WriteGuard, SqlError> {
    blocking(move || state.amend(work).map(|()| state)).await?
}

impl Shard {
    /// Runs the round after that of an open state.
    pub(super) async fn run_round(
        &self,
        mut state: WriteGuard,
        run: &Run,
        round: &Round,
    ) -> Result<(), SqlError> {
        if !self.knows_splits(&round.cut) {
            // The caller plans the view again, and comes back.
            tokio::time::sleep(GROWTH_PAUSE).await;
            return self.of.host.refresh_catalog().await;
        }
        self.begin_round(&mut state, run, round)?;
        let actions = self.actions(round.kind);
        while let Some(&action) = actions.get(self.position(&mut state)?.action as usize) {
            state = match action {
                Action::Read => match Box::pin(self.read(state, &round.cut)).await {
                    Err(error) if error.kind() == ErrorKind::OutOfRange => {
                        let state = Arc::clone(&self.copy.state).write_owned().await;
                        return Box::pin(self.get_past(state, run, "needs deleted events")).await;
                    }
                    read => read?,
                },
                Action::SendMarks => self.send_marks(state).await?,
                Action::TakeMarks => {
                    let plan = Arc::clone(&self.plan);
                    amend(state, move |stored, progress| plan.graph.take_marks(stored, progress))
                        .await?
                }
                Action::Receive(stage) => Box::pin(self.receive(state, stage)).await?,
                Action::Apply(stage) => Box::pin(self.apply(state, stage)).await?,
                Action::Sweep => Box::pin(self.sweep(state)).await?,
                Action::Inherit(id) => {
                    let Some(former) = Box::pin(self.predecessor(id)).await? else {
                        return Box::pin(self.get_past(state, run, "has lost its source")).await;
                    };
                    Box::pin(self.inherit(state, former, round)).await?
                }
                Action::Erase(id) => Box::pin(self.erase(state, id, round)).await?,
                Action::Store => self.store(state).await?,
            };
            let position = self.position(&mut state)?;
            position.action += 1;
            self.copy.rounds.publish(Some(position));
        }
        self.end_round(state, run, round).await
    }

    /// Returns true if the plan knows where each partition of a cut has split from its parent.
    fn knows_splits(&self, cut: &Frontiers) -> bool {
        self.plan.streams.iter().all(|stream| {
            let known = stream.definition.routed_partitions() as usize;
            cut.get(&stream.id).is_none_or(|ends| ends.0.len() <= known)
        })
    }

    fn actions(&self, kind: RoundKind) -> Vec<Action> {
        match kind {
            RoundKind::Part | RoundKind::Cut => {}
            RoundKind::Inherit(id) => {
                return vec![Action::Inherit(id), Action::Receive(0), Action::Store];
            }
            RoundKind::Erase(id) => return vec![Action::Erase(id), Action::Receive(0)],
            RoundKind::Patch => return vec![Action::Store],
        }
        let graph = &self.plan.graph;
        let mut actions = vec![Action::Read];
        if graph.has_horizon() {
            actions.extend([Action::SendMarks, Action::Receive(0), Action::TakeMarks]);
        }
        for stage in 0..=self.stages().last() {
            if stage != 0 {
                actions.extend([Action::Receive(stage), Action::Apply(stage)]);
            }
            actions.extend(graph.expires_in(stage).then_some(Action::Sweep));
        }
        actions
    }

    fn begin_round(
        &self,
        state: &mut WriteGuard,
        run: &Run,
        round: &Round,
    ) -> Result<(), SqlError> {
        let position = self.position(state)?;
        if position.is_changing {
            return Ok(());
        }
        let id = self.of.round_id(run, position.round);
        if run.round(id.number).is_some_and(|former| former.is_readable()) {
            self.keep(id, state.snapshot());
        }
        let progress = self.progress(state)?;
        let marks = progress.marks.clone();
        let position = progress.round_mut();
        position.is_changing = !matches!(round.kind, RoundKind::Erase(_));
        if !run.readers.needs.is_empty() {
            position.journal.get_or_insert(RoundJournal::new(position.round));
        }
        position.before.clone_from(&marks);
        position.after = marks;
        position.after.closed.until = position.after.closed.until.max(round.closed);
        Ok(())
    }

    async fn end_round(
        &self,
        mut state: WriteGuard,
        run: &Run,
        round: &Round,
    ) -> Result<(), SqlError> {
        let number = self.position(&mut state)?.round + 1;
        let erased = match run.round(number - 1).map(|former| former.kind) {
            Some(RoundKind::Erase(id)) => Some(id),
            Some(_) | None => None,
        };
        let cut = round.cut.clone();
        let end = move |_: &dyn Stored, progress: &mut Progress| {
            let position = progress.round_mut();
            position.round = number;
            position.action = 0;
            position.stage = 0;
            position.is_changing = false;
            position.before = Default::default();
            if let Some(journal) = position.journal.as_mut().filter(|_| erased.is_some()) {
                journal.complete_after = number;
            }
            progress.marks = std::mem::take(&mut position.after).after_sweep();
            progress.frontiers = cut;
            progress.erased = erased.unwrap_or(progress.erased);
            Ok(Writes::default())
        };
        let mut state = amend(state, end).await?;
        if round.kind == RoundKind::Part {
            // The blocks of a backlog can be deleted only once their round is flushed. This also
            // keeps the memtables of a node in proportion to its share of the view.
            let store = Arc::clone(&self.copy.store);
            blocking(move || store.flush_early()).await?.map_err(SqlError::unavailable)?;
        }
        if erased.is_some() {
            self.copy.rounds.erased_through.store(number, Ordering::Relaxed);
            self.copy.rounds.kept.lock().clear();
            *self.copy.rounds.counters.lock() = Counters::default();
        }

        // A follower counts the rounds, so those that it cannot publish end in empty frontiers.
        let reached = if round.is_readable() { round.cut.clone() } else { Frontiers::new() };
        state.feed.send(|| Update::Reached(Arc::new(reached)));
        let held_by = self.plan.slowest_partition(self.progress(&mut state)?);
        let mut status = state.status();
        status.held_by = held_by;
        status.is_built |= round.is_readable() && run.newest() <= number + NEAR_ROUNDS_MAX;
        status.error = None;
        drop(status);
        self.copy.rounds.publish(Some(self.position(&mut state)?));
        Ok(())
    }

    /// Returns true if the shard reads a partition. Each stream begins at another shard, and a
    /// partition that it has gained stays with its parent, so that each key keeps its order.
    fn reads(&self, stream: &Stream, partition: PartitionNumber) -> bool {
        let number = stream.id.0 + u64::from(partition.0 % stream.definition.first_partitions());
        number % u64::from(self.stages().shards) == u64::from(self.plan.shard)
    }

    /// Pins the shard's own partitions at a cut.
    async fn pin_own(&self, progress: &Progress, cut: &Frontiers) -> Result<Pins, SqlError> {
        let mut pins = Pins::new();
        for stream in &self.plan.streams {
            let frontier = cut.get(&stream.id).ok_or_else(|| changed(&self.of.view))?;
            let has_events = stream.partitions().any(|(partition, _)| {
                self.reads(stream, partition)
                    && progress.next(stream.id, partition) < offset_in(cut, stream.id, partition)
            });
            let mut own =
                if has_events { self.of.host.pin_at(stream, frontier).await? } else { Vec::new() };
            own.retain(|pin| self.reads(stream, pin.partition));
            pins.insert(stream.id, (Arc::clone(stream), own));
        }
        if !has_events_from(&pins, &progress.frontiers) || is_overtaken(progress, &pins) {
            return Err(SqlError::out_of_range("events that the shard has not read are deleted"));
        }
        Ok(pins)
    }

    /// Fails with [`ErrorKind::OutOfRange`] if retention or compaction has deleted unread events.
    async fn read(&self, mut state: WriteGuard, cut: &Frontiers) -> Result<WriteGuard, SqlError> {
        let pins = self.pin_own(self.progress(&mut state)?, cut).await?;
        let mut size = StepSize::new(self.of.events_per_step()?);
        // This stays empty, because other shards use the other cores.
        let mut ahead = ReadAhead::default();
        loop {
            state = self.finish_deferred(state, &mut size).await?;
            let mut progress = self.progress(&mut state)?.clone();
            let ranges = Ranges::next(&mut progress, pins.clone(), size.events_max)?;
            if ranges.count == 0 && !progress.usage.is_empty() {
                self.progress(&mut state)?.frontiers.clone_from(cut);
                return Ok(state);
            }
            self.copy.rounds.counters.lock().events += ranges.count;
            let work = Work::Events(ranges, &[], &mut ahead);
            state = self.stepper().step(state, work, progress, &mut size).await?;
        }
    }

    async fn finish_deferred(
        &self,
        mut state: WriteGuard,
        size: &mut StepSize,
    ) -> Result<WriteGuard, SqlError> {
        while !self.progress(&mut state)?.deferred.is_empty() {
            state = self.stepper().resume(state, size).await?;
        }
        Ok(state)
    }

    async fn send_marks(&self, state: WriteGuard) -> Result<WriteGuard, SqlError> {
        let shards = self.stages().shards;
        let send = move |stored: &dyn Stored, progress: &mut Progress| {
            // Marks that were sent twice would count their expired events twice.
            let block = Block::Totals {
                marks: progress.marks.clone(),
                quarantined: 0,
                reasons: Vec::new(),
            };
            let position = progress.round_mut();
            let sent = outbox_range(position.round + 1, 0, 0);
            let mut writes = Writes::default();
            if EntryPage::read(stored, &sent.start, Some(&sent.end), 0)?.entries.is_empty() {
                (0..shards).for_each(|shard| position.send(0, shard, &block, &mut writes));
            }
            Ok(writes)
        };
        amend(state, send).await
    }

    async fn apply(&self, mut state: WriteGuard, stage: u16) -> Result<WriteGuard, SqlError> {
        let progress = self.progress(&mut state)?;
        if std::mem::replace(&mut progress.round_mut().stage, stage) != stage {
            progress.marks = progress.round_mut().before.clone();
        }
        let mut size = StepSize::new(self.dataflows.step_events_max);
        loop {
            if self.position(&mut state)?.inbox.is_empty() {
                return self.finish_deferred(state, &mut size).await;
            }
            if !self.progress(&mut state)?.takes_input() {
                state = self.stepper().resume(state, &mut size).await?;
                continue;
            }
            let mut progress = self.progress(&mut state)?.clone();
            let shard = self.clone();
            let rows_max = size.events_max as usize;
            let take = move || {
                let bytes_max = shard.dataflows.step_bytes_max.div_ceil(INBOX_SHARE);
                let bytes_max = bytes_max.min(INBOX_BYTES_MAX);
                let taken = shard.stages().take_rows(
                    &*shard.copy.store,
                    progress.round_mut(),
                    rows_max,
                    bytes_max,
                );
                taken.map(|taken| (taken, progress))
            };
            let ((supplied, traffic), mut progress) =
                blocking(take).await?.map_err(SqlError::unavailable)?;
            let next = (progress.round_mut().inbox.start, progress.round_mut().skipped);
            state =
                self.stepper().step(state, Work::Changes(supplied), progress, &mut size).await?;

            // A step that was too large has had no effect.
            let position = self.position(&mut state)?;
            if (position.inbox.start, position.skipped) == next {
                let mut counters = self.copy.rounds.counters.lock();
                for (exchange, traffic) in traffic {
                    counters.traffic.entry(exchange).or_default().add(&traffic);
                }
            }
        }
    }

    async fn sweep(&self, mut state: WriteGuard) -> Result<WriteGuard, SqlError> {
        let mut size = StepSize::new(self.dataflows.step_events_max);
        state = self.finish_deferred(state, &mut size).await?;
        let mut progress = self.progress(&mut state)?.clone();
        let after = progress.round_mut().after.clone();
        progress.marks.move_to(&after);

        // This step reads no rows, so it always fits. It defers a sweep if anything is due.
        let work = Work::Changes(Supplied::default());
        state = self.stepper().step(state, work, progress, &mut size).await?;
        self.finish_deferred(state, &mut size).await
    }

    async fn store(&self, mut state: WriteGuard) -> Result<WriteGuard, SqlError> {
        while !self.position(&mut state)?.inbox.is_empty() {
            let plan = Arc::clone(&self.plan);
            let store = move || {
                let stored = state.rewrite(&plan, |stored, progress| {
                    Ok((plan.graph.take_entries(stored, progress)?, ()))
                });
                stored.map(|()| state)
            };
            state = blocking(store).await?.map_err(SqlError::unavailable)?;
        }
        Ok(state)
    }
}
