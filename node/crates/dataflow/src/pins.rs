//! The events of a partition that a reader has pinned, and the freshness that it can ask for.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::stream::Frontier;
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;
use async_trait::async_trait;
use bytes::Bytes;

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

impl PartitionPin {
    /// Returns the end of a range from the start that has at most `events_max` events. The range
    /// takes the whole rest of a segment that compaction has left with so few.
    #[must_use]
    pub fn end_of_step(&self, events_max: u64) -> Offset {
        let index = self.segments.partition_point(|segment| segment.end <= self.start);
        let small = self.segments.get(index).filter(|segment| segment.event_count() < events_max);
        let end = Offset(self.start.0.saturating_add(events_max));
        small.map_or(end, |segment| segment.end.max(end)).min(self.end).max(self.start)
    }
}

/// A sealed Parquet file in the segment schema of some version of its stream, sorted by `_offset`.
#[derive(Clone, Debug)]
pub struct SegmentPin {
    /// The path of the file.
    pub path: PathBuf,
    /// The size of the file.
    pub file_bytes: u64,
    /// The first offset. The file has at most one row for each offset in `[first, end)`.
    pub first: Offset,
    /// The offset after the last event.
    pub end: Offset,
    /// The number of those offsets that have no row.
    pub gap_count: u64,
    /// Exact statistics for each column of the file, computed when it was written.
    pub columns: Arc<Vec<ColumnStatistics>>,
    /// Opens the file, and keeps it from being unlinked.
    pub guard: Arc<dyn SegmentSource>,
}

impl SegmentPin {
    /// Returns the number of rows in the file.
    #[must_use]
    pub fn event_count(&self) -> u64 {
        self.end.since(self.first) - self.gap_count
    }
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
    /// An offset that no row precedes. Only in a mirror can the rows leave gaps.
    pub first: Offset,
    /// Rows in the scan schema.
    pub rows: RecordBatch,
}

/// The messages of a response from another node. The stream ends without an error only if the
/// response is complete. Dropping it cancels the request.
pub type FragmentOutput = Pin<Box<dyn futures::Stream<Item = Result<Bytes, SqlError>> + Send>>;

/// A handle to the nodes that hold one partition.
#[async_trait]
pub trait RemotePartition: std::fmt::Debug + Send + Sync {
    /// Describes the location for `EXPLAIN` output.
    fn location(&self) -> String;

    /// Executes an encoded fragment over the events in `[start, end)` on a
    /// node that holds them.
    async fn execute_fragment(
        &self,
        fragment: Bytes,
        start: Offset,
        end: Offset,
    ) -> Result<FragmentOutput, SqlError>;
}

/// The consistency level of a read.
#[derive(Clone, Debug, Default)]
pub enum Freshness {
    /// Includes every event that was acknowledged before the query began.
    #[default]
    Linearizable,
    /// Waits until the events before these frontiers are applied.
    AtLeast(Vec<(StreamId, Frontier)>),
    /// Reads exactly the events before these frontiers. Other streams are read linearizably.
    AsOf(Vec<(StreamId, Frontier)>),
    /// Includes every event that was acknowledged longer ago than this. The node avoids contacting
    /// other nodes if it knows that its state is recent enough.
    MaxStaleness(Duration),
}

impl Freshness {
    /// Returns true if the client has chosen the frontier of a stream.
    #[must_use]
    pub fn is_exact(&self, stream: StreamId) -> bool {
        matches!(self, Freshness::AsOf(named) if named.iter().any(|(id, _)| *id == stream))
    }
}
