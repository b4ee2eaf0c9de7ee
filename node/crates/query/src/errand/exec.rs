//! Rows that another node brings, as the source of a plan.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use datafusion::common::runtime::SpawnedTask;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, Statistics};
use datafusion::error::DataFusionError;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricBuilder, MetricsSet};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning,
    PlanProperties, ReplaceChildrenOptions,
};
use futures::{StreamExt, TryStreamExt};
use tokio::sync::Semaphore;

use super::step::Step;
use super::{Errand, Order};
use crate::cut::ElsewherePart;
use crate::error::SqlError;
use crate::host::SentRows;
use crate::{output, wire};

/// Errands of one scan that wait for their first rows at once: enough that all nodes of a cluster
/// have something to do, and few of the thousand that a stream may make.
pub(super) const ASKED_MAX: usize = 64;

/// One errand for each part of a cut that this node does not read itself; one plan partition each.
#[derive(Clone, Debug)]
pub(crate) struct ElsewhereExec {
    stream: String,
    parts: Arc<[ElsewherePart]>,
    errand: Errand,
    schema: SchemaRef,
    /// How many rows come at most: no step makes more of them.
    rows: usize,
    properties: Arc<PlanProperties>,
    turns: Arc<Semaphore>,
    metrics: ExecutionPlanMetricsSet,
}

impl ElsewhereExec {
    /// All rows of the parts, in the columns of `schema`.
    pub(crate) fn new(
        stream: &str,
        parts: Vec<ElsewherePart>,
        schema: SchemaRef,
        limit: Option<usize>,
    ) -> ElsewhereExec {
        let names = schema.fields().iter().map(|field| field.name().clone());
        let is_ordered = parts.iter().any(|part| part.order == Order::Kept);
        let order = if is_ordered { Order::Kept } else { Order::Any };
        let mut errand = Errand::new(names.collect(), order);
        errand.steps.extend(limit.map(Step::limit));
        let counts = parts.iter().map(ElsewherePart::row_count);
        let rows = counts.map(|count| limit.map_or(count, |limit| limit.min(count))).sum();
        ElsewhereExec {
            stream: stream.into(),
            properties: properties(&schema, parts.len()),
            parts: parts.into(),
            errand,
            schema,
            rows,
            turns: Arc::new(Semaphore::new(ASKED_MAX)),
            metrics: ExecutionPlanMetricsSet::new(),
        }
    }

    /// Whether steps may go to the events: not where rows have to come in their order.
    pub(super) fn takes_steps(&self) -> bool {
        self.errand.order == Order::Any
    }

    /// The same with one more step there, which leads to rows of this schema.
    pub(super) fn then(&self, step: &Step, schema: SchemaRef) -> ElsewhereExec {
        let mut errand = self.errand.clone();
        errand.steps.push(step.clone());
        ElsewhereExec {
            errand,
            properties: properties(&schema, self.parts.len()),
            schema,
            metrics: ExecutionPlanMetricsSet::new(),
            ..self.clone()
        }
    }
}

fn properties(schema: &SchemaRef, partitions: usize) -> Arc<PlanProperties> {
    Arc::new(PlanProperties::new(
        EquivalenceProperties::new(Arc::clone(schema)),
        Partitioning::UnknownPartitioning(partitions),
        EmissionType::Incremental,
        Boundedness::Bounded,
    ))
}

impl DisplayAs for ElsewhereExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let places = self.parts.iter();
        let places = places.map(|part| format!("{} on {}", part.partition, part.events.place()));
        let steps = self.errand.steps.iter().map(|step| step.shown.as_str());
        write!(
            f,
            "ElsewhereExec: stream={}, partitions=[{}], columns=[{}], there=[{}]",
            self.stream,
            places.collect::<Vec<_>>().join(", "),
            self.errand.columns.join(", "),
            steps.collect::<Vec<_>>().join("; "),
        )
    }
}

impl ExecutionPlan for ElsewhereExec {
    fn name(&self) -> &'static str {
        "ElsewhereExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn execute(&self, place: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let part = self.parts.get(place).cloned();
        let part = part.ok_or_else(|| SqlError::internal("a part of a stream is missing"))?;
        let (errand, schema) = (self.errand.encode(), Arc::clone(&self.schema));
        let received = MetricBuilder::new(&self.metrics).counter("bytes_received", place);
        let sent = ask(part, errand, Arc::clone(&self.turns));
        let batches = futures::stream::once(sent).try_flatten().map(move |bytes| {
            let bytes: Bytes = bytes?;
            received.add(bytes.len());
            Ok::<_, DataFusionError>(batch(&schema, bytes)?)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let mut statistics = Statistics::new_unknown(&self.schema);
        statistics.num_rows = Precision::Inexact(self.rows);
        Ok(Arc::new(statistics))
    }
}

/// Has an errand carried out when it is its turn, which ends when the first rows are here.
///
/// In a task of its own: who reads may turn to another part meanwhile, and that one must not wait
/// for a turn that ends only when this one is read on.
async fn ask(
    part: ElsewherePart,
    errand: Bytes,
    turns: Arc<Semaphore>,
) -> Result<SentRows, SqlError> {
    let asked = SpawnedTask::spawn(async move {
        let _turn = turns.acquire().await.map_err(|_| SqlError::Cancelled)?;
        part.events.carry_out(errand, part.first, part.end).await
    });
    asked.await.map_err(|error| DataFusionError::ExecutionJoin(Box::new(error)))?
}

/// One piece of what came, in the columns that the plan knows.
pub(super) fn batch(schema: &SchemaRef, bytes: Bytes) -> Result<RecordBatch, SqlError> {
    let wrong = |what: String| SqlError::internal(format!("rows of another node: {what}"));
    let (_, mut batches) = wire::decode_batches(bytes).map_err(|error| wrong(error.to_string()))?;
    let (count, sent) = (batches.len(), batches.pop());
    let Some(sent) = sent.filter(|_| count == 1) else {
        return Err(wrong(format!("{count} batches instead of one")));
    };
    let (found, wanted) = (sent.num_columns(), schema.fields().len());
    if found != wanted {
        return Err(wrong(format!("{found} columns instead of {wanted}")));
    }
    output::plain_batch(schema, sent)
}
