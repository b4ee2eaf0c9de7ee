//! The part of the engine's interface that concerns shards.

use std::sync::Arc;

use alluvium_core::view::View;
use alluvium_dataflow::request::ShardRequest;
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

    fn export_shard<'a>(
        &'a self,
        view: &'a Arc<View>,
        shard: u32,
    ) -> BoxFuture<'a, Result<Option<FragmentOutput>, SqlError>>;
}

impl ServeShards for Context {
    fn is_built_on_holders<'a>(&'a self, view: &'a Arc<View>, shard: u32) -> BoxFuture<'a, bool> {
        async move {
            let Ok(plan) = self.dataflow_of(view) else { return false };
            let each = self.shards(view, &plan).probe(shard, Need::Built).await;
            each.is_ok_and(|each| !each.is_empty() && !each.contains(&false))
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

    fn export_shard<'a>(
        &'a self,
        view: &'a Arc<View>,
        shard: u32,
    ) -> BoxFuture<'a, Result<Option<FragmentOutput>, SqlError>> {
        async move {
            let plan = self.dataflow_of(view)?;
            let shards = self.shards(view, &plan);
            shards.export(shard).await
        }
        .boxed()
    }
}
