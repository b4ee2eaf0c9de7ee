//! The operators of a dataflow and their connections.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;

use super::expiry::Expiry;
use super::fold::Fold;
use super::group::Group;
use super::index::Index;
use super::join::{Join, UnpairedRows};
use super::output::Output;
use super::stages::Stages;
use super::step::spaces_of;
use super::temporal::TemporalJoin;
use super::timer::Timer;
use super::unnest::Unnest;
use super::upsert::Upsert;
use super::watermark::Gate;
use super::window::Window;
use crate::fold::Evaluate;

/// The index of a node in [`Graph::nodes`].
pub type NodeId = usize;

/// A dataflow. Each node comes after its inputs, and the last one computes the result.
#[derive(Debug)]
pub struct Graph {
    /// The operators.
    pub nodes: Vec<Node>,
    /// The stored form of the result.
    pub output: Output,
    /// The indexes of the result, in the order of their ids.
    pub indexes: Vec<Index>,
    /// What the horizon does, if there is one.
    pub expiry: Expiry,
    /// The exchanges, if this is the graph of a shard.
    pub stages: Option<Stages>,
}

/// An operator and its inputs.
#[derive(Debug)]
pub struct Node {
    /// The computation.
    pub operator: Operator,
    /// The nodes whose changes it receives.
    pub inputs: Vec<NodeId>,
    /// The columns of its changes. All are nullable.
    pub schema: SchemaRef,
}

/// An incremental computation.
#[derive(Debug)]
pub enum Operator {
    /// The events of the step's input with this index.
    Source(usize),
    /// The changes of another view.
    Input,
    /// Passes on the changes of an [`Operator::Input`], and stores their sum.
    Mirror(Box<Output>),
    /// The groups of a fold whose events are the input.
    Fold(Box<Fold>),
    /// The events that have not expired.
    Gate(Gate),
    /// The current rows of a table whose events are the input.
    Upsert(Box<Upsert>),
    /// Rows that the first step inserts.
    Constant(RecordBatch),
    /// The rows for which a condition is true.
    Filter(Arc<dyn Evaluate>),
    /// One expression for each column.
    Project(Vec<Arc<dyn Evaluate>>),
    /// The rows of all inputs.
    Union,
    /// One row for each item of a list.
    Unnest(Unnest),
    /// A join of two inputs.
    Join(Box<Join>),
    /// A join of events with the rows that a table had at their times.
    TemporalJoin(Box<TemporalJoin>),
    /// Aggregates by group.
    Group(Box<Group>),
    /// Window functions, or the first rows in an order.
    Window(Box<Window>),
    /// A further column that compares a value with the time.
    Timer(Box<Timer>),
}

impl Node {
    /// Returns true if the operator keeps rows or groups between changes.
    #[must_use]
    pub fn has_state(&self) -> bool {
        spaces_of(self) != 0
    }
}

impl Operator {
    /// Returns true if the operator never retracts a row, provided that its inputs do not.
    #[must_use]
    pub fn keeps_append_only(&self) -> bool {
        match self {
            Operator::Source(_)
            | Operator::Gate(_)
            | Operator::Constant(_)
            | Operator::Filter(_)
            | Operator::Project(_)
            | Operator::Union
            | Operator::TemporalJoin(_)
            | Operator::Unnest(_) => true,
            Operator::Join(join) => join.keeps_append_only(),
            Operator::Group(group) => group.keeps_append_only(),
            Operator::Input
            | Operator::Mirror(_)
            | Operator::Fold(_)
            | Operator::Upsert(_)
            | Operator::Window(_)
            | Operator::Timer(_) => false,
        }
    }

    /// Returns true for [`Operator::TemporalJoin`].
    #[must_use]
    pub fn is_temporal_join(&self) -> bool {
        matches!(self, Operator::TemporalJoin(_))
    }

    /// Returns true if the output changes as time passes.
    #[must_use]
    pub fn reads_time(&self) -> bool {
        matches!(self, Operator::Timer(_))
    }
}

impl Graph {
    /// Returns true if the result changes as time passes.
    #[must_use]
    pub fn reads_time(&self) -> bool {
        self.nodes.iter().any(|node| node.operator.reads_time())
    }

    /// Returns true for the space of a join's input whose rows have no degree, and which only an
    /// erasure removes.
    pub(super) fn only_gains_rows(&self, node: &Node, part: usize) -> bool {
        let Operator::Join(join) = &node.operator else { return false };
        let mut grows = Vec::with_capacity(self.nodes.len());
        for Node { operator, inputs, .. } in &self.nodes {
            grows.push(operator.keeps_append_only() && inputs.iter().all(|input| grows[*input]));
        }
        grows[node.inputs[part]]
            && join.inputs[part].unpaired == UnpairedRows::Never
            && !self.has_horizon()
    }
}
