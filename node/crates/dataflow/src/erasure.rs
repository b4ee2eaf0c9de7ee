//! Applies the [erasures](alluvium_core::meta::erasures) of a view to a copy, before its next step.
//!
//! Each copy learns of an erasure at another position, and all must reach the same state:
//!
//! 1. It removes all rows with an erased key.
//! 2. It applies again the events with those keys that it has had since the erasure's cut. Deleted
//!    events are hidden, from this step and from a copy that has yet to reach them. In the other
//!    streams of a union, it begins at the first event that is held.
//! 3. It records the erasure in its progress.
//!
//! The first step undoes the second, so a copy that is interrupted simply begins again. If the
//! result depends on the position even so, [one copy erases for all](crate::erasure_turn).

use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::meta::erasures::Erasure;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    Eraser, ErasureCursor, Graph, Limits, Progress, StepError, Stored, Writes, finish_erasure,
};
use arrow::array::RecordBatch;

use crate::advance::{Stepper, WriteGuard};
use crate::copies::blocking;
use crate::maintainer::{Maintainer, changed};
use crate::permits::StepKind;
use crate::ranges::{Pins, Ranges};
use crate::state::random_token;
use crate::step_size::StepSize;
use crate::transfer::Import;

/// The most entries or events in one step of an erasure.
const STEP_ROWS_MAX: u64 = 1_024;

/// What one step of an erasure works on.
struct Step<'a> {
    graph: &'a Graph,
    /// One batch for each source, if the step has ranges.
    events: &'a [RecordBatch],
    stored: &'a dyn Stored,
    progress: &'a mut Progress,
    limits: &'a Limits,
}

impl Maintainer<'_> {
    /// Returns true if a copy with this progress has had all erasures of its view, with the result
    /// that the catalog has chosen.
    #[must_use]
    pub fn has_erased(&self, view: &View, shard: u32, progress: &Progress) -> bool {
        let Some(holds) = self.host.holds() else { return true };
        holds.history(view.id).is_none_or(|history| {
            history.erasures.newest <= progress.erased && !progress.is_superseded(history, shard)
        })
    }
}

impl Stepper<'_> {
    /// Applies the erasures that an open state lacks. Fails if it may not read from `pins`.
    pub(crate) async fn erase(
        &self,
        mut state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        let mut is_refreshed = false;
        while let Some(history) = self.history()? {
            let erasures = &history.erasures;
            if pins.values().any(|(stream, _)| erasures.are_ahead_of(stream)) {
                // These pins would bring deleted events back.
                self.host.refresh_catalog().await?;
                return Err(changed(self.view));
            }
            let Some(progress) = &mut state.progress else { return Err(changed(self.view)) };

            // The state is ahead of the catalog if that lags, or is from a backup.
            let is_ahead = erasures.newest < progress.erased;
            if is_ahead && !is_refreshed {
                self.host.refresh_catalog().await?;
                is_refreshed = true;
                continue;
            }
            if is_ahead || progress.usage.is_empty() {
                progress.erased = erasures.newest;
            }
            // An heir that is still catching up has no single position from which to erase.
            let is_too_early = progress.inherited.is_some() && progress.erased < erasures.newest;
            if progress.erased < erasures.forgotten || is_too_early {
                state.close();
                return Err(changed(self.view));
            }
            let Some(erasure) = erasures.after(progress.erased).next().cloned() else { break };

            // The trace of deleted events is left only in the copies that have read them. If no
            // node supplies such a copy, this one goes on without it.
            if self.lacks_counted_events(progress) {
                let import;
                (state, import) = self.import(state, pins).await?;
                if matches!(import, Import::Done) || state.progress.is_none() {
                    return Err(changed(self.view));
                }
            }
            state = self.drain(state).await?;
            state = self.apply_erasure(state, &erasure, pins).await?;
        }
        Ok(state)
    }

    /// Returns true if a copy lacks an erasure that the catalog no longer has.
    pub(crate) fn has_missed_erasure(&self, progress: &Progress) -> bool {
        let Ok(Some(history)) = self.history() else { return false };
        !progress.usage.is_empty() && progress.erased < history.erasures.forgotten
    }

    /// Returns true if the catalog has chosen another variant of the state than a copy has.
    pub(crate) fn is_superseded(&self, progress: &Progress) -> bool {
        let Ok(Some(history)) = self.history() else { return false };
        progress.is_superseded(&history, self.plan.shard)
    }

    /// Returns true if a copy has yet to read deleted events that leave a trace in its view.
    pub(crate) fn lacks_counted_events(&self, progress: &Progress) -> bool {
        let Ok(Some(history)) = self.history() else { return false };
        history.erasures.after(progress.erased).any(|erasure| {
            let mut ends = erasure.counted.0.iter();
            ends.any(|(partition, end)| progress.next(erasure.stream, *partition) < *end)
        })
    }

    pub(crate) async fn apply_erasure(
        &self,
        mut state: WriteGuard,
        erasure: &Erasure,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        let eraser = Eraser::new(&self.plan.graph, erasure, self.host.hash_key());
        let eraser = Arc::new(eraser.map_err(SqlError::internal)?);
        let is_positional = self.is_positional(&eraser, erasure);
        let lacks_events =
            state.progress.as_ref().is_some_and(|own| self.lacks_counted_events(own));
        if is_positional && !state.is_fork() {
            state = self.await_turn(state, erasure, pins).await?;
        }
        if eraser.reads_tables(&self.plan.graph) {
            state = Box::pin(self.stop_borrowing(state, pins)).await?;
        }
        state = self.remove_rows(state, &eraser).await?;
        state = self.restore_events(state, &eraser, erasure, pins).await?;
        state = self.remove_rows(state, &Arc::new(eraser.cleanup())).await?;

        let plan = Arc::clone(self.plan);
        let id = erasure.id;
        let finish = move || {
            state.rewrite(&plan, |stored, progress| {
                if is_positional || lacks_events {
                    progress.variant = random_token();
                }
                Ok((finish_erasure(id, stored, progress)?, ()))
            })?;
            state.status().has_leftovers = true;
            Ok::<_, StepError>(state)
        };
        blocking(finish).await?.map_err(SqlError::unavailable)
    }

    async fn remove_rows(
        &self,
        mut state: WriteGuard,
        eraser: &Arc<Eraser>,
    ) -> Result<WriteGuard, SqlError> {
        let mut size = StepSize::new(STEP_ROWS_MAX.min(self.dataflows.step_events_max));
        let mut cursor = ErasureCursor::default();
        let mut permit = None;
        while !eraser.is_finished(&cursor) || has_deferred_work(&state) {
            let takes_entries = state.progress.iter().all(|it| eraser.takes_entries(&cursor, it));
            let count = if takes_entries { size.events_max } else { 0 };
            let eraser = Arc::clone(eraser);
            let mut next = cursor.clone();
            let work = move |step: Step<'_>| {
                let Step { graph, stored, progress, limits, .. } = step;
                let writes =
                    eraser.remove(graph, &mut next, count as usize, stored, progress, limits)?;
                Ok((writes, next))
            };
            let moved;
            (state, moved) = self.erasure_step(state, None, count, &mut size, work).await?;
            cursor = moved.unwrap_or(cursor);
            permit = self.dataflows.steps.for_spill(state.progress.as_ref(), permit).await?;
        }
        Ok(state)
    }

    /// Applies the events with erased keys between the cut and the position of the copy.
    async fn restore_events(
        &self,
        mut state: WriteGuard,
        eraser: &Arc<Eraser>,
        erasure: &Erasure,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        let Some(progress) = &state.progress else { return Err(changed(self.view)) };
        let scans = Vec::from_iter(erasure.sources.keys().copied().map(usize::from));
        let stream_of = |scan: &usize| self.plan.streams[self.plan.scans[*scan].stream].id;
        let mut pins = pins.clone();
        pins.retain(|id, _| scans.iter().any(|scan| stream_of(scan) == *id));
        pins.retain(|id, _| *id == erasure.stream || self.plan.graph.can_reread());
        for (id, (_, partitions)) in &mut pins {
            for pin in partitions.iter_mut() {
                pin.start = pin.start.max(self.cut(erasure, *id, pin.partition));
                pin.end = pin.end.min(progress.next(*id, pin.partition));
            }
            partitions.retain(|pin| pin.start < pin.end);
        }

        let mut size = StepSize::new(self.dataflows.step_events_max);
        let mut position = Progress::default();
        let mut permit = None;
        loop {
            // Deferred work comes first, as in any step.
            let mut next = position.clone();
            let mut ranges = None;
            if !has_deferred_work(&state) {
                let mut found = Ranges::next(&mut next, pins.clone(), size.events_max)?;
                if found.count == 0 {
                    return Ok(state);
                }
                found.scans = Some(scans.clone());
                ranges = Some(found);
            }

            let count = ranges.as_ref().map_or(0, |ranges| ranges.count);
            let eraser = Arc::clone(eraser);
            let work = move |step: Step<'_>| {
                let Step { graph, events, stored, progress, limits } = step;
                Ok((eraser.restore(graph, events, stored, progress, limits)?, next))
            };
            let moved;
            (state, moved) =
                self.erasure_step(state, ranges.as_ref(), count, &mut size, work).await?;
            position = moved.unwrap_or(position);
            permit = self.dataflows.steps.for_spill(state.progress.as_ref(), permit).await?;
        }
    }

    /// Returns the first event of a partition that counts even if it has an erased key.
    fn cut(&self, erasure: &Erasure, stream: StreamId, partition: PartitionNumber) -> Offset {
        if stream == erasure.stream {
            return erasure.cut.0.get(&partition).copied().unwrap_or_default();
        }
        // No event is released while an erasure is pending, so all copies find the same offset.
        let released = self.host.holds().and_then(|holds| holds.released(stream, partition));
        released.unwrap_or_default()
    }

    /// Runs one step over `count` rows. Returns the result of `work`, or `None` if the step needs
    /// too much memory and must be tried again with the new `size`.
    async fn erasure_step<T: Send + 'static>(
        &self,
        mut state: WriteGuard,
        ranges: Option<&Ranges>,
        count: u64,
        size: &mut StepSize,
        work: impl FnOnce(Step<'_>) -> Result<(Writes, T), StepError> + Send + 'static,
    ) -> Result<(WriteGuard, Option<T>), SqlError> {
        let kind = if size.is_smallest { StepKind::Oversized } else { StepKind::View };
        let permit = self.dataflows.steps.acquire(kind).await?;
        let mut bytes_left = if size.is_smallest { usize::MAX } else { permit.bytes };
        let events = match ranges {
            Some(ranges) => self.events(ranges, &mut Progress::default(), &mut bytes_left).await?,
            None => Some(Vec::new()),
        };

        let limits = self.limits(&state, *size, count, bytes_left.min(permit.bytes));
        let plan = Arc::clone(self.plan);
        let step = move || {
            let outcome = state.rewrite(&plan, |stored, progress| {
                let events = events.as_deref().ok_or(StepError::TooLarge)?;
                work(Step { graph: &plan.graph, events, stored, progress, limits: &limits })
            });
            drop(permit);
            (state, outcome)
        };
        let (state, outcome) = blocking(step).await?;
        match outcome {
            Ok(result) => {
                size.grow();
                Ok((state, Some(result)))
            }
            Err(StepError::TooLarge) if size.shrink(count, true) => Ok((state, None)),
            Err(error) => {
                let reason = error.to_string();
                state.status().error = Some(reason.clone());
                Err(SqlError::unavailable(reason))
            }
        }
    }
}

fn has_deferred_work(state: &WriteGuard) -> bool {
    state.progress.as_ref().is_some_and(|progress| !progress.deferred.is_empty())
}
