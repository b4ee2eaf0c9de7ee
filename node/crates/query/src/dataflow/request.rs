//! What a statement asks of the node that maintains a shard.
//!
//! Layout, in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! version u8 = 1 | kind u8 | then, for the kinds 1 to 5:
//! reach, hold: view u64 | shard u32 | fingerprint u64 | frontiers
//! advance:     lease u64 | frontiers
//! scan:        lease u64 | list of (start bytes | end bytes)
//! audit:       view u64 | shard u32 | fingerprint u64
//! frontiers:   list of (stream u64 | list of (partition u32 | next offset u64))
//! ```

use std::collections::BTreeMap;

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::{Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::stream::Frontier;
use alluvium_views::dataflow::KeyRange;
use bytes::Bytes;

const VERSION: u8 = 1;

pub(crate) type Frontiers = BTreeMap<StreamId, Frontier>;

/// One shard of one generation, as the asking node has planned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShardId {
    pub(crate) view: ViewId,
    pub(crate) shard: u32,
    pub(crate) fingerprint: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ShardRequest {
    /// Advances the shard to at least these frontiers. The response is empty.
    Reach(ShardId, Frontiers),
    /// Stops the shard at or beyond these frontiers, for as long as the response stays open. That
    /// has the number of a lease, followed by the shard's progress.
    Hold(ShardId, Frontiers),
    /// Advances a held shard to exactly these frontiers. The response is its progress.
    Advance(u64, Frontiers),
    /// Reads a held shard. The rows in the response do not depend on how long the lease lasts.
    Scan(u64, Vec<KeyRange>),
    /// Audits the shard. The response is the row of `AUDIT VIEW`.
    Audit(ShardId),
}

impl ShardRequest {
    pub(crate) fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.u8(VERSION);
        match self {
            ShardRequest::Reach(id, frontiers) | ShardRequest::Hold(id, frontiers) => {
                writer.u8(if matches!(self, ShardRequest::Reach(..)) { 1 } else { 2 });
                id.encode(&mut writer);
                encode_frontiers(&mut writer, frontiers);
            }
            ShardRequest::Advance(lease, frontiers) => {
                writer.u8(3);
                writer.u64(*lease);
                encode_frontiers(&mut writer, frontiers);
            }
            ShardRequest::Scan(lease, ranges) => {
                writer.u8(4);
                writer.u64(*lease);
                writer.count(ranges.len());
                ranges.iter().flat_map(|it| [&it.start, &it.end]).for_each(|key| writer.bytes(key));
            }
            ShardRequest::Audit(id) => {
                writer.u8(5);
                id.encode(&mut writer);
            }
        }
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<ShardRequest, Malformed> {
        let reader = &mut Reader::new(bytes);
        reader.version(VERSION)?;
        let request = match reader.u8()? {
            1 => ShardRequest::Reach(ShardId::decode(reader)?, decode_frontiers(reader)?),
            2 => ShardRequest::Hold(ShardId::decode(reader)?, decode_frontiers(reader)?),
            3 => ShardRequest::Advance(reader.u64()?, decode_frontiers(reader)?),
            4 => {
                let lease = reader.u64()?;
                let ranges = (0..reader.count(8)?).map(|_| {
                    let (start, end) = (reader.bytes()?.into(), reader.bytes()?.into());
                    Ok(KeyRange { start, end, skipped: 0 })
                });
                ShardRequest::Scan(lease, ranges.collect::<Result<_, Malformed>>()?)
            }
            5 => ShardRequest::Audit(ShardId::decode(reader)?),
            found => {
                return Err(Malformed::Unknown { what: "request", found: found.into(), at: 1 });
            }
        };
        reader.end().map(|()| request)
    }
}

impl ShardId {
    fn encode(self, writer: &mut Writer) {
        writer.u64(self.view.0);
        writer.u32(self.shard);
        writer.u64(self.fingerprint);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<ShardId, Malformed> {
        Ok(ShardId {
            view: ViewId(reader.u64()?),
            shard: reader.u32()?,
            fingerprint: reader.u64()?,
        })
    }
}

fn encode_frontiers(writer: &mut Writer, frontiers: &Frontiers) {
    writer.count(frontiers.len());
    for (stream, frontier) in frontiers {
        writer.u64(stream.0);
        writer.count(frontier.0.len());
        for (partition, next) in &frontier.0 {
            writer.u32(partition.0);
            writer.u64(next.0);
        }
    }
}

fn decode_frontiers(reader: &mut Reader<'_>) -> Result<Frontiers, Malformed> {
    let mut frontiers = Frontiers::new();
    for _ in 0..reader.count(12)? {
        let frontier = frontiers.entry(StreamId(reader.u64()?)).or_default();
        for _ in 0..reader.count(12)? {
            frontier.0.insert(PartitionNumber(reader.u32()?), Offset(reader.u64()?));
        }
    }
    Ok(frontiers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_version_is_read() {
        let word = |value: u64| value.to_le_bytes().to_vec();
        let half = |value: u32| value.to_le_bytes().to_vec();
        let bytes = [vec![1, 3], word(7), half(1), word(9), half(1), half(2), word(500)].concat();
        let frontier = Frontier([(PartitionNumber(2), Offset(500))].into());
        let request = ShardRequest::Advance(7, [(StreamId(9), frontier)].into());
        assert_eq!(request.encode(), bytes);
        assert_eq!(ShardRequest::decode(&bytes), Ok(request));
    }
}
