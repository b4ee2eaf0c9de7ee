//! Compiles the dataflows that build on the state of other views (ADR 0026): layered ones, and the
//! [companions](View::companion) of the views that are no dataflows.

use std::sync::Arc;

use alluvium_core::meta::layers::Layering;
use alluvium_core::view::{Companion, View};
use alluvium_dataflow::plan::Upstream;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::{self, Statement};
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};

use super::ranking::{Ranking, last_sort};
use super::{Base, CompiledView, Planned, ReadPlan, ReferencedView, Task};
use crate::views::dataflow::clock;
use crate::views::dataflow::inline::{MirroredView, ViewsRead};
use crate::views::dataflow::stored::Planner;
use crate::views::placeholder::{PlaceholderKind, replace_groups, stands_for, stored_scan};
use crate::views::{explain, validation};

impl CompiledView {
    /// Returns true if a read ranks rows, or takes the first in some order.
    pub(crate) fn ranks_at_read(&self) -> bool {
        self.has_at_read(|node| matches!(node, LogicalPlan::Limit(_) | LogicalPlan::Window(_)))
    }

    /// Returns true if one row of a read can depend on all stored rows.
    pub(crate) fn combines_at_read(&self) -> bool {
        use LogicalPlan::{Aggregate, Distinct, Join};
        self.ranks_at_read()
            || self.has_at_read(|it| matches!(it, Aggregate(_) | Distinct(_) | Join(_)))
    }

    fn has_at_read(&self, is_wanted: impl Fn(&LogicalPlan) -> bool) -> bool {
        self.plan.logical().exists(|node| Ok(is_wanted(node))).unwrap_or(false)
    }

    /// Returns true for a dataflow whose cost for one change grows with its state.
    fn is_costly(&self) -> bool {
        self.dataflow.iter().flat_map(|plan| &plan.notes).any(|note| note.is_costly)
    }
}

impl Base {
    /// Returns a companion of a view. `task` has the catalogs against which that was compiled.
    pub(super) fn companion_of(
        &self,
        of: &ReferencedView,
        kind: Companion,
        task: &Task<'_>,
    ) -> Result<ReferencedView, SqlError> {
        let task = Task { definition: &of.view.definition, ..*task };
        let known = &of.compiled.companions[usize::from(kind == Companion::Ranked)];
        known.get_or_init(|| self.compile_companion(of, kind, &task)).clone()
    }

    /// Returns the companion whose cost for one change is bounded, and whose reads have the order
    /// of the view, if there is one.
    pub(super) fn cheap_companion_of(
        &self,
        of: &ReferencedView,
        task: &Task<'_>,
    ) -> Option<ReferencedView> {
        let kinds = [Companion::Rows, Companion::Ranked].into_iter();
        let mut companions = kinds.filter_map(|kind| self.companion_of(of, kind, task).ok());
        let sort_keys =
            |view: &CompiledView| last_sort(view.plan.logical()).map_or(0, |sort| sort.expr.len());
        companions.find(|ReferencedView { compiled, .. }| {
            !compiled.is_costly() && sort_keys(&of.compiled) <= sort_keys(compiled)
        })
    }

    fn compile_companion(
        &self,
        of: &ReferencedView,
        kind: Companion,
        task: &Task<'_>,
    ) -> Result<ReferencedView, SqlError> {
        let name = &of.view.definition.name;
        if of.compiled.is_outdated {
            return Err(SqlError::unsupported(format!("view \"{name}\" keeps its old meaning")));
        }
        let definition = &task.definition.upgraded().unwrap_or_else(|| task.definition.clone());
        let Statement::Read(read) = parser::parse(&definition.query, Placeholders::NONE)? else {
            return Err(SqlError::internal("a view is not defined by a query"));
        };
        let Planned { state, .. } = self.plan(read, &Task { definition, ..*task })?;

        // The companion maintains what a read would compute, except for a ranking.
        let mut view = View::companion(&of.view, kind);
        let mut query = of.compiled.plan.logical().clone();
        if let Some(fold) = &of.compiled.maintained {
            query = replace_groups(query, &PlaceholderKind::Fold(Arc::new(fold.clone())), name)?;
        }
        let query = self.over_inputs(query, Layering::Derived, task)?;
        validation::deterministic(&query, &definition.dialect)?;
        validation::ordered_limits(&query, false)?;
        validation::ordered_windows(&query, false)?;
        let ranking = (kind == Companion::Ranked).then(|| Ranking::of(&query)).transpose()?;
        view.definition.options.indexes.extend(ranking.as_ref().map(|it| it.index.clone()));
        let maintained = ranking.as_ref().map_or(&query, |ranking| &ranking.rows);
        let options = &view.definition.options;
        let planner =
            Planner { state: &state, query: maintained, views: &ViewsRead::default(), options };
        let (dataflow, _) = planner.plan(None)?;

        // A read sees the time of its statement, and the writes of its transaction.
        let has_own_scans = dataflow.scans.len() != usize::from(dataflow.layers.fold.is_some());
        if has_own_scans || clock::is_read_by(&query)? {
            return Err(SqlError::unsupported(format!(
                "view \"{name}\" reads a stream, a table or the time whenever it is read"
            )));
        }
        let stored = dataflow.graph.output.schema();
        let plan = match &ranking {
            Some(ranking) => ranking.over(query.clone(), stored)?,
            None => stored_scan(of.compiled.plan.logical().schema(), stored, &dataflow.order)?,
        };
        let compiled = CompiledView {
            maintained: None,
            explanation: explain::dataflow(&dataflow),
            plan: Arc::new(ReadPlan {
                plan,
                rows: None,
                part: Some(query),
                query: of.compiled.plan.query().clone(),
            }),
            dataflow: Some(Arc::new(dataflow)),
            plan_to_store: None,
            schema: Arc::clone(&of.compiled.schema),
            reads: of.compiled.reads.clone(),
            is_outdated: false,
            companions: Default::default(),
        };
        Ok(ReferencedView { view: Arc::new(view), compiled: Arc::new(compiled) })
    }

    /// Replaces each view in a query by its stored rows, or by its query if it stores none.
    pub(super) fn over_inputs(
        &self,
        query: LogicalPlan,
        layering: Layering,
        task: &Task<'_>,
    ) -> Result<LogicalPlan, SqlError> {
        let replaced = query.rewrite_all_up(|node| {
            let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
            let Some((PlaceholderKind::View(name), _)) = stands_for(scan) else {
                return Ok(Transformed::no(node));
            };
            let rows = LogicalPlanBuilder::from(self.rows_of(&name, layering, task)?);
            Ok(Transformed::yes(rows.alias(scan.table_name.clone())?.build()?))
        })?;
        alluvium_sql::limits::check_plan(&replaced.data)?;
        Ok(replaced.data)
    }

    fn rows_of(
        &self,
        name: &str,
        layering: Layering,
        task: &Task<'_>,
    ) -> Result<LogicalPlan, SqlError> {
        let ReferencedView { view, compiled } = self.source_of(name, layering, task)?;
        let read = compiled.plan.logical().clone();
        let Some(plan) = compiled.dataflow.clone() else {
            return self.over_inputs(read, layering, &task.one_deeper());
        };
        if view.definition.options.has_filtered_shards() {
            return Err(SqlError::unsupported(format!("the shards of \"{name}\" have no stages")));
        }
        replace_groups(read, &PlaceholderKind::Input(Upstream { view, plan }), name)
    }

    /// Returns the dataflow that has the rows of a materialized view.
    pub(super) fn mirrored(&self, name: &str, task: &Task<'_>) -> Result<MirroredView, SqlError> {
        let ReferencedView { view, compiled } = self.source_of(name, Layering::Mirrored, task)?;
        let plan = compiled.dataflow.clone();
        let plan = plan.ok_or_else(|| SqlError::internal("a mirrored view stores no rows"))?;
        Ok(MirroredView { source: Upstream { view, plan }, schema: Arc::clone(&compiled.schema) })
    }

    /// Returns a view, or the companion that a reader with this layering reads in its place.
    fn source_of(
        &self,
        name: &str,
        layering: Layering,
        task: &Task<'_>,
    ) -> Result<ReferencedView, SqlError> {
        let (view, compiled) = self.below(name, task)?;
        let is_materialized = view.definition.materialized;
        let needs_companion = compiled.maintained.is_some() || compiled.is_outdated;
        let is_stored = needs_companion || is_materialized && compiled.combines_at_read();
        let source = ReferencedView { view, compiled };
        let task = &task.one_deeper();
        if source.compiled.dataflow.is_some() {
            return Ok(source);
        }

        // A mirror has the rows as the view shows them, so that no replacement changes its plan.
        if layering == Layering::Mirrored && is_materialized {
            return self.companion_of(&source, Companion::Rows, task);
        }
        match is_stored.then(|| self.cheap_companion_of(&source, task)).flatten() {
            Some(companion) => Ok(companion),
            None if needs_companion => self.companion_of(&source, Companion::Rows, task),
            None => Ok(source),
        }
    }
}

impl<'a> Task<'a> {
    /// Returns the task for what a view below the definition reads.
    fn one_deeper(&self) -> Task<'a> {
        Task { catalog: self.below, depth: self.depth + 1, ..*self }
    }
}
