//! Keeps the meaning of views while the tables that they read change.
//!
//! A view is stored as text and bound to names each time it is compiled. When a table is renamed or
//! a stream's columns change, the text is therefore edited in the same change of the catalog, until
//! it compiles to the same columns and the same state as before. A change for which no such text
//! exists is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::schema::{HIDDEN_COLUMNS, SchemaChange, StreamSchema};
use alluvium_core::stream::{Stream, StreamCatalog};
use alluvium_core::view::{View, ViewCatalog, ViewDefinition};
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::optimize_projections::OptimizeProjections;
use datafusion::optimizer::{OptimizerContext, OptimizerRule};

use crate::error::SqlError;
use crate::views::{CompiledView, ViewCompiler, query_text};

/// Compiles the variants of views against the catalog as it is before a change.
pub(super) struct Binder {
    /// The compiler has its own cache, because it sees catalogs that may never exist.
    compiler: ViewCompiler,
    streams: StreamCatalog,
    views: ViewCatalog,
}

impl Binder {
    pub(super) fn new(
        compiler: &ViewCompiler,
        streams: StreamCatalog,
        views: ViewCatalog,
    ) -> Binder {
        Binder { compiler: compiler.for_trial(), streams, views }
    }

    /// Returns the generations that read a table directly.
    pub(super) fn readers<'a>(&'a self, table: &'a String) -> impl Iterator<Item = &'a Arc<View>> {
        let all = self
            .views
            .values()
            .flat_map(|entry| std::iter::once(&entry.current).chain(&entry.next));
        all.filter(|view| view.definition.reads.contains(table))
    }

    /// Returns the query with which each reader of the table `from` reads it under the name `to`.
    pub(super) fn readers_after_rename(
        &self,
        from: &String,
        to: &str,
    ) -> Result<BTreeMap<ViewId, String>, SqlError> {
        let query = |view: &Arc<View>| match self.after_rename(view, from, to) {
            Ok(query) => Ok((view.id, query)),
            Err(error) => Err(SqlError::invalid(format!(
                "\"{from}\" cannot be renamed while view \"{}\" reads it: {error}",
                view.definition.name
            ))),
        };
        self.readers(from).map(query).collect()
    }

    fn after_rename(&self, view: &View, from: &str, to: &str) -> Result<String, SqlError> {
        // With the table under both names, the views in between need no change yet.
        let (mut streams, mut views) = (Arc::clone(&self.streams), Arc::clone(&self.views));
        Arc::make_mut(&mut streams)
            .extend(self.streams.get(from).map(|it| (to.into(), it.clone())));
        Arc::make_mut(&mut views).extend(self.views.get(from).map(|it| (to.into(), it.clone())));
        let compile = |view: &ViewDefinition| self.compiler.compile(view, &streams, &views);
        let query = query_text::redirect(&view.definition.query, from, to)?;
        like_before(&*compile(&view.definition)?, with_query(view, query), &compile)
    }

    /// Checks that no dataflow needs all events of a stream.
    pub(super) fn check_no_dataflow(&self, stream: &Stream) -> Result<(), SqlError> {
        let all = self.views.values().flat_map(|entry| entry.next.iter().chain([&entry.current]));
        for view in all.filter(|view| view.definition.options.dataflow) {
            let compiled = self.compiler.compiled(view, &self.streams, &self.views).ok();
            let dataflow = compiled.and_then(|compiled| compiled.dataflow.clone());
            if dataflow.is_some_and(|it| it.streams.iter().any(|source| source.id == stream.id)) {
                return Err(SqlError::invalid(format!(
                    "stream \"{}\" cannot have a retention, because view \"{}\" is a dataflow and needs \
                     all its events; drop or replace the view first",
                    stream.definition.name, view.definition.name
                )));
            }
        }
        Ok(())
    }

    /// Returns true if the plan of `view` depends on the column of `stream` at `index`.
    pub(super) fn reads_column(
        &self,
        view: &View,
        stream: &Stream,
        index: usize,
    ) -> Result<bool, SqlError> {
        let Ok(before) = self.compiler.compile(&view.definition, &self.streams, &self.views) else {
            return Ok(false);
        };
        // No query can contain this name, so the column is as good as gone.
        let hidden =
            stream.definition.schema.altered(SchemaChange::RenameColumn(index, "\0".into()));
        let hidden = hidden.map_err(|error| SqlError::internal(error.to_string()))?;
        let without = self.compile_with(&view.definition, stream, &hidden);
        Ok(!without.is_ok_and(|without| pruned_text(&without) == pruned_text(&before)))
    }

    /// Returns the query with which `view` keeps its meaning when `stream` gets `schema`. The view
    /// must read no column that is dropped or widened.
    pub(super) fn after_alter(
        &self,
        view: &View,
        stream: &Stream,
        schema: &StreamSchema,
    ) -> Result<String, SqlError> {
        let query = &view.definition.query;
        // A view that does not compile has no meaning to keep.
        let Ok(before) = self.compiler.compile(&view.definition, &self.streams, &self.views) else {
            return Ok(query.clone());
        };
        let compile = |view: &ViewDefinition| self.compile_with(view, stream, schema);
        if compile(&view.definition).is_ok_and(|after| plan_text(&after) == plan_text(&before)) {
            return Ok(query.clone());
        }
        let (old, used) = (&stream.definition.schema, column_names(&before)?);
        let mut columns = Vec::new();
        for (index, (known, stored)) in old.columns().iter().zip(old.stored_columns()).enumerate() {
            let kept = schema.stored_columns().iter().position(|it| it.name == stored.name);
            // A column that the subquery lists without need could no longer be dropped.
            if let Some(kept) = kept
                && used.contains(&known.name)
                && self.reads_column(view, stream, index)?
            {
                columns.push((schema.columns()[kept].name.as_str(), known.name.as_str()));
            }
        }
        let hidden = HIDDEN_COLUMNS.into_iter().filter(|name| used.contains(*name));
        columns.extend(hidden.map(|name| (name, name)));
        let query = query_text::through_subquery(query, &stream.definition.name, &columns)?;
        like_before(&before, with_query(view, query), &compile)
    }

    /// Compiles a view as if `stream` had `schema`. The other views that it reads keep their
    /// columns through the change, so they are taken as they are.
    fn compile_with(
        &self,
        view: &ViewDefinition,
        stream: &Stream,
        schema: &StreamSchema,
    ) -> Result<Arc<CompiledView>, SqlError> {
        let mut altered = stream.clone();
        altered.definition = stream.definition.with_schema(schema.clone());
        let mut streams = Arc::clone(&self.streams);
        Arc::make_mut(&mut streams).insert(altered.definition.name.clone(), Arc::new(altered));
        self.compiler.compile_over(view, &streams, (&self.streams, &self.views))
    }
}

fn with_query(view: &View, query: String) -> ViewDefinition {
    ViewDefinition { query, ..view.definition.clone() }
}

/// Returns the query of `view` if it has the columns and the state of `before`.
fn like_before(
    before: &CompiledView,
    mut view: ViewDefinition,
    compile: &dyn Fn(&ViewDefinition) -> Result<Arc<CompiledView>, SqlError>,
) -> Result<String, SqlError> {
    let names = |view: &CompiledView| {
        Vec::from_iter(view.schema.fields().iter().map(|it| it.name().clone()))
    };
    let mut after = compile(&view)?;
    if names(&after) != names(before) {
        // The name of a column such as `sum(public.t.x)` includes the table's name.
        view.query = query_text::with_columns(&view, &names(before))?;
        after = compile(&view)?;
    }
    let form = |view: &CompiledView| {
        let types = Vec::from_iter(view.schema.fields().iter().map(|it| it.data_type().clone()));
        let state = view.maintained.as_ref().map(|it| it.definition.fingerprint);
        (names(view), types, state, view.is_outdated)
    };
    if form(&after) != form(before) {
        return Err(SqlError::invalid("its columns or its state would change; drop it first"));
    }
    Ok(view.query)
}

/// Returns the plans of a view, before optimization.
fn plans(view: &CompiledView) -> impl Iterator<Item = &LogicalPlan> {
    std::iter::once(view.plan.logical()).chain(view.plan.part())
}

fn plan_text(view: &CompiledView) -> String {
    plans(view).map(|plan| plan.display_indent().to_string()).collect()
}

/// Like [`plan_text`], without the columns that an operator passes on and no other one uses.
fn pruned_text(view: &CompiledView) -> String {
    let pruned = |plan: &LogicalPlan| {
        let pruned = OptimizeProjections::new().rewrite(plan.clone(), &OptimizerContext::new());
        pruned.as_ref().map_or(plan, |pruned| &pruned.data).display_indent().to_string()
    };
    plans(view).map(pruned).collect()
}

/// Returns the names of all columns that a view's expressions refer to, in whichever table.
fn column_names(view: &CompiledView) -> Result<BTreeSet<String>, SqlError> {
    let mut names = BTreeSet::new();
    let mut note = |expr: &Expr| {
        if let Expr::Column(column) | Expr::OuterReferenceColumn(_, column) = expr {
            names.insert(column.name.clone());
        }
        Ok(TreeNodeRecursion::Continue)
    };
    for plan in plans(view) {
        plan.apply_with_subqueries(|node| node.apply_expressions(|expr| expr.apply(&mut note)))?;
    }
    Ok(names)
}
