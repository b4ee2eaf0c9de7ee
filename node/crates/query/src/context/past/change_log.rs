//! Reads the rows that a view had at a step of its [change log](alluvium_core::change_log).
//!
//! Nothing here checks privileges or applies row policies.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::change_log::{DATA, WEIGHT};
use alluvium_core::ids::Offset;
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_formats::columns::scan_schema;
use alluvium_sql::error::SqlError;
use datafusion::datasource::provider_as_source;
use datafusion::functions_aggregate::expr_fn::sum;
use datafusion::logical_expr::{LogicalPlanBuilder, ident, lit};
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;

use super::cut::Cut;
use crate::change_records::{EncodedRows, EncodedStream, Records, Step};
use crate::context::Context;
use crate::host::{Freshness, PartitionPin};
use crate::scan::deferred::DeferredTable;

/// The factor by which the search for the last mark widens. That is nearly always the last record.
const SEARCH_GROWTH: u64 = 16;

/// The records that a change log had at one moment.
#[derive(Clone, Debug)]
pub struct PinnedLog {
    context: Arc<Context>,
    stream: Arc<Stream>,
    pin: PartitionPin,
}

impl PinnedLog {
    /// Pins the records up to an append time, or all that are acknowledged.
    pub(crate) async fn new(
        context: &Context,
        stream: &Arc<Stream>,
        time: Option<Time>,
    ) -> Result<PinnedLog, SqlError> {
        let mut pins = match time {
            Some(time) => Cut::of_all(context, &[Arc::clone(stream)], time).await?[0].earlier(),
            None => context.host.pin(stream, &Freshness::Linearizable).await?,
        };
        let context = Arc::new(context.clone());
        Ok(PinnedLog { context, stream: Arc::clone(stream), pin: pins.swap_remove(0) })
    }

    /// Returns the offsets of the records.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.pin.start..self.pin.end
    }

    /// Leaves out the records from `end` on.
    #[must_use]
    pub fn before(mut self, end: Offset) -> PinnedLog {
        self.pin.end = end.clamp(self.pin.start, self.pin.end);
        self
    }

    /// Returns the last step, if there is one.
    pub fn last_step(&self) -> BoxFuture<'_, Result<Option<Step>, SqlError>> {
        Box::pin(async move {
            let mut last: Option<Step> = None;
            let mut end = self.pin.end;
            let mut count = 1;
            while last.is_none() && self.pin.start < end {
                let start = Offset(end.0.saturating_sub(count)).max(self.pin.start);
                let mut batches = self.read(start..end).await?;
                while let Some(records) = batches.try_next().await? {
                    for index in records.indexes().filter(|index| records.is_mark(*index)) {
                        let both = last.into_iter().chain([records.step(index)?]);
                        last = both.max_by_key(|step| step.end);
                    }
                }
                end = start;
                count = count.saturating_mul(SEARCH_GROWTH);
            }
            Ok(last)
        })
    }

    /// Returns true if the log still has all that makes up the rows at a step.
    #[must_use]
    pub fn has_rows_of(&self, step: &Step) -> bool {
        self.pin.start <= step.mark.snapshot
    }

    /// Returns the snapshot of a step and all pinned changes after that snapshot, in any order.
    pub fn terms(&self, step: Step) -> BoxFuture<'_, Result<EncodedStream, SqlError>> {
        Box::pin(async move {
            if !self.has_rows_of(&step) {
                return Err(SqlError::unavailable(
                    "the change log has lost its snapshot; try again",
                ));
            }
            let batches = self.read(step.mark.snapshot..self.pin.end).await?;
            Ok(batches.map(move |records| records?.terms_of(&step)).boxed())
        })
    }

    /// Adds up the weights of equal rows, and returns those that do not cancel, removals first. It
    /// has the memory of a statement, and spills beyond that.
    pub fn sum(&self, terms: EncodedStream) -> BoxFuture<'_, Result<EncodedStream, SqlError>> {
        let unread = Mutex::new(Some(terms.map(|rows| rows?.into_batch()).boxed()));
        let read = move |_| {
            let twice = || SqlError::internal("a change log was scanned twice");
            ready(unread.lock().take().ok_or_else(twice)).boxed()
        };
        let table = Arc::new(DeferredTable::new(EncodedRows::schema(), Arc::new(read)));
        Box::pin(async move {
            let plan = LogicalPlanBuilder::scan("terms", provider_as_source(table), None)?
                .aggregate([ident(DATA)], [sum(ident(WEIGHT)).alias("total")])?
                .filter(ident("total").not_eq(lit(0_i64)))?
                .sort([ident("total").sort(true, false)])?
                .project([ident(DATA), ident("total").alias(WEIGHT)])?;
            let sums = self.context.run_plan(plan.build()?).await?;
            Ok(sums.map(|batch| EncodedRows::from_batch(&batch?)).boxed())
        })
    }

    /// Returns the rows of the view at a step.
    pub fn rows(self, step: Step) -> BoxFuture<'static, Result<EncodedStream, SqlError>> {
        let log = self.before(step.end);
        Box::pin(async move { log.sum(log.terms(step).await?).await })
    }

    async fn read(
        &self,
        Range { start, end }: Range<Offset>,
    ) -> Result<BoxStream<'static, Result<Records, SqlError>>, SqlError> {
        let pins =
            Vec::from_iter((start < end).then(|| PartitionPin { start, end, ..self.pin.clone() }));
        let columns = Vec::from_iter(0..scan_schema(&self.stream.definition.schema).fields().len());
        let events = self.context.log().read(&self.stream, &pins, &columns).await?;
        Ok(events.map(|events| Records::new(&events?)).boxed())
    }
}
