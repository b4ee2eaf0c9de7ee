//! Serves the snapshots of this node's copies to the statements of other nodes.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_core::time::Time;
use alluvium_core::view::View;
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{KeyRange, Progress};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use crate::copies::{Dataflows, StateStore, blocking};
use crate::host::DataflowHost;
use crate::maintainer::Maintainer;
use crate::pins::{FragmentOutput, Freshness};
use crate::plan::DataflowPlan;
use crate::ranges::Pins;
use crate::request::Frontiers;
use crate::rows::begin_ranges;
use crate::serving::{encoded, expired};
use crate::snapshot::{Offer, Snapshot};
use crate::snapshot_request::{Grant, Need, Page, SnapshotRequest, Wanted};
use crate::state::random_token;

/// The time after which a lease ends even if its statement has not released it.
const LEASE_MAX: Duration = Duration::from_secs(600);

/// The size of a page, unless it has one larger entry.
const PAGE_BYTES: usize = 16 << 10;

/// Ends a lease when it is dropped.
struct Lease(Arc<Dataflows>, u64);

impl Drop for Lease {
    fn drop(&mut self) {
        self.0.offers.lock().remove(&self.1);
    }
}

/// Returns [`Wanted::catalog`] as this node knows it.
pub(crate) fn catalog_sum(host: &dyn DataflowHost, view: ViewId, plan: &DataflowPlan) -> u64 {
    let holds = host.holds();
    let erasure = |id| Some(holds.as_ref()?.history(id)?.erasures.newest);
    let views = plan.layers.all().map(|below| below.view.id).chain([view]);
    let parts = views.flat_map(|id| [id.0, erasure(id).unwrap_or(0)]);
    parts.chain(plan.graph.indexes.iter().map(|index| index.id)).fold(0, u64::wrapping_add)
}

impl Maintainer<'_> {
    pub(crate) fn serve_snapshot(
        &self,
        request: SnapshotRequest,
    ) -> BoxFuture<'_, Result<FragmentOutput, SqlError>> {
        match request {
            SnapshotRequest::Read(wanted, floor, need) => async move {
                let (view, plan, pins) = self.admit(wanted, floor, need).await?;
                let Snapshot { store, progress } = self.read(&view, &plan, &pins).await?;
                self.grant(Offer::Rows(Arc::clone(&plan), store), &plan, progress, until_expiry())
            }
            .boxed(),
            SnapshotRequest::Follow(wanted, floor, need) => async move {
                let (view, plan, pins) = self.admit(wanted, floor, need).await?;
                let (Snapshot { store, progress }, updates) =
                    self.follow(&view, &plan, &pins, None).await?;
                self.grant(Offer::Rows(Arc::clone(&plan), store), &plan, progress, encoded(updates))
            }
            .boxed(),
            SnapshotRequest::Bookmark(wanted, has_precedence) => async move {
                let (view, plan) = self.wanted(wanted).await?;
                let bookmark = self.bookmark(&view, &plan, has_precedence).await?;
                let frontiers = bookmark.floor.clone();
                let progress = Progress { frontiers, time: bookmark.time, ..Progress::default() };
                self.grant(Offer::Bookmark(bookmark), &plan, progress, until_expiry())
            }
            .boxed(),
            SnapshotRequest::Cut(lease, frontiers, time) => {
                self.cut(lease, frontiers, time).boxed()
            }
            SnapshotRequest::Scan { lease, index, is_last, ranges } => {
                self.scan(lease, index, is_last, ranges).boxed()
            }
            SnapshotRequest::Entries(lease, start) => self.page(lease, start).boxed(),
            SnapshotRequest::Sort(wanted) => async move {
                let (view, plan) = self.wanted(wanted).await?;
                self.host.copies()?.record_read_by_key(view.id, &plan);
                Ok(response(None))
            }
            .boxed(),
            SnapshotRequest::Probe(wanted, need) => async move {
                self.admit(wanted, Frontiers::new(), need).await?;
                Ok(response(None))
            }
            .boxed(),
        }
    }

    /// Plans a copy by a catalog that is at least as new as that of the asking node.
    pub(crate) async fn wanted(
        &self,
        wanted: Wanted,
    ) -> Result<(Arc<View>, Arc<DataflowPlan>), SqlError> {
        if let Ok((view, plan)) = self.planned(wanted.id)
            && catalog_sum(self.host, view.id, &plan) == wanted.catalog
        {
            return Ok((view, plan));
        }
        self.host.refresh_catalog().await?;
        self.planned(wanted.id)
    }

    /// Checks the condition of a copy, and pins its streams at or beyond `floor`.
    async fn admit(
        &self,
        wanted: Wanted,
        floor: Frontiers,
        need: Need,
    ) -> Result<(Arc<View>, Arc<DataflowPlan>, Pins), SqlError> {
        let dataflows = self.host.copies()?;
        let unfit = || SqlError::unavailable("its node has no copy that has caught up");
        let (view, plan) = self.wanted(wanted).await?;
        if need == Need::Current {
            dataflows.request(view.id);
        }
        if need != Need::Any && !dataflows.is_built(view.id, plan.shard) {
            return Err(unfit());
        }
        dataflows.record_read(view.id, plan.shard);
        let pins =
            self.host.pin_inputs(&plan, &Freshness::AtLeast(floor.into_iter().collect())).await?;
        let is_current =
            || self.can_serve_queries(view.id, &plan) && dataflows.is_near(view.id, &plan, &pins);
        if need == Need::Current && !is_current() {
            return Err(unfit());
        }
        Ok((view, plan, pins))
    }

    /// Returns the grant of a new lease, followed by `rest`. The lease ends with the response.
    pub(crate) fn grant(
        &self,
        offer: Offer,
        plan: &DataflowPlan,
        progress: Progress,
        rest: FragmentOutput,
    ) -> Result<FragmentOutput, SqlError> {
        // A random number keeps a request from finding the lease of another process.
        let lease = Lease(self.host.copies()?, random_token());
        lease.0.offers.lock().insert(lease.1, offer);
        let grant = Grant { lease: lease.1, progress, omitted: self.omissions_below(plan) };
        Ok(Box::pin(response(Some(grant.encode())).chain(rest).inspect(move |_| {
            let _until_the_end = &lease;
        })))
    }

    async fn cut(
        &self,
        lease: u64,
        frontiers: Frontiers,
        time: Option<Time>,
    ) -> Result<FragmentOutput, SqlError> {
        let dataflows = self.host.copies()?;
        let replace =
            |offer| dataflows.offers.lock().get_mut(&lease).map(|it| std::mem::replace(it, offer));
        let Some(Offer::Bookmark(bookmark)) = replace(Offer::Advancing) else {
            return Err(expired());
        };
        let plan = Arc::clone(&bookmark.copies[0].0.plan);
        let pins =
            self.host.pin_inputs(&plan, &Freshness::AsOf(frontiers.into_iter().collect())).await?;
        let Some(Snapshot { store, progress }) = self.read_at(bookmark, &pins, time).await? else {
            return Ok(response(None));
        };
        let grant = Grant { lease, progress, omitted: self.omissions_below(&plan) };
        replace(Offer::Rows(plan, store));
        Ok(response(Some(grant.encode())))
    }

    pub(crate) fn offered(
        &self,
        lease: u64,
    ) -> Result<(Arc<DataflowPlan>, Arc<dyn StateStore>), SqlError> {
        match self.host.copies()?.offers.lock().get(&lease) {
            Some(Offer::Rows(plan, store)) => Ok((Arc::clone(plan), Arc::clone(store))),
            Some(Offer::Bookmark(_) | Offer::Advancing) | None => Err(expired()),
        }
    }

    async fn scan(
        &self,
        lease: u64,
        index: Option<u64>,
        is_last: bool,
        ranges: Vec<KeyRange>,
    ) -> Result<FragmentOutput, SqlError> {
        let (plan, store) = self.offered(lease)?;
        if is_last {
            self.host.copies()?.offers.lock().remove(&lease);
        }
        let mut orders = 0..=plan.graph.indexes.len();
        let order = orders.find(|order| plan.index(*order).map(|index| index.id) == index);
        let order = order
            .ok_or_else(|| SqlError::unavailable("the index has just been dropped; try again"))?;
        let (order, batches) = begin_ranges(plan, store, order, ranges).await?;
        let first = response(Some(vec![u8::from(order != 0)].into()));
        Ok(Box::pin(first.chain(batches.map_ok(|rows| wire::encode_batch(&rows)))))
    }

    async fn page(&self, lease: u64, start: Vec<u8>) -> Result<FragmentOutput, SqlError> {
        let (_, store) = self.offered(lease)?;
        let read = move || {
            let mut page = Page::default();
            let mut bytes = 0;
            let scanned = store.scan(&start, None, &mut |key, value| {
                if PAGE_BYTES <= bytes {
                    page.next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                bytes += key.len() + value.len();
                page.entries.push((key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            });
            scanned.map(|()| page.encode())
        };
        Ok(response(Some(blocking(read).await?.map_err(SqlError::unavailable)?)))
    }
}

pub(crate) fn response(message: Option<Bytes>) -> FragmentOutput {
    Box::pin(stream::iter(message.map(Ok)))
}

fn until_expiry() -> FragmentOutput {
    Box::pin(stream::once(tokio::time::sleep(LEASE_MAX)).flat_map(|()| stream::empty()))
}
