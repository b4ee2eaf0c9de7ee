//! Applies a stream's input rules: defaults, generated columns, unknown fields and bad rows.
//!
//! [`json`] and [`batch`] read the input into a [`draft`], which is then completed column by
//! column. Every step either refuses the batch at its first bad row or sets the bad rows aside. The
//! work is linear in the input either way. [`new_columns`] proposes columns for unknown fields.

mod batch;
mod draft;
mod json;
mod new_columns;
mod rejects;

use alluvium_core::schema::constraint::Constraint;
use alluvium_core::schema::{Column, Computed, StreamSchema, UnknownFields};
use arrow::array::{ArrayRef, BooleanArray, RecordBatch};

use self::rejects::Row;
use super::json::cut;
use super::value_error::ValueError;
use super::{BadRow, Datum, InvalidRows};

pub use self::new_columns::{new_columns_of_batch, new_columns_of_datums, new_columns_of_json};

/// Evaluates the defaults and generated columns of one stream.
pub trait Compute: Send + Sync + std::fmt::Debug {
    /// Returns the value of the expression of column number `column` for each of `rows`, which
    /// have the stream's columns in their log types. The error is the reason of the failure.
    fn evaluate(&self, column: usize, rows: &RecordBatch) -> Result<ArrayRef, String>;

    /// Fails with the reason if one of `rows` violates a check constraint.
    fn check(&self, rows: &RecordBatch) -> Result<(), String> {
        let _ = rows;
        Ok(())
    }

    /// Returns true if an evaluation has failed for a reason that a retry may not meet.
    fn was_unavailable(&self) -> bool {
        false
    }
}

/// The result of applying a stream's input rules.
#[derive(Clone, Debug)]
pub struct Sifted {
    /// The good rows in the log schema. Without [`Intake::computing`], the values that the stream
    /// would compute are null, and their columns nullable.
    pub batch: RecordBatch,
    /// The bad rows, ordered by position.
    pub bad: Vec<BadRow>,
    /// The source that the input named along with its positions.
    pub source: Option<String>,
}

/// The rows of a batch that omit one of its columns.
#[derive(Clone, Debug)]
pub struct Omitted {
    /// The index of the column in the stream.
    pub column: usize,
    /// True for each row that takes the default.
    pub rows: BooleanArray,
}

/// Turns a client's rows into rows of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Intake<'a> {
    schema: &'a StreamSchema,
    compute: Option<&'a dyn Compute>,
    keeps_going: bool,
}

/// Returns true if [`super::decode_json`] and [`super::conform`] apply all of a stream's rules.
#[must_use]
pub fn is_direct(schema: &StreamSchema) -> bool {
    let input = schema.input();
    matches!(input.unknown_fields, UnknownFields::Refuse | UnknownFields::Ignore)
        && input.dead_letters.is_none()
        && !schema.is_table()
        && !schema.constraints().iter().any(Constraint::is_enforced)
        && schema.columns().iter().all(|column| column.options.computed.is_none())
}

impl<'a> Intake<'a> {
    /// Creates an intake that computes nothing and refuses a batch at its first bad row.
    #[must_use]
    pub fn new(schema: &'a StreamSchema) -> Intake<'a> {
        Intake { schema, compute: None, keeps_going: false }
    }

    /// Sets bad rows aside. Input that cannot be cut into rows, or has a column of the wrong type,
    /// is still refused.
    #[must_use]
    pub fn keep_going(self) -> Intake<'a> {
        Intake { keeps_going: true, ..self }
    }

    /// Fills in defaults and generated columns, as a node does. A node has added all the columns
    /// that it can, so from here on an unknown field is bad in a stream that adds columns too.
    #[must_use]
    pub fn computing(self, compute: &'a dyn Compute) -> Intake<'a> {
        Intake { compute: Some(compute), ..self }
    }

    /// Reads JSON objects, as [`super::decode_json`] does.
    pub fn json(&self, bytes: &[u8]) -> Result<Sifted, InvalidRows> {
        json::read(self, cut(bytes)?.into_iter().map(Row::Text).collect())?.complete(self)
    }

    /// Reads rows of which each is a typed record or a JSON object.
    pub fn datums(&self, rows: &[Datum]) -> Result<Sifted, InvalidRows> {
        let rows = rows.iter().map(|row| match row {
            Datum::Json(text) => Row::Text(text.trim_ascii()),
            typed => Row::Typed(typed),
        });
        json::read(self, rows.collect())?.complete(self)
    }

    /// Reads Arrow columns, as [`super::conform`] does.
    pub fn batch(&self, batch: RecordBatch) -> Result<Sifted, InvalidRows> {
        self.batch_omitting(batch, Vec::new())
    }

    /// Like [`Intake::batch`], for columns in which only some rows take the default.
    pub fn batch_omitting(
        &self,
        batch: RecordBatch,
        omitted: Vec<Omitted>,
    ) -> Result<Sifted, InvalidRows> {
        batch::read(self, batch, omitted)?.complete(self)
    }

    /// Returns the index of the column that keeps unknown fields.
    fn keep_column(&self) -> Option<usize> {
        let UnknownFields::Keep { column } = &self.schema.input().unknown_fields else {
            return None;
        };
        self.schema.position(column)
    }

    /// Returns true if a value in a field that has no column makes its row bad.
    fn rejects_unknown(&self) -> bool {
        match self.schema.input().unknown_fields {
            UnknownFields::Refuse => true,
            UnknownFields::Ignore | UnknownFields::Keep { .. } => false,
            UnknownFields::Add { .. } => self.compute.is_some(),
        }
    }

    /// Returns the columns with NOT NULL lifted from those that are filled in or checked later.
    fn lenient_columns(&self) -> Vec<Column> {
        let keep_column = self.keep_column();
        let lenient = self.schema.columns().iter().enumerate().map(|(index, column)| {
            let is_filled = column.options.computed.is_some() || keep_column == Some(index);
            Column {
                nullable: column.nullable || is_filled || self.schema.is_table(),
                ..column.clone()
            }
        });
        lenient.collect()
    }

    /// Returns the error for a row with a value in a field that has no column.
    fn unknown(&self, row: usize, name: &str) -> InvalidRows {
        let error = match self.schema.input().unknown_fields {
            UnknownFields::Add { columns_max }
                if columns_max as usize <= self.schema.columns().len() =>
            {
                let reason = format!(
                    "there is no such column, and the stream has reached columns_max = \
                     {columns_max}; raise the limit or add the column with ALTER STREAM"
                );
                ValueError::value(row, reason).inside(name)
            }
            _ => super::conform::unknown(name, self.schema.columns().iter()).at_row(row),
        };
        error.into_invalid(true)
    }
}

fn is_generated(column: &Column) -> bool {
    matches!(column.options.computed, Some(Computed::Generated(_)))
}

fn has_default(column: &Column) -> bool {
    matches!(column.options.computed, Some(Computed::Default(_)))
}
