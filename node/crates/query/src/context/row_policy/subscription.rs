//! Evaluates a policy on the changes of a view or table, of which a subscriber keeps a copy.
//!
//! The removal of a row must get the verdict that the row got. The subqueries of the policy are
//! therefore read once, when the subscription starts, and every row is tested against that
//! snapshot. The subscription must end when they have other rows.
//!
//! Invariant: a row passes only if the snapshot was found current after the row was read.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::stream::Frontier;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::table_of;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_views::dataflow::conform;
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::concat_batches;
use arrow::row::{RowConverter, SortField};
use datafusion::logical_expr::LogicalPlan;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};
use parking_lot::Mutex;

use super::filter::{RowFilter, numbered, verdicts_of};
use super::subqueries::{self, SplitPlan};
use crate::catalog::Tables;
use crate::context::plan_cache::CatalogVersion;
use crate::context::{Pinned, Planning};
use crate::host::Freshness;
use crate::scan::table::HiddenColumns;

/// The most that a subscription keeps of one subquery: some hundred thousand memberships.
const INPUT_BYTES_MAX: usize = 16 << 20;

/// The policies on a view or table, for one subscription.
#[derive(Debug)]
pub struct SubscriptionFilter {
    filter: Arc<RowFilter>,
    /// `None` if the policies read no other table.
    snapshot: Option<SubquerySnapshot>,
}

/// The plan of a condition, and the rows that its subqueries had.
#[derive(Debug)]
struct SubquerySnapshot {
    remainder: LogicalPlan,
    inputs: Vec<RecordBatch>,
    /// A version at which the subqueries had these rows. `None` if time alone can change them.
    version: Mutex<Option<SourceVersion>>,
}

/// The state of everything that the subqueries read.
#[derive(Clone, Debug)]
struct SourceVersion {
    catalog: CatalogVersion,
    frontiers: Vec<(String, Frontier)>,
}

impl SubscriptionFilter {
    /// Reads the subqueries of a filter, if it has any.
    ///
    /// # Errors
    /// Fails if a subquery does, or has too many rows.
    pub fn start(filter: Arc<RowFilter>) -> BoxFuture<'static, Result<Self, SqlError>> {
        async move {
            if filter.condition.reads.is_empty() {
                return Ok(SubscriptionFilter { filter, snapshot: None });
            }
            let snapshot = Box::pin(SubquerySnapshot::read(&filter)).await?;
            Ok(SubscriptionFilter { filter, snapshot: Some(snapshot) })
        }
        .boxed()
    }

    /// Returns true if the policies read other tables.
    #[must_use]
    pub fn has_subqueries(&self) -> bool {
        self.snapshot.is_some()
    }

    /// See [`RowFilter::reads`].
    #[must_use]
    pub fn reads(&self, column: &str) -> bool {
        self.filter.reads(column)
    }

    /// Like [`RowFilter::passes`].
    ///
    /// # Errors
    /// Also fails like [`Self::check_current`], if a row would pass.
    pub fn passes<'a>(
        &'a self,
        rows: &'a RecordBatch,
    ) -> BoxFuture<'a, Result<BooleanArray, SqlError>> {
        let Some(snapshot) = self.snapshot.as_ref().filter(|_| rows.num_rows() != 0) else {
            return self.filter.passes(rows);
        };
        async move {
            let verdicts = Box::pin(snapshot.evaluate(&self.filter, rows)).await?;
            if verdicts.values().count_set_bits() != 0 {
                await_transactions(&self.filter).await?;
                self.check_current().await?;
            }
            Ok(verdicts)
        }
        .boxed()
    }

    /// Checks that the subqueries have the rows that they had at the start.
    ///
    /// # Errors
    /// Fails with `ErrorKind::OutOfRange` if they differ, on which clients take a new snapshot.
    pub fn check_current(&self) -> BoxFuture<'_, Result<(), SqlError>> {
        async move {
            let Some(snapshot) = &self.snapshot else { return Ok(()) };
            if Box::pin(snapshot.is_current(&self.filter)).await? {
                return Ok(());
            }
            Err(outdated(&self.filter))
        }
        .boxed()
    }
}

impl SubquerySnapshot {
    async fn read(filter: &RowFilter) -> Result<SubquerySnapshot, SqlError> {
        // The version is taken first, so that a write during the reads outdates it.
        let catalog = filter.engine.catalog_version();
        let (pinned, planning, plan) = filter.plan_without_rows().await?;
        let version = SourceVersion { catalog, frontiers: pinned.as_of() };

        // Streams and folds can lose rows to retention while their frontiers stand still.
        let depends_on_time = subqueries::is_volatile(&plan)?
            || planning.dataflows.iter().any(|rows| rows.plan.graph.reads_time())
            || planning.dataflows.iter().any(|rows| rows.plan.graph.has_idle_after())
            || !planning.groups.is_empty()
            || pinned.pins.iter().any(|(stream, _)| stream.definition.expires());
        let version = Mutex::new((!depends_on_time).then_some(version));

        // The tables of a plan can be read only once, so each further input is planned again.
        let SplitPlan { remainder, inputs: plans } = subqueries::split(plan)?;
        let mut inputs = Vec::new();
        if let Some(first) = plans.first() {
            inputs.push(Box::pin(read_input(filter, &pinned, &planning, first)).await?);
        }
        for index in 1..plans.len() {
            let (pinned, planning, plan) = filter.plan_without_rows().await?;
            let plans = subqueries::split(plan)?.inputs;
            let input = plans.get(index).ok_or_else(|| outdated(filter))?;
            inputs.push(Box::pin(read_input(filter, &pinned, &planning, input)).await?);
        }
        Ok(SubquerySnapshot { remainder, inputs, version })
    }

    async fn evaluate(
        &self,
        filter: &RowFilter,
        rows: &RecordBatch,
    ) -> Result<BooleanArray, SqlError> {
        let engine = &filter.engine;
        let tested = numbered(&filter.own_rows(rows)?)?;
        let plan = subqueries::bind(self.remainder.clone(), &tested, &self.inputs)?;
        let pinned = engine.listed();
        let planning = engine.state(&pinned, HiddenColumns::Excluded, &[], Tables::new()).await?;
        let result = engine.execute(None, &pinned, &planning, &plan, CommandTag::Select).await?;
        Ok(verdicts_of(&result.collect().await?, rows.num_rows()))
    }

    async fn is_current(&self, filter: &RowFilter) -> Result<bool, SqlError> {
        // No query is needed while nothing is written.
        let engine = &filter.engine;
        if let Some(version) = self.version() {
            let pinned = engine.pin(&filter.condition.reads, &Freshness::Linearizable).await?;
            if version.frontiers == pinned.as_of()
                && version.catalog.is_same(&engine.catalog_version())
            {
                return Ok(true);
            }
        }

        // Most writes concern other tenants, and leave these rows as they are.
        let present = Box::pin(SubquerySnapshot::read(filter)).await?;
        let mut is_same = self.inputs.len() == present.inputs.len();
        for (old, new) in self.inputs.iter().zip(&present.inputs) {
            is_same &= have_same_rows(old, new)?;
        }
        if is_same {
            *self.version.lock() = present.version();
        }
        Ok(is_same)
    }

    fn version(&self) -> Option<SourceVersion> {
        self.version.lock().clone()
    }
}

/// Waits until the subqueries' tables have every transaction that the subscribed rows may be from.
///
/// A transaction reaches its partitions one after another. A read of the subqueries alone could
/// miss the end of a membership that was committed together with a row.
async fn await_transactions(filter: &RowFilter) -> Result<(), SqlError> {
    let host = &filter.engine.host;
    let (catalog, views) = host.catalogs();

    // Find the streams and tables below the subscribed relation and the subqueries.
    let mut pending = Vec::from_iter(filter.condition.reads.iter().filter_map(table_of));
    pending.push(filter.condition.table.clone());
    let mut names = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let view = views.get(&name);
        if names.insert(name)
            && let Some(view) = view
        {
            pending.extend(view.current.definition.reads.iter().cloned());
        }
    }
    let streams = Vec::from_iter(names.iter().filter_map(|name| catalog.get(name)).cloned());

    // One cut of them all has each transaction whole.
    host.pin_together(&streams, &Freshness::Linearizable).await?;
    Ok(())
}

async fn read_input(
    filter: &RowFilter,
    pinned: &Pinned,
    planning: &Planning,
    input: &LogicalPlan,
) -> Result<RecordBatch, SqlError> {
    let schema = subqueries::input_schema(input);
    let mut result =
        filter.engine.execute(None, pinned, planning, input, CommandTag::Select).await?;
    let mut batches = Vec::new();
    let mut byte_count = 0;
    while let Some(batch) = result.batches.try_next().await? {
        byte_count += own_bytes(&batch);
        if INPUT_BYTES_MAX < byte_count {
            return Err(SqlError::unsupported(format!(
                "a subquery of the policy on \"{}\" has more than the {} MiB of rows that a \
                 subscription can keep; narrow it with a condition on current_user or a setting",
                filter.condition.table,
                INPUT_BYTES_MAX >> 20
            )));
        }
        batches.push(conform(&schema, batch.columns().to_vec(), batch.num_rows())?);
    }
    Ok(concat_batches(&schema, &batches)?)
}

/// Compares rows in any order.
fn have_same_rows(old: &RecordBatch, new: &RecordBatch) -> Result<bool, SqlError> {
    if old.schema_ref() != new.schema_ref() || old.num_rows() != new.num_rows() {
        return Ok(false);
    }
    let fields = old.columns().iter().map(|column| SortField::new(column.data_type().clone()));
    let converter = RowConverter::new(fields.collect())?;
    let old = converter.convert_columns(old.columns())?;
    let new = converter.convert_columns(new.columns())?;
    let mut old_rows = Vec::from_iter(old.iter());
    let mut new_rows = Vec::from_iter(new.iter());
    old_rows.sort_unstable();
    new_rows.sort_unstable();
    Ok(old_rows == new_rows)
}

fn outdated(filter: &RowFilter) -> SqlError {
    let reason = format!(
        "the result of a subquery in the policy on \"{}\" has changed, so you may see other rows \
         now; subscribe again FROM SNAPSHOT",
        filter.condition.table
    );
    SqlError::out_of_range(reason)
}
