//! Physical planning, which reads all streams and views of a statement at one cut.
//!
//! A stream can be read as of any retained offset, a dataflow can be advanced to any later one, and
//! a fold can be read only where it is. The dataflows are therefore locked first. The folds are
//! then read together, no earlier than the dataflows stand. Finally the streams are pinned again at
//! the cut of the folds, and the dataflows advance to it. A view that is read alone needs none of
//! this.
//!
//! Writes need the copy of their table, and must not wait for views. A statement that reads a view
//! therefore exchanges the lock of each table for a [fork](alluvium_dataflow::fork) at once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::view::View;
use alluvium_dataflow::advance::WriteGuard;
use alluvium_dataflow::copies::blocking;
use alluvium_dataflow::layers::Locked;
use alluvium_dataflow::maintainer::{ReadGuard, ends, frontiers};
use alluvium_dataflow::plan::Upstream;
use alluvium_dataflow::ranges::Pins;
use alluvium_dataflow::request::Frontiers;
use alluvium_dataflow::shards::{Leases, Shards};
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use alluvium_views::dataflow::Progress;
use alluvium_views::fold::Selection;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::{TableProvider, source_as_provider};
use datafusion::logical_expr::expr_rewriter::unnormalize_cols;
use datafusion::logical_expr::{LogicalPlan, TableScan};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::try_join_all;

use super::{Context, Pinned, Planning, staging};
use crate::host::{
    CutRead, CutSource, Freshness, PartitionPin, ViewRead, quarantine_notice,
    quarantined_rows_notice,
};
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

/// A dataflow that does not advance: this node's copy, or its shards. A copy on another node counts
/// as one shard.
enum Stopped<C> {
    Copy(C),
    /// With the totals of the shards, once they have advanced.
    Shards(Box<Leases>, Option<Box<Progress>>),
}

/// The tables that a plan scans.
#[derive(Default)]
struct Scanned<'a> {
    /// The scans of each stream and its folds, by the stream's name.
    streams: BTreeMap<String, Scans<'a>>,
    /// The dataflows in the order in which every statement locks them. Tables come last, so that
    /// their forks do not grow while the statement waits for the lock of a view.
    dataflows: Vec<&'a RowsTable>,
    /// The views whose changes those read, in the same order.
    inputs: Vec<Upstream>,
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
        let physical = self.physical_at_cut(pinned, planning, plan).await;
        // Views and tables move the cut beyond the pins. A deletion also ends the views, which may
        // be the cause of an error.
        if !(planning.groups.is_empty() && planning.dataflows.is_empty())
            && let Some(error) = self.outdated(&pinned.catalog, &pinned.deletable).await?
        {
            return Err(error);
        }
        physical
    }

    async fn physical_at_cut(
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
        let scanned = scans(&optimized, planning)?;
        let mut pins: Pins = pinned.pins.iter().map(|it| (it.0.id, it.clone())).collect();
        let held = Box::pin(self.align(&pinned.freshness, &scanned, &mut pins)).await?;
        let Scanned { dataflows, is_recursive, .. } = scanned;
        let mut report = |stream: &str, reached: &Frontier| match as_of
            .iter_mut()
            .find(|(name, _)| name == stream)
        {
            Some((_, frontier)) => frontier.clone_from(reached),
            None => as_of.push((stream.into(), reached.clone())),
        };
        for (stream, pins) in pins.values() {
            report(&stream.definition.name, &ends(pins));
        }
        let mut rows_read = 0;
        for (table, copy) in dataflows.iter().zip(&held) {
            let Some(progress) = supply(table, copy, is_recursive) else { continue };
            for stream in &table.plan.streams {
                report(&stream.definition.name, &progress.frontiers[&stream.id]);
            }
            let name = &table.view.definition.name;
            notices.extend(quarantined_rows_notice(name, progress.quarantined));
            notices.extend(self.input_notices(table));
            rows_read += usize::try_from(progress.rows).unwrap_or(0);
            if !table.plan.is_table {
                notices.extend(staging::view_notice(self, &table.view, &table.plan.streams));
            }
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
            rows_read += read.groups.row_estimate();
            notices.extend(quarantine_notice(&table.view().definition.name, read.quarantined));
            notices.extend(staging::view_notice(self, table.view(), &[]));
        }
        self.request_companions(&pinned.named, rows_read);
        let mut seen = BTreeSet::new();
        notices.retain(|notice| seen.insert(notice.clone()));
        Ok(Physical { plan, as_of, notices })
    }

    /// Moves all scans and `pins` to one cut, and holds the scanned dataflows there.
    async fn align(
        &self,
        freshness: &Freshness,
        scanned: &Scanned<'_>,
        pins: &mut Pins,
    ) -> Result<Vec<Stopped<ReadGuard>>, SqlError> {
        let tables = &scanned.dataflows;
        let others: usize =
            scanned.streams.values().map(|it| it.views.len() + it.events.len()).sum();
        let is_alone = tables.len() + others <= 1;
        if is_alone && tables.is_empty() {
            return Ok(Vec::new());
        }
        let is_exact = tables
            .iter()
            .any(|table| table.plan.streams.iter().any(|it| freshness.is_exact(it.id)));
        let mut elsewhere = BTreeMap::new();
        if !is_exact {
            for table in tables {
                // A long backfill runs here, while no other dataflow is locked.
                // Another node cannot move its copy to the time of this statement's other views,
                // nor together with their inputs.
                let is_tied =
                    table.plan.reads_time() || table.plan.is_derived() || scanned.is_input(table);
                if self.may_forward(table)?
                    && (is_alone || !is_tied)
                    && let Some(shards) = Box::pin(self.reach_elsewhere(table, pins)).await?
                {
                    if table.plan.is_derived() {
                        let (leases, totals) =
                            shards.hold_together(frontiers(&table.plan, pins)).await?;
                        return Ok(vec![Stopped::Shards(Box::new(leases), Some(Box::new(totals)))]);
                    }
                    elsewhere.insert(table.view.id, shards);
                    continue;
                }
                let held = self.maintainer().reach(&table.view, &table.plan, pins).await?;
                if is_alone {
                    return Ok(vec![Stopped::Copy(held)]);
                }
            }
        }
        Box::pin(self.align_locked(freshness, scanned, elsewhere, pins)).await
    }

    /// Locks the scanned dataflows and their inputs, and advances them to one cut. `elsewhere` has
    /// those that are read on other nodes.
    async fn align_locked(
        &self,
        freshness: &Freshness,
        scanned: &Scanned<'_>,
        mut elsewhere: BTreeMap<ViewId, Shards>,
        pins: &mut Pins,
    ) -> Result<Vec<Stopped<ReadGuard>>, SqlError> {
        // The dataflows stand at cuts of different streams, whose union need not be a cut.
        let all = scanned.locked();
        let mut floors: Frontiers = pins.iter().map(|(id, (_, pins))| (*id, ends(pins))).collect();
        let mut copies = Vec::new();
        let mut leased = BTreeMap::new();
        let lock_all = async {
            for of in &all {
                let id = of.view.id;
                let (stopped, progress) =
                    self.stop(of, elsewhere.remove(&id), pins, freshness).await?;
                match stopped {
                    Stopped::Copy(mut state) => {
                        if of.plan.is_table && scanned.has_views() {
                            state = state.fork().await;
                        }
                        let is_kept = scanned.dataflows.iter().any(|table| table.view.id == id);
                        copies.push(Locked { of: of.clone(), state, is_kept });
                    }
                    Stopped::Shards(leases, _) => drop(leased.insert(id, leases)),
                }
                for (stream, reached) in progress.iter().flat_map(|it| &it.frontiers) {
                    let Some(floor) = floors.get_mut(stream) else { continue };
                    floor.merge(reached);
                    if freshness.is_exact(*stream) && *floor != ends(&pins[stream].1) {
                        return Err(passed(&of.view.definition.name));
                    }
                }
            }
            Ok(())
        };
        let maintainer = self.maintainer();
        maintainer
            .while_ordered(if scanned.inputs.is_empty() { &[] } else { &all }, lock_all)
            .await?;
        self.move_to_cut(freshness, scanned, floors, pins).await?;
        if all.is_empty() {
            return Ok(Vec::new());
        }

        let mut copies = maintainer.advance_together(copies, pins).await?.into_iter();
        let mut held = Vec::with_capacity(scanned.dataflows.len());
        for table in &scanned.dataflows {
            match leased.remove(&table.view.id) {
                None => held.extend(copies.next().map(|state| Stopped::Copy(state.downgrade()))),
                Some(leases) => {
                    let totals = leases.advance(frontiers(&table.plan, pins)).await?;
                    held.push(Stopped::Shards(leases, Some(Box::new(totals))));
                }
            }
        }
        Ok(held)
    }

    /// Locks a dataflow, and returns the position of its copy or of each shard. `reached` has the
    /// shards, if the statement has found them already.
    async fn stop(
        &self,
        Upstream { view, plan }: &Upstream,
        reached: Option<Shards>,
        pins: &Pins,
        freshness: &Freshness,
    ) -> Result<(Stopped<WriteGuard>, Vec<Progress>), SqlError> {
        if reached.is_none() && plan.shards().is_none() {
            let (state, progress) = self.maintainer().lock(view, plan).await?;
            return Ok((Stopped::Copy(state), vec![progress]));
        }
        let mut floor = frontiers(plan, pins);
        // A shard may go beyond its floor, and so past a frontier that the client has chosen.
        floor.retain(|_, _| !matches!(freshness, Freshness::AsOf(_)));
        let shards = reached.unwrap_or_else(|| self.shards(view, plan));
        let leases = shards.hold(&floor).await?;
        let progress = leases.progress.clone();
        Ok((Stopped::Shards(Box::new(leases), None), progress))
    }

    /// Reads the folds at a cut that includes `floors`, and moves the pins and their scans there.
    async fn move_to_cut(
        &self,
        freshness: &Freshness,
        scanned: &Scanned<'_>,
        mut floors: Frontiers,
        pins: &mut Pins,
    ) -> Result<(), SqlError> {
        let mut sources = Vec::new();
        for stream in scanned.sources(pins) {
            let mut folds = scanned.folds(&stream)?;
            if freshness.is_exact(stream.id) {
                let reads = self.host.read_views(&folds, freshness).await?;
                scanned.supply(&stream, std::mem::take(&mut folds), reads)?;
                // Any frontier will do, unless a dataflow would stay there for other readers.
                if !scanned.has_dataflow_of(&stream) {
                    continue;
                }
            }
            // A floor already satisfies the statement's freshness.
            let freshness = match floors.remove(&stream.id) {
                Some(floor) => Freshness::AtLeast(vec![(stream.id, floor)]),
                None => freshness.clone(),
            };
            sources.push(CutSource { stream, freshness, folds });
        }
        let reads = self.host.read_cut(&sources).await?;

        let mut moved = Vec::new();
        for (CutSource { stream, folds, .. }, read) in sources.into_iter().zip(reads) {
            let CutRead { frontier, folds: groups } = read;
            scanned.supply(&stream, folds, groups)?;
            if pins.get(&stream.id).is_none_or(|(_, pins)| ends(pins) == frontier) {
                continue;
            }
            if freshness.is_exact(stream.id) {
                return Err(not_a_cut(&stream.definition.name));
            }
            moved.push(async move {
                let exact = Freshness::AsOf(vec![(stream.id, frontier)]);
                let pins = self.host.pin(&stream, &exact).await?;
                Ok::<_, SqlError>((stream, pins))
            });
        }
        for (stream, moved) in try_join_all(moved).await? {
            if let Some(scans) = scanned.streams.get(&stream.definition.name) {
                repin(scans, &moved);
            }
            pins.insert(stream.id, (stream, moved));
        }
        Ok(())
    }
}

impl Scanned<'_> {
    /// Returns the streams that are pinned or have a scanned fold.
    fn sources(&self, pins: &Pins) -> Vec<Arc<Stream>> {
        let mut sources = Vec::from_iter(pins.values().map(|(stream, _)| Arc::clone(stream)));
        for (fold, _) in self.streams.values().filter_map(|scans| scans.views.values().next()) {
            if !pins.contains_key(&fold.source().id) {
                sources.push(Arc::clone(fold.source()));
            }
        }
        sources
    }

    /// Returns the dataflows and their inputs, in the order of their locks.
    fn locked(&self) -> Vec<Upstream> {
        let mut all = self.inputs.clone();
        for RowsTable { view, plan, .. } in self.dataflows.iter().filter(|it| !self.is_input(it)) {
            all.push(Upstream { view: Arc::clone(view), plan: Arc::clone(plan) });
        }
        all.sort_by_key(|of| (of.plan.is_table, of.lock_order()));
        all
    }

    fn is_input(&self, table: &RowsTable) -> bool {
        self.inputs.iter().any(|input| input.view.id == table.view.id)
    }

    fn has_views(&self) -> bool {
        self.dataflows.iter().any(|table| !table.plan.is_table)
            || self.streams.values().any(|scans| !scans.views.is_empty())
    }

    fn has_dataflow_of(&self, stream: &Stream) -> bool {
        self.dataflows.iter().any(|table| table.plan.streams.iter().any(|it| it.id == stream.id))
    }

    /// Returns the scanned folds of a stream, with the groups that the plan needs.
    fn folds(&self, stream: &Stream) -> Result<Vec<(Arc<View>, Selection)>, SqlError> {
        let mut folds = Vec::new();
        let Some(scans) = self.streams.get(&stream.definition.name) else { return Ok(folds) };
        for (table, scan) in scans.views.values() {
            let filters = unnormalize_cols(scan.filters.iter().cloned());
            let selection = table.selection(scan.projection.as_ref(), &filters)?;
            folds.push((Arc::clone(table.view()), selection));
        }
        Ok(folds)
    }

    /// Supplies the folds of a stream with their groups.
    fn supply(
        &self,
        stream: &Stream,
        folds: Vec<(Arc<View>, Selection)>,
        reads: Vec<ViewRead>,
    ) -> Result<(), SqlError> {
        for ((view, selection), read) in folds.into_iter().zip(reads) {
            let (table, _) = &self.streams[&stream.definition.name].views[&view.id];
            table.supply(selection, read)?;
        }
        Ok(())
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
    let progress = match held {
        Stopped::Copy(copy) => copy.progress.as_ref().inspect(|progress| {
            let store = Arc::clone(&copy.store);
            let indexes = table.plan.graph.indexes.iter();
            let complete = indexes.map(|index| progress.is_complete(index)).collect();
            table.supply(Source { store, rows: progress.rows, complete, is_reread });
        }),
        Stopped::Shards(leases, totals) => {
            table.supply_shards(leases.leased.clone(), is_reread);
            totals.as_deref()
        }
    }?;
    if let Some(time) = &table.time {
        *time.lock() = progress.time;
    }
    Some(progress)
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
            let id = table.view.id;
            let is_table = table.plan.streams.iter().any(|it| ViewId::of_table(it.id) == id);
            dataflows.insert((is_table, Reverse(table.plan.layers.depth), id), table.as_ref());
            found.inputs.extend_from_slice(&table.plan.layers.below);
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
    found.inputs.sort_by_key(Upstream::lock_order);
    found.inputs.dedup_by_key(|input| input.view.id);
    Ok(Scanned { dataflows: dataflows.into_values().collect(), ..found })
}

fn not_a_cut(stream: &str) -> SqlError {
    SqlError::out_of_range(format!(
        "that frontier of \"{stream}\" is outdated or divides a transaction; read tables and views \
         without a frontier"
    ))
}

fn passed(view: &str) -> SqlError {
    SqlError::out_of_range(format!(
        "view \"{view}\" has passed that frontier and keeps no older results; run its query on \
             the streams as of that frontier"
    ))
}
