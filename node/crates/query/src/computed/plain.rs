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
use alluvium_formats::value::rules::{canonicalize, has_canonical_form, is_complete};
use alluvium_formats::value::{Value, is_plain};
use arrow::datatypes::DataType;

use super::scalar::Scalar;
use super::{ComputedColumns, one_row};
use crate::sequences::draw_queue::DrawQueue;

/// A default that needs no evaluation of an expression.
#[derive(Debug)]
pub(crate) enum PlainDefault {
    Constant(Value),
    /// The present time, in a `TIMESTAMP` or `TIMESTAMPTZ`.
    Now,
    RandomUuid,
    /// The next value of a sequence, with the argument of `nextval`.
    Next(String, DrawQueue),
}

/// The rules for a row that has its defaults.
#[derive(Debug)]
pub(crate) struct PlainRules {
    stream: Arc<Stream>,
    /// The columns whose values may not have their canonical form.
    unchecked: Vec<usize>,
    /// Each generated column with its type in the log.
    generated: Vec<(usize, DataType, Scalar)>,
    checks: Vec<Scalar>,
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
        match column.column_type {
            ColumnType::Timestamp | ColumnType::TimestampTz => {
                (is_call("now()") || is_call("current_timestamp")).then_some(PlainDefault::Now)
            }
            ColumnType::Uuid => is_call("gen_random_uuid()").then_some(PlainDefault::RandomUuid),
            ColumnType::SmallInt | ColumnType::Integer | ColumnType::BigInt => {
                sequence::sole_argument(text)
                    .map(|name| PlainDefault::Next(name.to_owned(), DrawQueue::default()))
            }
            _ => None,
        }
    }

    /// Returns the rules of `stream`, unless one needs arrays. `is_given` tells the columns whose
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
            let data_type = Some(log_type(&column.column_type)).filter(is_plain)?;
            if let Some(Computed::Generated(_)) = column.options.computed {
                // An intake reads the texts of these columns again.
                if has_canonical_form(column)
                    || matches!(column.column_type, ColumnType::Uuid | ColumnType::List(_))
                {
                    return None;
                }
                generated.push((index, data_type, self.expressions.get(&index)?.scalar.clone()?));
            } else if has_canonical_form(column) && is_given(index) {
                unchecked.push(index);
            }
        }

        let constraints = schema.constraints().iter();
        let checks = constraints.filter(|check| matches!(check.kind, ConstraintKind::Check(_)));
        let checks = checks.map(|check| self.conditions.get(&check.name)?.scalar.clone());
        let checks = checks.collect::<Option<_>>()?;
        Some(PlainRules { stream: Arc::clone(stream), unchecked, generated, checks })
    }
}

impl PlainRules {
    /// Computes the generated columns of a row. Returns true if it can then be stored. Otherwise an
    /// intake gives the same result for the changed row as for the original.
    pub(crate) fn complete(&self, row: &mut [Value]) -> bool {
        let schema = &self.stream.definition.schema;
        let columns = schema.columns();
        if !self.unchecked.iter().all(|index| canonicalize(&columns[*index], &mut row[*index])) {
            return false;
        }

        // No generated column reads another.
        for (index, data_type, expression) in &self.generated {
            match expression.evaluate(row) {
                Some(value) if value.has_type(data_type) => row[*index] = value,
                Some(_) | None => return false,
            }
        }

        let passes = |check: &Scalar| {
            matches!(check.evaluate(row), Some(Value::Boolean(true) | Value::Null))
        };
        is_complete(schema, row) && self.checks.iter().all(passes)
    }
}
