//! Opens the copies whose state can outlive their events ([`alluvium_core::meta::holds`]).
//!
//! Such a copy is built only from all events since the view's origins. Without those, a copy that
//! cannot go on [imports](crate::transfer) the state of another node. If no node has usable state,
//! the view stops, and keeps what it has.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::meta::holds::{History, Positions};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Progress;

use crate::advance::{Stepper, WriteGuard, is_far_ahead};
use crate::copies::blocking;
use crate::maintainer::changed;
use crate::pins::Freshness;
use crate::ranges::{Pins, has_events_from, is_overtaken, starts};
use crate::transfer::Import;

/// The interval at which a new copy checks whether the owners have confirmed its origins.
const ORIGINS_PAUSE: Duration = Duration::from_millis(20);

/// The number of those checks, which together outlast a failover.
const ORIGINS_CHECKS_MAX: u32 = 500;

/// The longest time for which opening a copy waits for the newest catalog.
const CATALOG_WAIT_MAX: Duration = Duration::from_secs(2);

impl Stepper<'_> {
    /// Returns the view's history, if it has one.
    pub(crate) fn history(&self) -> Result<Option<Arc<History>>, SqlError> {
        let Some(holds) = self.host.holds().filter(|_| !self.plan.is_derived()) else {
            return Ok(None);
        };
        let history = holds.history(self.view.id).cloned();
        let mut streams = self.plan.scans.iter().map(|scan| &self.plan.streams[scan.stream]);
        let expires = streams.any(|stream| stream.definition.expires());
        if history.is_none() && expires {
            return Err(changed(self.view));
        }
        Ok(history)
    }

    /// Returns true if the view has a history. `progress` is that of a copy that is about to
    /// advance to `pins`.
    pub(crate) async fn has_history(
        &self,
        progress: Option<&Progress>,
        pins: &Pins,
    ) -> Result<bool, SqlError> {
        if self.history()?.is_some() {
            return Ok(true);
        }

        // Events are gone that the copy lacks, perhaps by a retention that is unknown here yet.
        let has_all_events = has_events_from(pins, &Positions::new());
        let goes_on = |progress: &Progress| self.obstacle(progress, pins).is_none();
        if has_all_events || self.plan.is_derived() || progress.is_some_and(goes_on) {
            return Ok(false);
        }
        self.host.refresh_catalog().await?;
        Ok(self.history()?.is_some())
    }

    /// Makes the state that of the plan and able to advance, and returns its progress.
    pub(crate) async fn open_with_history(
        &self,
        mut state: WriteGuard,
    ) -> Result<(WriteGuard, Progress), SqlError> {
        // An open copy is checked whenever it advances, and closed if it cannot.
        if state.progress_of(self.plan).is_some() || state.change_indexes(self.plan) {
            return self.open(state).await;
        }

        // A node that was away must not read events that a `DELETE` has blanked meanwhile. Without
        // a majority of the catalog, it goes on with what it knows.
        let _ = tokio::time::timeout(CATALOG_WAIT_MAX, self.host.refresh_catalog()).await;

        // First choice: the stored state.
        let freshness = Freshness::AtLeast(Vec::new());
        let pins = self.plan.scanned(&self.host.pin_inputs(self.plan, &freshness).await?);
        let plan = Arc::clone(self.plan);
        state = blocking(move || state.open_if_usable(&plan).map(|()| state)).await??;
        let obstacle = match state.progress.take() {
            Some(progress) => {
                self.obstacle(&progress, &pins).or_else(|| self.missed_compaction(&progress, &pins))
            }
            None => Some("is missing, damaged, or of a release that plans the view otherwise"),
        };
        let Some(obstacle) = obstacle else { return self.open(state).await };
        state.status().is_built = false;

        // Otherwise the events. A replica that lags does not know which are gone; the catalog does.
        self.host.refresh_catalog().await?;
        let origins = self.origins(&pins).await?;
        let is_whole = self.host.holds().is_none_or(|holds| holds.lost(self.view.id).is_none());
        if is_whole && has_events_from(&pins, &origins) {
            // The other copies include records that compaction has removed since.
            if self.missed_compaction(&Progress::default(), &pins).is_some() {
                let import;
                (state, import) = self.import(state, &pins).await?;
                if !matches!(import, Import::Refused(_)) {
                    return self.open(state).await;
                }
            }
            state = blocking(move || state.discard().map(|()| state)).await??;
            return self.open(state).await;
        }

        // Otherwise the state of the generation before it.
        if let Some(predecessor) = self.predecessor() {
            state = self.inherit(state, &predecessor).await?;
            return self.open(state).await;
        }

        // Otherwise the state of another node.
        let (state, import) = self.import(state, &pins).await?;
        let Import::Refused(refusals) = import else { return self.open(state).await };
        let name = &self.view.definition.name;
        let reason = format!(
            "view \"{name}\" has stopped: its state on this node {obstacle}, retention has deleted \
             events that it includes, and no other node has supplied the state{refusals}; start a \
             node that has it, restore a backup, or give up its history with REBUILD VIEW {name} \
             WITH (accept_history_loss = true)"
        );
        state.status().error = Some(reason.clone());
        Err(SqlError::unavailable(reason))
    }

    /// Lets a new copy begin at the view's origins. Closes one that cannot advance to `pins`.
    pub(crate) async fn continue_history(
        &self,
        mut state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        let is_built = state.status().is_built;
        let Some(progress) = &mut state.progress else { return Err(changed(self.view)) };
        if progress.usage.is_empty() {
            let origins = self.origins(pins).await?;
            progress.frontiers.extend(origins);
        }
        let missed = self.missed_compaction(progress, pins).filter(|_| is_built);
        let Some(obstacle) = self.obstacle(progress, pins).or(missed) else { return Ok(state) };
        state.close();
        state.status().is_built = false;
        Err(SqlError::unavailable(format!("its state on this node {obstacle}; try again")))
    }

    /// Returns why a copy with this progress cannot advance to `pins` and the time.
    pub(crate) fn obstacle(&self, progress: &Progress, pins: &Pins) -> Option<&'static str> {
        if is_far_ahead(progress, self.time) {
            return Some("is ahead of the clock, which was set back");
        }
        if self.has_missed_erasure(progress) {
            return Some("has missed a DELETE");
        }
        if self.is_superseded(progress) {
            return Some("differs from the copy that the cluster has chosen");
        }
        let is_behind = is_overtaken(progress, pins) || !has_events_from(pins, &progress.frontiers);
        let is_behind = is_behind || self.plan.has_lost_versions(progress, pins);
        is_behind.then_some("needs events that have been deleted")
    }

    /// Returns a reason if a topic was compacted without waiting for a copy with this progress.
    fn missed_compaction(&self, progress: &Progress, pins: &Pins) -> Option<&'static str> {
        let holds = self.host.holds()?;
        let has_missed = starts(pins).any(|(stream, partition, _)| {
            let cleanup = holds.cleanup(stream, partition);
            cleanup.follows(self.view.id) && progress.next(stream, partition) < cleanup.point.end
        });
        has_missed.then_some("needs records that have been compacted")
    }

    /// Returns the view's first events in the streams of `pins`, once their owners have confirmed
    /// them.
    pub(crate) async fn origins(&self, pins: &Pins) -> Result<Positions, SqlError> {
        for _ in 0..ORIGINS_CHECKS_MAX {
            let history = self.history()?.ok_or_else(|| changed(self.view))?;
            if let Some(origins) = confirmed_origins(&history, pins) {
                return Ok(origins);
            }
            tokio::time::sleep(ORIGINS_PAUSE).await;
        }
        Err(self.unconfirmed())
    }

    /// Checks that a new copy begins the tables of its temporal joins where all others do. A
    /// compaction that knew nothing of the view may still be under way.
    pub(crate) async fn check_joined_tables(&self, pins: &Pins) -> Result<(), SqlError> {
        for join in self.plan.temporal_joins() {
            for pin in &pins[&join.table.id].1 {
                if pin.start < self.released(join.table.id, pin.partition).await? {
                    return Err(SqlError::unavailable(format!(
                        "view \"{}\" begins once the compaction of \"{}\" has ended; try again",
                        self.view.definition.name, join.table.definition.name
                    )));
                }
            }
        }
        Ok(())
    }

    /// Returns the offset before which a held table may lose events, once its owner has confirmed
    /// the hold.
    async fn released(
        &self,
        table: StreamId,
        partition: PartitionNumber,
    ) -> Result<Offset, SqlError> {
        for _ in 0..ORIGINS_CHECKS_MAX {
            let Some(holds) = self.host.holds() else { return Ok(Offset::ZERO) };
            if let Some(released) = holds.released(table, partition) {
                return Ok(released);
            }
            if !holds.is_held(table) {
                return Err(changed(self.view));
            }
            tokio::time::sleep(ORIGINS_PAUSE).await;
        }
        Err(self.unconfirmed())
    }

    fn unconfirmed(&self) -> SqlError {
        SqlError::unavailable(format!(
            "view \"{}\" cannot begin until each partition of its streams has an owner that \
             reaches the catalog; try again",
            self.view.definition.name
        ))
    }
}

/// Returns the origins in the streams of `pins`, unless some partition has none yet.
fn confirmed_origins(history: &History, pins: &Pins) -> Option<Positions> {
    let mut origins = Positions::new();
    for (stream, partition, _) in starts(pins) {
        let origin = history.origins.get(&stream)?.0.get(&partition)?;
        origins.entry(stream).or_default().0.insert(partition, *origin);
    }
    Some(origins)
}
