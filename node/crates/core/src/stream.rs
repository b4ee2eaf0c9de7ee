//! Stream definitions and frontiers.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use crate::ids::{GroupId, Offset, PartitionNumber, StreamId, ViewId};
use crate::names::{derived_name, split_table_name};
use crate::schema::StreamSchema;
use crate::time::Time;

/// Maximum number of partitions in a stream.
pub const PARTITIONS_MAX: u32 = 1_024;

/// A stream's survival goal: the failure domain that can be lost without losing an acknowledged
/// event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Survive {
    /// One node.
    #[default]
    Node,
    /// One zone.
    Zone,
    /// One region.
    Region,
}

impl Survive {
    /// Returns the goal's name in SQL, which is also the key of the matching locality tier.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Survive::Node => "node",
            Survive::Zone => "zone",
            Survive::Region => "region",
        }
    }

    /// Parses a goal from its name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Survive> {
        [Survive::Node, Survive::Zone, Survive::Region].into_iter().find(|it| it.name() == name)
    }
}

/// A validated `CREATE STREAM` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamDefinition {
    /// The catalog name, as in [`crate::meta::check_table_name`].
    pub name: String,
    /// The columns.
    pub schema: StreamSchema,
    /// The schema indexes of the partition key columns. If empty, batches are distributed
    /// round-robin.
    pub partition_by: Vec<usize>,
    /// The schema index of the event time column.
    pub event_time: Option<usize>,
    /// The number of partitions, 1 to [`PARTITIONS_MAX`].
    pub partitions: u32,
    /// The retention period, by event time if the stream has one and by append time otherwise.
    /// `None` retains events forever.
    pub retention: Option<Duration>,
    /// The time for which events stay on disk if they are also in tiered storage. `None` is for as
    /// long as they are retained.
    pub local_retention: Option<Duration>,
    /// The replication factor.
    pub replicas: u32,
    /// The survival goal. For a zone or region, an event must be in two of them before it is
    /// acknowledged.
    pub survive: Survive,
    /// A placement constraint: replicas are placed only on nodes whose locality includes all these
    /// key-value tiers. Empty allows any node.
    pub locality: Vec<(String, String)>,
}

impl StreamDefinition {
    /// Returns the definition with a later version of its schema, which must still have the key
    /// columns and the event time.
    #[must_use]
    pub fn with_schema(&self, schema: StreamSchema) -> StreamDefinition {
        let moved = |index: &usize| {
            let stored = &self.schema.stored_columns()[*index];
            let found = schema.stored_columns().iter().position(|it| it.name == stored.name);
            found.expect("key columns and the event time are never dropped")
        };
        let partition_by = self.partition_by.iter().map(moved).collect();
        let event_time = self.event_time.as_ref().map(moved);
        StreamDefinition { schema, partition_by, event_time, ..self.clone() }
    }

    /// Returns the name of a table's primary key.
    #[must_use]
    pub fn key_name(&self) -> String {
        let derived = || derived_name(split_table_name(&self.name).1, &[], "pkey", &|_| false);
        self.schema.declarations().key_name.clone().unwrap_or_else(derived)
    }

    /// Returns true if every write must be a transaction. A unique value needs a lock, and a drawn
    /// key would send the retry of a batch to other partitions.
    #[must_use]
    pub fn needs_transactions(&self) -> bool {
        let is_drawn = |key: &usize| self.schema.columns()[*key].draws();
        self.schema.is_table()
            && (self.schema.uniques().next().is_some()
                || 1 < self.partitions && self.partition_by.iter().any(is_drawn))
    }

    /// Returns the stored name of the event time column.
    #[must_use]
    pub fn stored_event_time(&self) -> Option<&str> {
        Some(&self.schema.stored_columns().get(self.event_time?)?.name)
    }
}

/// A stream in the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stream {
    /// The stream's id. A stream that is dropped and recreated gets a new one.
    pub id: StreamId,
    /// The stream's definition.
    pub definition: StreamDefinition,
    /// The Raft group of each partition, by [`PartitionNumber`].
    pub groups: Vec<GroupId>,
    /// The creation time.
    pub created_at: Time,
}

impl Stream {
    /// Returns true if a frontier has more partitions, and so may be of a later version.
    #[must_use]
    pub fn lacks_partition_of(&self, frontier: &Frontier) -> bool {
        frontier.0.last_key_value().is_some_and(|(last, _)| self.definition.partitions <= last.0)
    }

    /// Returns each partition's number and Raft group.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionNumber, GroupId)> + '_ {
        (0..).map(PartitionNumber).zip(self.groups.iter().copied())
    }
}

/// An exclusive end offset for each partition of a stream, which identifies a prefix of the stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frontier(pub BTreeMap<PartitionNumber, Offset>);

impl Frontier {
    /// Adds those of the partitions that it omits, at offset 0.
    pub fn include(&mut self, partitions: impl IntoIterator<Item = PartitionNumber>) {
        for partition in partitions {
            self.0.entry(partition).or_default();
        }
    }

    /// Advances each partition's offset to the greater of the two.
    pub fn merge(&mut self, other: &Frontier) {
        for (&partition, &offset) in &other.0 {
            let mine = self.0.entry(partition).or_insert(offset);
            *mine = (*mine).max(offset);
        }
    }
}

/// A frontier as clients write it, with the name of its stream: `rides=0:41230,1:7@17`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedFrontier {
    /// The stream's name.
    pub stream: String,
    /// The offsets.
    pub frontier: Frontier,
    /// The view generation that reported the frontier, if one follows the offsets.
    pub view: Option<ViewId>,
}

/// A text is not a [`NamedFrontier`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a frontier is STREAM=PARTITION:OFFSET,…, such as flights=0:41230,1:41199")]
pub struct BadFrontier;

impl FromStr for NamedFrontier {
    type Err = BadFrontier;

    fn from_str(text: &str) -> Result<NamedFrontier, BadFrontier> {
        let (stream, rest) = text.split_once('=').ok_or(BadFrontier)?;
        let (pairs, view) = match rest.split_once('@') {
            None => (rest, None),
            Some((pairs, view)) => (pairs, Some(ViewId(view.parse().map_err(|_| BadFrontier)?))),
        };
        let mut frontier = Frontier::default();
        for pair in pairs.split(',') {
            let (partition, offset) = pair.split_once(':').ok_or(BadFrontier)?;
            let partition = PartitionNumber(partition.parse().map_err(|_| BadFrontier)?);
            let offset = Offset(offset.parse().map_err(|_| BadFrontier)?);
            frontier.0.insert(partition, offset);
        }
        Ok(NamedFrontier { stream: stream.into(), frontier, view })
    }
}

/// A snapshot of the streams in the catalog, by name.
pub type StreamCatalog = Arc<BTreeMap<String, Arc<Stream>>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frontier_is_parsed_with_or_without_a_generation() {
        let offsets = [(PartitionNumber(0), Offset(41)), (PartitionNumber(1), Offset(7))];
        for (text, view) in [("rides=0:41,1:7", None), ("rides=0:41,1:7@17", Some(ViewId(17)))] {
            let frontier = Frontier(offsets.into());
            let expected = NamedFrontier { stream: "rides".into(), frontier, view };
            assert_eq!(text.parse::<NamedFrontier>(), Ok(expected));
        }
        for text in ["0:1", "rides=", "rides=0", "rides=0:-1", "rides=0:1,", "rides=0:1@"] {
            assert_eq!(text.parse::<NamedFrontier>(), Err(BadFrontier), "{text}");
        }
    }
}
