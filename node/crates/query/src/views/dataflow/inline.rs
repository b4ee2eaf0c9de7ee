//! Replaces the plain views in a query, and the materialized ones that a dataflow contains, by
//! their queries.
//!
//! A view that the dataflow mirrors stays as a scan. The scan names it by its number among those
//! views, so that a stored plan outlasts its renaming and its replacement.
//!
//! A contained view with a horizon stays as a scan too, and is planned apart. Its events must
//! expire and its rows become final by its own options, so the optimizer must not mix it with its
//! reader.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::view::View;
use alluvium_dataflow::plan::Upstream;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use alluvium_views::dataflow::nullable;
use arrow::datatypes::SchemaRef;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::provider_as_source;
use datafusion::error::Result as DataFusionResult;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder, TableScan};

use crate::views::placeholder::{Placeholder, PlaceholderKind, stands_for};

/// The maximum number of references to views, which multiply when views read views twice.
const INLINED_MAX: usize = 256;

/// Begins the names of mirrored views in stored plans. No other name has a NUL.
const MIRROR_PREFIX: &str = "\0mirror ";

/// A view that a query reads.
pub(crate) struct Inlined {
    pub(crate) view: Arc<View>,
    /// Its query, over placeholders.
    pub(crate) query: LogicalPlan,
    pub(crate) is_outdated: bool,
    /// Set if the dataflow mirrors the view, and so does not need its query.
    pub(crate) mirrored: Option<MirroredView>,
}

/// The views that a query reads, directly or through others.
#[derive(Clone, Default)]
pub(crate) struct ViewsRead {
    /// The generation of each reference.
    pub(crate) generations: Vec<ViewId>,
    /// The views whose scans remain, by name.
    pub(crate) with_horizon: BTreeMap<String, HorizonView>,
    /// The mirrored views, in the order of their first references.
    pub(crate) mirrored: Vec<MirroredView>,
}

/// A view whose changes a dataflow reads beside the events of a stream.
#[derive(Clone)]
pub(crate) struct MirroredView {
    pub(crate) source: Upstream,
    /// Its columns, as clients see them.
    pub(crate) schema: SchemaRef,
}

impl ViewsRead {
    /// Returns the generations or companions that are mirrored.
    pub(crate) fn mirrored_ids(&self) -> Vec<ViewId> {
        self.mirrored.iter().map(|view| view.source.view.id).collect()
    }

    /// Returns the scan that takes the place of one of a mirrored view.
    fn mirror(&mut self, view: MirroredView, scan: &TableScan) -> DataFusionResult<LogicalPlan> {
        let known = self.mirrored_ids().iter().position(|id| *id == view.source.view.id);
        let number = known.unwrap_or(self.mirrored.len());
        self.mirrored.extend(known.is_none().then_some(view));

        // A replacement may have nulls in any column.
        let kind = PlaceholderKind::View(format!("{MIRROR_PREFIX}{number}"));
        let table = Placeholder::new(kind, nullable(scan.source.schema().fields()));
        let source = provider_as_source(Arc::new(table));
        LogicalPlanBuilder::scan(scan.table_name.clone(), source, None)?.build()
    }
}

/// Returns the index in [`ViewsRead::mirrored`] of the view that a scan reads, if it has one.
pub(super) fn mirror_number(scan: &TableScan) -> Option<usize> {
    let (PlaceholderKind::View(name), _) = stands_for(scan)? else { return None };
    name.strip_prefix(MIRROR_PREFIX)?.parse().ok()
}

/// A view with a horizon that a dataflow reads.
#[derive(Clone)]
pub(crate) struct HorizonView {
    pub(crate) view: Arc<View>,
    /// Its query, over streams and other views with a horizon.
    pub(crate) query: LogicalPlan,
}

impl HorizonView {
    pub(super) fn width(&self) -> usize {
        self.query.schema().fields().len()
    }

    /// Returns the name under which a plan has a view once more, after that has gained columns.
    pub(super) fn versioned_name(&self, name: &str) -> String {
        format!("{name}\0{}", self.width())
    }

    /// Finds the earliest version of a view that has these columns. Operators that were planned
    /// with that version must stay as they are.
    pub(super) fn find<'a>(
        views: &'a BTreeMap<String, HorizonView>,
        name: &str,
        columns: &[usize],
    ) -> Option<&'a HorizonView> {
        let versions = views.iter().filter(|(own, _)| own.split('\0').next() == Some(name));
        let has_columns = |view: &&HorizonView| columns.iter().all(|it| *it < view.width());
        versions.map(|(_, view)| view).filter(has_columns).min_by_key(|view| view.width())
    }
}

/// Returns the query over streams and views with a horizon, and the views that it reads.
pub(crate) fn inline(
    query: &LogicalPlan,
    find: &dyn Fn(&str) -> Result<Inlined, SqlError>,
) -> Result<(LogicalPlan, ViewsRead), SqlError> {
    let mut read = ViewsRead::default();
    let inlined = inline_into(query, find, &mut read)?;
    Ok((inlined, read))
}

fn inline_into(
    query: &LogicalPlan,
    find: &dyn Fn(&str) -> Result<Inlined, SqlError>,
    read: &mut ViewsRead,
) -> Result<LogicalPlan, SqlError> {
    let inlined = query.clone().rewrite_all_down(|node| {
        let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
        let Some((PlaceholderKind::View(name), _)) = stands_for(scan) else {
            return Ok(Transformed::no(node));
        };
        let Inlined { view, query, is_outdated, mirrored } = find(&name)?;
        if let Some(view) = mirrored {
            return Ok(Transformed::yes(read.mirror(view, scan)?));
        }
        if is_outdated {
            return Err(SqlError::unsupported(format!(
                "view \"{name}\" keeps its old meaning, so a dataflow cannot compute it again: \
                 read its stream"
            ))
            .into());
        }
        // The retention of a fold lets other events expire than a gate would.
        let options = &view.definition.options;
        if options.retention.is_some() && !options.dataflow {
            return Err(SqlError::unsupported(format!(
                "view \"{name}\" has a retention and is no dataflow, so a dataflow cannot compute \
                 it again: create it WITH (dataflow = true), or read its stream"
            ))
            .into());
        }
        read.generations.push(view.id_in_plans());
        if INLINED_MAX < read.generations.len() {
            let reason = format!("the query reads views more than {INLINED_MAX} times");
            return Err(SqlError::unsupported(reason).into());
        }
        if options.dataflow && options.horizon_delay().is_some() {
            let query = inline_into(&query, find, read)?;
            read.with_horizon.insert(name, HorizonView { view, query });
            return Ok(Transformed::no(node));
        }
        let named = LogicalPlanBuilder::from(query).alias(scan.table_name.clone())?;
        Ok(Transformed::yes(named.build()?))
    })?;
    alluvium_sql::limits::check_plan(&inlined.data)?;
    Ok(inlined.data)
}
