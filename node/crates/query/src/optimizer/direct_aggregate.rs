//! Partial aggregation by one or two integer, time or text keys that avoids the hash table for most
//! rows.
//!
//! With many groups, DataFusion's hash table misses the CPU caches on nearly every row. A
//! [`GroupMap`] exploits that ids and times are mostly dense and often ordered, and that text is
//! mostly dictionary-encoded. If nearly all times, texts or pairs turn out to be distinct, each row
//! is passed on as its own group, as in DataFusion. The accumulators and the final aggregate are
//! DataFusion's.

use std::fmt;
use std::sync::Arc;

use alluvium_sql::tree::Tree;
use alluvium_views::kernels::direct_map::SLOTS;
use alluvium_views::kernels::group_map::GroupMap;
use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{EmitTo, GroupsAccumulator};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode};
use datafusion::physical_plan::metrics::{
    BaselineMetrics, Count, ExecutionPlanMetricsSet, MetricBuilder, MetricsSet,
};
use datafusion::physical_plan::statistics::{StatisticsArgs, StatisticsContext};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, InputOrderMode,
    PlanProperties, ReplaceChildrenOptions,
};
use futures::stream::{self, Fuse};
use futures::{StreamExt, TryStreamExt};

use crate::scan::table::reads_segments;

type Plan = Arc<dyn ExecutionPlan>;

/// Minimum input size. Smaller inputs are aggregated faster than the slots can be allocated.
const ROWS_MIN: usize = 200_000;

/// The size at which groups are emitted, because their states must fit in one batch.
const BYTES_MAX: usize = 256 << 20;

/// Replaces suitable partial aggregates over segments with [`DirectAggregateExec`].
#[derive(Debug)]
pub(crate) struct DirectAggregation;

impl PhysicalOptimizerRule for DirectAggregation {
    fn name(&self) -> &str {
        "DirectAggregation"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        plan.transform_down(|plan| match plan.downcast_ref::<AggregateExec>() {
            Some(plain) if fits(plain) && reads_segments(&plan)? && reads_many(&plan)? => {
                Ok(Transformed::yes(DirectAggregateExec::like(plain)))
            }
            Some(_) | None => Ok(Transformed::no(plan)),
        })
        .data()
    }
}

fn fits(aggregate: &AggregateExec) -> bool {
    let is_grouped = |function: &Arc<AggregateFunctionExpr>| {
        function.groups_accumulator_supported() && function.order_bys().is_empty()
    };
    // A key other than a single text may be assigned more than one state, so states must be small.
    let is_small = |function: &Arc<AggregateFunctionExpr>| {
        let states = function.state_fields();
        states.is_ok_and(|states| states.iter().all(|it| it.data_type().is_primitive()))
    };
    let key = key_types(aggregate);
    *aggregate.mode() == AggregateMode::Partial
        && *aggregate.input_order_mode() == InputOrderMode::Linear
        && aggregate.limit_options().is_none()
        && aggregate.group_expr().is_single()
        && aggregate.aggr_expr().iter().all(is_grouped)
        && GroupMap::takes(&key)
        && (key == [DataType::Utf8View] || aggregate.aggr_expr().iter().all(is_small))
}

fn key_types(aggregate: &AggregateExec) -> Vec<DataType> {
    let (schema, count) = (aggregate.schema(), aggregate.group_expr().expr().len());
    schema.fields().iter().take(count).map(|field| field.data_type().clone()).collect()
}

fn reads_many(plan: &Plan) -> Result<bool> {
    plan.exists(|plan| {
        if !plan.children().is_empty() {
            return Ok(false);
        }
        let known = StatisticsContext::new().compute(plan.as_ref(), &StatisticsArgs::new())?;
        Ok(known.num_rows.get_value().is_some_and(|rows| ROWS_MIN <= *rows))
    })
}

/// A partial aggregate that differs from the wrapped one only in how it is computed.
#[derive(Debug)]
struct DirectAggregateExec {
    plain: AggregateExec,
    metrics: ExecutionPlanMetricsSet,
}

impl DirectAggregateExec {
    fn like(plain: &AggregateExec) -> Plan {
        Arc::new(Self { plain: plain.clone(), metrics: ExecutionPlanMetricsSet::new() })
    }
}

/// The aggregation state of one plan partition.
struct Groups {
    plain: AggregateExec,
    rows: Fuse<SendableRecordBatchStream>,
    map: GroupMap,
    numbers: Vec<usize>,
    states: Vec<Box<dyn GroupsAccumulator>>,
    /// A row count and a ratio. Aggregation is skipped if, after this many rows, the ratio of
    /// groups to rows is higher.
    skip_threshold: (usize, f64),
    is_skipping: bool,
    memory: MemoryReservation,
    metrics: BaselineMetrics,
    /// Number of rows that were passed on as their own group.
    skipped: Count,
}

/// The arguments of one aggregate function, and its filter.
type Arguments = (Vec<ArrayRef>, Option<ArrayRef>);

impl Groups {
    /// Aggregates input until the slots or the memory run out, and returns the groups.
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        let mut row_count = 0;
        while let Some(rows) = self.rows.try_next().await? {
            if self.is_skipping {
                return self.pass_through(&rows).map(Some);
            }
            self.add(&rows)?;
            row_count += rows.num_rows();
            let (count, (rows_min, share)) = (self.map.count(), self.skip_threshold);
            self.is_skipping = !matches!(&self.map, GroupMap::Integers(_, of) if of.is_integer())
                && rows_min <= row_count
                && share * (row_count as f64) < count as f64;
            let bytes = self.map.bytes() + self.states.iter().map(|it| it.size()).sum::<usize>();
            let is_full =
                SLOTS <= count || BYTES_MAX <= bytes || self.memory.try_resize(bytes).is_err();
            if (is_full || self.is_skipping) && count != 0 {
                break;
            }
        }
        if self.map.count() == 0 {
            return Ok(None);
        }
        self.metrics.record_output(self.map.count());
        let mut columns = self.map.take()?;
        for states in &mut self.states {
            columns.extend(states.state(EmitTo::All)?);
        }
        self.memory.free();
        Ok(Some(RecordBatch::try_new(self.plain.schema(), columns)?))
    }

    fn add(&mut self, rows: &RecordBatch) -> Result<()> {
        let _timer = self.metrics.elapsed_compute().timer();
        let (keys, arguments) = self.columns(rows)?;
        self.map.number(&keys, &mut self.numbers)?;
        for (states, (values, passes)) in self.states.iter_mut().zip(arguments) {
            let passes = passes.as_ref().map(AsArray::as_boolean);
            states.update_batch(&values, &self.numbers, passes, self.map.count())?;
        }
        Ok(())
    }

    /// Converts each row to its own group.
    fn pass_through(&self, rows: &RecordBatch) -> Result<RecordBatch> {
        let _timer = self.metrics.elapsed_compute().timer();
        let (mut columns, arguments) = self.columns(rows)?;
        for (states, (values, passes)) in self.states.iter().zip(arguments) {
            let passes = passes.as_ref().map(AsArray::as_boolean);
            columns.extend(states.convert_to_state(&values, passes)?);
        }
        self.metrics.record_output(rows.num_rows());
        self.skipped.add(rows.num_rows());
        Ok(RecordBatch::try_new(self.plain.schema(), columns)?)
    }

    /// Evaluates the group keys and the arguments of each function.
    fn columns(&self, rows: &RecordBatch) -> Result<(Vec<ArrayRef>, Vec<Arguments>)> {
        let column =
            |expr: &Arc<dyn PhysicalExpr>| expr.evaluate(rows)?.into_array(rows.num_rows());
        let mut arguments = Vec::with_capacity(self.states.len());
        for (function, filter) in self.plain.aggr_expr().iter().zip(self.plain.filter_expr()) {
            let values = function.expressions().iter().map(column).collect::<Result<_>>()?;
            arguments.push((values, filter.as_ref().map(column).transpose()?));
        }
        let keys = self.plain.group_expr().expr().iter().map(|(key, _)| column(key));
        Ok((keys.collect::<Result<_>>()?, arguments))
    }
}

impl DisplayAs for DirectAggregateExec {
    fn fmt_as(&self, form: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !matches!(form, DisplayFormatType::TreeRender) {
            f.write_str("Direct")?;
        }
        self.plain.fmt_as(form, f)
    }
}

impl ExecutionPlan for DirectAggregateExec {
    fn name(&self) -> &'static str {
        "DirectAggregateExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.plain.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        self.plain.children()
    }

    fn apply_expressions(
        &self,
        each: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.plain.apply_expressions(each)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Plan>,
        options: ReplaceChildrenOptions,
    ) -> Result<Plan> {
        let plain = Arc::new(self.plain.clone()).replace_children(children, options)?;
        Ok(plain.downcast_ref().filter(|it| fits(it)).map(Self::like).unwrap_or(plain))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn execute(&self, index: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let batch_rows = task.session_config().batch_size();
        let consumer = MemoryConsumer::new(format!("DirectAggregateExec[{index}]"));
        let states = self.plain.aggr_expr().iter().map(|it| it.create_groups_accumulator());
        let options = &task.session_config().options().execution;
        let groups = Groups {
            plain: self.plain.clone(),
            map: GroupMap::new(&key_types(&self.plain)),
            numbers: Vec::new(),
            states: states.collect::<Result<_>>()?,
            skip_threshold: (
                options.skip_partial_aggregation_probe_rows_threshold,
                options.skip_partial_aggregation_probe_ratio_threshold,
            ),
            is_skipping: false,
            memory: consumer.with_can_spill(true).register(task.memory_pool()),
            metrics: BaselineMetrics::new(&self.metrics, index),
            skipped: MetricBuilder::new(&self.metrics).counter("skipped_aggregation_rows", index),
            rows: self.plain.input().execute(index, task)?.fuse(),
        };
        let whole = stream::try_unfold(groups, |mut groups| async {
            Ok::<_, DataFusionError>(groups.next().await?.map(|whole| (whole, groups)))
        });
        let batches = whole.map_ok(move |whole| {
            let starts = stream::iter((0..whole.num_rows()).step_by(batch_rows));
            starts.map(move |at| Ok(whole.slice(at, batch_rows.min(whole.num_rows() - at))))
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches.try_flatten())))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}
