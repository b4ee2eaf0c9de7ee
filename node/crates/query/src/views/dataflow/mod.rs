//! Plans a view's query as a dataflow.
//!
//! `prepare` reduces the query to an optimized plan over streams, and `lower` translates each of
//! its nodes, with the help of `tables`, `joins` (with `bands`), `aggregates`, `windows` and
//! `timers` (with `clock`). `bounds` (with `lags`, `row_times`, `sorted_windows`, `as_of` and
//! `as_of_ahead`) derives what the horizon frees, and `horizon`, `sessions` and `repeats` plan what
//! only a view with one has. `temporal` has the joins with `FOR SYSTEM_TIME AS OF`. `stored` keeps
//! the optimized plan for the catalog, and is the entry. `measures` and `parts` plan a generation
//! that inherits the state of another. `inputs` has the operators that read other views.

mod added_columns;
mod ages;
mod aggregates;
mod as_of;
mod as_of_ahead;
mod bands;
mod bounds;
mod builder;
mod calendar;
mod canonical;
pub(crate) mod clock;
pub(crate) mod collected;
mod durations;
pub(crate) mod extension;
mod grouping_sets;
mod horizon;
pub(super) mod inline;
mod inputs;
mod joins;
mod lags;
mod lower;
mod measures;
mod parts;
mod prepare;
pub(crate) mod read;
pub(crate) mod reference;
mod repeats;
mod row_times;
mod series;
mod session_events;
mod session_markers;
mod sessions;
mod shards;
mod sorted_windows;
pub(crate) mod stored;
pub(crate) mod tables;
pub(crate) mod temporal;
mod text_fingerprint;
mod timers;
mod windows;
mod witnesses;

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::index::IndexDefinition;
use alluvium_core::view::{Sharding, StageOptions, ViewOptions};
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Graph, Index, Output, SortKey, Stages};
use alluvium_views::fingerprint::{hash, list};
use arrow::compute::SortOptions;
use arrow::datatypes::SchemaRef;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;

use self::builder::{Builder, Edge, unstorable};
use self::clock::SharedTime;
use self::inline::ViewsRead;
use self::parts::Parts;

pub(crate) use self::builder::column_of;
pub(crate) use self::lower::options_of;
pub(crate) use self::prepare::is_beyond_version_10;
pub(crate) use self::windows::function_of;

/// The plans to lower: that of a query, and those of the views with a horizon that it reads.
struct Optimized {
    query: LogicalPlan,
    views: ViewsRead,
    /// What the query scans, if the view has inherited state.
    parts: Option<Parts>,
}

/// Optimizes a query that reads nothing but streams and the views with a horizon among `views`.
fn optimize_all(
    state: &SessionState,
    query: LogicalPlan,
    mut views: ViewsRead,
    options: &ViewOptions,
) -> Result<Optimized, SqlError> {
    if options.sharding.is_some() {
        check_shardable(&query)?;
        views.with_horizon.values().try_for_each(|below| check_shardable(&below.query))?;
    }
    for below in views.with_horizon.values_mut() {
        below.query = optimize(state, below.query.clone(), &below.view.definition.options)?;
    }
    Ok(Optimized { query: optimize(state, query, options)?, views, parts: None })
}

/// Lowers a plan for each shard.
fn lower_shards(
    state: &SessionState,
    optimized: &Optimized,
    names: &[String],
    options: &ViewOptions,
) -> Result<DataflowPlan, SqlError> {
    let Optimized { query: optimized, views, parts } = optimized;
    let Some(Sharding { shards, .. }) = options.sharding else {
        return lowered(state, optimized, parts.as_ref(), names, views, options);
    };
    let mut undivided = None;
    if options.has_stages() {
        let options = ViewOptions { indexes: Vec::new(), ..options.clone() };
        undivided =
            Some(Arc::new(lowered(state, optimized, parts.as_ref(), names, views, &options)?));
    }
    let of = |shard| {
        let Some(StageOptions { broadcast }) = &options.stages else {
            let own = shards::Shard::new(shard, shards).of_query(optimized)?;
            return Ok(DataflowPlan {
                shard,
                ..lowered(state, &own, None, names, views, options)?
            });
        };
        let mut plan = lowered(state, optimized, parts.as_ref(), names, views, options)?;
        let is_small =
            |scan: &usize| broadcast.contains(&plan.streams[plan.scans[*scan].stream].id);
        let small = Vec::from_iter((0..plan.scans.len()).filter(is_small));
        let stages = Stages::new(&plan.graph, shard, shards, &small).map_err(unstorable)?;
        let fingerprint = hash(&format!("{}|{}", plan.fingerprint, stages.description()));
        plan.graph.stages = Some(stages);
        Ok::<_, SqlError>(DataflowPlan {
            shard,
            fingerprint,
            result_fingerprint: fingerprint,
            text_fingerprint: fingerprint,
            undivided: undivided.clone(),
            ..plan
        })
    };
    let others = (1..shards).map(|shard| of(shard).map(Arc::new)).collect::<Result<_, _>>()?;
    Ok(DataflowPlan { others: Some(others), ..of(0)? })
}

fn check_shardable(query: &LogicalPlan) -> Result<(), SqlError> {
    if clock::is_read_by(query)? {
        return Err(SqlError::unsupported(
            "a view with shards cannot use now(): remove the option shards",
        ));
    }
    if temporal::is_in(query)? {
        return Err(SqlError::invalid(
            "a view with shards cannot use FOR SYSTEM_TIME AS OF: remove the option shards",
        ));
    }
    Ok(())
}

fn optimize(
    state: &SessionState,
    query: LogicalPlan,
    options: &ViewOptions,
) -> Result<LogicalPlan, SqlError> {
    let mut query = clock::bind(query, &SharedTime::default())?;
    if options.horizon_delay().is_some() {
        query = as_of_ahead::rewrite(sessions::rewrite(query)?)?;
    }
    let mut plan = prepare::prepare(state, query)?;
    if is_new_view(options) {
        plan = bands::add_implied(windows::divide(plan, state)?, state)?;
    }
    Ok(timers::separate(plan, state)?)
}

/// Returns false for a view from before cluster version 11, whose operators must stay as they are.
fn is_new_view(options: &ViewOptions) -> bool {
    options.divides_windows
}

/// Returns the empty graph of a view.
fn builder_for<'a>(
    state: &'a SessionState,
    views: &ViewsRead,
    options: &ViewOptions,
) -> Builder<'a> {
    let has_shards = options.has_filtered_shards();
    let mut builder = Builder { has_shards, ..Builder::new(state) };
    builder.is_new_view = is_new_view(options);
    builder.horizons.views.clone_from(&views.with_horizon);
    builder.mirrored.clone_from(&views.mirrored);
    builder.bounds.delays = horizon::delays_of(options);
    builder
}

fn lowered(
    state: &SessionState,
    optimized: &LogicalPlan,
    parts: Option<&Parts>,
    names: &[String],
    views: &ViewsRead,
    options: &ViewOptions,
) -> Result<DataflowPlan, SqlError> {
    let inlined = &views.generations;
    let mut builder = builder_for(state, views, options);
    let heritage = parts.map(|parts| builder.lower_parts(parts)).transpose()?;
    let result = builder.lower(optimized)?;
    if builder.streams.is_empty() {
        return Err(SqlError::unsupported(
            "this query reads no events, so there is nothing to maintain",
        ));
    }
    let column_named = |name: &str| names.iter().position(|known| known == name);
    let indexes = indexes_of(&options.indexes, &result.schema, column_named)?;
    builder.description += &format!("views {}", list(inlined.iter().map(|view| view.0)));
    let text_fingerprint =
        text_fingerprint::of_view(&builder.streams, inlined, optimized, &builder.nodes);
    let mut plan = builder.finish(result, indexes, options, text_fingerprint)?;
    if let Some((parts, heritage)) = parts.zip(heritage) {
        parts.complete(&mut plan, heritage);
    }
    Ok(plan)
}

/// Returns the indexes whose columns `find` knows. A replaced view may have lost some.
fn indexes_of(
    definitions: &[IndexDefinition],
    schema: &SchemaRef,
    find: impl Fn(&str) -> Option<usize>,
) -> Result<Vec<Index>, SqlError> {
    let orders = definitions.iter().filter_map(|index| {
        let keys = index.columns.iter().map(|it| {
            let options = SortOptions { descending: it.descending, nulls_first: it.nulls_first };
            Some((find(&it.name)?, options))
        });
        keys.collect::<Option<Vec<SortKey>>>()
    });
    let indexes = orders.map(|order| Index::new(schema, &order).map_err(unstorable));
    let mut indexes = indexes.collect::<Result<Vec<_>, _>>()?;
    indexes.sort_by_key(|index| index.id);
    indexes.dedup_by_key(|index| index.id);
    Ok(indexes)
}

impl Builder<'_> {
    /// Returns the plan with this result.
    fn finish(
        mut self,
        result: Edge,
        indexes: Vec<Index>,
        options: &ViewOptions,
        text_fingerprint: u64,
    ) -> Result<DataflowPlan, SqlError> {
        let mut output = Output::new(&result.schema, &result.order).map_err(unstorable)?;
        output.may_log = result.is_append_only
            && result.order.is_empty()
            && options.retention.is_none()
            && options.sharding.is_none();
        let (expiry, bounds) = self.expiry(&result, options)?;
        let Builder { nodes, notes, streams, scans, description, layers, .. } = self;
        let graph = Graph { nodes, output, indexes, expiry, stages: None };
        let ids = list(scans.iter().map(|scan| streams[scan.stream].id.0));
        let fingerprint = hash(&format!("{}|{ids}|{description}", graph.description()));
        let is_table = streams.iter().any(|stream| {
            stream.definition.schema.is_table()
                && text_fingerprint::of_table(stream) == text_fingerprint
        });
        Ok(DataflowPlan {
            graph,
            streams,
            scans,
            notes,
            bounds,
            order: result.order,
            fingerprint,
            result_fingerprint: fingerprint,
            text_fingerprint,
            narrower: BTreeMap::new(),
            is_table,
            slices: None,
            shard: 0,
            others: None,
            undivided: None,
            heritage: None,
            layers,
        })
    }
}
