//! Serves the leases that stop this node's shards.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_core::view::View;
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::KeyRange;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use crate::copies::{Dataflows, LeasedCopy, State};
use crate::feed::Update;
use crate::maintainer::Maintainer;
use crate::pins::{FragmentOutput, Freshness};
use crate::plan::DataflowPlan;
use crate::request::{Frontiers, ShardId, encode_update, includes};
use crate::rows::begin_ranges;
use crate::serving::{encoded, expired};

/// The time after which a lease ends even if its statement has not released it.
const LEASE_MAX: Duration = Duration::from_secs(30);

/// Ends a lease when it is dropped.
struct Granted(Arc<Dataflows>, u64);

impl Drop for Granted {
    fn drop(&mut self) {
        self.0.leases.lock().remove(&self.1);
    }
}

impl Maintainer<'_> {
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

    pub(crate) async fn hold_shard(
        &self,
        id: ShardId,
        floor: Frontiers,
    ) -> Result<FragmentOutput, SqlError> {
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

    pub(crate) async fn advance_shard(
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

    pub(crate) async fn scan_shard(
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

    pub(crate) async fn follow_shard(&self, lease: u64) -> Result<FragmentOutput, SqlError> {
        let mut leased = self.leased(lease).await?;
        let (state, ..) = leased.as_mut().ok_or_else(expired)?;
        let frontiers = state.progress.clone().unwrap_or_default().frontiers;
        let updates = state.feed.subscribe(&self.host.copies()?.backlog);
        let first = encode_update(&Update::Reached(Arc::new(frontiers)));
        Ok(Box::pin(stream::iter([Ok(first)]).chain(encoded(updates))))
    }
}
