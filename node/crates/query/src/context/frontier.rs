//! Physical planning, which reads all streams and views of a statement at one cut.
//!
//! A stream can be read as of any retained offset, a dataflow can be advanced to any later one, and
//! a fold can be read only where it is. The statement therefore first takes
//! [bookmarks](alluvium_dataflow::cuts) of its dataflows. The folds are then read together, no
//! earlier than those. Finally the streams are pinned again at the cut of the folds, and the
//! dataflows supply their snapshots there. A view that is read alone needs none of this.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::view::View;
use alluvium_dataflow::copies::blocking;
use alluvium_dataflow::cuts::{ATTEMPTS_MAX, overtaken};
use alluvium_dataflow::maintainer::ends;
use alluvium_dataflow::ranges::Pins;
use alluvium_dataflow::reading::Reading;
use alluvium_dataflow::request::Frontiers;
use alluvium_dataflow::shards::Shards;
use alluvium_dataflow::staged::RoundMarks;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use alluvium_views::fold::Selection;
use arrow::array::ArrayRef;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::{TableProvider, source_as_provider};
use datafusion::logical_expr::expr_rewriter::unnormalize_cols;
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan};
use datafusion::physical_plan::ExecutionPlan;
use futures::future::try_join_all;

use super::companions::input_notices;
use super::{Context, Pinned, Planning, staging};
use crate::host::{
    CutRead, CutSource, Freshness, PartitionPin, ViewRead, quarantine_notice,
    quarantined_rows_notice,
};
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::StreamTable;
use crate::views::dataflow::read::shortcuts;
use crate::views::dataflow::read::table::RowsTable;
use crate::views::fold::groups::GroupsTable;

/// A physical plan and the facts about what it reads.
pub(crate) struct Physical {
    pub(crate) plan: Arc<dyn ExecutionPlan>,
    /// By stream name, the frontier at which the stream and its views are read.
    pub(crate) as_of: Vec<(String, Frontier)>,
    pub(crate) notices: Vec<String>,
}

/// The outcome of an attempt to read at one cut.
enum Attempt {
    Read(Vec<Reading>),
    OvertakenBy(Arc<View>),
}

/// The folds of one stream, with the groups that were asked for and those that were read.
type FoldReads = (Arc<Stream>, Vec<(Arc<View>, Selection)>, Vec<ViewRead>);

/// The tables that a plan scans.
#[derive(Default)]
struct Scanned<'a> {
    /// The scans of each stream and its folds, by the stream's name.
    streams: BTreeMap<String, Scans<'a>>,
    /// The tables and dataflows, in the order of their ids.
    dataflows: Vec<&'a RowsTable>,
    is_recursive: bool,
    /// The filters of each scan of a table or dataflow.
    filters: BTreeMap<ViewId, Vec<Vec<Expr>>>,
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
        let distributed = Box::pin(self.distributed(pinned, planning, plan)).await?.map(Box::new);
        let state = distributed.as_deref().unwrap_or(state);
        let (mut as_of, mut notices) = (pinned.as_of(), Vec::new());
        let optimized = crate::optimizer::leaf_expressions::optimize(state, plan)?;
        if groups.is_empty() && dataflows.is_empty() {
            let plan = state.query_planner().create_physical_plan(&optimized, state).await?;
            return Ok(Physical { plan, as_of, notices });
        }
        let scanned = scans(&optimized, planning)?;
        self.limit_to_keys(&scanned)?;
        let mut pins: Pins = pinned.pins.iter().map(|it| (it.0.id, it.clone())).collect();
        let held = Box::pin(self.align(&pinned.freshness, &scanned, &mut pins)).await?;
        let held = Vec::from_iter(held.into_iter().map(Arc::new));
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
        for (table, reading) in dataflows.iter().zip(&held) {
            table.supply(reading, is_recursive);
            let progress = &reading.progress;
            for stream in &table.plan.streams {
                report(&stream.definition.name, &progress.frontiers[&stream.id]);
            }
            let name = &table.view.definition.name;
            notices.extend(quarantined_rows_notice(name, progress.quarantined));
            notices.extend(input_notices(table, reading));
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
        for (table, reading) in dataflows.iter().zip(held) {
            if reading.is_by_key.load(Ordering::Relaxed) {
                self.record_read_by_key(table, &reading.progress);
            }
        }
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

    /// Lets a table of which only some keys are read leave out its other slices.
    fn limit_to_keys(&self, scanned: &Scanned<'_>) -> Result<(), SqlError> {
        for table in scanned.dataflows.iter().filter(|it| self.divided_into(&it.plan).is_some()) {
            if let Some(keys) = scanned.keys_of(table) {
                let hashes = self.slice_hashes(&table.plan, &keys)?;
                table.key_hashes.get_or_init(|| hashes);
            }
        }
        Ok(())
    }

    /// Moves all scans and `pins` to one cut, and returns the scanned dataflows there.
    async fn align(
        &self,
        freshness: &Freshness,
        scanned: &Scanned<'_>,
        pins: &mut Pins,
    ) -> Result<Vec<Reading>, SqlError> {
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
        let mut attempts = 0;
        loop {
            // Long backfills come first, so that the cut is near every bookmark.
            let mut places = Vec::new();
            for table in tables {
                if is_exact {
                    let is_elsewhere = !self.holds_whole(&table.view);
                    places.push(is_elsewhere.then(|| self.shards(&table.view, &table.plan)));
                    continue;
                }
                let reached = self.reach_for_query(table, pins).await?;
                if is_alone {
                    return Ok(vec![self.read_reached(table, reached, pins).await?]);
                }
                places.push(reached.into_shards());
            }
            attempts += 1;
            match Box::pin(self.try_cut(freshness, scanned, places, pins, 1 < attempts)).await? {
                Attempt::Read(readings) => return Ok(readings),
                Attempt::OvertakenBy(view) if attempts == ATTEMPTS_MAX => {
                    return Err(overtaken(&view));
                }
                Attempt::OvertakenBy(_) => {}
            }
        }
    }

    /// Chooses a cut and reads everything there. `places` has the nodes of each dataflow, unless
    /// that is this node's copy. An attempt that is overtaken has no effect.
    async fn try_cut(
        &self,
        freshness: &Freshness,
        scanned: &Scanned<'_>,
        places: Vec<Option<Shards>>,
        pins: &mut Pins,
        has_precedence: bool,
    ) -> Result<Attempt, SqlError> {
        // The dataflows stand at cuts of different streams, whose union need not be a cut.
        let mut floors: Frontiers = pins.iter().map(|(id, (_, pins))| (*id, ends(pins))).collect();
        let mut time = None;
        let mut raise_floors = |view: &View, own_floors: &Frontiers| {
            for (stream, reached) in own_floors {
                let Some(floor) = floors.get_mut(stream) else { continue };
                floor.merge(reached);
                if freshness.is_exact(*stream) && *floor != ends(&pins[stream].1) {
                    return Err(passed(&view.definition.name));
                }
            }
            Ok(())
        };
        let mut marks = Vec::new();
        let mut staged = Vec::new();
        for (table, shards) in scanned.dataflows.iter().zip(places) {
            let marked = self.mark(table, shards, (pins, freshness), has_precedence).await?;
            let (own_floors, own_time) = marked.floor();
            time = time.max(own_time);
            raise_floors(&table.view, &own_floors)?;
            marks.push(marked);
            staged.extend(table.plan.has_stages().then(|| self.shards(&table.view, &table.plan)));
            staged.extend(self.maintainer().sharded_below(&table.plan));
        }

        // The turns to add rounds come last, because the advance of a reader may wait for one.
        let round_marks = Box::pin(RoundMarks::take(staged, has_precedence)).await?;
        round_marks.floors().try_for_each(|(view, floor)| raise_floors(view, floor))?;
        let mut cut = pins.clone();
        let folds = self.move_to_cut(freshness, scanned, floors, &mut cut).await?;
        let rounds = match Box::pin(round_marks.rounds_at(&cut)).await? {
            Ok(rounds) => rounds,
            Err(view) => return Ok(Attempt::OvertakenBy(view)),
        };

        // No dataflow waits for another.
        let mut reads = Vec::new();
        for (table, marked) in scanned.dataflows.iter().zip(marks) {
            reads.push(self.read_marked(table, marked, (&cut, &rounds), time));
        }
        let mut readings = Vec::new();
        for (table, reading) in scanned.dataflows.iter().zip(try_join_all(reads).await?) {
            let Some(reading) = reading else {
                return Ok(Attempt::OvertakenBy(Arc::clone(&table.view)));
            };
            readings.push(reading);
        }

        for (stream, folds, groups) in folds {
            scanned.supply(&stream, folds, groups)?;
        }
        for (stream, moved) in
            cut.values().filter(|(it, moved)| ends(moved) != ends(&pins[&it.id].1))
        {
            if let Some(scans) = scanned.streams.get(&stream.definition.name) {
                repin(scans, moved);
            }
        }
        *pins = cut;
        Ok(Attempt::Read(readings))
    }

    /// Reads the folds at a cut that includes `floors`, and moves the pins there.
    async fn move_to_cut(
        &self,
        freshness: &Freshness,
        scanned: &Scanned<'_>,
        mut floors: Frontiers,
        pins: &mut Pins,
    ) -> Result<Vec<FoldReads>, SqlError> {
        let mut found = Vec::new();
        let mut sources = Vec::new();
        for stream in scanned.sources(pins) {
            let mut folds = scanned.folds(&stream)?;
            if freshness.is_exact(stream.id) {
                let reads = self.host.read_views(&folds, freshness).await?;
                found.push((Arc::clone(&stream), std::mem::take(&mut folds), reads));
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
            found.push((Arc::clone(&stream), folds, groups));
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
        pins.extend(try_join_all(moved).await?.into_iter().map(|moved| (moved.0.id, moved)));
        Ok(found)
    }
}

impl Scanned<'_> {
    /// Returns the primary keys that the only scan of a table is limited to.
    fn keys_of(&self, table: &RowsTable) -> Option<Vec<ArrayRef>> {
        let [filters] = self.filters[&table.view.id].as_slice() else { return None };
        table.keys_in(filters)
    }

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
            found.filters.entry(table.view.id).or_default().push(scan.filters.clone());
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
