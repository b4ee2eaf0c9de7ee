//! Selects the partitions that receive a batch and builds their parts.

use alluvium_core::growth::Routing;
use alluvium_core::ids::PartitionNumber;
use alluvium_core::partition::{Part, ProducerSequence};
use alluvium_formats::rows;
use arrow::record_batch::RecordBatch;
use tracing::Span;

use super::streams::ServedStream;
use crate::partition::append::{ENCODE_EARLY_ROWS_MIN, PartReply};
use crate::partition::{Append, Permit};

/// Selects the partition for a batch of a stream without a key. With a producer sequence the choice
/// is deterministic, so a retry goes to the same partition. Another partition may hold an empty
/// part for that sequence, and the rows would be dropped as a duplicate or appended twice.
pub(super) fn turn(stream: &ServedStream, stamp: Option<&ProducerSequence>) -> u32 {
    let Some(stamp) = stamp else { return stream.next_turn() };
    stream.stream.definition.partition_of_turn(stamp.producer.0.wrapping_add(stamp.sequence.0)).0
}

/// Like [`turn`], but prefers a partition that this node owns if the batch may go to any.
pub(super) fn own_turn(stream: &ServedStream, stamp: Option<&ProducerSequence>) -> u32 {
    let next = turn(stream, stamp);
    if stamp.is_some() {
        return next;
    }
    let is_here = |turn: &u32| {
        let partition = PartitionNumber(turn % stream.stream.definition.routed_partitions());
        stream.check_owned_here([partition]).is_ok()
    };
    let mut turns =
        (0..stream.stream.definition.routed_partitions()).map(|step| next.wrapping_add(step));
    turns.find(is_here).unwrap_or(next)
}

/// Returns a part for each partition that must see the batch.
pub(super) fn with_empty_parts(
    split: Vec<(PartitionNumber, RecordBatch)>,
    stream: &ServedStream,
    stamp: Option<&ProducerSequence>,
) -> Vec<(PartitionNumber, Option<RecordBatch>)> {
    let mut parts = Vec::with_capacity(stream.partitions.len());
    if stamp.is_none() {
        parts.extend(split.into_iter().map(|(number, rows)| (number, Some(rows))));
        return parts;
    }
    let mut split = split.into_iter().peekable();
    for number in (0..stream.stream.definition.routed_partitions()).map(PartitionNumber) {
        let rows = split.next_if(|(next, _)| *next == number).map(|(_, rows)| rows);
        parts.push((number, rows));
    }
    parts
}

/// Builds the message for one partition. `span` stays open until the partition responds.
pub(super) fn part_message(
    routing: Routing,
    stamp: Option<ProducerSequence>,
    rows: Option<RecordBatch>,
    permit: &Permit,
    reply: PartReply,
    span: Span,
    is_followed: bool,
) -> Append {
    let event_count = rows.as_ref().map_or(0, RecordBatch::num_rows);
    let early =
        rows.as_ref().filter(|rows| !is_followed && ENCODE_EARLY_ROWS_MIN <= rows.num_rows());
    let payload = early.map(rows::encode_payload);
    let event_count = u32::try_from(event_count).expect("a batch holds fewer than 2^32 events");
    let part = Part { producer: stamp, event_count };
    Append { routing, payload, span, is_followed, ..Append::new(part, rows, permit.clone(), reply) }
}
