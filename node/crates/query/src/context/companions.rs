//! Decides when a view that is no dataflow is read from a [companion](View::companion).
//!
//! A lookup or subscription that the view's groups cannot serve always is. A query is only while
//! a holder's copy is current, and otherwise computes the same rows itself.

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::version::SHARED_STATE;
use alluvium_core::stream::StreamCatalog;
use alluvium_core::view::{Companion, View, ViewCatalog};
use alluvium_dataflow::ranges::Pins;
use alluvium_dataflow::reading::Reading;
use alluvium_dataflow::snapshot_request::Need;
use alluvium_sql::error::SqlError;

use super::{Context, Pinned};
use crate::host::{quarantine_notice, quarantined_rows_notice};
use crate::views::compile::ReferencedView;
use crate::views::dataflow::read::table::RowsTable;

/// The number of rows from which a companion is quicker to read than they are to rank or combine.
pub const COMPANION_ROWS_MIN: usize = 20_000;

impl Context {
    /// Returns the companion that has the rows of a materialized view, for its lookups,
    /// subscriptions, indexes and change log.
    pub(crate) fn rows_companion(
        &self,
        of: &ReferencedView,
        streams: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Result<ReferencedView, SqlError> {
        let definition = &of.view.definition;
        if self.host.cluster_version() < SHARED_STATE
            || !definition.materialized
            || definition.options.emit_final_after.is_some()
        {
            return Err(SqlError::unsupported("the rows of the view cannot be stored beside it"));
        }
        self.compiler.companion(of, Companion::Rows, streams, views)
    }

    /// Returns true if a generation can get indexes and a change log as it is.
    pub(crate) fn can_store_rows(&self, view: &View) -> bool {
        let (streams, views) = self.host.catalogs();
        let has_companion = |of| self.rows_companion(&of, &streams, &views).is_ok();
        view.definition.options.dataflow
            || self.referenced(view, &streams, &views).is_some_and(has_companion)
    }

    /// Returns the dataflow from which lookups and subscriptions read a view, unless they read the
    /// groups of its fold or cannot read it at all.
    pub(crate) fn with_rows(
        &self,
        view: &Arc<View>,
        streams: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Result<Option<ReferencedView>, SqlError> {
        let options = &view.definition.options;
        let own = self.compiler.referenced(view, streams, views);
        if options.dataflow {
            return own.map(Some);
        }
        let has_rows = options.needs_rows();
        let own = own.ok().filter(|own| has_rows || own.compiled.plan.rows().is_none());
        let companion = own.and_then(|own| self.rows_companion(&own, streams, views).ok());
        if let Some((companion, dataflows)) = companion.as_ref().zip(self.host.dataflows())
            && self.holds_whole(view)
        {
            dataflows.record_read(companion.view.id, 0);
        }
        Ok(companion)
    }

    /// Returns the companion that can spare a query of a view its work.
    pub(crate) fn query_companion(
        &self,
        of: &ReferencedView,
        streams: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Option<ReferencedView> {
        let ReferencedView { view, compiled } = of;
        if compiled.dataflow.is_some() || self.host.cluster_version() < SHARED_STATE {
            return None;
        }
        if !view.definition.options.indexes.is_empty() {
            return self.rows_companion(of, streams, views).ok();
        }
        let has_work =
            compiled.ranks_at_read() || view.definition.materialized && compiled.combines_at_read();
        let companion = has_work.then(|| self.compiler.cheap_companion(of, streams, views))??;

        // Each event would rewrite many windows, which only an index or a reader justifies.
        let is_cheap = companion.compiled.dataflow.iter().all(|plan| !plan.has_long_hops());
        is_cheap.then_some(companion)
    }

    /// Returns the [`Context::query_companion`] if it may be built although nothing needs it. One
    /// over a view with shards may not, because its state could outgrow its node.
    fn unasked_companion(
        &self,
        of: &ReferencedView,
        streams: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Option<ReferencedView> {
        let companion = self.query_companion(of, streams, views)?;
        let fits = companion.compiled.dataflow.iter().all(|plan| plan.layers.sharded.is_empty());
        fits.then_some(companion)
    }

    /// Returns the [`Context::query_companion`] if it has a copy that a query may read.
    pub(super) fn built_companion(
        &self,
        of: &ReferencedView,
        streams: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Option<ReferencedView> {
        if !self.has_built_companion(of.view.id) {
            return None;
        }
        let companion = self.query_companion(of, streams, views)?;
        let plan = companion.compiled.dataflow.as_ref()?;
        let dataflows = self.host.dataflows()?;
        let id = companion.view.id;
        if !self.holds_whole(&companion.view) {
            return dataflows.current_elsewhere.lock().contains(&id).then_some(companion);
        }
        dataflows.record_read(id, 0);
        self.maintainer().can_serve_queries(id, plan).then_some(companion)
    }

    /// Returns true if this node knows some companion of a generation to be built.
    pub(super) fn has_built_companion(&self, view: ViewId) -> bool {
        let Some(dataflows) = self.host.dataflows() else { return false };
        let ids = [Companion::Rows, Companion::Ranked].map(|kind| view.with_companion(kind));
        ids.iter()
            .any(|id| dataflows.is_built(*id, 0) || dataflows.current_elsewhere.lock().contains(id))
    }

    /// Returns true if a statement would wait long for one of its companions.
    pub(super) fn has_lagging_companion(&self, pinned: &Pinned) -> bool {
        let mut companions = pinned
            .named
            .iter()
            .filter(|it| it.view.id.companion().is_some() && self.holds_whole(&it.view));
        companions.any(|ReferencedView { view, compiled }| {
            let pins: Pins = pinned.pins.iter().map(|it| (it.0.id, it.clone())).collect();
            let both = self.host.dataflows().zip(compiled.dataflow.as_ref());
            both.is_none_or(|(dataflows, plan)| !dataflows.is_near(view.id, plan, &pins))
        })
    }

    /// Lets their holders build the companions of views that a query has computed from `rows`.
    pub(super) fn request_companions(&self, named: &[ReferencedView], rows: usize) {
        let Some(dataflows) = self.host.dataflows().filter(|_| COMPANION_ROWS_MIN <= rows) else {
            return;
        };
        let (streams, views) = self.host.catalogs();
        for known in named {
            if let Some(of) = self.referenced(&known.view, &streams, &views)
                && let Some(companion) = self.unasked_companion(&of, &streams, &views)
            {
                let id = companion.view.id;
                if self.holds_whole(&companion.view) {
                    dataflows.request(id);
                } else if let Some(plan) = &companion.compiled.dataflow {
                    let holders = self.shards(&companion.view, plan);
                    let dataflows = Arc::clone(&dataflows);
                    tokio::spawn(async move {
                        if holders
                            .probe(0, Need::Current)
                            .await
                            .is_ok_and(|each| each.contains(&true))
                        {
                            dataflows.current_elsewhere.lock().insert(id);
                        }
                    });
                }
            }
        }
    }

    /// Returns the companions that this node maintains for a generation: those that it has, and
    /// those that the view needs, which are marked true. `is_large` says whether the view reads at
    /// least [`COMPANION_ROWS_MIN`] groups or rows.
    pub(crate) fn companions(&self, view: &Arc<View>, is_large: bool) -> Vec<(Arc<View>, bool)> {
        let (streams, views) = self.host.catalogs();
        let Some(of) = self.referenced(view, &streams, &views) else { return Vec::new() };
        let options = &view.definition.options;
        let is_ranked = is_large && view.definition.materialized && of.compiled.ranks_at_read();
        let ranked = is_ranked.then(|| self.unasked_companion(&of, &streams, &views)).flatten();
        let has_rows = options.needs_rows();

        let mut companions = Vec::new();
        for kind in [Companion::Rows, Companion::Ranked] {
            let id = view.id.with_companion(kind);
            let is_needed = has_rows && kind == Companion::Rows
                || ranked.as_ref().is_some_and(|ranked| ranked.view.id == id);
            let is_needed = is_needed && self.holds_whole(view);
            let exists = self.host.dataflows().is_some_and(|it| it.existing_copy(id).is_some());
            if (is_needed || exists)
                && let Ok(companion) = self.compiler.companion(&of, kind, &streams, &views)
            {
                companions.push((companion.view, is_needed));
            }
        }
        companions
    }

    /// Compiles a generation as the catalog now has it.
    fn referenced(
        &self,
        view: &View,
        streams: &StreamCatalog,
        views: &ViewCatalog,
    ) -> Option<ReferencedView> {
        let entry = views.get(&view.definition.name)?;
        let view = entry.next.iter().chain([&entry.current]).find(|it| it.id == view.id)?;
        self.compiler.referenced(view, streams, views).ok()
    }
}

/// Returns the notices about what the folds and views below some stored rows leave out.
pub(super) fn input_notices(rows: &RowsTable, reading: &Reading) -> Vec<String> {
    let mut notices = Vec::new();
    for (below, omitted) in rows.plan.layers.all().zip(&reading.omitted) {
        let name = &below.view.definition.name;
        notices.extend(quarantine_notice(name, omitted.events));
        notices.extend(quarantined_rows_notice(name, omitted.rows));
    }
    notices.extend(quarantine_notice(
        &rows.view.definition.name,
        reading.progress.links.omitted_events,
    ));
    notices
}
