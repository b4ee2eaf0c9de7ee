//! What all statements share: resolving names, authorizing, pinning streams, planning and reading.

pub(crate) mod appends;
pub(crate) mod authorize;
mod caller;
mod catalog_objects;
mod compacted;
pub(crate) mod companions;
pub(crate) mod copy_audit;
pub(crate) mod dataflows;
pub(crate) mod deletions;
mod distribution;
pub(super) mod foreign_tables;
mod forwarding;
pub(crate) mod fragment;
mod frontier;
pub(crate) mod functions;
pub(crate) mod insert_columns;
mod internal_plans;
pub(crate) mod keyed_rows;
pub(crate) mod keyed_values;
pub(crate) mod listing;
pub(crate) mod literals;
pub(crate) mod memory_quota;
mod names;
pub(crate) mod partitioned;
pub(crate) mod past;
pub(crate) mod plan_cache;
pub(crate) mod point;
pub(crate) mod prepared_insert;
pub(crate) mod result;
pub(crate) mod row_policy;
pub(crate) mod shard_audit;
pub(crate) mod shards;
mod side_effects;
mod slices;
pub(crate) mod staging;
pub(crate) mod stored;
mod table_feed;
pub(crate) mod views;
mod window_keys;

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{Privilege, RowCommand};
use alluvium_core::stream::{Frontier, Stream, StreamCatalog};
use alluvium_core::view::ViewCatalog;
use alluvium_dialect::original::{
    duplicate_columns, hidden_columns, scalar_subquery, set_operations,
};
use alluvium_dialect::planned_table;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{INFORMATION, SYSTEM, TARGET, table_of};
use alluvium_sql::parser::Read;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::settings::{ColumnNames, SessionSettings};
use arrow::array::RecordBatch;
use datafusion::common::TableReference;
use datafusion::datasource::{MemTable, TableProvider};
use datafusion::execution::SessionState;
use datafusion::execution::context::SQLOptions;
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast;

use self::memory_quota::Runtimes;
use self::plan_cache::{CacheableQuery, CachedPlan, PlanCache};
use self::point::PointPlan;
use self::result::StatementDescription;
use self::row_policy::Policies;
use crate::catalog::{Tables, system};
use crate::computed::ComputedCache;
use crate::distributed::worker::Tasks;
use crate::foreign::padding;
use crate::host::{Freshness, Host, PartitionPin};
use crate::output;
use crate::rights::Rights;
use crate::scan::segments::Footers;
use crate::scan::table::HiddenColumns;
use crate::transaction::{Savepoint, Transaction, WriteProgress};
use crate::views::compile::ReferencedView;
use crate::views::dataflow::read::table::RowsTable;
use crate::views::dataflow::tables::TablePlans;
use crate::views::fold::groups::GroupsTable;
use crate::views::{ViewCompiler, window_rewrite};

pub use self::result::QueryResult;

/// The host and the caches of an engine, bound to one caller.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) caller: Caller,
    pub(crate) settings: Arc<SessionSettings>,
    /// The table whose rows the statement updates or deletes, if its policies for that command hide
    /// more rows than those for reading.
    pub(crate) changed: Option<(String, RowCommand)>,
    /// The rows that the statement has computed beforehand, as tables of the schema [`TARGET`].
    pub(crate) subquery_results: Tables,
    /// Set for a step of a statement, whose queries must not see the writes of the other steps.
    pub(crate) statement_start: Option<Arc<Savepoint>>,
    /// `None` if the statement commits on its own.
    pub(crate) transaction: Option<Arc<Transaction>>,
    pub(crate) progress: Arc<WriteProgress>,
    pub(crate) base: Arc<SessionState>,
    pub(crate) compiler: ViewCompiler,
    pub(crate) computed: Arc<ComputedCache>,
    pub(crate) table_plans: Arc<TablePlans>,
    pub(crate) table_feeds: Arc<table_feed::TableFeeds>,
    pub(crate) footers: Arc<Footers>,
    pub(crate) plans: Arc<PlanCache<CachedPlan>>,
    pub(crate) points: Arc<PlanCache<PointPlan>>,
    pub(crate) descriptions: Arc<PlanCache<StatementDescription>>,
    pub(crate) runtimes: Arc<Runtimes>,
    pub(crate) tasks: Arc<Tasks>,
    pub(crate) pulled_events_max: u64,
    pub(crate) sql_bytes_max: usize,
}

/// The streams and views of one statement, each pinned once.
pub(crate) struct Pinned {
    pub(crate) catalog: StreamCatalog,
    pub(crate) views: ViewCatalog,
    pub(crate) freshness: Freshness,
    pub(crate) rights: Rights,
    /// The streams and views that the statement references directly, all readable by the caller.
    pub(crate) direct: BTreeSet<String>,
    pub(crate) pins: Vec<(Arc<Stream>, Vec<PartitionPin>)>,
    /// The streams that are read, also through folds, and are not tables.
    pub(crate) deletable: Vec<StreamId>,
    /// The referenced views in dependency order, sources first.
    pub(crate) named: Vec<ReferencedView>,
    /// The referenced foreign tables and calls that read files.
    pub(crate) foreign: Tables,
    /// The row policies on the referenced tables.
    pub(crate) policies: Policies,
    /// The relations that the statement reads at an earlier time. Its policies do not.
    pub(crate) past: Tables,
}

/// The context in which one statement is planned and executed.
pub(crate) struct Planning {
    pub(crate) state: SessionState,
    /// The runtime environment, with the statement's memory limit.
    pub(crate) runtime: Arc<RuntimeEnv>,
    /// The state of the referenced folds, which is read during physical planning.
    pub(crate) groups: Vec<Arc<GroupsTable>>,
    /// The results of the referenced dataflows, likewise.
    pub(crate) dataflows: Vec<Arc<RowsTable>>,
}

impl Planning {
    /// Keeps sorted rows in order through a projection, which would deal them out to several cores.
    pub(crate) fn keep_order(&mut self) {
        self.state.config_mut().options_mut().optimizer.enable_round_robin_repartition = false;
    }
}

impl Context {
    /// Rejects statements that exceed the length limit.
    pub(crate) fn check_length(&self, sql: &str) -> Result<(), SqlError> {
        if self.sql_bytes_max < sql.len() {
            return Err(SqlError::invalid(format!(
                "the statement has {} bytes; the limit is {} (to load rows, use the append call or \
                 the ingest command)",
                sql.len(),
                self.sql_bytes_max
            )));
        }
        Ok(())
    }

    pub(crate) async fn read(
        &self,
        read: Read,
        freshness: &Freshness,
        query: Option<CacheableQuery>,
    ) -> Result<QueryResult, SqlError> {
        let references = self.base.resolve_table_references(&read.statement)?;
        self.catch_up_for(&references).await;
        let pinned = self.pin(&references, freshness).await?;
        self.read_pinned(read, &pinned, &references, query).await
    }

    async fn read_pinned(
        &self,
        read: Read,
        pinned: &Pinned,
        references: &[TableReference],
        query: Option<CacheableQuery>,
    ) -> Result<QueryResult, SqlError> {
        let Read { mut statement, names_hidden, tag } = read;
        let hidden = if names_hidden {
            hidden_columns::rewrite(&mut statement, &|name| pinned.has(name))?;
            HiddenColumns::Included
        } else {
            HiddenColumns::Excluded
        };
        let mut planning = self.state(pinned, hidden, references, Tables::new()).await?;
        let plan = self.plan(&planning.state, statement).await?;
        let plan = output::unions_to_text(plan)?;
        if side_effects::is_in(&plan)? {
            planning.keep_order();
        }
        let query = query.filter(|_| matches!(hidden, HiddenColumns::Excluded));
        let result = self.execute(query, pinned, &planning, &plan, tag).await?;
        if tag == CommandTag::Explain {
            foreign_tables::with_pruning(result, &pinned.foreign)
        } else {
            Ok(result)
        }
    }

    /// Pins at one cut every stream that the statement references, directly or through a view.
    pub(crate) async fn pin(
        &self,
        references: &[TableReference],
        freshness: &Freshness,
    ) -> Result<Pinned, SqlError> {
        loop {
            let pinned = self.pin_once(references, freshness).await?;
            if self.outdated(&pinned.catalog, &pinned.deletable).await?.is_none() {
                return Ok(pinned);
            }
        }
    }

    async fn pin_once(
        &self,
        references: &[TableReference],
        freshness: &Freshness,
    ) -> Result<Pinned, SqlError> {
        // A companion may have passed an exact frontier.
        let mut reads_companions = !matches!(freshness, Freshness::AsOf(_));
        loop {
            let pinned = self.pin_named(references, freshness, reads_companions).await?;
            if !self.has_lagging_companion(&pinned) {
                return Ok(pinned);
            }
            reads_companions = false;
        }
    }

    async fn pin_named(
        &self,
        references: &[TableReference],
        freshness: &Freshness,
        reads_companions: bool,
    ) -> Result<Pinned, SqlError> {
        let (catalog, views) = self.host.catalogs();
        let rights = self.rights();
        let mut references = references.to_vec();
        let policies = self.policies(&rights, &mut references)?;
        let foreign = self.foreign_tables(&references).await?;
        let mut direct = BTreeSet::new();
        let mut names = BTreeSet::new();
        let mut named = Vec::new();
        for reference in &references {
            let name = table_of(reference).filter(|name| !foreign.contains_key(name));
            let Some(name) = name else { continue };
            let name = name.as_str();
            let is_present = catalog.contains_key(name) || views.contains_key(name);
            // A missing table gets the same error as a missing privilege.
            if is_present || !self.is_built_in(name) {
                rights.on_table(Privilege::Select, name)?;
            }
            if is_present {
                direct.insert(name.to_string());
            }
            if catalog.contains_key(name) {
                names.insert(name.to_string());
            } else if views.contains_key(name) {
                self.name_view(name, &catalog, &views, reads_companions, &mut named, &mut names)?;
            } else if !self.is_built_in(name) {
                let known = catalog.keys().chain(views.keys()).map(String::as_str);
                return Err(SqlError::unknown_stream(name, known));
            }
        }
        let streams = Vec::from_iter(names.iter().filter_map(|name| catalog.get(name)).cloned());
        let mut deletable = deletions::deletable(streams.iter().map(Arc::as_ref));
        let folds = named.iter().filter_map(|it| it.compiled.maintained.as_ref());
        deletable.extend(deletions::deletable(folds.map(|fold| fold.stream.as_ref())));
        let pins = self.host.pin_together(&streams, freshness).await?;
        let pins = streams.into_iter().zip(pins).collect();
        let freshness = freshness.clone();
        Ok(Pinned {
            catalog,
            views,
            freshness,
            rights,
            direct,
            pins,
            deletable,
            named,
            foreign,
            policies,
            past: Tables::new(),
        })
    }

    /// Builds the context in which one statement is planned and executed.
    pub(crate) async fn state(
        &self,
        pinned: &Pinned,
        hidden: HiddenColumns,
        references: &[TableReference],
        mut target: Tables,
    ) -> Result<Planning, SqlError> {
        let mut public = Tables::new();
        let lists_all = references.iter().any(|name| name.schema() == Some(INFORMATION));
        if lists_all {
            self.list(pinned, HiddenColumns::Excluded, &mut public);
            let path = self.search_path();
            public.retain(|name, _| listing::is_listed(&path, name));
        }
        let (groups, dataflows) = self.add_referenced(pinned, hidden, &mut public)?;
        public.extend(pinned.foreign.clone());
        Box::pin(self.apply_policies(pinned, hidden, &mut public, &mut target)).await?;
        let mut system = Tables::new();
        for reference in references.iter().filter(|name| name.schema() == Some(SYSTEM)) {
            let name = reference.table();
            let (host, rights) = (self.host.as_ref(), &pinned.rights);
            let rows = system::table(host, &pinned.catalog, rights, name).await?;
            system.insert(name.into(), in_memory(rows)?);
        }
        if lists_all {
            for name in system::TABLES {
                if !system.contains_key(name) {
                    system.insert(name.into(), in_memory(system::empty_table(name)?)?);
                }
            }
        }
        let sequences = self.sequences_for(references).await?;
        let pg_catalog = self.add_pg_catalog(pinned, &sequences, references, &mut public)?;
        let mut state = self.state_over(public, system, target, pg_catalog)?;
        if pinned.pins.is_empty() && !groups.is_empty() {
            // The number of groups is roughly known, and a few groups do not need every core.
            let execution = &mut state.config_mut().options_mut().execution;
            execution.use_row_number_estimates_to_optimize_partitioning = true;
        }
        if !dataflows.is_empty() {
            // Dealing a stored result out to several cores would read far beyond a LIMIT.
            state.config_mut().options_mut().optimizer.enable_round_robin_repartition = false;
        }
        Ok(Planning { state, runtime: self.runtime(), groups, dataflows })
    }

    pub(crate) fn footers(&self) -> Arc<Footers> {
        Arc::clone(&self.footers)
    }

    /// Plans a statement without coercing its types, so that its parameters may be untyped.
    pub(crate) async fn plan_unresolved(
        &self,
        state: &SessionState,
        mut statement: Parsed,
    ) -> Result<LogicalPlan, SqlError> {
        if self.settings.column_names == ColumnNames::Postgres {
            alluvium_dialect::column_names::assign(&mut statement);
        }
        duplicate_columns::rename(&mut statement);
        let with_lookups = self.with_lookups(state, &mut statement)?;
        let state = with_lookups.as_deref().unwrap_or(state);
        let plan = alluvium_dialect::plan(state, statement).await?;
        Ok(Box::pin(padding::rewrite(plan)).await?)
    }

    pub(crate) async fn plan(
        &self,
        state: &SessionState,
        statement: Parsed,
    ) -> Result<LogicalPlan, SqlError> {
        let plan = self.plan_unresolved(state, statement).await?;
        self.resolve(state, plan)
    }

    /// Completes a plan from [`Self::plan_unresolved`].
    pub(crate) fn resolve(
        &self,
        state: &SessionState,
        plan: LogicalPlan,
    ) -> Result<LogicalPlan, SqlError> {
        let plan = alluvium_dialect::bytea::read_literals(alluvium_dialect::resolve(state, plan)?)?;
        let plan = planned_table::inline(plan)?;
        let plan = window_keys::rewrite(window_rewrite::rewrite(plan)?)?;
        let plan = side_effects::rewrite(plan)?;
        let plan = scalar_subquery::rewrite(set_operations::rewrite(plan)?)?;
        // The parser's allow-list already enforces this. Check again as defense in depth.
        let read_only = SQLOptions::new()
            .with_allow_ddl(false)
            .with_allow_dml(matches!(plan, LogicalPlan::Dml(_)))
            .with_allow_statements(false);
        read_only.verify_plan(&plan)?;
        Ok(plan)
    }
}

impl Pinned {
    /// Returns true if the name refers to a stream.
    pub(crate) fn has(&self, name: &ast::ObjectName) -> bool {
        hidden_columns::is_in(name, self.catalog.as_ref())
    }

    pub(crate) fn as_of(&self) -> Vec<(String, Frontier)> {
        let pins = self.pins.iter();
        pins.map(|(stream, pins)| {
            (stream.definition.name.clone(), alluvium_dataflow::maintainer::ends(pins))
        })
        .collect()
    }
}

pub(crate) fn in_memory(rows: RecordBatch) -> Result<Arc<dyn TableProvider>, SqlError> {
    Ok(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]])?))
}

/// Returns true if the reference is the internal name of an `INSERT` target.
pub(crate) fn is_target(reference: &TableReference) -> bool {
    reference.schema() == Some(TARGET)
}
