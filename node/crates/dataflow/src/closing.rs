//! Lets the time pass for the silent partitions of a view with `idle_after`.
//!
//! That a partition has no event before some time is known only once its owner has closed the time.
//! The upkeep of a copy closes one, and then pins its streams. Statements leave the time as it is.

use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Closed, Progress};

use crate::advance::Stepper;
use crate::maintainer::Maintainer;
use crate::pins::Freshness;
use crate::plan::DataflowPlan;
use crate::ranges::Pins;

impl Maintainer<'_> {
    /// Pins the newest events of a plan. If it has `idle_after`, also returns a closed time before
    /// which the pins have all events.
    pub(crate) async fn pin_newest(
        &self,
        view: &View,
        plan: &DataflowPlan,
    ) -> Result<(Pins, Option<Closed>), SqlError> {
        // While an owner is missing the time stands still, and the events that are here go on.
        if plan.graph.has_idle_after()
            && let Ok(until) = self.host.close_time(plan).await
            && let Ok(pins) = self.host.pin_inputs(plan, &Freshness::Linearizable).await
        {
            return Ok((pins, Some(Closed { since: view.created_at, until })));
        }
        Ok((self.host.pin_inputs(plan, &Freshness::AtLeast(Vec::new())).await?, None))
    }
}

impl Stepper<'_> {
    /// Sets the closed time for a step of `events` events. Returns true if it has moved.
    pub(crate) fn move_closed_time(&self, progress: &mut Progress, events: u64) -> bool {
        if !self.plan.graph.has_idle_after() {
            return false;
        }
        let known = &mut progress.marks.closed;
        if progress.usage.is_empty() {
            known.since = self.closed.map_or(self.view.created_at, |closed| closed.since);
        }

        // The copy has all events before the time only once no pinned event is left.
        match self.closed {
            Some(Closed { until, .. }) if events == 0 && known.until < until => {
                known.until = until;
                true
            }
            Some(_) | None => false,
        }
    }
}
