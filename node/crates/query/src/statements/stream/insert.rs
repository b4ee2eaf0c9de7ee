//! `INSERT INTO stream [(columns)] VALUES … | SELECT …`.
//!
//! The engine computes the rows, casts them to the stream's types, validates them like any other
//! append and appends them through the host. Up to 100,000 rows form one append, which
//! is atomic per partition. Larger inserts use several appends, and an error reports how many rows
//! were already appended. [`crate::statements::table`] runs an `INSERT` into a table.

use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_dialect::original::hidden_columns;
use alluvium_formats::columns;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{CATALOG, TARGET};
use alluvium_sql::parser::tag::CommandTag;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::datasource::TableProvider;
use datafusion::datasource::empty::EmptyTable;
use datafusion::logical_expr::{DmlStatement, LogicalPlan};
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast;

use super::{insert_texts, insert_times};
use crate::catalog::Tables;
use crate::context::appends::Appends;
use crate::context::insert_columns::{Defaulted, check_identities};
use crate::context::{Context, QueryResult, is_target};
use crate::host::Freshness;
use crate::scan::table::{HiddenColumns, visible};
use crate::statements::table;

/// The table that stands for the stream of an `INSERT` in its plan.
pub(crate) struct Target {
    pub(crate) tables: Tables,
    pub(crate) defaulted: Defaulted,
}

pub(crate) async fn insert(
    context: &Context,
    mut insert: ast::Insert,
    names_hidden: bool,
    freshness: &Freshness,
) -> Result<QueryResult, SqlError> {
    let stream = context.target(&insert)?;
    if stream.definition.schema.is_table() {
        return Box::pin(table::insert_rows(context, stream, insert, names_hidden)).await;
    }
    if insert.on.is_some() || insert.returning.is_some() {
        return Err(needs_key("ON CONFLICT and RETURNING need", &stream));
    }
    check_identities(&mut insert, stream.definition.schema.own_columns())?;
    let Target { tables, defaulted } = Target::new(&stream, &mut insert, Vec::new())?;
    let source = run_source(context, &stream, (insert, names_hidden), tables, freshness).await?;
    let mut appends = Appends::new(context, &stream, defaulted);
    let appended = appends.append_all(source.batches).await;
    appended.map_err(|error| error.after_rows(appends.done))?;
    let (count, as_of, warnings) = appends.finish();
    let notices = [source.notices, warnings].concat();
    Ok(QueryResult { notices, ..QueryResult::inserted(count, as_of) })
}

/// Runs the query of an `INSERT` whose [`Target`] is among `tables`. The rows have the target's
/// columns.
pub(crate) async fn run_source(
    context: &Context,
    stream: &Stream,
    (mut insert, names_hidden): (ast::Insert, bool),
    tables: Tables,
    freshness: &Freshness,
) -> Result<QueryResult, SqlError> {
    let parsed = Parsed::Statement(Box::new(ast::Statement::Insert(insert.clone())));
    let mut references = context.base.resolve_table_references(&parsed)?;
    references.retain(|reference| !is_target(reference));
    let pinned = context.pin(&references, freshness).await?;
    let mut shown = HiddenColumns::Excluded;
    if names_hidden {
        hidden_columns::rewrite_insert(&mut insert, &|name| pinned.has(name))?;
        shown = HiddenColumns::Included;
    }
    let mut planning = context.state(&pinned, shown, &references, tables).await?;
    if insert.source.as_ref().is_some_and(|query| query.order_by.is_some()) {
        planning.keep_order();
    }
    let parsed = Parsed::Statement(Box::new(ast::Statement::Insert(insert)));
    let mut statement = planned_insert(context.plan_unresolved(&planning.state, parsed).await?)?;

    // The dialect reads a literal by the type of its cast, so literals move before it runs.
    statement.input = Arc::new(insert_texts::cast_literals(&statement.input)?);
    let statement = planned_insert(context.resolve(&planning.state, LogicalPlan::Dml(statement))?)?;

    // Remove the casts that DataFusion would get wrong: numbers to times, and text to bytes.
    let schema = &stream.definition.schema;
    let input = insert_texts::keep_texts(&insert_times::rewrite(&statement.input, schema)?)?;
    let source = context.execute(None, &pinned, &planning, &input, CommandTag::Select).await?;
    Ok(QueryResult {
        batches: insert_texts::read_bytes(source.batches, schema),
        values: None,
        ..source
    })
}

impl Target {
    /// Redirects a statement to an internal copy of its stream's table, which has no hidden columns
    /// even if the query names them. `last` are further columns for the statement to fill.
    ///
    /// All columns are nullable. Row validation then reports a forbidden null with its row number,
    /// instead of DataFusion failing with a schema violation.
    pub(crate) fn new(
        stream: &Stream,
        insert: &mut ast::Insert,
        last: Vec<Field>,
    ) -> Result<Target, SqlError> {
        let (name, schema) = (&stream.definition.name, &stream.definition.schema);
        let defaulted = Defaulted::rewrite(insert, schema.own_columns())?;
        let own = visible(&columns::query_schema(schema));
        let fields = own.fields().iter().map(|field| {
            Field::clone(field).with_nullable(true).with_data_type(unmarked(field.data_type()))
        });
        let fields: Vec<Field> = fields.chain(defaulted.flag_fields()).chain(last).collect();
        let target: Arc<dyn TableProvider> =
            Arc::new(EmptyTable::new(Arc::new(Schema::new(fields))));
        let inner =
            [CATALOG, TARGET, name.as_str()].map(|part| ast::Ident::with_quote('"', part)).to_vec();
        insert.table = ast::TableObject::TableName(ast::ObjectName::from(inner));
        Ok(Target { tables: Tables::from([(name.clone(), target)]), defaulted })
    }
}

/// Removes the mark of JSON from the items of an array, because a constant array cannot have it.
fn unmarked(data_type: &DataType) -> DataType {
    match data_type {
        DataType::List(item) => DataType::new_list(unmarked(item.data_type()), true),
        other => other.clone(),
    }
}

fn planned_insert(plan: LogicalPlan) -> Result<DmlStatement, SqlError> {
    match plan {
        LogicalPlan::Dml(statement) => Ok(statement),
        _ => Err(SqlError::internal("an INSERT was planned as something else")),
    }
}

/// Returns the error for something that only a table supports. `subject` ends with its verb.
pub(crate) fn needs_key(subject: &str, stream: &Stream) -> SqlError {
    SqlError::unsupported(format!(
        "{subject} a table with a PRIMARY KEY; \"{}\" is a stream, whose events are immutable: \
         they can only be appended and deleted",
        stream.definition.name
    ))
}
