//! Serves the requests for this node's shards. A lease here stops its shard, which relays need, and
//! statements before cluster version 11. Later ones read [snapshots](crate::offers).

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_core::view::View;
use alluvium_formats::rows::own_bytes;
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::KeyRange;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use crate::copies::{Dataflows, LeasedCopy, State};
use crate::feed::{BACKLOG_BYTES_MAX, Update, Updates};
use crate::maintainer::Maintainer;
use crate::pins::{FragmentOutput, Freshness};
use crate::plan::DataflowPlan;
use crate::request::{Frontiers, ShardId, ShardRequest, encode_update, includes};
use crate::rows::begin_ranges;

/// The time after which a lease ends even if its statement has not released it.
pub const LEASE_MAX: Duration = Duration::from_secs(30);

/// Ends a lease when it is dropped.
pub struct Granted(Arc<Dataflows>, u64);

impl Drop for Granted {
    fn drop(&mut self) {
        self.0.leases.lock().remove(&self.1);
    }
}

pub fn expired() -> SqlError {
    SqlError::unavailable("the lease on a shard has expired; try again")
}

impl Maintainer<'_> {
    /// Serves a request for a shard. Dropping the response cancels the request.
    pub fn serve(&self, request: ShardRequest) -> BoxFuture<'_, Result<FragmentOutput, SqlError>> {
        match request {
            ShardRequest::Reach(id, floor) => self.reach_shard(id, floor).boxed(),
            ShardRequest::Flush(id, floor) => self.flush_shard(id, floor).boxed(),
            ShardRequest::Snapshot(request) => self.serve_snapshot(request),
            ShardRequest::Round(wanted, request) => self.serve_round(wanted, request).boxed(),
            ShardRequest::Hold(id, floor) => self.hold_shard(id, floor).boxed(),
            ShardRequest::Advance(lease, frontiers) => self.advance_shard(lease, frontiers).boxed(),
            ShardRequest::Scan(lease, ranges) => self.scan_shard(lease, ranges).boxed(),
            ShardRequest::Follow(lease) => self.follow_shard(lease).boxed(),
            ShardRequest::Export(id) => async move {
                let (view, plan) = self.planned(id)?;
                self.export(&view, &plan).await
            }
            .boxed(),
            ShardRequest::Audit(id) => async move {
                let (view, plan) = self.planned(id)?;
                let rows = self.host.audit_shard(&view, &plan).await?;
                Ok(stream::iter(rows).map(|rows| Ok(wire::encode_batch(&rows))).boxed() as _)
            }
            .boxed(),
        }
    }

    fn shard_plan(
        &self,
        id: ViewId,
        shard: u32,
    ) -> Result<(Arc<View>, Arc<DataflowPlan>), SqlError> {
        let (streams, views) = self.host.catalogs();
        let table = streams.values().find(|stream| ViewId::of_table(stream.id) == id);
        let mut generations = views.values().flat_map(|it| it.next.iter().chain([&it.current]));
        let view = match table {
            Some(table) => Some(Arc::new(View::of_table(table))),
            None => generations.find(|view| view.id == id.generation()).map(|view| {
                id.companion()
                    .map_or_else(|| Arc::clone(view), |kind| Arc::new(view.companion(kind)))
            }),
        };
        let view =
            view.ok_or_else(|| SqlError::unavailable("the view is not known on its node"))?;
        let plan = self.host.plan_of(&view)?.of_shard(shard)?;
        Ok((view, plan))
    }

    /// Returns the plan of a held shard, unless `ALTER` has changed it since the shard was opened.
    fn leased_plan(
        &self,
        state: &State,
        id: ViewId,
        shard: u32,
    ) -> Result<(Arc<View>, Arc<DataflowPlan>), SqlError> {
        let (view, plan) = self.shard_plan(id, shard)?;
        if state.progress_of(&plan).is_none() {
            return Err(SqlError::unavailable("the view has just changed; try again"));
        }
        Ok((view, plan))
    }

    /// Shards that were planned differently would divide the rows differently.
    pub(crate) fn planned(&self, id: ShardId) -> Result<(Arc<View>, Arc<DataflowPlan>), SqlError> {
        let found = self.shard_plan(id.view, id.shard)?;
        if ![found.1.result_fingerprint, found.1.text_fingerprint].contains(&id.fingerprint) {
            return Err(SqlError::unavailable(
                "its node plans the view differently; finish the upgrade",
            ));
        }
        Ok(found)
    }

    async fn reach_shard(&self, id: ShardId, floor: Frontiers) -> Result<FragmentOutput, SqlError> {
        let (view, plan) = self.planned(id)?;
        let pins =
            self.host.pin_inputs(&plan, &Freshness::AtLeast(floor.into_iter().collect())).await?;
        self.reach(&view, &plan, &pins).await?;
        Ok(Box::pin(stream::empty()))
    }

    async fn flush_shard(&self, id: ShardId, floor: Frontiers) -> Result<FragmentOutput, SqlError> {
        let response = self.reach_shard(id, floor).await?;
        self.flush(id.view, id.shard).await.map(|()| response)
    }

    async fn hold_shard(&self, id: ShardId, floor: Frontiers) -> Result<FragmentOutput, SqlError> {
        let (view, plan) = self.planned(id)?;
        let (mut state, progress) = self.lock(&view, &plan).await?;
        // An interrupted advance may have stopped inside a transaction. A statement that sets no
        // floor advances the shard to an exact frontier.
        let is_interrupted = !state.is_readable && !floor.is_empty();
        if is_interrupted || !includes(&progress.frontiers, &floor) {
            let known = self
                .host
                .pin_inputs(&plan, &Freshness::AtLeast(floor.into_iter().collect()))
                .await?;
            state = self.advance_beyond(&view, &plan, (state, progress), &known).await?;
        }
        let dataflows = self.host.copies()?;
        let progress = state.progress.clone().unwrap_or_default();
        // A random number keeps a request from finding the lease of another process.
        let lease = RandomState::new().hash_one(id.shard);
        dataflows.leases.lock().insert(lease, Arc::new(Some((state, id.view, id.shard)).into()));
        let granted = Granted(dataflows, lease);
        let expiry = stream::once(tokio::time::sleep(LEASE_MAX)).filter_map(move |()| {
            let _until_the_end = &granted;
            std::future::ready(None)
        });
        let first = Bytes::from([&lease.to_le_bytes()[..], &progress.encode()].concat());
        Ok(Box::pin(stream::iter([Ok(first)]).chain(expiry)))
    }

    async fn leased(
        &self,
        lease: u64,
    ) -> Result<tokio::sync::OwnedMutexGuard<Option<LeasedCopy>>, SqlError> {
        let found = self.host.copies()?.leases.lock().get(&lease).cloned();
        Ok(found.ok_or_else(expired)?.lock_owned().await)
    }

    async fn advance_shard(
        &self,
        lease: u64,
        frontiers: Frontiers,
    ) -> Result<FragmentOutput, SqlError> {
        let mut leased = self.leased(lease).await?;
        let (mut state, id, shard) = leased.take().ok_or_else(expired)?;
        if !state.is_readable || state.progress.as_ref().is_none_or(|it| it.frontiers != frontiers)
        {
            let (view, plan) = self.leased_plan(&state, id, shard)?;
            let pins = self
                .host
                .pin_inputs(&plan, &Freshness::AsOf(frontiers.into_iter().collect()))
                .await?;
            state = self.advance(&view, &plan, state, &pins).await?;
        }
        let progress = state.progress.clone().unwrap_or_default().encode();
        *leased = Some((state, id, shard));
        Ok(Box::pin(stream::iter([Ok(progress.into())])))
    }

    async fn scan_shard(
        &self,
        lease: u64,
        ranges: Vec<KeyRange>,
    ) -> Result<FragmentOutput, SqlError> {
        let leased = self.leased(lease).await?;
        let (state, id, shard) = leased.as_ref().ok_or_else(expired)?;
        let (_, plan) = self.leased_plan(state, *id, *shard)?;
        let (_, batches) = begin_ranges(plan, state.store.clone(), 0, ranges).await?;
        Ok(Box::pin(batches.map_ok(|rows| wire::encode_batch(&rows))))
    }

    async fn follow_shard(&self, lease: u64) -> Result<FragmentOutput, SqlError> {
        let mut leased = self.leased(lease).await?;
        let (state, ..) = leased.as_mut().ok_or_else(expired)?;
        let frontiers = state.progress.clone().unwrap_or_default().frontiers;
        let updates = state.feed.subscribe(&self.host.copies()?.backlog);
        let first = encode_update(&Update::Reached(Arc::new(frontiers)));
        Ok(Box::pin(stream::iter([Ok(first)]).chain(encoded(updates))))
    }
}

/// Returns the wire forms of a subscriber's updates.
pub(crate) fn encoded(updates: Updates) -> FragmentOutput {
    Box::pin(stream::unfold(updates, |mut updates| async move {
        let update = match updates.next().await? {
            Update::Rows(it) if BACKLOG_BYTES_MAX < own_bytes(&it.rows) => Update::Overflow,
            update => update,
        };
        Some((Ok(encode_update(&update)), updates))
    }))
}
