//! Chooses between this node's copy of a table or dataflow and those of other nodes.
//!
//! A node reads another's copy if it is no holder, and while it builds or imports its own.

use std::time::Duration;

use alluvium_core::meta::version::FORWARDED_READS;
use alluvium_core::time::Time;
use alluvium_core::view::View;
use alluvium_dataflow::maintainer::{changed, frontiers};
use alluvium_dataflow::ranges::Pins;
use alluvium_dataflow::reading::Reading;
use alluvium_dataflow::remote::RemoteRows;
use alluvium_dataflow::request::{Frontiers, merge};
use alluvium_dataflow::rounds::Rounds;
use alluvium_dataflow::shards::Shards;
use alluvium_dataflow::snapshot::{Bookmark, Snapshot};
use alluvium_dataflow::snapshot_request::Need;
use alluvium_dataflow::version_10::holding::Leases;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Progress;

use super::Context;
use crate::host::Freshness;
use crate::views::dataflow::read::table::RowsTable;

/// The most events that a statement reads into a new copy, instead of asking another node.
const BACKLOG_EVENTS_MAX: u64 = 4_096;

/// The time after which a new copy counts as slow, however few events it lacks.
const BUILD_TOLERATED: Duration = Duration::from_secs(1);

/// Rows that include the events of some pins.
pub(crate) enum Reached {
    Here(Box<Snapshot>),
    /// The shards may stand at different frontiers.
    Elsewhere(RemoteRows),
    /// Shards before cluster version 11, which have no snapshots.
    Unread(Shards),
}

/// Rows that can be read at any cut from some floor on.
pub(super) enum Marked {
    Here(Bookmark),
    Elsewhere(RemoteRows),
    /// The statement marks the rounds of all such views together.
    Staged(Shards),
    /// Shards before cluster version 11.
    Stopped(Leases),
}

impl Reached {
    /// Returns the means to ask the same nodes again, unless the rows are this node's whole copy.
    pub(super) fn into_shards(self) -> Option<Shards> {
        match self {
            Reached::Here(_) => None,
            Reached::Elsewhere(rows) => Some(rows.into_shards()),
            Reached::Unread(shards) => Some(shards),
        }
    }
}

impl Marked {
    /// Returns the earliest frontiers and time at which the rows can be read.
    pub(super) fn floor(&self) -> (Frontiers, Option<Time>) {
        match self {
            Marked::Here(bookmark) => (bookmark.floor.clone(), bookmark.time),
            Marked::Elsewhere(bookmarks) => {
                let progress = bookmarks.progress();
                (progress.frontiers, progress.time)
            }
            Marked::Staged(_) => (Frontiers::new(), None),
            Marked::Stopped(leases) => {
                let mut floor = Frontiers::new();
                leases.progress.iter().for_each(|shard| merge(&mut floor, &shard.frontiers));
                (floor, None)
            }
        }
    }
}

impl Context {
    /// Returns true if this node maintains a whole copy of a table, view or companion.
    pub(crate) fn holds_whole(&self, view: &View) -> bool {
        view.definition.options.sharding.is_none()
            && self.host.shard_holders(view, 0).contains(&None)
    }

    /// Returns the condition in which another node's copy is preferred to this node's, if any is.
    pub(super) fn need_elsewhere(
        &self,
        rows: &RowsTable,
        pins: &Pins,
    ) -> Result<Option<Need>, SqlError> {
        if !self.holds_whole(&rows.view) {
            return Ok(Some(Need::Any));
        }
        // Other holders have a companion only if something has asked for it there.
        let may_exist = self.has_snapshots() && rows.view.id.companion().is_none();
        Ok((may_exist && self.is_far_from_built(rows, pins)?).then_some(Need::Built))
    }

    /// Advances some copy of each shard over `pins`. A long backfill runs here.
    pub(crate) async fn reach(&self, rows: &RowsTable, pins: &Pins) -> Result<Reached, SqlError> {
        self.reach_keys(rows, pins, rows.key_hashes.get().map_or(&[], Vec::as_slice)).await
    }

    /// Like [`Context::reach`], for the slices of a table that have the keys with these hashes.
    pub(super) async fn reach_keys(
        &self,
        rows: &RowsTable,
        pins: &Pins,
        hashes: &[u64],
    ) -> Result<Reached, SqlError> {
        if let Some(need) = self.need_elsewhere(rows, pins)? {
            let floor = frontiers(&rows.plan, pins);
            let shards = self.shards(&rows.view, &rows.plan);
            if !self.has_snapshots() {
                Box::pin(shards.reach(&floor)).await?;
                return Ok(Reached::Unread(shards));
            }
            let found = if rows.plan.is_table {
                Box::pin(shards.read_slices(&floor, need, hashes)).await?
            } else {
                Box::pin(shards.read(&floor, need)).await?
            };
            if let Some(found) = found {
                return Ok(Reached::Elsewhere(found));
            }
        }
        Ok(Reached::Here(Box::new(self.maintainer().read(&rows.view, &rows.plan, pins).await?)))
    }

    /// Like [`Context::reach`]. If another node's companion is not current any more, the query is
    /// planned again without it.
    pub(super) async fn reach_for_query(
        &self,
        rows: &RowsTable,
        pins: &Pins,
    ) -> Result<Reached, SqlError> {
        let dataflows = self.dataflows()?;
        if !rows.is_optional || self.holds_whole(&rows.view) {
            return self.reach(rows, pins).await;
        }
        let shards = self.shards(&rows.view, &rows.plan);
        let found = Box::pin(shards.read(&frontiers(&rows.plan, pins), Need::Current)).await?;
        found.map(Reached::Elsewhere).ok_or_else(|| {
            // The statement is planned again only once, so that plan must depend on no other.
            dataflows.current_elsewhere.lock().clear();
            changed(&rows.view)
        })
    }

    /// Returns rows that have reached `pins`, at whichever cut is nearest.
    pub(crate) async fn read_reached(
        &self,
        rows: &RowsTable,
        reached: Reached,
        pins: &Pins,
    ) -> Result<Reading, SqlError> {
        let plan = &rows.plan;
        Ok(match reached {
            Reached::Here(snapshot) => Reading::local(&self.maintainer(), plan, *snapshot),
            Reached::Elsewhere(found) => Reading::remote(plan, Box::pin(found.aligned()).await?),
            Reached::Unread(shards) => {
                let (leases, totals) =
                    Box::pin(shards.hold_together(frontiers(plan, pins))).await?;
                Reading::stopped(plan, leases, totals)
            }
        })
    }

    /// Takes bookmarks of some shards, or else one of this node's copy.
    pub(super) async fn mark(
        &self,
        rows: &RowsTable,
        shards: Option<Shards>,
        (pins, freshness): (&Pins, &Freshness),
        has_precedence: bool,
    ) -> Result<Marked, SqlError> {
        let Some(shards) = shards else {
            return self
                .maintainer()
                .bookmark(&rows.view, &rows.plan, has_precedence)
                .await
                .map(Marked::Here);
        };
        if rows.plan.has_stages() {
            return Ok(Marked::Staged(shards));
        }
        if self.has_snapshots() {
            return Box::pin(shards.bookmark(has_precedence)).await.map(Marked::Elsewhere);
        }
        // A shard may go beyond its floor, and so past a frontier that the client has chosen.
        let mut floor = frontiers(&rows.plan, pins);
        floor.retain(|_, _| !matches!(freshness, Freshness::AsOf(_)));
        Box::pin(shards.hold(&floor)).await.map(Marked::Stopped)
    }

    /// Returns the rows at exactly `pins` and `time`, or `None` if they have overtaken those.
    pub(super) async fn read_marked(
        &self,
        rows: &RowsTable,
        marked: Marked,
        (pins, rounds): (&Pins, &Rounds),
        time: Option<Time>,
    ) -> Result<Option<Reading>, SqlError> {
        let plan = &rows.plan;
        Ok(match marked {
            Marked::Here(bookmark) => {
                let found = self.maintainer().read_at(bookmark, pins, time).await?;
                found.map(|snapshot| Reading::local(&self.maintainer(), plan, snapshot))
            }
            Marked::Elsewhere(bookmarks) => {
                let found = bookmarks.read_at(&frontiers(plan, pins), time).await?;
                found.map(|found| Reading::remote(plan, found))
            }
            Marked::Staged(shards) => {
                let found = Box::pin(shards.read_at(rounds)).await?;
                found.map(|found| Reading::remote(plan, found))
            }
            Marked::Stopped(leases) => {
                let totals = leases.advance(frontiers(plan, pins)).await?;
                Some(Reading::stopped(plan, leases, totals))
            }
        })
    }

    /// Records a read by key of the copy with this progress. If that logs its rows, all copies
    /// stop.
    pub(super) fn record_read_by_key(&self, rows: &RowsTable, progress: &Progress) {
        let Some(dataflows) = self.host.dataflows() else { return };
        dataflows.record_read_by_key(rows.view.id, &rows.plan);
        if progress.result_log.is_some_and(|log| log.has_rows() && !log.is_closed) {
            tokio::spawn(self.shards(&rows.view, &rows.plan).request_order());
        }
    }

    fn has_snapshots(&self) -> bool {
        FORWARDED_READS <= self.host.cluster_version()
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
