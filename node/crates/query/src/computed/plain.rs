//! The defaults, generated columns and checks of a stream, for one row of plain values.
//!
//! Invariant: a row that these rules accept is the one that an intake would store. They refuse no
//! row themselves, so all errors come from the intake.

use std::sync::Arc;

use alluvium_core::schema::constraint::ConstraintKind;
use alluvium_core::schema::{Column, ColumnType, Computed};
use alluvium_core::sequence;
use alluvium_core::stream::Stream;
use alluvium_formats::columns::log_type;
use alluvium_formats::rows;
use alluvium_formats::uuid::Uuid;
use alluvium_formats::value::Value;
use alluvium_formats::value::rules::{canonicalize, has_canonical_form, is_complete};
use arrow::datatypes::DataType;

use super::row_expression::{RowExpression, Session};
use super::{ComputedColumns, one_row};
use crate::sequences::draw_queue::DrawQueue;

/// A default that needs no batch.
#[derive(Debug)]
pub(crate) enum PlainDefault {
    Constant(Value),
    /// The present time, in a `TIMESTAMP` or `TIMESTAMPTZ`.
    Now,
    RandomUuid,
    /// The next value of a sequence, with the argument of `nextval`.
    Next(String, DrawQueue),
    Computed(ColumnExpression),
}

/// An expression whose result is stored in a column.
#[derive(Debug)]
pub(crate) struct ColumnExpression {
    expression: Arc<RowExpression>,
    column_type: ColumnType,
    /// The column's type in the log.
    data_type: DataType,
}

/// The rules for a row that has its defaults.
#[derive(Debug)]
pub(crate) struct PlainRules {
    stream: Arc<Stream>,
    /// The columns whose values may not have their canonical form.
    unchecked: Vec<usize>,
    generated: Vec<(usize, ColumnExpression)>,
    checks: Vec<Arc<RowExpression>>,
}

impl ComputedColumns {
    /// Returns the default of the column at `index`, if it is of a plain kind.
    pub(crate) fn plain_default(&self, index: usize, column: &Column) -> Option<PlainDefault> {
        let text = column.default_text()?;
        let expression = self.expressions.get(&index)?;
        if expression.varying_function.is_none() {
            let value = rows::convert(&expression.evaluate(&one_row(), None).ok()?, column).ok()?;
            return Some(PlainDefault::Constant(Value::at(&value, 0)));
        }
        let is_call = |call: &str| text.eq_ignore_ascii_case(call);
        let usual = match column.column_type {
            ColumnType::Timestamp | ColumnType::TimestampTz => {
                (is_call("now()") || is_call("current_timestamp")).then_some(PlainDefault::Now)
            }
            ColumnType::Uuid => is_call("gen_random_uuid()").then_some(PlainDefault::RandomUuid),
            ColumnType::SmallInt | ColumnType::Integer | ColumnType::BigInt => {
                sequence::sole_argument(text)
                    .map(|name| PlainDefault::Next(name.to_owned(), DrawQueue::default()))
            }
            _ => None,
        };
        usual.or_else(|| self.column_expression(index, column).map(PlainDefault::Computed))
    }

    /// Returns the expression of a column, unless an intake must read the texts within its result.
    fn column_expression(&self, index: usize, column: &Column) -> Option<ColumnExpression> {
        let expression = self.expressions.get(&index)?.for_row.clone()?;
        let column_type = column.column_type.clone();
        let data_type = log_type(&column_type);
        let is_plain = !data_type.is_nested() || is_verbatim(&column_type);
        is_plain.then_some(ColumnExpression { expression, column_type, data_type })
    }

    /// Returns true if a generated column or a constraint reads the column at `index`.
    pub(crate) fn reads(&self, index: usize) -> bool {
        let mut all = self.expressions.values().chain(self.conditions.values());
        all.any(|expression| expression.reads.contains(&index))
    }

    /// Returns the rules of `stream`, unless one needs a batch. `is_given` tells the columns whose
    /// values do not come from a stored row.
    pub(crate) fn plain_rules(
        &self,
        stream: &Arc<Stream>,
        is_given: &dyn Fn(usize) -> bool,
    ) -> Option<PlainRules> {
        let schema = &stream.definition.schema;

        // A stream with a unique constraint refuses all rows.
        if !schema.is_table() && schema.uniques().next().is_some() {
            return None;
        }
        let mut unchecked = Vec::new();
        let mut generated = Vec::new();
        for (index, column) in schema.own_columns().iter().enumerate() {
            if let Some(Computed::Generated(_)) = column.options.computed {
                generated.push((index, self.column_expression(index, column)?));
            } else if has_canonical_form(column) && is_given(index) {
                unchecked.push(index);
            }
        }

        let constraints = schema.constraints().iter();
        let checks = constraints.filter(|check| matches!(check.kind, ConstraintKind::Check(_)));
        let checks = checks.map(|check| self.conditions.get(&check.name)?.for_row.clone());
        let checks = checks.collect::<Option<_>>()?;
        Some(PlainRules { stream: Arc::clone(stream), unchecked, generated, checks })
    }
}

/// Returns true if an intake neither checks nor changes any part of a value that has this type.
fn is_verbatim(column_type: &ColumnType) -> bool {
    match column_type {
        ColumnType::List(item) => is_verbatim(item),
        ColumnType::Json
        | ColumnType::Jsonb
        | ColumnType::Uuid
        | ColumnType::Numeric { .. }
        | ColumnType::Struct(_) => false,
        _ => true,
    }
}

impl ColumnExpression {
    /// Returns the result for a row, unless it fails or an intake must convert it.
    pub(crate) fn evaluate(&self, row: &[Value], session: Session<'_>) -> Option<Value> {
        let value = self.expression.evaluate(row, session)?;
        let fits = match &value {
            // Arrow does not check the precision of a decimal.
            Value::Numeric(units, precision, _) => {
                units.unsigned_abs() < 10_u128.pow((*precision).into())
            }
            Value::Text(text) if self.column_type == ColumnType::Uuid => {
                Uuid::parse(text).is_some_and(|uuid| uuid.to_string() == *text)
            }
            _ => true,
        };
        (fits && value.has_type(&self.data_type)).then_some(value)
    }
}

impl PlainRules {
    /// Computes the generated columns of a row. Returns true if it can then be stored. Otherwise an
    /// intake gives the same result for the changed row as for the original.
    pub(crate) fn complete(&self, row: &mut [Value], session: Session<'_>) -> bool {
        let schema = &self.stream.definition.schema;
        let columns = schema.columns();
        if !self.unchecked.iter().all(|index| canonicalize(&columns[*index], &mut row[*index])) {
            return false;
        }

        // No generated column reads another.
        for (index, expression) in &self.generated {
            let Some(mut value) = expression.evaluate(row, session) else { return false };
            if !canonicalize(&columns[*index], &mut value) {
                return false;
            }
            row[*index] = value;
        }

        let passes = |check: &Arc<RowExpression>| {
            matches!(check.evaluate(row, session), Some(Value::Boolean(true) | Value::Null))
        };
        is_complete(schema, row) && self.checks.iter().all(passes)
    }
}
