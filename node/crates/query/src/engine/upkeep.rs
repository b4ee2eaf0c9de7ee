//! The methods with which a node maintains its tables and views.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::ids::ViewId;
use alluvium_core::meta::holds::Positions;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_core::view::View;
use alluvium_dataflow::request::ShardRequest;
use alluvium_sql::error::SqlError;
use futures::future::BoxFuture;

use super::Engine;
use crate::host::FragmentOutput;

impl Engine {
    /// Returns the companions that this node maintains for a generation, each with whether it needs
    /// them even if nothing reads them. `is_large` says whether the view reads at least
    /// [`crate::COMPANION_ROWS_MIN`] groups or rows.
    #[must_use]
    pub fn companions(&self, view: &Arc<View>, is_large: bool) -> Vec<(Arc<View>, bool)> {
        self.inner.maintained_companions(view, is_large)
    }

    /// Writes the rows of a grown table to their new partitions, and returns a frontier after them.
    ///
    /// # Errors
    /// Fails if some row cannot be locked or written. A later call moves those that remain.
    pub fn settle<'a>(
        &'a self,
        table: &'a Arc<Stream>,
    ) -> BoxFuture<'a, Result<Frontier, SqlError>> {
        self.inner.settle(table)
    }

    /// Takes the next step in the compaction of those partitions of a table that this node owns.
    ///
    /// # Errors
    /// Fails if the table cannot be read or written. A later call starts over.
    pub fn compact<'a>(
        &'a self,
        table: &'a Arc<Stream>,
        partitions: &'a [PartitionNumber],
        now: Time,
    ) -> BoxFuture<'a, Result<(), SqlError>> {
        self.inner.compact(table, partitions, now)
    }

    /// Advances the copy of a shard over the events that this node can read now. Then does one
    /// slice of any work on its indexes.
    ///
    /// # Errors
    /// Fails if the view cannot be planned, its events cannot be read or a step fails.
    pub fn maintain<'a>(
        &'a self,
        view: &'a View,
        shard: u32,
    ) -> BoxFuture<'a, Result<(), SqlError>> {
        self.inner.maintain(view, shard)
    }

    /// Advances the copy of a shard over all acknowledged events, as a read would.
    ///
    /// # Errors
    /// Fails as [`Engine::maintain`] does, and if the owner of a partition cannot be reached.
    pub fn catch_up<'a>(
        &'a self,
        view: &'a View,
        shard: u32,
    ) -> BoxFuture<'a, Result<(), SqlError>> {
        self.inner.catch_up(view, shard)
    }

    /// Returns the offsets that this node's stored state of a shard includes, and its variant. They
    /// are durable once the store is flushed, and empty if there is no usable state.
    ///
    /// # Errors
    /// Fails if the view cannot be planned.
    pub fn stored_positions<'a>(
        &'a self,
        view: &'a View,
        shard: u32,
    ) -> BoxFuture<'a, Result<(Positions, u64), SqlError>> {
        self.inner.stored_positions(view, shard)
    }

    /// Returns the chunks of each shard's state, or `None` if no node has usable state of one.
    ///
    /// # Errors
    /// Fails if the view cannot be planned, or the response breaks off.
    pub fn export_shards<'a>(
        &'a self,
        view: &'a Arc<View>,
    ) -> BoxFuture<'a, Result<Option<Vec<FragmentOutput>>, SqlError>> {
        self.inner.export_shards(view)
    }

    /// Begins to replace a view that has the shards of cluster version 10 with one that has stages.
    ///
    /// # Errors
    /// Fails if the view cannot be planned, or the catalog cannot be changed.
    pub fn upgrade_shards<'a>(&'a self, view: &'a View) -> BoxFuture<'a, Result<(), SqlError>> {
        self.inner.upgrade_shards(view)
    }

    /// Serves another node's request for a shard. Dropping the response cancels the request.
    ///
    /// # Errors
    /// Fails if the request is malformed, or the shard cannot be advanced or read.
    pub async fn serve_shard(&self, request: &[u8]) -> Result<FragmentOutput, SqlError> {
        self.inner.serve_shard(ShardRequest::decode(request).map_err(SqlError::unavailable)?).await
    }

    /// Waits until every shard of a view includes the acknowledged events on one of its nodes.
    ///
    /// # Errors
    /// Fails if a shard cannot be reached or advanced.
    pub async fn build_shards(&self, view: &Arc<View>) -> Result<(), SqlError> {
        self.inner.build_shards(view).await
    }

    /// Returns true if every holder of a shard has a copy that has caught up.
    pub async fn is_built_on_holders(&self, view: &Arc<View>, shard: u32) -> bool {
        self.inner.is_built_on_holders(view, shard).await
    }

    /// Heals the views that an older release has bound to another column, and logs each. The folds
    /// in `unreadable` are those whose stored groups have other types than their query. Adds to
    /// `to_review` the generations whose query an operator should check, even if it fails.
    ///
    /// # Errors
    /// Fails if a view cannot be audited or replaced at present. The call can be repeated.
    pub fn heal_views<'a>(
        &'a self,
        unreadable: &'a BTreeSet<ViewId>,
        to_review: &'a mut BTreeSet<ViewId>,
    ) -> BoxFuture<'a, Result<(), SqlError>> {
        self.inner.heal_views(unreadable, to_review)
    }

    /// Stores the plan of each dataflow that has none for its present inputs.
    ///
    /// # Errors
    /// Fails if some plan cannot be stored at present. The call can be repeated.
    pub fn store_plans(&self) -> BoxFuture<'_, Result<(), SqlError>> {
        self.inner.store_plans()
    }

    /// Checks that a maintained view can be rebuilt in PostgreSQL's dialect.
    ///
    /// # Errors
    /// Fails with the reason why the view must keep its meaning, or with a retryable error.
    pub fn check_upgrade<'a>(&'a self, view: &'a View) -> BoxFuture<'a, Result<(), SqlError>> {
        self.inner.check_upgrade(view)
    }
}
