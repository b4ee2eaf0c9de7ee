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
mod aggregates;
mod as_of;
mod as_of_ahead;
mod bands;
mod bounds;
mod builder;
mod canonical;
pub(crate) mod clock;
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

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::index::IndexDefinition;
use alluvium_core::view::{Sharding, ViewOptions};
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Graph, Index, Output, SortKey};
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
    let of = |shard| {
        let own = shards::Shard::new(shard, shards, parts.as_ref());
        let parts = parts.as_ref().map(|parts| own.of_parts(parts)).transpose()?;
        let plan =
            lowered(state, &own.of_query(optimized)?, parts.as_ref(), names, views, options)?;
        Ok::<_, SqlError>(DataflowPlan { shard, ..plan })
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
    Ok(timers::separate(prepare::prepare(state, query)?)?)
}

/// Returns the empty graph of a view.
fn builder_for<'a>(
    state: &'a SessionState,
    views: &ViewsRead,
    options: &ViewOptions,
) -> Builder<'a> {
    // No earlier release has views with a horizon, so their shards may use every operator.
    let has_horizon = options.horizon_delay().is_some() || !views.with_horizon.is_empty();
    let has_shards = options.sharding.is_some() && !has_horizon;
    let mut builder = Builder { has_shards, ..Builder::new(state) };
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
        let graph = Graph { nodes, output, indexes, expiry };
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
            shard: 0,
            others: None,
            heritage: None,
            layers,
        })
    }
}
