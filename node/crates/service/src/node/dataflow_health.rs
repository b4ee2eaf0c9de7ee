//! Reports the copies of tables and dataflows on this node that are parked or lag.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::view::View;

use super::Node;
use super::dataflows::{holds, wanted};
use crate::view::dataflow_lag::{DELAY_TOLERATED, Lag};

/// The condition of one table, or of one generation of a dataflow, in its worst shard here.
pub(super) struct DataflowHealth {
    view: Arc<View>,
    is_table: bool,
    pub is_parked: bool,
    pub lag_events: u64,
    /// The rows of a table in all its copies here, and their size.
    pub table_rows: i64,
    pub table_bytes: u64,
    /// See [`Lag::delay`]. It is zero during the backfill of a new view, which may take any time.
    pub delay: Duration,
}

impl Node {
    /// Returns the condition of every table and dataflow.
    pub(super) fn dataflow_health(&self) -> Vec<DataflowHealth> {
        let engine = self.statements.engine(&Caller::Unrestricted);
        let Some(dataflows) = engine.host().dataflows() else { return Vec::new() };
        let streams = self.streams.catalog();
        let mut all = Vec::new();
        for (view, is_built) in wanted(self).into_values() {
            let mut health = DataflowHealth {
                is_table: streams.contains_key(&view.definition.name),
                is_parked: false,
                lag_events: 0,
                table_rows: 0,
                table_bytes: 0,
                delay: Duration::ZERO,
                view: Arc::clone(&view),
            };
            for (shard, status) in dataflows.statuses(view.id) {
                if health.is_table {
                    health.table_rows += status.progress.rows;
                    health.table_bytes +=
                        status.progress.usage.iter().map(|usage| usage.bytes).sum::<u64>();
                }
                // A shard that has moved away is kept for a while, but not maintained.
                if !holds(self, &view, shard) {
                    continue;
                }
                let lag = Lag::of(&self.streams, &status, self.cluster.clock().physical());
                health.is_parked |= status.error.is_some();
                health.lag_events = health.lag_events.max(lag.events);
                // A copy can end its backfill, and then park before it has told the catalog.
                if is_built || status.is_built {
                    health.delay = health.delay.max(lag.delay(&status));
                }
            }
            all.push(health);
        }
        all
    }

    /// Returns one line for each table and dataflow that is parked or lags.
    pub(super) fn dataflow_warnings(&self) -> BTreeSet<String> {
        self.dataflow_health().iter().filter_map(DataflowHealth::warning).collect()
    }
}

impl DataflowHealth {
    fn warning(&self) -> Option<String> {
        let kind = if self.is_table { "table" } else { "view" };
        let name = &self.view.definition.name;
        if self.is_parked {
            return Some(format!(
                "{kind} \"{name}\" is parked on this node; system.views shows the cause"
            ));
        }
        let seconds = self.delay.as_secs();
        (DELAY_TOLERATED < self.delay).then(|| {
            format!(
                "{kind} \"{name}\" is {} events and {seconds} s behind on this node, and reads wait \
                 for it; see system.views",
                self.lag_events
            )
        })
    }
}
