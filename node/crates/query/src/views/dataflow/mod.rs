//! Plans a view's query as a dataflow.
//!
//! `prepare` reduces the query to an optimized plan over streams, and `lower` translates each of
//! its nodes, with the help of `tables`, `joins`, `aggregates` and `windows`.

mod aggregates;
mod builder;
mod canonical;
mod joins;
mod lower;
mod prepare;
pub(crate) mod reference;
mod shards;
pub(crate) mod tables;
mod text_fingerprint;
mod windows;

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::index::IndexDefinition;
use alluvium_core::stream::Stream;
use alluvium_core::view::{Sharding, ViewOptions};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Graph, Index, Output, Progress, SortKey, StorageError, Stored};
use alluvium_views::fingerprint::{hash, list};
use arrow::compute::SortOptions;
use arrow::datatypes::SchemaRef;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;

use self::builder::{Builder, Edge, unstorable};

pub(crate) use self::builder::column_of;
pub(crate) use self::lower::options_of;
pub(crate) use self::windows::function_of;

/// A graph and its connection to SQL.
#[derive(Debug)]
pub(crate) struct DataflowPlan {
    pub(crate) graph: Graph,
    /// The streams that it reads, each once.
    pub(crate) streams: Vec<Arc<Stream>>,
    /// The input of each source operator.
    pub(crate) scans: Vec<Scan>,
    /// The description of each node.
    pub(crate) notes: Vec<Note>,
    /// The part of the query's `ORDER BY` that consists of result columns.
    pub(crate) order: Vec<SortKey>,
    /// Equal for two plans only if they can use each other's state.
    pub(crate) fingerprint: u64,
    /// The fingerprint that releases up to cluster version 10 give the plan.
    pub(crate) text_fingerprint: u64,
    /// The shard that the graph computes. A view without shards has only shard 0.
    pub(crate) shard: u32,
    /// The plans of the other shards, if this is shard 0 of a view with shards.
    others: Option<Vec<Arc<DataflowPlan>>>,
}

/// Some columns of a stream.
#[derive(Debug)]
pub(crate) struct Scan {
    /// The index in [`DataflowPlan::streams`].
    pub(crate) stream: usize,
    /// Indexes in the stream's scan schema.
    pub(crate) columns: Vec<usize>,
}

/// What `EXPLAIN VIEW` says about a node.
#[derive(Clone, Debug)]
pub(crate) struct Note {
    pub(crate) operator: String,
    pub(crate) why: &'static str,
    /// True if the cost of one change grows with the state.
    pub(crate) is_costly: bool,
}

impl DataflowPlan {
    /// Returns true if the state with this progress is that of the plan, with just its indexes.
    pub(crate) fn has_written(&self, progress: &Progress) -> bool {
        let indexes = self.graph.indexes.iter().map(|index| (&index.id, &true));
        progress.fingerprint == self.fingerprint && indexes.eq(&progress.indexes)
    }

    /// Returns true if an older release has kept the state when a table got a wider key. Blocks.
    pub(crate) fn has_narrower_keys(&self, stored: &dyn Stored) -> Result<bool, StorageError> {
        for (source, scan) in self.scans.iter().enumerate() {
            let table = &self.streams[scan.stream];
            let schema = &table.definition.schema;
            // The fingerprint of a table's own rows has always included the types of its key.
            if schema.is_table()
                && schema.version() != 0
                && text_fingerprint::of_table(table) != self.text_fingerprint
                && self.graph.has_narrower_keys(source, stored)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the number of shards, if this is the plan of a whole view that has shards.
    pub(crate) fn shards(&self) -> Option<u32> {
        self.others.as_ref().map(|others| 1 + others.len() as u32)
    }

    /// Returns the plan of one shard of the view.
    pub(crate) fn of_shard(self: &Arc<Self>, shard: u32) -> Result<Arc<DataflowPlan>, SqlError> {
        let all = [self].into_iter().chain(self.others.iter().flatten());
        let found = all.into_iter().find(|plan| plan.shard == shard).cloned();
        found.ok_or_else(|| SqlError::internal("the view has no such shard"))
    }

    /// Returns true if both plans have the same state.
    pub(crate) fn is_like(&self, other: &DataflowPlan) -> bool {
        let ids = |plan: &DataflowPlan| Vec::from_iter(plan.graph.indexes.iter().map(|it| it.id));
        self.fingerprint == other.fingerprint && ids(self) == ids(other)
    }

    /// Returns each order in which the result is stored: its own, and then those of its indexes.
    pub(crate) fn orders(&self) -> impl Iterator<Item = &Output> {
        [&self.graph.output].into_iter().chain(self.graph.indexes.iter().map(|it| &it.rows))
    }

    /// Returns the order with this number in [`DataflowPlan::orders`].
    pub(crate) fn order(&self, number: usize) -> &Output {
        self.index(number).map_or(&self.graph.output, |index| &index.rows)
    }

    /// Returns the index whose order has this number, unless that is the result's own.
    pub(crate) fn index(&self, number: usize) -> Option<&Index> {
        self.graph.indexes.get(number.checked_sub(1)?)
    }

    /// Returns the warning for a view whose cost per change grows with its state.
    pub(crate) fn cost_notice(&self, view: &str) -> Option<String> {
        let Note { operator, why, .. } = self.notes.iter().find(|note| note.is_costly)?;
        Some(format!("view \"{view}\" gets slower to maintain as it grows, at {operator}: {why}"))
    }
}

/// Plans a query that reads nothing but streams. `inlined` has the views that were put into it.
pub(crate) fn plan(
    state: &SessionState,
    query: LogicalPlan,
    inlined: &[ViewId],
    options: &ViewOptions,
) -> Result<DataflowPlan, SqlError> {
    let names = Vec::from_iter(query.schema().fields().iter().map(|field| field.name().clone()));
    let optimized = prepare::prepare(state, query)?;
    let lower = |query: &LogicalPlan| lowered(state, query, &names, inlined, &options.indexes);
    let Some(Sharding { shards, .. }) = options.sharding else { return lower(&optimized) };
    let of = |shard| {
        let plan = lower(&shards::shard_of(&optimized, shard, shards)?)?;
        Ok::<_, SqlError>(DataflowPlan { shard, ..plan })
    };
    let others = (1..shards).map(|shard| of(shard).map(Arc::new)).collect::<Result<_, _>>()?;
    Ok(DataflowPlan { others: Some(others), ..of(0)? })
}

fn lowered(
    state: &SessionState,
    optimized: &LogicalPlan,
    names: &[String],
    inlined: &[ViewId],
    indexes: &[IndexDefinition],
) -> Result<DataflowPlan, SqlError> {
    let mut builder = Builder::new(state);
    let result = builder.lower(optimized)?;
    if builder.streams.is_empty() {
        return Err(SqlError::unsupported(
            "this query reads no events, so there is nothing to maintain",
        ));
    }
    let indexes =
        indexes_of(indexes, &result.schema, |name| names.iter().position(|it| it == name))?;
    builder.description += &format!("views {}", list(inlined.iter().map(|view| view.0)));
    let text_fingerprint = text_fingerprint::of_view(&builder.streams, inlined, optimized);
    builder.finish(result, indexes, text_fingerprint)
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
        self,
        result: Edge,
        indexes: Vec<Index>,
        text_fingerprint: u64,
    ) -> Result<DataflowPlan, SqlError> {
        let output = Output::new(&result.schema, &result.order).map_err(unstorable)?;
        let Builder { nodes, notes, streams, scans, description, .. } = self;
        let graph = Graph { nodes, output, indexes };
        let ids = list(scans.iter().map(|scan| streams[scan.stream].id.0));
        let fingerprint = hash(&format!("{}|{ids}|{description}", graph.description()));
        Ok(DataflowPlan {
            graph,
            streams,
            scans,
            notes,
            order: result.order,
            fingerprint,
            text_fingerprint,
            shard: 0,
            others: None,
        })
    }
}
