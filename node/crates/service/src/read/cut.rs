//! Extends offsets of several partitions to a [cut](alluvium_core::timeline).

use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;
use alluvium_core::timeline::{Boundary, cut_time};
use alluvium_query::host::HostError;
use alluvium_runtime::error::ReadError;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::partition::PartitionHandle;
use futures::future::try_join_all;

use super::named_read_error;

/// An offset of a partition that is not inside a release.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point<'a> {
    pub handle: &'a Arc<PartitionHandle>,
    pub end: Offset,
    pub boundary: Boundary,
}

/// The failure of one partition of a cut.
#[derive(Debug)]
pub(crate) struct CutError {
    /// True if the reader should start over.
    pub is_transient: bool,
    pub error: HostError,
}

impl CutError {
    pub fn new(handle: &PartitionHandle, error: &ReadError) -> CutError {
        let is_transient = matches!(error, ReadError::Moved { .. });
        CutError { is_transient, error: named_read_error(&handle.stream_name(), error) }
    }
}

impl From<HostError> for CutError {
    fn from(error: HostError) -> CutError {
        CutError { is_transient: false, error }
    }
}

/// Returns a point at or after `floor`.
pub(crate) async fn point(
    handle: &Arc<PartitionHandle>,
    floor: Offset,
) -> Result<Point<'_>, CutError> {
    let boundary = handle.boundary(floor).await.map_err(|error| CutError::new(handle, &error))?;
    Ok(Point { handle, end: floor.max(boundary.offset), boundary })
}

/// Returns a point for each partition of a stream.
pub(crate) async fn points<'a>(
    served: &'a ServedStream,
    floors: &[Offset],
) -> Result<Vec<Point<'a>>, CutError> {
    let floors = served.partitions.iter().zip(floors);
    let points = Vec::from_iter(floors.map(|(handle, floor)| point(handle, *floor)));
    try_join_all(points).await
}

/// Returns a cut of one stream that includes `floors`.
pub(crate) async fn above<'a>(
    served: &'a ServedStream,
    floors: &[Offset],
) -> Result<Vec<Point<'a>>, HostError> {
    let mut points = points(served, floors).await.map_err(|failed| failed.error)?;
    extend(&mut points).await.map_err(|failed| failed.error)?;
    Ok(points)
}

/// Returns the ends of a stream, if this node is the sole voter of each partition and they form a
/// cut as they are.
pub(crate) fn of_sole_voter(served: &ServedStream) -> Option<Frontier> {
    let mut frontier = Frontier::default();
    let mut boundaries = Vec::with_capacity(served.partitions.len());
    for handle in &served.partitions {
        let end = handle.sole_voter_end()?;
        boundaries.push(handle.boundary_here(end).filter(|boundary| boundary.offset <= end)?);
        frontier.0.insert(handle.number, end);
    }
    let time = cut_time(boundaries.iter().copied());
    boundaries.iter().all(|boundary| time <= boundary.complete).then_some(frontier)
}

/// Advances points to the first cut that includes them.
pub(crate) async fn extend(points: &mut [Point<'_>]) -> Result<(), CutError> {
    let time = cut_time(points.iter().map(|point| point.boundary));
    extend_to(points, time).await
}

/// Advances points past all releases up to a time.
pub(crate) async fn extend_to(points: &mut [Point<'_>], time: Time) -> Result<(), CutError> {
    let mut requests = Vec::new();
    for point in points {
        if point.boundary.complete < time {
            requests.push(extend_one(point, time));
        }
    }
    try_join_all(requests).await?;
    Ok(())
}

async fn extend_one(point: &mut Point<'_>, time: Time) -> Result<(), CutError> {
    let end = point.handle.end_at(time, point.end).await;
    point.end = end.map_err(|error| CutError::new(point.handle, &error))?;
    point.boundary.complete = time;
    Ok(())
}

/// Returns the offsets of points.
pub(crate) fn ends(points: &[Point<'_>]) -> Vec<Offset> {
    points.iter().map(|point| point.end).collect()
}
