//! Evaluates an expression for one row of plain values, without a batch.
//!
//! The common expressions have a [translation](Scalar). Any other is evaluated as a constant is,
//! with the row's values as literals in place of its columns.
//!
//! Invariant: the compiled form has no value of a session or of the clock, because sessions with
//! other settings share it. Such a call is compiled as a further column.

use std::sync::{Arc, LazyLock};

use alluvium_dialect::SessionFunctions;
use alluvium_formats::value::{Value, array_of};
use alluvium_sql::tree::Tree;
use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, TimeUnit};
use chrono::Utc;
use datafusion::common::metadata::FieldMetadata;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, ScalarValue, internal_err};
use datafusion::config::ConfigOptions;
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, ScalarFunctionArgs, Volatility, ident,
};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{Column, Literal};

use super::one_row;
use super::scalar::Scalar;
use crate::sequences::functions::NEXTVAL;

/// The functions whose result is the present time in UTC, cast to their type.
const CLOCKS: [&str; 4] = ["now", "localtimestamp", "current_date", "current_time"];

/// Returns the functions of the session for which an expression is evaluated.
pub(crate) type Session<'a> = &'a dyn Fn() -> SessionFunctions;

/// A compiled expression over the columns of one row.
#[derive(Debug)]
pub(crate) struct RowExpression {
    translated: Option<Scalar>,
    physical: Arc<dyn PhysicalExpr>,
    /// The columns of the row, and then one for each of `calls`.
    fields: Fields,
    /// The calls that read the session or the clock. Their arguments are literals.
    calls: Vec<ScalarFunction>,
    options: Arc<ConfigOptions>,
}

impl RowExpression {
    /// Compiles a resolved expression, unless it needs a value that only a statement has.
    pub fn new(state: &SessionState, expr: Expr, input: &DFSchema) -> Option<RowExpression> {
        let options = Arc::clone(state.config_options());
        let simplified = |expr: Expr, columns: &DFSchema| {
            let context = SimplifyContext::builder()
                .with_schema(Arc::new(columns.clone()))
                .with_config_options(Arc::clone(&options));
            ExprSimplifier::new(context.build()).simplify(expr)
        };

        // Replace the calls before they can be simplified to their present values.
        let (mut calls, mut results) = (Vec::new(), Vec::new());
        let replaced = expr.transform_up(|part| {
            let Expr::ScalarFunction(call) = &part else { return Ok(Transformed::no(part)) };
            if call.func.signature().volatility != Volatility::Stable && call.name() != NEXTVAL {
                return Ok(Transformed::no(part));
            }
            let args = call.args.iter().map(|arg| simplified(arg.clone(), input));
            let args = args.collect::<Result<Vec<_>>>()?;
            let is_known = SessionFunctions::is_call(&part) || is_clock(&part);
            if !is_known || args.iter().any(|arg| arg.as_literal().is_none()) {
                return internal_err!("{}() needs a statement", call.name());
            }
            let name = format!("result of call {}", calls.len());
            results.push(Field::new(&name, part.get_type(input)?, true));
            calls.push(ScalarFunction::new_udf(Arc::clone(&call.func), args));
            Ok(Transformed::yes(ident(name)))
        });
        let replaced = replaced.ok()?.data;
        let columns = input.join(&DFSchema::try_from(Schema::new(results)).ok()?).ok()?;
        let expr = simplified(replaced, &columns).ok()?;

        Some(RowExpression {
            translated: Scalar::of(&expr, &columns),
            physical: state.create_physical_expr(expr, &columns).ok()?,
            fields: columns.fields().clone(),
            calls,
            options,
        })
    }

    /// Returns the result for a row, or `None` after an error.
    pub fn evaluate(&self, row: &[Value], session: Session<'_>) -> Option<Value> {
        let width = self.fields.len() - self.calls.len();
        let column = |index: usize| match index.checked_sub(width) {
            Some(call) => {
                value_of(self.call(&self.calls[call], &self.fields[index], session).ok()?)
            }
            None => row.get(index).cloned(),
        };
        let translated = self.translated.as_ref().and_then(|scalar| scalar.evaluate(&column));
        translated.or_else(|| self.evaluate_constant(row, session).ok())
    }

    fn evaluate_constant(&self, row: &[Value], session: Session<'_>) -> Result<Value> {
        static NO_COLUMNS: LazyLock<RecordBatch> = LazyLock::new(one_row);
        let width = self.fields.len() - self.calls.len();
        let constant = Arc::clone(&self.physical).transform_up(|part| {
            let Some(index) = part.downcast_ref::<Column>().map(Column::index) else {
                return Ok(Transformed::no(part));
            };
            let field = &self.fields[index];
            let value = match (index.checked_sub(width), row.get(index)) {
                (Some(call), _) => self.call(&self.calls[call], field, session)?,
                (None, Some(value)) => literal_of(value, field.data_type())?,
                (None, None) => return internal_err!("the row lacks {}", field.name()),
            };

            // The metadata tells a UUID or JSON from text.
            let metadata = (!field.metadata().is_empty()).then(|| FieldMetadata::from(&**field));
            let literal: Arc<dyn PhysicalExpr> =
                Arc::new(Literal::new_with_metadata(value, metadata));
            Ok(Transformed::yes(literal))
        })?;
        Ok(match constant.data.evaluate(&NO_COLUMNS)? {
            ColumnarValue::Scalar(ScalarValue::Boolean(Some(flag))) => Value::Boolean(flag),
            result => Value::at(&result.into_array(1)?, 0),
        })
    }

    /// Returns what a call of the session or the clock gives now.
    fn call(
        &self,
        call: &ScalarFunction,
        result: &FieldRef,
        session: Session<'_>,
    ) -> Result<ScalarValue> {
        if CLOCKS.contains(&call.name()) {
            let now = Some(Utc::now().timestamp_micros());
            return match result.data_type() {
                DataType::Timestamp(TimeUnit::Microsecond, zone) => {
                    Ok(ScalarValue::TimestampMicrosecond(now, zone.clone()))
                }
                other => ScalarValue::TimestampMicrosecond(now, None).cast_to(other),
            };
        }
        let Expr::ScalarFunction(bound) = session().bind(Expr::ScalarFunction(call.clone()))?.data
        else {
            return internal_err!("a bound call is no call");
        };
        let literals = || bound.args.iter().filter_map(Expr::as_literal);
        let value = bound.func.invoke_with_args(ScalarFunctionArgs {
            args: literals().cloned().map(ColumnarValue::Scalar).collect(),
            arg_fields: literals().map(|it| Field::new("", it.data_type(), true).into()).collect(),
            number_rows: 1,
            return_field: Arc::clone(result),
            config_options: Arc::clone(&self.options),
        })?;
        match value {
            ColumnarValue::Scalar(value) => Ok(value),
            ColumnarValue::Array(values) => ScalarValue::try_from_array(&values, 0),
        }
    }
}

/// Returns true if an expression is a call of one of the [`CLOCKS`].
pub(crate) fn is_clock(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if CLOCKS.contains(&call.name()))
}

/// The inverse of [`literal_of`].
fn value_of(literal: ScalarValue) -> Option<Value> {
    Some(match literal {
        ScalarValue::Utf8(Some(text)) | ScalarValue::Utf8View(Some(text)) => Value::Text(text),
        ScalarValue::TimestampMicrosecond(Some(time), Some(_)) => Value::TimestampTz(time),
        other => Value::at(&other.to_array().ok()?, 0),
    })
}

/// Converts a value. The usual types need no array on the way.
fn literal_of(value: &Value, data_type: &DataType) -> Result<ScalarValue> {
    Ok(match (value, data_type) {
        (Value::Text(text), DataType::Utf8) => ScalarValue::Utf8(Some(text.clone())),
        (Value::Text(text), DataType::Utf8View) => ScalarValue::Utf8View(Some(text.clone())),
        (Value::Integer(number), DataType::Int32) => (*number).into(),
        (Value::BigInt(number), DataType::Int64) => (*number).into(),
        (Value::Double(number), DataType::Float64) => (*number).into(),
        _ => ScalarValue::try_from_array(&array_of(data_type, &[value])?, 0)?,
    })
}
