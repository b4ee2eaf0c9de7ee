//! The rows of a table or view at one cut, wherever they are.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{KeyRange, Progress, Stored};

use crate::maintainer::Maintainer;
use crate::plan::DataflowPlan;
use crate::remote::RemoteRows;
use crate::remote_entries::RemoteEntries;
use crate::rows::{Batches, begin_ranges};
use crate::snapshot::Snapshot;
use crate::snapshot_request::Omitted;
use crate::version_10::holding::Leases;

/// The most ranges in a request to another node. A read of more gets all rows.
pub const SENT_RANGES_MAX: usize = 10_000;

/// Rows that can be scanned any number of times. A scan that has begun outlives this.
#[derive(Debug)]
pub struct Reading {
    /// The position and the totals.
    pub progress: Progress,
    /// What each view below leaves out.
    pub omitted: Vec<Omitted>,
    /// The stored entries, if they have this node's layout. Reads block.
    pub entries: Option<Arc<dyn Stored>>,
    /// True once a scan has asked for some keys of the result, or for its first rows.
    pub is_by_key: AtomicBool,
    plan: Arc<DataflowPlan>,
    place: Place,
}

#[derive(Debug)]
enum Place {
    Here(Arc<dyn Stored>),
    Elsewhere(Arc<RemoteRows>),
    Stopped(Box<Leases>),
}

impl Reading {
    /// Reads a snapshot of this node's copy.
    #[must_use]
    pub fn local(
        maintainer: &Maintainer<'_>,
        plan: &Arc<DataflowPlan>,
        snapshot: Snapshot,
    ) -> Reading {
        Reading {
            progress: snapshot.progress,
            omitted: maintainer.omissions_below(plan),
            entries: Some(snapshot.store.clone()),
            is_by_key: false.into(),
            plan: Arc::clone(plan),
            place: Place::Here(snapshot.store),
        }
    }

    /// Reads snapshots that stand at one frontier.
    #[must_use]
    pub fn remote(plan: &Arc<DataflowPlan>, rows: RemoteRows) -> Reading {
        // The copies of a table can store its added columns in different ways.
        let has_entries = plan.has_stages() || plan.shards().is_none() && rows.has_planned_layout();
        let rows = Arc::new(rows);
        Reading {
            progress: rows.progress(),
            omitted: rows.omitted().to_vec(),
            entries: has_entries.then(|| RemoteEntries::of_all(&rows)),
            is_by_key: false.into(),
            plan: Arc::clone(plan),
            place: Place::Elsewhere(rows),
        }
    }

    /// Reads shards that stay stopped until this is dropped.
    #[must_use]
    pub fn stopped(plan: &Arc<DataflowPlan>, leases: Leases, progress: Progress) -> Reading {
        let place = Place::Stopped(Box::new(leases));
        Reading {
            progress,
            omitted: Vec::new(),
            entries: None,
            is_by_key: false.into(),
            plan: Arc::clone(plan),
            place,
        }
    }

    /// Returns the leases, unless the rows are this node's whole copy.
    #[must_use]
    pub fn leased(&self) -> Option<&Arc<RemoteRows>> {
        if let Place::Elsewhere(rows) = &self.place { Some(rows) } else { None }
    }

    /// Returns true if the order with this number can be read.
    #[must_use]
    pub fn has_order(&self, order: usize) -> bool {
        if let Some(rows) = self.leased().filter(|_| self.plan.is_table) {
            return rows.has_order(order);
        }
        self.plan
            .index(order)
            .is_none_or(|index| self.entries.is_some() && self.progress.is_complete(index))
    }

    /// Begins to read at least some ranges of an order. Returns the order in which the rows come,
    /// and those of each shard.
    pub async fn begin(
        &self,
        mut order: usize,
        mut ranges: Vec<KeyRange>,
    ) -> Result<(usize, Vec<Batches>), SqlError> {
        if order == 0 && ranges != [self.plan.graph.output.all()] {
            self.is_by_key.store(true, Ordering::Relaxed);
        }
        let is_here = matches!(self.place, Place::Here(_));
        if !self.has_order(order) || !is_here && SENT_RANGES_MAX < ranges.len() {
            order = 0;
            ranges = vec![self.plan.graph.output.all()];
        }
        match &self.place {
            Place::Here(store) => {
                let begun = begin_ranges(Arc::clone(&self.plan), Arc::clone(store), order, ranges);
                begun.await.map(|(order, rows)| (order, vec![rows]))
            }
            Place::Elsewhere(rows) => Box::pin(rows.begin(order, &ranges)).await,
            Place::Stopped(leases) => Ok((0, Box::pin(leases.leased.begin(&ranges)).await?)),
        }
    }
}
