//! Infers the parameter types and the result of a statement that changes a table.

use alluvium_core::stream::Stream;
use alluvium_formats::columns::query_schema;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::Statement;
use arrow::array::RecordBatch;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::sqlparser::ast::{self, SelectItem, SetExpr};

use super::attempt::version_field;
use super::statements::{Change, EXCLUDED, EXISTING, Existing};
use crate::catalog::Tables;
use crate::context::{Context, in_memory};
use crate::parameter_types::ParameterTypes;
use crate::scan::table::visible;
use crate::statements::compound;
use crate::statements::describe;
use crate::statements::stream::insert::Target;
use crate::statements::stream::{delete, update};
use crate::statements::table::returning;
use crate::statements::table::statements;

/// Returns the change that a statement makes to a table, or else the statement.
pub(crate) fn as_change(
    context: &Context,
    statement: Statement,
) -> Result<Result<Change, Statement>, SqlError> {
    Ok(match statement {
        Statement::Change(statement)
            if matches!(*statement, ast::Statement::Truncate(_))
                || compound::is_compound(&statement)
                || update::of(context, &statement)?.is_some()
                || delete::deletion(context, &statement)?.is_some() =>
        {
            Err(Statement::Change(statement))
        }
        Statement::Change(statement) => Ok(statements::alteration(context, *statement)?),
        Statement::Insert { insert, names_hidden } => match context.target(&insert)? {
            table if table.definition.schema.is_table() => {
                Ok(statements::insertion(context, table, *insert, names_hidden)?)
            }
            _ => Err(Statement::Insert { insert, names_hidden }),
        },
        other => Err(other),
    })
}

/// Plans each part of a change over empty tables, and learns from what it assigns to columns.
pub(crate) async fn plan_parts(
    context: &Context,
    change: Change,
    types: &mut ParameterTypes,
) -> Result<Vec<LogicalPlan>, SqlError> {
    let table = &change.table;
    let mut plans = Vec::new();
    if let Existing::Replace(insert) = &change.existing {
        read_assignments(table, insert, types);
        let mut insert = ast::Insert::clone(insert);
        let mut tables = Target::new(table, &mut insert, vec![version_field()])?.tables;
        tables.extend(empty_tables(table)?);
        plans.push(describe::plan_insert_over(context, insert, true, tables).await?);
    }
    plans.extend(plan_returning(context, &change).await?.map(|(_, plan)| plan));
    if let Some((mut insert, names_hidden)) = change.proposed {
        let tables = Target::new(table, &mut insert, Vec::new())?.tables;
        plans.push(describe::plan_insert_over(context, insert, names_hidden, tables).await?);
    }
    Ok(plans)
}

/// Plans the `RETURNING` list, if there is one.
pub(crate) async fn plan_returning(
    context: &Context,
    change: &Change,
) -> Result<Option<(SessionState, LogicalPlan)>, SqlError> {
    let Some(returning) = returning::returning(context, change).await? else { return Ok(None) };
    returning::plan_list(context, &returning).await.map(Some)
}

/// Gives a parameter that is assigned to a column the type of that column.
fn read_assignments(table: &Stream, insert: &ast::Insert, types: &mut ParameterTypes) {
    let Some(SetExpr::Select(select)) = insert.source.as_ref().map(|query| query.body.as_ref())
    else {
        return;
    };
    let schema = &table.definition.schema;
    for item in &select.projection {
        if let SelectItem::ExprWithAlias { expr, alias } = item
            && let Some(column) = schema.position(&alias.value)
        {
            types.expect(expr, &schema.columns()[column].column_type);
        }
    }
}

fn empty_tables(table: &Stream) -> Result<Tables, SqlError> {
    let all = query_schema(&table.definition.schema);
    let own = in_memory(RecordBatch::new_empty(visible(&all)))?;
    let existing = in_memory(RecordBatch::new_empty(all))?;
    Ok([(EXISTING.into(), existing), (EXCLUDED.into(), own)].into())
}
