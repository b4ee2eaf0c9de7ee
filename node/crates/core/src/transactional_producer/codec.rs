//! The encodings of a transactional id and of its uncommitted batches.
//!
//! ```text
//! producer: version u8 = 1 | cluster text | optional identity | optional predecessor
//!           | timeout ms u32 | since i64
//!           | list of (topic text | partition u32 | next u32 | record count u32) | phase
//! identity: id i64 | epoch u16
//! phase:    u8: 0 ready, 1 committed, 2 aborted, 3 open: chunk count u32 | byte count u64
//!           | list of (owner text | group text | stream u64 | partition u32 | offset u64 | text)
//! batch:    version u8 = 1 | stream u64 | partition u32 | payload bytes
//! ```

use std::time::Duration;

use bytes::Bytes;

use super::{GroupPartition, Identity, OpenTransaction, Outcome, Phase, Producer, Progress};
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{Offset, PartitionNumber, StreamId};
use crate::time::Time;

const VERSION: u8 = 1;

/// The rows of one batch of records. The chunks of a transaction, joined, are a series of these.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagedBatch {
    /// The stream.
    pub stream: StreamId,
    /// The partition that the client chose.
    pub partition: PartitionNumber,
    /// The rows, encoded as in the stream's log.
    pub payload: Bytes,
}

impl StagedBatch {
    /// Appends the batch to a series.
    pub fn encode(&self, writer: &mut Writer) {
        writer.u8(VERSION);
        writer.u64(self.stream.0);
        writer.u32(self.partition.0);
        writer.bytes(&self.payload);
    }

    /// Decodes a series of batches.
    pub fn decode_all(bytes: &Bytes) -> Result<Vec<StagedBatch>, Malformed> {
        let mut reader = Reader::new(bytes);
        let mut batches = Vec::new();
        while reader.remaining() != 0 {
            reader.version(VERSION)?;
            batches.push(StagedBatch {
                stream: StreamId(reader.u64()?),
                partition: PartitionNumber(reader.u32()?),
                payload: bytes.slice_ref(reader.bytes()?),
            });
        }
        Ok(batches)
    }
}

impl Producer {
    /// Encodes the state.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::new();
        writer.u8(VERSION);
        writer.text(&self.cluster);
        for identity in [self.identity, self.predecessor] {
            writer.flag(identity.is_some());
            if let Some(Identity { id, epoch }) = identity {
                writer.i64(id);
                writer.u16(epoch.cast_unsigned());
            }
        }
        writer.u32(u32::try_from(self.timeout.as_millis()).unwrap_or(u32::MAX));
        writer.i64(self.since.0);
        writer.count(self.sequences.len());
        for ((topic, partition), progress) in &self.sequences {
            writer.text(topic);
            writer.u32(partition.0);
            writer.u32(progress.next);
            writer.u32(progress.record_count);
        }
        match &self.phase {
            Phase::Ready => writer.u8(0),
            Phase::Ended(Outcome::Commit) => writer.u8(1),
            Phase::Ended(Outcome::Abort) => writer.u8(2),
            Phase::Open(open) => {
                writer.u8(3);
                encode_open(&mut writer, open);
            }
        }
        writer.finish()
    }

    /// Decodes a state.
    pub fn decode(bytes: &[u8]) -> Result<Producer, Malformed> {
        let reader = &mut Reader::new(bytes);
        reader.version(VERSION)?;
        let mut producer = Producer {
            cluster: reader.text()?.to_owned(),
            identity: decode_identity(reader)?,
            predecessor: decode_identity(reader)?,
            timeout: Duration::from_millis(reader.u32()?.into()),
            since: Time(reader.i64()?),
            ..Producer::default()
        };
        for _ in 0..reader.count(16)? {
            let place = (reader.text()?.to_owned(), PartitionNumber(reader.u32()?));
            let progress = Progress { next: reader.u32()?, record_count: reader.u32()? };
            producer.sequences.insert(place, progress);
        }
        let at = reader.position();
        producer.phase = match reader.u8()? {
            0 => Phase::Ready,
            1 => Phase::Ended(Outcome::Commit),
            2 => Phase::Ended(Outcome::Abort),
            3 => Phase::Open(decode_open(reader)?),
            found => return Err(Malformed::Unknown { what: "phase", found: found.into(), at }),
        };
        reader.end()?;
        Ok(producer)
    }
}

fn decode_identity(reader: &mut Reader<'_>) -> Result<Option<Identity>, Malformed> {
    if !reader.flag()? {
        return Ok(None);
    }
    Ok(Some(Identity { id: reader.i64()?, epoch: reader.u16()?.cast_signed() }))
}

fn encode_open(writer: &mut Writer, open: &OpenTransaction) {
    writer.u32(open.chunk_count);
    writer.u64(open.byte_count);
    writer.count(open.offsets.len());
    for (place, (offset, metadata)) in &open.offsets {
        place.group.iter().for_each(|name| writer.text(name));
        writer.u64(place.stream.0);
        writer.u32(place.partition.0);
        writer.u64(offset.0);
        writer.text(metadata);
    }
}

fn decode_open(reader: &mut Reader<'_>) -> Result<OpenTransaction, Malformed> {
    let mut open = OpenTransaction {
        chunk_count: reader.u32()?,
        byte_count: reader.u64()?,
        ..OpenTransaction::default()
    };
    for _ in 0..reader.count(32)? {
        let place = GroupPartition {
            group: [reader.text()?.to_owned(), reader.text()?.to_owned()],
            stream: StreamId(reader.u64()?),
            partition: PartitionNumber(reader.u32()?),
        };
        open.offsets.insert(place, (Offset(reader.u64()?), reader.text()?.to_owned()));
    }
    Ok(open)
}

#[cfg(test)]
mod fuzz {
    use super::super::tests::{STORED_BATCH, STORED_PRODUCER};
    use super::*;

    #[test]
    fn transactional_producer() {
        let target =
            cluster_fuzz::Target::new("transactional_producer", env!("CARGO_MANIFEST_DIR"));
        target.run(vec![STORED_PRODUCER.to_vec(), STORED_BATCH.to_vec()], |input| {
            drop(StagedBatch::decode_all(&Bytes::copy_from_slice(input)));
            if let Ok(mut producer) = Producer::decode(input) {
                producer.expire(Time(1 << 50));
                assert_eq!(Producer::decode(&producer.encode()), Ok(producer));
            }
        });
    }
}
