//! Physical planning, which reads a stream and all its views at one frontier.
//!
//! Views keep no older states, but a stream can be read as of any retained offset. The views are
//! therefore read first, together, and the stream is pinned again at the frontier that they report.
//! A single view without its stream needs neither step, and is read by its scan.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::{Frontier, Stream};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::{TableProvider, source_as_provider};
use datafusion::logical_expr::expr_rewriter::unnormalize_cols;
use datafusion::logical_expr::{LogicalPlan, TableScan};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::try_join_all;

use super::{EngineInner, Pinned, Planning};
use crate::error::SqlError;
use crate::host::{Freshness, PartitionPin, quarantine_notice};
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::StreamTable;
use crate::views::groups::GroupsTable;

/// A physical plan and the facts about what it reads.
pub(super) struct Physical {
    pub(super) plan: Arc<dyn ExecutionPlan>,
    /// By stream name, the frontier at which the stream and its views are read.
    pub(super) as_of: Vec<(String, Frontier)>,
    pub(super) notices: Vec<String>,
}

/// The scans of one stream and of its views in a plan.
#[derive(Default)]
struct Scans<'a> {
    /// Each view with one of its scans.
    views: BTreeMap<ViewId, (&'a GroupsTable, TableScan)>,
    /// Each is a [`StreamTable`].
    events: Vec<Arc<dyn TableProvider>>,
}

impl EngineInner {
    /// Creates the physical plan, which reads the state of the referenced views.
    pub(super) async fn physical(
        &self,
        pinned: &Pinned,
        planning: &Planning,
        plan: &LogicalPlan,
    ) -> Result<Physical, SqlError> {
        let Planning { state, groups, .. } = planning;
        let (mut as_of, mut notices) = (pinned.as_of(), Vec::new());
        if groups.is_empty() {
            return Ok(Physical { plan: state.create_physical_plan(plan).await?, as_of, notices });
        }
        let optimized = state.optimize(plan)?;
        let mut shared = scans(&optimized, groups)?;
        shared.retain(|_, scans| {
            !scans.views.is_empty() && 1 < scans.views.len() + scans.events.len()
        });
        try_join_all(shared.iter().map(|(name, scans)| self.align(pinned, name, scans))).await?;
        let plan = state.query_planner().create_physical_plan(&optimized, state).await?;
        for table in groups {
            let Some(read) = table.result() else { continue };
            match as_of.iter_mut().find(|(name, _)| name == table.stream()) {
                Some((_, frontier)) => frontier.clone_from(&read.frontier),
                None => as_of.push((table.stream().into(), read.frontier.clone())),
            }
            notices.extend(quarantine_notice(&table.view().definition.name, read.quarantined));
        }
        Ok(Physical { plan, as_of, notices })
    }

    /// Reads the views of the stream `name` at one frontier, and moves its tables there.
    async fn align(&self, pinned: &Pinned, name: &str, scans: &Scans<'_>) -> Result<(), SqlError> {
        let mut wanted = Vec::with_capacity(scans.views.len());
        for (table, scan) in scans.views.values() {
            let filters = unnormalize_cols(scan.filters.iter().cloned());
            let selection = table.selection(scan.projection.as_ref(), &filters)?;
            wanted.push((Arc::clone(table.view()), selection));
        }
        let source = pinned.pins.iter().find(|(stream, _)| stream.definition.name == name);
        let freshness = match source {
            Some((stream, pins)) if !is_exact(&pinned.freshness, stream) => {
                // The pins already satisfy the statement's freshness.
                Freshness::AtLeast(vec![(stream.id, ends(pins))])
            }
            Some(_) | None => pinned.freshness.clone(),
        };
        let reads = self.host.read_views(&wanted, &freshness).await?;
        let frontier = reads.first().map(|read| read.frontier.clone()).unwrap_or_default();
        for (((table, _), (_, selection)), read) in scans.views.values().zip(wanted).zip(reads) {
            table.supply(selection, read)?;
        }
        let stale = source.filter(|(_, pins)| !scans.events.is_empty() && ends(pins) != frontier);
        let Some((stream, _)) = stale else { return Ok(()) };
        let pins = self.host.pin(stream, &Freshness::AsOf(vec![(stream.id, frontier)])).await?;
        for table in scans.events.iter().filter_map(|table| table.downcast_ref::<StreamTable>()) {
            table.repin(ReadSnapshot::of(&pins), self.layout(pinned, stream, &pins));
        }
        Ok(())
    }
}

/// Returns the scans of an optimized plan by stream name, and records in each group table how often
/// it is scanned.
fn scans<'a>(
    plan: &LogicalPlan,
    groups: &'a [Arc<GroupsTable>],
) -> Result<BTreeMap<String, Scans<'a>>, SqlError> {
    let mut found: BTreeMap<String, Scans<'a>> = BTreeMap::new();
    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node
            && let Ok(provider) = source_as_provider(&scan.source)
        {
            let view = provider.downcast_ref::<GroupsTable>().map(|table| table.view().id);
            if let Some(table) = groups.iter().find(|table| Some(table.view().id) == view) {
                table.mention();
                let views = &mut found.entry(table.stream().into()).or_default().views;
                views.insert(table.view().id, (table, scan.clone()));
            } else if let Some(table) = provider.downcast_ref::<StreamTable>() {
                found.entry(table.name().into()).or_default().events.push(Arc::clone(&provider));
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(found)
}

/// Returns true if the client has chosen the frontier of the stream.
fn is_exact(freshness: &Freshness, stream: &Stream) -> bool {
    matches!(freshness, Freshness::AsOf(named) if named.iter().any(|(id, _)| *id == stream.id))
}

/// Returns the frontier of a pinned stream.
pub(super) fn ends(pins: &[PartitionPin]) -> Frontier {
    Frontier(pins.iter().map(|pin| (pin.partition, pin.end)).collect())
}
