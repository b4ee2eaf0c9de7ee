//! The metrics that a task reports for `EXPLAIN ANALYZE`: one set for each operator of its stage.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::codec::{Reader, Writer};
use alluvium_sql::error::SqlError;
use bytes::Bytes;
use datafusion::physical_plan::metrics::{Count, Metric, MetricValue, MetricsSet, Time};

use super::Plan;
use crate::integers::to_usize;

/// The operator that a task adds to its stage, and that the coordinator's plan therefore lacks.
pub(crate) const ADDED_OPERATOR: &str = "RuntimeFilterExec";

/// Returns the sum of a counter over all operators of a plan.
pub(super) fn total(plan: &Plan, name: &str) -> usize {
    let own = plan.metrics().and_then(|metrics| metrics.sum_by_name(name));
    let below = plan.children().into_iter().map(|child| total(child, name));
    own.map_or(0, |value| value.as_usize()) + below.sum::<usize>()
}

pub(super) fn count(name: &str, value: usize) -> Arc<Metric> {
    metric(name, false, value)
}

/// DataFusion adds up only metrics of the same variant, so each name must keep its own.
fn metric(name: &str, is_time: bool, value: usize) -> Arc<Metric> {
    let (count, time) = (Count::new(), Time::new());
    count.add(value);
    time.add_duration(Duration::from_nanos(value as u64));
    let value = match name {
        "output_rows" => MetricValue::OutputRows(count),
        "spilled_bytes" => MetricValue::SpilledBytes(count),
        "elapsed_compute" => MetricValue::ElapsedCompute(time),
        _ if is_time => MetricValue::Time { name: name.to_owned().into(), time },
        _ => MetricValue::Count { name: name.to_owned().into(), count },
    };
    Arc::new(Metric::new(value, None))
}

/// Returns true for a time, false for a count, and `None` for a metric that tasks do not report.
fn is_time(value: &MetricValue) -> Option<bool> {
    match value {
        MetricValue::OutputRows(_) | MetricValue::SpilledBytes(_) | MetricValue::Count { .. } => {
            Some(false)
        }
        MetricValue::ElapsedCompute(_) | MetricValue::Time { .. } => Some(true),
        _ => None,
    }
}

/// Returns the metrics of each operator of a task, in pre-order.
pub(super) fn of(plan: &Plan) -> Vec<MetricsSet> {
    let (mut all, mut operators) = (Vec::new(), vec![plan]);
    while let Some(operator) = operators.pop() {
        operators.extend(operator.children().into_iter().rev());
        if operator.name() != ADDED_OPERATOR {
            all.push(operator.metrics().unwrap_or_default());
        }
    }
    all
}

pub(super) fn encode(operators: &[MetricsSet]) -> Bytes {
    let mut to = Writer::new();
    for all in operators.iter().map(MetricsSet::aggregate_by_name) {
        let values = all.iter().filter_map(|it| Some((it.value(), is_time(it.value())?)));
        let values = Vec::from_iter(values);
        to.count(values.len());
        for (value, is_time) in values {
            to.text(value.name());
            to.flag(is_time);
            to.u64(value.as_usize() as u64);
        }
    }
    to.finish()
}

pub(super) fn decode(bytes: &[u8]) -> Result<Vec<MetricsSet>, SqlError> {
    let (mut from, mut operators) = (Reader::new(bytes), Vec::new());
    while from.remaining() != 0 {
        let mut all = MetricsSet::new();
        for _ in 0..from.count(13)? {
            all.push(metric(from.text()?, from.flag()?, to_usize(from.u64()?)));
        }
        operators.push(all);
    }
    Ok(operators)
}
