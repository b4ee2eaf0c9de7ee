//! The plan of a dataflow: its operators, their inputs and the fingerprints of its state.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::{PartitionNumber, StreamId};
use alluvium_core::meta::holds::Positions;
use alluvium_core::slice::Slice;
use alluvium_core::stream::Stream;
use alluvium_core::view::View;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{
    Graph, Index, Kept, Operator, Output, Progress, SortKey, StorageError, Stored,
};

use crate::bound::StateBound;

/// A graph and its connection to SQL.
#[derive(Debug)]
pub struct DataflowPlan {
    /// The operators.
    pub graph: Graph,
    /// The streams that it reads, itself or through its inputs, each once.
    pub streams: Vec<Arc<Stream>>,
    /// The input of each source operator.
    pub scans: Vec<Scan>,
    /// The description of each node.
    pub notes: Vec<Note>,
    /// What bounds the state of each node that has some, followed by what bounds the result.
    pub bounds: Vec<Option<StateBound>>,
    /// The part of the query's `ORDER BY` that consists of result columns.
    pub order: Vec<SortKey>,
    /// Equal for two plans only if they can use each other's state.
    pub fingerprint: u64,
    /// Equal for two plans if one can read the result of the other through a lease. Unlike
    /// `fingerprint`, it does not depend on the columns with which a table's copy was built.
    pub result_fingerprint: u64,
    /// The fingerprint that releases up to cluster version 10 give the plan.
    pub text_fingerprint: u64,
    /// The text fingerprints of the states that lack only the last columns of this table, each with
    /// its number of columns. The plan can go on with those.
    pub narrower: BTreeMap<u64, usize>,
    /// True if the result is a table's own rows.
    pub is_table: bool,
    /// The plans of the slices, if the result is a whole table.
    pub slices: Option<Box<dyn SlicePlans>>,
    /// The shard that the graph computes. A view without shards has only shard 0.
    pub shard: u32,
    /// The plans of the other shards, if this is shard 0 of a view with shards.
    pub others: Option<Vec<Arc<DataflowPlan>>>,
    /// The same operators without exchanges and indexes, if the graph has stages.
    pub undivided: Option<Arc<DataflowPlan>>,
    /// What it has from the plan of the generation before it, if it has inherited state.
    pub heritage: Option<Heritage>,
    /// The views whose state it builds on.
    pub layers: Layers,
}

/// The plans of the slices of one table.
pub trait SlicePlans: std::fmt::Debug + Send + Sync {
    /// Returns the plan of a slice, unless the table has never had that.
    fn get(&self, slice: Slice) -> Result<Arc<DataflowPlan>, SqlError>;
}

/// The views whose state a plan builds on.
#[derive(Debug, Default)]
pub struct Layers {
    /// The nodes that read the changes of a view.
    pub inputs: Vec<Input>,
    /// Those views and all below them that have no shards, each once, in the order of their locks.
    pub below: Vec<Upstream>,
    /// The others, in the order of their ids. They are read wherever their shards are.
    pub sharded: Vec<Upstream>,
    /// The length of the longest chain of those.
    pub depth: usize,
    /// The node that continues the view's own fold, and the stream of that.
    pub fold: Option<(u16, StreamId)>,
}

/// A node that reads the changes of a view.
#[derive(Debug)]
pub struct Input {
    /// The index of the node.
    pub node: u16,
    /// The view.
    pub source: Upstream,
    /// The columns of that view which the node reads.
    pub columns: Vec<usize>,
    /// The rows of the node.
    pub rows: Output,
    /// True if the next node is a [mirror](Operator::Mirror) of those.
    pub is_mirrored: bool,
}

/// A view whose rows a dataflow stores, with the plan of that.
#[derive(Clone, Debug)]
pub struct Upstream {
    /// The generation, or its [companion](View::companion).
    pub view: Arc<View>,
    /// Its plan.
    pub plan: Arc<DataflowPlan>,
}

impl Layers {
    /// Returns all views below the plan.
    pub fn all(&self) -> impl Iterator<Item = &Upstream> {
        self.below.iter().chain(&self.sharded)
    }
}

impl Note {
    /// Describes an operator whose cost for one change is bounded.
    pub fn new(operator: impl ToString, why: &'static str) -> Note {
        Note { operator: operator.to_string(), why, is_costly: false }
    }

    /// Describes an operator whose cost for one change grows with its state.
    pub fn costly(operator: impl ToString, why: &'static str) -> Note {
        Note { is_costly: true, ..Note::new(operator, why) }
    }
}

/// What a plan has from that of the generation before it.
#[derive(Clone, Debug)]
pub struct Heritage {
    /// The operators that keep their state.
    pub kept: Kept,
    /// The number of leading scans that belong to those.
    pub scans: usize,
    /// The first events that the other scans read.
    pub starts: Positions,
    /// The calls of the query's aggregates as a user would write them, as the lineage numbers them.
    pub measures: Vec<String>,
}

impl DataflowPlan {
    /// Returns true if the plan builds on the state of other views, and so advances with them.
    pub fn is_layered(&self) -> bool {
        !self.layers.inputs.is_empty() || self.layers.fold.is_some()
    }

    /// Returns true if the plan, or one below it, continues a fold of long hopping windows.
    pub fn has_long_hops(&self) -> bool {
        let plans = self.layers.all().map(|below| below.plan.as_ref()).chain([self]);
        let mut nodes = plans.flat_map(|plan| &plan.graph.nodes);
        nodes.any(|node| matches!(&node.operator, Operator::Fold(fold) if fold.has_long_hops()))
    }

    /// Returns true if the state follows from that of other views, and so has no history of its
    /// own.
    pub fn is_derived(&self) -> bool {
        self.is_layered() && self.layers.inputs.iter().all(|input| !input.is_mirrored)
    }

    /// Returns the entries for the streams whose events the plan reads itself.
    pub fn scanned<T: Clone>(&self, by_stream: &BTreeMap<StreamId, T>) -> BTreeMap<StreamId, T> {
        let own = by_stream.iter().filter(|(stream, _)| self.scans_events_of(**stream));
        own.map(|(stream, value)| (*stream, value.clone())).collect()
    }

    /// Returns true if the result depends on `now()`, or on a view that follows the clock.
    pub fn reads_time(&self) -> bool {
        let mut below = self.layers.all().map(|below| &below.plan.graph);
        self.graph.reads_time() || below.any(|graph| graph.reads_time() || graph.has_idle_after())
    }

    /// Returns true if the plan reads the events of a stream itself.
    pub fn scans_events_of(&self, stream: StreamId) -> bool {
        self.scans.iter().any(|scan| self.streams[scan.stream].id == stream)
    }

    /// Returns the warning for a view with an operator whose state can grow for ever.
    pub fn growth_notice(&self, view: &str) -> Option<String> {
        let first = |wanted: StateBound| {
            let mut operators = self.notes.iter().zip(&self.bounds);
            operators.find(|(_, bound)| **bound == Some(wanted)).map(|(note, _)| &note.operator)
        };
        if first(StateBound::Nothing).is_none()
            && let Some(operator) = first(StateBound::Keys)
        {
            return Some(format!(
                "view \"{view}\" keeps a few rows for each key that it has seen, at {operator}: if \
                 the keys are ever new, partition by a window of the event time too, or \
                 deduplicate by comparing the event time with its lag"
            ));
        }
        let (operator, remedy) = match first(StateBound::Nothing) {
            Some(operator) => (
                operator,
                "it keeps entries for all keys or rows that it has seen. To free them, group, \
                 partition or join by event time too, and set final_after",
            ),
            None => (first(StateBound::NeedsHorizon)?, "set final_after to free it"),
        };
        Some(format!("nothing bounds the state of view \"{view}\", at {operator}: {remedy}"))
    }

    /// Returns the warning for a view without `idle_after` whose watermark one of several
    /// partitions can stop.
    pub fn silence_notice(&self, view: &str) -> Option<String> {
        let partitions = self.graph.nodes.iter().map(|node| match &node.operator {
            // Of the gates of one stream, only one counts its expired events.
            Operator::Gate(gate) if gate.view_created_at.is_none() => {
                (gate.partitions, gate.counts)
            }
            _ => (0, false),
        });
        let stream_count = partitions.clone().filter(|(_, counts)| *counts).count();
        (1 < stream_count || 1 < partitions.max()?.0).then(|| {
            format!(
                "one silent or empty partition stops the watermark of view \"{view}\", and \
                 held_by in system.views names it: for live events, set idle_after"
            )
        })
    }

    /// Returns the stream and the partition that hold back the watermark, if the view has one.
    pub fn slowest_partition(&self, progress: &Progress) -> Option<(String, PartitionNumber)> {
        let (source, partition) = progress.marks.slowest_partition(&self.graph)?;
        let stream = &self.streams[self.scans[source].stream];
        Some((stream.definition.name.clone(), PartitionNumber(partition)))
    }

    /// Returns true if the state with this progress is that of the plan, with just its indexes.
    /// Those need not be complete.
    pub fn has_written(&self, progress: &Progress) -> bool {
        progress.fingerprint == self.fingerprint && progress.has_indexes(&self.graph.indexes)
    }

    /// Returns true if an older release has kept the state when a table got a wider key. Blocks.
    pub fn has_narrower_keys(&self, stored: &dyn Stored) -> Result<bool, StorageError> {
        for (source, scan) in self.scans.iter().enumerate() {
            let table = &self.streams[scan.stream];
            let schema = &table.definition.schema;
            // The fingerprint of a table's own rows has always included the types of its key.
            if schema.is_table()
                && schema.version() != 0
                && !self.is_table
                && self.graph.has_narrower_keys(source, stored)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the number of shards, if this is the plan of a whole view that has shards.
    pub fn shards(&self) -> Option<u32> {
        self.others.as_ref().map(|others| 1 + others.len() as u32)
    }

    /// Returns true if the shards of the view exchange rows.
    pub fn has_stages(&self) -> bool {
        self.graph.stages.is_some()
    }

    /// Returns the plan whose state is that of all shards together.
    pub fn whole(self: &Arc<Self>) -> &Arc<DataflowPlan> {
        self.undivided.as_ref().unwrap_or(self)
    }

    /// Returns the plan of one shard of the view.
    pub fn of_shard(self: &Arc<Self>, shard: u32) -> Result<Arc<DataflowPlan>, SqlError> {
        if let Some(slices) = self.slices.as_ref().filter(|_| shard != 0) {
            return slices.get(Slice::of_shard(shard));
        }
        let all = [self].into_iter().chain(self.others.iter().flatten());
        let found = all.into_iter().find(|plan| plan.shard == shard).cloned();
        found.ok_or_else(|| SqlError::internal("the view has no such shard"))
    }

    /// Returns true if both plans have the same state.
    pub fn is_like(&self, other: &DataflowPlan) -> bool {
        let ids = |plan: &DataflowPlan| Vec::from_iter(plan.graph.indexes.iter().map(|it| it.id));
        self.fingerprint == other.fingerprint && ids(self) == ids(other)
    }

    /// Returns each order in which the result is stored: its own, and then those of its indexes.
    pub fn orders(&self) -> impl Iterator<Item = &Output> {
        [&self.graph.output].into_iter().chain(self.graph.indexes.iter().map(|it| &it.rows))
    }

    /// Returns the order with this number in [`DataflowPlan::orders`].
    pub fn order(&self, number: usize) -> &Output {
        self.index(number).map_or(&self.graph.output, |index| &index.rows)
    }

    /// Returns the index whose order has this number, unless that is the result's own.
    pub fn index(&self, number: usize) -> Option<&Index> {
        self.graph.indexes.get(number.checked_sub(1)?)
    }

    /// Returns the warning for a view whose cost per change grows with its state.
    pub fn cost_notice(&self, view: &str) -> Option<String> {
        let Note { operator, why, .. } = self.notes.iter().find(|note| note.is_costly)?;
        Some(format!("view \"{view}\" gets slower to maintain as it grows, at {operator}: {why}"))
    }
}

/// Some columns of a stream.
#[derive(Debug)]
pub struct Scan {
    /// The index in [`DataflowPlan::streams`].
    pub stream: usize,
    /// Indexes in the stream's scan schema.
    pub columns: Vec<usize>,
}

/// What `EXPLAIN VIEW` says about a node.
#[derive(Clone, Debug)]
pub struct Note {
    /// The name of the operator.
    pub operator: String,
    /// How the operator is maintained.
    pub why: &'static str,
    /// True if the cost of one change grows with the state.
    pub is_costly: bool,
}
