//! The encoding of [holds](super::holds), in commands and checkpoints.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! frontier:  list of (partition u32 | offset u64)
//! positions: list of (stream u64 | frontier)
//! version:   newest view u64 | schemas u64
//! copy:      node u64 | shard u32
//! change:    1 u8 | stream u64 | partition u32 | serial u64 | start u64
//!            or: 2 u8 | stream u64 | partition u32 | start u64
//!            or: 3 u8 | list of (view u64 | copy | version | variant u64 | positions)
//!            or: 4 u8 | table u64 | partition u32 | start u64 | checked view u64
//!            or: 5 u8 | stream u64 | partition u32 | a change, as in `super::cleanup`
//!            or: 20 u8 | change, as in `super::rounds_codec`
//! holds:     serial u64 | list of (stream u64 | serial u64 | released: frontier)
//!            | list of (view u64 | history)
//! history:   origins: positions | tables: list of u64 | version | awaits rebuild flag
//!            | holders: list of copy | flushed: list of (copy | positions)
//!            | variants: list of (shard u32 | variant u64) | erasures, as in `super::erasures`
//! ```

use std::sync::Arc;

use super::cleanup::CleanupChange;
use super::erasures::Erasures;
use super::holds::{
    CopyId, FlushedCopy, HeldStream, History, HoldChange, Holds, InputVersion, Positions,
};
use super::rounds::RoundChange;
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{NodeId, Offset, PartitionNumber, StreamId, ViewId};
use crate::stream::Frontier;

const KIND_CONFIRM: u8 = 1;
const KIND_RELEASE: u8 = 2;
const KIND_FLUSHED: u8 = 3;
const KIND_COMPACT: u8 = 4;
const KIND_CLEAN: u8 = 5;
const KIND_ROUNDS: u8 = 20;

/// The least size of an item in any of the lists that are not of plain ids.
const ITEM_BYTES_MIN: usize = 12;

/// Writes positions.
pub fn encode_positions(writer: &mut Writer, positions: &Positions) {
    writer.count(positions.len());
    for (stream, frontier) in positions {
        writer.u64(stream.0);
        encode_frontier(writer, frontier);
    }
}

/// Reads positions.
///
/// # Errors
/// Fails if the bytes end early.
pub fn decode_positions(reader: &mut Reader<'_>) -> Result<Positions, Malformed> {
    let mut positions = Positions::new();
    for _ in 0..reader.count(ITEM_BYTES_MIN)? {
        positions.insert(StreamId(reader.u64()?), decode_frontier(reader)?);
    }
    Ok(positions)
}

impl HoldChange {
    pub(super) fn encode(&self, writer: &mut Writer) {
        match self {
            HoldChange::Confirm { stream, partition, serial, start } => {
                writer.u8(KIND_CONFIRM);
                writer.u64(stream.0);
                writer.u32(partition.0);
                writer.u64(*serial);
                writer.u64(start.0);
            }
            HoldChange::Release { stream, partition, start } => {
                writer.u8(KIND_RELEASE);
                writer.u64(stream.0);
                writer.u32(partition.0);
                writer.u64(start.0);
            }
            HoldChange::Compact { table, partition, start, checked } => {
                writer.u8(KIND_COMPACT);
                writer.u64(table.0);
                writer.u32(partition.0);
                writer.u64(start.0);
                writer.u64(checked.0);
            }
            HoldChange::Clean { stream, partition, change } => {
                writer.u8(KIND_CLEAN);
                writer.u64(stream.0);
                writer.u32(partition.0);
                change.encode(writer);
            }
            HoldChange::Rounds(change) => {
                writer.u8(KIND_ROUNDS);
                change.encode(writer);
            }
            HoldChange::Flushed(copies) => {
                writer.u8(KIND_FLUSHED);
                writer.count(copies.len());
                for copy in copies {
                    writer.u64(copy.view.0);
                    copy.id.encode(writer);
                    copy.version.encode(writer);
                    writer.u64(copy.variant);
                    encode_positions(writer, &copy.positions);
                }
            }
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<HoldChange, Malformed> {
        let at = reader.position();
        match reader.u8()? {
            KIND_CONFIRM => Ok(HoldChange::Confirm {
                stream: StreamId(reader.u64()?),
                partition: PartitionNumber(reader.u32()?),
                serial: reader.u64()?,
                start: Offset(reader.u64()?),
            }),
            KIND_RELEASE => Ok(HoldChange::Release {
                stream: StreamId(reader.u64()?),
                partition: PartitionNumber(reader.u32()?),
                start: Offset(reader.u64()?),
            }),
            KIND_COMPACT => Ok(HoldChange::Compact {
                table: StreamId(reader.u64()?),
                partition: PartitionNumber(reader.u32()?),
                start: Offset(reader.u64()?),
                checked: ViewId(reader.u64()?),
            }),
            KIND_CLEAN => Ok(HoldChange::Clean {
                stream: StreamId(reader.u64()?),
                partition: PartitionNumber(reader.u32()?),
                change: CleanupChange::decode(reader)?,
            }),
            KIND_ROUNDS => RoundChange::decode(reader).map(HoldChange::Rounds),
            KIND_FLUSHED => {
                let mut copies = Vec::new();
                for _ in 0..reader.count(ITEM_BYTES_MIN)? {
                    copies.push(FlushedCopy {
                        view: ViewId(reader.u64()?),
                        id: CopyId::decode(reader)?,
                        version: InputVersion::decode(reader)?,
                        variant: reader.u64()?,
                        positions: decode_positions(reader)?,
                    });
                }
                Ok(HoldChange::Flushed(copies))
            }
            found => Err(Malformed::Unknown { what: "change of holds", found: found.into(), at }),
        }
    }
}

impl Holds {
    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.serial);
        writer.count(self.streams.len());
        for (stream, held) in &self.streams {
            writer.u64(stream.0);
            writer.u64(held.serial);
            encode_frontier(writer, &held.released);
        }
        writer.count(self.views.len());
        for (view, history) in &self.views {
            writer.u64(view.0);
            history.encode(writer);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Holds, Malformed> {
        let mut holds = Holds { serial: reader.u64()?, ..Holds::default() };
        for _ in 0..reader.count(ITEM_BYTES_MIN)? {
            let stream = StreamId(reader.u64()?);
            let held = HeldStream { serial: reader.u64()?, released: decode_frontier(reader)? };
            holds.streams.insert(stream, held);
        }
        for _ in 0..reader.count(ITEM_BYTES_MIN)? {
            holds.views.insert(ViewId(reader.u64()?), Arc::new(History::decode(reader)?));
        }
        Ok(holds)
    }
}

impl History {
    fn encode(&self, writer: &mut Writer) {
        encode_positions(writer, &self.origins);
        writer.count(self.tables.len());
        self.tables.iter().for_each(|table| writer.u64(table.0));
        self.version.encode(writer);
        writer.flag(self.awaits_rebuild);
        writer.count(self.holders.len());
        self.holders.iter().for_each(|copy| copy.encode(writer));
        writer.count(self.flushed.len());
        for (copy, positions) in &self.flushed {
            copy.encode(writer);
            encode_positions(writer, positions);
        }
        writer.count(self.variants.len());
        for (shard, variant) in &self.variants {
            writer.u32(*shard);
            writer.u64(*variant);
        }
        self.erasures.encode(writer);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<History, Malformed> {
        let mut history = History { origins: decode_positions(reader)?, ..History::default() };
        for _ in 0..reader.count(8)? {
            history.tables.insert(StreamId(reader.u64()?));
        }
        history.version = InputVersion::decode(reader)?;
        history.awaits_rebuild = reader.flag()?;
        for _ in 0..reader.count(ITEM_BYTES_MIN)? {
            history.holders.insert(CopyId::decode(reader)?);
        }
        for _ in 0..reader.count(ITEM_BYTES_MIN)? {
            history.flushed.insert(CopyId::decode(reader)?, decode_positions(reader)?);
        }
        for _ in 0..reader.count(ITEM_BYTES_MIN)? {
            history.variants.insert(reader.u32()?, reader.u64()?);
        }
        history.erasures = Erasures::decode(reader)?;
        Ok(history)
    }
}

impl CopyId {
    pub(super) fn encode(self, writer: &mut Writer) {
        writer.u64(self.node.0);
        writer.u32(self.shard);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<CopyId, Malformed> {
        Ok(CopyId { node: NodeId(reader.u64()?), shard: reader.u32()? })
    }
}

impl InputVersion {
    pub(super) fn encode(self, writer: &mut Writer) {
        writer.u64(self.newest_view);
        writer.u64(self.schemas);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<InputVersion, Malformed> {
        Ok(InputVersion { newest_view: reader.u64()?, schemas: reader.u64()? })
    }
}

pub(super) fn encode_frontier(writer: &mut Writer, frontier: &Frontier) {
    writer.count(frontier.0.len());
    for (partition, offset) in &frontier.0 {
        writer.u32(partition.0);
        writer.u64(offset.0);
    }
}

pub(super) fn decode_frontier(reader: &mut Reader<'_>) -> Result<Frontier, Malformed> {
    let mut frontier = Frontier::default();
    for _ in 0..reader.count(ITEM_BYTES_MIN)? {
        frontier.0.insert(PartitionNumber(reader.u32()?), Offset(reader.u64()?));
    }
    Ok(frontier)
}
