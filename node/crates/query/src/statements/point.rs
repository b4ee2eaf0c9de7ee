//! Runs statements that name their rows by key from a [template](PointTemplate), without planning.
//!
//! Invariant: a template has the result and the effect that planning would. It reports no error
//! about a value. It returns `None` before it writes, and leaves the statement to the planner.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_core::schema::table::NO_ROW;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns::OFFSET;
use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_views::dataflow::conform;
use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use futures::FutureExt;

use super::table::statements::Verb;
use super::transaction::{atomically, locks};
use crate::context::insert_columns::Defaulted;
use crate::context::plan_cache::{CacheableQuery, CatalogVersion};
use crate::context::point_template::{Action, KeyTemplate, PointTemplate, RowTemplate, evaluate};
use crate::context::prepared_insert::InsertTemplate;
use crate::context::{Context, QueryResult, keyed_rows, literals, staging};
use crate::events::{self, Keys, Marks};
use crate::host::Freshness;
use crate::host::transactions::OpenTransaction;
use crate::output;
use crate::transaction::overlay;

/// A statement that may have a template, with its values as parameters.
pub(crate) struct Candidate {
    query: CacheableQuery,
    /// The version before the statement ran.
    version: CatalogVersion,
}

impl Candidate {
    pub fn of(context: &Context, query: &CacheableQuery) -> Option<Candidate> {
        let query = if query.parameters().is_empty() {
            let (sql, parameters) = literals::parameterize(query.sql())?;
            CacheableQuery::new(&sql, &parameters, &context.caller, &context.settings)?
        } else {
            query.clone()
        };
        Some(Candidate { query, version: context.catalog_version() })
    }

    /// Runs the statement from its template. Returns `None` if it must be planned.
    pub async fn run(
        &self,
        context: &Context,
        freshness: &Freshness,
    ) -> Result<Option<QueryResult>, SqlError> {
        let cached = context.points.get(self.query.key_of_types(), &self.version);
        let Some(template) = cached.as_deref().and_then(Option::as_ref) else {
            return Box::pin(context.run_prepared_insert(&self.query)).await;
        };
        let bound = Bound { template, table: &template.table, parameters: self.query.parameters() };
        match (&template.action, freshness) {
            (Action::Select(key), Freshness::Linearizable) => bound.select(context, key).await,
            (Action::Select(_), _) => Ok(None),
            _ if context.transaction.is_some() => bound.write(context).await,
            _ => Box::pin(bound.write_alone(context)).await,
        }
    }

    /// Caches the template of a statement that the planner has just run, or that it has none.
    pub fn prepare(self, context: &Context, result: &QueryResult) {
        let Candidate { query, version } = self;
        let is_eligible = result.tag == CommandTag::Select || literals::starts_write(query.sql());
        if !is_eligible || !version.is_same(&context.catalog_version()) {
            return;
        }
        if matches!(result.tag, CommandTag::Insert(_)) {
            context.prepare_insert(&query, version.clone());
        }
        let key = query.key_of_types();
        if context.points.get(key, &version).is_none() {
            let template = PointTemplate::of(context, &query, &result.schema);
            context.points.insert(key.clone(), version, template);
        }
    }
}

/// A template with the parameters of one execution.
struct Bound<'a> {
    template: &'a PointTemplate,
    table: &'a Arc<Stream>,
    parameters: &'a [Parameter],
}

impl Bound<'_> {
    async fn select(
        &self,
        context: &Context,
        key: &KeyTemplate,
    ) -> Result<Option<QueryResult>, SqlError> {
        let Some(key) = key.bind(self.table, self.parameters) else { return Ok(None) };
        let keys = Keys::of(self.table, &key)?;
        if let Some(row) = self.written_row(context, &keys)? {
            return self.result(&row, CommandTag::Select, None).map(Some);
        }
        let (row, frontier) =
            locks::committed_rows(context, self.table, &keys, &Freshness::Linearizable).await?;
        self.result(&row, CommandTag::Select, Some(frontier)).map(Some)
    }

    /// Writes in a transaction of its own, which stays empty if the statement must be planned.
    async fn write_alone(&self, context: &Context) -> Result<Option<QueryResult>, SqlError> {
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
            Action::Select(_) => return Ok(None),
            Action::Insert(rows) => (Verb::Insert, self.new_rows(context, open, rows).await?),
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
            context.host.pace(&context.user(), own_bytes(&events)).await;
            staging::stage(context, self.table, &|buffer| buffer.add_events(&events))?;
        }
        Ok(Some(result))
    }

    /// Returns the locked events of an `INSERT`, unless a row is bad or its key is taken.
    async fn new_rows(
        &self,
        context: &Context,
        open: &dyn OpenTransaction,
        insert: &InsertTemplate,
    ) -> Result<Option<RecordBatch>, SqlError> {
        let Some(rows) = insert.rows(self.parameters) else { return Ok(None) };
        let replaces = Arc::new(Int64Array::from_value(NO_ROW, rows.num_rows()));
        let Some(events) = self.events(context, &insert.defaulted, rows, replaces) else {
            return Ok(None);
        };
        let keys = Keys::of(self.table, &events)?;
        if keys.firsts().false_count() != 0 {
            return Ok(None);
        }
        let options = locks::options(context);
        let locked_at = locks::lock(context, open, self.table, &events, options).await?;
        let freshness = Freshness::AtLeast(vec![(self.table.id, locked_at)]);
        let (found, _) = locks::current_rows(context, self.table, &keys, &freshness).await?;
        Ok((found.num_rows() == 0).then_some(events))
    }

    /// Returns the locked event that replaces a row, or an empty batch if the key has no row.
    async fn changed_row(
        &self,
        context: &Context,
        open: &dyn OpenTransaction,
        key: &KeyTemplate,
        row: &RowTemplate,
    ) -> Result<Option<RecordBatch>, SqlError> {
        let Some(key) = key.bind(self.table, self.parameters) else { return Ok(None) };
        let Some(terms) = row.bind(self.table, self.parameters) else { return Ok(None) };
        let old = self.locked_row(context, open, &key).await?;
        if old.num_rows() == 0 {
            return Ok(Some(old));
        }
        let new = evaluate(&terms, &old).and_then(|values| conform(&row.schema, values, 1).ok());
        Ok(new.and_then(|new| self.events(context, &row.defaulted, new, Arc::clone(&old[OFFSET]))))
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

    /// Applies the table's rules to rows, and returns their events unless one is bad.
    fn events(
        &self,
        context: &Context,
        defaulted: &Defaulted,
        rows: RecordBatch,
        replaces: ArrayRef,
    ) -> Option<RecordBatch> {
        let rows = context.sift(self.table, defaulted, rows, false).ok()?.batch;
        let marks = Marks { replaces: Some(replaces), ..Marks::default() };
        events::marked(self.table, rows.columns(), marks).ok()
    }

    /// Returns the result for rows that begin with the table's own columns.
    fn result(
        &self,
        rows: &RecordBatch,
        tag: CommandTag,
        frontier: Option<Frontier>,
    ) -> Result<QueryResult, SqlError> {
        let as_of = Vec::from_iter(frontier.map(|it| (self.table.definition.name.clone(), it)));
        let schema = Arc::clone(&self.template.schema);
        let batches = match (&self.template.returned, tag) {
            (None, CommandTag::Insert(count)) => return QueryResult::inserted(count, as_of),
            (Some(columns), _) if rows.num_rows() != 0 => {
                vec![output::plain_batch(&schema, rows.project(columns)?)?]
            }
            _ => Vec::new(),
        };
        Ok(QueryResult { schema, batches: output::ready(batches), as_of, tag, notices: Vec::new() })
    }
}
