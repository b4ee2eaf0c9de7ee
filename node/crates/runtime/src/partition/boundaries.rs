//! What a reader asks of a partition to find a [cut](alluvium_core::timeline). The owner is asked
//! only if neither the local replica nor an earlier response has the answer.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Moment;
use alluvium_core::ids::Offset;
use alluvium_core::time::Time;
use alluvium_core::timeline::{Boundary, HoldStep};
use alluvium_store::PartitionView;
use tokio::sync::oneshot;

use super::closing::Close;
use super::handle::{PartitionHandle, Serving};
use super::owner_request::{OwnerRequest, OwnerResponse};
use crate::error::ReadError;

/// The time that a read waits for an undecided transaction. It is less than the deadline of a call.
const UNDECIDED_MAX: Duration = Duration::from_secs(4);

impl PartitionHandle {
    /// Returns the offset that even a stale read must reach: the rows before it were written with
    /// deletions that the catalog has, or precede a split. Call it after taking the catalog for the
    /// read.
    pub fn read_floor(&self) -> Offset {
        let known = self.peers.cluster().known();
        let growth = known.growth_floors.get(&self.group).copied().unwrap_or_default();
        known.deletions.floor(self.group).max(growth)
    }

    /// Returns the boundary at or after an offset that the local replica has reached.
    pub fn boundary_here(&self, offset: Offset) -> Option<Boundary> {
        self.log()?.timeline().boundary(offset)
    }

    /// Returns the offset after the releases up to a time, if the local replica knows it.
    pub fn end_here_at(&self, time: Time) -> Option<Offset> {
        self.log()?.timeline().end_at(time)
    }

    /// Returns a boundary at or after an offset.
    pub async fn boundary(&self, offset: Offset) -> Result<Boundary, ReadError> {
        if let Some(boundary) = self.boundary_here(offset) {
            self.published(boundary.offset).await?;
            return Ok(boundary);
        }
        let known = self.recency.remote_within(Moment::now(), Duration::MAX);
        if let Some(ends) = known.filter(|ends| offset <= ends.end) {
            return Ok(ends.boundary);
        }
        Ok(Box::pin(self.remote_ends()).await?.boundary)
    }

    /// Returns the first offset from `floor` on that follows all releases up to a time.
    ///
    /// # Errors
    /// [`ReadError::Moved`] if the time is forgotten, after which the reader starts over.
    pub async fn end_at(&self, time: Time, floor: Offset) -> Result<Offset, ReadError> {
        if let Some(end) = self.end_here_at(time) {
            self.published(end).await?;
            return Ok(end.max(floor));
        }
        if let Some(end) = self.recency.end_at(time, floor) {
            return Ok(end);
        }
        let response = Box::pin(self.call_owner(OwnerRequest::Close(time))).await?;
        let end = if let OwnerResponse::Frontier(ends) = response {
            ends.closed_end
        } else {
            self.end_here_at(time)
        };
        let end = end.ok_or(ReadError::Moved { partition: self.number })?;
        self.recency.record_closed(time, end);
        Ok(end.max(floor))
    }

    /// Waits until a time is closed. A linearizable read then has all events before that time.
    pub async fn close(&self, time: Time) -> Result<(), ReadError> {
        let is_complete = self.log().is_some_and(|log| log.timeline().is_complete(time));
        if !is_complete {
            Box::pin(self.call_owner(OwnerRequest::Close(time))).await?;
        }
        Ok(())
    }

    /// Like [`PartitionHandle::read_here`], but the snapshot has all releases up to a time, and the
    /// whole release in which the read would have ended.
    pub async fn close_here(&self, time: Time) -> Result<Arc<PartitionView>, ReadError> {
        let is_open = self.log().is_some_and(|log| !log.timeline().is_complete(time));
        let cluster = self.peers.cluster();
        if is_open {
            // A follower redirects the reader before it syncs anything.
            if self.owner() != Some(cluster.me()) {
                self.read_here().await?;
            }
            cluster.clock().close(time);
            cluster.clock().durable(time).await;
        }

        // The confirmation of the leadership takes the closed time to a quorum.
        let view = self.read_here().await?;
        if is_open {
            let (reply, answer) = oneshot::channel();
            let closed = tokio::time::timeout(UNDECIDED_MAX, self.ask(Close(time, reply), answer));
            closed.await.map_err(|_| self.undecided())??;
        }
        let whole = self.boundary_here(view.end).map(|boundary| boundary.offset);
        match whole.max(self.end_here_at(time)) {
            Some(end) if view.end < end => self.reach(end).await,
            Some(_) | None => Ok(view),
        }
    }

    /// Applies a step of a hold on the local folds. Returns the commit time of the last release.
    pub fn hold_here(&self, id: u64, step: HoldStep, lease: Duration) -> Time {
        let Serving::Running { log, advanced, .. } = &self.serving else { return Time::default() };
        let latest = log.timeline().hold(id, step, Moment::now().steady + lease);
        if step != HoldStep::Place {
            // Wake the folds.
            advanced.send_modify(|_| {});
        }
        latest
    }

    /// Waits until readers see the pieces of a release that the timeline already has.
    async fn published(&self, end: Offset) -> Result<(), ReadError> {
        if self.log().is_some_and(|log| log.view().end < end) {
            Box::pin(self.reach(end)).await?;
        }
        Ok(())
    }

    fn undecided(&self) -> ReadError {
        let reason = "a transaction that writes to it is undecided, perhaps because another of \
                      its partitions has no owner; try again";
        ReadError::NotServed { partition: self.number, reason: reason.into() }
    }
}
