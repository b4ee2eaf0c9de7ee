//! Makes `INSERT` read a number in a date or time column as every other append does.
//!
//! DataFusion casts each value to the type of its column, and its cast takes every number for
//! microseconds or days. The casts of a query's columns are removed, which leaves the numbers to
//! the append. A `VALUES` list may mix numbers and texts in one column, so its casts are replaced.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use alluvium_core::schema::{Column, StreamSchema};
use alluvium_formats::{columns, rows};
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{
    Cast, ColumnarValue, Expr, ExprSchemable, LogicalPlan, Projection, ScalarFunctionArgs,
    ScalarUDF, ScalarUDFImpl, Signature, Volatility,
};

/// Rewrites the input of an `INSERT` into a stream with this schema.
pub(crate) fn rewrite(input: &LogicalPlan, schema: &StreamSchema) -> Result<LogicalPlan> {
    let LogicalPlan::Projection(projection) = input else { return Ok(input.clone()) };
    let mut source = projection.input.as_ref().clone();
    let mut exprs = projection.expr.clone();
    for (expr, field) in exprs.iter_mut().zip(projection.schema.fields()) {
        let column = schema.columns().iter().find(|column| column.name == *field.name());
        let Some(column) = column.filter(|_| holds_times(field.data_type())) else { continue };
        let value = expr.clone().unalias();
        if let Some(number) = cast_number(&value, source.schema()) {
            *expr = number.clone().alias(field.name());
        } else if let Expr::Column(name) = &value {
            source = convert_listed(&source, source.schema().index_of_column(name)?, column)?;
        }
    }
    Projection::try_new(exprs, Arc::new(source)).map(LogicalPlan::Projection)
}

/// Replaces the casts in the `VALUES` lists from which the plan's column at `index` comes.
fn convert_listed(plan: &LogicalPlan, index: usize, column: &Column) -> Result<LogicalPlan> {
    let index = match plan {
        LogicalPlan::Values(list) => {
            let (mut list, as_time) = (list.clone(), ScalarUDF::new_from_impl(AsTime::new(column)));
            for value in list.values.iter_mut().map(|row| &mut row[index]) {
                if let Some(number) = cast_number(value, &list.schema) {
                    *value = as_time.call(vec![number.clone()]);
                }
            }
            return Ok(LogicalPlan::Values(list));
        }
        LogicalPlan::Projection(projection) => match projection.expr[index].clone().unalias() {
            Expr::Column(name) => projection.input.schema().index_of_column(&name)?,
            _ => return Ok(plan.clone()),
        },
        LogicalPlan::Limit(_) | LogicalPlan::Union(_) => index,
        _ => return Ok(plan.clone()),
    };
    let convert = |input| convert_listed(&input, index, column).map(Transformed::yes);
    Ok(plan.clone().map_children(convert)?.data)
}

/// Returns the operand of a cast from numbers.
fn cast_number<'a>(expr: &'a Expr, schema: &DFSchema) -> Option<&'a Expr> {
    let Expr::Cast(Cast { expr: operand, .. }) = expr else { return None };
    item_type(&operand.get_type(schema).ok()?).is_numeric().then_some(operand)
}

fn holds_times(data_type: &DataType) -> bool {
    matches!(item_type(data_type), DataType::Timestamp(..) | DataType::Date32 | DataType::Time64(_))
}

/// Returns the type of the innermost items of a list, and any other type itself.
fn item_type(data_type: &DataType) -> &DataType {
    match data_type {
        DataType::List(item) => item_type(item.data_type()),
        other => other,
    }
}

/// The function that converts numbers for one column.
#[derive(Debug, PartialEq, Eq)]
struct AsTime {
    column: Column,
    signature: Signature,
}

impl AsTime {
    fn new(column: &Column) -> AsTime {
        AsTime { column: column.clone(), signature: Signature::any(1, Volatility::Immutable) }
    }
}

impl Hash for AsTime {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.column.name.hash(state);
    }
}

impl ScalarUDFImpl for AsTime {
    fn name(&self) -> &str {
        "as_time"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> Result<DataType> {
        Ok(columns::log_type(&self.column.column_type))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let numbers = args.args[0].to_array(args.number_rows)?;
        let times = rows::convert(&numbers, &self.column);
        Ok(ColumnarValue::Array(
            times.map_err(|bad| SqlError::invalid(bad.to_string()).classified())?,
        ))
    }
}
