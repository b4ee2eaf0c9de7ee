//! The operator that builds a runtime filter or applies it.

use std::fmt;
use std::sync::Arc;
use std::task::{Poll, ready};

use alluvium_views::kernels::key_set::KeySet;
use arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::execution_plan::{ChildrenPropertiesMode, ReplaceChildrenOptions};
use datafusion::physical_plan::metrics::{
    Count, ExecutionPlanMetricsSet, MetricBuilder, MetricsSet,
};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{FutureExt, Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::SetOnce;

use super::Plan;

/// Maximum number of keys in a filter. The scans wait while it is built, and a larger one rarely
/// drops many rows.
const KEYS_MAX: usize = 1 << 20;

/// A batch is filtered only if at least one in this many rows is dropped. Otherwise the copy costs
/// more than it saves.
const DROPPED_SHARE_MIN: usize = 4;

/// Number of batches that bypass the filter after an unselective one.
const BYPASS_BATCHES: u32 = 15;

/// The keys of a join's build side.
#[derive(Debug)]
pub(super) struct Keys {
    /// The name of the key column, for `EXPLAIN` output.
    name: String,
    partition_count: usize,
    /// The keys of each finished plan partition. The join holds the same buffers and accounts for
    /// their memory.
    taken: Mutex<Vec<Vec<ArrayRef>>>,
    /// The finished set, or `None` if there are too many keys or the input failed.
    set: SetOnce<Option<KeySet>>,
}

impl Keys {
    /// Creates an empty set for the keys in a column of `plan`.
    pub(super) fn of(plan: &Plan, column: usize) -> Arc<Keys> {
        Arc::new(Keys {
            name: plan.schema().field(column).name().clone(),
            partition_count: plan.properties().output_partitioning().partition_count(),
            taken: Mutex::default(),
            set: SetOnce::new(),
        })
    }

    fn add(&self, of_partition: Vec<ArrayRef>) {
        let mut taken = self.taken.lock();
        taken.push(of_partition);
        if taken.len() == self.partition_count {
            let all = std::mem::take(&mut *taken).concat();
            // This fails only if the filter was abandoned.
            let _ = self.set.set(Some(KeySet::new(&all)));
        }
    }

    fn abandon(&self) {
        // Another plan partition may have abandoned it already.
        let _ = self.set.set(None);
    }
}

#[derive(Clone, Copy, Debug)]
enum Role {
    Build,
    Probe,
}

/// Builds or applies a runtime filter, preserving row order. When building, it passes all rows
/// through. When applying, it passes the rows that may have a match.
#[derive(Debug)]
pub(super) struct RuntimeFilterExec {
    role: Role,
    input: Plan,
    column: usize,
    keys: Arc<Keys>,
    metrics: ExecutionPlanMetricsSet,
}

impl RuntimeFilterExec {
    /// Creates an operator that collects the keys from a column of `input`.
    pub(super) fn build(input: Plan, column: usize, keys: Arc<Keys>) -> Plan {
        Self::plan(Role::Build, input, column, keys)
    }

    /// Creates an operator that filters `input` by looking up a column in the keys.
    pub(super) fn probe(input: Plan, column: usize, keys: Arc<Keys>) -> Plan {
        Self::plan(Role::Probe, input, column, keys)
    }

    /// Returns the input if this operator applies its filter.
    pub(super) fn probed_input(&self) -> Option<&Plan> {
        matches!(self.role, Role::Probe).then_some(&self.input)
    }

    fn plan(role: Role, input: Plan, column: usize, keys: Arc<Keys>) -> Plan {
        Arc::new(Self { role, input, column, keys, metrics: ExecutionPlanMetricsSet::new() })
    }
}

fn make(
    mut rows: SendableRecordBatchStream,
    column: usize,
    keys: Arc<Keys>,
) -> impl Stream<Item = Result<RecordBatch>> {
    let (mut taken, mut count) = (Some(Vec::new()), 0);
    futures::stream::poll_fn(move |cx| {
        let next = ready!(rows.poll_next_unpin(cx));
        match (&next, taken.take()) {
            (Some(Ok(batch)), Some(mut columns)) if count < KEYS_MAX / keys.partition_count => {
                count += batch.num_rows();
                columns.push(Arc::clone(batch.column(column)));
                taken = Some(columns);
            }
            (Some(_), Some(_)) => keys.abandon(),
            (None, Some(columns)) => keys.add(columns),
            (_, None) => {}
        }
        Poll::Ready(next)
    })
}

async fn apply(
    rows: SendableRecordBatchStream,
    column: usize,
    keys: Arc<Keys>,
    dropped: Count,
) -> impl Stream<Item = Result<RecordBatch>> {
    keys.set.wait().await;
    let mut bypass = 0;
    rows.map(move |batch| {
        let (batch, set) = (batch?, keys.set.get().and_then(Option::as_ref));
        let Some(set) = set.filter(|_| bypass == 0) else {
            bypass = u32::saturating_sub(bypass, 1);
            return Ok(batch);
        };
        let passes = set.may_hold(batch.column(column));
        let failing = batch.num_rows() - passes.count_set_bits();
        if failing * DROPPED_SHARE_MIN < batch.num_rows() {
            bypass = BYPASS_BATCHES;
            return Ok(batch);
        }
        dropped.add(failing);
        Ok(filter_record_batch(&batch, &BooleanArray::new(passes, None))?)
    })
}

impl DisplayAs for RuntimeFilterExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (schema, keys) = (self.input.schema(), &self.keys.name);
        let column = schema.field(self.column).name();
        match self.role {
            Role::Build => write!(f, "RuntimeFilterExec: build, keys={keys}"),
            Role::Probe => write!(f, "RuntimeFilterExec: probe, {column} IN {keys}"),
        }
    }
}

impl ExecutionPlan for RuntimeFilterExec {
    fn name(&self) -> &'static str {
        crate::distributed::ADDED_OPERATOR
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn children(&self) -> Vec<&Plan> {
        vec![&self.input]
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
        Ok(Self::plan(self.role, children.swap_remove(0), self.column, Arc::clone(&self.keys)))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn execute(&self, index: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let (rows, keys) = (self.input.execute(index, task)?, Arc::clone(&self.keys));
        let rows = match self.role {
            Role::Build => make(rows, self.column, keys).boxed(),
            Role::Probe => {
                let dropped = MetricBuilder::new(&self.metrics).counter("rows_dropped", index);
                apply(rows, self.column, keys, dropped).flatten_stream().boxed()
            }
        };
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}
