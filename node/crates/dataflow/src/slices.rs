//! Reads a table whose rows are divided into [slices](Slice) (ADR 0031).
//!
//! A slice is a shard that reads only its own partitions. While the number of slices changes, the
//! former ones stay current, and a read takes whichever set is built.

use std::collections::BTreeSet;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::routing::partition_of_hash;
use alluvium_core::slice::Slice;
use alluvium_core::stream::Stream;
use alluvium_formats::columns::log_type;
use alluvium_formats::rows::key_hashes;
use alluvium_sql::error::SqlError;
use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::{cast, filter_record_batch};

use crate::copies::CopyStatus;
use crate::plan::DataflowPlan;
use crate::remote::RemoteRows;
use crate::request::Frontiers;
use crate::shards::Shards;
use crate::snapshot_request::Need;

/// Returns the routing hashes of primary keys, given an array for each of their columns.
pub fn hashes_of(table: &Stream, keys: &[ArrayRef]) -> Result<Vec<u64>, SqlError> {
    let definition = &table.definition;
    let mut columns = Vec::with_capacity(keys.len());
    for (values, column) in keys.iter().zip(&definition.partition_by) {
        columns.push(cast(values, &log_type(&definition.schema.columns()[*column].column_type))?);
    }
    Ok(key_hashes(&columns))
}

/// Returns those of `count` slices that have the keys with these hashes, or all if there are none.
#[must_use]
pub fn with_keys(count: u32, hashes: &[u64]) -> Vec<Slice> {
    let partitions = BTreeSet::from_iter(hashes.iter().map(|hash| partition_of_hash(*hash, count)));
    Slice::all(count)
        .filter(|slice| hashes.is_empty() || partitions.contains(&slice.partition))
        .collect()
}

/// Returns the numbers of slices that a table may have had, the highest first.
#[must_use]
pub fn counts_of(table: &Stream) -> Vec<u32> {
    let settled = table.definition.settled_partitions();
    let former = table.definition.schema.partitioning().former_counts();
    let counts = BTreeSet::from_iter(former.filter(|count| *count < settled).chain([1, settled]));
    counts.into_iter().rev().collect()
}

impl DataflowPlan {
    /// Returns the slice that the plan computes, unless it is of a view or of a whole table.
    #[must_use]
    pub fn slice(&self) -> Option<Slice> {
        (self.is_table && self.shard != 0).then(|| Slice::of_shard(self.shard))
    }

    /// Returns the first column of a table that copies can store in different ways, if it has one.
    #[must_use]
    pub fn first_added_column(&self) -> Option<usize> {
        self.is_table.then(|| self.streams[0].definition.schema.first_added_column())?
    }

    /// Leaves out the events of the keys that the partition of a slice has passed on to children.
    pub(crate) fn within_slice(&self, events: RecordBatch) -> Result<RecordBatch, SqlError> {
        let table = &self.streams[0];
        let Some(slice) = self.slice().filter(|_| table.definition.has_grown()) else {
            return Ok(events);
        };
        let keys = events.project(&table.definition.partition_by)?;
        let hashes = hashes_of(table, keys.columns())?.into_iter();
        let is_own =
            hashes.map(|hash| Some(partition_of_hash(hash, slice.count) == slice.partition));
        Ok(filter_record_batch(&events, &is_own.collect())?)
    }
}

impl CopyStatus {
    /// Returns true if the copy reads this partition of its streams.
    #[must_use]
    pub fn reads(&self, partition: PartitionNumber) -> bool {
        self.slice.is_none_or(|slice| slice.reads(partition))
    }
}

impl Shards {
    /// Like [`Shards::read`], for the slices [with some keys](with_keys).
    pub async fn read_slices(
        &self,
        floor: &Frontiers,
        need: Need,
        hashes: &[u64],
    ) -> Result<Option<RemoteRows>, SqlError> {
        let with_count = |count| Shards { slices: with_keys(count, hashes), ..self.clone() };
        let present = self.slices.len() as u32;
        let mut counts = counts_of(&self.plan.streams[0]);
        counts.retain(|count| *count != present);
        counts.insert(0, present);
        for count in counts {
            if let Some(rows) = with_count(count).read(floor, Need::Built).await? {
                return Ok(Some(rows));
            }
        }
        if need == Need::Any { with_count(present).read(floor, need).await } else { Ok(None) }
    }

    /// Returns the shards whose holders take the place of a copy that has left its node.
    #[must_use]
    pub fn successors(&self, shard: u32) -> Vec<u32> {
        let present = Vec::from_iter(self.slices.iter().map(|slice| slice.shard()));
        if present.is_empty() || present.contains(&shard) { vec![shard] } else { present }
    }
}
