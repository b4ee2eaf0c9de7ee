//! Reads the rows that a view had at a step of its [change log](alluvium_core::change_log).
//!
//! Nothing here checks privileges or applies row policies.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::change_log::{DATA, WEIGHT};
use alluvium_core::ids::Offset;
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_dataflow::routing::Key;
use alluvium_formats::columns::scan_schema;
use alluvium_sql::error::SqlError;
use alluvium_views::row_hashes::Wanted;
use datafusion::datasource::provider_as_source;
use datafusion::functions_aggregate::expr_fn::sum;
use datafusion::logical_expr::{LogicalPlanBuilder, ident, lit};
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;

use super::cut::Cut;
use crate::change_records::{EncodedRows, EncodedStream, Records, RowCodec, Step};
use crate::context::Context;
use crate::context::stored::StoredRows;
use crate::host::{Freshness, PartitionPin};
use crate::scan::deferred::DeferredTable;

/// The factor by which the search for the last mark widens. That is nearly always the last record.
const SEARCH_GROWTH: u64 = 16;

/// The rows in a batch of a sum or a sort. A merge of spill files has a batch of each in memory,
/// and the rows of a view can be wide.
const BATCH_ROWS: usize = 512;

/// The records that a change log had at one moment.
#[derive(Clone, Debug)]
pub struct PinnedLog {
    pub(super) context: Arc<Context>,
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

    /// Returns terms that add up to the rows of `view` at a step. With a key, the other rows may be
    /// missing.
    pub fn terms<'a>(
        &'a self,
        step: Step,
        view: &'a StoredRows,
        key: Option<&'a Key>,
    ) -> BoxFuture<'a, Result<EncodedStream, SqlError>> {
        let log = self.clone().before(step.end);
        Box::pin(async move {
            match step.mark.hash_seed {
                Some(seed) => log.rows_from_view(step, seed, view, key).await,
                None => log.own_terms(step).await,
            }
        })
    }

    /// Returns the rows of `view` at a step, or those with a key.
    pub fn rows<'a>(
        &'a self,
        step: Step,
        view: &'a StoredRows,
        key: Option<&'a Key>,
    ) -> BoxFuture<'a, Result<EncodedStream, SqlError>> {
        Box::pin(async move {
            let are_distinct = step.mark.hash_seed.is_some();
            let mut terms = self.terms(step, view, key).await?;
            if let Some(key) = key.cloned() {
                let codec = RowCodec::new(&view.schema)?;
                let restrict =
                    move |rows: EncodedRows| rows.filter(&key.matches(&codec.decode(&rows)?.rows)?);
                terms = terms.map(move |rows| restrict(rows?)).boxed();
            }
            if are_distinct { Ok(terms) } else { self.sum(terms).await }
        })
    }

    /// Returns the changes that lead from all pinned records to the rows `present`, removals first.
    /// Some may be [unknown](EncodedRows::has_unknown).
    pub fn difference(
        &self,
        last: Step,
        present: EncodedStream,
    ) -> BoxFuture<'_, Result<EncodedStream, SqlError>> {
        Box::pin(async move {
            let changes = match last.mark.hash_seed {
                Some(seed) => self.match_hashes(last, seed, present, Wanted::Difference).await?,
                // The log has just been opened.
                None if last.mark.snapshot == self.pin.end => return Ok(present),
                None => {
                    let logged = self.own_terms(last).await?.map_ok(EncodedRows::negated);
                    self.sum(present.chain(logged).boxed()).await?
                }
            };
            self.sort(changes, WEIGHT).await
        })
    }

    /// Returns the records of a new snapshot at a step. `hash_seed` must be that of the step, if
    /// that has one.
    pub fn snapshot(
        self,
        step: Step,
        hash_seed: Option<u64>,
    ) -> BoxFuture<'static, Result<EncodedStream, SqlError>> {
        let log = self.before(step.end);
        Box::pin(async move {
            match hash_seed {
                Some(seed) => log.hashed_snapshot(step, seed).await,
                None => log.sum(log.own_terms(step).await?).await,
            }
        })
    }

    /// Adds up the weights of equal rows, and returns those that do not cancel.
    pub(super) async fn sum(&self, terms: EncodedStream) -> Result<EncodedStream, SqlError> {
        let plan = scan_of(terms)?
            .aggregate([ident(DATA)], [sum(ident(WEIGHT)).alias("total")])?
            .filter(ident("total").not_eq(lit(0_i64)))?
            .project([ident(DATA), ident("total").alias(WEIGHT)])?;
        Box::pin(self.run(plan)).await
    }

    pub(super) async fn sort(
        &self,
        terms: EncodedStream,
        column: &str,
    ) -> Result<EncodedStream, SqlError> {
        let plan = scan_of(terms)?.sort([ident(column).sort(true, false)])?;
        Box::pin(self.run(plan)).await
    }

    /// Runs a plan with the memory of a statement. It spills beyond that.
    async fn run(&self, plan: LogicalPlanBuilder) -> Result<EncodedStream, SqlError> {
        let mut planning = self.context.empty_planning().await?;
        let config = planning.state.config_mut();
        *config = config.clone().with_batch_size(BATCH_ROWS).with_target_partitions(1);
        let batches = self.context.run_planned(&planning, &plan.build()?).await?;
        Ok(batches.map(|batch| EncodedRows::from_batch(&batch?)).boxed())
    }

    /// Returns the rows of a step's snapshot and all pinned changes after that, in any order.
    async fn own_terms(&self, step: Step) -> Result<EncodedStream, SqlError> {
        let batches = self.read_from(step.mark.snapshot).await?;
        Ok(batches.map(move |records| records?.terms_of(&step)).boxed())
    }

    pub(super) async fn read_from(
        &self,
        start: Offset,
    ) -> Result<BoxStream<'static, Result<Records, SqlError>>, SqlError> {
        if start < self.pin.start {
            return Err(SqlError::unavailable("the change log has lost its snapshot; try again"));
        }
        self.read(start..self.pin.end).await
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

fn scan_of(terms: EncodedStream) -> Result<LogicalPlanBuilder, SqlError> {
    let unread = Mutex::new(Some(terms.map(|rows| rows?.into_batch()).boxed()));
    let read = move |_| {
        let twice = || SqlError::internal("a change log was scanned twice");
        ready(unread.lock().take().ok_or_else(twice)).boxed()
    };
    let table = Arc::new(DeferredTable::new(EncodedRows::schema(), Arc::new(read)));
    Ok(LogicalPlanBuilder::scan("terms", provider_as_source(table), None)?)
}
