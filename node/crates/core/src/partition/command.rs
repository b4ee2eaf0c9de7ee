//! Partition commands and their encoding.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! version u8 = 1 | kind u8
//! kind 1, append: part count u16 | payload length u32 | appended_at i64
//!                 each part:       has producer flag | event count u32
//!                 with a producer: producer u64 | epoch u32 | sequence u64 | position u64
//!                 zero padding to a multiple of 64, then the payload (both omitted if empty)
//! kind 2, retain: start u64
//! kind 3, clock:  now i64
//! kind 4, fence:  producer u64 | epoch u32 | now i64
//! kind 5, expire: list of producer u64
//! kind 6, exempt: end u64 | newest event i64
//! kind 7, transact: an entry, as in `transaction/codec.rs`
//! kind 8, hold:   serial u64
//! kind 20, routed append: routing u32 | as kind 1
//! kind 21, split: routing u32 | now i64
//! kind 22, inherit: routing u32 | end u64 | time i64 | producers, as in a checkpoint
//!                 | has applied an expire command flag
//! ```
//!
//! The payload starts at a multiple of 64 bytes, so an Arrow reader can use the columns in place if
//! the buffer itself is aligned. Decoding does not copy the payload.

use bytes::Bytes;

use super::retention::Exempt;
use super::split::Parent;
use crate::codec::{Malformed, Reader, Writer};
use crate::growth::Routing;
use crate::ids::{Epoch, Offset, ProducerId};
pub use crate::producer_sequence::ProducerSequence;
use crate::replica::CorruptCommand;
use crate::time::Time;
use crate::transaction::Entry;

/// A command in a partition's Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Appends events.
    Append(Append),
    /// Appends events to a stream that has grown.
    Routed(Routing, Append),
    /// Refuses the writes of earlier routings from now on. The owner repeats it until it has fixed
    /// the split, for which staged transactions must be decided.
    Split {
        /// The new routing.
        routing: Routing,
        /// The leader's clock.
        now: Time,
    },
    /// Gives a new partition the state of its parent. Only the first such command counts.
    Inherit(Parent),
    /// Advances the log start offset, discarding the events before `start`.
    Retain {
        /// The first offset to keep.
        start: Offset,
    },
    /// Records that a dataflow holds the events, so that an owner whose catalog lacks the hold
    /// deletes none. It requires cluster version [`crate::meta::version::DATAFLOW_HISTORY`].
    Hold {
        /// The number that the catalog has given the hold.
        serial: u64,
    },
    /// Advances the partition's time without an append, and expires idle producers.
    Clock {
        /// The leader's clock.
        now: Time,
    },
    /// Forgets those of the listed producers that are idle. From the first such command on, no
    /// other producer expires, except those of forwarding nodes. It requires cluster version
    /// [`crate::meta::KEEPS_HISTORY`].
    Expire {
        /// Producers that are anonymous or were dropped.
        producers: Vec<ProducerId>,
    },
    /// Records the events that keep the retention rule of an older release. Only the first such
    /// command counts. It requires cluster version [`crate::meta::version::RETENTION_EXEMPTIONS`].
    Exempt(Exempt),
    /// Applies steps of transactions. It requires cluster version
    /// [`crate::meta::version::TRANSACTIONS`].
    Transact(Entry),
    /// Starts a new producer epoch and fences all earlier ones. Returns the producer's state, so
    /// that it can resume where it stopped.
    Fence {
        /// The producer's id.
        producer: ProducerId,
        /// The new epoch.
        epoch: Epoch,
        /// The leader's clock.
        now: Time,
    },
}

/// Sub-batches from several callers, appended as one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The time at which the leader accepted them.
    pub appended_at: Time,
    /// The sub-batches in order, at most [`PARTS_MAX`].
    pub parts: Vec<Part>,
    /// The events of all sub-batches in order, encoded by the shell. May be empty if there are no
    /// events.
    pub payload: Bytes,
}

/// A sub-batch: the share of one caller's batch that is routed to this partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The producer sequence, used for deduplication. Without it, a retry is appended again.
    pub producer: Option<ProducerSequence>,
    /// The number of events. An empty sub-batch still consumes its sequence number.
    pub event_count: u32,
}

/// Maximum number of sub-batches in one append. It exceeds the number of callers that wait on one
/// partition at a time, and fits the `u16` in the encoding.
pub const PARTS_MAX: usize = 16_384;

/// The alignment of the payload within an encoded command.
pub const PAYLOAD_ALIGNMENT: usize = 64;

const VERSION: u8 = 1;
const KIND_APPEND: u8 = 1;
const KIND_RETAIN: u8 = 2;
const KIND_CLOCK: u8 = 3;
const KIND_FENCE: u8 = 4;
const KIND_EXPIRE: u8 = 5;
const KIND_EXEMPT: u8 = 6;
const KIND_TRANSACT: u8 = 7;
const KIND_HOLD: u8 = 8;
const KIND_ROUTED: u8 = 20;
const KIND_SPLIT: u8 = 21;
const KIND_INHERIT: u8 = 22;

const HEADER_BYTES: usize = 16;
const PART_BYTES_MIN: usize = 5;
const PART_BYTES_MAX: usize = PART_BYTES_MIN + 28;

impl Command {
    /// Encodes the command.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Command::Append(append) => append.encode(None),
            Command::Routed(routing, append) => append.encode(Some(*routing)),
            Command::Split { routing, now } => {
                let mut writer = begin(KIND_SPLIT, HEADER_BYTES);
                writer.u32(routing.0);
                writer.i64(now.0);
                writer.finish()
            }
            Command::Inherit(parent) => {
                let mut writer = begin(KIND_INHERIT, 2 * HEADER_BYTES);
                parent.encode(&mut writer);
                writer.finish()
            }
            Command::Retain { start } => {
                let mut writer = begin(KIND_RETAIN, HEADER_BYTES);
                writer.u64(start.0);
                writer.finish()
            }
            Command::Hold { serial } => {
                let mut writer = begin(KIND_HOLD, HEADER_BYTES);
                writer.u64(*serial);
                writer.finish()
            }
            Command::Clock { now } => {
                let mut writer = begin(KIND_CLOCK, HEADER_BYTES);
                writer.i64(now.0);
                writer.finish()
            }
            Command::Expire { producers } => {
                let mut writer = begin(KIND_EXPIRE, HEADER_BYTES + 8 * producers.len());
                writer.count(producers.len());
                producers.iter().for_each(|producer| writer.u64(producer.0));
                writer.finish()
            }
            Command::Transact(entry) => {
                let mut writer = begin(KIND_TRANSACT, 2 * HEADER_BYTES);
                entry.encode(&mut writer);
                writer.finish()
            }
            Command::Exempt(exempt) => {
                let mut writer = begin(KIND_EXEMPT, 2 * HEADER_BYTES);
                encode_exempt(&mut writer, *exempt);
                writer.finish()
            }
            Command::Fence { producer, epoch, now } => {
                let mut writer = begin(KIND_FENCE, 2 * HEADER_BYTES);
                writer.u64(producer.0);
                writer.u32(epoch.0);
                writer.i64(now.0);
                writer.finish()
            }
        }
    }

    /// Decodes a command. An append's payload is a slice of `bytes`, not a copy.
    pub fn decode(bytes: &Bytes) -> Result<Command, CorruptCommand> {
        decode(bytes)
            .map_err(|malformed| CorruptCommand::new(format!("partition command: {malformed}")))
    }
}

impl Append {
    /// Returns the total number of events.
    #[must_use]
    pub fn event_count(&self) -> u64 {
        self.parts.iter().map(|part| u64::from(part.event_count)).sum()
    }

    /// Returns the command for events with this routing.
    #[must_use]
    pub fn routed(self, routing: Routing) -> Command {
        if routing == Routing::default() {
            Command::Append(self)
        } else {
            Command::Routed(routing, self)
        }
    }

    fn encode(&self, routing: Option<Routing>) -> Bytes {
        assert!(self.parts.len() <= PARTS_MAX, "the shell splits appends at PARTS_MAX parts");
        let head_bytes = HEADER_BYTES + PART_BYTES_MAX * self.parts.len() + PAYLOAD_ALIGNMENT;
        let kind = if routing.is_some() { KIND_ROUTED } else { KIND_APPEND };
        let mut writer = begin(kind, head_bytes + size_of::<Routing>() + self.payload.len());
        routing.iter().for_each(|routing| writer.u32(routing.0));
        writer.u16(u16::try_from(self.parts.len()).expect("PARTS_MAX fits"));
        writer.count(self.payload.len());
        writer.i64(self.appended_at.0);
        for part in &self.parts {
            writer.flag(part.producer.is_some());
            writer.u32(part.event_count);
            if let Some(stamp) = &part.producer {
                stamp.encode(&mut writer);
            }
        }
        if !self.payload.is_empty() {
            writer.pad(PAYLOAD_ALIGNMENT);
            writer.raw(&self.payload);
        }
        writer.finish()
    }
}

fn begin(kind: u8, capacity: usize) -> Writer {
    let mut writer = Writer::with_capacity(capacity);
    writer.u8(VERSION);
    writer.u8(kind);
    writer
}

fn decode(bytes: &Bytes) -> Result<Command, Malformed> {
    let mut reader = Reader::new(bytes);
    reader.version(VERSION)?;
    let at = reader.position();
    let command = match reader.u8()? {
        KIND_APPEND => Command::Append(decode_append(&mut reader, bytes)?),
        KIND_ROUTED => Command::Routed(Routing(reader.u32()?), decode_append(&mut reader, bytes)?),
        KIND_SPLIT => Command::Split { routing: Routing(reader.u32()?), now: Time(reader.i64()?) },
        KIND_INHERIT => Command::Inherit(Parent::decode(&mut reader)?),
        KIND_RETAIN => Command::Retain { start: Offset(reader.u64()?) },
        KIND_HOLD => Command::Hold { serial: reader.u64()? },
        KIND_CLOCK => Command::Clock { now: Time(reader.i64()?) },
        KIND_EXPIRE => {
            let producers = (0..reader.count(8)?).map(|_| reader.u64().map(ProducerId));
            Command::Expire { producers: producers.collect::<Result<_, _>>()? }
        }
        KIND_EXEMPT => Command::Exempt(decode_exempt(&mut reader)?),
        KIND_TRANSACT => Command::Transact(Entry::decode(&mut reader)?),
        KIND_FENCE => Command::Fence {
            producer: ProducerId(reader.u64()?),
            epoch: Epoch(reader.u32()?),
            now: Time(reader.i64()?),
        },
        found => {
            let what = "kind of partition command";
            return Err(Malformed::Unknown { what, found: u64::from(found), at });
        }
    };
    reader.end()?;
    Ok(command)
}

pub(super) fn encode_exempt(writer: &mut Writer, exempt: Exempt) {
    writer.u64(exempt.end.0);
    writer.i64(exempt.newest_event.0);
}

pub(super) fn decode_exempt(reader: &mut Reader<'_>) -> Result<Exempt, Malformed> {
    Ok(Exempt { end: Offset(reader.u64()?), newest_event: Time(reader.i64()?) })
}

fn decode_append(reader: &mut Reader<'_>, bytes: &Bytes) -> Result<Append, Malformed> {
    let part_count = usize::from(reader.u16()?);
    if PARTS_MAX < part_count {
        return Err(Malformed::inconsistent(format!("{part_count} parts in one append")));
    }
    let payload_bytes = reader.u32()? as usize;
    let appended_at = Time(reader.i64()?);
    let mut parts = Vec::with_capacity(part_count.min(reader.remaining() / PART_BYTES_MIN));
    let mut event_count = 0_u64;
    for _ in 0..part_count {
        let part = decode_part(reader)?;
        event_count += u64::from(part.event_count);
        parts.push(part);
    }
    // Row numbers within the payload are 32-bit.
    if u64::from(u32::MAX) < event_count {
        return Err(Malformed::inconsistent(format!("{event_count} events in one append")));
    }
    if payload_bytes == 0 {
        return Ok(Append { appended_at, parts, payload: Bytes::new() });
    }
    let padding = reader.position().next_multiple_of(PAYLOAD_ALIGNMENT) - reader.position();
    if reader.raw(padding)?.iter().any(|&byte| byte != 0) {
        return Err(Malformed::inconsistent("the padding before the payload is not zero"));
    }
    let start = reader.position();
    reader.raw(payload_bytes)?;
    Ok(Append { appended_at, parts, payload: bytes.slice(start..start + payload_bytes) })
}

fn decode_part(reader: &mut Reader<'_>) -> Result<Part, Malformed> {
    let stamped = reader.flag()?;
    let event_count = reader.u32()?;
    if !stamped {
        return Ok(Part { producer: None, event_count });
    }
    let stamp = ProducerSequence::decode(reader)?;
    Ok(Part { producer: Some(stamp), event_count })
}
