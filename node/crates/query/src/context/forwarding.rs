//! Chooses between this node's copy of a table or dataflow and those of other nodes.
//!
//! While a node builds or imports its copy, it reads that of another node as it reads a shard:
//! under a [lease](alluvium_dataflow::shards), at the statement's own cut.

use std::time::Duration;

use alluvium_dataflow::maintainer::frontiers;
use alluvium_dataflow::ranges::Pins;
use alluvium_dataflow::shards::Shards;
use alluvium_sql::error::SqlError;

use super::Context;
use crate::views::dataflow::read::table::RowsTable;

/// The most events that a statement reads into a new copy, instead of asking another node.
const BACKLOG_EVENTS_MAX: u64 = 4_096;

/// The time after which a new copy counts as slow, however few events it lacks.
const BUILD_TOLERATED: Duration = Duration::from_secs(1);

impl Context {
    /// Returns false if reads of some rows are sure to use this node's copy.
    pub(super) fn may_forward(&self, rows: &RowsTable) -> Result<bool, SqlError> {
        // Each node has the companions that it needs itself.
        if rows.view.id.companion().is_some() {
            return Ok(false);
        }
        Ok(rows.plan.shards().is_some() || !self.dataflows()?.is_built(rows.view.id, 0))
    }

    /// Advances the shards of a view over `pins`, or another node's copy if this node's is far from
    /// built. Returns `None` if this node's copy must be read.
    pub(super) async fn reach_elsewhere(
        &self,
        rows: &RowsTable,
        pins: &Pins,
    ) -> Result<Option<Shards>, SqlError> {
        let has_shards = rows.plan.shards().is_some();
        if !has_shards && !self.is_far_from_built(rows, pins)? {
            return Ok(None);
        }

        // First choice: copies that are built.
        let floor = frontiers(&rows.plan, pins);
        let mut shards = self.shards(&rows.view, &rows.plan);
        if shards.reach_built(&floor).await {
            return Ok(Some(shards));
        }

        // Otherwise the statement waits for the nodes that maintain them.
        if !has_shards {
            return Ok(None);
        }
        shards.reach(&floor).await?;
        Ok(Some(shards))
    }

    fn is_far_from_built(&self, rows: &RowsTable, pins: &Pins) -> Result<bool, SqlError> {
        let id = rows.view.id;
        let dataflows = self.dataflows()?;
        if dataflows.is_built(id, 0) {
            return Ok(false);
        }
        let (_, status) = dataflows.statuses(id).pop().unwrap_or_default();
        let mut backlog = 0;
        for stream in &rows.plan.streams {
            for pin in &pins[&stream.id].1 {
                let next = status.progress.next(stream.id, pin.partition);
                backlog += pin.end.since(next.max(pin.start));
            }
        }
        let may_import = self.host.view_holds().is_some_and(|holds| holds.lost(id).is_some());
        Ok(may_import || BACKLOG_EVENTS_MAX < backlog || BUILD_TOLERATED < status.behind_for)
    }
}
