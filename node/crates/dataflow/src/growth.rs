//! Lets a copy go on when one of its streams has gained partitions (ADR 0032).

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::Offset;
use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;
use futures::future::BoxFuture;

use crate::advance::{Stepper, WriteGuard};
use crate::host::changed;
use crate::plan::DataflowPlan;
use crate::ranges::Pins;

/// The checks of the catalog for the end of a growth, and the pause between two.
const CHECKS_MAX: u32 = 1_000;
const PAUSE: Duration = Duration::from_millis(20);

impl DataflowPlan {
    /// Returns true if the plan and the streams of `pins` have the splits that these events need.
    pub(crate) fn knows_splits(&self, pins: &Pins) -> bool {
        self.streams.iter().all(|planned| {
            let Some((pinned, partitions)) = pins.get(&planned.id) else { return true };
            let known =
                planned.definition.routed_partitions().min(pinned.definition.routed_partitions());
            let mut unknown = partitions.iter().filter(|pin| known <= pin.partition.0);

            // A gate must know a split before it passes it, even if the child is still empty.
            let has_gate = || self.graph.has_horizon() && !planned.definition.schema.is_table();
            unknown.all(|pin| pin.end == Offset::ZERO && !has_gate())
        })
    }
}

impl Stepper<'_> {
    /// Advances with the present plan, which has the same state and knows the splits.
    pub(crate) async fn advance_grown(
        &self,
        state: WriteGuard,
        pins: &Pins,
    ) -> Result<WriteGuard, SqlError> {
        let mut pins = pins.clone();
        for _ in 0..CHECKS_MAX {
            let plan = self.host.plan_of(self.view)?.of_shard(self.plan.shard)?;
            for present in &plan.streams {
                let pinned = pins.get_mut(&present.id);
                let pinned = pinned.filter(|(stream, _)| has_same_columns(stream, present));
                pinned.ok_or_else(|| changed(self.view))?.0 = Arc::clone(present);
            }
            if !plan.is_like(self.plan) {
                return Err(changed(self.view));
            }
            if plan.knows_splits(&pins) {
                let stepper =
                    Stepper { dataflows: Arc::clone(&self.dataflows), plan: &plan, ..*self };
                return stepper.advance_boxed(state, &pins).await;
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(SqlError::unavailable("one of its streams is gaining partitions; try again"))
    }

    fn advance_boxed<'a>(
        &'a self,
        state: WriteGuard,
        pins: &'a Pins,
    ) -> BoxFuture<'a, Result<WriteGuard, SqlError>> {
        Box::pin(self.advance(state, pins))
    }
}

fn has_same_columns(one: &Stream, other: &Stream) -> bool {
    let one = &one.definition.schema;
    let other = &other.definition.schema;
    one.columns() == other.columns() && one.deleted() == other.deleted()
}
