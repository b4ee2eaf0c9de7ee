//! The part of the engine's interface that concerns shards.

use std::sync::Arc;

use alluvium_core::view::View;
use alluvium_dataflow::request::{Frontiers, ShardRequest};
use alluvium_dataflow::snapshot_request::Need;
use alluvium_sql::error::SqlError;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::Context;
use crate::host::{FragmentOutput, Freshness};

/// The part of the engine's interface that concerns shards.
pub(crate) trait ServeShards {
    fn serve_shard(&self, request: ShardRequest)
    -> BoxFuture<'_, Result<FragmentOutput, SqlError>>;

    fn build_shards<'a>(&'a self, view: &'a Arc<View>) -> BoxFuture<'a, Result<(), SqlError>>;

    fn is_built_on_holders<'a>(&'a self, view: &'a Arc<View>, shard: u32) -> BoxFuture<'a, bool>;

    fn export_shards<'a>(
        &'a self,
        view: &'a Arc<View>,
    ) -> BoxFuture<'a, Result<Option<Vec<FragmentOutput>>, SqlError>>;
}

impl ServeShards for Context {
    fn is_built_on_holders<'a>(&'a self, view: &'a Arc<View>, shard: u32) -> BoxFuture<'a, bool> {
        async move {
            let Ok(plan) = self.dataflow_of(view) else { return false };
            let shards = self.shards(view, &plan);
            let probes = Vec::from_iter(
                shards.successors(shard).into_iter().map(|shard| shards.probe(shard, Need::Built)),
            );
            let all = futures::future::try_join_all(probes).await;
            all.is_ok_and(|all| all.iter().all(|each| !each.is_empty() && !each.contains(&false)))
        }
        .boxed()
    }

    fn serve_shard(
        &self,
        request: ShardRequest,
    ) -> BoxFuture<'_, Result<FragmentOutput, SqlError>> {
        async move { self.maintainer().serve(request).await }.boxed()
    }

    fn build_shards<'a>(&'a self, view: &'a Arc<View>) -> BoxFuture<'a, Result<(), SqlError>> {
        async move {
            let plan = self.dataflow_of(view)?;
            let pins = self.pin_sources(&plan, &Freshness::Linearizable).await?;
            self.shards(view, &plan)
                .reach(&alluvium_dataflow::maintainer::frontiers(&plan, &pins))
                .await
        }
        .boxed()
    }

    fn export_shards<'a>(
        &'a self,
        view: &'a Arc<View>,
    ) -> BoxFuture<'a, Result<Option<Vec<FragmentOutput>>, SqlError>> {
        async move {
            let plan = self.dataflow_of(view)?;
            let shards = self.shards(view, &plan);
            if plan.has_stages() {
                // A backup does not wait for a backfill that a restore can repeat.
                let is_built = self
                    .host
                    .views()
                    .values()
                    .any(|entry| entry.built && entry.current.id == view.id);
                if !is_built
                    && self.host.view_holds().is_none_or(|holds| holds.lost(view.id).is_none())
                {
                    return Ok(None);
                }
                return shards.export_round(&Frontiers::new()).await.map(Some);
            }
            let mut each = Vec::new();
            for shard in 0..plan.shards().unwrap_or(1) {
                each.push(shards.export(shard).await?);
            }
            Ok(each.into_iter().collect())
        }
        .boxed()
    }
}
