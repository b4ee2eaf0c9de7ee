//! Keeps the meaning of views while the tables that they read change.
//!
//! A view is stored as text, whose names are resolved each time it is compiled. When a table is
//! renamed or a stream's columns change, the text is therefore edited in the same change of the
//! catalog, until it has the same [`Binding`], the same columns and the same state as before. A
//! change for which no such text exists is refused.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::version::{DATAFLOW_HISTORY, VIEW_BINDINGS};
use alluvium_core::schema::{HIDDEN_COLUMNS, SchemaChange, StreamSchema};
use alluvium_core::stream::{Stream, StreamCatalog, StreamDefinition};
use alluvium_core::view::{View, ViewCatalog, ViewDefinition};
use alluvium_sql::error::SqlError;

use crate::views::binding::{Binding, MASKED_NAME};
use crate::views::dataflow::stored::named_columns;
use crate::views::{CompiledView, ViewCompiler, query_text};

/// Compiles the variants of views against the catalog as it is before a change.
pub(crate) struct Binder {
    /// The compiler has its own cache, because it sees catalogs that may never exist.
    compiler: ViewCompiler,
    pub(super) streams: StreamCatalog,
    pub(super) views: ViewCatalog,
}

impl Binder {
    pub(crate) fn new(
        compiler: &ViewCompiler,
        streams: StreamCatalog,
        views: ViewCatalog,
    ) -> Binder {
        Binder { compiler: compiler.for_trial(), streams, views }
    }

    pub(super) fn compile(&self, view: &ViewDefinition) -> Result<Arc<CompiledView>, SqlError> {
        self.compiler.compile(view, &self.streams, &self.views)
    }

    /// Returns the generations that read a table directly.
    pub(crate) fn readers<'a>(&'a self, table: &'a String) -> impl Iterator<Item = &'a Arc<View>> {
        let all = self
            .views
            .values()
            .flat_map(|entry| std::iter::once(&entry.current).chain(&entry.next));
        all.filter(|view| view.definition.reads.contains(table))
    }

    /// Returns the queries that a change of `table` must find unchanged: those of its readers that
    /// a change of another table edits too. Older nodes cannot check that.
    pub(crate) fn former_queries(&self, table: &String, version: u32) -> BTreeMap<ViewId, String> {
        if version < VIEW_BINDINGS {
            return BTreeMap::new();
        }
        let shared = self.readers(table).filter(|view| 1 < view.definition.reads.len());
        shared.map(|view| (view.id, view.definition.query.clone())).collect()
    }

    /// Returns the query with which each reader of the table `from` reads it under the name `to`.
    pub(crate) fn readers_after_rename(
        &self,
        from: &String,
        to: &str,
    ) -> Result<BTreeMap<ViewId, String>, SqlError> {
        let query = |view: &Arc<View>| match self.after_rename(view, from, to) {
            Ok(query) => Ok((view.id, query)),
            Err(error) => Err(error.into_invalid(&format!(
                "\"{from}\" cannot be renamed while view \"{}\" reads it",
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
        let before = compile(&view.definition)?;
        let binding = Binding::of(&before, &views)?;
        like_before(&before, &binding, with_query(view, query), &compile, &views)
    }

    /// Checks that no dataflow needs all events of a stream, as all do before the cluster `version`
    /// allows a history.
    pub(crate) fn check_allows_retention(
        &self,
        stream: &Stream,
        version: u32,
    ) -> Result<(), SqlError> {
        if DATAFLOW_HISTORY <= version {
            return Ok(());
        }
        let all = self.views.values().flat_map(|entry| entry.next.iter().chain([&entry.current]));
        for view in all.filter(|view| view.definition.options.dataflow) {
            let compiled = self.compiler.compiled(view, &self.streams, &self.views).ok();
            let dataflow = compiled.and_then(|compiled| compiled.dataflow.clone());
            if dataflow.is_some_and(|it| it.streams.iter().any(|source| source.id == stream.id)) {
                return Err(SqlError::invalid(format!(
                    "stream \"{}\" cannot have a retention, because view \"{}\" is a dataflow, \
                     which needs all its events before cluster version {DATAFLOW_HISTORY}; finish \
                     the upgrade, or drop the view first",
                    stream.definition.name, view.definition.name
                )));
            }
        }
        Ok(())
    }

    /// Checks that a view can be built over a copy of `stream` that has another definition. A view
    /// that also reads views passes, because those are built again first.
    pub(crate) fn check_allows_copy(
        &self,
        view: &View,
        stream: &Stream,
        definition: &StreamDefinition,
    ) -> Result<(), SqlError> {
        if view.definition.reads.iter().any(|name| self.views.contains_key(name)) {
            return Ok(());
        }
        let copy = Stream { definition: definition.clone(), ..stream.clone() };
        let mut streams = Arc::clone(&self.streams);
        Arc::make_mut(&mut streams).insert(stream.definition.name.clone(), Arc::new(copy));
        let anew = ViewDefinition { folds: None, ..view.definition.clone() };
        self.compiler.compile(&anew, &streams, &self.views).map(drop).map_err(|error| {
            error.into_invalid(&format!(
                "view \"{}\" must be dropped or replaced first, because it could not read \"{}\" \
                 after this change",
                view.definition.name, stream.definition.name
            ))
        })
    }

    /// Returns true if `view` names or depends on the column of `stream` at `index`.
    pub(crate) fn reads_column(
        &self,
        view: &View,
        stream: &Stream,
        index: usize,
    ) -> Result<bool, SqlError> {
        let Ok(before) = self.compiler.compile(&view.definition, &self.streams, &self.views) else {
            return Ok(false);
        };
        let mask = SchemaChange::RenameColumn(index, MASKED_NAME.into());
        let masked = altered(&stream.definition.schema, mask)?;
        let Ok(without) = self.compile_with(&view.definition, stream, &masked) else {
            return Ok(true);
        };
        Ok(Binding::of(&without, &self.views)? != Binding::of(&before, &self.views)?)
    }

    /// Returns the query with which `view` keeps its meaning when `stream` gets `schema`. The view
    /// must read no column that is dropped or widened.
    pub(crate) fn after_alter(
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
        let old = &stream.definition.schema;
        // A column that may be null can change the shape of a plan, but not its meaning.
        let reference = match with_nulls_of(old, schema)? {
            Some(relaxed) => self.compile_with(&view.definition, stream, &relaxed)?,
            None => Arc::clone(&before),
        };
        let binding = Binding::of(&reference, &self.views)?;

        // First choice: the query as it is.
        let compile = |view: &ViewDefinition| self.compile_with(view, stream, schema);
        if let Ok(after) = compile(&view.definition)
            && Binding::of(&after, &self.views)? == binding
            && names(&after) == names(&before)
            && layout(&after) == layout(&before)
        {
            return Ok(query.clone());
        }

        // Otherwise a subquery gives the query the columns that it knew. One that the subquery
        // lists without need could no longer be dropped, so it lists all only if the query
        // depends on their positions.
        let with_columns = |columns: &[usize]| {
            let kept = columns.iter().filter_map(|index| {
                let present = &schema.columns()[position_in(schema, old, *index)?];
                Some((present.name.as_str(), old.columns()[*index].name.as_str()))
            });
            let query = through_subquery(view, &before, stream, kept.collect())?;
            like_before(&before, &binding, with_query(view, query), &compile, &self.views)
        };
        let all: Vec<usize> = (0..old.own_columns().len()).collect();
        with_columns(&self.columns_read(view, &before, stream)?).or_else(|_| with_columns(&all))
    }

    /// Returns the query with which `view` reads other columns of `stream` under the names that it
    /// knows. `instead` maps the index of a column to that of its replacement.
    pub(crate) fn reading_instead(
        &self,
        view: &View,
        stream: &Stream,
        instead: &BTreeMap<usize, usize>,
    ) -> Result<String, SqlError> {
        let compiled = self.compiler.compile(&view.definition, &self.streams, &self.views)?;
        let name = |index: usize| stream.definition.schema.columns()[index].name.as_str();
        let read = self.columns_read(view, &compiled, stream)?.into_iter();
        let columns = read.map(|index| (name(*instead.get(&index).unwrap_or(&index)), name(index)));
        let query = through_subquery(view, &compiled, stream, columns.collect())?;
        let definition = with_query(view, query);
        let rebound = self.compiler.compile(&definition, &self.streams, &self.views)?;
        if names(&rebound) == names(&compiled) {
            return Ok(definition.query);
        }
        query_text::with_columns(&definition, &names(&compiled))
    }

    /// Returns the indexes of the columns of `stream` that a view reads.
    fn columns_read(
        &self,
        view: &View,
        compiled: &CompiledView,
        stream: &Stream,
    ) -> Result<Vec<usize>, SqlError> {
        let named = named_columns(compiled.plan.query())?;
        let mut read = Vec::new();
        for (index, column) in stream.definition.schema.own_columns().iter().enumerate() {
            if named.contains(&column.name) && self.reads_column(view, stream, index)? {
                read.push(index);
            }
        }
        Ok(read)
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

fn altered(schema: &StreamSchema, change: SchemaChange) -> Result<StreamSchema, SqlError> {
    schema.altered(change).map_err(|error| SqlError::internal(error.to_string()))
}

/// Returns the index in `new` of the column at `index` in `old`, unless it was dropped.
pub(super) fn position_in(new: &StreamSchema, old: &StreamSchema, index: usize) -> Option<usize> {
    let stored = &old.stored_columns()[index].name;
    new.stored_columns().iter().position(|column| column.name == *stored)
}

/// Returns `old` without the `NOT NULL` constraints that `new` has dropped, if there are any.
fn with_nulls_of(old: &StreamSchema, new: &StreamSchema) -> Result<Option<StreamSchema>, SqlError> {
    let mut relaxed = None;
    for (index, column) in old.columns().iter().enumerate() {
        let kept = position_in(new, old, index).map(|kept| &new.columns()[kept]);
        if !column.nullable && kept.is_some_and(|kept| kept.nullable) {
            let so_far = relaxed.as_ref().unwrap_or(old);
            relaxed = Some(altered(so_far, SchemaChange::DropNotNull(index))?);
        }
    }
    Ok(relaxed)
}

/// Returns the query of `view` that reads `stream` through a subquery, with the hidden columns that
/// it uses. Each pair holds the name of a column and the name by which the query knows it.
fn through_subquery(
    view: &View,
    compiled: &CompiledView,
    stream: &Stream,
    mut columns: Vec<(&str, &str)>,
) -> Result<String, SqlError> {
    let named = named_columns(compiled.plan.query())?;
    let hidden = HIDDEN_COLUMNS.into_iter().filter(|name| named.contains(*name));
    columns.extend(hidden.map(|name| (name, name)));
    query_text::through_subquery(&view.definition.query, &stream.definition.name, &columns)
}

/// Returns the query of `view` if it has this binding, and the columns and the state of `before`.
fn like_before(
    before: &CompiledView,
    binding: &Binding,
    mut view: ViewDefinition,
    compile: &dyn Fn(&ViewDefinition) -> Result<Arc<CompiledView>, SqlError>,
    views: &ViewCatalog,
) -> Result<String, SqlError> {
    let mut after = compile(&view)?;
    if Binding::of(&after, views)? != *binding {
        return Err(SqlError::invalid("it would read other columns; drop or replace it first"));
    }
    if names(&after) != names(before) {
        // The name of a column such as `sum(public.t.x)` includes the table's name.
        view.query = query_text::with_columns(&view, &names(before))?;
        after = compile(&view)?;
    }
    let form = |view: &CompiledView| {
        let types = Vec::from_iter(view.schema.fields().iter().map(|it| it.data_type().clone()));
        (names(view), types, layout(view), view.is_outdated)
    };
    if form(&after) != form(before) {
        return Err(SqlError::invalid("its columns or its state would change; drop it first"));
    }
    Ok(view.query)
}

pub(super) fn names(view: &CompiledView) -> Vec<String> {
    view.schema.fields().iter().map(|field| field.name().clone()).collect()
}

/// Returns the fingerprint of a fold. That of a dataflow may change while it has its events.
fn layout(view: &CompiledView) -> Option<u64> {
    view.maintained.as_ref().map(|part| part.definition.fingerprint)
}
