//! Plans a view's query as a dataflow.
//!
//! `prepare` reduces the query to an optimized plan over streams, and `lower` translates each of
//! its nodes, with the help of `joins`, `aggregates` and `windows`.

mod aggregates;
mod builder;
mod canonical;
mod joins;
mod lower;
mod prepare;
mod windows;

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::Stream;
use alluvium_views::dataflow::{Graph, Output, SortKey};
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;

use self::builder::{Builder, unstorable};
use crate::error::SqlError;
use crate::views::maintained_part::fnv;

/// The version of the stored state. Increment it whenever an operator stores or computes something
/// else, so that existing copies are built again.
const STATE_VERSION: u32 = 1;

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
) -> Result<DataflowPlan, SqlError> {
    let optimized = prepare::prepare(state, query)?;
    let mut builder = Builder::new(state);
    let result = builder.lower(&optimized)?;
    let output = Output::new(&result.schema, &result.order).map_err(unstorable)?;
    let Builder { nodes, notes, streams, scans, .. } = builder;

    if streams.is_empty() {
        return Err(SqlError::unsupported(
            "this query reads no events, so there is nothing to maintain",
        ));
    }
    let ids: Vec<_> = streams.iter().map(|stream| stream.id).collect();
    // The encoding of rows belongs to Arrow, which may change it in any release.
    let versions = (STATE_VERSION, arrow::ARROW_VERSION, datafusion::DATAFUSION_VERSION);
    let text = optimized.display_indent_schema();
    let fingerprint = fnv(&format!("{versions:?}|{ids:?}|{inlined:?}|{text}"));
    let graph = Graph { nodes, output };
    Ok(DataflowPlan { graph, streams, scans, notes, order: result.order, fingerprint })
}
