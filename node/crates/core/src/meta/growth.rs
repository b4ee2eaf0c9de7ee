//! The catalog's steps in the growth of a stream (ADR 0032). `ALTER` begins it.
//!
//! Layout, in the notation of [`crate::codec`]:
//!
//! ```text
//! stream u64 | settled flag | list of offset u64
//! ```

use std::sync::Arc;

use super::catalog::{Meta, allocate_id};
use super::outcome::MetaOutcome;
use crate::codec::{Malformed, Reader, Writer};
use crate::ids::{GroupId, Offset, StreamId};
use crate::schema::partitioning::{decode_offsets, encode_offsets};
use crate::stream::Stream;

/// Reports the end of a phase. A report that is repeated or late has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrowthReport {
    /// The stream or table.
    pub stream: StreamId,
    /// The phase.
    pub phase: GrowthPhase,
    /// An offset for each partition that took events during the phase.
    pub offsets: Vec<Offset>,
}

/// A phase of a growth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrowthPhase {
    /// The parents have split at the offsets, and their children can take events.
    Split,
    /// At the offsets, each row of a table has an event in the partition of its key.
    Settled,
}

impl GrowthReport {
    pub(super) fn encode(&self, writer: &mut Writer) {
        writer.u64(self.stream.0);
        writer.flag(self.phase == GrowthPhase::Settled);
        encode_offsets(writer, &self.offsets);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<GrowthReport, Malformed> {
        let stream = StreamId(reader.u64()?);
        let phase = if reader.flag()? { GrowthPhase::Settled } else { GrowthPhase::Split };
        Ok(GrowthReport { stream, phase, offsets: decode_offsets(reader)? })
    }
}

impl Meta {
    /// Creates and places the groups that an altered stream lacks.
    pub(super) fn add_partitions(&mut self, stream: &mut Stream) {
        let missing = stream.groups.len()..stream.definition.partitions as usize;
        let groups = Vec::from_iter(missing.map(|_| GroupId(allocate_id(&mut self.next_group))));
        if !groups.is_empty() {
            stream.groups.extend(&groups);
            self.placements.create(&Stream { groups, ..stream.clone() }, &self.members);
        }
    }

    pub(super) fn record_growth(&mut self, report: GrowthReport) -> MetaOutcome {
        let GrowthReport { stream: id, phase, offsets } = report;
        let Some(stream) = self.streams.values_mut().find(|stream| stream.id == id) else {
            return MetaOutcome::NothingToDo;
        };
        let definition = &stream.definition;
        if offsets.len() != definition.routed_partitions() as usize {
            return MetaOutcome::NothingToDo;
        }
        let mut history = definition.schema.history().clone();
        match phase {
            GrowthPhase::Split if definition.is_growing() => {
                history.partitioning.growing_from = None;
                history.partitioning.splits.push(offsets);
            }
            GrowthPhase::Settled if definition.is_unsettled() && !definition.is_growing() => {
                history.partitioning.settled = offsets;
            }
            GrowthPhase::Split | GrowthPhase::Settled => return MetaOutcome::NothingToDo,
        }
        history.version = history.version.saturating_add(1);
        let schema = definition.schema.clone().with_history(history);
        Arc::make_mut(stream).definition.schema = schema;
        MetaOutcome::StreamAltered
    }
}
