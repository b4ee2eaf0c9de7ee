//! The leaf of a distributed plan: a scan of offset ranges, which any node can execute.

use std::fmt;
use std::sync::Arc;

use alluvium_core::codec::{Reader, Writer};
use alluvium_core::ids::{NodeId, Offset, PartitionNumber, StreamId};
use alluvium_core::meta::definition::{decode_definition, encode_definition};
use alluvium_core::schema::partitioning::Partitioner;
use alluvium_core::stream::{Stream, StreamDefinition};
use alluvium_formats::columns;
use alluvium_sql::error::SqlError;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::common::config::ConfigOptions;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DataFusionError, Result, Statistics};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, conjunction};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::filter_pushdown::{
    ChildPushdownResult, FilterPushdownPhase, FilterPushdownPropagation, PushedDown,
};
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use datafusion::physical_plan::metrics::{MetricBuilder, MetricsSet};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, ExecutionPlanProperties, Partitioning,
    PlanProperties,
};
use datafusion::prelude::SessionConfig;
use datafusion_distributed::DistributedTaskContext;
use futures::{TryStreamExt, stream};
use tokio::sync::OnceCell;

use super::batches::RECEIVED;
use super::codec::{Codec, Expression};
use super::colocation::Placement;
use super::routing::Routing;
use super::{Plan, metrics};
use crate::host::FragmentOutput;
use crate::host::Workers;
use crate::integers::to_usize;

/// Maximum size of an encoded filter, which a pull sends once per partition. A list of thousands of
/// values exceeds it and is checked above the scan.
const FILTER_BYTES_MAX: usize = 1 << 20;

/// The engine of this node, bound to the caller of a statement.
#[async_trait]
pub(crate) trait LocalNode: fmt::Debug + Send + Sync {
    /// Returns the configuration that all statements start from.
    fn config(&self) -> &SessionConfig;

    /// Returns a context with this configuration, no functions, and the limits of one statement.
    fn context(&self) -> TaskContext;

    /// Returns the connections to the other nodes.
    fn workers(&self) -> Arc<dyn Workers>;

    /// Pins the ranges that this node holds, and plans a scan of all of them.
    async fn open(&self, scan: &Scan, ranges: &[OffsetRange]) -> Result<Plan, SqlError>;

    /// Sends an encoded request for a snapshot to its holder, which may be this node.
    async fn ask_holder(
        &self,
        holder: NodeId,
        request: bytes::Bytes,
    ) -> Result<FragmentOutput, SqlError>;

    /// Applies the optimizer rules whose operators have no wire form to one stage.
    fn finish(&self, stage: Plan) -> Result<Plan>;
}

/// The rows and columns to read from a stream, wherever its events are.
#[derive(Clone, Debug)]
pub struct Scan {
    pub(crate) stream: StreamId,
    /// The coordinator's definition. Another node's catalog may have another version of it.
    pub(crate) definition: Arc<StreamDefinition>,
    /// Indexes in the scan schema.
    pub(crate) columns: Vec<usize>,
    pub(crate) schema: SchemaRef,
    /// A predicate over `schema` that every returned row passes.
    pub(crate) filter: Option<Expression>,
    /// The number of events after which a range need not be read further. It precedes the filter.
    pub(crate) limit: Option<usize>,
}

/// The events in `[first, end)` of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OffsetRange {
    /// The number of the partition.
    pub partition: PartitionNumber,
    /// The offset of the first event.
    pub first: Offset,
    /// The offset after the last event.
    pub end: Offset,
}

impl Scan {
    /// Creates a scan of some columns of a stream, without a filter.
    pub fn new(stream: &Stream, columns: &[usize], limit: Option<usize>) -> Result<Scan> {
        Scan::of(stream.id, stream.definition.clone(), columns.to_vec(), limit)
    }

    fn of(
        stream: StreamId,
        definition: StreamDefinition,
        columns: Vec<usize>,
        limit: Option<usize>,
    ) -> Result<Scan> {
        let schema = Arc::new(columns::scan_schema(&definition.schema).project(&columns)?);
        Ok(Scan { stream, definition: Arc::new(definition), columns, schema, filter: None, limit })
    }

    pub(super) fn write(&self, to: &mut Writer, codec: &Codec) -> Result<()> {
        to.u64(self.stream.0);
        encode_definition(to, &self.definition);
        to.count(self.columns.len());
        self.columns.iter().for_each(|column| to.u64(*column as u64));
        to.u64(self.limit.map_or(u64::MAX, |limit| limit as u64));
        let filter = self.filter.as_ref().map(|it| codec.encode_filter(it, self.schema.clone()));
        to.bytes(&filter.transpose()?.unwrap_or_default());
        Ok(())
    }

    pub(super) fn read(from: &mut Reader<'_>, node: &dyn LocalNode) -> Result<Scan, SqlError> {
        let (stream, definition) = (StreamId(from.u64()?), decode_definition(from)?);
        let columns = (0..from.count(8)?).map(|_| from.u64().map(to_usize));
        let columns = columns.collect::<Result<_, _>>()?;
        let limit = Some(from.u64()?).filter(|limit| *limit != u64::MAX).map(to_usize);
        let filter = match from.bytes()? {
            [] => None,
            bytes => Some(Codec::of(node.config())?.decode_filter(bytes)?),
        };
        Ok(Scan { filter, ..Scan::of(stream, definition, columns, limit)? })
    }

    /// Takes all of the offered filters or none, because one may guard another against an error.
    /// `rebuild` returns the operator for the filtered scan.
    pub(super) fn take_filters(
        &self,
        (phase, offered): (FilterPushdownPhase, ChildPushdownResult),
        codec: &Codec,
        rebuild: impl FnOnce(Scan) -> Plan,
    ) -> FilterPushdownPropagation<Plan> {
        let count = offered.parent_filters.len();
        let filters = offered.parent_filters.iter().map(|offer| Arc::clone(&offer.filter));
        let filter = conjunction(self.filter.iter().cloned().chain(filters));
        let is_small = |bytes: bytes::Bytes| bytes.len() <= FILTER_BYTES_MAX;
        if phase != FilterPushdownPhase::Pre
            || count == 0
            || !codec.is_portable(&filter)
            || !codec.encode_filter(&filter, self.schema.clone()).is_ok_and(is_small)
        {
            return FilterPushdownPropagation::all_unsupported(offered);
        }
        FilterPushdownPropagation::with_parent_pushdown_result(vec![PushedDown::Yes; count])
            .with_updated_node(rebuild(Scan { filter: Some(filter), ..self.clone() }))
    }

    pub(super) fn properties(&self, partitions: usize) -> Arc<PlanProperties> {
        Arc::new(PlanProperties::new(
            EquivalenceProperties::new(Arc::clone(&self.schema)),
            Partitioning::UnknownPartitioning(partitions),
            EmissionType::Incremental,
            Boundedness::Bounded,
        ))
    }

    /// Returns an upper bound on the rows of `ranges`.
    pub(super) fn statistics(&self, ranges: impl Iterator<Item = OffsetRange>) -> Arc<Statistics> {
        let counts = ranges.map(|range| to_usize(range.end.since(range.first)));
        let mut statistics = Statistics::new_unknown(&self.schema);
        statistics.num_rows =
            Precision::Inexact(counts.map(|it| it.min(self.limit.unwrap_or(it))).sum());
        Arc::new(statistics)
    }

    /// Describes the scan for `EXPLAIN`, with the location of each partition.
    pub(super) fn describe(
        &self,
        located: impl Iterator<Item = (OffsetRange, String)>,
        f: &mut fmt::Formatter<'_>,
    ) -> fmt::Result {
        let located = located.map(|(range, node)| format!("{} on {node}", range.partition));
        let located = located.collect::<Vec<_>>().join(", ");
        let columns = self.schema.fields().iter().map(|field| field.name().as_str());
        let columns = columns.collect::<Vec<_>>().join(", ");
        let name = &self.definition.name;
        write!(f, "stream={name}, partitions=[{located}], columns=[{columns}]")?;
        self.filter.iter().try_for_each(|filter| write!(f, ", filter={filter}"))?;
        self.limit.iter().try_for_each(|limit| write!(f, ", limit={limit}"))
    }
}

/// What the coordinator expects of a scan, for the choice of joins.
#[derive(Clone, Debug, Default)]
pub(crate) struct Estimates {
    /// The share of the rows that pass the query's comparisons of ranges.
    pub selectivity: Option<f64>,
    /// The number of distinct values in each column.
    pub distinct_counts: Vec<Option<usize>>,
}

/// A change of the plan with which a node reads its ranges.
pub(crate) trait Refinement: fmt::Debug + Send + Sync {
    fn refine(&self, plan: Plan) -> Result<Plan>;
}

/// Scans offset ranges. In a stage with several tasks, each reads the ranges assigned to it.
#[derive(Clone, Debug)]
pub(crate) struct RangeScanExec {
    scan: Scan,
    /// Each range with the number of its task.
    ranges: Vec<(OffsetRange, usize)>,
    node: Arc<dyn LocalNode>,
    /// The nodes of the statement, which only its coordinator knows.
    pub(super) routing: Option<Arc<Routing>>,
    estimates: Estimates,
    refinements: Vec<Arc<dyn Refinement>>,
    properties: Arc<PlanProperties>,
    opened: Arc<OnceCell<Result<Plan, SqlError>>>,
    metrics: ExecutionPlanMetricsSet,
}

impl RangeScanExec {
    /// Creates a scan with `partitions` plan partitions in each task.
    pub(crate) fn new(
        scan: Scan,
        ranges: Vec<OffsetRange>,
        partitions: usize,
        routing: Arc<Routing>,
    ) -> RangeScanExec {
        let ranges = ranges.into_iter().map(|it| (it, routing.task_of(scan.stream, it.partition)));
        let (ranges, node) = (ranges.collect(), Arc::clone(&routing.node));
        RangeScanExec { routing: Some(routing), ..Self::on(node, scan, ranges, partitions) }
    }

    fn on(
        node: Arc<dyn LocalNode>,
        scan: Scan,
        ranges: Vec<(OffsetRange, usize)>,
        partitions: usize,
    ) -> RangeScanExec {
        let (properties, opened, metrics) =
            (scan.properties(partitions), Arc::default(), ExecutionPlanMetricsSet::new());
        RangeScanExec {
            scan,
            ranges,
            node,
            routing: None,
            estimates: Estimates::default(),
            refinements: Vec::new(),
            properties,
            opened,
            metrics,
        }
    }

    pub(crate) fn with_estimates(self, estimates: Estimates) -> RangeScanExec {
        RangeScanExec { estimates, ..self }
    }

    /// Returns true if the scan checks a condition itself.
    pub(crate) fn has_filter(&self) -> bool {
        self.scan.filter.is_some()
    }

    /// Returns a copy that changes its plan once it has that.
    pub(crate) fn refined(&self, refinement: Arc<dyn Refinement>) -> Plan {
        let mut refined = self.clone();
        refined.refinements.push(refinement);
        refined.with_scan(self.scan.clone())
    }

    /// Returns a copy that has not been executed.
    fn with_scan(&self, scan: Scan) -> Plan {
        let (opened, metrics) = (Arc::default(), ExecutionPlanMetricsSet::new());
        Arc::new(RangeScanExec { scan, opened, metrics, ..self.clone() })
    }

    /// Returns the placement of the rows, if the stream has a key and every task reads a part of
    /// it. Otherwise a shuffle gives the statement more memory.
    pub(super) fn placement(&self) -> Option<Placement> {
        let (Scan { stream, definition, columns, .. }, routing) =
            (&self.scan, self.routing.as_ref()?);
        // The events of a key are in one partition only if the stream has never grown.
        let has_grown = definition.has_grown()
            || self.ranges.iter().any(|(range, _)| definition.partitions <= range.partition.0);
        if has_grown || definition.schema.partitioning().partitioner != Partitioner::Xxh64 {
            return None;
        }
        let partitions = (0..definition.partitions).map(PartitionNumber);
        let tasks = Vec::from_iter(partitions.map(|it| routing.task_of(*stream, it)));
        let holders = |key: &usize| (0..columns.len()).filter(|it| columns[*it] == *key).collect();
        let key = Vec::from_iter(definition.partition_by.iter().map(holders));
        let is_spread = (0..routing.nodes.len()).all(|task| tasks.contains(&task));
        (is_spread && !key.is_empty()).then_some(Placement { tasks, key })
    }

    fn partitions(&self) -> usize {
        self.properties.partitioning.partition_count()
    }

    pub(super) fn write(&self, to: &mut Writer, codec: &Codec) -> Result<()> {
        self.scan.write(to, codec)?;
        to.u64(self.partitions() as u64);
        to.count(self.ranges.len());
        for (OffsetRange { partition, first, end }, task) in &self.ranges {
            to.u32(partition.0);
            [first.0, end.0, *task as u64].into_iter().for_each(|number| to.u64(number));
        }
        Ok(())
    }

    pub(super) fn read(mut from: Reader<'_>, node: &Arc<dyn LocalNode>) -> Result<Self, SqlError> {
        let (scan, partitions) = (Scan::read(&mut from, node.as_ref())?, to_usize(from.u64()?));
        let mut ranges = Vec::new();
        for _ in 0..from.count(28)? {
            let partition = PartitionNumber(from.u32()?);
            let (first, end) = (Offset(from.u64()?), Offset(from.u64()?));
            ranges.push((OffsetRange { partition, first, end }, to_usize(from.u64()?)));
        }
        from.end()?;
        Ok(Self::on(Arc::clone(node), scan, ranges, partitions))
    }
}

impl DisplayAs for RangeScanExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = |task: usize| match &self.routing {
            Some(routing) if task != 0 => routing.nodes[task].to_string(),
            Some(_) | None => "this node".into(),
        };
        f.write_str("RangeScanExec: ")?;
        self.scan.describe(self.ranges.iter().map(|(range, task)| (*range, location(*task))), f)
    }
}

impl ExecutionPlan for RangeScanExec {
    fn name(&self) -> &'static str {
        "RangeScanExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Expression) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Plan>) -> Result<Plan> {
        Ok(self.with_scan(self.scan.clone()))
    }

    fn handle_child_pushdown_result(
        &self,
        phase: FilterPushdownPhase,
        offered: ChildPushdownResult,
        _: &ConfigOptions,
    ) -> Result<FilterPushdownPropagation<Plan>> {
        let codec = Codec::of(self.node.config())?;
        Ok(self.scan.take_filters((phase, offered), &codec, |scan| self.with_scan(scan)))
    }

    fn execute(&self, index: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let DistributedTaskContext { task_index, task_count } =
            *DistributedTaskContext::from_ctx(&task);
        let ranges = self.ranges.iter().filter(|(_, task)| task_count == 1 || *task == task_index);
        let ranges: Vec<OffsetRange> = ranges.map(|(range, _)| *range).collect();
        let (scan, node, opened) = (self.scan.clone(), self.node.clone(), self.opened.clone());
        let partitions = self.partitions();
        let refinements = self.refinements.clone();
        let rows = stream::once(async move {
            let open = || async {
                let plan = node.open(&scan, &ranges).await?;
                Ok(refinements.iter().try_fold(plan, |plan, it| it.refine(plan))?)
            };
            let plan = opened.get_or_init(open).await.clone()?;
            let share = (index..plan.output_partitioning().partition_count()).step_by(partitions);
            let share = share.map(|index| plan.execute(index, Arc::clone(&task)));
            Ok::<_, DataFusionError>(stream::select_all(share.collect::<Result<Vec<_>>>()?))
        });
        let output_rows = MetricBuilder::new(&self.metrics).output_rows(index);
        let rows = rows.try_flatten().inspect_ok(move |batch| output_rows.add(batch.num_rows()));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        let mut all = self.metrics.clone_inner();
        if let Some(Ok(plan)) = self.opened.get() {
            for name in [RECEIVED, "bytes_scanned"] {
                all.push(metrics::count(name, metrics::total(plan, name)));
            }
        }
        Some(all)
    }

    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let statistics = self.scan.statistics(self.ranges.iter().map(|(range, _)| *range));
        let mut statistics = Arc::unwrap_or_clone(statistics);
        let Estimates { selectivity, distinct_counts } = &self.estimates;
        let rows = statistics.num_rows.get_value().copied().unwrap_or(0);
        for (column, count) in statistics.column_statistics.iter_mut().zip(distinct_counts) {
            column.distinct_count = Precision::Inexact(count.unwrap_or(rows).min(rows).max(1));
        }
        // Other nodes may have rows in a range in which this one has none.
        if let Some(share) = selectivity.filter(|share| 0.0 < *share) {
            statistics.num_rows = statistics.num_rows.with_estimated_selectivity(share);
        }
        Ok(Arc::new(statistics))
    }
}
