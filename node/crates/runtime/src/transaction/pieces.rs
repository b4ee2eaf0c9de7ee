//! Routes the events of a commit to their partitions, in pieces that fit into log entries.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::growth::Routing;
use alluvium_core::ids::{GroupId, PartitionNumber, StreamId};
use alluvium_core::partition::ProducerSequence;
use alluvium_core::schema::DeletedEvents;
use alluvium_core::stream::Stream;
use alluvium_core::transaction::Piece;
use alluvium_formats::layout::Layout;
use alluvium_formats::rows;
use arrow::array::RecordBatch;

use super::{Transaction, TransactionError};

/// The usual size of a full piece.
pub const PIECE_BYTES: usize = 4 << 20;

/// The most events in a piece.
const PIECE_ROWS: usize = 100_000;

/// The size of the largest piece that fits into a peer message.
const PIECE_BYTES_MAX: usize = rows::UNPACKED_BYTES_MAX + (2 << 20);

/// The encoded events of a commit.
#[derive(Debug, Default)]
pub struct Pieces {
    pub(super) by_group: BTreeMap<GroupId, Vec<Piece>>,
    /// The groups that belong to tables.
    pub(super) keyed: BTreeSet<GroupId>,
    /// The routing of the first events of each group.
    pub(super) routings: BTreeMap<GroupId, Routing>,
    pub(super) deleted: BTreeMap<StreamId, DeletedEvents>,
    pub(super) stamps: BTreeMap<GroupId, ProducerSequence>,
}

impl Pieces {
    /// Makes the events of a table a producer's batch, which each of its partitions records.
    pub fn stamp(&mut self, table: &Stream, stamp: ProducerSequence) {
        for &group in table.groups.iter().take(table.definition.routed_partitions() as usize) {
            self.by_group.entry(group).or_default();
            self.stamps.insert(group, stamp);
        }
    }

    /// Adds the deletion of some events of a stream. Call it after all rows have been added.
    pub fn delete(&mut self, stream: &Stream, events: DeletedEvents) {
        self.deleted.insert(stream.id, events);
        // Only partitions decide a transaction, so one without rows gets an empty write.
        if self.by_group.is_empty() {
            self.by_group.insert(stream.groups[0], Vec::new());
        }
    }
}

impl Transaction {
    /// Adds events in the log schema of `planned`, which may be an earlier definition of its
    /// stream. They are stored under that definition, and routed by the present one.
    pub fn encode(
        &self,
        pieces: &mut Pieces,
        planned: &Stream,
        events: Vec<RecordBatch>,
    ) -> Result<(), TransactionError> {
        self.encode_at(pieces, planned, events, None)
    }

    /// Like [`Transaction::encode`]. A stream without a key gets the events in the chosen
    /// partition.
    pub fn encode_at(
        &self,
        pieces: &mut Pieces,
        planned: &Stream,
        events: Vec<RecordBatch>,
        chosen: Option<PartitionNumber>,
    ) -> Result<(), TransactionError> {
        let served = self.node.streams.of(planned).ok_or(TransactionError::Dropped)?;
        let present = &served.stream;
        let routing = present.definition.routing();
        let mut definition = Cow::Borrowed(&planned.definition);
        if definition.routing() != routing {
            definition = Cow::Owned(definition.partitioned_like(&present.definition));
        }
        let layout = match served.layout.version() == definition.schema.version() {
            true => Arc::clone(&served.layout),
            false => Arc::new(Layout::new(&definition.schema)),
        };

        // Without a key, all events of a stream go to one partition and keep their order.
        let used = present.partitions().find(|(_, group)| pieces.by_group.contains_key(group));
        let chosen = chosen.or(used.map(|(number, _)| number));
        let turn = chosen.map_or_else(|| served.next_turn(), |number| number.0);

        let mut encoders: BTreeMap<PartitionNumber, Encoder> = BTreeMap::new();
        for batch in events {
            self.node
                .metrics
                .append_received(batch.num_rows() as u64, rows::own_bytes(&batch) as u64);
            for (number, share) in rows::split(&definition, &layout.to_stored(batch), turn) {
                encoders.entry(number).or_default().push(&share);
            }
        }

        for (number, mut encoder) in encoders {
            encoder.flush();
            let largest = encoder.pieces.iter().map(|piece| piece.payload.len()).max().unwrap_or(0);
            if PIECE_BYTES_MAX < largest && !self.node.peers.cluster().others().is_empty() {
                return Err(TransactionError::RowTooLarge(largest));
            }
            let group = present.groups[number.0 as usize];
            pieces.routings.entry(group).or_insert(routing);
            pieces.by_group.entry(group).or_default().extend(encoder.pieces);
            if definition.schema.is_table() {
                pieces.keyed.insert(group);
            }
        }
        Ok(())
    }
}

/// Joins small batches and cuts large ones.
#[derive(Default)]
struct Encoder {
    pieces: Vec<Piece>,
    pending: Vec<RecordBatch>,
    rows: usize,
    bytes: usize,
}

impl Encoder {
    /// Adds a batch that is not empty.
    fn push(&mut self, batch: &RecordBatch) {
        let row_bytes = rows::own_bytes(batch).div_ceil(batch.num_rows()).max(1);
        let stride = (PIECE_BYTES / row_bytes).clamp(1, PIECE_ROWS);
        for start in (0..batch.num_rows()).step_by(stride) {
            let count = stride.min(batch.num_rows() - start);
            if PIECE_ROWS < self.rows + count || PIECE_BYTES < self.bytes + count * row_bytes {
                self.flush();
            }
            self.pending.push(batch.slice(start, count));
            self.rows += count;
            self.bytes += count * row_bytes;
        }
    }

    fn flush(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        self.rows = 0;
        self.bytes = 0;
        if let Some(first) = pending.first() {
            self.encode(&rows::concat(first.schema_ref(), &pending));
        }
    }

    fn encode(&mut self, batch: &RecordBatch) {
        let payload = rows::encode_payload(batch);
        let half = batch.num_rows() / 2;
        if payload.len() <= 2 * PIECE_BYTES || half == 0 {
            let event_count = u32::try_from(batch.num_rows()).expect("PIECE_ROWS fits");
            return self.pieces.push(Piece { event_count, payload });
        }
        // These rows are much larger than the average of their batch.
        drop(payload);
        self.encode(&batch.slice(0, half));
        self.encode(&batch.slice(half, batch.num_rows() - half));
    }
}

#[cfg(test)]
mod tests {
    use arrow::array::StringArray;

    use super::*;

    /// Returns the event counts of the pieces for batches whose rows have these sizes.
    fn counts(batches: &[Vec<usize>]) -> Vec<u32> {
        let mut encoder = Encoder::default();
        for sizes in batches {
            let texts = StringArray::from_iter_values(sizes.iter().map(|size| "x".repeat(*size)));
            encoder.push(&RecordBatch::try_from_iter([("text", Arc::new(texts) as _)]).unwrap());
        }
        encoder.flush();
        encoder.pieces.iter().map(|piece| piece.event_count).collect()
    }

    #[test]
    fn small_batches_are_joined_and_large_ones_cut() {
        assert_eq!(counts(&[vec![1], vec![1, 1]]), [3]);
        assert_eq!(counts(&[vec![1; 150_000], vec![1]]), [100_000, 50_001]);
        assert_eq!(counts(&[vec![9 << 20, 1, 1, 1, 1, 1]]), [1, 1, 2, 2]);
    }
}
