//! The node's interface to a partition, whether local or remote.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::Message;
use actix::prelude::SendError;
use alluvium_base::clock::Moment;
use alluvium_core::ids::{
    Epoch, GroupId, NodeId, Offset, PartitionNumber, ProducerId, Term, ViewId,
};
use alluvium_core::partition::{Part, ProducerState};
use alluvium_core::stream::Stream;
use alluvium_core::stream::Survive;
use alluvium_formats::layout::Layout;
use alluvium_store::{PartitionLog, PartitionView};
use arc_swap::ArcSwap;
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use tokio::sync::{oneshot, watch};

use super::append::PartReply;
use super::forward::Forwarder;
use super::mailbox::Receive;
use super::owner_request::{OwnerRequest, OwnerResponse};
use super::{
    Append, Fence, Inspect, LetGo, Mailbox, Origin, PartitionActor, PartitionStatus, Read, Recency,
    Seal, Stop, Trim,
};
use crate::error::{AppendError, ReadError};
use crate::peer::Peers;
use crate::peer::backup::RemoteSnapshot;
use crate::peer::convert::RemoteEnds;
use crate::peer::scan::RemoteRows;
use crate::replication::inbox::StepDown;

/// The time a request spends looking for the owner: one and a half elections.
pub(super) const OWNER_TIMEOUT: Duration = Duration::from_secs(5);

/// The time a reader waits for the local replica to catch up with the owner. An in-sync replica
/// needs far less, and a newly added one far more.
pub const LAG_MAX: Duration = Duration::from_millis(300);

/// A handle to one partition.
#[derive(Debug)]
pub struct PartitionHandle {
    /// The name of its stream.
    pub stream: ArcSwap<String>,
    /// Its number within the stream.
    pub number: PartitionNumber,
    /// Its Raft group.
    pub group: GroupId,
    /// The stream's survival goal.
    pub survive: Survive,
    /// The state of the local replica.
    pub serving: Serving,
    /// The queue of parts for a remote owner.
    pub forwarder: Arc<Forwarder>,
    /// The peer client.
    pub peers: Arc<Peers>,
    /// The stream's layout, which decodes the parts that other nodes send.
    pub layout: ArcSwap<Layout>,
    /// The owner's latest responses, for bounded-staleness reads.
    pub recency: Recency,
    /// True once the replica is leaving this node and another handle replaces this one.
    pub has_left: AtomicBool,
}

/// The state of a partition's replica on this node.
#[derive(Debug)]
pub enum Serving {
    /// The replica's actor is running.
    Running {
        /// The way to the actor.
        mailbox: Arc<Mailbox>,
        /// Tail and segments, readable without the actor.
        log: Arc<PartitionLog>,
        /// Publishes the end offset whenever the event log advances.
        advanced: Arc<watch::Sender<Offset>>,
        /// While true, `log` holds every acknowledged event.
        alone: Arc<AtomicBool>,
    },
    /// The stored log or checkpoint is unusable, so the replica does not run.
    Damaged {
        /// The nature and location of the damage.
        reason: String,
    },
    /// Only other nodes have replicas.
    Remote,
}

impl PartitionHandle {
    /// Returns the mailbox, if the replica runs.
    fn mailbox(&self) -> Result<&Mailbox, ReadError> {
        let partition = self.number;
        match &self.serving {
            Serving::Running { mailbox, .. } => Ok(mailbox),
            Serving::Damaged { .. } if self.is_bypassed() => {
                Err(ReadError::NoOwner { partition, owner: self.owner() })
            }
            Serving::Damaged { reason } => {
                Err(ReadError::NotServed { partition, reason: reason.clone() })
            }
            Serving::Remote => Err(ReadError::NoOwner { partition, owner: self.owner() }),
        }
    }

    /// Marks the replica as leaving this node. Later requests go to the owner.
    pub fn leave(&self) {
        self.has_left.store(true, Ordering::Release);
        if let Serving::Running { advanced, .. } = &self.serving {
            // Wake waiting readers so that they look up the partition again.
            advanced.send_modify(|_| {});
        }
    }

    /// True once the replica has begun to leave this node.
    pub fn has_left(&self) -> bool {
        self.has_left.load(Ordering::Acquire)
    }

    /// True if reads should use the local replica: it exists, is meant to stay and is not bypassed.
    pub fn is_here(&self) -> bool {
        let runs = !matches!(self.serving, Serving::Remote) && !self.has_left();
        runs && self.peers.cluster().hosts(self.group) && !self.is_bypassed()
    }

    /// True if the local replica is damaged and another node can serve its reads. Without such a
    /// node, reads are still tried here, and fail only if they touch the damage.
    pub fn is_bypassed(&self) -> bool {
        let cluster = self.peers.cluster();
        let is_damaged = cluster.is_damaged(self.group, cluster.me()) || self.damage().is_some();
        is_damaged && cluster.has_intact_copy(self.group)
    }

    /// Returns the last known owner.
    pub fn owner(&self) -> Option<NodeId> {
        self.peers.cluster().owner(self.group)
    }

    /// Describes the required sites that are missing, according to the catalog.
    pub fn missing_site(&self) -> Option<String> {
        self.peers.cluster().missing_site(self.group, self.survive)
    }

    /// Describes the damage of the local replica's log or segments, if any.
    pub fn damage(&self) -> Option<String> {
        match &self.serving {
            Serving::Running { log, .. } => log.damage().map(|found| found.to_string()),
            Serving::Damaged { reason } => Some(reason.clone()),
            Serving::Remote => None,
        }
    }

    /// Sends a part to the local replica or the forwarder. The result arrives on its reply channel.
    pub fn append(&self, append: Append) -> Result<(), AppendError> {
        match &self.serving {
            _ if self.has_left() => {
                self.forwarder.push(append);
                Ok(())
            }
            Serving::Damaged { .. } if self.is_bypassed() => {
                self.forwarder.push(append);
                Ok(())
            }
            Serving::Remote => {
                self.forwarder.push(append);
                Ok(())
            }
            Serving::Running { .. } | Serving::Damaged { .. } => {
                self.append_here(append).map_err(|(_, error)| error)
            }
        }
    }

    /// Sends a part to the local replica.
    pub fn append_here(&self, append: Append) -> Result<(), (PartReply, AppendError)> {
        let mailbox = match self.mailbox() {
            Ok(mailbox) => mailbox,
            Err(ReadError::NoOwner { owner, .. }) => {
                return Err((append.reply, AppendError::NotOwner { owner }));
            }
            Err(error) => {
                let (stream, partition) = (self.stream_name(), self.number);
                let reason = error.to_string();
                return Err((append.reply, AppendError::Damaged { stream, partition, reason }));
            }
        };
        let is_lone = append.is_lone;
        match mailbox.send(append, is_lone) {
            Ok(()) => Ok(()),
            Err(SendError::Full(append)) => {
                let reason = "too many appends are queued for one partition";
                Err((append.reply, AppendError::Busy { reason }))
            }
            Err(SendError::Closed(append))
                if append.origin == Origin::Client && self.has_left() =>
            {
                self.forwarder.push(append);
                Ok(())
            }
            Err(SendError::Closed(append)) if self.has_left() => {
                Err((append.reply, AppendError::NotOwner { owner: None }))
            }
            Err(SendError::Closed(append)) => Err((append.reply, AppendError::Stopping)),
        }
    }

    /// Returns the present name of the partition's stream.
    pub fn stream_name(&self) -> String {
        String::clone(&self.stream.load())
    }

    /// Adopts the stream's new definition. The replica goes on running.
    pub fn alter(&self, stream: &Arc<Stream>, layout: &Arc<Layout>) {
        self.stream.store(Arc::new(stream.definition.name.clone()));
        self.layout.store(Arc::clone(layout));
        if let Some(log) = self.log() {
            log.alter(Arc::clone(stream), Arc::clone(layout));
        }
    }

    /// Decodes the events of a part that another node sent in the log encoding.
    pub fn decode_part(&self, part: &Part, payload: &Bytes) -> Result<Option<RecordBatch>, String> {
        if part.event_count == 0 {
            return Ok(None);
        }
        let rows = self
            .layout
            .load()
            .payloads()
            .decode_sent(payload)
            .map_err(|error| format!("the part cannot be read: {error}"))?;
        if rows.num_rows() as u64 != u64::from(part.event_count) {
            return Err(format!("{} events announced, {} sent", part.event_count, rows.num_rows()));
        }
        Ok(Some(rows))
    }

    /// Returns a pinned snapshot of the local replica that includes every event acknowledged before
    /// the call, regardless of which node is the owner.
    pub async fn read(&self) -> Result<Arc<PartitionView>, ReadError> {
        match self.call_owner(OwnerRequest::Frontier).await? {
            OwnerResponse::View(view) => Ok(view),
            OwnerResponse::Frontier(ends) => self.reach(ends.end).await,
            OwnerResponse::Rows(_) | OwnerResponse::Fenced(_) | OwnerResponse::Sealed(_) => {
                unreachable!("the request was for a frontier")
            }
        }
    }

    /// Returns the offset after the last event acknowledged before the call.
    pub async fn end(&self) -> Result<Offset, ReadError> {
        match self.call_owner(OwnerRequest::Frontier).await? {
            OwnerResponse::View(view) => Ok(view.end),
            OwnerResponse::Frontier(ends) => Ok(ends.end),
            OwnerResponse::Rows(_) | OwnerResponse::Fenced(_) | OwnerResponse::Sealed(_) => {
                unreachable!("the request was for a frontier")
            }
        }
    }

    /// Like [`PartitionHandle::end`], without a round trip. Returns `None` unless this node is the
    /// sole voter.
    pub fn sole_voter_end(&self) -> Option<Offset> {
        let Serving::Running { log, alone, .. } = &self.serving else { return None };
        let asked = Moment::now();
        if self.has_left() || !alone.load(Ordering::Acquire) || self.mailbox().is_err() {
            return None;
        }
        let end = log.view().end;
        self.recency.heard(asked, end);
        Some(end)
    }

    /// Returns a pinned snapshot that includes every event before `offset`. Uses the local replica
    /// as it is if it has advanced far enough, and [`PartitionHandle::read`] otherwise.
    pub async fn read_past(&self, offset: Offset) -> Result<Arc<PartitionView>, ReadError> {
        match self.view_past(offset) {
            Some(view) => Ok(view),
            None => self.read().await,
        }
    }

    fn view_past(&self, offset: Offset) -> Option<Arc<PartitionView>> {
        self.log().map(|log| log.view()).filter(|view| offset <= view.end)
    }

    /// Like [`PartitionHandle::read`], or [`PartitionHandle::read_past`] if `past` is given.
    /// Returns `None` if the local replica lags so much, being new or back from an outage, that
    /// another node would respond sooner.
    pub async fn read_soon(
        &self,
        past: Option<Offset>,
    ) -> Result<Option<Arc<PartitionView>>, ReadError> {
        if let Some(offset) = past
            && let Some(view) = self.view_past(offset)
        {
            return Ok(Some(view));
        }
        match self.call_owner(OwnerRequest::Frontier).await? {
            OwnerResponse::View(view) => Ok(Some(view)),
            OwnerResponse::Frontier(ends) => {
                let reached = tokio::time::timeout(LAG_MAX, self.reach(ends.end)).await;
                reached.map_or(Ok(None), |reached| reached.map(Some))
            }
            OwnerResponse::Rows(_) | OwnerResponse::Fenced(_) | OwnerResponse::Sealed(_) => {
                unreachable!("the request was for a frontier")
            }
        }
    }

    /// Returns the start and end offsets of the event log from a remote owner.
    pub async fn remote_ends(&self) -> Result<RemoteEnds, ReadError> {
        match self.call_owner(OwnerRequest::Frontier).await? {
            OwnerResponse::Frontier(ends) => Ok(ends),
            // This node has become the owner meanwhile. The caller retries.
            OwnerResponse::View(_)
            | OwnerResponse::Rows(_)
            | OwnerResponse::Fenced(_)
            | OwnerResponse::Sealed(_) => Err(ReadError::Moved { partition: self.number }),
        }
    }

    /// Fetches every event acknowledged before the call from the owner of a remote partition.
    pub async fn read_remote(&self) -> Result<RemoteRows, ReadError> {
        match self.call_owner(OwnerRequest::Rows).await? {
            OwnerResponse::Rows(rows) => Ok(rows),
            // This node has become the owner meanwhile. The caller retries.
            OwnerResponse::View(_)
            | OwnerResponse::Frontier(_)
            | OwnerResponse::Fenced(_)
            | OwnerResponse::Sealed(_) => Err(ReadError::Moved { partition: self.number }),
        }
    }

    /// Returns a pinned snapshot. Fails unless this node is the owner.
    pub async fn read_here(&self) -> Result<Arc<PartitionView>, ReadError> {
        if let Serving::Running { log, alone, .. } = &self.serving
            && alone.load(Ordering::Acquire)
        {
            return self.mailbox().map(|_| log.view());
        }
        let (reply, answer) = oneshot::channel();
        self.ask(Read(reply), answer).await
    }

    /// Waits until the local replica has applied every event before `end` and returns a pinned
    /// snapshot.
    pub async fn reach(&self, end: Offset) -> Result<Arc<PartitionView>, ReadError> {
        let partition = self.number;
        if self.has_left() {
            return Err(ReadError::Moved { partition });
        }
        let Serving::Running { log, advanced, .. } = &self.serving else {
            let reason = "this node holds no replica of it".into();
            return Err(ReadError::NotServed { partition, reason });
        };
        let mut advanced = advanced.subscribe();
        let reached = advanced.wait_for(|at| end <= *at || self.has_left());
        let reached = matches!(tokio::time::timeout(OWNER_TIMEOUT, reached).await, Ok(Ok(_)));
        // A replica that was removed from its group no longer advances.
        if self.has_left() || !self.peers.cluster().hosts(self.group) {
            return Err(ReadError::Moved { partition });
        }
        if !reached {
            let reason = format!("its replica on this node is behind offset {end}; try again");
            return Err(ReadError::NotServed { partition, reason });
        }
        Ok(log.view())
    }

    /// Starts a new producer epoch and returns the producer's state.
    pub async fn fence(
        &self,
        producer: ProducerId,
        epoch: Epoch,
    ) -> Result<ProducerState, ReadError> {
        match self.call_owner(OwnerRequest::Fence { producer, epoch }).await? {
            OwnerResponse::Fenced(state) => Ok(state),
            OwnerResponse::View(_)
            | OwnerResponse::Frontier(_)
            | OwnerResponse::Rows(_)
            | OwnerResponse::Sealed(_) => {
                unreachable!("the request was for a fence")
            }
        }
    }

    /// Has the owner seal every event acknowledged before the call. Returns a snapshot of the
    /// result if the owner is remote, and `None` if it is this node.
    pub async fn seal(&self) -> Result<Option<Box<RemoteSnapshot>>, ReadError> {
        match self.call_owner(OwnerRequest::Seal).await? {
            OwnerResponse::Sealed(remote) => Ok(remote),
            OwnerResponse::View(_)
            | OwnerResponse::Frontier(_)
            | OwnerResponse::Rows(_)
            | OwnerResponse::Fenced(_) => {
                unreachable!("the request was for a seal")
            }
        }
    }

    /// Seals every event acknowledged before the call. Fails unless this node is the owner.
    pub async fn seal_here(&self) -> Result<(), ReadError> {
        self.read_here().await?;
        self.seal_replica().await
    }

    /// Seals the events that the local replica has applied, whether or not it is the owner.
    pub async fn seal_replica(&self) -> Result<(), ReadError> {
        let (reply, answer) = oneshot::channel();
        self.ask(Seal(reply), answer).await
    }

    /// Proposes that the log start at `start`, without waiting for the outcome. A dataflow may hold
    /// the events, as any does that is newer than `checked`. Fails unless this node is the owner.
    pub async fn trim_here(&self, start: Offset, checked: ViewId) -> Result<(), ReadError> {
        self.read_here().await?;
        let (reply, answer) = oneshot::channel();
        self.ask(Trim(start, checked, reply), answer).await
    }

    /// Starts a new producer epoch. Fails unless this node is the owner.
    pub async fn fence_here(
        &self,
        producer: ProducerId,
        epoch: Epoch,
    ) -> Result<ProducerState, ReadError> {
        let (reply, answer) = oneshot::channel();
        self.ask(Fence { producer, epoch, reply }, answer).await
    }

    pub(super) async fn ask<M, T>(
        &self,
        message: M,
        answer: oneshot::Receiver<Result<T, ReadError>>,
    ) -> Result<T, ReadError>
    where
        M: Message<Result = ()> + Send + 'static,
        PartitionActor: Receive<M>,
    {
        let partition = self.number;
        let stopped = || match self.has_left() {
            true => ReadError::Moved { partition },
            false => ReadError::NotServed { partition, reason: "it has stopped".into() },
        };
        match self.mailbox()?.addr().try_send(message) {
            Ok(()) => answer.await.unwrap_or_else(|_| Err(stopped())),
            Err(SendError::Full(_)) => Err(ReadError::Busy { partition }),
            Err(SendError::Closed(_)) => Err(stopped()),
        }
    }

    /// Returns the replica's status, or `None` if it is damaged, stopped or remote.
    pub async fn inspect(&self) -> Option<PartitionStatus> {
        let Serving::Running { mailbox, .. } = &self.serving else {
            return None;
        };
        let (reply, answer) = oneshot::channel();
        mailbox.addr().try_send(Inspect(reply)).ok()?;
        answer.await.ok()
    }

    /// True if the local replica leads and allows the node to delete its replica.
    pub async fn let_go_here(&self, caller: NodeId, term: Term) -> bool {
        let Serving::Running { mailbox, .. } = &self.serving else {
            return false;
        };
        let (reply, answer) = oneshot::channel();
        mailbox.addr().try_send(LetGo { caller, term, reply }).is_ok()
            && answer.await.unwrap_or(false)
    }

    /// Returns the tail and segments, if this node can serve them.
    pub fn log(&self) -> Option<&Arc<PartitionLog>> {
        match &self.serving {
            Serving::Running { log, .. } => Some(log),
            Serving::Damaged { .. } | Serving::Remote => None,
        }
    }

    /// If this replica leads and has a successor, transfers leadership and waits for completion.
    pub async fn step_down(&self) {
        if let Serving::Running { mailbox, .. } = &self.serving {
            let (done, stepped_down) = oneshot::channel();
            if mailbox.addr().send(StepDown(done)).await.is_ok() {
                // A dropped sender also signals completion.
                let _ = stepped_down.await;
            }
        }
    }

    /// Stops the partition's actor and waits for it.
    pub async fn stop(&self) {
        if let Serving::Running { mailbox, .. } = &self.serving {
            let (done, stopped) = oneshot::channel();
            if mailbox.addr().send(Stop(done)).await.is_ok() {
                // A dropped sender also signals completion.
                let _ = stopped.await;
            }
        }
    }
}
