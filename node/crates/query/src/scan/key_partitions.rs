//! Finds the partitions that can have the keys to which a condition limits a scan.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::columns::log_type;
use alluvium_formats::rows::partitions_of;
use arrow::array::{ArrayRef, NullArray, RecordBatch};
use arrow::compute::cast;
use datafusion::common::ScalarValue;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::utils::{Guarantee, LiteralGuarantee};

/// The most keys that are routed. More would rarely leave a partition out.
const KEYS_MAX: usize = 1_024;

/// Returns the partitions in which no event meets the filter. Those of a growth that the
/// definition does not know are never among them.
pub(super) fn excluded(
    definition: &StreamDefinition,
    filter: &Arc<dyn PhysicalExpr>,
) -> BTreeSet<PartitionNumber> {
    let Some(keys) = keys_in(definition, filter) else { return BTreeSet::new() };
    let mut excluded =
        BTreeSet::from_iter((0..definition.routed_partitions()).map(PartitionNumber));
    for partition in partitions_of(definition, &keys, 0) {
        excluded.remove(&partition);
        // The events of a key from before a growth stay where they were.
        for (ancestor, _) in definition.ancestors(partition) {
            excluded.remove(&ancestor);
        }
    }
    excluded
}

/// Returns a row for each key that the filter allows, with its columns at their places in the
/// stream. Returns `None` unless the filter lists the values of every key column.
fn keys_in(definition: &StreamDefinition, filter: &Arc<dyn PhysicalExpr>) -> Option<RecordBatch> {
    let last_key = definition.partition_by.iter().max()?;
    let guarantees = LiteralGuarantee::analyze(filter);
    let mut lists = Vec::new();
    let mut count = 1_usize;
    for &place in &definition.partition_by {
        let column = &definition.schema.columns()[place];
        let mut listed = guarantees.iter().filter(|it| it.guarantee == Guarantee::In);
        let values = &listed.find(|it| it.column.name == column.name)?.literals;
        count = count.saturating_mul(values.len());
        if !column.column_type.can_be_key() || !(1..=KEYS_MAX).contains(&count) {
            return None;
        }
        lists.push((place, log_type(&column.column_type), Vec::from_iter(values)));
    }

    // Each row has another combination of the listed values.
    let unused: ArrayRef = Arc::new(NullArray::new(count));
    let mut columns = vec![("", unused, true); last_key + 1];
    let mut period = 1;
    for (place, data_type, values) in lists {
        let each = (0..count).map(|row| values[row / period % values.len()].clone());
        columns[place].1 = cast(&ScalarValue::iter_to_array(each).ok()?, &data_type).ok()?;
        period *= values.len();
    }
    RecordBatch::try_from_iter_with_nullable(columns).ok()
}
