//! The stored form of a dataflow's plan (ADR 0019).
//!
//! It is the optimized logical plan, from which only our own lowering leads to the graph. It names
//! streams and columns by their ids, so it outlasts their renaming. `nodes`, `expressions`,
//! `functions` and `values` each write and read one layer, with the help of `codec`.
//!
//! Layout, in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! version u8 | inlined views: list of u64
//! | columns that were taken to have no nulls: list of (stream u64 | column id text) | node
//! | views with a horizon that it reads: list of (name text | view id u64 | node)
//! | in version 2, which only a view that has inherited state has: parts, as in `heir`
//! ```
//!
//! Each node, expression and type begins with the name of its kind, as text. A new kind needs only
//! a new name. The bytes of an existing kind must not change without a new version.

mod codec;
mod expressions;
mod functions;
mod heir;
mod nodes;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::sync::Arc;

use alluvium_core::ids::{StreamId, ViewId};
use alluvium_core::stream::Stream;
use alluvium_core::view::{PLAN_BYTES_MAX, View, ViewOptions};
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_formats::columns::query_schema;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use bytes::Bytes;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan};

use self::codec::{Decoder, Encoder, PlanError, Result};
use super::Optimized;
use super::inline::{HorizonView, ViewsRead};
use super::parts::Parts;
use crate::views::placeholder::stream_of;

pub(crate) use self::heir::{HeirPlan, Predecessor};

const VERSION: u8 = 1;
const VERSION_WITH_PARTS: u8 = 2;

/// The plan that the catalog should store for a view, or the reason why it cannot.
pub(crate) type PlanToStore = Result<Bytes, String>;

/// Plans a query that reads nothing but streams and views with a horizon.
pub(crate) struct Planner<'a> {
    pub state: &'a SessionState,
    pub query: &'a LogicalPlan,
    pub views: &'a ViewsRead,
    pub options: &'a ViewOptions,
}

/// The contents of a stored plan.
struct Contents {
    inlined: Vec<ViewId>,
    /// The optimizer may have relied on these, even where it has then dropped the column.
    not_null: Vec<(StreamId, String)>,
    optimized: LogicalPlan,
    /// The plans of the views with a horizon, each with the name by which the scans refer to it.
    below: Vec<(String, ViewId, LogicalPlan)>,
    parts: Option<Parts>,
}

impl Planner<'_> {
    /// Lowers the stored plan of `generation` if that fits its inputs, and otherwise optimizes the
    /// query. Also returns the plan to store, if the generation needs one.
    pub fn plan(
        &self,
        generation: Option<&View>,
    ) -> Result<(DataflowPlan, Option<PlanToStore>), SqlError> {
        let mut needs_plan = generation.is_some();
        if let Some(view) = generation
            && let Some(stored) = &view.plan
        {
            match self.restore(&stored.bytes) {
                Ok(plan) => return Ok((plan, None)),
                Err(PlanError::Outdated) => {}
                // Another release may be able to run this plan, so it stays in the catalog.
                Err(error) => {
                    let view = view.definition.name.as_str();
                    tracing::warn!(view, %error, "cannot run the stored plan; planning the query");
                    needs_plan = false;
                }
            }
        }
        let optimized =
            super::optimize_all(self.state, self.query.clone(), self.views.clone(), self.options)?;
        let plan = self.lower(&optimized)?;
        let to_store = needs_plan.then(|| self.store(optimized, &plan));
        Ok((plan, to_store.map(|stored| stored.map_err(|error| error.to_string()))))
    }

    fn lower(&self, optimized: &Optimized) -> Result<DataflowPlan, SqlError> {
        let fields = self.query.schema().fields();
        let names = Vec::from_iter(fields.iter().map(|field| field.name().clone()));
        super::lower_shards(self.state, optimized, &names, self.options)
    }

    /// Returns the query, and those of the views with a horizon.
    fn queries(&self) -> impl Iterator<Item = &LogicalPlan> {
        once(self.query).chain(self.views.with_horizon.values().map(|below| &below.query))
    }

    /// Returns the stored form of `optimized`, which was lowered to `plan`.
    fn store(&self, optimized: Optimized, plan: &DataflowPlan) -> Result<Bytes> {
        let mut named = BTreeSet::new();
        for query in self.queries() {
            named.extend(named_columns(query)?);
        }
        let mut not_null = Vec::new();
        for stream in streams_of(self.queries())? {
            let schema = query_schema(&stream.definition.schema);
            for (field, id) in schema.fields().iter().zip(column_ids(&stream)) {
                if !field.is_nullable() && named.contains(field.name()) {
                    not_null.push((stream.id, id));
                }
            }
        }
        let Optimized { query, views, parts } = optimized;
        let below = views
            .with_horizon
            .into_iter()
            .map(|(name, below)| (name, below.view.id_in_plans(), below.query));
        let contents = Contents {
            inlined: views.generations,
            not_null,
            optimized: query,
            below: below.collect(),
            parts,
        };
        let bytes = contents.encode(self.state)?;
        if PLAN_BYTES_MAX < bytes.len() {
            return Err(PlanError::Unsupported(format!("a plan of over {PLAN_BYTES_MAX} bytes")));
        }

        // The copies that exist by now must be able to go on with the stored plan.
        if fingerprints(&self.restore(&bytes)?) != fingerprints(plan) {
            return Err(PlanError::Differs);
        }
        Ok(bytes)
    }

    /// Lowers a stored plan, unless the view's inputs have changed under it.
    fn restore(&self, bytes: &[u8]) -> Result<DataflowPlan> {
        Ok(self.lower(&self.decode(bytes)?)?)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Optimized> {
        let streams = streams_of(self.queries())?;
        let contents = Contents::decode(bytes, self.state, &streams)?;
        let may_be_null = |(stream, column): &(StreamId, String)| {
            streams.iter().any(|known| known.id == *stream && is_nullable(known, column))
        };
        if contents.inlined != self.views.generations || contents.not_null.iter().any(may_be_null) {
            return Err(PlanError::Outdated);
        }

        // A view may have been renamed since, so its id finds it.
        let mut with_horizon = BTreeMap::new();
        for (name, id, query) in contents.below {
            let below =
                self.views.with_horizon.values().find(|below| below.view.id_in_plans() == id);
            let view = Arc::clone(&below.ok_or(PlanError::Outdated)?.view);
            with_horizon.insert(name, HorizonView { view, query });
        }
        let mirrored = self.views.mirrored.clone();
        let views = ViewsRead { generations: contents.inlined, with_horizon, mirrored };
        Ok(Optimized { query: contents.optimized, views, parts: contents.parts })
    }
}

impl Contents {
    fn encode(&self, state: &SessionState) -> Result<Bytes> {
        let mut encoder = Encoder::new(state);
        encoder.writer.u8(if self.parts.is_some() { VERSION_WITH_PARTS } else { VERSION });
        encoder.writer.count(self.inlined.len());
        for view in &self.inlined {
            encoder.writer.u64(view.0);
        }
        encoder.writer.count(self.not_null.len());
        for (stream, column) in &self.not_null {
            encoder.writer.u64(stream.0);
            encoder.writer.text(column);
        }
        encoder.node(&self.optimized)?;
        encoder.list(&self.below, |encoder, (name, view, query)| {
            encoder.text(name)?;
            encoder.writer.u64(view.0);
            encoder.node(query)
        })?;
        if let Some(parts) = &self.parts {
            encoder.parts(parts)?;
        }
        Ok(encoder.writer.finish())
    }

    fn decode(bytes: &[u8], state: &SessionState, streams: &[Arc<Stream>]) -> Result<Contents> {
        let mut decoder = Decoder::new(bytes, state, streams);
        let version = decoder.reader.version_up_to(VERSION_WITH_PARTS)?;
        let inlined = decoder.list(|decoder| Ok(ViewId(decoder.reader.u64()?)))?;
        let not_null =
            decoder.list(|decoder| Ok((StreamId(decoder.reader.u64()?), decoder.text()?)))?;
        let optimized = decoder.node()?;
        let below = decoder.list(|decoder| {
            Ok((decoder.text()?, ViewId(decoder.reader.u64()?), decoder.node()?))
        })?;
        let parts = (version == VERSION_WITH_PARTS).then(|| decoder.parts()).transpose()?;
        decoder.reader.end()?;
        Ok(Contents { inlined, not_null, optimized, below, parts })
    }
}

/// Decodes a stored plan over some of `streams`, and encodes it again.
///
/// # Errors
/// Fails if the bytes are no plan over those streams.
pub fn reencode_plan(
    bytes: &[u8],
    state: &SessionState,
    streams: &[Arc<Stream>],
) -> Result<Bytes, String> {
    let contents = Contents::decode(bytes, state, streams);
    contents.and_then(|contents| contents.encode(state)).map_err(|error| error.to_string())
}

/// Returns an optimized plan as it would be read back from its stored form, if it has one.
pub(super) fn as_stored(state: &SessionState, plan: &LogicalPlan) -> Option<LogicalPlan> {
    let mut encoder = Encoder::new(state);
    encoder.node(plan).ok()?;
    let bytes = encoder.writer.finish();
    let streams = streams_of(once(plan)).ok()?;
    let mut decoder = Decoder::new(&bytes, state, &streams);
    decoder.node().ok()
}

/// Returns both fingerprints of each shard.
fn fingerprints(plan: &DataflowPlan) -> Vec<(u64, u64)> {
    let mut all = vec![(plan.fingerprint, plan.text_fingerprint)];
    for shard in plan.others.iter().flatten() {
        all.push((shard.fingerprint, shard.text_fingerprint));
    }
    all
}

/// Returns the streams and tables that some queries read, each once.
fn streams_of<'a>(queries: impl Iterator<Item = &'a LogicalPlan>) -> Result<Vec<Arc<Stream>>> {
    let mut streams: Vec<Arc<Stream>> = Vec::new();
    for query in queries {
        query.visit_all(|node| {
            if let LogicalPlan::TableScan(scan) = node
                && let Some(stream) = stream_of(scan)
                && streams.iter().all(|known| known.id != stream.id)
            {
                streams.push(stream);
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    Ok(streams)
}

/// Returns the names of all columns that a query refers to, in whichever table.
pub(crate) fn named_columns(query: &LogicalPlan) -> Result<BTreeSet<String>, SqlError> {
    let mut names = BTreeSet::new();
    let mut note = |expr: &Expr| {
        if let Expr::Column(column) | Expr::OuterReferenceColumn(_, column) = expr {
            names.insert(column.name.clone());
        }
        Ok(TreeNodeRecursion::Continue)
    };
    query.visit_all(|node| node.visit_expressions(|expr| expr.apply(&mut note)))?;
    Ok(names)
}

/// Returns the id of each column in a stream's query schema. That of a hidden column is its name.
fn column_ids(stream: &Stream) -> Vec<String> {
    let schema = &stream.definition.schema;
    let own = &schema.stored_columns()[..schema.own_columns().len()];
    let mut ids = Vec::from_iter(own.iter().map(|column| column.name.clone()));
    let all = query_schema(schema);
    ids.extend(all.fields()[own.len()..].iter().map(|field| field.name().clone()));
    ids
}

/// Returns true if a stream has a column with this id that may be null.
fn is_nullable(stream: &Stream, id: &str) -> bool {
    let column = column_ids(stream).iter().position(|known| known == id);
    column.is_some_and(|column| query_schema(&stream.definition.schema).field(column).is_nullable())
}
