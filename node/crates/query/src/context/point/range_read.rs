//! Reads the rows of a [`RangeTemplate`] from this node's copy, on the statement's own thread.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_dataflow::reading::Reading;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_views::dataflow::{KeyRange, conform};
use arrow::array::RecordBatch;
use arrow::compute::cast;

use super::range::{RangeTemplate, Relation};
use crate::context::companions::input_notices;
use crate::context::plan_cache::CatalogVersion;
use crate::context::{Context, QueryResult, deletions, staging};
use crate::host::{Freshness, quarantined_rows_notice};
use crate::output;
use crate::views::dataflow::read::table::RowsTable;

/// The most rows and bytes of a result. The read blocks, and its memory counts against no quota.
const ROWS_MAX: usize = 128;
const BYTES_MAX: usize = 256 << 10;

impl RangeTemplate {
    /// Runs a linearizable query. Returns `None` if it must be planned.
    pub async fn run(
        &self,
        context: &Context,
        parameters: &[Parameter],
        version: &CatalogVersion,
    ) -> Result<Option<QueryResult>, SqlError> {
        let Some(table) = self.local_rows(context) else { return Ok(None) };
        let Some(ranges) = self.ranges(&table, parameters) else { return Ok(None) };
        let Some(limit) = self.limit.bind(parameters) else { return Ok(None) };

        // A deletion may belong to the pinned cut, or to the later one at which the copy stands.
        let streams = deletions::deletable(table.plan.streams.iter().map(Arc::as_ref));
        let is_current = || async {
            if !streams.is_empty() {
                context.host.await_deletions(&streams).await?;
            }
            Ok::<_, SqlError>(version.is_same(&context.catalog_version()))
        };
        let pins = context.pin_sources(&table.plan, &Freshness::Linearizable).await?;
        if !is_current().await? || context.need_elsewhere(&table, &pins)?.is_some() {
            return Ok(None);
        }
        let maintainer = context.maintainer();
        let snapshot = maintainer.read(&table.view, &table.plan, &pins).await;
        if !is_current().await? {
            return Ok(None);
        }

        let reading = Reading::local(&maintainer, &table.plan, snapshot?);
        let Some(rows) = self.read(&table, &reading, &ranges, limit) else { return Ok(None) };
        if self.order == 0 && (self.is_sorted || !self.key.is_empty()) {
            context.record_read_by_key(&table, &reading.progress);
        }
        let frontiers = table.plan.streams.iter().map(|stream| {
            (stream.definition.name.clone(), reading.progress.frontiers[&stream.id].clone())
        });
        Ok(Some(QueryResult {
            schema: Arc::clone(&self.schema),
            batches: output::ready(Vec::from_iter((rows.num_rows() != 0).then_some(rows))),
            as_of: Vec::from_iter(BTreeMap::from_iter(frontiers)),
            tag: CommandTag::Select,
            notices: notices(context, &table, &reading),
        }))
    }

    /// Returns the stored rows, if this node has all that the statement sees.
    fn local_rows(&self, context: &Context) -> Option<RowsTable> {
        let rows = match &self.relation {
            Relation::Table(table) => {
                if context.transaction.as_ref().is_some_and(|open| open.has_written(table.id)) {
                    return None;
                }
                context.rows_table(table).ok()?
            }
            Relation::Dataflow(view) => {
                let (streams, views) = context.host.catalogs();
                let current = &views
                    .get(&view.definition.name)
                    .filter(|entry| entry.current == *view)?
                    .current;
                let compiled = context.compiler.compiled(current, &streams, &views).ok()?;
                RowsTable::new(Arc::clone(view), compiled.dataflow.clone()?)
            }
        };
        context.holds_whole(&rows.view).then_some(rows)
    }

    /// Returns the range of the key, unless a value is null or unusual.
    fn ranges(&self, table: &RowsTable, parameters: &[Parameter]) -> Option<Vec<KeyRange>> {
        let output = table.plan.order(self.order);
        let mut key = Vec::with_capacity(self.key.len());
        for ((column_type, cell), (column, _)) in self.key.iter().zip(output.order()) {
            let value = cell.bind_key(column_type, parameters)?;
            key.push(cast(&value, output.schema().field(*column).data_type()).ok()?);
        }
        output.ranges_of(&key).ok()
    }

    /// Returns the result, unless it is large or the order is incomplete.
    fn read(
        &self,
        table: &RowsTable,
        reading: &Reading,
        ranges: &[KeyRange],
        limit: usize,
    ) -> Option<RecordBatch> {
        if !reading.has_order(self.order) || reading.progress.has_logged_rows() {
            return None;
        }
        let limits = (limit.min(ROWS_MAX + 1), BYTES_MAX);
        let rows =
            table.plan.order(self.order).collect(reading.entries.as_deref()?, ranges, limits);
        let rows = rows.ok().filter(|rows| rows.num_rows() <= ROWS_MAX)?;
        let columns = self.returned.iter().map(|column| Arc::clone(rows.column(*column)));
        conform(&self.schema, columns.collect(), rows.num_rows()).ok()
    }
}

fn notices(context: &Context, table: &RowsTable, reading: &Reading) -> Vec<String> {
    let name = &table.view.definition.name;
    let mut notices = Vec::from_iter(quarantined_rows_notice(name, reading.progress.quarantined));
    notices.extend(input_notices(table, reading));
    if !table.plan.is_table {
        notices.extend(staging::view_notice(context, &table.view, &table.plan.streams));
    }
    let mut seen = BTreeSet::new();
    notices.retain(|notice| seen.insert(notice.clone()));
    notices
}
