//! `INSERT INTO stream [(columns)] VALUES … | SELECT …`.
//!
//! The engine computes the rows, casts them to the stream's types, validates them like any other
//! append and appends them through the host. Up to 100,000 rows form one append, which
//! is atomic per partition. Larger inserts use several appends, and an error reports how many rows
//! were already appended. [`super::changes`] runs an `INSERT` into a table.

use std::sync::Arc;

use alluvium_core::meta::access::Privilege;
use alluvium_core::stream::Stream;
use alluvium_dialect::original::hidden_columns;
use alluvium_formats::columns;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::names::{CATALOG, TARGET, table_named};
use alluvium_sql::parser::tag::CommandTag;
use arrow::datatypes::{Field, Schema};
use datafusion::datasource::TableProvider;
use datafusion::datasource::empty::EmptyTable;
use datafusion::logical_expr::{DmlStatement, LogicalPlan};
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast;

use super::appends::Appends;
use super::insert_columns::Defaulted;
use super::{EngineInner, QueryResult, insert_texts, insert_times, is_target};
use crate::catalog::Tables;
use crate::host::Freshness;
use crate::scan::table::{HiddenColumns, visible};

/// The table that stands for the stream of an `INSERT` in its plan.
pub(super) struct Target {
    pub(super) tables: Tables,
    pub(super) defaulted: Defaulted,
}

impl EngineInner {
    pub(crate) async fn insert(
        &self,
        mut insert: ast::Insert,
        names_hidden: bool,
        freshness: &Freshness,
    ) -> Result<QueryResult, SqlError> {
        let stream = self.target(&insert)?;
        if stream.definition.schema.is_table() {
            return Box::pin(self.insert_rows(stream, insert, names_hidden)).await;
        }
        if insert.on.is_some() || insert.returning.is_some() {
            return Err(needs_key("ON CONFLICT and RETURNING need", &stream));
        }
        let Target { tables, defaulted } = Target::new(&stream, &mut insert, Vec::new())?;
        let source = self.run_source(&stream, (insert, names_hidden), tables, freshness).await?;
        let mut appends = Appends::new(self, &stream, defaulted);
        let appended = appends.append_all(source.batches).await;
        appended.map_err(|error| error.after_rows(appends.done))?;
        let (count, as_of, warnings) = appends.finish();
        let notices = [source.notices, warnings].concat();
        Ok(QueryResult { notices, ..QueryResult::inserted(count, as_of)? })
    }

    /// Runs the query of an `INSERT` whose [`Target`] is among `tables`. The rows have the target's
    /// columns.
    pub(super) async fn run_source(
        &self,
        stream: &Stream,
        (mut insert, names_hidden): (ast::Insert, bool),
        tables: Tables,
        freshness: &Freshness,
    ) -> Result<QueryResult, SqlError> {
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
        let mut statement = planned_insert(self.plan_unresolved(&planning.state, parsed).await?)?;

        // The dialect reads a literal by the type of its cast, so literals move before it runs.
        statement.input = Arc::new(insert_texts::cast_literals(&statement.input)?);
        let statement =
            planned_insert(self.resolve(&planning.state, LogicalPlan::Dml(statement))?)?;

        // Remove the casts that DataFusion would get wrong: numbers to times, and text to bytes.
        let schema = &stream.definition.schema;
        let input = insert_texts::keep_texts(&insert_times::rewrite(&statement.input, schema)?)?;
        let source = self.execute(None, &pinned, &planning, &input, CommandTag::Select).await?;
        Ok(QueryResult { batches: insert_texts::read_bytes(source.batches, schema), ..source })
    }

    /// Returns the stream into which the caller may insert.
    pub(super) fn target(&self, insert: &ast::Insert) -> Result<Arc<Stream>, SqlError> {
        let ast::TableObject::TableName(name) = &insert.table else {
            return Err(SqlError::unsupported("the target of INSERT must be the name of a stream"));
        };
        self.writable(name, Privilege::Insert)
    }

    /// Returns the stream of this name if the caller has a privilege to write to it.
    pub(super) fn writable(
        &self,
        name: &ast::ObjectName,
        privilege: Privilege,
    ) -> Result<Arc<Stream>, SqlError> {
        let Some(table) = table_named(name) else {
            return Err(SqlError::invalid(format!(
                "\"{name}\" is not a stream: INSERT supports only streams"
            ))
            .with_state(SqlState::InvalidText));
        };
        self.rights().on_table(privilege, &table)?;
        if self.host.views().contains_key(&table) {
            return Err(SqlError::invalid(format!(
                "\"{table}\" is a view: insert into the streams that it reads"
            )));
        }
        if self.host.foreign().contains_key(&table) {
            return Err(SqlError::unsupported(format!(
                "\"{table}\" is a foreign table: write to it with CREATE SINK"
            )));
        }
        let known = self.host.catalog();
        let unknown = || SqlError::unknown_stream(&table, known.keys().map(String::as_str));
        known.get(&table).cloned().ok_or_else(unknown)
    }
}

impl Target {
    /// Redirects a statement to an internal copy of its stream's table, which has no hidden columns
    /// even if the query names them. `last` are further columns for the statement to fill.
    ///
    /// All columns are nullable. Row validation then reports a forbidden null with its row number,
    /// instead of DataFusion failing with a schema violation.
    pub(super) fn new(
        stream: &Stream,
        insert: &mut ast::Insert,
        last: Vec<Field>,
    ) -> Result<Target, SqlError> {
        let (name, schema) = (&stream.definition.name, &stream.definition.schema);
        let defaulted = Defaulted::rewrite(insert, schema.own_columns())?;
        let own = visible(&columns::query_schema(schema));
        let fields = own.fields().iter().map(|field| Field::clone(field).with_nullable(true));
        let fields: Vec<Field> = fields.chain(defaulted.flag_fields()).chain(last).collect();
        let target: Arc<dyn TableProvider> =
            Arc::new(EmptyTable::new(Arc::new(Schema::new(fields))));
        let inner = [CATALOG, TARGET, name.as_str()].map(ast::Ident::new).to_vec();
        insert.table = ast::TableObject::TableName(ast::ObjectName::from(inner));
        Ok(Target { tables: Tables::from([(name.clone(), target)]), defaulted })
    }
}

fn planned_insert(plan: LogicalPlan) -> Result<DmlStatement, SqlError> {
    match plan {
        LogicalPlan::Dml(statement) => Ok(statement),
        _ => Err(SqlError::internal("an INSERT was planned as something else")),
    }
}

/// Returns the error for something that only a table supports. `subject` ends with its verb.
pub(super) fn needs_key(subject: &str, stream: &Stream) -> SqlError {
    SqlError::unsupported(format!(
        "{subject} a table with a PRIMARY KEY; \"{}\" is a stream, whose events are immutable: \
         they can only be appended and deleted",
        stream.definition.name
    ))
}
