//! The part of the host interface that reads and appends events.

use std::path::PathBuf;
use std::sync::Arc;

use alluvium_core::ids::{NodeId, Offset, PartitionNumber};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::rows::BadRow;
use alluvium_sql::error::SqlError;
use arrow::record_batch::RecordBatch;
use async_trait::async_trait;

use super::{Freshness, HostError, RemotePartition, Workers};

/// Access to the events of streams: snapshots for scans, replica locations and appends.
#[async_trait]
pub trait StreamHost: Send + Sync {
    /// Pins a consistent snapshot of every partition of a stream. The pinned events neither change
    /// nor disappear while the pins exist.
    async fn pin(
        &self,
        stream: &Stream,
        freshness: &Freshness,
    ) -> Result<Vec<PartitionPin>, HostError>;

    /// Pins the events in `[start, end)` of a local partition, waiting until the replica has them.
    /// This serves fragments, whose coordinator has already chosen the range.
    async fn pin_range(
        &self,
        stream: &Stream,
        partition: PartitionNumber,
        start: Offset,
        end: Offset,
    ) -> Result<PartitionPin, HostError>;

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

    /// Appends events to one partition of a table exactly as they are, and returns the offset after
    /// them once they are durable and applied.
    async fn append_to(
        &self,
        table: &Stream,
        partition: PartitionNumber,
        events: RecordBatch,
    ) -> Result<Offset, HostError>;

    /// Proposes to delete the events of a partition before `start`. This node must own it.
    async fn trim(
        &self,
        table: &Stream,
        partition: PartitionNumber,
        start: Offset,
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

/// A snapshot of one partition. It covers the events in `[start, end)`, which are stored in the
/// segments and then the tail.
#[derive(Clone, Debug)]
pub struct PartitionPin {
    /// The partition.
    pub partition: PartitionNumber,
    /// The first offset that retention has not deleted.
    pub start: Offset,
    /// The offset after the last event of the snapshot. The segments and tail may hold later
    /// events, which are not part of it.
    pub end: Offset,
    /// Sealed files, in offset order, without gaps or overlap.
    pub segments: Vec<SegmentPin>,
    /// The unsealed events in offset order, in the stream's scan schema including hidden columns
    /// (`alluvium_formats::columns::scan_schema`).
    pub tail: Vec<TailPin>,
    /// The nodes that read the events, if this node does not. `segments` and `tail` are then empty.
    pub remote: Option<Arc<dyn RemotePartition>>,
}

/// A sealed Parquet file in the segment schema of some version of its stream, sorted by `_offset`.
#[derive(Clone, Debug)]
pub struct SegmentPin {
    /// The path of the file.
    pub path: PathBuf,
    /// The size of the file.
    pub file_bytes: u64,
    /// The first offset. The file has one row for each offset in `[first, end)`.
    pub first: Offset,
    /// The offset after the last event.
    pub end: Offset,
    /// Exact statistics for each column of the file, computed when it was written.
    pub columns: Arc<Vec<ColumnStatistics>>,
    /// Opens the file, and keeps it from being unlinked.
    pub guard: Arc<dyn SegmentSource>,
}

/// Reads a range of an open segment. It returns the bytes that were written or the reason why it
/// cannot, never other bytes. Blocks.
pub type ReadRange =
    Box<dyn Fn(std::ops::Range<u64>) -> Result<bytes::Bytes, SqlError> + Send + Sync>;

/// The storage behind a [`SegmentPin`].
pub trait SegmentSource: std::fmt::Debug + Send + Sync {
    /// Opens the segment at `path`, or returns the reason why it cannot. Blocks.
    fn open(&self, path: &std::path::Path) -> Result<ReadRange, String>;

    /// Returns true if a read may wait for the network.
    fn is_remote(&self) -> bool {
        false
    }
}

/// A plain file without checksums.
impl SegmentSource for () {
    fn open(&self, path: &std::path::Path) -> Result<ReadRange, String> {
        let bytes = bytes::Bytes::from(
            std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?,
        );
        Ok(Box::new(move |range| Ok(bytes.slice(range.start as usize..range.end as usize))))
    }
}

/// Exact statistics of one column in one segment. `min` and `max` are one-row arrays of the
/// column's log type, or `None` if the type is unordered or all values are null.
#[derive(Clone, Debug)]
pub struct ColumnStatistics {
    /// The column name.
    pub name: String,
    /// Smallest value.
    pub min: Option<arrow::array::ArrayRef>,
    /// Largest value.
    pub max: Option<arrow::array::ArrayRef>,
    /// Number of nulls.
    pub null_count: u64,
}

/// A batch of unsealed events.
#[derive(Clone, Debug)]
pub struct TailPin {
    /// Offset of the first row.
    pub first: Offset,
    /// Rows in the scan schema.
    pub rows: RecordBatch,
}
