//! What follows from the [growths](crate::schema::partitioning) of a stream for writers and
//! readers.
//!
//! A reader keeps the order of each key if it reads the [ancestors](StreamDefinition::ancestors) of
//! a partition up to their splits before it reads that partition.

use crate::ids::{Offset, PartitionNumber};
use crate::schema::ColumnType;
use crate::schema::partitioning::Partitioner;
use crate::stream::{Frontier, StreamDefinition};

/// The number of partitions over which a write was routed, or 0 if its stream had never grown. A
/// partition that has split refuses writes with an earlier routing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Routing(pub u32);

impl Routing {
    /// The routing of a write without keys, which no partition refuses.
    pub const ANY: Routing = Routing(u32::MAX);
}

impl StreamDefinition {
    /// Returns true if the stream has more partitions than it was created with.
    #[must_use]
    pub fn has_grown(&self) -> bool {
        self.first_partitions() != self.partitions
    }

    /// Returns true if the newest partitions take no events yet.
    #[must_use]
    pub fn is_growing(&self) -> bool {
        self.schema.partitioning().growing_from.is_some()
    }

    /// Returns the number of partitions with which the stream was created.
    #[must_use]
    pub fn first_partitions(&self) -> u32 {
        self.schema.partitioning().former_counts().next().unwrap_or(self.partitions)
    }

    /// Returns the number of partitions that take events.
    #[must_use]
    pub fn routed_partitions(&self) -> u32 {
        self.schema.partitioning().growing_from.unwrap_or(self.partitions)
    }

    /// Returns the number of partitions that a table had when it last settled.
    #[must_use]
    pub fn settled_partitions(&self) -> u32 {
        self.first_partitions().max(self.schema.partitioning().settled.len() as u32)
    }

    /// Returns true for a table whose rows may have their last events in former partitions.
    #[must_use]
    pub fn is_unsettled(&self) -> bool {
        self.schema.is_table() && self.settled_partitions() != self.partitions
    }

    /// Returns the routing of the writes that follow this definition.
    #[must_use]
    pub fn routing(&self) -> Routing {
        let has_split = !self.schema.partitioning().splits.is_empty();
        Routing(if has_split { self.routed_partitions() } else { 0 })
    }

    /// Returns this definition with the partitions of a later one.
    #[must_use]
    pub fn partitioned_like(&self, later: &StreamDefinition) -> StreamDefinition {
        let mut definition = StreamDefinition { partitions: later.partitions, ..self.clone() };
        definition.schema.partitioning_mut().clone_from(later.schema.partitioning());
        definition
    }

    /// Returns the parent of a partition, the parent of that and so on, each with its split.
    pub fn ancestors(
        &self,
        mut partition: PartitionNumber,
    ) -> impl Iterator<Item = (PartitionNumber, Offset)> {
        let is_routed = partition.0 < self.routed_partitions();
        self.schema.partitioning().splits.iter().rev().filter_map(move |splits| {
            let count = splits.len() as u32;
            (is_routed && count <= partition.0).then(|| {
                partition.0 %= count;
                (partition, splits[partition.0 as usize])
            })
        })
    }

    /// Returns true if a reader at `reached` has all events that precede those of a partition.
    #[must_use]
    pub fn may_read(&self, partition: PartitionNumber, reached: &Frontier) -> bool {
        self.ancestors(partition)
            .all(|(ancestor, split)| split <= reached.0.get(&ancestor).copied().unwrap_or_default())
    }

    /// Returns the splits of a partition, oldest first.
    pub fn splits_of(&self, partition: PartitionNumber) -> impl Iterator<Item = Offset> {
        let growths = self.schema.partitioning().splits.iter();
        growths.filter_map(move |splits| splits.get(partition.0 as usize).copied())
    }

    /// Returns the offset that even a stale read must reach. It could otherwise have a child's
    /// events without those before them, or lack a row that has moved.
    #[must_use]
    pub fn growth_floor(&self, partition: PartitionNumber) -> Option<Offset> {
        let settled = self.schema.partitioning().settled.get(partition.0 as usize).copied();
        self.splits_of(partition).chain(settled).max()
    }

    /// Returns the partition for a number, such that each growth leaves it there or moves it to a
    /// child. After growths to multiples, that is its remainder.
    #[must_use]
    pub fn partition_of_turn(&self, turn: u64) -> PartitionNumber {
        let mut count = u64::from(self.first_partitions());
        let mut partition = turn % count;
        let mut rest = turn / count;
        let counts = self.schema.partitioning().former_counts().chain([self.routed_partitions()]);
        for grown in counts.map(u64::from) {
            let family_size = (grown - partition).div_ceil(count);
            partition += count * (rest % family_size);
            rest /= family_size;
            count = grown;
        }
        PartitionNumber(partition as u32)
    }

    /// Checks that the partitioning fits the rest of the definition.
    ///
    /// # Errors
    /// Returns the cause and the remedy.
    pub fn check_partitioning(&self) -> Result<(), String> {
        let name = &self.name;
        let partitioning = self.schema.partitioning();
        let counts = Vec::from_iter(partitioning.former_counts().chain([self.partitions]));
        for (&before, &after) in counts.iter().zip(&counts[1..]) {
            if before == 0 || after <= before {
                return Err(format!(
                    "\"{name}\" has {before} partitions, and their number can only grow; to have \
                     fewer, create another one and copy the rows"
                ));
            }
            if !self.partition_by.is_empty() && !after.is_multiple_of(before) {
                return Err(format!(
                    "\"{name}\" has a key, so its {before} partitions can grow only to a multiple, \
                     such as {}",
                    u64::from(after).next_multiple_of(before.into())
                ));
            }
        }
        if !counts.contains(&self.settled_partitions()) {
            return Err(format!("\"{name}\" has settled with partitions that it never had"));
        }
        if partitioning.is_everywhere && !self.schema.is_table() {
            return Err("everywhere is an option of a table with a primary key".into());
        }
        let is_bytes = |key: usize| {
            matches!(self.schema.columns()[key].column_type, ColumnType::Text | ColumnType::Bytes)
        };
        let has_record_key = matches!(self.partition_by[..], [key] if is_bytes(key));
        if partitioning.partitioner == Partitioner::Murmur2
            && (self.schema.is_table() || !has_record_key)
        {
            return Err(
                "partitioner = 'murmur2' needs a stream whose PARTITION BY names one TEXT \
                        or BYTEA column"
                    .into(),
            );
        }
        Ok(())
    }
}
