//! A mark on the scan of a stream, by which the first physical rule knows what it reads, and where.

use std::fmt;
use std::sync::Arc;

use alluvium_core::stream::Stream;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
    ReplaceChildrenOptions,
};

use super::join::Part;
use crate::engine::{Pinned, Statements};
use crate::host::{Elsewhere, PartitionPin};

type Plan = Arc<dyn ExecutionPlan>;

/// How a pinned stream is spread over nodes.
#[derive(Debug)]
pub(crate) struct Spread {
    pub(super) stream: Arc<Stream>,
    /// Every partition.
    pub(super) parts: Vec<Placed>,
    /// This node, for who asks.
    pub(crate) here: Statements,
}

/// Events, and the nodes that read them unless it is this one.
#[derive(Clone, Debug)]
pub(super) struct Placed {
    pub(super) part: Part,
    pub(super) elsewhere: Option<Arc<dyn Elsewhere>>,
}

impl Statements {
    /// Of a stream of a statement. `None` where the statement reads nothing elsewhere, and where
    /// events of the stream were brought here from a node that takes no errands of this one.
    pub(crate) fn spread(
        &self,
        pinned: &Pinned,
        stream: &Arc<Stream>,
        pins: &[PartitionPin],
    ) -> Option<Arc<Spread>> {
        pinned.pins.iter().flat_map(|(_, pins)| pins).find(|pin| pin.elsewhere.is_some())?;
        let parts = pins.iter().map(|pin| {
            let part = Part { partition: pin.partition, first: pin.start, end: pin.end };
            let is_reached = pin.elsewhere.is_some() || self.host.holds(stream, pin.partition);
            is_reached.then(|| Placed { part, elsewhere: pin.elsewhere.clone() })
        });
        let parts = parts.collect::<Option<_>>()?;
        Some(Arc::new(Spread { stream: Arc::clone(stream), parts, here: self.clone() }))
    }
}

/// See the module. Its rows are those of `scan`.
#[derive(Debug)]
pub(crate) struct SpreadScanExec {
    pub(crate) spread: Arc<Spread>,
    pub(crate) scan: Plan,
}

impl DisplayAs for SpreadScanExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SpreadScanExec: stream={}", self.spread.stream.definition.name)
    }
}

impl ExecutionPlan for SpreadScanExec {
    fn name(&self) -> &'static str {
        "SpreadScanExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.scan.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        vec![&self.scan]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        mut children: Vec<Plan>,
        _: ReplaceChildrenOptions,
    ) -> Result<Plan> {
        Ok(Arc::new(Self { spread: Arc::clone(&self.spread), scan: children.swap_remove(0) }))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn execute(&self, place: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.scan.execute(place, task)
    }
}
