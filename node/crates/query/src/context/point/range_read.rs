//! Reads the rows of a [`RangeTemplate`] from this node's copy, on the statement's own thread.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_dataflow::reading::Reading;
use alluvium_dataflow::request::Frontiers;
use alluvium_dataflow::snapshot::Snapshot;
use alluvium_formats::columns::log_type;
use alluvium_formats::value::{Value, array_of, row_format};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_views::dataflow::{KeyRange, conform};
use arrow::compute::cast;
use futures::FutureExt;

use super::ValueRows;
use super::policy::{Reader, Tester};
use super::range::{RangeTemplate, Relation, Sorting};
use crate::context::companions::input_notices;
use crate::context::plan_cache::CatalogVersion;
use crate::context::result::are_plain_rows;
use crate::context::{Context, QueryResult, deletions, staging};
use crate::host::{Freshness, quarantined_rows_notice};
use crate::output;
use crate::views::compile::ReferencedView;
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
        let Some(range) = self.range(&table, parameters) else { return Ok(None) };
        let Some(limit) = self.limit.bind(parameters) else { return Ok(None) };
        let tester = Tester::Waiting(context, self.policy.epoch());

        // A deletion may belong to the pinned cut, or to the later one at which the copy stands.
        let is_current = || async {
            await_deletions(context, &table).await?;
            Ok::<_, SqlError>(version.is_same(&context.catalog_version()))
        };
        let pins = context.pin_sources(&table.plan, &Freshness::Linearizable).await?;
        if !is_current().await? || context.need_elsewhere(&table, &pins)?.is_some() {
            return Ok(None);
        }
        // The planner computes the rows of a companion that lags.
        if matches!(self.relation, Relation::Companion(_))
            && !context.dataflows()?.is_near(table.view.id, &table.plan, &pins)
        {
            return Ok(None);
        }
        let snapshot = context.maintainer().read(&table.view, &table.plan, &pins).await;
        if !is_current().await? {
            return Ok(None);
        }

        let Some(reading) = self.reading(context, &table, snapshot?) else { return Ok(None) };
        let Some(result) = self.result(tester, &table, &reading, range, limit).await else {
            return Ok(None);
        };
        let frontiers = table.plan.streams.iter().map(|stream| {
            (stream.definition.name.clone(), reading.progress.frontiers[&stream.id].clone())
        });
        Ok(Some(QueryResult {
            as_of: Vec::from_iter(BTreeMap::from_iter(frontiers)),
            notices: notices(context, &table, &reading),
            ..result
        }))
    }

    /// Like [`RangeTemplate::run`], outside a transaction and only if that needs no wait. The
    /// caller must check afterwards that the catalog is unchanged.
    pub fn try_values(
        &self,
        context: &Context,
        reader: Reader<'_>,
        parameters: &[Parameter],
    ) -> Option<ValueRows> {
        if self.plain_width.is_none() || !self.policy.is_immediate() {
            return None;
        }
        let table = self.local_rows(context)?;
        let streams = &table.plan.streams;
        let cuts = streams.iter().map(|stream| Some((stream.id, context.host.local_cut(stream)?)));
        let floor: Frontiers = cuts.collect::<Option<_>>()?;
        let snapshot = context.maintainer().try_read(&table.view, &table.plan, &floor)?;
        await_deletions(context, &table).now_or_never()?.ok()?;
        let reading = self.reading(context, &table, snapshot)?;
        let range = self.range(&table, parameters)?;
        let (tester, limit) = (Tester::Immediate(reader), self.limit.bind(parameters)?);
        let rows = self.values(tester, &table, &reading, range, limit).now_or_never()??;

        let mut notices = notices(context, &table, &reading);
        let names = BTreeSet::from_iter(streams.iter().map(|it| it.definition.name.as_str()));
        notices.extend(context.host.source_notices(&Vec::from_iter(names)));
        Some(ValueRows { rows, notices })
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
            Relation::Dataflow(view) | Relation::Companion(view) => {
                let (streams, views) = context.host.catalogs();
                let entry = views.get(&view.definition.name).filter(|it| it.current == *view)?;
                let mut stored =
                    context.compiler.referenced(&entry.current, &streams, &views).ok()?;
                if matches!(self.relation, Relation::Companion(_)) {
                    stored = context.built_companion(&stored, &streams, &views)?;
                }
                let ReferencedView { view, compiled } = stored;
                RowsTable::new(view, compiled.dataflow.clone()?)
            }
        };
        (rows.view.id == self.stored_as && context.holds_whole(&rows.view)).then_some(rows)
    }

    /// Returns the range of the key, unless a value is null or unusual.
    fn range(&self, table: &RowsTable, parameters: &[Parameter]) -> Option<KeyRange> {
        let output = table.plan.order(self.order);
        let columns = || self.key.iter().zip(output.encoded_columns());
        let plain = columns().map(|((column_type, cell), (_, data_type, options))| {
            let value = cell.bind_key(column_type, parameters)?;
            (value.has_type(data_type) && !options.descending).then_some(value)
        });
        if let Some(key) = plain.collect::<Option<Vec<_>>>() {
            return Some(output.starting_with(&row_format::encode_key(&key)?));
        }
        let arrays = columns().map(|((column_type, cell), (_, data_type, _))| {
            let value = cell.bind_key(column_type, parameters)?;
            cast(&array_of(&log_type(column_type), &[&value]).ok()?, data_type).ok()
        });
        output.ranges_of(&arrays.collect::<Option<Vec<_>>>()?).ok()?.pop()
    }

    /// Begins to read a snapshot, unless its order is incomplete.
    fn reading(&self, context: &Context, table: &RowsTable, snapshot: Snapshot) -> Option<Reading> {
        let reading = Reading::local(&context.maintainer(), &table.plan, snapshot);
        let progress = &reading.progress;

        // A query fails on a row that a companion leaves out.
        let lacks_rows =
            matches!(self.relation, Relation::Companion(_)) && progress.quarantined != 0;
        if lacks_rows || !reading.has_order(self.order) || progress.has_logged_rows() {
            return None;
        }
        if self.order == 0 && (matches!(self.sorting, Sorting::Stored) || !self.key.is_empty()) {
            context.record_read_by_key(table, progress);
        }
        Some(reading)
    }

    /// Returns the most rows and bytes to read. One row in excess shows that a result is too long.
    fn limits(&self, wanted: usize) -> (usize, usize) {
        (wanted.min(self.rows_max).min(ROWS_MAX + 1), BYTES_MAX)
    }

    /// Returns the result, unless it is large or has a value that is not plain.
    async fn values(
        &self,
        tester: Tester<'_>,
        table: &RowsTable,
        reading: &Reading,
        range: KeyRange,
        limit: usize,
    ) -> Option<Vec<Vec<Value>>> {
        let wanted = if matches!(self.sorting, Sorting::AtRead(_)) { usize::MAX } else { limit };
        let stored = self.first_rows(table, reading, range.clone(), wanted)?;
        let mut stored_count = stored.len();
        let mut rows = self.visible(tester, stored).await?;

        // Hidden rows do not count towards the limit.
        if stored_count == wanted && rows.len() < wanted {
            let stored = self.first_rows(table, reading, range, usize::MAX)?;
            stored_count = stored.len();
            rows = self.visible(tester, stored).await?;
        }

        // A range that goes on beyond the rows that were read must have had all that are wanted.
        if ROWS_MAX < stored_count && (ROWS_MAX < wanted || rows.len() < wanted) {
            return None;
        }

        if let Sorting::AtRead(keys) = &self.sorting {
            rows.sort_by(|one, other| {
                let mut each =
                    keys.iter().map(|&(at, options)| one[at].compare(&other[at], options));
                each.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
            });
        }
        rows.truncate(limit);
        let returned = |row: &Vec<Value>| self.returned.iter().map(|at| row[*at].clone()).collect();
        Some(rows.iter().map(returned).collect())
    }

    /// Returns the first stored rows of a range, unless they are large or not plain.
    fn first_rows(
        &self,
        table: &RowsTable,
        reading: &Reading,
        range: KeyRange,
        wanted: usize,
    ) -> Option<Vec<Vec<Value>>> {
        let output = table.plan.order(self.order);
        let limits = self.limits(wanted);
        let encoded = output.collect_encoded(reading.entries.as_deref()?, &[range], limits).ok()?;
        let decode = |row| row_format::decode(output.encoded_columns(), row, self.plain_width?);
        encoded.iter().map(Vec::as_slice).map(decode).collect()
    }

    /// Returns those of some stored rows that the policies show, unless one has no verdict.
    async fn visible(
        &self,
        tester: Tester<'_>,
        stored: Vec<Vec<Value>>,
    ) -> Option<Vec<Vec<Value>>> {
        if self.policy.is_unrestricted() {
            return Some(stored);
        }
        let own = |row: &Vec<Value>| Vec::from_iter(self.columns.iter().map(|at| row[*at].clone()));
        let tested = Vec::from_iter(stored.iter().map(own));
        let tested = Vec::from_iter(tested.iter().map(Vec::as_slice));
        let verdicts = self.policy.test_each(tester, &tested).await?;
        Some(stored.into_iter().zip(verdicts).filter_map(|(row, it)| it.then_some(row)).collect())
    }

    /// Returns the result, unless it is large.
    async fn result(
        &self,
        tester: Tester<'_>,
        table: &RowsTable,
        reading: &Reading,
        range: KeyRange,
        limit: usize,
    ) -> Option<QueryResult> {
        if self.plain_width.is_some() {
            let rows = self.values(tester, table, reading, range.clone(), limit).await?;
            if are_plain_rows(&rows, &self.schema) {
                return Some(QueryResult::of_values(
                    &self.schema,
                    rows,
                    CommandTag::Select,
                    Vec::new(),
                ));
            }
        }
        if matches!(self.sorting, Sorting::AtRead(_)) || !self.policy.is_unrestricted() {
            return None;
        }
        let limits = self.limits(limit);
        let rows =
            table.plan.order(self.order).collect(reading.entries.as_deref()?, &[range], limits);
        let rows = rows.ok().filter(|rows| rows.num_rows() <= ROWS_MAX)?;
        let columns = self.returned.iter().map(|column| Arc::clone(rows.column(*column)));
        let rows = conform(&self.schema, columns.collect(), rows.num_rows()).ok()?;
        let batches = output::ready(Vec::from_iter((rows.num_rows() != 0).then(|| rows.clone())));
        Some(QueryResult { batches, ..QueryResult::of(rows, CommandTag::Select) })
    }
}

/// Waits until the catalog has the deletions of the transactions that the rows may include.
async fn await_deletions(context: &Context, table: &RowsTable) -> Result<(), SqlError> {
    let streams = deletions::deletable(table.plan.streams.iter().map(Arc::as_ref));
    if !streams.is_empty() {
        context.host.await_deletions(&streams).await?;
    }
    Ok(())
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
