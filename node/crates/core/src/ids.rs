//! Newtypes for ids, log indexes, offsets and sequence numbers.

use std::fmt;

/// Defines a `u64` newtype that identifies one kind of object and is never reused.
macro_rules! id {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

id!(
    /// A node's id. The meta group assigns one to each data directory.
    NodeId,
    "n"
);
id!(
    /// A Raft group's id. A group is either the meta group or one partition of a stream.
    GroupId,
    "g"
);
id!(
    /// A stream's id, independent of its name.
    StreamId,
    "s"
);
id!(
    /// The id of one generation of a view. Rebuilding or replacing a view assigns a new id.
    ViewId,
    "v"
);
id!(
    /// A producer's id, independent of its name.
    ProducerId,
    "p"
);
id!(
    /// A segment's id on this node. It is never reused, even after the segment is deleted.
    SegmentId,
    "seg"
);
id!(
    /// The id of a pending request to a replica on this node.
    RequestId,
    "r"
);
id!(
    /// The index of an entry in a Raft log, starting at 1.
    Index,
    "i"
);
id!(
    /// A Raft term.
    Term,
    "t"
);

impl GroupId {
    /// The meta group, which replicates the catalog and the cluster membership.
    pub const META: GroupId = GroupId(0);
}

impl ProducerId {
    /// The first id reserved for nodes. The meta group's counter never reaches it.
    const FIRST_OF_NODES: u64 = 1 << 63;

    /// The first of those ids that stands for a Kafka producer. No node id reaches it.
    const FIRST_OF_KAFKA: u64 = 3 << 62;

    /// The first of the ids under which a named producer mirrors a topic. No node id reaches it.
    const FIRST_OF_MIRRORS: u64 = 5 << 61;

    /// Returns the id under which this named producer chooses the offsets of its events.
    #[must_use]
    pub fn as_mirror(self) -> ProducerId {
        ProducerId(ProducerId::FIRST_OF_MIRRORS | self.0)
    }

    /// Returns the named producer, if this id is one of [`ProducerId::as_mirror`].
    #[must_use]
    pub fn of_mirror(self) -> Option<ProducerId> {
        self.0
            .checked_sub(ProducerId::FIRST_OF_MIRRORS)
            .filter(|_| !self.is_kafka())
            .map(ProducerId)
    }

    /// Returns the id of the Kafka producer whose identity has this hash.
    #[must_use]
    pub fn of_kafka(hash: u64) -> ProducerId {
        ProducerId(ProducerId::FIRST_OF_KAFKA | hash)
    }

    /// Returns true if the id belongs to a Kafka producer, whose sequence numbers count records.
    #[must_use]
    pub fn is_kafka(self) -> bool {
        ProducerId::FIRST_OF_KAFKA <= self.0
    }

    /// Returns the producer id with which a node forwards appends, which makes its retries
    /// idempotent. The second argument distinguishes the node's concurrent producers in one
    /// partition.
    #[must_use]
    pub fn of_node(node: NodeId, slot: u8) -> ProducerId {
        ProducerId(ProducerId::FIRST_OF_NODES | (node.0 << 8) | u64::from(slot))
    }

    /// Returns true if the id was chosen by a node, for itself or for a Kafka client, and
    /// does not belong to a named producer.
    #[must_use]
    pub fn is_node(self) -> bool {
        ProducerId::FIRST_OF_NODES <= self.0
    }
}

impl Index {
    /// Returns the next index.
    #[must_use]
    pub fn next(self) -> Index {
        Index(self.0.checked_add(1).expect("no log holds 2^64 entries"))
    }
}

/// The zero-based number of a partition within its stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionNumber(pub u32);

impl fmt::Display for PartitionNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The position of an event in its partition. Offsets are dense, start at 0 and are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Offset(pub u64);

impl Offset {
    /// The offset of the first event of every partition.
    pub const ZERO: Offset = Offset(0);

    /// Returns the offset after `event_count` more events.
    #[must_use]
    pub fn advance(self, event_count: u64) -> Offset {
        Offset(self.0.checked_add(event_count).expect("no partition holds 2^64 events"))
    }

    /// Returns the number of events in `[start, self)`, or 0 if `start` is not before `self`.
    #[must_use]
    pub fn since(self, start: Offset) -> u64 {
        self.0.saturating_sub(start.0)
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A producer's epoch. Reopening a producer raises it and fences all earlier epochs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u32);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The sequence number of a producer's batch. It starts at 0, increases by 1 per batch, and
/// continues across epochs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sequence(pub u64);

impl Sequence {
    /// Returns the next sequence number.
    #[must_use]
    pub fn next(self) -> Sequence {
        Sequence(self.0.checked_add(1).expect("no producer sends 2^64 batches"))
    }
}

impl fmt::Display for Sequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
