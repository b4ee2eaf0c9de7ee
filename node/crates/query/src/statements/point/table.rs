//! Runs the statements that name the rows of a table by their primary key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_core::schema::table::NO_ROW;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns::OFFSET;
use alluvium_formats::rows::own_bytes;
use alluvium_formats::value::{Value, batch_of, row_of};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_views::dataflow::conform;
use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use futures::FutureExt;

use crate::context::insert_columns::Defaulted;
use crate::context::point::ValueRows;
use crate::context::point::table::{Action, Conflict, KeyTemplate, RowTemplate, TableTemplate};
use crate::context::prepared_insert::InsertTemplate;
use crate::context::{Context, QueryResult, keyed_rows, staging};
use crate::events::{self, Keys};
use crate::host::Freshness;
use crate::host::transactions::OpenTransaction;
use crate::output;
use crate::statements::constraints::unique;
use crate::statements::table::attempt::duplicate;
use crate::statements::table::statements::Verb;
use crate::statements::transaction::{atomically, locks};
use crate::transaction::overlay;
use crate::views::dataflow::tables::event_columns;

/// A template with the parameters of one execution.
pub(super) struct Bound<'a> {
    template: &'a TableTemplate,
    table: &'a Arc<Stream>,
    parameters: &'a [Parameter],
}

impl<'a> Bound<'a> {
    pub fn new(template: &'a TableTemplate, parameters: &'a [Parameter]) -> Bound<'a> {
        Bound { template, table: &template.table, parameters }
    }

    /// Runs the statement. Returns `None` if it must be planned.
    pub async fn run(
        &self,
        context: &Context,
        freshness: &Freshness,
    ) -> Result<Option<QueryResult>, SqlError> {
        let Action::Select(key, limit) = &self.template.action else {
            if context.transaction.is_some() {
                return Box::pin(self.write(context)).await;
            }
            return Box::pin(self.write_alone(context)).await;
        };
        if !matches!(freshness, Freshness::Linearizable) || limit.bind(self.parameters).is_none() {
            return Ok(None);
        }
        let has_written =
            context.transaction.as_ref().is_some_and(|open| open.has_written(self.table.id));
        if !has_written && let Some(result) = self.try_select(context, key) {
            return Ok(Some(result));
        }
        Box::pin(self.select(context, key)).await
    }

    /// Runs a `SELECT` outside a transaction, if its values are plain and that needs no wait.
    pub fn try_select_values(&self, context: &Context) -> Option<ValueRows> {
        let Action::Select(key, limit) = &self.template.action else { return None };
        limit.bind(self.parameters)?;
        let columns = self.template.returned.as_ref()?;
        let (row, _) = self.try_values(context, key)?;
        let row = row.map(|row| columns.iter().map(|column| row[*column].clone()).collect());
        let notices = context.host.source_notices(&[&self.table.definition.name]);
        Some(ValueRows { rows: Vec::from_iter(row), notices })
    }

    /// Reads the own columns of a key's committed row, if they are plain and that needs no wait.
    fn try_values(
        &self,
        context: &Context,
        key: &KeyTemplate,
    ) -> Option<(Option<Vec<Value>>, Frontier)> {
        let key =
            key.bind(self.table, self.parameters).filter(|_| self.template.has_plain_values)?;
        let frontier = context.host.local_cut(self.table)?;
        let plan = context.table_plan(self.table).ok()?;
        let row = keyed_rows::values_at(context, &plan, &key, &frontier).now_or_never()??;
        Some((row, frontier))
    }

    /// Reads the committed row of a key, if that needs no wait.
    pub fn try_select(&self, context: &Context, key: &KeyTemplate) -> Option<QueryResult> {
        if self.template.has_plain_values {
            let (row, frontier) = self.try_values(context, key)?;
            return self.result_of(row.as_deref(), CommandTag::Select, frontier).ok();
        }
        let frontier = context.host.local_cut(self.table)?;
        let plan = context.table_plan(self.table).ok()?;
        let key = Keys::of(self.table, &self.key_batch(key)?).ok()?.columns;
        let (stored, applied) = keyed_rows::stored_row(context, &plan, &key)?;
        let row = keyed_rows::row_at(context, &plan, &key, stored, &applied, &frontier)
            .now_or_never()??;
        self.result(&row, CommandTag::Select, Some(frontier)).ok()
    }

    /// Returns the key in the types of the log, unless a value is null or unusual.
    fn key_batch(&self, key: &KeyTemplate) -> Option<RecordBatch> {
        batch_of(&self.template.key, &[&key.bind(self.table, self.parameters)?]).ok()
    }

    async fn select(
        &self,
        context: &Context,
        key: &KeyTemplate,
    ) -> Result<Option<QueryResult>, SqlError> {
        let Some(key) = self.key_batch(key) else { return Ok(None) };
        let keys = Keys::of(self.table, &key)?;
        if let Some(row) = self.written_row(context, &keys)? {
            return self.result(&row, CommandTag::Select, None).map(Some);
        }
        let (row, frontier) =
            locks::committed_rows(context, self.table, &keys, &Freshness::Linearizable).await?;
        self.result(&row, CommandTag::Select, Some(frontier)).map(Some)
    }

    /// Writes in a transaction of its own, which stays empty if the statement must be planned.
    pub async fn write_alone(&self, context: &Context) -> Result<Option<QueryResult>, SqlError> {
        let has_run = &AtomicBool::new(false);
        let attempt = move |context: Context| {
            let run = async move {
                let result = self.write(&context).await?;
                has_run.store(result.is_some(), Ordering::Relaxed);
                Ok::<_, SqlError>(result.unwrap_or_else(|| QueryResult::done(CommandTag::Select)))
            };
            run.boxed()
        };
        let result = atomically(context, &attempt).await?;
        Ok(has_run.load(Ordering::Relaxed).then_some(result))
    }

    /// Locks and computes the rows, and adds them to the transaction.
    async fn write(&self, context: &Context) -> Result<Option<QueryResult>, SqlError> {
        // The template may be older than the table's source.
        context.check_not_copy(&self.table.definition.name)?;
        let Some(open) = staging::open(context)? else { return Ok(None) };
        let open = open.as_ref();
        let (verb, rows) = match &self.template.action {
            Action::Select(..) => return Ok(None),
            Action::Insert(rows, conflict) => {
                (Verb::Insert, Box::pin(self.new_rows(context, open, rows, conflict)).await?)
            }
            Action::Update(key, row) => {
                (Verb::Update, self.changed_row(context, open, key, row).await?)
            }
            Action::Delete(key, row) => {
                (Verb::Delete, self.changed_row(context, open, key, row).await?)
            }
        };
        let Some(rows) = rows else { return Ok(None) };
        let count = rows.num_rows() as u64;
        let result = self.result(&rows, verb.tag(count), Some(Frontier::default()))?;
        if count != 0 {
            let events = match verb {
                Verb::Delete => events::deleting(self.table, &rows)?,
                Verb::Insert | Verb::Update => rows,
            };
            Box::pin(unique::enforce(context, open, self.table, &events, locks::options(context)))
                .await?;
            context.host.pace(&context.user(), own_bytes(&events)).await;
            staging::stage(context, self.table, &|buffer| buffer.add_events(&events))?;
        }
        Ok(Some(result))
    }

    /// Returns the locked events of an `INSERT`.
    async fn new_rows(
        &self,
        context: &Context,
        open: &dyn OpenTransaction,
        insert: &InsertTemplate,
        conflict: &Conflict,
    ) -> Result<Option<RecordBatch>, SqlError> {
        let table = self.table;
        let Some(rows) = insert.rows(self.parameters) else { return Ok(None) };
        let replaces = Arc::new(Int64Array::from_value(NO_ROW, rows.num_rows()));

        // From here on, the planner would draw other values from a sequence.
        let events = match self.events(context, &insert.defaulted, rows, replaces) {
            Err(_) if !insert.draws() => return Ok(None),
            events => events?,
        };
        let keys = Keys::of(table, &events)?;
        if let Some(row) = keys.firsts().iter().position(|is_first| is_first == Some(false)) {
            return Err(duplicate(table, &keys, row));
        }

        // `DO NOTHING` does not wait for the writer of a row that exists.
        if matches!(conflict, Conflict::Keep) {
            let (found, _) =
                locks::current_rows(context, table, &keys, &Freshness::Linearizable).await?;
            if found.num_rows() != 0 {
                return Ok(Some(events.slice(0, 0)));
            }
        }

        let locked_at = locks::lock(context, open, table, &events, locks::options(context)).await?;
        let freshness = Freshness::AtLeast(vec![(table.id, locked_at)]);
        let (found, _) = locks::current_rows(context, table, &keys, &freshness).await?;
        if found.num_rows() == 0 {
            return Ok(Some(events));
        }
        match conflict {
            Conflict::Fail => Err(duplicate(table, &Keys::of(table, &found)?, 0)),
            Conflict::Keep => Ok(Some(events.slice(0, 0))),
            Conflict::Update(row) => {
                let cells = row.bind(table, self.parameters);
                let proposed = self.own_values(&events, 0);
                Ok(cells.and_then(|it| self.replacement(context, row, &it, &found, &proposed)))
            }
        }
    }

    /// Returns the locked event that replaces a row, or an empty batch if the key has no row.
    async fn changed_row(
        &self,
        context: &Context,
        open: &dyn OpenTransaction,
        key: &KeyTemplate,
        row: &RowTemplate,
    ) -> Result<Option<RecordBatch>, SqlError> {
        let Some(key) = self.key_batch(key) else { return Ok(None) };
        let Some(cells) = row.bind(self.table, self.parameters) else { return Ok(None) };
        let old = self.locked_row(context, open, &key).await?;
        if old.num_rows() == 0 {
            return Ok(Some(old));
        }
        Ok(self.replacement(context, row, &cells, &old, &[]))
    }

    /// Returns the event that replaces a row, unless a value overflows or breaks a rule.
    fn replacement(
        &self,
        context: &Context,
        row: &RowTemplate,
        cells: &[Value],
        existing: &RecordBatch,
        proposed: &[Value],
    ) -> Option<RecordBatch> {
        let mut new = row.evaluate(cells, &self.own_values(existing, 0), proposed)?;
        let replaces = &existing[OFFSET];
        if !row.is_final(self.table, &new) {
            return self
                .events(context, &row.defaulted, row.batch(&new)?, Arc::clone(replaces))
                .ok();
        }
        new.resize(event_columns(self.table).replaces, Value::Null);
        new.push(Value::at(replaces, 0));
        batch_of(&self.template.events, &[&new]).ok()
    }

    /// Applies the table's rules to one row, and returns its own columns unless it breaks one.
    pub fn with_rules(
        &self,
        context: &Context,
        defaulted: &Defaulted,
        row: RecordBatch,
    ) -> Option<Vec<Value>> {
        Some(self.own_values(&context.sift(self.table, defaulted, row, false).ok()?.batch, 0))
    }

    /// Returns the table's own columns of one of some rows or events.
    pub fn own_values(&self, rows: &RecordBatch, row: usize) -> Vec<Value> {
        row_of(rows, row, self.table.definition.schema.own_columns().len())
    }

    /// Locks the row of a key, and returns it with its hidden columns.
    async fn locked_row(
        &self,
        context: &Context,
        open: &dyn OpenTransaction,
        key: &RecordBatch,
    ) -> Result<RecordBatch, SqlError> {
        let table = self.table;
        let keys = Keys::of(table, key)?;
        if let Some(row) = self.written_row(context, &keys)? {
            return Ok(row);
        }

        // A statement that finds no row neither waits for an insertion nor delays one.
        let plan = context.table_plan(table)?;
        let stored = keyed_rows::stored_row(context, &plan, &keys.columns);
        if stored.as_ref().is_none_or(|(row, _)| row.num_rows() == 0) {
            let (row, _) =
                locks::committed_rows(context, table, &keys, &Freshness::Linearizable).await?;
            if row.num_rows() == 0 {
                return Ok(row);
            }
        }

        let options = locks::options(context);
        let locked_at = locks::lock_keys(context, open, table, key.columns(), options).await?;

        // After a long wait, another read of the copy leaves less of the tail to search.
        if let Some((row, applied)) = stored
            && keyed_rows::is_near(&applied, &locked_at)
        {
            let read = keyed_rows::row_at(context, &plan, &keys.columns, row, &applied, &locked_at);
            if let Some(row) = read.await {
                return Ok(row);
            }
        }
        let freshness = Freshness::AtLeast(vec![(table.id, locked_at)]);
        Ok(locks::committed_rows(context, table, &keys, &freshness).await?.0)
    }

    /// Returns the row of a key that the transaction has written, and so has locked.
    fn written_row(&self, context: &Context, key: &Keys) -> Result<Option<RecordBatch>, SqlError> {
        let Some(transaction) = &context.transaction else { return Ok(None) };
        let plan = context.table_plan(self.table)?;
        let schema = plan.graph.output.schema();
        let row =
            transaction.read(self.table, |buffer| overlay::written_row(buffer, key, schema))?;
        Ok(row.flatten())
    }

    /// Applies the table's rules to rows, and returns their events.
    fn events(
        &self,
        context: &Context,
        defaulted: &Defaulted,
        rows: RecordBatch,
        replaces: ArrayRef,
    ) -> Result<RecordBatch, SqlError> {
        let (schema, mut columns, count) =
            context.sift(self.table, defaulted, rows, false)?.batch.into_parts();
        columns[event_columns(self.table).replaces] = replaces;
        Ok(conform(&schema, columns, count)?)
    }

    /// Returns the result for the own columns of at most one row.
    pub fn result_of(
        &self,
        row: Option<&[Value]>,
        tag: CommandTag,
        frontier: Frontier,
    ) -> Result<QueryResult, SqlError> {
        let returned = self.template.returned.as_ref().zip(row);
        let batch = returned.map(|(columns, row)| {
            let values = Vec::from_iter(columns.iter().map(|column| row[*column].clone()));
            batch_of(&self.template.schema, &[&values])
        });
        self.result_with(batch.transpose()?, tag, Some(frontier))
    }

    /// Returns the result for rows that begin with the table's own columns.
    fn result(
        &self,
        rows: &RecordBatch,
        tag: CommandTag,
        frontier: Option<Frontier>,
    ) -> Result<QueryResult, SqlError> {
        let returned = self.template.returned.as_ref().filter(|_| rows.num_rows() != 0);
        let batch = returned.map(|columns| {
            let columns = columns.iter().map(|column| Arc::clone(rows.column(*column)));
            conform(&self.template.schema, columns.collect(), rows.num_rows())
        });
        self.result_with(batch.transpose()?, tag, frontier)
    }

    fn result_with(
        &self,
        returned: Option<RecordBatch>,
        tag: CommandTag,
        frontier: Option<Frontier>,
    ) -> Result<QueryResult, SqlError> {
        let as_of = Vec::from_iter(frontier.map(|it| (self.table.definition.name.clone(), it)));
        if let (None, CommandTag::Insert(count)) = (&self.template.returned, tag) {
            return QueryResult::inserted(count, as_of);
        }
        let schema = Arc::clone(&self.template.schema);
        let batches = Vec::from_iter(returned);
        Ok(QueryResult { schema, batches: output::ready(batches), as_of, tag, notices: Vec::new() })
    }
}
