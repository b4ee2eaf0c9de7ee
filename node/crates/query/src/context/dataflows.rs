//! Supplies the plans and events with which [`alluvium_dataflow`] maintains its copies.

use std::sync::Arc;

use alluvium_base::crypto::sha256;
use alluvium_core::change_log::Deletions;
use alluvium_core::ids::{NodeId, Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::meta::holds::{Holds, Positions};
use alluvium_core::meta::rounds::{RoundChange, Runs};
use alluvium_core::stream::{Frontier, Stream, StreamCatalog};
use alluvium_core::time::Time;
use alluvium_core::view::{View, ViewCatalog};
use alluvium_dataflow::copies::Dataflows;
use alluvium_dataflow::host::FoldState;
use alluvium_dataflow::host::{DataflowHost, ShardHost};
use alluvium_dataflow::maintainer::{Maintainer, changed};
use alluvium_dataflow::pins::{FragmentOutput, Freshness, PartitionPin};
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::ranges::Pins;
use alluvium_dataflow::rows::Batches;
use alluvium_dataflow::shards::Shards;
use alluvium_dataflow::silence::SilentPeers;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::HashKey;
use alluvium_views::fingerprint::{hash, list};
use arrow::array::RecordBatch;
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use tokio::sync::watch;

use super::Context;
use super::shard_audit::SecondCopy;
use crate::views::CompiledView;
use crate::views::dataflow::read::log::Log;
use crate::views::dataflow::read::table::RowsTable;

/// The part of the engine's interface that maintains dataflows.
pub(crate) trait Maintain {
    fn maintained_companions(&self, view: &Arc<View>, is_large: bool) -> Vec<(Arc<View>, bool)>;

    fn maintain<'a>(&'a self, view: &'a View, shard: u32) -> BoxFuture<'a, Result<(), SqlError>>;

    fn catch_up<'a>(&'a self, view: &'a View, shard: u32) -> BoxFuture<'a, Result<(), SqlError>>;

    fn stored_positions<'a>(
        &'a self,
        view: &'a View,
        shard: u32,
    ) -> BoxFuture<'a, Result<(Positions, u64), SqlError>>;
}

impl Maintain for Context {
    fn maintained_companions(&self, view: &Arc<View>, is_large: bool) -> Vec<(Arc<View>, bool)> {
        self.companions(view, is_large)
    }

    fn maintain<'a>(&'a self, view: &'a View, shard: u32) -> BoxFuture<'a, Result<(), SqlError>> {
        async move { self.maintainer().maintain(view, shard).await }.boxed()
    }

    fn catch_up<'a>(&'a self, view: &'a View, shard: u32) -> BoxFuture<'a, Result<(), SqlError>> {
        async move { self.maintainer().catch_up(view, shard).await }.boxed()
    }

    fn stored_positions<'a>(
        &'a self,
        view: &'a View,
        shard: u32,
    ) -> BoxFuture<'a, Result<(Positions, u64), SqlError>> {
        async move {
            let plan = self.dataflow_of(view)?.of_shard(shard)?;
            let progress = self.maintainer().stored_progress(view, &plan).await?;
            // The catalog forgets an erasure once every holder has reported its copy.
            let progress = progress.filter(|it| self.maintainer().has_erased(view, shard, it));
            let run = self.host.runs().borrow().of(view.id).map(|run| run.id);
            let progress =
                progress.filter(|it| it.round.as_ref().map(|position| position.run) == run);
            let progress = progress.unwrap_or_default();
            Ok((plan.scanned(&progress.frontiers), progress.variant))
        }
        .boxed()
    }
}

#[async_trait]
impl DataflowHost for Context {
    fn copies(&self) -> Result<Arc<Dataflows>, SqlError> {
        self.dataflows()
    }

    fn shared(&self) -> Arc<dyn ShardHost> {
        Arc::new(self.clone())
    }

    fn cluster_version(&self) -> u32 {
        self.host.cluster_version()
    }

    fn catalogs(&self) -> (StreamCatalog, ViewCatalog) {
        self.host.catalogs()
    }

    fn holds(&self) -> Option<Arc<Holds>> {
        self.host.view_holds()
    }

    async fn refresh_catalog(&self) -> Result<(), SqlError> {
        Ok(self.host.catch_up().await?)
    }

    fn hash_key(&self) -> HashKey {
        sha256
    }

    fn slice_count(&self, table: StreamId) -> Option<u32> {
        self.host.slice_count(table)
    }

    fn holds_table(&self, table: &Stream) -> bool {
        self.slice_count(table.id).is_none() || self.holds_whole(&View::of_table(table))
    }

    fn silent_peers(&self) -> SilentPeers {
        self.host.silent_peers()
    }

    fn live_peers(&self) -> Vec<NodeId> {
        self.host.live_peers()
    }

    async fn ask_peer(&self, node: NodeId, request: Bytes) -> Result<FragmentOutput, SqlError> {
        self.host.ask_shard(node, request).await
    }

    fn plan_of(&self, view: &View) -> Result<Arc<DataflowPlan>, SqlError> {
        self.dataflow_of(view)
    }

    async fn pin_inputs(
        &self,
        plan: &DataflowPlan,
        freshness: &Freshness,
    ) -> Result<Pins, SqlError> {
        self.pin_sources(plan, freshness).await
    }

    async fn close_time(&self, plan: &DataflowPlan) -> Result<Time, SqlError> {
        Ok(self.host.close_time(&plan.streams).await?)
    }

    async fn pin_closed(&self, streams: &[Arc<Stream>], time: Time) -> Result<Pins, SqlError> {
        let pinned = streams.iter().zip(self.host.pin_closed(streams, time).await?);
        Ok(pinned.map(|(stream, pins)| (stream.id, (Arc::clone(stream), pins))).collect())
    }

    async fn read_events(
        &self,
        stream: &Arc<Stream>,
        pins: &[PartitionPin],
        columns: &[usize],
    ) -> Result<Batches, SqlError> {
        let snapshot = self.compacted_snapshot(stream, pins).await?;
        let batches = self.log().read_snapshot(stream, snapshot, columns).await?;
        Ok(batches.map_err(SqlError::from).boxed())
    }

    async fn fold_state(
        &self,
        view: &View,
        partition: PartitionNumber,
    ) -> Result<FoldState, SqlError> {
        let fold = View { id: view.id.generation(), ..view.clone() };
        Ok(self.host.fold_state(&fold, partition).await?)
    }

    async fn audit_shard(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
    ) -> Result<Vec<RecordBatch>, SqlError> {
        if plan.has_stages() {
            return Ok(vec![Box::pin(self.audit_stages(view, plan, SecondCopy::Built)).await?]);
        }
        self.audit_copy(view, plan).await?.collect().await
    }
}

#[async_trait]
impl ShardHost for Context {
    fn shard_holders(&self, view: &View, shard: u32) -> Vec<Option<NodeId>> {
        self.host.shard_holders(view, shard)
    }

    fn own_node(&self) -> NodeId {
        self.host.own_node()
    }

    fn runs(&self) -> watch::Receiver<Arc<Runs>> {
        self.host.runs()
    }

    async fn change_rounds(&self, change: RoundChange) -> Result<(), SqlError> {
        Ok(self.host.change_rounds(change).await?)
    }

    async fn pin_at(
        &self,
        stream: &Arc<Stream>,
        frontier: &Frontier,
    ) -> Result<Vec<PartitionPin>, SqlError> {
        Ok(self.host.pin(stream, &Freshness::AsOf(vec![(stream.id, frontier.clone())])).await?)
    }
}

impl Context {
    pub(crate) fn maintainer(&self) -> Maintainer<'_> {
        Maintainer { host: self, time: None, closed: None }
    }

    /// Returns the means to reach the shards of a view.
    pub(crate) fn shards(&self, view: &Arc<View>, plan: &Arc<DataflowPlan>) -> Shards {
        Shards::new(Arc::new(self.clone()), Arc::clone(view), Arc::clone(plan))
    }

    pub(crate) async fn pin_sources(
        &self,
        plan: &DataflowPlan,
        freshness: &Freshness,
    ) -> Result<Pins, SqlError> {
        if let Some(slice) = plan.slice() {
            return self.pin_slices(&plan.streams[0], &[slice], freshness).await;
        }
        let pins = self.host.pin_together(&plan.streams, freshness).await?;
        let pinned = plan.streams.iter().zip(pins);
        Ok(pinned.map(|(stream, pins)| (stream.id, (Arc::clone(stream), pins))).collect())
    }

    pub(crate) fn dataflows(&self) -> Result<Arc<Dataflows>, SqlError> {
        self.host
            .dataflows()
            .ok_or_else(|| SqlError::unavailable("this node does not support dataflows"))
    }

    pub(crate) fn log(&self) -> Log<'_> {
        Log { session: &self.base, footers: &self.footers }
    }

    /// Returns the current rows of a table, with their hidden columns.
    pub(crate) fn rows_table(&self, table: &Arc<Stream>) -> Result<RowsTable, SqlError> {
        Ok(RowsTable::new(Arc::new(View::of_table(table)), self.table_plan(table)?))
    }

    pub(crate) fn table_plan(&self, table: &Arc<Stream>) -> Result<Arc<DataflowPlan>, SqlError> {
        let dataflows = self.host.dataflows();
        let is_divided = Some(1) < self.host.slice_count(table.id);
        self.table_plans.get(
            &self.base,
            &self.host.catalog(),
            dataflows.as_deref(),
            table,
            is_divided,
        )
    }

    /// Returns the deletions that have reached a dataflow.
    pub(crate) fn deletions_below(&self, view: ViewId, plan: &DataflowPlan) -> Deletions {
        let holds = self.host.view_holds();
        let views = self.host.views();
        let ids = plan.layers.all().map(|below| below.view.id).chain([view]);
        let erasures = ids.map(ViewId::generation).filter_map(|id| {
            // The heir of a fold is as new as the `DELETE` that has ended its predecessor.
            let history = holds.as_ref().and_then(|holds| holds.history(id));
            history.map(|history| history.erasures.newest).or_else(|| {
                let mut current = views.values().map(|entry| &entry.current);
                let heir = current.find(|view| plan.is_layered() && view.id == id)?;
                heir.lineage.as_ref()?.ended_predecessor().map(|_| heir.id.0)
            })
        });
        let events = plan.streams.iter().map(|stream| {
            let counts = stream.partitions().flat_map(|(partition, _)| {
                let deleted = stream.definition.schema.deleted().of(partition);
                [deleted.end().0, deleted.count(Offset::ZERO..deleted.end())]
            });
            (stream.id, hash(&list(counts)))
        });
        Deletions { erasure: erasures.fold(0, u64::wrapping_add), events: events.collect() }
    }

    /// Compiles a generation or a companion according to the present catalog.
    pub(crate) fn compiled_generation(&self, view: &View) -> Result<Arc<CompiledView>, SqlError> {
        // Only a view that was renamed takes a search.
        let (streams, views) = self.host.catalogs();
        let entries = views.get(&view.definition.name).into_iter().chain(views.values());
        let mut generations = entries.flat_map(|it| it.next.iter().chain([&it.current]));
        let present = generations.find(|it| it.id == view.id.generation());
        let of =
            self.compiler.referenced(present.ok_or_else(|| changed(view))?, &streams, &views)?;
        Ok(match view.id.companion() {
            Some(kind) => self.compiler.companion(&of, kind, &streams, &views)?.compiled,
            None => of.compiled,
        })
    }

    /// Returns the plan of a generation according to the present catalog.
    pub(crate) fn dataflow_of(&self, view: &View) -> Result<Arc<DataflowPlan>, SqlError> {
        let streams = self.host.catalog();
        if let Some(table) = streams.values().find(|it| ViewId::of_table(it.id) == view.id) {
            return Ok(self.rows_table(table)?.plan);
        }
        let plan = self.compiled_generation(view)?.dataflow.clone();
        plan.ok_or_else(|| SqlError::internal("the view is not a dataflow"))
    }
}
