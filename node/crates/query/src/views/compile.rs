//! Compiles a view's query into an incrementally maintained part and a plan that runs at read time.

mod layers;
pub(crate) mod ranking;

use std::fmt::Debug;
use std::sync::{Arc, OnceLock};

use alluvium_core::ids::StreamId;
use alluvium_core::meta::layers::Layering;
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::{Companion, Dialect, View, ViewCatalog, ViewDefinition};
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dialect::original::duplicate_aggregates::DuplicateAggregates;
use alluvium_dialect::original::hidden_columns;
use alluvium_dialect::relations::{PrimaryKeys, system_time};
use alluvium_formats::columns;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::names::table_of;
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::parser::{self, Read, Statement};
use alluvium_sql::settings::SessionSettings;
use alluvium_views::fold::{EvaluateError, WindowKind};
use alluvium_views::plan::{Maintained, ViewPlan, ViewPlanner};
use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use datafusion::catalog::TableProvider;
use datafusion::common::{DFSchema, TableReference};
use datafusion::execution::context::SQLOptions;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::LogicalPlan;
use futures::FutureExt;

use super::cache::Cache;
use super::dataflow::inline::{self, Inlined, ViewsRead};
use super::dataflow::stored::{HeirPlan, PlanToStore, Planner, Predecessor};
use super::dataflow::{clock, temporal};
use super::fold::maintained_part::{self, MaintainedPart};
use super::fold::row_wise::RowWise;
use crate::catalog::{Catalog, OneCatalog, Tables};
use crate::output;
use crate::scan::table::visible;
use crate::session::{self, EngineError, EngineOptions};
use crate::views::analysis::{self, Shape};
use crate::views::evaluate_error;
use crate::views::explain::{self, ExplainRow};
use crate::views::placeholder::{Placeholder, PlaceholderKind, stored_scan};
use crate::views::validation;

/// The maximum length of a chain of views. It bounds the recursion of the compiler.
pub(crate) const DEPTH_MAX: usize = 64;

/// Compiles view definitions. It is cheap to clone.
///
/// It needs no running engine, so a node can start folding before it serves queries.
#[derive(Clone, Debug)]
pub struct ViewCompiler {
    inner: Arc<dyn Compile>,
}

trait Compile: Send + Sync + Debug {
    fn compile(&self, task: &Task<'_>) -> Result<Arc<CompiledView>, SqlError>;
    fn cached(&self, view: &View, task: &Task<'_>) -> Result<Arc<CompiledView>, SqlError>;
    fn heir(
        &self,
        task: &Task<'_>,
        former: &CompiledView,
        predecessor: &Predecessor<'_>,
    ) -> Result<Option<HeirPlan>, SqlError>;
    fn companion(
        &self,
        of: &ReferencedView,
        kind: Companion,
        task: &Task<'_>,
    ) -> Result<ReferencedView, SqlError>;
    fn cheap_companion(&self, of: &ReferencedView, task: &Task<'_>) -> Option<ReferencedView>;
    fn with_empty_cache(&self) -> Arc<dyn Compile>;
    fn base(&self) -> &SessionState;
}

/// A table and its name.
type NamedTable = (String, Arc<dyn TableProvider>);

/// A definition to compile and the catalogs to resolve it against.
struct Task<'a> {
    definition: &'a ViewDefinition,
    /// The generation that has the definition, if that is in the catalog.
    generation: Option<&'a View>,
    catalog: &'a StreamCatalog,
    /// The streams for the views that the definition reads.
    below: &'a StreamCatalog,
    views: &'a ViewCatalog,
    depth: usize,
}

impl<'a> Task<'a> {
    fn of(view: &'a View, catalog: &'a StreamCatalog, views: &'a ViewCatalog) -> Task<'a> {
        let definition = &view.definition;
        Task { definition, generation: Some(view), catalog, below: catalog, views, depth: 0 }
    }
}

#[derive(Debug)]
struct Base {
    state: SessionState,
    /// The state for views of [`Dialect::Original`].
    original: SessionState,
    compiled: Cache<CompiledView>,
}

/// A view, ready to be folded and read.
#[derive(Clone, Debug)]
pub struct CompiledView {
    /// The part that is folded, if there is one.
    pub maintained: Option<Maintained>,
    /// The dataflow that maintains the whole query. Such a view has no `maintained` part.
    pub(crate) dataflow: Option<Arc<DataflowPlan>>,
    /// Set for a dataflow in the catalog that lacks a stored plan for its present inputs.
    pub(crate) plan_to_store: Option<PlanToStore>,
    /// The output schema.
    pub schema: SchemaRef,
    /// The sorted, distinct names of the streams and views that the view reads.
    pub reads: Vec<String>,
    /// The rows of `EXPLAIN VIEW`.
    pub explanation: Vec<ExplainRow>,
    /// True if the view follows the original dialect where PostgreSQL's may give another result.
    pub(crate) is_outdated: bool,
    pub(crate) plan: Arc<dyn Plan>,
    /// Each kind of companion, once it was asked for.
    companions: [OnceLock<Result<ReferencedView, SqlError>>; 2],
}

/// A generation or its companion, and what that compiles to.
#[derive(Clone, Debug)]
pub(crate) struct ReferencedView {
    pub(crate) view: Arc<View>,
    pub(crate) compiled: Arc<CompiledView>,
}

impl CompiledView {
    /// Identifies the maintained state. Views for which it is equal can use each other's groups.
    pub(crate) fn state(&self) -> Option<(StreamId, u64)> {
        self.maintained.as_ref().map(|part| (part.stream.id, part.definition.identity))
    }
}

/// The read-time part of a view. It is behind a trait so that dependent crates do not instantiate
/// DataFusion's plan types again.
pub(crate) trait Plan: Send + Sync + Debug {
    /// Returns the plan over placeholder tables, with internal column types.
    fn logical(&self) -> &LogicalPlan;
    /// Returns the row-wise form of the plan, if each output row depends on a single group.
    fn rows(&self) -> Option<&RowWise>;
    /// Returns the maintained part as it appears in the query. That of a dataflow which reads the
    /// changes of views scans those.
    fn part(&self) -> Option<&LogicalPlan>;
    /// Returns the whole query over placeholders of streams and views.
    fn query(&self) -> &LogicalPlan;
}

#[derive(Debug)]
struct ReadPlan {
    plan: LogicalPlan,
    rows: Option<RowWise>,
    part: Option<LogicalPlan>,
    query: LogicalPlan,
}

impl Plan for ReadPlan {
    fn logical(&self) -> &LogicalPlan {
        &self.plan
    }

    fn rows(&self) -> Option<&RowWise> {
        self.rows.as_ref()
    }

    fn part(&self) -> Option<&LogicalPlan> {
        self.part.as_ref()
    }

    fn query(&self) -> &LogicalPlan {
        &self.query
    }
}

impl ViewCompiler {
    /// Creates a compiler with the same functions and types as an engine with these options.
    ///
    /// # Errors
    /// Fails if DataFusion cannot be initialized.
    pub fn new(options: &EngineOptions) -> Result<ViewCompiler, EngineError> {
        let base = Base {
            state: session::base(options)?,
            original: session::original(options)?,
            compiled: Cache::new(),
        };
        Ok(ViewCompiler { inner: Arc::new(base) })
    }

    /// Compiles a definition, ignoring its name and `reads`. `folds` asks for a fold.
    ///
    /// # Errors
    /// Fails if the text is not a query, references an unknown object or is not supported as a
    /// view. In the last case, the message suggests an alternative.
    pub fn compile(
        &self,
        definition: &ViewDefinition,
        catalog: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Result<Arc<CompiledView>, SqlError> {
        self.compile_over(definition, catalog, (catalog, views))
    }

    /// Like [`ViewCompiler::compile`], with other streams for the views that the definition reads.
    pub(crate) fn compile_over(
        &self,
        definition: &ViewDefinition,
        catalog: &StreamCatalog,
        (below, views): (&StreamCatalog, &ViewCatalog),
    ) -> Result<Arc<CompiledView>, SqlError> {
        self.inner.compile(&Task { definition, generation: None, catalog, below, views, depth: 0 })
    }

    /// Compiles a view from the catalog, caching the result.
    ///
    /// # Errors
    /// See [`ViewCompiler::compile`].
    pub fn compiled(
        &self,
        view: &View,
        catalog: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Result<Arc<CompiledView>, SqlError> {
        self.inner.cached(view, &Task::of(view, catalog, views))
    }

    /// Like [`ViewCompiler::compiled`], and keeps the view with the result.
    pub(crate) fn referenced(
        &self,
        view: &Arc<View>,
        catalog: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Result<ReferencedView, SqlError> {
        Ok(ReferencedView {
            view: Arc::clone(view),
            compiled: self.compiled(view, catalog, views)?,
        })
    }

    /// Returns a companion of a view that was compiled against these catalogs.
    pub(crate) fn companion(
        &self,
        of: &ReferencedView,
        kind: Companion,
        catalog: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Result<ReferencedView, SqlError> {
        self.inner.companion(of, kind, &Task::of(&of.view, catalog, views))
    }

    /// Returns the companion of a view whose cost for one change is bounded, if there is one.
    pub(crate) fn cheap_companion(
        &self,
        of: &ReferencedView,
        catalog: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Option<ReferencedView> {
        self.inner.cheap_companion(of, &Task::of(&of.view, catalog, views))
    }

    /// Plans a dataflow so that it keeps the state of a predecessor that compiles to `former`.
    /// Returns `None` if it cannot.
    pub(crate) fn heir(
        &self,
        definition: &ViewDefinition,
        former: &CompiledView,
        predecessor: &Predecessor<'_>,
        catalog: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Result<Option<HeirPlan>, SqlError> {
        let task = Task { definition, generation: None, catalog, below: catalog, views, depth: 0 };
        self.inner.heir(&task, former, predecessor)
    }

    /// Returns a compiler with its own cache, for views that are not in the cluster's catalog.
    pub(crate) fn for_trial(&self) -> ViewCompiler {
        ViewCompiler { inner: self.inner.with_empty_cache() }
    }

    pub(crate) fn base(&self) -> &SessionState {
        self.inner.base()
    }
}

impl Compile for Base {
    /// A view of the original dialect gets PostgreSQL's if that leaves its stored state valid.
    fn compile(&self, task: &Task<'_>) -> Result<Arc<CompiledView>, SqlError> {
        let defined = self.compile_as_defined(task);
        let Some(definition) = &task.definition.upgraded() else { return defined.map(Arc::new) };
        let state = match &defined {
            Ok(defined) => defined.state(),
            Err(_) if definition.folds.is_none() => None,
            Err(error) => return Err(error.clone()),
        };
        match self.compile_as_defined(&Task { definition, ..*task }) {
            Ok(upgraded) if upgraded.state() == state => Ok(Arc::new(upgraded)),
            Ok(_) | Err(_) => Ok(Arc::new(CompiledView { is_outdated: true, ..defined? })),
        }
    }

    fn cached(&self, view: &View, task: &Task<'_>) -> Result<Arc<CompiledView>, SqlError> {
        if let Some(compiled) = self.compiled.get(view, task.catalog, task.views) {
            return Ok(compiled);
        }
        let compiled = self.compile(task)?;
        self.compiled.insert(view, task.catalog, task.views, Arc::clone(&compiled));
        Ok(compiled)
    }

    fn heir(
        &self,
        task: &Task<'_>,
        former: &CompiledView,
        predecessor: &Predecessor<'_>,
    ) -> Result<Option<HeirPlan>, SqlError> {
        let Statement::Read(read) = parser::parse(&task.definition.query, Placeholders::NONE)?
        else {
            return Ok(None);
        };
        let Planned { plan, state, .. } = self.plan(read, task)?;
        let layering = Layering::of(task.definition, task.catalog, task.views);
        let (query, views) = self.inlined(&plan, layering, task)?;
        let (former_query, former_views) = self.inlined(former.plan.query(), layering, task)?;
        if !views.mirrored_ids().starts_with(&former_views.mirrored_ids()) {
            return Ok(None);
        }
        let options = &task.definition.options;
        let planner = Planner { state: &state, query: &query, views: &views, options };
        Ok(planner.inherit(&former_query, predecessor))
    }

    fn companion(
        &self,
        of: &ReferencedView,
        kind: Companion,
        task: &Task<'_>,
    ) -> Result<ReferencedView, SqlError> {
        self.companion_of(of, kind, task)
    }

    fn cheap_companion(&self, of: &ReferencedView, task: &Task<'_>) -> Option<ReferencedView> {
        self.cheap_companion_of(of, task)
    }

    fn with_empty_cache(&self) -> Arc<dyn Compile> {
        let (state, original) = (self.state.clone(), self.original.clone());
        Arc::new(Base { state, original, compiled: Cache::new() })
    }

    fn base(&self) -> &SessionState {
        &self.state
    }
}

/// An analyzed plan over placeholders.
struct Planned {
    plan: LogicalPlan,
    state: SessionState,
    reads: Vec<String>,
}

impl Base {
    fn compile_as_defined(&self, task: &Task<'_>) -> Result<CompiledView, SqlError> {
        let statement = parser::parse(&task.definition.query, Placeholders::NONE)?;
        if let Statement::ReadAsOf { .. } = statement {
            return Err(SqlError::unsupported(
                "a view cannot have AS OF: add the clause to the query that reads the view",
            ));
        }
        let Statement::Read(read) = statement else {
            return Err(SqlError::syntax(
                "a view must be defined by a query: expected SELECT or WITH after AS",
            ));
        };
        if read.tag != CommandTag::Select {
            return Err(SqlError::syntax(
                "a view must be defined by a query: expected SELECT or WITH after AS",
            ));
        }
        let Planned { plan, reads, state } = self.plan(read, task)?;
        validation::unique_columns(&plan)?;
        let is_temporal = temporal::is_in(&plan)?;
        if is_temporal && !task.definition.materialized {
            return Err(system_time::outside_materialized_view());
        }
        if !task.definition.materialized {
            return Ok(at_read(plan, reads));
        }
        validation::deterministic(&plan, &task.definition.dialect)?;
        let as_dataflow = || self.dataflow(&state, &plan, reads.clone(), task);
        let emits_final = task.definition.options.emit_final_after.is_some();
        let needs_window = emits_final || task.definition.options.retention.is_some();
        match analysis::shape(&plan)? {
            _ if task.definition.options.dataflow || clock::is_read_by(&plan)? => as_dataflow(),
            _ if task.definition.options.final_after.is_some() => as_dataflow(),
            _ if is_temporal => as_dataflow(),
            Shape::General => as_dataflow(),
            Shape::Fold(part) => {
                match maintained_part::build(&state, &part, task.definition) {
                    Ok(built) if has_final_sessions(&built, task.definition) => as_dataflow(),
                    Ok(built) => Self::finishing(&state, plan, &part, built, reads),
                    // A dataflow may do what a fold cannot, such as a subquery below the aggregate.
                    // It also knows more kinds of windows.
                    Err(error)
                        if (error.kind() == ErrorKind::Unsupported || needs_window)
                            && task.definition.folds.is_none() =>
                    {
                        as_dataflow().or(Err(error))
                    }
                    Err(error) => Err(error),
                }
            }
            Shape::NoEvents if emits_final => as_dataflow(),
            Shape::NoEvents => {
                validation::without_options(task.definition)?;
                Ok(at_read(plan, reads))
            }
        }
    }

    /// Compiles a view whose whole query is maintained.
    fn dataflow(
        &self,
        state: &SessionState,
        query: &LogicalPlan,
        reads: Vec<String>,
        task: &Task<'_>,
    ) -> Result<CompiledView, SqlError> {
        validation::dataflow_options(task.definition)?;
        let definition = ViewDefinition { reads: reads.clone(), ..task.definition.clone() };
        let layering = Layering::of(&definition, task.catalog, task.views);
        let part = match layering {
            Layering::Contained => query.clone(),
            Layering::Derived | Layering::Mirrored => {
                self.over_inputs(query.clone(), layering, task)?
            }
        };
        let is_derived = layering == Layering::Derived;
        let (whole, views) = if is_derived {
            (part.clone(), ViewsRead::default())
        } else {
            self.inlined(query, layering, task)?
        };
        validation::deterministic(&whole, &task.definition.dialect)?;
        validation::ordered_limits(&whole, false)?;
        validation::ordered_windows(&whole, false)?;
        // A stored plan calls the functions of PostgreSQL's dialect. A derived view needs none.
        let generation =
            task.generation.filter(|_| !is_derived && task.definition.dialect != Dialect::Original);
        let options = &task.definition.options;
        let planner = Planner { state, query: &whole, views: &views, options };
        let (dataflow, plan_to_store) = planner.plan(generation).map_err(or_plain_view)?;
        let plan = stored_scan(query.schema(), dataflow.graph.output.schema(), &dataflow.order)?;
        if layering == Layering::Mirrored && dataflow.scans.is_empty() {
            return Err(SqlError::unsupported(
                "no row depends on the streams that the query names: remove them",
            ));
        }
        let part = Some(part);
        let query = query.clone();
        Ok(CompiledView {
            maintained: None,
            schema: output::plain_schema(&arrow_schema(plan.schema())),
            reads,
            explanation: explain::dataflow(&dataflow),
            is_outdated: false,
            companions: Default::default(),
            plan: Arc::new(ReadPlan { plan, rows: None, part, query }),
            dataflow: Some(Arc::new(dataflow)),
            plan_to_store,
        })
    }

    /// Replaces the views in a query of the task by their queries, except those that it mirrors.
    fn inlined(
        &self,
        query: &LogicalPlan,
        layering: Layering,
        task: &Task<'_>,
    ) -> Result<(LogicalPlan, ViewsRead), SqlError> {
        inline::inline(query, &|name| {
            let (view, compiled) = self.below(name, task)?;
            let query = compiled.plan.query().clone();
            let is_mirrored = layering == Layering::Mirrored && view.definition.materialized;
            let mirrored = is_mirrored.then(|| self.mirrored(name, task)).transpose()?;
            Ok(Inlined { view, query, is_outdated: compiled.is_outdated, mirrored })
        })
    }

    /// Compiles a view that the task's definition reads.
    fn below(
        &self,
        name: &str,
        task: &Task<'_>,
    ) -> Result<(Arc<View>, Arc<CompiledView>), SqlError> {
        if DEPTH_MAX <= task.depth {
            return Err(SqlError::invalid(format!("views are nested more than {DEPTH_MAX} deep")));
        }
        let entry = task.views.get(name);
        let view = &entry.ok_or_else(|| SqlError::unknown_stream(name, [].into_iter()))?.current;
        let (definition, depth) = (&view.definition, task.depth + 1);
        let generation = Some(view.as_ref());
        let below = Task { definition, generation, catalog: task.below, depth, ..*task };
        Ok((Arc::clone(view), self.cached(view, &below)?))
    }

    fn plan(&self, read: Read, task: &Task<'_>) -> Result<Planned, SqlError> {
        let Read { mut statement, names_hidden, .. } = read;
        if names_hidden {
            let rewrite = match task.definition.dialect {
                Dialect::Original => hidden_columns::rewrite_original,
                Dialect::Postgres { .. } => hidden_columns::rewrite,
            };
            rewrite(&mut statement, &|name| hidden_columns::is_in(name, task.catalog.as_ref()))?;
        }
        let references = self.state.resolve_table_references(&statement)?;
        let mut tables = Tables::new();
        for reference in &references {
            if let Some((name, table)) = self.table(reference, names_hidden, task)? {
                tables.insert(name, table);
            }
        }
        let reads: Vec<String> = tables.keys().cloned().collect();
        let catalog = Arc::new(Catalog::new(tables, Tables::new(), Tables::new(), Tables::new()));
        let over_tables = |state: &SessionState| {
            let mut state = state.clone();
            alluvium_sql::limits::start(&mut state);
            state.register_catalog_list(Arc::new(OneCatalog(Arc::clone(&catalog))));
            state
        };
        let (state, plan) = match &task.definition.dialect {
            Dialect::Original => {
                let state = over_tables(&self.original);
                let plan = at_once(state.statement_to_plan(statement))??;
                alluvium_sql::limits::check_plan(&plan)?;
                let (plan, config) = (output::unions_to_text(plan)?, state.config_options());
                let plan = state.analyzer().execute_and_check(plan, config, |_, _| {})?;
                (state, plan)
            }
            Dialect::Postgres { time_zone } => {
                let mut state = over_tables(&self.state);
                state.config_mut().set_extension(Arc::new(PrimaryKeys(Arc::clone(task.catalog))));
                state.register_expr_planner(Arc::new(DuplicateAggregates::default()))?;
                alluvium_dialect::prepare(
                    &mut state,
                    Arc::new(SessionSettings::in_zone(time_zone)),
                )?;
                let plan = at_once(alluvium_dialect::plan(&state, statement))??;
                let plan = output::unions_to_text(alluvium_dialect::resolve(&state, plan)?)?;
                (state, plan)
            }
        };
        let read_only = SQLOptions::new()
            .with_allow_ddl(false)
            .with_allow_dml(false)
            .with_allow_statements(false);
        read_only.verify_plan(&plan)?;
        Ok(Planned { plan, state, reads })
    }

    fn table(
        &self,
        reference: &TableReference,
        names_hidden: bool,
        task: &Task<'_>,
    ) -> Result<Option<NamedTable>, SqlError> {
        let Some(name) = table_of(reference) else {
            return Err(SqlError::unsupported(format!(
                "a view can read only streams and views, and \"{reference}\" is neither"
            )));
        };
        let name = name.as_str();
        if let Some(stream) = task.catalog.get(name) {
            let mut scan = columns::query_schema(&stream.definition.schema);
            if !names_hidden {
                scan = visible(&scan);
            }
            let table = Placeholder::new(PlaceholderKind::Stream(Arc::clone(stream)), scan);
            return Ok(Some((name.into(), Arc::new(table))));
        }
        if task.views.contains_key(name) {
            let (_, compiled) = self.below(name, task)?;
            let schema = arrow_schema(compiled.plan.logical().schema());
            let table = Placeholder::new(PlaceholderKind::View(name.into()), schema);
            return Ok(Some((name.into(), Arc::new(table))));
        }
        if self.state.table_functions().contains_key(name)
            || alluvium_dialect::relations::is_set_returning(name)
        {
            return Ok(None);
        }
        let known = task.catalog.keys().chain(task.views.keys()).map(String::as_str);
        Err(SqlError::unknown_stream(name, known))
    }

    /// Builds the compiled view, replacing the maintained part of the plan with a scan of its
    /// groups.
    fn finishing(
        state: &SessionState,
        plan: LogicalPlan,
        part: &LogicalPlan,
        built: MaintainedPart,
        reads: Vec<String>,
    ) -> Result<CompiledView, SqlError> {
        let definition = Arc::new(built.definition.clone());
        // Detect unsupported key types here rather than while folding.
        definition.key_order().map_err(|error| SqlError::unsupported(error.to_string()))?;
        let group_schema = definition.group_schema();
        let groups = stored_scan(&built.schema, &group_schema, &[])?;
        let (query, plan) = (plan.clone(), analysis::replace(plan, part, &groups)?);
        // A session can span a split. Lookups and subscribers then need the merged rows.
        let is_session =
            definition.window.is_some_and(|it| matches!(it.kind, WindowKind::Session { .. }));
        let spans_splits = is_session && built.stream.definition.has_grown();
        let rows = RowWise::of(state, &plan, &group_schema)?.filter(|_| !spans_splits);
        let mut explanation = explain::maintained(&built);
        explanation.extend(explain::finishing(&plan));
        let schema = output::plain_schema(&arrow_schema(plan.schema()));
        let maintained = Maintained {
            stream: built.stream,
            columns: Arc::clone(&definition.input),
            definition,
            disjoint: built.disjoint,
            grouping: built.grouping,
            measures: built.measures,
        };
        Ok(CompiledView {
            maintained: Some(maintained),
            dataflow: None,
            plan_to_store: None,
            schema,
            reads,
            explanation,
            is_outdated: false,
            companions: Default::default(),
            plan: Arc::new(ReadPlan { plan, rows, part: Some(part.clone()), query }),
        })
    }
}

/// Returns true for a new view that sends sessions once they are final. The groups of a fold do not
/// show when that is.
fn has_final_sessions(built: &MaintainedPart, definition: &ViewDefinition) -> bool {
    let kind = built.definition.window.map(|window| window.kind);
    matches!(kind, Some(WindowKind::Session { .. }))
        && definition.options.emit_final_after.is_some()
        && definition.folds.is_none()
}

/// Completes the planning of a view. All of its tables are in memory, so planning never waits.
fn at_once<T>(planning: impl Future<Output = T>) -> Result<T, SqlError> {
    planning
        .now_or_never()
        .ok_or_else(|| SqlError::internal("planning a view blocked unexpectedly"))
}

fn at_read(plan: LogicalPlan, reads: Vec<String>) -> CompiledView {
    CompiledView {
        maintained: None,
        schema: output::plain_schema(&arrow_schema(plan.schema())),
        reads,
        explanation: explain::finishing(&plan),
        dataflow: None,
        plan_to_store: None,
        is_outdated: false,
        companions: Default::default(),
        plan: Arc::new(ReadPlan { query: plan.clone(), plan, rows: None, part: None }),
    }
}

/// Returns the Arrow schema of a plan, without table qualifiers.
pub(crate) fn arrow_schema(schema: &DFSchema) -> SchemaRef {
    Arc::new(Schema::new(schema.fields().clone()))
}

/// Adds the alternative that every query has to the reason why it cannot be a dataflow.
fn or_plain_view(error: SqlError) -> SqlError {
    match error.kind() {
        ErrorKind::Unsupported => error.with_suffix(
            "; or use CREATE VIEW (without MATERIALIZED), which computes the query at each read",
        ),
        _ => error,
    }
}

impl ViewPlan for CompiledView {
    fn maintained(&self) -> Option<&Maintained> {
        self.maintained.as_ref()
    }

    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    fn is_row_wise(&self) -> bool {
        self.plan.rows().is_some()
    }

    fn key_columns(&self) -> Vec<Option<usize>> {
        let groups = self.maintained.as_ref().map_or(0, |part| part.definition.groups.len());
        let shows = self.plan.rows().map(|rows| rows.shows.clone()).unwrap_or_default();
        shows.into_iter().map(|index| index.filter(|index| *index < groups)).collect()
    }

    fn finish_rows(&self, groups: &RecordBatch) -> Result<RecordBatch, EvaluateError> {
        let Some(rows) = self.plan.rows() else {
            let reason = "the rows of this view depend on more than one group (see EXPLAIN VIEW): \
                 read it with SELECT";
            return Err(EvaluateError::new(reason.into()));
        };
        rows.run(groups).map_err(evaluate_error::from_sql)
    }
}

impl ViewPlanner for ViewCompiler {
    fn plan(
        &self,
        definition: &ViewDefinition,
        streams: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Result<Arc<dyn ViewPlan>, String> {
        match self.compile(definition, streams, views) {
            Ok(compiled) => Ok(compiled),
            Err(error) => Err(error.to_string()),
        }
    }
}
