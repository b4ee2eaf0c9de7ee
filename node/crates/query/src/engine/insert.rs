//! `INSERT INTO stream [(columns)] VALUES … | SELECT …`.
//!
//! The engine computes the rows, casts them to the stream's types, validates them like any other
//! append and appends them through the host. Up to [`APPEND_ROWS_MAX`] rows form one append, which
//! is atomic per partition. Larger inserts use several appends, and an error reports how many rows
//! were already appended.

use std::sync::Arc;

use alluvium_core::meta::access::Privilege;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::{columns, rows};
use arrow::array::RecordBatch;
use arrow::datatypes::{Field, FieldRef, Schema, SchemaRef};
use datafusion::datasource::TableProvider;
use datafusion::datasource::empty::EmptyTable;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::execute_stream;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast;
use futures::StreamExt;

use super::frontier::Physical;
use super::{EngineInner, QueryResult, is_target};
use crate::catalog::{CATALOG, TARGET, Tables, table_named};
use crate::error::SqlError;
use crate::host::Freshness;
use crate::output;
use crate::rewrite::hidden_columns;
use crate::scan::table::{HiddenColumns, visible};

/// Maximum number of rows in one append.
pub(crate) const APPEND_ROWS_MAX: usize = 100_000;

/// Maximum size of one append, below the size limit of one RPC.
const APPEND_BYTES_MAX: usize = 4 << 20;

impl EngineInner {
    pub(crate) async fn insert(
        &self,
        mut insert: ast::Insert,
        names_hidden: bool,
        freshness: &Freshness,
    ) -> Result<QueryResult, SqlError> {
        let (stream, tables) = self.resolve_target(&mut insert)?;
        let parsed = Parsed::Statement(Box::new(ast::Statement::Insert(insert.clone())));
        let mut references = self.base.resolve_table_references(&parsed)?;
        references.retain(|reference| !is_target(reference));
        let pinned = self.pin(&references, freshness).await?;
        let mut shown = HiddenColumns::Excluded;
        if names_hidden {
            hidden_columns::rewrite_insert(&mut insert, &|name| pinned.has(name))?;
            shown = HiddenColumns::Included;
        }
        let planning = self.state(&pinned, shown, &references, tables).await?;
        let parsed = Parsed::Statement(Box::new(ast::Statement::Insert(insert)));
        let LogicalPlan::Dml(statement) = self.plan(&planning.state, parsed).await? else {
            return Err(SqlError::internal("an INSERT was planned as something else"));
        };
        let Physical { plan, mut notices, .. } =
            self.physical(&pinned, &planning, &statement.input).await?;
        let mut batches = execute_stream(plan, planning.context())?;
        let plain = output::plain_schema(&batches.schema());
        let mut appends = Appends {
            engine: self,
            stream: &stream,
            waiting: Vec::new(),
            done: 0,
            frontier: Frontier::default(),
            notice: None,
        };
        while let Some(batch) = batches.next().await {
            let batch = batch.map_err(|error| SqlError::from(error).after_rows(appends.done))?;
            let batch = output::plain_batch(&plain, batch)?;
            appends.push(batch).await?;
        }
        appends.flush().await?;
        let as_of = vec![(stream.definition.name.clone(), appends.frontier)];
        notices.extend(appends.notice);
        Ok(QueryResult { notices, ..QueryResult::inserted(appends.done, as_of)? })
    }

    /// Resolves the target stream and redirects the statement to an internal copy of its table.
    /// That copy never has hidden columns, even if the query names them.
    pub(crate) fn resolve_target(
        &self,
        insert: &mut ast::Insert,
    ) -> Result<(Arc<Stream>, Tables), SqlError> {
        let stream = self.target(insert)?;
        let scan = columns::scan_schema(&stream.definition.schema);
        let shape = insert_schema(&visible(&scan));
        let target: Arc<dyn TableProvider> = Arc::new(EmptyTable::new(shape));
        let inner = [CATALOG, TARGET, stream.definition.name.as_str()];
        let inner = inner.map(ast::Ident::new).to_vec();
        insert.table = ast::TableObject::TableName(ast::ObjectName::from(inner));
        let tables = Tables::from([(stream.definition.name.clone(), target)]);
        Ok((stream, tables))
    }

    fn target(&self, insert: &ast::Insert) -> Result<Arc<Stream>, SqlError> {
        let ast::TableObject::TableName(name) = &insert.table else {
            return Err(SqlError::unsupported("the target of INSERT must be the name of a stream"));
        };
        let Some(table) = table_named(name) else {
            return Err(SqlError::invalid(format!(
                "\"{name}\" is not a stream: INSERT supports only streams"
            )));
        };
        self.rights().on_table(Privilege::Insert, &table)?;
        if self.host.views().contains_key(&table) {
            return Err(SqlError::invalid(format!(
                "\"{table}\" is a view: insert into the streams that it reads"
            )));
        }
        let known = self.host.catalog();
        let unknown = || SqlError::unknown_stream(&table, known.keys().map(String::as_str));
        known.get(&table).cloned().ok_or_else(unknown)
    }
}

/// Returns the visible columns, all nullable. Row validation then reports a forbidden null with its
/// row number, instead of DataFusion failing with a schema violation.
fn insert_schema(visible: &SchemaRef) -> SchemaRef {
    let fields = visible.fields().iter();
    let fields: Vec<FieldRef> =
        fields.map(|field| Arc::new(Field::clone(field).with_nullable(true))).collect();
    Arc::new(Schema::new(fields))
}

struct Appends<'a> {
    engine: &'a EngineInner,
    stream: &'a Stream,
    waiting: Vec<RecordBatch>,
    done: u64,
    frontier: Frontier,
    /// The first warning about the appended rows.
    notice: Option<String>,
}

impl Appends<'_> {
    async fn push(&mut self, batch: RecordBatch) -> Result<(), SqlError> {
        let rows: usize = self.waiting.iter().map(RecordBatch::num_rows).sum();
        let bytes: usize = self.waiting.iter().map(RecordBatch::get_array_memory_size).sum();
        let is_full = APPEND_ROWS_MAX < rows + batch.num_rows()
            || APPEND_BYTES_MAX < bytes + batch.get_array_memory_size();
        if is_full {
            self.flush().await?;
        }
        self.waiting.push(batch);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), SqlError> {
        let waiting = std::mem::take(&mut self.waiting);
        let Some(first) = waiting.first() else {
            return Ok(());
        };
        let schema = &self.stream.definition.schema;
        let batch = arrow::compute::concat_batches(&first.schema(), &waiting)
            .map_err(|error| SqlError::internal(error.to_string()))?;
        let log = columns::log_schema(schema);
        let batch = rows::conform(&log, schema, batch)
            .map_err(|error| SqlError::invalid(error.to_string()).after_rows(self.done))?;
        let count = batch.num_rows();
        if self.notice.is_none() {
            self.notice = self.engine.host.append_notice(self.stream, &batch);
        }
        self.engine.host.pace(&self.engine.caller, rows::own_bytes(&batch)).await;
        let appended = self.engine.host.append(self.stream, batch).await;
        let frontier = appended.map_err(|error| SqlError::from(error).after_rows(self.done))?;
        self.frontier.merge(&frontier);
        self.done += u64::try_from(count).expect("a usize has at most 64 bits");
        Ok(())
    }
}
