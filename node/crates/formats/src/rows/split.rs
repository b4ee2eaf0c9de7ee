//! Routes the rows of a batch to the partitions of its stream.

use alluvium_core::ids::PartitionNumber;
use alluvium_core::routing::{self, KeyBytes};
use alluvium_core::schema::partitioning::Partitioner;
use alluvium_core::stream::StreamDefinition;
use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;

use super::key::KeyColumn;

/// Returns one batch for each partition that receives rows, in partition order. Rows keep their
/// order within a partition. If the stream has no key, `round_robin` selects one partition for all
/// rows.
///
/// The returned batches share their buffers, so they should be encoded and dropped rather than
/// retained. Nothing is copied if all rows go to one partition.
#[must_use]
pub fn split(
    definition: &StreamDefinition,
    batch: &RecordBatch,
    round_robin: u32,
) -> Vec<(PartitionNumber, RecordBatch)> {
    if batch.num_rows() == 0 {
        return Vec::new();
    }
    let partition_count = definition.routed_partitions();
    if partition_count == 1 || definition.partition_by.is_empty() {
        return vec![(PartitionNumber(round_robin % partition_count), batch.clone())];
    }
    split_by_partition(definition, batch, &partitions_by_key(definition, batch))
}

/// Returns the partition that [`split`] would choose for each row.
#[must_use]
pub fn partitions_of(
    definition: &StreamDefinition,
    batch: &RecordBatch,
    round_robin: u32,
) -> Vec<PartitionNumber> {
    if definition.routed_partitions() == 1 || definition.partition_by.is_empty() {
        return vec![
            PartitionNumber(round_robin % definition.routed_partitions());
            batch.num_rows()
        ];
    }
    partitions_by_key(definition, batch)
}

/// Like [`split`], but with the partition of each row given.
#[must_use]
pub fn split_by_partition(
    definition: &StreamDefinition,
    batch: &RecordBatch,
    partitions: &[PartitionNumber],
) -> Vec<(PartitionNumber, RecordBatch)> {
    let Some(&first) = partitions.first() else {
        return Vec::new();
    };
    let mut counts = vec![0_usize; definition.routed_partitions() as usize];
    for partition in partitions {
        counts[partition.0 as usize] += 1;
    }
    if counts[first.0 as usize] == batch.num_rows() {
        return vec![(first, batch.clone())];
    }
    // Reorder the rows by partition in one pass, then slice the result.
    let taken = take_record_batch(batch, &in_partition_order(partitions, &counts))
        .expect("the rows of a batch can be taken from it");
    let mut split = Vec::new();
    let mut start = 0;
    for (number, count) in (0..).map(PartitionNumber).zip(counts) {
        if count != 0 {
            split.push((number, taken.slice(start, count)));
        }
        start += count;
    }
    split
}

/// Returns the routing hash of each row of these key columns, which have types of the log.
#[must_use]
pub fn key_hashes(keys: &[ArrayRef]) -> Vec<u64> {
    let columns = Vec::from_iter(keys.iter().map(|column| KeyColumn::new(column)));
    let mut key = KeyBytes::new();
    let hash = |row| {
        key.clear();
        for column in &columns {
            column.push(row, &mut key);
        }
        routing::hash(key.as_slice())
    };
    (0..keys.first().map_or(0, |column| column.len())).map(hash).collect()
}

fn partitions_by_key(definition: &StreamDefinition, batch: &RecordBatch) -> Vec<PartitionNumber> {
    let columns: Vec<_> =
        definition.partition_by.iter().map(|&index| KeyColumn::new(batch.column(index))).collect();
    let count = definition.routed_partitions();
    if definition.schema.partitioning().partitioner == Partitioner::Murmur2 {
        let hashes = (0..batch.num_rows()).map(|row| routing::murmur2(columns[0].bytes(row)));
        return hashes.map(|hash| routing::partition_of_hash(hash, count)).collect();
    }
    let mut key = KeyBytes::new();
    let partition_of = |row| {
        key.clear();
        for column in &columns {
            column.push(row, &mut key);
        }
        key.partition(count)
    };
    (0..batch.num_rows()).map(partition_of).collect()
}

/// Returns the row indices, stably sorted by partition.
fn in_partition_order(partitions: &[PartitionNumber], counts: &[usize]) -> UInt32Array {
    let mut next = Vec::with_capacity(counts.len());
    let mut start = 0;
    for count in counts {
        next.push(start);
        start += count;
    }
    let mut rows = vec![0_u32; partitions.len()];
    for (row, partition) in (0..).zip(partitions) {
        let index = &mut next[partition.0 as usize];
        rows[*index] = row;
        *index += 1;
    }
    UInt32Array::from(rows)
}
