//! `INSERT INTO stream [(columns)] VALUES … | SELECT …`.
//!
//! The engine computes the rows, casts them to the stream's types, validates them like any other
//! append and appends them through the host. Up to 100,000 rows form one append, which
//! is atomic per partition. Larger inserts use several appends, and an error reports how many rows
//! were already appended.

use std::sync::Arc;

use alluvium_core::meta::access::Privilege;
use alluvium_core::stream::Stream;
use alluvium_formats::columns;
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::datasource::TableProvider;
use datafusion::datasource::empty::EmptyTable;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::execute_stream;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast;

use super::appends::Appends;
use super::frontier::Physical;
use super::insert_columns::Defaulted;
use super::{EngineInner, QueryResult, insert_times, is_target};
use crate::catalog::{CATALOG, TARGET, Tables, table_named};
use crate::error::SqlError;
use crate::host::Freshness;
use crate::output;
use crate::rewrite::hidden_columns;
use crate::scan::table::{HiddenColumns, visible};

/// The stream of an `INSERT`, and the table that stands for it in the plan.
pub(super) struct Target {
    stream: Arc<Stream>,
    pub(super) tables: Tables,
    defaulted: Defaulted,
}

impl EngineInner {
    pub(crate) async fn insert(
        &self,
        mut insert: ast::Insert,
        names_hidden: bool,
        freshness: &Freshness,
    ) -> Result<QueryResult, SqlError> {
        let Target { stream, tables, defaulted } = self.resolve_target(&mut insert)?;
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
        let input = insert_times::rewrite(&statement.input, &stream.definition.schema)?;
        let Physical { plan, mut notices, .. } = self.physical(&pinned, &planning, &input).await?;
        let (_, batches) = output::plain_stream(execute_stream(plan, planning.context())?);
        let mut appends = Appends::new(self, &stream, defaulted);
        let appended = appends.append_all(batches).await;
        appended.map_err(|error| error.after_rows(appends.done))?;
        let (count, as_of, warnings) = appends.finish();
        notices.extend(warnings);
        Ok(QueryResult { notices, ..QueryResult::inserted(count, as_of)? })
    }

    /// Resolves the target stream and redirects the statement to an internal copy of its table.
    /// That copy never has hidden columns, even if the query names them.
    pub(super) fn resolve_target(&self, insert: &mut ast::Insert) -> Result<Target, SqlError> {
        let stream = self.target(insert)?;
        let defaulted = Defaulted::rewrite(insert, stream.definition.schema.columns())?;
        let scan = columns::scan_schema(&stream.definition.schema);
        let shape = insert_schema(&visible(&scan), &defaulted);
        let target: Arc<dyn TableProvider> = Arc::new(EmptyTable::new(shape));
        let inner = [CATALOG, TARGET, stream.definition.name.as_str()];
        let inner = inner.map(ast::Ident::new).to_vec();
        insert.table = ast::TableObject::TableName(ast::ObjectName::from(inner));
        let tables = Tables::from([(stream.definition.name.clone(), target)]);
        Ok(Target { stream, tables, defaulted })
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
fn insert_schema(visible: &SchemaRef, defaulted: &Defaulted) -> SchemaRef {
    let fields = visible.fields().iter().map(|field| Field::clone(field).with_nullable(true));
    Arc::new(Schema::new(fields.chain(defaulted.flag_fields()).collect::<Vec<_>>()))
}
