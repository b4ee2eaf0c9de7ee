//! The node's interface to the meta group, wherever its leader is.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actix::prelude::SendError;
use actix::{Addr, Handler, Message, Recipient};
use alluvium_base::clock::Stopwatch;
use alluvium_base::coalesce::ReadCoalescer;
use alluvium_core::ids::{GroupId, Index, NodeId, ProducerId};
use alluvium_core::meta::{Meta, MetaCommand, MetaOutcome, NodeReport};
use tokio::sync::oneshot;

use super::leader::{Heartbeat, ProposeAndForget};
use super::messages::{AwaitChange, AwaitIndex, CopyCatalog, GetReadIndex};
use super::retry::{self, RetryOutcome};
use super::{Change, Changed, MetaActor, NameProducers};
use crate::cluster::Cluster;
use crate::error::ChangeError;
use crate::peer::convert::Fetched;
use crate::peer::{PeerError, PeerResponse, Peers};
use crate::replication::inbox::StepDown;
use crate::ticker::Tick;

/// The time a change spends looking for a leader: several elections.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time a change waits for a busy leader. Raft refuses proposals during a leadership transfer,
/// which lasts at most one election timeout.
const BUSY_TIMEOUT: Duration = Duration::from_secs(2);

/// The time a catalog read spends looking for a leader: the same as a partition read.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The time in which a former leader may still respond, as it does after a leadership transfer.
const DEPOSED_WAIT: Duration = Duration::from_millis(250);

/// The delay between attempts, cut short by a cluster change.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Changes and reads the catalog, forwarding to the leader when necessary.
#[derive(Debug)]
pub struct MetaHandle {
    addr: Addr<MetaActor>,
    cluster: Arc<Cluster>,
    peers: Arc<Peers>,
    caught_up: ReadCoalescer<Result<(), ChangeError>>,
}

/// A fire-and-forget channel for this node's own catalog changes. It can be created before the meta
/// actor starts.
#[derive(Clone, Debug, Default)]
pub struct MetaLink(Arc<OnceLock<Recipient<ProposeAndForget>>>);

impl MetaLink {
    /// Connects the channel to the running meta actor.
    pub fn meet(&self, meta: &MetaHandle) {
        // Set only once per process.
        let _ = self.0.set(meta.addr.clone().recipient());
    }

    /// Proposes a change, locally or at the leader, without waiting. The change may be lost, so
    /// callers repeat it until the catalog reflects it.
    pub fn tell(&self, command: MetaCommand) {
        if let Some(meta) = self.0.get() {
            match meta.try_send(ProposeAndForget(command)) {
                Ok(()) | Err(SendError::Full(_) | SendError::Closed(_)) => {}
            }
        }
    }
}

impl MetaHandle {
    pub(super) fn new(
        addr: Addr<MetaActor>,
        cluster: Arc<Cluster>,
        peers: Arc<Peers>,
    ) -> MetaHandle {
        MetaHandle { addr, cluster, peers, caught_up: ReadCoalescer::default() }
    }

    /// Proposes a change at the leader and waits until it is committed, applied and reconciled on
    /// this node.
    pub async fn change(&self, command: MetaCommand) -> Result<MetaOutcome, ChangeError> {
        let watch = Stopwatch::start();
        let mut changes = self.cluster.changes();
        let mut is_retry = false;
        loop {
            changes.mark_unchanged();
            let is_patient = watch.elapsed() < BUSY_TIMEOUT;
            let leader = match self.change_here(command.clone()).await {
                Err(ChangeError::NotLeader { leader }) => leader,
                Err(ChangeError::Busy) if is_patient => Some(self.cluster.me()),
                answer => return self.outcome(&command, answer?, is_retry).await,
            };
            let known = leader.or_else(|| self.cluster.owner(GroupId::META));
            let others =
                known.map_or_else(|| self.cluster.candidates(GroupId::META), |leader| vec![leader]);
            for node in others.into_iter().filter(|node| *node != self.cluster.me()) {
                match self.unless_deposed(node, self.peers.change(node, &command)).await {
                    Ok(Fetched::Applied(index)) => {
                        let changed = self.applied_here(index).await?;
                        return self.outcome(&command, changed, is_retry).await;
                    }
                    Ok(Fetched::Failed(ChangeError::Busy)) if is_patient => {}
                    Ok(Fetched::Failed(error)) => return Err(error),
                    Err(PeerError::Refused { reason, .. }) => {
                        return Err(ChangeError::Refused { reason });
                    }
                    // The leader may have committed the change anyway.
                    Err(PeerError::Unreachable { .. }) => is_retry = true,
                    Ok(Fetched::Remote(_)) | Err(PeerError::Unknown { .. }) => {}
                }
            }
            if CHANGE_TIMEOUT < watch.elapsed() {
                return Err(ChangeError::NotLeader { leader: None });
            }
            // Retry after either a cluster change or the timeout.
            let _ = tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await;
        }
    }

    /// Awaits a call to the leader, but not for long after another has been elected. A frozen one
    /// would otherwise hold it up until its connection times out.
    async fn unless_deposed<T>(
        &self,
        leader: NodeId,
        call: impl Future<Output = Result<T, PeerError>>,
    ) -> Result<T, PeerError> {
        let mut changes = self.cluster.changes();
        let known = self.cluster.owner(GroupId::META);
        let is_new = |owner: NodeId| owner != leader && Some(owner) != known;
        let deposed = async {
            while !self.cluster.owner(GroupId::META).is_some_and(is_new) {
                changes.changed().await.ok()?;
            }
            tokio::time::sleep(DEPOSED_WAIT).await;
            Some(())
        };
        tokio::select! {
            biased;
            outcome = call => outcome,
            Some(()) = deposed => Err(PeerError::Unreachable {
                peer: leader.to_string(),
                reason: "another node leads now".into(),
            }),
        }
    }

    /// Resolves the outcome of a change. `is_retry` is true if an earlier attempt may have
    /// committed.
    async fn outcome(
        &self,
        command: &MetaCommand,
        Changed { outcome, .. }: Changed,
        is_retry: bool,
    ) -> Result<MetaOutcome, ChangeError> {
        match retry::classify(&outcome) {
            RetryOutcome::MaybeApplied | RetryOutcome::MaybeDropped if is_retry => {
                Err(ChangeError::Lost)
            }
            RetryOutcome::MaybeCreated if is_retry => {
                let (reply, answer) = oneshot::channel();
                let meta = self.ask(CopyCatalog(reply), answer).await?;
                Ok(retry::created_by(&meta, command).unwrap_or(outcome))
            }
            RetryOutcome::Definite
            | RetryOutcome::MaybeApplied
            | RetryOutcome::MaybeDropped
            | RetryOutcome::MaybeCreated => Ok(outcome),
        }
    }

    /// Proposes a change on behalf of another node. Fails unless this node leads.
    pub async fn propose_here(&self, command: MetaCommand) -> Result<Index, ChangeError> {
        self.change_here(command).await.map(|changed| changed.index)
    }

    async fn change_here(&self, command: MetaCommand) -> Result<Changed, ChangeError> {
        let (reply, answer) = oneshot::channel();
        self.ask(Change(command, reply), answer).await
    }

    async fn applied_here(&self, index: Index) -> Result<Changed, ChangeError> {
        let (reply, answer) = oneshot::channel();
        let applied = self.ask(AwaitChange(index, reply), answer);
        tokio::time::timeout(CHANGE_TIMEOUT, applied).await.unwrap_or(Err(ChangeError::Lost))
    }

    /// Waits until every change acknowledged on any node before the call is applied and reconciled
    /// on this node. Concurrent callers share one request.
    pub async fn catch_up(&self) -> Result<(), ChangeError> {
        self.caught_up.read(Box::pin(self.settle())).await
    }

    async fn settle(&self) -> Result<(), ChangeError> {
        let index = self.index().await?;
        let (reply, settled) = oneshot::channel();
        match self.addr.try_send(AwaitIndex(index, reply)) {
            Ok(()) => {}
            Err(SendError::Full(_)) => return Err(ChangeError::Busy),
            Err(SendError::Closed(_)) => return Err(ChangeError::Stopping),
        }
        let settled = tokio::time::timeout(CHANGE_TIMEOUT, settled).await;
        settled.map_err(|_| ChangeError::Busy)?.map_err(|_| ChangeError::Stopping)
    }

    /// Returns the catalog, including every change acknowledged before the call.
    pub async fn catalog(&self) -> Result<Box<Meta>, ChangeError> {
        self.catch_up().await?;
        let (reply, answer) = oneshot::channel();
        self.ask(CopyCatalog(reply), answer).await
    }

    /// Returns a read index that covers every change acknowledged before the call, from the current
    /// or incoming leader.
    async fn index(&self) -> Result<Index, ChangeError> {
        let watch = Stopwatch::start();
        let mut changes = self.cluster.changes();
        loop {
            changes.mark_unchanged();
            let asked = match self.index_here().await {
                // Boxed because this future would enlarge every client request, and few take this
                // path.
                Err(ChangeError::NotLeader { leader }) => Box::pin(self.index_of(leader)).await,
                answer => answer,
            };
            match asked {
                Err(ChangeError::NotLeader { .. }) if watch.elapsed() < READ_TIMEOUT => {}
                answer => return answer,
            }
            // Retry after either a cluster change or the timeout.
            let _ = tokio::time::timeout(RETRY_INTERVAL, changes.changed()).await;
        }
    }

    async fn index_of(&self, leader: Option<NodeId>) -> Result<Index, ChangeError> {
        let leader = leader.or_else(|| self.cluster.owner(GroupId::META));
        let known = leader.filter(|leader| *leader != self.cluster.me());
        let asked = known.ok_or(ChangeError::NotLeader { leader })?;
        match self.unless_deposed(asked, self.peers.catalogue_index(asked)).await {
            Ok(PeerResponse::Here(index)) => Ok(index),
            Ok(PeerResponse::Remote(_) | PeerResponse::NotServed(_)) | Err(_) => {
                Err(ChangeError::NotLeader { leader })
            }
        }
    }

    /// Returns a read index that covers every acknowledged change. Fails unless this node leads.
    pub async fn index_here(&self) -> Result<Index, ChangeError> {
        let (reply, answer) = oneshot::channel();
        self.ask(GetReadIndex(reply), answer).await
    }

    async fn ask<M, T>(
        &self,
        message: M,
        answer: oneshot::Receiver<Result<T, ChangeError>>,
    ) -> Result<T, ChangeError>
    where
        M: Message<Result = ()> + Send + 'static,
        MetaActor: Handler<M>,
    {
        match self.addr.try_send(message) {
            Ok(()) => answer.await.unwrap_or(Err(ChangeError::Stopping)),
            Err(SendError::Full(_)) => Err(ChangeError::Busy),
            Err(SendError::Closed(_)) => Err(ChangeError::Stopping),
        }
    }

    /// Records a node's heartbeat. Returns false if this node does not lead or the actor cannot
    /// take the message.
    pub fn heard_of(&self, node: NodeId, report: NodeReport) -> bool {
        if self.cluster.owner(GroupId::META) != Some(self.cluster.me()) {
            return false;
        }
        self.addr.try_send(Heartbeat { node, report }).is_ok()
    }

    /// Transfers leadership of the meta group to another node, if this one leads.
    pub async fn step_down(&self) {
        let (done, stepped_down) = oneshot::channel();
        if self.addr.try_send(StepDown(done)).is_ok() {
            let _ = stepped_down.await;
        }
    }

    /// Returns the names of these producers, where known.
    pub async fn producer_names(&self, ids: Vec<ProducerId>) -> BTreeMap<ProducerId, String> {
        let (reply, answer) = oneshot::channel();
        if self.addr.try_send(NameProducers(ids, reply)).is_err() {
            return BTreeMap::new();
        }
        answer.await.unwrap_or_default()
    }

    /// Returns the recipient for ticks.
    pub fn tick_recipient(&self) -> Recipient<Tick> {
        self.addr.clone().recipient()
    }
}
