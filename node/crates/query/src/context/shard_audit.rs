//! Reads the digests of all shards of a view with stages, and compares them with a whole copy.

use std::sync::Arc;

use alluvium_core::view::View;
use alluvium_dataflow::copies::blocking;
use alluvium_dataflow::maintainer::Maintainer;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::ranges::{Pins, has_events_from};
use alluvium_dataflow::rows::begin_all;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Closed;
use arrow::array::RecordBatch;
use futures::future::try_join_all;

use super::Context;
use super::copy_audit::{Summary, audit_rows, summarize};
use crate::host::Freshness;
use crate::views::dataflow::read::table::RowsTable;

/// Whether an audit builds a second copy, for which one node needs room.
#[derive(Clone, Copy)]
pub(crate) enum SecondCopy {
    Built,
    /// The caller compares the rows with the view's query instead.
    Omitted,
}

impl Context {
    /// Returns the row of `AUDIT VIEW` for each shard.
    pub(crate) async fn audit_stages(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        second: SecondCopy,
    ) -> Result<RecordBatch, SqlError> {
        let rows = RowsTable::new(Arc::new(view.clone()), Arc::clone(plan));
        let pins = self.pin_sources(plan, &Freshness::Linearizable).await?;
        let reached = Box::pin(self.reach(&rows, &pins)).await?;
        let reading = self.read_reached(&rows, reached, &pins).await?;
        let (_, each) = reading.begin(0, vec![plan.graph.output.all()]).await?;
        let summaries = Vec::from_iter(each.into_iter().map(summarize));
        let shards = Vec::from_iter((0..).zip(try_join_all(summaries).await?));

        let progress = &reading.progress;
        let exact = Freshness::AsOf(progress.frontiers.clone().into_iter().collect());
        let pins = self.pin_sources(plan, &exact).await?;
        let history = self.host.view_holds().and_then(|holds| holds.history(view.id).cloned());
        let expected = match second {
            _ if history.iter().any(|history| !has_events_from(&pins, &history.origins)) => None,
            SecondCopy::Built => Some(
                Box::pin(self.rebuilt(view, plan.whole(), &pins, progress.marks.closed)).await?,
            ),
            SecondCopy::Omitted => Some(Summary::of_all(&shards)),
        };
        audit_rows(&shards, expected, progress, history.as_deref())
    }

    async fn rebuilt(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
        pins: &Pins,
        closed: Closed,
    ) -> Result<Summary, SqlError> {
        let mut scratch =
            Arc::clone(&self.dataflows()?.copy(view.id, 0).scratch).write_owned().await;
        scratch = blocking(move || scratch.clear().map(|()| scratch)).await??;
        let maintainer = Maintainer { closed: Some(closed), ..self.maintainer() };
        (scratch, _) = maintainer.stepper(view, plan)?.open(scratch).await?;
        scratch = maintainer.advance(view, plan, scratch, pins).await?;
        let summary = summarize(begin_all(Arc::clone(plan), scratch.store.clone()).await).await?;
        blocking(move || scratch.clear()).await?.map(|()| summary)
    }
}
