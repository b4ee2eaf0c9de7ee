//! The plan cache for queries over views. Planning takes many times longer than reading a few
//! groups.
//!
//! Key lookups share one plan for all parameter values: see [`crate::views::fold::lookup`].
//!
//! A plan is cached only if it reads one view once and nothing else, and if it is a deterministic
//! function of the view's groups, because planning inlines values such as the current time. An
//! entry is valid only for the catalog version and the caller that it was planned for.

use std::collections::{BTreeMap, HashMap};
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Weak};

use alluvium_core::meta::access::Access;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::schema::ColumnType;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::view::{View, ViewEntry};
use alluvium_formats::value::Value;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::settings::SessionSettings;
use alluvium_sql::tree::{PlanTree, Tree};
use alluvium_views::fold::{Groups, Keys, Selection};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::source_as_provider;
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::execution_plan::reset_plan_states;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use datafusion::prelude::SessionConfig;
use futures::FutureExt;
use parking_lot::Mutex;

use super::frontier::Physical;
use super::literals::{parameterize, starts_write};
use super::partitioned::is_function_of_rows;
use super::point::Execution;
use super::result::{QueryResult, ResultShape, StatementDescription, are_plain_rows};
use super::{Context, Pinned, Planning, staging};
use crate::foreign;
use crate::host::{Freshness, ViewRead, quarantine_notice};
use crate::output;
use crate::views::compile::ReferencedView;
use crate::views::fold::groups::GroupsTable;
use crate::views::fold::lookup::{Lookup, Planned, without_values};
use crate::views::fold::lookup_filter::{LookupPredicate, evaluate};
use crate::views::fold::scan::GroupRows;

/// Capacity of the plan cache and of the description cache, enough for a few dashboards.
const PLANS_MAX: usize = 256;

/// Maximum length of a cached query. Hand-written queries are shorter.
const TEXT_BYTES_MAX: usize = 16 << 10;

/// The most groups of a lookup that is evaluated without an execution.
const FEW_ROWS_MAX: usize = 16;

/// A query and its parameters, as received.
#[derive(Clone, Debug)]
pub(crate) struct CacheableQuery {
    /// The key of the generic plan for these parameter types.
    generic: Key,
    parameters: Vec<Parameter>,
    /// The same statement with parameters in place of its literals, if it came without any.
    without_literals: Option<Box<CacheableQuery>>,
}

/// The key of a cache entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    sql: Arc<str>,
    /// The types of the parameters, where they are known.
    types: Vec<Option<ColumnType>>,
    /// Their values, unless the plan is generic.
    values: Vec<Option<String>>,
    caller: String,
    settings: Arc<SessionSettings>,
}

/// An LRU cache of plans or descriptions.
#[derive(Debug)]
pub(crate) struct PlanCache<T> {
    plans: Mutex<Entries<T>>,
}

#[derive(Debug)]
struct Entries<T> {
    by_key: HashMap<Key, (u64, CatalogVersion, Arc<T>)>,
    /// A logical clock that advances on each lookup.
    clock: u64,
}

/// A cached physical plan.
#[derive(Debug)]
pub(crate) struct CachedPlan {
    /// The views of the query that a companion may come to serve better.
    computed: Vec<ReferencedView>,
    pub(super) view: Arc<View>,
    pub(super) stream: String,
    selection: Selection,
    pub(super) plan: Arc<dyn ExecutionPlan>,
    tag: CommandTag,
    /// The parameter comparisons, if this is a generic plan.
    pub(super) lookup: Option<Lookup>,
}

/// A cached plan, bound to the parameters of one execution.
pub(crate) struct CacheHit {
    cached: Arc<CachedPlan>,
    selection: Selection,
    /// The predicate of this execution, if the plan is generic.
    wanted: Option<LookupPredicate>,
}

/// The outcome of trying to cache a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cached {
    /// The plan was cached.
    Yes,
    /// The plan is not cacheable.
    No,
}

/// The catalogs that a plan was built from, compared by address. A weak reference prevents a newer
/// catalog from being allocated at the same address, and keeps no outdated one in memory.
#[derive(Clone, Debug)]
pub(crate) struct CatalogVersion {
    catalog: Weak<BTreeMap<String, Arc<Stream>>>,
    views: Weak<BTreeMap<String, ViewEntry>>,
    /// `None` for an unrestricted caller.
    access: Option<Weak<Access>>,
}

impl CatalogVersion {
    pub(crate) fn is_same(&self, other: &CatalogVersion) -> bool {
        self.catalog.ptr_eq(&other.catalog)
            && self.views.ptr_eq(&other.views)
            && self.access.as_ref().map(Weak::as_ptr) == other.access.as_ref().map(Weak::as_ptr)
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.sql, &self.values, &self.caller).hash(state);
    }
}

impl Key {
    /// Returns true if this is the key of the generic plan for an execution.
    pub(crate) fn is_of(&self, execution: Execution<'_>) -> bool {
        let types = execution.parameters.iter().map(|parameter| Some(&parameter.column_type));
        let has_caller = match execution.caller {
            Caller::Unrestricted => self.caller.is_empty(),
            Caller::Role(role) => self.caller.strip_prefix('\0') == Some(&**role),
        };
        has_caller
            && *self.sql == *execution.sql
            && self.types.iter().map(Option::as_ref).eq(types)
            && self.settings == *execution.settings
    }

    /// Returns `None` if the query is too long to cache.
    fn new(
        sql: &str,
        types: Vec<Option<ColumnType>>,
        caller: &Caller,
        settings: &Arc<SessionSettings>,
    ) -> Option<Key> {
        if TEXT_BYTES_MAX < sql.len() {
            return None;
        }
        let caller = match caller {
            Caller::Unrestricted => String::new(),
            // The prefix keeps every role distinct from the unrestricted caller.
            Caller::Role(role) => format!("\0{role}"),
        };
        Some(Key {
            sql: sql.into(),
            types,
            values: Vec::new(),
            caller,
            settings: Arc::clone(settings),
        })
    }
}

impl CacheableQuery {
    /// Returns `None` if the query is too long to cache, or the session uses no cached plans.
    pub(crate) fn new(
        sql: &str,
        parameters: &[Parameter],
        caller: &Caller,
        settings: &Arc<SessionSettings>,
    ) -> Option<CacheableQuery> {
        if !settings.caches_plans {
            return None;
        }
        let mut query = CacheableQuery::verbatim(sql, parameters, caller, settings)?;
        if parameters.is_empty()
            && let Some((sql, literals)) = parameterize(sql)
        {
            query.without_literals =
                CacheableQuery::verbatim(&sql, &literals, caller, settings).map(Box::new);
        }
        Some(query)
    }

    fn verbatim(
        sql: &str,
        parameters: &[Parameter],
        caller: &Caller,
        settings: &Arc<SessionSettings>,
    ) -> Option<CacheableQuery> {
        let value_bytes: usize = parameters.iter().flat_map(|it| &it.text).map(String::len).sum();
        let types = parameters.iter().map(|it| Some(it.column_type.clone())).collect();
        let generic = Key::new(sql, types, caller, settings);
        let generic = generic.filter(|_| sql.len() + value_bytes <= TEXT_BYTES_MAX)?;
        Some(CacheableQuery { generic, parameters: parameters.to_vec(), without_literals: None })
    }

    /// Returns the form in which the statement shares a plan with those that have other values.
    pub(crate) fn parameterized(&self) -> Option<&CacheableQuery> {
        if self.parameters.is_empty() { self.without_literals.as_deref() } else { Some(self) }
    }

    pub(crate) fn sql(&self) -> &str {
        &self.generic.sql
    }

    pub(crate) fn parameters(&self) -> &[Parameter] {
        &self.parameters
    }

    /// Returns the key of the generic plan for these parameter types.
    pub(crate) fn key_of_types(&self) -> &Key {
        &self.generic
    }

    /// Returns the key of the plan for these parameter values.
    fn key_of_values(&self) -> Key {
        let values = self.parameters.iter().map(|it| it.text.clone()).collect();
        Key { values, ..self.generic.clone() }
    }
}

impl<T> Default for PlanCache<T> {
    fn default() -> PlanCache<T> {
        PlanCache { plans: Mutex::new(Entries { by_key: HashMap::new(), clock: 0 }) }
    }
}

impl<T> PlanCache<T> {
    pub(crate) fn entry_count(&self) -> usize {
        self.plans.lock().by_key.len()
    }

    pub(crate) fn get(&self, key: &Key, version: &CatalogVersion) -> Option<Arc<T>> {
        let mut cached = self.plans.lock();
        cached.clock += 1;
        let clock = cached.clock;
        let (used, planned_against, plan) = cached.by_key.get_mut(key)?;
        if !planned_against.is_same(version) {
            cached.by_key.remove(key);
            return None;
        }
        *used = clock;
        Some(Arc::clone(plan))
    }

    pub(crate) fn insert(&self, key: Key, version: CatalogVersion, plan: impl Into<Arc<T>>) {
        let mut cached = self.plans.lock();
        let clock = cached.clock;
        cached.by_key.insert(key, (clock, version, plan.into()));
        if PLANS_MAX < cached.by_key.len() {
            let oldest = cached.by_key.iter().min_by_key(|(_, (used, ..))| *used);
            let oldest = oldest.map(|(key, _)| key.clone());
            oldest.map(|key| cached.by_key.remove(&key));
        }
    }
}

impl CachedPlan {
    /// Binds the values of a generic plan, unless one might not be compared verbatim.
    pub(crate) fn bind(self: &Arc<Self>, parameters: &[Parameter]) -> Option<CacheHit> {
        let (wanted, selection) = self.lookup.as_ref()?.look_for(&self.selection, parameters)?;
        Some(CacheHit { cached: Arc::clone(self), selection, wanted: Some(wanted) })
    }

    /// Returns true if no companion can come to serve the query better.
    pub(crate) fn is_final(&self) -> bool {
        self.computed.is_empty()
    }

    pub(super) fn result_of_values(
        &self,
        context: &Context,
        schema: &SchemaRef,
        rows: Vec<Vec<Value>>,
        frontier: Frontier,
        quarantined: u64,
    ) -> QueryResult {
        let QueryResult { schema, batches, values, .. } =
            QueryResult::of_values(schema, rows, self.tag, Vec::new());
        QueryResult { values, ..self.result(context, (schema, batches), frontier, quarantined) }
    }

    fn result(
        &self,
        context: &Context,
        (schema, batches): (SchemaRef, output::BatchStream),
        frontier: Frontier,
        quarantined: u64,
    ) -> QueryResult {
        let as_of = vec![(self.stream.clone(), frontier)];
        let mut notices =
            Vec::from_iter(quarantine_notice(&self.view.definition.name, quarantined));
        notices.extend(staging::view_notice(context, &self.view, &[]));
        QueryResult { schema, batches, values: None, as_of, tag: self.tag, notices }
    }
}

impl Context {
    /// Runs a query from the cache. Returns `None` on a cache miss.
    pub(crate) async fn run_cached(
        &self,
        query: &CacheableQuery,
        freshness: &Freshness,
    ) -> Result<Option<QueryResult>, SqlError> {
        let Some(hit) = self.cached(query) else { return Ok(None) };
        self.run_hit(hit, freshness).await
    }

    /// Runs a cached plan. Returns `None` if it is outdated.
    pub(crate) async fn run_hit(
        &self,
        hit: CacheHit,
        freshness: &Freshness,
    ) -> Result<Option<QueryResult>, SqlError> {
        let Some(read) = self.read_hit(&hit, freshness).await? else { return Ok(None) };
        let CacheHit { cached, wanted, .. } = hit;
        let output = match few_rows(&cached.plan, &read.groups, wanted.as_ref()) {
            Some(rows) => self.ready_output(&cached, rows?)?,
            None => {
                let rows = GroupRows(BTreeMap::from([(cached.view.id, read.groups)]));
                let plan = reset_plan_states(Arc::clone(&cached.plan))?;
                let mut config = self.base.config().clone().with_extension(Arc::new(rows));
                if let Some(wanted) = wanted {
                    config = config.with_extension(Arc::new(wanted));
                }
                output::plain_stream(execute_stream(plan, context(config, self.runtime()).into())?)
            }
        };
        Ok(Some(cached.result(self, output, read.frontier, read.quarantined)))
    }

    /// Like [`Context::run_hit`], for one group that can be read without a wait or a request.
    /// Returns `None` in any other case, and after an error.
    pub(crate) fn try_run_hit(&self, hit: &CacheHit) -> Option<QueryResult> {
        let CacheHit { cached, selection, wanted } = hit;
        if !matches!(selection.keys(), Keys::These(keys) if keys.len() == 1) {
            return None;
        }
        self.host.local_cut(self.host.catalog().get(&cached.stream)?)?;
        let read = self.read_hit(hit, &Freshness::Linearizable).now_or_never()?.ok()??;
        let rows = few_rows(&cached.plan, &read.groups, wanted.as_ref())?.ok()?;
        Some(cached.result(
            self,
            self.ready_output(cached, rows).ok()?,
            read.frontier,
            read.quarantined,
        ))
    }

    /// Like [`Context::run_hit`], for a result of a few rows of plain values. Returns `None` in any
    /// other case, and fails only if the groups cannot be read.
    pub(crate) async fn hit_values(
        &self,
        hit: &CacheHit,
        freshness: &Freshness,
    ) -> Result<Option<QueryResult>, SqlError> {
        Ok(self.read_hit(hit, freshness).await?.and_then(|read| self.few_values(hit, read)))
    }

    fn few_values(&self, hit: &CacheHit, read: ViewRead) -> Option<QueryResult> {
        let CacheHit { cached, wanted, .. } = hit;
        if FEW_ROWS_MAX < read.groups.row_estimate() {
            return None;
        }
        let schema = output::plain_schema(&cached.plan.schema());
        let mut values = Vec::new();
        for groups in read.groups.all().ok()? {
            let rows = evaluate(cached.plan.as_ref(), &groups, wanted.as_ref()?)?.ok()?;
            let rows = output::plain_batch(&schema, rows).ok()?;
            let row = |row| rows.columns().iter().map(|column| Value::at(column, row)).collect();
            values.extend((0..rows.num_rows()).map(row));
        }
        are_plain_rows(&values, &schema).then(|| {
            cached.result_of_values(self, &schema, values, read.frontier, read.quarantined)
        })
    }

    /// Reads the groups of a cached plan, unless that is outdated.
    async fn read_hit(
        &self,
        CacheHit { cached, selection, .. }: &CacheHit,
        freshness: &Freshness,
    ) -> Result<Option<ViewRead>, SqlError> {
        let catalog = self.host.catalog();
        if cached.computed.iter().any(|it| self.has_built_companion(it.view.id)) {
            return Ok(None);
        }
        let streams = cached.view.definition.folds.as_slice();
        let read = self.host.read_view(&cached.view, freshness, selection).await;
        if self.outdated(&catalog, streams).await?.is_some() {
            return Ok(None);
        }
        let read = read?;
        self.request_companions(&cached.computed, read.groups.row_estimate());
        Ok(Some(read))
    }

    /// Returns the output of a lookup that was evaluated without an execution.
    fn ready_output(
        &self,
        cached: &CachedPlan,
        rows: RecordBatch,
    ) -> Result<(SchemaRef, output::BatchStream), SqlError> {
        let schema = output::plain_schema(&cached.plan.schema());
        let rows = output::plain_batch(&schema, rows)?;
        self.host.count_point_statement();
        Ok((schema, output::ready(Vec::from_iter((rows.num_rows() != 0).then_some(rows)))))
    }

    /// Returns the generic plan of a lookup, if the cache has one.
    pub(crate) fn cached_lookup(&self, query: &CacheableQuery) -> Option<Arc<CachedPlan>> {
        let query = query.parameterized().filter(|query| !query.parameters.is_empty())?;
        let cached = self.plans.get(query.key_of_types(), &self.catalog_version())?;
        cached.lookup.is_some().then_some(cached)
    }

    pub(crate) fn cached(&self, query: &CacheableQuery) -> Option<CacheHit> {
        let generic = self.cached_lookup(query).zip(query.parameterized());
        if let Some(hit) = generic.and_then(|(cached, query)| cached.bind(&query.parameters)) {
            return Some(hit);
        }
        let cached = self.plans.get(&query.key_of_values(), &self.catalog_version())?;
        let selection = cached.selection.clone();
        Some(CacheHit { cached, selection, wanted: None })
    }

    /// Executes a logical plan, and caches its physical plan if it is cacheable.
    pub(crate) async fn execute(
        &self,
        query: Option<CacheableQuery>,
        pinned: &Pinned,
        planning: &Planning,
        plan: &LogicalPlan,
        tag: CommandTag,
    ) -> Result<QueryResult, SqlError> {
        let remote = Box::pin(foreign::text_types::rewrite(plan, &pinned.foreign)).await?;
        let plan = remote.as_ref().map_or(plan, |(plan, _)| plan);
        let Physical { plan: physical, as_of, mut notices } =
            self.physical(pinned, planning, plan).await?;
        notices.extend(remote.iter().flat_map(|(_, notices)| notices.clone()));
        notices.extend(foreign::file_notices(&pinned.foreign, &pinned.rights));
        let physical = match self.try_cache(query, pinned, planning, plan, &physical, tag) {
            // Execution leaves state in a plan, so run a copy of the cached one.
            Cached::Yes => reset_plan_states(physical)?,
            Cached::No => physical,
        };

        let stream = execute_stream(physical, planning.context())?;
        let (schema, batches) = output::plain_stream(stream);
        Ok(QueryResult { schema, batches, values: None, as_of, tag, notices })
    }

    /// Caches a plan if it is cacheable. `plan` is the unoptimized logical plan.
    fn try_cache(
        &self,
        query: Option<CacheableQuery>,
        pinned: &Pinned,
        planning: &Planning,
        plan: &LogicalPlan,
        physical: &Arc<dyn ExecutionPlan>,
        tag: CommandTag,
    ) -> Cached {
        let catalog = Arc::downgrade(&pinned.catalog);
        let views = Arc::downgrade(&pinned.views);
        let access = pinned.rights.known().as_ref().map(Arc::downgrade);
        let version = CatalogVersion { catalog, views, access };
        let (Some(query), [groups]) = (query, planning.groups.as_slice()) else {
            return Cached::No;
        };
        // If the catalog changed during planning, the plan could reflect either version.
        if !version.is_same(&self.catalog_version()) || !reads_one_view(plan).unwrap_or(false) {
            return Cached::No;
        }
        // A view that a plan scans twice is read in full.
        let selection = groups.found().map(|(selection, _)| selection);
        let Some(selection) = selection.filter(|selection| !selection.is_all()) else {
            return Cached::No;
        };
        let definition = groups.definition();
        let planned = Planned { logical: plan, physical, definition, selection };
        let shared = query.parameterized().unwrap_or(&query);
        let lookup = Lookup::of(shared.sql(), &shared.parameters, &planned);
        let (key, physical) = match &lookup {
            Some(_) => (shared.generic.clone(), without_values(physical)),
            None => (query.key_of_values(), Ok(Arc::clone(physical))),
        };
        let Ok(physical) = physical else { return Cached::No };
        let computed = pinned.named.iter().filter(|ReferencedView { view, compiled }| {
            compiled.combines_at_read() || !view.definition.options.indexes.is_empty()
        });
        let plan = CachedPlan {
            computed: computed.cloned().collect(),
            view: Arc::clone(groups.view()),
            stream: groups.stream().into(),
            selection: selection.clone(),
            plan: physical,
            tag,
            lookup,
        };
        self.plans.insert(key, version, plan);
        Cached::Yes
    }

    /// Returns the cached description of a statement, unless the catalog has changed since.
    pub(crate) fn cached_description(
        &self,
        sql: &str,
        known: &[Option<ColumnType>],
    ) -> Option<StatementDescription> {
        let key = Key::new(sql, known.to_vec(), &self.caller, &self.settings)?;
        let described = self.descriptions.get(&key, &self.catalog_version())?;
        Some(StatementDescription::clone(&described))
    }

    /// Caches the description of a query, or of a write with parameters, that was planned against
    /// `version`. Other statements need no planning, and their text may contain secrets.
    pub(crate) fn cache_description(
        &self,
        sql: &str,
        known: &[Option<ColumnType>],
        version: CatalogVersion,
        described: &StatementDescription,
    ) {
        let was_planned = matches!(described.rows, ResultShape::Of(_))
            || (starts_write(sql) && !described.parameters.is_empty());
        if !was_planned || !version.is_same(&self.catalog_version()) {
            return;
        }
        if let Some(key) = Key::new(sql, known.to_vec(), &self.caller, &self.settings) {
            self.descriptions.insert(key, version, described.clone());
        }
    }

    pub(crate) fn catalog_version(&self) -> CatalogVersion {
        self.catalog_version_for(&self.caller)
    }

    pub(crate) fn catalog_version_for(&self, caller: &Caller) -> CatalogVersion {
        let catalog = Arc::downgrade(&self.host.catalog());
        let views = Arc::downgrade(&self.host.views());
        let access = matches!(caller, Caller::Role(_)).then(|| Arc::downgrade(&self.host.access()));
        CatalogVersion { catalog, views, access }
    }
}

impl Planning {
    /// Returns the task context for executing the plan.
    pub(crate) fn context(&self) -> Arc<TaskContext> {
        let runtime = Arc::clone(&self.runtime);
        if self.groups.is_empty() {
            Arc::new(TaskContext::from(&self.state).with_runtime(runtime))
        } else {
            let rows = Arc::new(rows(&self.groups));
            Arc::new(context(self.state.config().clone().with_extension(rows), runtime))
        }
    }
}

/// Returns a task context without functions, which a physical plan already holds.
pub(crate) fn context(config: SessionConfig, runtime: Arc<RuntimeEnv>) -> TaskContext {
    TaskContext::new(
        None,
        String::new(),
        config,
        HashMap::new(),
        HashMap::new(),
        HashMap::new(),
        HashMap::new(),
        runtime,
    )
}

/// Returns the result of a lookup that has found few groups, if it can be computed at once.
fn few_rows(
    plan: &Arc<dyn ExecutionPlan>,
    groups: &Groups,
    wanted: Option<&LookupPredicate>,
) -> Option<Result<RecordBatch>> {
    let wanted = wanted.filter(|_| groups.parts() == 1)?;
    match groups.all().ok()?.as_slice() {
        [rows] if rows.num_rows() <= FEW_ROWS_MAX => evaluate(plan.as_ref(), rows, wanted),
        _ => None,
    }
}

/// Returns the groups that were read during planning.
fn rows(groups: &[Arc<GroupsTable>]) -> GroupRows {
    let read =
        groups.iter().filter_map(|groups| Some((groups.view().id, groups.found()?.1.clone())));
    GroupRows(read.collect())
}

/// Returns true if a plan is a deterministic function of one view's groups and all of its operators
/// can be executed again.
fn reads_one_view(plan: &LogicalPlan) -> Result<bool> {
    let (mut scans, mut is_plain) = (0, true);
    plan.apply(|node| {
        is_plain &= match node {
            LogicalPlan::TableScan(scan) => {
                scans += 1;
                let provider = source_as_provider(&scan.source)?;
                provider.downcast_ref::<GroupsTable>().is_some()
            }
            LogicalPlan::Projection(_)
            | LogicalPlan::Filter(_)
            | LogicalPlan::Aggregate(_)
            | LogicalPlan::Sort(_)
            | LogicalPlan::Limit(_)
            | LogicalPlan::Window(_)
            | LogicalPlan::Distinct(_)
            | LogicalPlan::SubqueryAlias(_) => true,
            other => crate::barrier::input_of(other).is_some(),
        };
        node.visit_expressions(|expr| {
            expr.apply(|part| {
                is_plain &= is_function_of_rows(part);
                Ok(TreeNodeRecursion::Continue)
            })
        })?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_plain && scans == 1)
}
