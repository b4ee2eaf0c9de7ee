//! Plans the steps of a statement over empty tables.

use alluvium_sql::error::SqlError;
use alluvium_sql::parser::Statement;
use arrow::array::RecordBatch;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::sqlparser::ast;

use crate::context::{Context, in_memory};
use crate::output;
use crate::parameter_types::ParameterTypes;
use crate::statements::describe::{plan_insert_over, plan_over_empty_tables};
use crate::statements::stream::delete;
use crate::statements::stream::insert::Target;
use crate::statements::table::describe::{as_change, plan_parts, plan_returning};
use crate::views::arrow_schema;

/// Returns the plan of the statement's result, if it has one. With `types`, the parameters may be
/// untyped, and each step tells what it knows of them.
pub(crate) async fn plan(
    context: &Context,
    statement: &ast::Statement,
    mut types: Option<&mut ParameterTypes>,
) -> Result<Option<LogicalPlan>, SqlError> {
    let mut context = context.clone();
    let mut last = None;
    for step in super::steps(&context, statement)? {
        last = match Box::pin(plan_step(&context, step.statement, types.as_deref_mut())).await? {
            Some((state, plan)) if types.is_none() => {
                Some(output::unions_to_text(context.resolve(&state, plan)?)?)
            }
            planned => planned.map(|(_, plan)| plan),
        };
        if let Some(name) = step.result
            && let Some(plan) = last.take()
        {
            let schema = output::plain_schema(&arrow_schema(plan.schema()));
            context.subquery_results.insert(name, in_memory(RecordBatch::new_empty(schema))?);
        }
    }
    Ok(last)
}

async fn plan_step(
    context: &Context,
    statement: Statement,
    types: Option<&mut ParameterTypes>,
) -> Result<Option<(SessionState, LogicalPlan)>, SqlError> {
    let statement = as_change(context, statement)?;
    let result = match &statement {
        Ok(change) => plan_returning(context, change).await?,
        Err(Statement::Read(read)) => Some(plan_over_empty_tables(context, read.clone()).await?),
        Err(_) => None,
    };
    let Some(types) = types else { return Ok(result) };
    let mut plans = Vec::from_iter(result.iter().map(|(_, plan)| plan.clone()));
    match statement {
        Ok(change) => plans.extend(Box::pin(plan_parts(context, change, types)).await?),
        Err(Statement::Insert { mut insert, names_hidden }) => {
            let tables = Target::new(&*context.target(&insert)?, &mut insert, Vec::new())?.tables;
            plans.push(plan_insert_over(context, *insert, names_hidden, tables).await?);
        }
        Err(Statement::Change(change)) => {
            if let Some((_, query)) = delete::deletion(context, &change)? {
                plans.push(plan_over_empty_tables(context, query).await?.1);
            }
        }
        Err(_) => {}
    }
    plans.iter().try_for_each(|plan| types.read_plan(plan))?;
    Ok(result)
}
