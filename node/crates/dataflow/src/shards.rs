//! Sends requests to the shards of a view, wherever they are.
//!
//! A table or a view without shards counts as one shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::meta::version::GRAPH_FINGERPRINTS;
use alluvium_core::slice::Slice;
use alluvium_core::stream::Stream;
use alluvium_core::view::View;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::dataflow::Progress;
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use futures::{StreamExt, TryStreamExt, stream};

use super::request::{Frontiers, ShardId, ShardRequest};
use crate::host::ShardHost;
use crate::maintainer::Maintainer;
use crate::pins::FragmentOutput;
use crate::plan::DataflowPlan;
use crate::silence::unless_silent;

/// The attempts to find a shard, which with their pauses outlast the detection of a failed node.
const ATTEMPTS_MAX: u32 = 100;
const PAUSE: Duration = Duration::from_millis(200);

/// The longest wait for the copies that [`Shards::flush_others`] asks.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(2);

/// The part of a response during which a silent node is given up.
const FIRST_BYTES: usize = 16 << 10;

/// The means to reach the shards of one view.
#[derive(Clone)]
pub struct Shards {
    /// The connection to their nodes.
    pub host: Arc<dyn ShardHost>,
    /// The generation of the view.
    pub view: Arc<View>,
    /// The plan of the whole view.
    pub plan: Arc<DataflowPlan>,
    /// The node on which each shard was found built. It is asked before the holders.
    pub(crate) built: BTreeMap<u32, Option<NodeId>>,
    /// The slices that are read, if the view is a table.
    pub(crate) slices: Vec<Slice>,
}

impl Shards {
    /// Returns the means to reach the shards of a view on their holders.
    #[must_use]
    pub fn new(host: Arc<dyn ShardHost>, view: Arc<View>, plan: Arc<DataflowPlan>) -> Shards {
        let count =
            if plan.is_table { host.slice_count(plan.streams[0].id).unwrap_or(1) } else { 0 };
        Shards { host, view, plan, built: BTreeMap::new(), slices: Slice::all(count).collect() }
    }

    /// Returns the numbers of the shards or slices.
    pub fn numbers(&self) -> std::vec::IntoIter<u32> {
        let slices = self.slices.iter().map(|slice| slice.shard());
        let shards = 0..self.plan.shards().unwrap_or(1);
        if self.plan.is_table { Vec::from_iter(slices) } else { Vec::from_iter(shards) }.into_iter()
    }

    pub(crate) async fn ask(
        &self,
        node: Option<NodeId>,
        request: ShardRequest,
    ) -> Result<FragmentOutput, SqlError> {
        match node {
            Some(node) => {
                // Those who read a snapshot or take part in a round can turn to another copy.
                let response = self.host.ask_peer(node, request.encode());
                if matches!(request, ShardRequest::Snapshot(_) | ShardRequest::Round(..)) {
                    return self.unless_silent(Some(node), response).await?;
                }
                response.await
            }
            None => {
                Maintainer { host: self.host.as_ref(), time: None, closed: None }
                    .serve(request)
                    .await
            }
        }
    }

    /// Returns true if the catalog still has the view and its streams as they were planned.
    pub(crate) fn is_in_catalog(&self) -> bool {
        let (streams, views) = self.host.catalogs();
        let is_unaltered = |planned: &Arc<Stream>| {
            let present = streams.get(&planned.definition.name);
            present.is_some_and(|present| present.definition.schema == planned.definition.schema)
        };
        let entry = views.get(&self.view.definition.name);
        let mut generations = entry.iter().flat_map(|it| it.next.iter().chain([&it.current]));
        (self.plan.is_table || generations.any(|view| view.id == self.view.id.generation()))
            && self.plan.streams.iter().all(is_unaltered)
    }

    pub(crate) fn id(&self, shard: u32) -> Result<ShardId, SqlError> {
        // All slices have the result of their table.
        let plan = self.plan.of_shard(if self.plan.is_table { 0 } else { shard })?;
        let knows_graphs = GRAPH_FINGERPRINTS <= self.host.cluster_version();
        let fingerprint =
            if knows_graphs { plan.result_fingerprint } else { plan.text_fingerprint };
        Ok(ShardId { view: self.view.id, shard, fingerprint })
    }

    /// See [`unless_silent`].
    pub(crate) async fn unless_silent<T>(
        &self,
        node: Option<NodeId>,
        response: impl Future<Output = T>,
    ) -> Result<T, SqlError> {
        match node {
            Some(node) => unless_silent(self.host.silent_peers(), node, response).await,
            None => Ok(response.await),
        }
    }

    /// Makes a response fail if its node falls silent during its first bytes. Its statement can
    /// then be planned again, while a longer one is better served by waiting for the connection.
    pub(crate) fn begun_unless_silent(
        &self,
        node: Option<NodeId>,
        response: FragmentOutput,
    ) -> FragmentOutput {
        let Some(node) = node else { return response };
        let silent = self.host.silent_peers();
        let messages = stream::try_unfold((response, 0), move |(mut response, bytes)| {
            let silent = silent.clone();
            async move {
                let message = if bytes < FIRST_BYTES {
                    unless_silent(silent, node, response.try_next()).await??
                } else {
                    response.try_next().await?
                };
                let bytes = bytes + message.as_ref().map_or(0, Bytes::len);
                Ok::<_, SqlError>(message.map(|message| (message, (response, bytes))))
            }
        });
        messages.boxed()
    }

    /// Returns true if the link from a node has fallen silent.
    pub(crate) fn is_silent(&self, node: Option<NodeId>) -> bool {
        node.is_some_and(|node| self.host.silent_peers().borrow().contains(&node))
    }

    /// Returns the nodes that maintain a shard, in the order in which they are asked.
    pub(crate) fn holders(&self, shard: u32) -> Vec<Option<NodeId>> {
        let mut nodes = self.host.shard_holders(&self.view, shard);
        nodes.sort_by_cached_key(|node| self.is_silent(*node));
        nodes
    }

    /// Returns the nodes that maintain a shard, and then all others, which may still have it.
    pub(crate) fn possible_holders(&self, shard: u32) -> Vec<Option<NodeId>> {
        let mut nodes = self.holders(shard);
        let peers = self.host.live_peers().into_iter().map(Some);
        for node in [None].into_iter().chain(peers) {
            if !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        nodes
    }

    /// Returns the first of a shard's nodes that answers, and its response.
    pub(crate) async fn ask_any(
        &self,
        shard: u32,
        request: impl Fn(ShardId) -> ShardRequest,
    ) -> Result<(Option<NodeId>, FragmentOutput), SqlError> {
        let request = request(self.id(shard)?);
        let mut reason = "no node is alive".to_owned();
        for _ in 0..ATTEMPTS_MAX {
            let mut nodes = Vec::from_iter(self.built.get(&shard).copied());
            nodes.extend(self.holders(shard));
            for node in nodes {
                match self.ask(node, request.clone()).await {
                    // The other node's catalog may lag.
                    Err(error) if error.kind() == ErrorKind::NotFound && node.is_some() => {
                        reason = error.to_string()
                    }
                    Err(error) if error.kind() == ErrorKind::Unavailable => {
                        reason = error.to_string()
                    }
                    outcome => return Ok((node, outcome?)),
                }
            }
            let name = &self.view.definition.name;
            if !self.is_in_catalog() {
                return Err(SqlError::outdated(format!("\"{name}\" has just changed; try again")));
            }
            tokio::time::sleep(PAUSE).await;
        }
        let part = self.plan.shards().map(|_| format!("shard {shard} of ")).unwrap_or_default();
        Err(SqlError::unavailable(format!(
            "{part}view \"{}\": {reason}",
            self.view.definition.name
        )))
    }

    /// Waits until every shard has passed `floor`. A long backfill runs here, with nothing held.
    pub async fn reach(&self, floor: &Frontiers) -> Result<(), SqlError> {
        if self.plan.has_stages() {
            return Box::pin(self.read_round(floor)).await.map(drop);
        }
        let request = |id| ShardRequest::Reach(id, floor.clone());
        try_join_all(self.numbers().map(|shard| self.ask_any(shard, request))).await.map(drop)
    }

    /// Waits until a copy of every shard has durably passed `floor`. A view with stages needs
    /// [`Shards::flush_rounds`] instead.
    pub async fn flush(&self, floor: &Frontiers) -> Result<(), SqlError> {
        let request = |id| ShardRequest::Flush(id, floor.clone());
        try_join_all(self.numbers().map(|shard| self.ask_any(shard, request))).await.map(drop)
    }

    /// Lets the other copies of a view with a history do the same if they answer in time, so that
    /// the loss of one node does not undo [`Shards::flush`].
    pub async fn flush_others(&self, floor: &Frontiers) -> Result<(), SqlError> {
        let holds = self.host.holds();
        let history = holds.as_ref().and_then(|holds| holds.history(self.view.id));
        let peers = self.host.live_peers();
        let mut flushes = Vec::new();
        for copy in history.iter().flat_map(|history| &history.holders) {
            if peers.contains(&copy.node) {
                let request = ShardRequest::Flush(self.id(copy.shard)?, floor.clone());
                let node = Some(copy.node);
                flushes.push(self.unless_silent(node, self.ask(node, request)));
            }
        }
        // A copy that stays behind imports the state of one of these.
        let _ = tokio::time::timeout(FLUSH_WAIT_MAX, join_all(flushes)).await;
        Ok(())
    }

    /// Returns the encoded result of the audit of each shard.
    pub async fn audit(&self) -> Result<Vec<Bytes>, SqlError> {
        // With stages, no shard can be built alone, so a holder of the first audits all.
        let count = if self.plan.has_stages() { 1 } else { usize::MAX };
        let audits = self.numbers().take(count).map(|shard| async move {
            first(&mut self.ask_any(shard, ShardRequest::Audit).await?.1).await
        });
        try_join_all(audits).await
    }

    /// Returns the chunks of a shard's state from the first node that has it, or `None`.
    pub async fn export(&self, shard: u32) -> Result<Option<FragmentOutput>, SqlError> {
        let id = self.id(shard)?;
        for node in self.possible_holders(shard) {
            let Ok(mut response) = self.ask(node, ShardRequest::Export(id)).await else { continue };
            // The last chunk has the progress too.
            first(&mut response).await?;
            return Ok(Some(response));
        }
        Ok(None)
    }
}

/// Returns the progress of a view whose shards stand at one frontier.
pub(crate) fn totals(shards: &[Progress]) -> Progress {
    let rows = shards.iter().map(|shard| shard.rows).sum();
    let quarantined = shards.iter().map(|shard| shard.quarantined).sum();
    let mut totals = Progress { rows, quarantined, ..shards.first().cloned().unwrap_or_default() };
    for (id, is_complete) in &mut totals.indexes {
        *is_complete = shards.iter().all(|shard| shard.indexes.get(id) == Some(&true));
    }
    totals
}

pub(crate) async fn first(response: &mut FragmentOutput) -> Result<Bytes, SqlError> {
    let empty = || Err(SqlError::unavailable("a shard's response is empty"));
    response.next().await.unwrap_or_else(empty).map_err(SqlError::under_lease)
}
