//! Physical planning, which reads a stream and all its views at one frontier.
//!
//! A stream can be read as of any retained offset, a dataflow can be advanced to any later one, and
//! a fold can be read only where it is. The dataflows are therefore locked first. The folds are
//! then read together, no earlier than the dataflows stand. Finally the stream is pinned again at
//! their frontier, and the dataflows advance to it. A single view without its stream needs none of
//! this.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_dataflow::advance::WriteGuard;
use alluvium_dataflow::copies::blocking;
use alluvium_dataflow::maintainer::{ReadGuard, ends, frontiers};
use alluvium_dataflow::ranges::Pins;
use alluvium_dataflow::shards::Leases;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use alluvium_views::dataflow::Progress;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::{TableProvider, source_as_provider};
use datafusion::logical_expr::expr_rewriter::unnormalize_cols;
use datafusion::logical_expr::{LogicalPlan, TableScan};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::try_join_all;

use super::{Context, Pinned, Planning};
use crate::host::{Freshness, PartitionPin, quarantine_notice, quarantined_rows_notice};
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::StreamTable;
use crate::views::dataflow::read::shortcuts;
use crate::views::dataflow::read::table::{RowsTable, Source};
use crate::views::fold::groups::GroupsTable;

/// A physical plan and the facts about what it reads.
pub(crate) struct Physical {
    pub(crate) plan: Arc<dyn ExecutionPlan>,
    /// By stream name, the frontier at which the stream and its views are read.
    pub(crate) as_of: Vec<(String, Frontier)>,
    pub(crate) notices: Vec<String>,
}

/// A dataflow that does not advance: this node's copy, or its shards.
enum Stopped<C> {
    Copy(C),
    /// With the totals of the shards, once they have advanced.
    Shards(Box<Leases>, Option<Progress>),
}

/// The tables that a plan scans.
#[derive(Default)]
struct Scanned<'a> {
    /// The scans of each stream and its folds, by the stream's name.
    streams: BTreeMap<String, Scans<'a>>,
    /// The dataflows in the order of their ids, in which every statement locks them.
    dataflows: Vec<&'a RowsTable>,
    is_recursive: bool,
}

/// The scans of one stream and of its folds in a plan.
#[derive(Default)]
struct Scans<'a> {
    /// Each view with one of its scans.
    views: BTreeMap<ViewId, (&'a GroupsTable, TableScan)>,
    /// Each is a [`StreamTable`].
    events: Vec<Arc<dyn TableProvider>>,
}

impl Context {
    /// Creates the physical plan, which reads the state of the referenced views.
    pub(crate) async fn physical(
        &self,
        pinned: &Pinned,
        planning: &Planning,
        plan: &LogicalPlan,
    ) -> Result<Physical, SqlError> {
        let Planning { state, groups, dataflows, .. } = planning;
        let distributed = Box::pin(self.distributed(pinned, state, plan)).await?.map(Box::new);
        let state = distributed.as_deref().unwrap_or(state);
        let (mut as_of, mut notices) = (pinned.as_of(), Vec::new());
        if groups.is_empty() && dataflows.is_empty() {
            return Ok(Physical { plan: state.create_physical_plan(plan).await?, as_of, notices });
        }
        let optimized = state.optimize(plan)?;
        let mut scanned = scans(&optimized, planning)?;
        let held = Box::pin(self.hold_dataflows(pinned, &mut scanned)).await?;
        let Scanned { streams: mut shared, dataflows, is_recursive } = scanned;
        shared.retain(|_, scans| {
            !scans.views.is_empty() && 1 < scans.views.len() + scans.events.len()
        });
        try_join_all(shared.iter().map(|(name, scans)| self.align(pinned, name, scans))).await?;
        let mut report = |stream: &str, reached: &Frontier| match as_of
            .iter_mut()
            .find(|(name, _)| name == stream)
        {
            Some((_, frontier)) => frontier.clone_from(reached),
            None => as_of.push((stream.into(), reached.clone())),
        };
        for (table, copy) in dataflows.iter().zip(&held) {
            let Some(progress) = supply(table, copy, is_recursive) else { continue };
            for stream in &table.plan.streams {
                report(&stream.definition.name, &progress.frontiers[&stream.id]);
            }
            let name = &table.view.definition.name;
            notices.extend(quarantined_rows_notice(name, progress.quarantined));
        }
        let optimized = match held.is_empty() {
            true => optimized,
            false => blocking(move || shortcuts::rewrite(optimized)).await??,
        };
        let plan = state.query_planner().create_physical_plan(&optimized, state).await?;
        drop(held);
        for table in groups {
            let Some(read) = table.result() else { continue };
            report(table.stream(), &read.frontier);
            notices.extend(quarantine_notice(&table.view().definition.name, read.quarantined));
        }
        Ok(Physical { plan, as_of, notices })
    }

    /// Holds the scanned dataflows at one frontier, and moves the other scans of their streams
    /// there and out of `scanned`.
    async fn hold_dataflows(
        &self,
        pinned: &Pinned,
        scanned: &mut Scanned<'_>,
    ) -> Result<Vec<Stopped<ReadGuard>>, SqlError> {
        let tables = &scanned.dataflows;
        let is_source = |id| tables.iter().any(|it| it.plan.streams.iter().any(|it| it.id == id));
        let sources = pinned.pins.iter().filter(|(stream, _)| is_source(stream.id));
        let mut pins: Pins = sources.map(|pinned| (pinned.0.id, pinned.clone())).collect();
        let mut streams = pins.values().map(|(stream, _)| stream);
        if !streams.clone().any(|stream| is_exact(&pinned.freshness, stream)) {
            let is_shared = streams.any(|it| scanned.streams.contains_key(&it.definition.name));
            for table in tables {
                // A long backfill runs here, while no other dataflow is locked.
                if table.plan.shards().is_some() {
                    self.shards(&table.view, &table.plan)
                        .reach(&frontiers(&table.plan, &pins))
                        .await?;
                    continue;
                }
                let held = self.maintainer().reach(&table.view, &table.plan, &pins).await?;
                if tables.len() == 1 && !is_shared {
                    return Ok(vec![Stopped::Copy(held)]);
                }
            }
        }
        let mut locked = Vec::with_capacity(tables.len());
        for table in tables {
            locked.push(self.stop(table, &pins, &pinned.freshness).await?);
        }
        for (stream, pins) in pins.values_mut() {
            let mut floor = ends(pins);
            for (table, (_, progress)) in tables.iter().zip(&locked) {
                progress
                    .iter()
                    .filter_map(|it| it.frontiers.get(&stream.id))
                    .for_each(|reached| floor.merge(reached));
                if is_exact(&pinned.freshness, stream) && floor != ends(pins) {
                    return Err(passed(&table.view.definition.name));
                }
            }
            let scans = scanned.streams.remove(&stream.definition.name).unwrap_or_default();
            *pins = self.align_beyond(pinned, (stream, pins), &scans, floor).await?;
        }
        let mut held = Vec::with_capacity(tables.len());
        for (table, (state, _)) in tables.iter().zip(locked) {
            held.push(match state {
                Stopped::Copy(state) => Stopped::Copy(
                    self.maintainer()
                        .advance(&table.view, &table.plan, state, &pins)
                        .await?
                        .downgrade(),
                ),
                Stopped::Shards(leases, _) => {
                    let totals = leases.advance(frontiers(&table.plan, &pins)).await?;
                    Stopped::Shards(leases, Some(totals))
                }
            });
        }
        Ok(held)
    }

    /// Locks a dataflow, and returns the position of its copy or of each shard.
    async fn stop(
        &self,
        table: &RowsTable,
        pins: &Pins,
        freshness: &Freshness,
    ) -> Result<(Stopped<WriteGuard>, Vec<Progress>), SqlError> {
        let RowsTable { view, plan, .. } = table;
        if plan.shards().is_none() {
            let (state, progress) = self.maintainer().lock(view, plan).await?;
            return Ok((Stopped::Copy(state), vec![progress]));
        }
        let mut floor = frontiers(plan, pins);
        // A shard may go beyond its floor, and so past a frontier that the client has chosen.
        floor.retain(|_, _| !matches!(freshness, Freshness::AsOf(_)));
        let leases = self.shards(view, plan).hold(&floor).await?;
        let progress = leases.progress.clone();
        Ok((Stopped::Shards(Box::new(leases), None), progress))
    }

    /// Moves the scans of a stream to one frontier at or beyond `floor`, and returns its pins
    /// there.
    async fn align_beyond(
        &self,
        pinned: &Pinned,
        (stream, pins): (&Arc<Stream>, &[PartitionPin]),
        scans: &Scans<'_>,
        floor: Frontier,
    ) -> Result<Vec<PartitionPin>, SqlError> {
        let pins = if !scans.views.is_empty() {
            let freshness = match is_exact(&pinned.freshness, stream) {
                true => pinned.freshness.clone(),
                false => Freshness::AtLeast(vec![(stream.id, floor)]),
            };
            let frontier = self.read_folds(scans, &freshness).await?;
            self.host.pin(stream, &Freshness::AsOf(vec![(stream.id, frontier)])).await?
        } else if floor != ends(pins) {
            self.maintainer().pin_at_least(stream, floor).await?
        } else {
            return Ok(pins.to_vec());
        };
        repin(scans, &pins);
        Ok(pins)
    }

    /// Reads the folds of the stream `name` at one frontier, and moves its tables there.
    async fn align(&self, pinned: &Pinned, name: &str, scans: &Scans<'_>) -> Result<(), SqlError> {
        let source = pinned.pins.iter().find(|(stream, _)| stream.definition.name == name);
        let freshness = match source {
            Some((stream, pins)) if !is_exact(&pinned.freshness, stream) => {
                // The pins already satisfy the statement's freshness.
                Freshness::AtLeast(vec![(stream.id, ends(pins))])
            }
            Some(_) | None => pinned.freshness.clone(),
        };
        let frontier = self.read_folds(scans, &freshness).await?;
        let stale = source.filter(|(_, pins)| !scans.events.is_empty() && ends(pins) != frontier);
        let Some((stream, _)) = stale else { return Ok(()) };
        let pins = self.host.pin(stream, &Freshness::AsOf(vec![(stream.id, frontier)])).await?;
        repin(scans, &pins);
        Ok(())
    }

    /// Supplies the folds of one stream with their groups, and returns the frontier of those.
    async fn read_folds(&self, scans: &Scans<'_>, fresh: &Freshness) -> Result<Frontier, SqlError> {
        let mut wanted = Vec::with_capacity(scans.views.len());
        for (table, scan) in scans.views.values() {
            let filters = unnormalize_cols(scan.filters.iter().cloned());
            let selection = table.selection(scan.projection.as_ref(), &filters)?;
            wanted.push((Arc::clone(table.view()), selection));
        }
        let reads = self.host.read_views(&wanted, fresh).await?;
        let frontier = reads.first().map(|read| read.frontier.clone()).unwrap_or_default();
        for (((table, _), (_, selection)), read) in scans.views.values().zip(wanted).zip(reads) {
            table.supply(selection, read)?;
        }
        Ok(frontier)
    }
}

fn repin(scans: &Scans<'_>, pins: &[PartitionPin]) {
    for table in scans.events.iter().filter_map(|table| table.downcast_ref::<StreamTable>()) {
        table.repin(ReadSnapshot::of(pins));
    }
}

/// Gives a table its rows, and returns their position.
fn supply<'a>(
    table: &RowsTable,
    held: &'a Stopped<ReadGuard>,
    is_reread: bool,
) -> Option<&'a Progress> {
    match held {
        Stopped::Copy(copy) => copy.progress.as_ref().inspect(|progress| {
            table.supply(Source { store: Arc::clone(&copy.store), rows: progress.rows, is_reread });
        }),
        Stopped::Shards(leases, totals) => {
            table.supply_shards(leases.leased.clone(), is_reread);
            totals.as_ref()
        }
    }
}

/// Returns the scans of an optimized plan, and records in each group table how often it is scanned.
fn scans<'a>(plan: &LogicalPlan, planning: &'a Planning) -> Result<Scanned<'a>, SqlError> {
    let (mut found, mut dataflows) = (Scanned::default(), BTreeMap::new());
    plan.visit_all(|node| {
        found.is_recursive |= matches!(node, LogicalPlan::RecursiveQuery(_));
        let LogicalPlan::TableScan(scan) = node else { return Ok(TreeNodeRecursion::Continue) };
        let Ok(provider) = source_as_provider(&scan.source) else {
            return Ok(TreeNodeRecursion::Continue);
        };
        let fold = provider.downcast_ref::<GroupsTable>().map(|table| table.view().id);
        let dataflow = provider.downcast_ref::<RowsTable>().map(|table| table.view.id);
        if let Some(table) = planning.groups.iter().find(|it| Some(it.view().id) == fold) {
            table.mention();
            let views = &mut found.streams.entry(table.stream().into()).or_default().views;
            views.insert(table.view().id, (table, scan.clone()));
        } else if let Some(table) =
            planning.dataflows.iter().find(|it| Some(it.view.id) == dataflow)
        {
            dataflows.insert(table.view.id, table.as_ref());
        } else if let Some(table) = provider.downcast_ref::<StreamTable>() {
            found
                .streams
                .entry(table.name().into())
                .or_default()
                .events
                .push(Arc::clone(&provider));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(Scanned { dataflows: dataflows.into_values().collect(), ..found })
}

/// Returns true if the client has chosen the frontier of the stream.
fn is_exact(freshness: &Freshness, stream: &Stream) -> bool {
    matches!(freshness, Freshness::AsOf(named) if named.iter().any(|(id, _)| *id == stream.id))
}

fn passed(view: &str) -> SqlError {
    SqlError::out_of_range(format!(
        "view \"{view}\" has passed that frontier and keeps no older results; run its query on \
             the streams as of that frontier"
    ))
}
