//! Runs plans that the engine builds itself, over tables that it has pinned already.

use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use datafusion::datasource::provider_as_source;
use datafusion::execution::SessionStateBuilder;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
use futures::future::BoxFuture;

use super::{Context, Planning};
use crate::catalog::Tables;
use crate::host::PartitionPin;
use crate::output::BatchStream;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};

impl Context {
    /// Begins a plan with the pinned events of a stream or table, in its scan schema.
    pub(crate) fn scan_events(
        &self,
        stream: &Arc<Stream>,
        pins: &[PartitionPin],
    ) -> Result<LogicalPlanBuilder, SqlError> {
        let events = ReadSnapshot::of(pins);
        let table = StreamTable::new(stream, HiddenColumns::Included, events, self.footers());
        Ok(LogicalPlanBuilder::scan("events", provider_as_source(Arc::new(table)), None)?)
    }

    /// Returns a planning context without tables.
    pub(crate) async fn empty_planning(&self) -> Result<Planning, SqlError> {
        Box::pin(self.state(&self.listed(), HiddenColumns::Excluded, &[], Tables::new())).await
    }

    /// Optimizes and runs a plan, within the memory of a statement.
    pub(crate) fn run_plan(
        &self,
        plan: LogicalPlan,
    ) -> BoxFuture<'_, Result<BatchStream, SqlError>> {
        Box::pin(async move { self.run_planned(&self.empty_planning().await?, &plan).await })
    }

    /// Like [`Context::run_plan`], in a given planning context.
    pub(crate) async fn run_planned(
        &self,
        planning: &Planning,
        plan: &LogicalPlan,
    ) -> Result<BatchStream, SqlError> {
        let pinned = self.listed();
        Ok(Box::pin(self.execute(None, &pinned, planning, plan, CommandTag::Select)).await?.batches)
    }
}

impl Planning {
    /// Returns the context for a plan that is optimized already, and must run as it is.
    pub(crate) fn without_rewrites(self) -> Planning {
        let builder = SessionStateBuilder::new_from_existing(self.state);
        let state =
            builder.with_analyzer_rules(Vec::new()).with_optimizer_rules(Vec::new()).build();
        Planning { state, ..self }
    }
}
