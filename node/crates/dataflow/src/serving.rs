//! Serves the requests of other nodes for this node's copies.

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::view::View;
use alluvium_formats::rows::own_bytes;
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};

use crate::feed::{BACKLOG_BYTES_MAX, Update, Updates};
use crate::maintainer::Maintainer;
use crate::pins::{FragmentOutput, Freshness};
use crate::plan::DataflowPlan;
use crate::request::{Frontiers, ShardId, ShardRequest, encode_update};

pub(crate) fn expired() -> SqlError {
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

    pub(crate) fn shard_plan(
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
