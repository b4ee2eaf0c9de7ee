//! The parts in which nodes keep the rows of a table (ADR 0031).

use crate::ids::{PartitionNumber, ViewId};
use crate::stream::PARTITIONS_MAX;

/// The rows that one partition of a table had when the table had `count` partitions. After a
/// growth, the slice also reads the children of that partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slice {
    /// The number of slices that make up the table.
    pub count: u32,
    /// The partition whose replicas keep it.
    pub partition: PartitionNumber,
}

impl Slice {
    /// All rows.
    pub const WHOLE: Slice = Slice { count: 1, partition: PartitionNumber(0) };

    /// Returns the slices of a table that has `count` of them.
    pub fn all(count: u32) -> impl Iterator<Item = Slice> {
        (0..count).map(move |number| Slice { count, partition: PartitionNumber(number) })
    }

    /// Returns the number under which its copies are stored. That of the whole table is 0.
    #[must_use]
    pub fn shard(self) -> u32 {
        (self.count - 1) * PARTITIONS_MAX + self.partition.0
    }

    /// The inverse of [`Slice::shard`].
    #[must_use]
    pub fn of_shard(shard: u32) -> Slice {
        Slice {
            count: shard / PARTITIONS_MAX + 1,
            partition: PartitionNumber(shard % PARTITIONS_MAX),
        }
    }

    /// Returns the slice that a copy has, unless that is of a view or of a whole table.
    #[must_use]
    pub fn of_copy(view: ViewId, shard: u32) -> Option<Slice> {
        (view.is_table() && shard != 0).then(|| Slice::of_shard(shard))
    }

    /// Returns true if the slice gets the events of a partition.
    #[must_use]
    pub fn reads(self, partition: PartitionNumber) -> bool {
        partition.0 % self.count == self.partition.0
    }
}
