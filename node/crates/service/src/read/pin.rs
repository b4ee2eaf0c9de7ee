//! Takes the read snapshot of a query: one fixed offset range for each partition, served by the
//! local replica or by replicas on other nodes.

use std::sync::Arc;

use alluvium_base::clock::Moment;
use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_dataflow::pins::{ReadRange, SegmentSource};
use alluvium_formats::layout::{Layout, LayoutError};
use alluvium_formats::rows;
use alluvium_query::host::{
    ColumnStatistics, Freshness, HostError, PartitionPin, SegmentPin, TailPin,
};
use alluvium_query::{SqlError, SqlState};
use alluvium_runtime::error::ReadError;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::partition::{LAG_MAX, PartitionHandle};
use alluvium_store::{PartitionView, Segment, StoreError};

use super::read_error;
use super::remote::RemoteReplicas;

/// A failure to pin a partition.
#[derive(Debug)]
pub(crate) enum PinError {
    /// The partition moved between nodes during the attempt.
    Moved,
    /// The partition could not be read.
    Read(ReadError),
    /// The requested snapshot is not available.
    Host(HostError),
}

impl PinError {
    /// Converts the failure into the error that the SQL engine reports.
    pub fn into_host(self, served: &ServedStream) -> HostError {
        match self {
            PinError::Moved => {
                let partition = PartitionNumber(0);
                read_error(served, &ReadError::Moved { partition })
            }
            PinError::Read(error) => read_error(served, &error),
            PinError::Host(error) => error,
        }
    }
}

impl From<ReadError> for PinError {
    fn from(error: ReadError) -> PinError {
        match error {
            ReadError::Moved { .. } => PinError::Moved,
            error @ (ReadError::NoOwner { .. }
            | ReadError::Busy { .. }
            | ReadError::NotServed { .. }) => PinError::Read(error),
        }
    }
}

impl From<HostError> for PinError {
    fn from(error: HostError) -> PinError {
        PinError::Host(error)
    }
}

/// Returns the layout of the version of a stream against which a statement was planned.
pub(crate) fn layout_of(served: &ServedStream, planned: &Stream) -> Arc<Layout> {
    let schema = &planned.definition.schema;
    let is_served = served.layout.version() == schema.version();
    if is_served { Arc::clone(&served.layout) } else { Arc::new(Layout::new(schema)) }
}

/// Pins a local or remote partition, with its unsealed events in the scan schema of `layout`.
pub(crate) async fn pin(
    served: &ServedStream,
    layout: &Layout,
    handle: &Arc<PartitionHandle>,
    freshness: &Freshness,
) -> Result<PartitionPin, PinError> {
    if !handle.is_here() {
        return pin_remote(served, layout, handle, freshness).await;
    }
    let past = required_offset(&served.stream, handle, freshness);
    if let Some(view) = handle.read_soon(past).await? {
        return pin_local(served, layout, handle, &view, freshness);
    }
    // The local replica lags. Try the other replicas, and wait for it only if they fail.
    match pin_remote(served, layout, handle, freshness).await {
        Ok(pinned) => Ok(pinned),
        Err(_) => {
            let view = read_one(&served.stream, handle, freshness).await?;
            pin_local(served, layout, handle, &view, freshness)
        }
    }
}

/// Pins a partition that other nodes will scan. They reserve nothing for the query: events are
/// immutable, and if retention deletes some, the query fails instead of omitting them.
async fn pin_remote(
    served: &ServedStream,
    layout: &Layout,
    handle: &Arc<PartitionHandle>,
    freshness: &Freshness,
) -> Result<PartitionPin, PinError> {
    let known = match freshness {
        // With retention or compaction, only the owner knows the current start offset.
        Freshness::MaxStaleness(staleness)
            if !served.stream.definition.expires()
                && !served.stream.definition.schema.is_table() =>
        {
            let known = handle.recency.remote_within(Moment::now(), *staleness);
            known.filter(|ends| handle.read_floor() <= ends.end)
        }
        Freshness::MaxStaleness(_)
        | Freshness::Linearizable
        | Freshness::AtLeast(_)
        | Freshness::AsOf(_) => None,
    };
    let ends = match known {
        Some(ends) => ends,
        None => handle.remote_ends().await?,
    };
    if !ends.takes_fragments {
        return pin_fetched(served, layout, handle, freshness).await;
    }
    let end = snapshot_end(&served.stream, handle.number, (ends.start, ends.end), freshness)?;
    Ok(PartitionPin {
        partition: handle.number,
        start: ends.start,
        end,
        segments: Vec::new(),
        tail: Vec::new(),
        remote: Some(Arc::new(RemoteReplicas::new(handle.clone()))),
    })
}

/// Pins a remote partition by fetching all of its events. This is the fallback for an owner whose
/// version has an incompatible fragment format.
async fn pin_fetched(
    served: &ServedStream,
    layout: &Layout,
    handle: &PartitionHandle,
    freshness: &Freshness,
) -> Result<PartitionPin, PinError> {
    let sent = handle.read_remote().await?;
    let snapshot = snapshot_end(&served.stream, handle.number, (sent.start, sent.end), freshness)?;
    let mut tail = Vec::with_capacity(sent.payloads.len());
    for (first, payload) in sent.payloads {
        let rows = rows::decode_sent_payload(payload, layout.scan());
        let rows = rows.map_err(|error| HostError::Unavailable { reason: error.to_string() })?;
        if first < snapshot {
            tail.push(TailPin { first, rows });
        }
    }
    let (partition, start) = (handle.number, sent.start);
    let (segments, remote) = (Vec::new(), None);
    Ok(PartitionPin { partition, start, end: snapshot, segments, tail, remote })
}

/// Pins the offsets `[start, end)` of a local replica for another node's plan fragment. A replica
/// that does not catch up within [`LAG_MAX`] declines, so that the sender can try the next one.
pub(crate) async fn pin_range(
    served: &ServedStream,
    layout: &Layout,
    number: PartitionNumber,
    (start, end): (Offset, Offset),
) -> Result<PartitionPin, HostError> {
    let handle = served.partitions.iter().find(|handle| handle.number == number);
    let moved = ReadError::Moved { partition: number };
    let handle = handle.ok_or_else(|| read_error(served, &moved))?;
    if let Some(reason) = handle.damage().filter(|_| handle.is_bypassed()) {
        return Err(read_error(served, &ReadError::NotServed { partition: number, reason }));
    }
    let read = tokio::time::timeout(LAG_MAX, handle.read_past(end)).await.unwrap_or_else(|_| {
        let reason = format!("its replica on this node is behind offset {end}");
        Err(ReadError::NotServed { partition: number, reason })
    });
    let view = read.map_err(|error| read_error(served, &error))?;

    if start < view.start || view.end < end {
        let reason = format!(
            "events [{start}, {end}) of partition {number} are not on this replica, which holds \
             [{}, {})",
            view.start, view.end
        );
        return Err(HostError::Unavailable { reason });
    }
    Ok(PartitionPin { start, ..pin_of(served, layout, handle, &view, end)? })
}

/// Pins a partition from its local replica.
fn pin_local(
    served: &ServedStream,
    layout: &Layout,
    handle: &Arc<PartitionHandle>,
    view: &Arc<PartitionView>,
    freshness: &Freshness,
) -> Result<PartitionPin, PinError> {
    let end = snapshot_end(&served.stream, handle.number, (view.start, view.end), freshness)?;
    Ok(pin_of(served, layout, handle, view, end)?)
}

/// Reads the local replica at the requested freshness. If the freshness determines a minimum
/// offset, the read does not need to contact the owner.
pub(crate) async fn read_one(
    stream: &Stream,
    partition: &PartitionHandle,
    freshness: &Freshness,
) -> Result<Arc<PartitionView>, ReadError> {
    match required_offset(stream, partition, freshness) {
        Some(offset) => partition.read_past(offset).await,
        None => partition.read().await,
    }
}

/// Returns the offset that a read must reach, or `None` if the owner has to supply it.
pub(crate) fn required_offset(
    stream: &Stream,
    partition: &PartitionHandle,
    freshness: &Freshness,
) -> Option<Offset> {
    let frontiers = match freshness {
        Freshness::Linearizable => return None,
        Freshness::MaxStaleness(staleness) => {
            let end = partition.recency.end_within(Moment::now(), *staleness)?;
            return Some(end.max(partition.read_floor()));
        }
        Freshness::AtLeast(frontiers) | Freshness::AsOf(frontiers) => frontiers,
    };
    let named = frontiers.iter().find(|(id, _)| *id == stream.id);
    let offset = named
        .map(|(_, frontier)| frontier.0.get(&partition.number).copied().unwrap_or(Offset::ZERO));
    if matches!(freshness, Freshness::AsOf(_)) {
        return offset;
    }
    Some(offset.unwrap_or(Offset::ZERO).max(partition.read_floor()))
}

/// Returns the end offset of a partition's snapshot for the requested freshness.
pub(crate) fn snapshot_end(
    stream: &Stream,
    partition: PartitionNumber,
    (start, end): (Offset, Offset),
    freshness: &Freshness,
) -> Result<Offset, HostError> {
    let asked = |frontiers: &[(StreamId, Frontier)]| {
        let (_, frontier) = frontiers.iter().find(|(id, _)| *id == stream.id)?;
        Some(frontier.0.get(&partition).copied())
    };
    let (exact, offset) = match freshness {
        Freshness::Linearizable | Freshness::MaxStaleness(_) => return Ok(end),
        Freshness::AtLeast(frontiers) => {
            (false, asked(frontiers).flatten().unwrap_or(Offset::ZERO))
        }
        Freshness::AsOf(frontiers) => match asked(frontiers) {
            // A partition that the frontier omits was empty at that point.
            Some(offset) => (true, offset.unwrap_or(Offset::ZERO)),
            None => return Ok(end),
        },
    };
    if end < offset {
        return Err(out_of_range(
            stream,
            partition,
            offset,
            (start, end),
            "has not been reached yet",
        ));
    }
    if exact && offset < start {
        return Err(out_of_range(stream, partition, offset, (start, end), "is past retention"));
    }
    Ok(if exact { offset } else { end })
}

fn out_of_range(
    stream: &Stream,
    partition: PartitionNumber,
    offset: Offset,
    (start, end): (Offset, Offset),
    what: &str,
) -> HostError {
    let name = &stream.definition.name;
    let reason = format!(
        "offset {offset} of partition {partition} of stream \"{name}\" {what}: it holds \
         [{start}, {end})"
    );
    HostError::OutOfRange { reason }
}

fn pin_of(
    served: &ServedStream,
    layout: &Layout,
    handle: &PartitionHandle,
    view: &PartitionView,
    end: Offset,
) -> Result<PartitionPin, HostError> {
    let mut segments = Vec::new();
    for segment in view.segments.iter() {
        if segment.first < end && view.start < segment.end {
            segments.push(segment_pin(segment));
        }
    }
    let mut tail = Vec::new();
    for batch in view.tail.iter() {
        if end <= batch.first {
            break;
        }
        let rows = batch.to_scan(layout, handle.number).map_err(|error| match error {
            LayoutError::Outdated { .. } => {
                HostError::StreamChanged { name: served.stream.definition.name.clone() }
            }
            other => HostError::Unavailable { reason: other.to_string() },
        })?;
        tail.push(TailPin { first: batch.first, rows });
    }
    let (partition, start) = (handle.number, view.start);
    Ok(PartitionPin { partition, start, end, segments, tail, remote: None })
}

fn segment_pin(segment: &Arc<Segment>) -> SegmentPin {
    let columns = segment.columns.iter().map(|column| ColumnStatistics {
        name: column.name.clone(),
        min: column.min.clone(),
        max: column.max.clone(),
        null_count: column.null_count,
    });
    SegmentPin {
        path: segment.path.clone(),
        file_bytes: segment.parquet_bytes(),
        first: segment.first,
        end: segment.end,
        gap_count: segment.gap_count,
        columns: Arc::new(columns.collect()),
        guard: Arc::new(VerifiedSegment(segment.clone())),
    }
}

/// A segment whose blocks are verified each time that a query reads them.
#[derive(Debug)]
struct VerifiedSegment(Arc<Segment>);

impl SegmentSource for VerifiedSegment {
    fn is_remote(&self) -> bool {
        self.0.tiered().is_some()
    }

    fn open(&self, _path: &std::path::Path) -> Result<ReadRange, String> {
        let file = self.0.open().map_err(|error| error.to_string())?;
        let failed = |error: StoreError| {
            let reason = error.to_string();
            if matches!(error, StoreError::TierLost { .. }) {
                return SqlError::internal(reason).with_state(SqlState::DataCorrupted);
            }
            SqlError::unavailable(reason)
        };
        Ok(Box::new(move |range| file.read_range(range).map_err(failed)))
    }
}
