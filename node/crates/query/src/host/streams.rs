//! The part of the host interface that reads and appends events.

use std::sync::Arc;

use alluvium_core::ids::{NodeId, Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::slice::Slice;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_dataflow::pins::{PartitionPin, TailPin};
use alluvium_formats::columns::log_schema;
use alluvium_formats::rows::BadRow;
use alluvium_formats::value::{Value, batch_of};
use arrow::record_batch::RecordBatch;
use async_trait::async_trait;

use super::{Freshness, HostError, RemotePartition, Workers};

/// Access to the events of streams: snapshots for scans, replica locations and appends.
#[async_trait]
pub trait StreamHost: Send + Sync {
    /// Returns true if this node has tiered storage.
    fn has_tier(&self) -> bool {
        false
    }

    /// Pins a consistent snapshot of every partition of a stream. The pinned events neither change
    /// nor disappear while the pins exist.
    async fn pin(
        &self,
        stream: &Stream,
        freshness: &Freshness,
    ) -> Result<Vec<PartitionPin>, HostError>;

    /// Pins several streams at one cut, which has each transaction whole or not at all.
    ///
    /// By default, they are pinned one by one.
    async fn pin_together(
        &self,
        streams: &[Arc<Stream>],
        freshness: &Freshness,
    ) -> Result<Vec<Vec<PartitionPin>>, HostError> {
        let mut pins = Vec::with_capacity(streams.len());
        for stream in streams {
            pins.push(self.pin(stream, freshness).await?);
        }
        Ok(pins)
    }

    /// Returns the ends that a linearizable [`StreamHost::pin`] would have, if this node knows them
    /// without a request or a wait.
    fn local_cut(&self, _stream: &Stream) -> Option<Frontier> {
        None
    }

    /// Pins only the partitions that some slices of a table read.
    async fn pin_slices(
        &self,
        table: &Stream,
        slices: &[Slice],
        freshness: &Freshness,
    ) -> Result<Vec<PartitionPin>, HostError> {
        let mut pins = self.pin(table, freshness).await?;
        pins.retain(|pin| slices.iter().any(|slice| slice.reads(pin.partition)));
        Ok(pins)
    }

    /// Returns the number of slices of a table, or `None` if every node keeps it whole.
    fn slice_count(&self, _table: StreamId) -> Option<u32> {
        None
    }

    /// Closes the present time in all partitions of some streams, and returns it. A linearizable
    /// read then has every event that will ever have an earlier append time.
    async fn close_time(&self, streams: &[Arc<Stream>]) -> Result<Time, HostError>;

    /// Pins streams with all events up to `time`. No event beyond the pins will be that early.
    async fn pin_closed(
        &self,
        streams: &[Arc<Stream>],
        time: Time,
    ) -> Result<Vec<Vec<PartitionPin>>, HostError>;

    /// Pins the events in `[start, end)` of a local partition, waiting until the replica has them.
    /// This serves fragments, whose coordinator has already chosen the range.
    async fn pin_range(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
        start: Offset,
        end: Offset,
    ) -> Result<PartitionPin, HostError>;

    /// Returns the batches with all events of a local partition from `start` on, once the replica
    /// has reached `end_min`. Returns `None` if some are sealed or cannot be read here.
    async fn pin_tail(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
        start: Offset,
        end_min: Offset,
    ) -> Option<Vec<TailPin>>;

    /// Waits until the local replica has reached the catalog's point of compaction.
    async fn await_compaction(
        &self,
        _stream: &Stream,
        _partition: PartitionNumber,
    ) -> Result<(), HostError> {
        Ok(())
    }

    /// Returns true if this node has a replica of the partition.
    fn holds(&self, stream: &Stream, partition: PartitionNumber) -> bool;

    /// Returns the other live nodes that have a replica of the partition, the nearest first.
    fn other_replicas(&self, stream: &Stream, partition: PartitionNumber) -> Vec<NodeId>;

    /// Returns a handle that reads the partition on other nodes.
    fn remote(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
    ) -> Result<Arc<dyn RemotePartition>, HostError>;

    /// Returns the connections of the current statement to the other nodes.
    fn workers(&self) -> Arc<dyn Workers>;

    /// Appends rows in the stream's log schema (see `alluvium_formats::columns`). Returns once they
    /// are durable and applied.
    async fn append(&self, stream: &Stream, rows: RecordBatch) -> Result<Frontier, HostError>;

    /// Like [`StreamHost::append`], for one valid row. Also returns the warnings for its client.
    async fn append_row(
        &self,
        stream: &Stream,
        row: Vec<Value>,
    ) -> Result<(Frontier, Vec<String>), HostError> {
        let rows = batch_of(&log_schema(&stream.definition.schema), &[&row]);
        let rows = rows.map_err(|error| HostError::Invalid { reason: error.to_string() })?;
        let notices = Vec::from_iter(self.append_notice(stream, &rows));
        Ok((self.append(stream, rows).await?, notices))
    }

    /// Appends events to one partition of a table exactly as they are, and returns the offset after
    /// them once they are durable and applied.
    async fn append_to(
        &self,
        table: &Stream,
        partition: PartitionNumber,
        events: RecordBatch,
    ) -> Result<Offset, HostError>;

    /// Proposes to delete the events of a partition before `start`, unless a dataflow holds some.
    /// The caller has checked the temporal joins of the views up to `checked`. This node must own
    /// the partition.
    async fn trim(
        &self,
        table: &Stream,
        partition: PartitionNumber,
        start: Offset,
        checked: ViewId,
    ) -> Result<(), HostError>;

    /// Appends bad rows of an `INSERT` to the stream's dead-letter table, and waits as
    /// [`StreamHost::append`] does.
    async fn append_dead_letters(&self, stream: &Stream, rows: &[BadRow]) -> Result<(), HostError> {
        let _ = (stream, rows);
        Err(HostError::Invalid { reason: "this host has no dead-letter tables".into() })
    }

    /// Returns a warning for the client that appends these rows, if they deserve one.
    fn append_notice(&self, stream: &Stream, rows: &RecordBatch) -> Option<String> {
        let _ = (stream, rows);
        None
    }
}
