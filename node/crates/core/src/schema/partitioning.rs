//! How a stream places its keys, and how it has gained partitions (ADR 0032).
//!
//! When a stream grows from n partitions, the new partition q is a *child* of partition q mod n. It
//! takes over some keys of that *parent* at an offset, the *split*. No key moves in any other way.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! version u8 = 1 | murmur2 flag | everywhere flag | growing from u32, or 0
//! | splits: list of (list of offset u64) | settled: list of offset u64
//! ```

use super::StreamSchema;
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::Offset;

const VERSION: u8 = 1;

/// The hash by which a stream places its keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Partitioner {
    /// See [`crate::routing`].
    #[default]
    Xxh64,
    /// That of Kafka's Java producer.
    Murmur2,
}

/// The placement of a stream's keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitioning {
    /// The hash of the keys.
    pub partitioner: Partitioner,
    /// True for a table whose rows every node keeps.
    pub is_everywhere: bool,
    /// The former number of partitions, while the new ones exist and take no events yet.
    pub growing_from: Option<u32>,
    /// For each finished growth, the split of each partition that existed before it.
    pub splits: Vec<Vec<Offset>>,
    /// The ends of a table's partitions when it last *settled* after a growth. From there on, the
    /// last event of each row is in the partition of its key.
    pub settled: Vec<Offset>,
}

impl Partitioning {
    /// Returns the number of partitions before each growth, oldest first.
    pub fn former_counts(&self) -> impl Iterator<Item = u32> {
        self.splits.iter().map(|splits| splits.len() as u32).chain(self.growing_from)
    }

    pub(crate) fn encode(&self, writer: &mut Writer) {
        writer.u8(VERSION);
        writer.flag(self.partitioner == Partitioner::Murmur2);
        writer.flag(self.is_everywhere);
        writer.u32(self.growing_from.unwrap_or(0));
        writer.count(self.splits.len());
        for offsets in self.splits.iter().chain([&self.settled]) {
            encode_offsets(writer, offsets);
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Partitioning, Malformed> {
        reader.version(VERSION)?;
        let partitioner = if reader.flag()? { Partitioner::Murmur2 } else { Partitioner::Xxh64 };
        let is_everywhere = reader.flag()?;
        let growing_from = Some(reader.u32()?).filter(|count| *count != 0);
        let splits = (0..reader.count(4)?).map(|_| decode_offsets(reader));
        let splits = splits.collect::<Result<_, _>>()?;
        let settled = decode_offsets(reader)?;
        Ok(Partitioning { partitioner, is_everywhere, growing_from, splits, settled })
    }
}

impl StreamSchema {
    /// Returns the placement of the stream's keys.
    pub fn partitioning(&self) -> &Partitioning {
        &self.history.partitioning
    }

    /// Like [`StreamSchema::partitioning`], to change it.
    pub fn partitioning_mut(&mut self) -> &mut Partitioning {
        &mut self.history.partitioning
    }
}

pub(crate) fn encode_offsets(writer: &mut Writer, offsets: &[Offset]) {
    writer.count(offsets.len());
    offsets.iter().for_each(|offset| writer.u64(offset.0));
}

pub(crate) fn decode_offsets(reader: &mut Reader<'_>) -> Result<Vec<Offset>, Malformed> {
    (0..reader.count(8)?).map(|_| reader.u64().map(Offset)).collect()
}
