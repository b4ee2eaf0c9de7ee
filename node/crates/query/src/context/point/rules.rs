//! Gives the one row of a statement its defaults, and applies the other rules of its stream.

use std::sync::Arc;

use alluvium_base::clock;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::schema::{Column, ColumnType};
use alluvium_core::stream::Stream;
use alluvium_formats::columns::field;
use alluvium_formats::uuid::Uuid;
use alluvium_formats::value::{Value, batch_of, row_of};
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};

use crate::computed::plain::{PlainDefault, PlainRules};
use crate::context::Context;
use crate::context::insert_columns::Defaulted;
use crate::rights::Rights;

/// The rules for a row that has its defaults. Those that are not plain apply to a batch.
#[derive(Debug)]
pub(crate) struct RowRules {
    stream: Arc<Stream>,
    plain: Option<PlainRules>,
    /// The stream's own columns, all nullable.
    schema: SchemaRef,
    /// The columns that the intake of such a batch computes.
    pub generated: Defaulted,
}

impl RowRules {
    /// Compiles the rules. `is_given` tells the columns whose values do not come from a stored row.
    pub fn new(
        context: &Context,
        stream: &Arc<Stream>,
        is_given: &dyn Fn(usize) -> bool,
    ) -> Option<RowRules> {
        let columns = stream.definition.schema.own_columns();
        let fields = columns.iter().map(|column| field(&column.name, &column.column_type, true));
        Some(RowRules {
            stream: Arc::clone(stream),
            plain: context.computed.get(&context.base, stream).ok()?.plain_rules(stream, is_given),
            schema: Arc::new(Schema::new(Vec::from_iter(fields))),
            generated: Defaulted::generated(columns),
        })
    }

    /// Completes a row without a batch. Returns true if it can then be stored.
    pub fn try_apply(&self, context: &Context, row: &mut [Value]) -> bool {
        self.plain
            .as_ref()
            .is_some_and(|rules| rules.complete(row, &|| context.session_functions()))
    }

    /// Returns the row as it is stored, or the error for a rule that it breaks.
    pub fn apply(&self, context: &Context, mut row: Vec<Value>) -> Result<Vec<Value>, SqlError> {
        if self.try_apply(context, &mut row) {
            return Ok(row);
        }
        self.apply_to_batch(context, &self.generated, self.batch(&row)?)
    }

    /// Like [`RowRules::apply`], for a batch of one row that may lack its defaults.
    pub fn apply_to_batch(
        &self,
        context: &Context,
        defaulted: &Defaulted,
        row: RecordBatch,
    ) -> Result<Vec<Value>, SqlError> {
        let sifted = context.sift(&self.stream, defaulted, row, false)?;
        Ok(row_of(&sifted.batch, 0, self.schema.fields().len()))
    }

    /// Returns a row as the input of an intake.
    pub fn batch(&self, row: &[Value]) -> Result<RecordBatch, SqlError> {
        Ok(batch_of(&self.schema, &[row])?)
    }
}

/// Returns the value of a column's default. `now` is in microseconds. Returns `None` if it fails or
/// does not fit the column, for which the intake has the error.
pub(crate) async fn default_value(
    context: &Context,
    column: &Column,
    default: &PlainDefault,
    now: i64,
) -> Result<Option<Value>, SqlError> {
    Ok(match default {
        PlainDefault::Constant(value) => Some(value.clone()),
        PlainDefault::Now if column.column_type == ColumnType::Timestamp => {
            Some(Value::Timestamp(now))
        }
        PlainDefault::Now => Some(Value::TimestampTz(now)),
        PlainDefault::RandomUuid => {
            Some(Value::Text(Uuid::version_4(clock::random_wide()).to_string()))
        }
        PlainDefault::Computed(default) => default.evaluate(&[], &|| context.session_functions()),
        PlainDefault::Next(sequence, queue) => {
            // The author of a default has had the right to draw from its sequence.
            let rights = Rights::new(Caller::Unrestricted, context.host.access());
            let sequences = context.sequences_with(rights);
            let drawn = Box::pin(sequences.next_values(sequence, 1, Some(queue))).await?[0];
            match column.column_type {
                ColumnType::SmallInt => drawn.try_into().ok().map(Value::SmallInt),
                ColumnType::Integer => drawn.try_into().ok().map(Value::Integer),
                _ => Some(Value::BigInt(drawn)),
            }
        }
    })
}
