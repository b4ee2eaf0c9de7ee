//! Reads the snapshots of a view's shards, or that of another node's whole copy.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::NodeId;
use alluvium_core::time::Time;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_views::dataflow::{KeyRange, Progress};
use futures::future::{join_all, try_join_all};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;

use crate::cuts::{ATTEMPTS_MAX, overtaken};
use crate::feed::{Feed, Update, Updates};
use crate::maintainer::frontiers;
use crate::offers::catalog_sum;
use crate::pins::FragmentOutput;
use crate::pins::Freshness;
use crate::plan::DataflowPlan;
use crate::request::{Frontiers, ShardRequest, decode_rows, decode_update, includes, merge};
use crate::routing::Key;
use crate::rows::Batches;
use crate::shards::{Shards, first, totals};
use crate::snapshot_request::{Grant, Need, Omitted, Page, SnapshotRequest, Wanted};

/// The time after which the next holder is asked too. A frozen one thus costs a read no more.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_millis(250);

/// The interval at which the follower of an idle copy checks that it has a subscriber.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A snapshot or a bookmark of each shard. The leases end when this is dropped.
pub struct RemoteRows {
    pub(crate) of: Shards,
    pub(crate) parts: Vec<Part>,
    /// The cut that was asked for. Slices have only their own partitions of it.
    floor: Frontiers,
    /// True if the first scan must end the leases, because their responses go on.
    is_followed: bool,
}

pub(crate) struct Part {
    pub(crate) node: Option<NodeId>,
    pub(crate) grant: Grant,
    response: Mutex<Option<FragmentOutput>>,
}

impl Shards {
    /// Returns a snapshot of each shard at or beyond `floor`, from built copies if there are any.
    /// Returns `None` if some shard has no copy in the condition that is needed.
    pub async fn read(
        &self,
        floor: &Frontiers,
        need: Need,
    ) -> Result<Option<RemoteRows>, SqlError> {
        if self.plan.has_stages() {
            return Ok(Some(Box::pin(self.read_round(floor)).await?.1));
        }
        let rows = self
            .lease(need, |wanted, need| SnapshotRequest::Read(wanted, floor.clone(), need))
            .await?;
        Ok(rows.map(|rows| RemoteRows { floor: floor.clone(), ..rows }))
    }

    /// Returns a snapshot of a whole copy, and its later changes, or those with a key.
    pub async fn follow(
        &self,
        floor: &Frontiers,
        need: Need,
        key: Option<&Key>,
    ) -> Result<Option<(RemoteRows, Updates)>, SqlError> {
        if self.plan.has_stages() {
            return Box::pin(self.follow_rounds(floor, key)).await.map(Some);
        }
        let request = |wanted, need| SnapshotRequest::Follow(wanted, floor.clone(), need);
        let Some(rows) = self.lease(need, request).await? else { return Ok(None) };
        let mut feed = Feed::default();
        let updates = feed.subscribe_to(key, &self.host.copies()?.backlog);
        if let Some(response) = rows.parts[0].response.lock().take() {
            tokio::spawn(pass_on(response, Arc::clone(&self.plan), feed));
        }
        Ok(Some((RemoteRows { is_followed: true, ..rows }, updates)))
    }

    /// Takes a bookmark of each shard.
    pub async fn bookmark(&self, has_precedence: bool) -> Result<RemoteRows, SqlError> {
        let each = self.numbers().map(|shard| async move {
            let request = SnapshotRequest::Bookmark(self.wanted(shard)?, has_precedence);
            let request = ShardRequest::Snapshot(request);
            let mut nodes = Vec::from_iter(self.built.get(&shard).copied());
            nodes.extend(self.holders(shard));
            nodes.dedup();
            let found = match self.ask_hedged(nodes, &request).await {
                Some(found) => found,
                None => self.ask_any(shard, |_| request.clone()).await?,
            };
            Part::of(found).await
        });
        Ok(self.with_parts(try_join_all(each).await?))
    }

    /// Returns for each holder of a shard whether its copy is in this condition.
    pub async fn probe(&self, shard: u32, need: Need) -> Result<Vec<bool>, SqlError> {
        let request = &ShardRequest::Snapshot(SnapshotRequest::Probe(self.wanted(shard)?, need));
        let holders = self.host.shard_holders(&self.view, shard).into_iter();
        Ok(join_all(
            holders.map(|node| async move { self.ask(node, request.clone()).await.is_ok() }),
        )
        .await)
    }

    /// Asks all copies to store an append-only result in order. One that misses this is asked again
    /// after the first such read of it.
    pub async fn request_order(self) {
        let Ok(wanted) = self.wanted(0) else { return };
        let mut each = Vec::new();
        for node in self.possible_holders(0) {
            each.push(self.ask(node, ShardRequest::Snapshot(SnapshotRequest::Sort(wanted))));
        }
        join_all(each).await;
    }

    pub(crate) fn wanted(&self, shard: u32) -> Result<Wanted, SqlError> {
        let catalog = catalog_sum(self.host.as_ref(), self.view.id, &self.plan);
        Ok(Wanted { id: self.id(shard)?, catalog })
    }

    async fn lease(
        &self,
        need: Need,
        request: impl Fn(Wanted, Need) -> SnapshotRequest,
    ) -> Result<Option<RemoteRows>, SqlError> {
        let request = &request;
        let each = self.numbers().map(|shard| async move {
            let wanted = self.wanted(shard)?;
            let request = |need| ShardRequest::Snapshot(request(wanted, need));

            // First choice: a holder that has caught up.
            let holders = self.holders(shard);
            let at_once = request(if need == Need::Any { Need::Built } else { need });
            let mut found = self.ask_hedged(holders.clone(), &at_once).await;

            // Otherwise a former holder, or else one that is still building.
            if found.is_none() && need != Need::Current {
                let mut others = self.possible_holders(shard);
                others.retain(|node| !holders.contains(node));
                found = self.ask_hedged(others, &at_once).await;
            }
            if found.is_none() && need == Need::Any {
                found = Some(self.ask_any(shard, |_| request(Need::Any)).await?);
            }
            match found {
                Some(found) => Part::of(found).await.map(Some),
                None => Ok(None),
            }
        });
        let parts: Option<Vec<Part>> = try_join_all(each).await?.into_iter().collect();
        Ok(parts.map(|parts| self.with_parts(parts)))
    }

    /// Returns the first success. Each node is asked once those before it have failed or are slow.
    async fn ask_hedged(
        &self,
        nodes: Vec<Option<NodeId>>,
        request: &ShardRequest,
    ) -> Option<(Option<NodeId>, FragmentOutput)> {
        let mut nodes = nodes.into_iter();
        let mut asked = FuturesUnordered::new();
        loop {
            if let Some(node) = nodes.next() {
                asked.push(async move { (node, self.ask(node, request.clone()).await) });
            }
            if let Ok(outcome) = tokio::time::timeout(HEDGE_DELAY, asked.next()).await
                && let (node, Ok(response)) = outcome?
            {
                return Some((node, response));
            }
        }
    }

    pub(crate) fn with_parts(&self, parts: Vec<Part>) -> RemoteRows {
        let mut of = self.clone();
        of.built = self.numbers().zip(parts.iter().map(|part| part.node)).collect();
        RemoteRows { of, parts, floor: Frontiers::new(), is_followed: false }
    }
}

impl Part {
    pub(crate) async fn of(
        (node, mut response): (Option<NodeId>, FragmentOutput),
    ) -> Result<Part, SqlError> {
        let grant = Grant::decode(&first(&mut response).await?).map_err(SqlError::unavailable)?;
        Ok(Part { node, grant, response: Some(response).into() })
    }
}

impl RemoteRows {
    /// Ends the leases, and returns the means to ask the same nodes again.
    #[must_use]
    pub fn into_shards(self) -> Shards {
        self.of
    }

    /// Returns the totals of the shards, with the furthest of their frontiers.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let each = Vec::from_iter(self.parts.iter().map(|part| part.grant.progress.clone()));
        let mut progress = totals(&each);
        each.iter().for_each(|shard| merge(&mut progress.frontiers, &shard.frontiers));
        if self.of.plan.is_table {
            merge(&mut progress.frontiers, &self.floor);
        }
        progress
    }

    /// Returns what each view below this one leaves out.
    #[must_use]
    pub fn omitted(&self) -> &[Omitted] {
        &self.parts[0].grant.omitted
    }

    /// Returns snapshots that all stand at one frontier, no earlier than these.
    pub async fn aligned(self) -> Result<RemoteRows, SqlError> {
        let mut floor = self.progress().frontiers;
        let is_aligned = if self.of.plan.is_table {
            self.parts.len() == 1 || includes(&self.floor, &floor)
        } else {
            self.parts.iter().all(|part| part.grant.progress.frontiers == floor)
        };
        if is_aligned {
            return Ok(self);
        }
        // The shards read the same streams, so the union of their cuts is a cut. That of slices
        // can divide a transaction.
        let shards = self.into_shards();
        for attempt in 0..ATTEMPTS_MAX {
            let bookmarks = shards.bookmark(attempt != 0).await?;
            merge(&mut floor, &bookmarks.progress().frontiers);
            if shards.plan.is_table {
                let beyond = Freshness::AtLeast(floor.into_iter().collect());
                floor =
                    frontiers(&shards.plan, &shards.host.pin_inputs(&shards.plan, &beyond).await?);
            }
            if let Some(rows) = bookmarks.read_at(&floor, None).await? {
                return Ok(rows);
            }
        }
        Err(overtaken(&shards.view))
    }

    /// Turns bookmarks into the snapshots at a cut. Returns `None` if a shard has overtaken that,
    /// or its node has failed.
    pub async fn read_at(
        mut self,
        frontiers: &Frontiers,
        time: Option<Time>,
    ) -> Result<Option<RemoteRows>, SqlError> {
        let responses =
            match self.ask_each(|lease| SnapshotRequest::Cut(lease, frontiers.clone(), time)).await
            {
                Err(error) if error.kind() == ErrorKind::Unavailable => return Ok(None),
                responses => responses?,
            };
        for (part, mut response) in self.parts.iter_mut().zip(responses) {
            let grant = response.try_next().await.map_err(SqlError::under_lease)?;
            let Some(grant) = grant else { return Ok(None) };
            part.grant = Grant::decode(&grant).map_err(SqlError::unavailable)?;
        }
        self.floor.clone_from(frontiers);
        Ok(Some(self))
    }

    /// Begins to read at least some ranges of an order. Returns the order in which the rows come,
    /// and those of each shard. They do not depend on how long the leases last.
    pub async fn begin(
        &self,
        mut order: usize,
        ranges: &[KeyRange],
    ) -> Result<(usize, Vec<Batches>), SqlError> {
        let index = self.of.plan.index(order).map(|index| index.id);
        let is_last = self.is_followed;
        let request =
            |lease| SnapshotRequest::Scan { lease, index, is_last, ranges: ranges.to_vec() };
        let mut each = Vec::new();
        for (part, response) in self.parts.iter().zip(self.ask_each(request).await?) {
            let mut response = self.of.begun_unless_silent(part.node, response);
            if first(&mut response).await?[..] == [0] {
                order = 0;
            }
            let schema = Arc::clone(self.of.plan.graph.output.schema());
            let response = response.map_err(SqlError::under_lease);
            each.push(response.map(move |bytes| decode_rows(bytes?, &schema)).boxed());
        }
        // One shard has given up the index, and all must have the same order.
        if order == 0 && index.is_some() && 1 < each.len() {
            drop(each);
            return Box::pin(self.begin(0, &[self.of.plan.graph.output.all()])).await;
        }
        Ok((order, each))
    }

    /// Returns the node of each shard, and the request with which any node can scan it there.
    #[must_use]
    pub fn scans(&self, order: usize, ranges: &[KeyRange]) -> Vec<(Option<NodeId>, ShardRequest)> {
        let index = self.of.plan.index(order).map(|index| index.id);
        let scan =
            |lease| SnapshotRequest::Scan { lease, index, is_last: false, ranges: ranges.to_vec() };
        self.parts
            .iter()
            .map(|part| (part.node, ShardRequest::Snapshot(scan(part.grant.lease))))
            .collect()
    }

    /// Returns true if every shard can be read in the order with this number.
    pub(crate) fn has_order(&self, order: usize) -> bool {
        let index = self.of.plan.index(order);
        index.is_none_or(|index| {
            self.parts.iter().all(|part| part.grant.progress.is_complete(index))
        })
    }

    /// Returns true if the snapshots store their rows as this node's plan would.
    pub(crate) fn has_planned_layout(&self) -> bool {
        let plan = &self.of.plan;
        let is_alike = |shard| {
            shard != 0
                && plan.of_shard(shard).is_ok_and(|slice| slice.fingerprint == plan.fingerprint)
        };
        plan.first_added_column().is_none() || self.of.numbers().next().is_some_and(is_alike)
    }

    /// Reads the entries of one part from a key on.
    pub(crate) async fn page(&self, part: usize, start: &[u8]) -> Result<Page, SqlError> {
        let Part { node, grant, .. } = &self.parts[part];
        let request = SnapshotRequest::Entries(grant.lease, start.to_vec());
        let mut response = self.of.ask(*node, ShardRequest::Snapshot(request)).await?;
        Page::decode(&first(&mut response).await?).map_err(SqlError::unavailable)
    }

    async fn ask_each(
        &self,
        request: impl Fn(u64) -> SnapshotRequest,
    ) -> Result<Vec<FragmentOutput>, SqlError> {
        let mut each = Vec::new();
        for part in &self.parts {
            each.push(self.of.ask(part.node, ShardRequest::Snapshot(request(part.grant.lease))));
        }
        try_join_all(each).await.map_err(SqlError::under_lease)
    }
}

impl std::fmt::Debug for RemoteRows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("RemoteRows").field(&self.of.built).finish()
    }
}

/// Publishes the updates of another node's copy until they end, or until nobody follows them.
async fn pass_on(mut response: FragmentOutput, plan: Arc<DataflowPlan>, mut feed: Feed) {
    while feed.has_subscribers() {
        let Ok(message) = tokio::time::timeout(CHECK_INTERVAL, response.next()).await else {
            continue;
        };
        let Some(message) = message else { return };
        let schema = plan.graph.output.schema();
        match message.and_then(|bytes| decode_update(&bytes, schema).map_err(SqlError::unavailable))
        {
            Ok(Update::Overflow) => return feed.send(|| Update::Overflow),
            Ok(update) => feed.send(|| update),
            Err(error) => return feed.send(|| Update::Interrupted(error.to_string().into())),
        }
    }
}
