//! Describes the parameters and result of a statement without running it.
//!
//! The statement is planned over empty tables, so nothing is pinned and no view is read. Clients
//! describe a statement up to three times before each execution, so descriptions of queries are
//! cached like plans ([`crate::context::plan_cache`]).

use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use alluvium_dialect::original::hidden_columns;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::foreign::ForeignStatement;
use alluvium_sql::parser::parameters::{Parameter, Placeholders};
use alluvium_sql::parser::stream::StreamStatement;
use alluvium_sql::parser::{self, Read, Statement};
use arrow::datatypes::{Schema, SchemaRef};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::compound;
use super::locking::parse_unlocked;
use super::stream::insert::Target;
use super::stream::insert_literals::LiteralInsert;
use crate::catalog::Tables;
use crate::context::Pinned;
use crate::context::result::{ResultShape, StatementDescription};
use crate::context::{Context, is_target, partitioned};
use crate::output;
use crate::parameter_types::ParameterTypes;
use crate::scan::table::HiddenColumns;
use crate::statements::stream::{delete, update};
use crate::statements::table::describe;
use crate::views::arrow_schema;

/// The part of the engine's interface that describes statements.
pub(crate) trait Describe {
    fn describe<'a>(
        &'a self,
        sql: &'a str,
        known: &'a [Option<ColumnType>],
    ) -> BoxFuture<'a, Result<StatementDescription, SqlError>>;

    fn described(&self, sql: &str, known: &[Option<ColumnType>]) -> Option<StatementDescription>;
}

impl Describe for Context {
    fn describe<'a>(
        &'a self,
        sql: &'a str,
        known: &'a [Option<ColumnType>],
    ) -> BoxFuture<'a, Result<StatementDescription, SqlError>> {
        describe_with_catch_up(self, sql, known).boxed()
    }

    fn described(&self, sql: &str, known: &[Option<ColumnType>]) -> Option<StatementDescription> {
        self.cached_description(sql, known)
    }
}

/// Describes a statement. As in execution, a name that is unknown or denied causes one retry
/// after the catalog has caught up.
async fn describe_with_catch_up(
    context: &Context,
    sql: &str,
    known: &[Option<ColumnType>],
) -> Result<StatementDescription, SqlError> {
    if let Some(insert) = LiteralInsert::of(context, sql, &[])
        && let Some(parameters) = insert.parameter_types(known)
        && let Ok(described) = Box::pin(describe_one(context, &insert.sample, &[])).await
    {
        return Ok(StatementDescription { parameters, ..described });
    }
    let version = context.catalog_version();
    let described = match Box::pin(describe_one(context, sql, known)).await {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Denied) => {
            context.host.catch_up().await?;
            Box::pin(describe_one(context, sql, known)).await?
        }
        described => described?,
    };
    if !context.may_name_foreign(sql) && !context.may_call_function(sql) {
        context.cache_description(sql, known, version, &described);
    }
    Ok(described)
}

/// Describes a statement against the current catalog.
async fn describe_one(
    context: &Context,
    sql: &str,
    known: &[Option<ColumnType>],
) -> Result<StatementDescription, SqlError> {
    context.check_length(sql)?;
    let count = parser::parameter_count(sql)?;
    let parameters = parameter_types(context, sql, count, known).await?;
    let nulls: Vec<Parameter> = parameters
        .iter()
        .map(|column_type| Parameter { column_type: column_type.clone(), text: None })
        .collect();
    let placeholders = Placeholders::Values(&nulls);
    let statement = match describe::as_change(context, parse_unlocked(context, sql, placeholders)?)?
    {
        Ok(change) => {
            let returning = describe::plan_returning(context, &change).await?;
            let plan = returning
                .map(|(state, plan)| output::unions_to_text(context.resolve(&state, plan)?));
            let shape = |plan| ResultShape::Of(output::plain_schema(&columns_of(context, plan)));
            let rows = plan.transpose()?.map_or(ResultShape::None, shape);
            return Ok(StatementDescription { parameters, rows, rows_of: None });
        }
        Err(statement) => statement,
    };
    let mut rows_of = None;
    let rows = match statement {
        Statement::Read(read) => {
            let named = partitioned::named(&read.statement);
            let (state, plan) = plan_over_empty_tables(context, read).await?;
            let plan = output::unions_to_text(context.resolve(&state, plan)?)?;
            let streams = context.host.catalog();
            let is_stream = |name: &String| {
                streams.get(name).is_some_and(|it| !it.definition.schema.is_table())
            };
            rows_of = named.filter(|name| is_stream(name) && partitioned::is_row_wise(&plan));
            ResultShape::Of(output::plain_schema(&columns_of(context, plan)))
        }
        Statement::ReadAsOf { query, .. } => {
            let (state, plan) = plan_over_empty_tables(context, *query).await?;
            let plan = output::unions_to_text(context.resolve(&state, plan)?)?;
            ResultShape::Of(output::plain_schema(&columns_of(context, plan)))
        }
        Statement::Change(change) if compound::is_compound(&change) => {
            let plan = Box::pin(compound::describe::plan(context, &change, None)).await?;
            plan.map_or(ResultShape::None, |plan| {
                ResultShape::Of(output::plain_schema(&columns_of(context, plan)))
            })
        }
        Statement::Foreign(ForeignStatement::Audit { .. }) => ResultShape::Some,
        Statement::Insert { .. }
        | Statement::Change(_)
        | Statement::CreateStream { .. }
        | Statement::CreateStreamAs(_)
        | Statement::Stream(_)
        | Statement::Catalog(_)
        | Statement::Foreign(_)
        | Statement::KillTransaction { .. }
        | Statement::KillQuery { .. } => ResultShape::None,
        Statement::Access(statement) if statement.has_rows() => ResultShape::Some,
        Statement::Access(_) => ResultShape::None,
        Statement::ShowStreams
        | Statement::ShowIndexes
        | Statement::ShowTransaction { .. }
        | Statement::ShowCreate { .. }
        | Statement::Describe { .. } => ResultShape::Some,
        Statement::View(statement) if statement.has_rows() => ResultShape::Some,
        Statement::View(_) => ResultShape::None,
    };
    Ok(StatementDescription { parameters, rows, rows_of })
}

/// Completes the parameter types by inference. Types that cannot be inferred default to text.
async fn parameter_types(
    context: &Context,
    sql: &str,
    count: usize,
    known: &[Option<ColumnType>],
) -> Result<Vec<ColumnType>, SqlError> {
    let mut types = ParameterTypes::new(count, known);
    if !types.is_complete() {
        parse_for_inference(context, sql, &mut types)?;
    }
    while !types.is_complete() {
        let planned =
            match describe::as_change(context, parse_for_inference(context, sql, &mut types)?)? {
                Ok(change) => Box::pin(describe::plan_parts(context, change, &mut types)).await,
                Err(Statement::Read(read)) => {
                    plan_over_empty_tables(context, read).await.map(|(_, plan)| vec![plan])
                }
                Err(Statement::ReadAsOf { query, time }) => {
                    let time = plan_over_empty_tables(context, *time).await;
                    let query = plan_over_empty_tables(context, *query).await;
                    query.and_then(|(_, query)| Ok(vec![query, time?.1]))
                }
                Err(Statement::Change(change)) if compound::is_compound(&change) => {
                    Box::pin(compound::describe::plan(context, &change, Some(&mut types)))
                        .await
                        .map(|_| Vec::new())
                }
                Err(Statement::Change(delete)) => {
                    let deleted = delete::deletion(context, &delete)?.map(|(_, query)| query);
                    let updated = update::of(context, &delete)?.map(|update| update.query);
                    let Some(query) = deleted.or(updated) else { break };
                    plan_over_empty_tables(context, query).await.map(|(_, plan)| vec![plan])
                }
                Err(Statement::Foreign(ForeignStatement::Copy { query, .. })) => {
                    plan_over_empty_tables(context, *query).await.map(|(_, plan)| vec![plan])
                }
                Err(Statement::CreateStreamAs(statement)) => {
                    plan_over_empty_tables(context, statement.query)
                        .await
                        .map(|(_, plan)| vec![plan])
                }
                Err(Statement::Insert { mut insert, names_hidden }) => {
                    let tables =
                        Target::new(&*context.target(&insert)?, &mut insert, Vec::new())?.tables;
                    plan_insert_over(context, *insert, names_hidden, tables)
                        .await
                        .map(|plan| vec![plan])
                }
                Err(_) => break,
            };
        match planned {
            Ok(plans) => plans.iter().try_for_each(|plan| types.read_plan(plan))?,
            Err(_) if types.guess() => continue,
            // The error may be due to a missing type. If not, it recurs once all are known.
            Err(_) => {}
        }
        break;
    }
    Ok(types.finish())
}

/// Parses a statement with the parameter types known so far, and learns from its syntax.
fn parse_for_inference(
    context: &Context,
    sql: &str,
    types: &mut ParameterTypes,
) -> Result<Statement, SqlError> {
    let mut statement = parse_unlocked(context, sql, Placeholders::Typed(types.known()))?;
    match &mut statement {
        Statement::Read(read) => read_syntax(read, types),
        Statement::ReadAsOf { query, time } => {
            read_syntax(query, types);
            read_syntax(time, types);
        }
        Statement::CreateStreamAs(statement) => read_syntax(&mut statement.query, types),
        Statement::Foreign(ForeignStatement::Copy { query, .. }) => read_syntax(query, types),
        Statement::Insert { insert, .. } => types.read_syntax(insert),
        Statement::Change(statement) => types.read_syntax(statement),
        // The frontier is a text, like every parameter whose type nothing tells.
        Statement::Stream(StreamStatement::AdvanceConsumer { .. }) => {}
        _ => {
            return Err(SqlError::unsupported(
                "only queries, INSERT, UPDATE and DELETE have parameters",
            ));
        }
    }
    Ok(statement)
}

/// Returns the result schema of a plan.
///
/// Before type coercion, a plan types `CASE WHEN late THEN 1 ELSE 2.5 END` as an integer, so
/// 2.5 would be sent as 2. After coercion, it has lost the scale of `round(price, 2)`. This
/// function combines both schemas.
fn columns_of(context: &Context, plan: LogicalPlan) -> SchemaRef {
    let written = arrow_schema(plan.schema());
    let rounded: Vec<bool> = match &plan {
        LogicalPlan::Projection(node) => node.expr.iter().map(is_rounded).collect(),
        _ => Vec::new(),
    };
    let config = context.base.config_options();
    let Ok(plan) = context.base.analyzer().execute_and_check(plan, config, |_, _| {}) else {
        // The error is reported when the statement runs.
        return written;
    };
    let agreed = arrow_schema(plan.schema());
    let fields = agreed.fields().iter().enumerate().map(|(index, field)| {
        let before = written.fields().get(index);
        let before = before.filter(|_| rounded.get(index) == Some(&true));
        let before = before.filter(|it| it.data_type().is_decimal());
        match before.filter(|_| field.data_type().is_decimal()) {
            Some(before) => Arc::clone(before),
            None => Arc::clone(field),
        }
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Plans a query over empty tables.
pub(super) async fn plan_over_empty_tables(
    context: &Context,
    read: Read,
) -> Result<(SessionState, LogicalPlan), SqlError> {
    let Read { mut statement, names_hidden, .. } = read;
    let references = context.base.resolve_table_references(&statement)?;
    let listed = Pinned { foreign: context.foreign_tables(&references).await?, ..context.listed() };
    context.check_references(&references, &listed)?;
    let mut shown = HiddenColumns::Excluded;
    if names_hidden {
        hidden_columns::rewrite(&mut statement, &|name| listed.has(name))?;
        shown = HiddenColumns::Included;
    }
    let state = context.listing(&listed, shown, &references, Tables::new())?;
    let plan = context.plan_unresolved(&state, statement).await?;
    Ok((state, plan))
}

/// Plans an `INSERT` whose [`Target`] is among `tables` over empty tables.
pub(crate) async fn plan_insert_over(
    context: &Context,
    mut insert: ast::Insert,
    names_hidden: bool,
    tables: Tables,
) -> Result<LogicalPlan, SqlError> {
    let mut shown = HiddenColumns::Excluded;
    if names_hidden {
        let listed = context.listed();
        hidden_columns::rewrite_insert(&mut insert, &|name| listed.has(name))?;
        shown = HiddenColumns::Included;
    }
    Ok(plan_listed(context, ast::Statement::Insert(insert), shown, tables).await?.1)
}

/// Plans a statement over empty tables and the internal `tables`.
pub(crate) async fn plan_listed(
    context: &Context,
    statement: ast::Statement,
    shown: HiddenColumns,
    tables: Tables,
) -> Result<(SessionState, LogicalPlan), SqlError> {
    let parsed = Parsed::Statement(Box::new(statement));
    let mut references = context.base.resolve_table_references(&parsed)?;
    references.retain(|reference| !is_target(reference));
    let listed = Pinned { foreign: context.foreign_tables(&references).await?, ..context.listed() };
    context.check_references(&references, &listed)?;
    let state = context.listing(&listed, shown, &references, tables)?;
    let plan = context.plan_unresolved(&state, parsed).await?;
    Ok((state, plan))
}

fn read_syntax(read: &mut Read, types: &mut ParameterTypes) {
    if let Some(syntax) = alluvium_dialect::syntax_of(&mut read.statement) {
        types.read_syntax(syntax);
    }
}

fn is_rounded(expr: &Expr) -> bool {
    match expr {
        Expr::Alias(alias) => is_rounded(&alias.expr),
        Expr::ScalarFunction(call) => call.name() == "round",
        _ => false,
    }
}
