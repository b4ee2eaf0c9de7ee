//! Makes a write read a text that its query returns as it would read that text in `VALUES`.
//!
//! DataFusion casts the columns of the query to the types of the target. The rules that read a
//! literal by its type, such as `'\xcafe'`, `'{a,b}'` or `'today'`, then see only a column. A
//! literal is therefore copied into its cast. Other text for a `BYTEA` column is converted after
//! the query has run.

use std::sync::Arc;

use alluvium_core::schema::StreamSchema;
use alluvium_dialect::bytea;
use alluvium_formats::columns;
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, Schema};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{Cast, Distinct, Expr, ExprSchemable, LogicalPlan, Projection};
use futures::StreamExt;

use crate::output::BatchStream;

/// Copies the text literals of a query into the casts above it. `input` is the input of an
/// `INSERT` whose types have not been coerced.
pub(crate) fn cast_literals(input: &LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Projection(projection) = input else { return Ok(input.clone()) };
    let source = &projection.input;
    let mut exprs = projection.expr.clone();
    for expr in &mut exprs {
        if let Expr::Alias(alias) = expr
            && let Expr::Cast(Cast { expr: operand, .. }) = alias.expr.as_mut()
            && let Expr::Column(column) = operand.as_ref()
            && let Some(text) = literal_of(source, source.schema().index_of_column(column)?)
        {
            **operand = text;
        }
    }
    Projection::try_new(exprs, Arc::clone(source)).map(LogicalPlan::Projection)
}

/// Returns the text literal that a plan has in the column at `index`, if it is one.
fn literal_of(plan: &LogicalPlan, index: usize) -> Option<Expr> {
    match plan {
        LogicalPlan::Projection(projection) => match projection.expr[index].clone().unalias() {
            text @ Expr::Literal(ScalarValue::Utf8(Some(_)), None) => Some(text),
            Expr::Column(column) => {
                let input = &projection.input;
                literal_of(input, input.schema().index_of_column(&column).ok()?)
            }
            _ => None,
        },
        LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Filter(_)
        | LogicalPlan::Sort(_)
        | LogicalPlan::Limit(_)
        | LogicalPlan::Distinct(Distinct::All(_)) => literal_of(plan.inputs()[0], index),
        _ => None,
    }
}

/// Removes the casts from text to bytes from the input of an `INSERT`. [`read_bytes`] replaces
/// them.
pub(crate) fn keep_texts(input: &LogicalPlan) -> Result<LogicalPlan> {
    let LogicalPlan::Projection(projection) = input else { return Ok(input.clone()) };
    let mut exprs = projection.expr.clone();
    for (expr, field) in exprs.iter_mut().zip(projection.schema.fields()) {
        if bytea::holds(field.data_type(), DataType::is_binary)
            && let Expr::Cast(Cast { expr: operand, .. }) = expr.clone().unalias()
            && bytea::holds(&operand.get_type(projection.input.schema())?, DataType::is_string)
        {
            *expr = operand.alias(field.name());
        }
    }
    Projection::try_new(exprs, Arc::clone(&projection.input)).map(LogicalPlan::Projection)
}

/// Converts the texts in the `BYTEA` columns of rows that begin with the columns of `schema`.
pub(crate) fn read_bytes(batches: BatchStream, schema: &StreamSchema) -> BatchStream {
    let own = schema.own_columns();
    let takes_bytes = |index: &usize| {
        bytea::holds(&columns::log_type(&own[*index].column_type), DataType::is_binary)
    };
    let indices: Vec<usize> = (0..own.len()).filter(takes_bytes).collect();
    if indices.is_empty() {
        return batches;
    }
    Box::pin(batches.map(move |rows| convert(&rows?, &indices)))
}

fn convert(rows: &RecordBatch, indices: &[usize]) -> Result<RecordBatch, SqlError> {
    let mut fields = rows.schema().fields().to_vec();
    let mut columns = rows.columns().to_vec();
    for &index in indices {
        if bytea::holds(columns[index].data_type(), DataType::is_string) {
            // A computed text that is not in the hex format may be any document, so its
            // backslashes are not escapes.
            let read = |text: &str| Ok(bytea::parse_hex(text).unwrap_or_else(|| text.into()));
            columns[index] = bytea::read_all(&columns[index], read)?;
            let data_type = columns[index].data_type().clone();
            fields[index] = Arc::new(Field::new(fields[index].name(), data_type, true));
        }
    }
    Ok(RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?)
}
