//! Reads folds at a [cut](alluvium_core::timeline).
//!
//! A read first takes the folds where they are, and then checks that this was a cut. If it was not,
//! the read is *torn*, and its next attempt holds the folds at a cut. Every attempt is checked, so
//! a hold that fails or expires costs only another attempt.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock;
use alluvium_core::ids::{NodeId, Offset};
use alluvium_core::time::Time;
use alluvium_core::timeline::HoldStep;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::partition::PartitionHandle;
use futures::future::join_all;

use super::partitions::{Gathered, Retries, ViewPartitionError};
use crate::read::cut::{self, Point};
use crate::read::remote::holders;

/// The time for which a read can stop the folds of its own node.
const LOCAL_LEASE: Duration = Duration::from_secs(30);

/// The holds of one attempt. Dropping them lets the folds go on.
pub(crate) struct Holds(Vec<Hold>);

struct Hold {
    id: u64,
    handle: Arc<PartitionHandle>,
    /// The node of the replica. `None` is this node.
    node: Option<NodeId>,
}

impl Holds {
    /// After a torn attempt, holds the folds of a stream at a cut, and advances `ends` to it.
    pub async fn if_torn(
        tries: &Retries,
        stream: &ServedStream,
        ends: &mut Vec<Offset>,
    ) -> Result<Option<Holds>, ViewPartitionError> {
        if tries.torn == 0 {
            return Ok(None);
        }
        let mut points = cut::points(stream, ends).await?;
        let holds = Box::pin(Holds::place(tries, &stream.partitions, &mut points)).await?;
        *ends = cut::ends(&points);
        Ok(Some(holds))
    }

    /// Holds the folds of some partitions at a cut, and advances `points` to it.
    pub async fn place(
        tries: &Retries,
        folded: &[Arc<PartitionHandle>],
        points: &mut [Point<'_>],
    ) -> Result<Holds, ViewPartitionError> {
        // Hold the replica that a read prefers, or all of them if that has not been enough.
        let replicas_max = if tries.torn <= 1 { 1 } else { usize::MAX };
        let id = clock::random_id();
        let mut holds = Holds(Vec::new());
        for handle in folded {
            for node in replicas(handle).into_iter().take(replicas_max) {
                holds.0.push(Hold { id, handle: Arc::clone(handle), node });
            }
        }
        let held = holds.step(HoldStep::Place).await;

        // Choose a time that no fold has passed, and that includes every release before the points.
        let time = points.iter().map(|point| point.boundary.latest).fold(held, Time::max);
        holds.step(HoldStep::Move(time)).await;
        cut::extend_to(points, time).await?;
        Ok(holds)
    }

    /// Applies a step on all replicas, and returns the time of their latest release.
    async fn step(&self, step: HoldStep) -> Time {
        let steps = Vec::from_iter(self.0.iter().map(|hold| hold.step(step)));
        join_all(steps).await.into_iter().max().unwrap_or_default()
    }
}

impl Drop for Holds {
    fn drop(&mut self) {
        for hold in self.0.drain(..) {
            if hold.node.is_none() {
                hold.handle.hold_here(hold.id, HoldStep::End, LOCAL_LEASE);
            } else if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(async move { hold.step(HoldStep::End).await });
            }
        }
    }
}

impl Hold {
    async fn step(&self, step: HoldStep) -> Time {
        let Hold { id, handle, node } = self;
        let Some(node) = node else { return handle.hold_here(*id, step, LOCAL_LEASE) };
        Box::pin(handle.peers.hold_folds(*node, handle.group, *id, step)).await.unwrap_or_default()
    }
}

/// Returns the live replicas in the order in which a read tries them.
fn replicas(handle: &PartitionHandle) -> Vec<Option<NodeId>> {
    let alive = handle.peers.cluster().alive();
    let others = holders(handle).into_iter().filter(|node| alive.contains(node));
    handle.is_here().then_some(None).into_iter().chain(others.map(Some)).collect()
}

/// Returns the points at which a fold was read. Fails if one may be inside a release.
pub(crate) fn points_of<'a>(
    stream: &'a ServedStream,
    read: &Gathered,
) -> Result<Vec<Point<'a>>, ViewPartitionError> {
    if stream.is_outgrown() {
        return Err(ViewPartitionError::outgrown());
    }
    let mut points = Vec::with_capacity(stream.partitions.len());
    for (handle, &end) in stream.partitions.iter().zip(read.frontier.0.values()) {
        let remote = read.remote_boundaries.get(&handle.number).copied();
        let Some(boundary) = remote.or_else(|| handle.log()?.timeline().fold_boundary(end)) else {
            let name = handle.stream_name();
            let reason = format!("stream \"{name}\" is replaying its log; try again");
            return Err(ViewPartitionError::Moved { reason });
        };
        if end < boundary.offset {
            return Err(ViewPartitionError::Torn);
        }
        points.push(Point { handle, end, boundary });
    }
    Ok(points)
}

/// Checks that a fold was read at a cut, and returns the points of that.
pub(crate) async fn check_cut<'a>(
    stream: &'a ServedStream,
    read: &Gathered,
) -> Result<Vec<Point<'a>>, ViewPartitionError> {
    let mut points = points_of(stream, read)?;
    cut::extend(&mut points).await?;
    let is_cut = points.iter().map(|point| &point.end).eq(read.frontier.0.values());
    if is_cut { Ok(points) } else { Err(ViewPartitionError::Torn) }
}
