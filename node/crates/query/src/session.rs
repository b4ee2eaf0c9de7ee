//! The DataFusion session that all statements share: settings, functions, rules and memory.

use std::path::PathBuf;
use std::sync::Arc;

use alluvium_core::meta::PUBLIC;
use alluvium_dialect::original::conditional_arguments::ConditionalArguments;
use alluvium_dialect::original::literals::Literals;
use alluvium_dialect::original::{integer_cast, interval_arithmetic};
use alluvium_dialect::relations::{NullSafeKeys, SeparateInLists};
use alluvium_dialect::time::MicrosecondTimes;
use alluvium_functions::{
    aggregates, array_extremes, date_bin, predict, shortest_path, size_limit, window,
};
use alluvium_sql::error::SqlError;
use alluvium_sql::limits::guard;
use alluvium_sql::names::CATALOG;
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::memory_pool::FairSpillPool;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::execution::{FunctionRegistry, SessionState, SessionStateBuilder};
use datafusion::optimizer::extract_equijoin_predicate::ExtractEquijoinPredicate;
use datafusion::optimizer::push_down_filter::PushDownFilter;
use datafusion::optimizer::single_distinct_to_groupby::SingleDistinctToGroupBy;
use datafusion::optimizer::{Optimizer, OptimizerRule};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_optimizer::ensure_coop::EnsureCooperative;
use datafusion::physical_optimizer::filter_pushdown::FilterPushdown;
use datafusion::physical_optimizer::optimizer::PhysicalOptimizer;
use datafusion::physical_optimizer::sanity_checker::SanityCheckPlan;
use datafusion::prelude::SessionConfig;
use object_store::memory::InMemory;

use crate::barrier::{self, BarrierPlanner, RemoveBarriers};
use crate::catalog::pg_catalog;
use crate::distributed::codec::Functions;
use crate::distributed::stages::Stages;
use crate::foreign::aggregates::RemoteAggregates;
use crate::optimizer::cooperative_join::CooperativeJoins;
use crate::optimizer::count_distinct::GroupedCountDistinct;
use crate::optimizer::distinct_rows::DistinctRows;
use crate::optimizer::eager_aggregation::EagerAggregation;
use crate::optimizer::filter_pushdown::UnambiguousFilterPushdown;
use crate::optimizer::join_keys::DynamicFilters;
use crate::optimizer::join_sides::JoinSides;
use crate::optimizer::missing_sorts::MissingSorts;
use crate::optimizer::topk_pushdown::TopKPushdown;
use crate::optimizer::values_subqueries::ValuesSubqueries;
use crate::scan::segments::store_url;

/// The most spill files that a sort merges at once. Without a limit, the merge reserves all free
/// memory, and the operator that consumes its rows fails.
const MERGED_FILES_MAX: usize = 12;

/// Resource limits of the engine.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// Memory limit for all running statements together. A statement that needs more spills to
    /// `temp_dir`, and fails if spilling is not enough.
    pub memory_bytes_max: usize,
    /// Memory limit for one statement on one node, enforced in the same way.
    pub statement_bytes_max: usize,
    /// Capacity of the cache of parsed segment footers.
    pub footer_bytes_max: usize,
    /// Directory for spill files, created on first use.
    pub temp_dir: PathBuf,
    /// Maximum total size of spill files.
    pub temp_bytes_max: u64,
    /// Number of cores that one statement uses.
    pub target_partitions: usize,
    /// Maximum length of a statement.
    pub sql_bytes_max: usize,
    /// The most events on other nodes that a statement pulls to its coordinator. With more, it runs
    /// on those nodes.
    pub pulled_events_max: u64,
}

impl EngineOptions {
    /// Returns defaults for a small machine: 1 GiB of memory and all cores.
    pub fn new(temp_dir: impl Into<PathBuf>) -> EngineOptions {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        EngineOptions {
            memory_bytes_max: 1 << 30,
            statement_bytes_max: 1 << 30,
            footer_bytes_max: 256 << 20,
            temp_dir: temp_dir.into(),
            temp_bytes_max: 10 << 30,
            target_partitions: cores,
            sql_bytes_max: 1 << 20,
            pulled_events_max: 10_000,
        }
    }
}

/// An error while starting the engine.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// An option that must be positive is zero.
    #[error("query engine option {option} must not be 0")]
    Zero {
        /// The name of the option.
        option: &'static str,
    },
    /// DataFusion failed to initialize.
    #[error("start the query engine")]
    Start(#[source] SqlError),
}

/// Builds the session state that every statement starts from.
pub fn base(options: &EngineOptions) -> Result<SessionState, EngineError> {
    let mut state = build(options)?;
    alluvium_dialect::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    let functions = Arc::new(Functions((&state).into()));
    state.config_mut().set_extension(functions);
    Ok(state)
}

/// Builds the state that compiles views of the original dialect. It must keep their results.
pub(crate) fn original(options: &EngineOptions) -> Result<SessionState, EngineError> {
    build(options)
}

fn build(options: &EngineOptions) -> Result<SessionState, EngineError> {
    for (option, value) in [
        ("memory_bytes_max", options.memory_bytes_max),
        ("target_partitions", options.target_partitions),
        ("sql_bytes_max", options.sql_bytes_max),
    ] {
        if value == 0 {
            return Err(EngineError::Zero { option });
        }
    }
    let runtime = runtime(options).map_err(EngineError::Start)?;
    let mut state = SessionStateBuilder::new()
        .with_config(config(options))
        .with_runtime_env(Arc::new(runtime))
        .with_default_features()
        .with_type_planner(Arc::new(MicrosecondTimes))
        .with_query_planner(Arc::new(BarrierPlanner))
        .with_optimizer_rules(logical_rules())
        .with_physical_optimizer_rules(physical_rules(options))
        .build();
    state
        .register_function_rewrite(Arc::new(Literals))
        .map_err(|error| EngineError::Start(error.into()))?;
    datafusion_functions_json::register_all(&mut state)
        .map_err(|error| EngineError::Start(error.into()))?;
    aggregates::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    array_extremes::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    predict::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    shortest_path::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    date_bin::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    interval_arithmetic::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    integer_cast::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    size_limit::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    pg_catalog::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    window::register(&mut state).map_err(|error| EngineError::Start(error.into()))?;
    Ok(state)
}

/// Returns DataFusion's logical rules with ours inserted.
fn logical_rules() -> Vec<Arc<dyn OptimizerRule + Send + Sync>> {
    let mut rules = Optimizer::new().rules;
    let index = rules.iter().position(|rule| rule.name() == SingleDistinctToGroupBy::new().name());
    let index = index.expect("DataFusion has this rule");
    rules.insert(index + 1, Arc::new(DistinctRows));
    rules.insert(index, Arc::new(GroupedCountDistinct::new()));
    let index = rules.iter().position(|rule| rule.name() == ExtractEquijoinPredicate::new().name());
    rules.insert(index.expect("DataFusion has this rule"), Arc::new(NullSafeKeys));
    let index = rules.iter().position(|rule| rule.name() == PushDownFilter::new().name());
    rules[index.expect("DataFusion has this rule")] =
        Arc::new(barrier::FilterPushdown(PushDownFilter::new()));
    rules.push(Arc::new(RemoteAggregates));
    rules.insert(0, Arc::new(SeparateInLists));
    rules.insert(0, Arc::new(ConditionalArguments));
    rules.insert(0, Arc::new(ValuesSubqueries));
    rules.into_iter().map(guard::logical).collect()
}

/// Returns DataFusion's physical rules with this crate's rules inserted. Eager aggregation and
/// top-k pushdown run after projections have been merged into joins, but before the joins' dynamic
/// filters are pushed down.
fn physical_rules(options: &EngineOptions) -> Vec<Arc<dyn PhysicalOptimizerRule + Send + Sync>> {
    let mut rules = PhysicalOptimizer::new().rules;
    let memory_bytes = options.statement_bytes_max.min(options.memory_bytes_max);
    let join_sides = JoinSides { memory_bytes };
    let index = rules.iter().position(|rule| rule.name() == join_sides.name());
    rules[index.expect("DataFusion has this rule")] = Arc::new(join_sides);
    let index = rules.iter().position(|rule| rule.name() == FilterPushdown::new().name());
    rules[index.expect("DataFusion has this rule")] = Arc::new(UnambiguousFilterPushdown);
    let dynamic = FilterPushdown::new_post_optimization();
    let index = rules.iter().position(|rule| rule.name() == dynamic.name());
    rules[index.expect("DataFusion has this rule")] = Arc::new(DynamicFilters);
    let index = rules.iter().position(|rule| rule.name() == EnsureCooperative::new().name());
    let index = index.expect("DataFusion has this rule");
    rules.insert(index, Arc::new(TopKPushdown));
    rules.insert(index, Arc::new(EagerAggregation));
    let index = rules.iter().position(|rule| rule.name() == SanityCheckPlan::new().name());
    rules[index.expect("DataFusion has this rule")] = Arc::new(MissingSorts);
    rules.push(Arc::new(RemoveBarriers));
    rules.push(Arc::new(CooperativeJoins));
    rules.push(Arc::new(Stages { finish: crate::optimizer::finish }));
    rules.into_iter().map(guard::physical).collect()
}

fn runtime(options: &EngineOptions) -> Result<RuntimeEnv, SqlError> {
    let disk = DiskManagerBuilder::default()
        .with_mode(DiskManagerMode::Directories(vec![options.temp_dir.clone()]))
        .with_max_temp_directory_size(options.temp_bytes_max)
        .with_max_spill_merge_fan_in(MERGED_FILES_MAX);
    let runtime = RuntimeEnvBuilder::new()
        .with_memory_pool(Arc::new(FairSpillPool::new(options.memory_bytes_max)))
        .with_disk_manager_builder(disk)
        .build()?;
    // Prevent statements from opening files by path: the local file system is not registered, and
    // the only object store is empty. Segments are opened through their pins.
    runtime.deregister_object_store(ObjectStoreUrl::local_filesystem().as_ref())?;
    runtime.register_object_store(store_url().as_ref(), Arc::new(InMemory::new()));
    Ok(runtime)
}

fn config(options: &EngineOptions) -> SessionConfig {
    let mut config = SessionConfig::new()
        .with_target_partitions(options.target_partitions)
        .with_create_default_catalog_and_schema(false)
        .with_default_catalog_and_schema(CATALOG, PUBLIC);
    let all = config.options_mut();
    // TIMESTAMPTZ columns are in UTC, so `now()` and literals compared with them must be too.
    all.execution.time_zone = Some("UTC".into());
    // Probing for Bloom filters costs one read per column. Scans of indexed streams turn it on.
    all.execution.parquet.bloom_filter_on_read = false;
    // This filter ignores a min or max over an expression, so the bounds of another aggregate
    // would make the scan skip rows that affect the result.
    all.optimizer.enable_aggregate_dynamic_filter_pushdown = false;
    // A hash table shared by all cores avoids repartitioning the larger side. Runtime filters make
    // most tables far smaller than the estimate that is compared with these thresholds.
    all.optimizer.hash_join_single_partition_threshold_rows = 2 << 20;
    all.optimizer.hash_join_single_partition_threshold = 64 << 20;
    // An array indexed by key is faster to fill than a hash table, even when it is sparse.
    all.execution.perfect_hash_join_min_key_density = 0.05;
    // This check fails if a condition such as IS TRUE is nullable only in the physical plan.
    all.execution.skip_physical_aggregate_schema_check = true;
    // A rule that exceeds a planning limit must end the statement.
    all.optimizer.skip_failed_rules = false;
    all.explain.show_sizes = false;
    config
}
