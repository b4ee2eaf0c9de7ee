//! The executable definition of a view's maintained part.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;

use alluvium_core::view::ViewOptions;
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use super::component::Component;
use super::derivation::{Derivation, Fallbacks};
use super::error::DefinitionError;
use super::layout::Layout;
use crate::aggregate::{AggregateCall, Collector};
use crate::group::KeyCodec;

/// A deterministic expression over rows.
pub trait Evaluate: Send + Sync + Debug {
    /// Returns one value per row.
    ///
    /// # Errors
    /// Fails if the expression fails for any row.
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError>;

    /// Returns true if evaluation is free and cannot fail, as for a column or a constant.
    fn is_trivial(&self) -> bool {
        false
    }

    /// Returns the operands that [`Evaluate::evaluate`] computes for all rows.
    fn operands(&self) -> Vec<Box<dyn Evaluate>> {
        Vec::new()
    }

    /// Returns true if the expression is known to read the input column with this index.
    fn reads(&self, column: usize) -> bool {
        let _ = column;
        false
    }

    /// Returns what the value keeps of an input column that the expression reads.
    fn derivation(&self, column: usize) -> Derivation {
        let _ = column;
        Derivation::Unknown
    }

    /// Returns what the value keeps of the text at a path in a JSON column. Returns `None` if it
    /// may keep a larger part of the document.
    fn field_derivation(&self, column: usize, path: &[String]) -> Option<Derivation> {
        let _ = (column, path);
        None
    }

    /// Returns the paths at which the expression is known to read JSON documents.
    fn field_paths(&self) -> Vec<Vec<String>> {
        Vec::new()
    }

    /// Returns the expression with a column in the place of each JSON field, if it reads fields as
    /// texts, and nothing else of their columns. The input has `width` columns.
    fn over_fields(&self, width: usize) -> Option<OverFields> {
        let _ = width;
        None
    }

    /// Returns `value`, if the expression is known to be `CASE WHEN … THEN value END`.
    fn unmasked(&self) -> Option<Arc<dyn Evaluate>> {
        None
    }

    /// Returns `condition`, if the expression is known to be `CASE WHEN condition THEN … END`.
    fn mask(&self) -> Option<Arc<dyn Evaluate>> {
        None
    }

    /// Returns true if a [spelling](Derivation) is known to do nothing but cast to types of text.
    fn is_text_cast(&self) -> bool {
        false
    }

    /// Returns true if a [spelling](Derivation) is known to be one cast to a type of integer.
    fn is_integer_cast(&self) -> bool {
        false
    }

    /// Returns true if a [spelling](Derivation) is known to give no two keys the same value.
    fn is_injective(&self) -> bool {
        false
    }

    /// Returns the values from which the expression is known to compose a text, an array, a struct
    /// or JSON.
    fn components(&self, input: &Schema) -> Vec<Component> {
        let _ = input;
        Vec::new()
    }

    /// Returns what the choices within the expression give instead of their variable operands, if
    /// that is known.
    fn fallbacks(&self) -> Option<Fallbacks> {
        None
    }

    /// Returns some input columns, if the value is known to be null or that of one of them.
    fn choices(&self) -> Option<Vec<usize>> {
        None
    }

    /// Returns true if the value is known to be the first of some values that is not null.
    fn is_coalesce(&self) -> bool {
        false
    }

    /// Returns an input column, if the value is known to be its conversion to JSON or a constant.
    fn json_column(&self) -> Option<usize> {
        None
    }

    /// Returns the number of terms, if the expression is known to be an `AND` of terms that each
    /// compare a column with a constant by `=`.
    fn equality_count(&self) -> Option<usize> {
        None
    }

    /// Returns some values, if the expression is known to be true only where the input column with
    /// this name equals one of them.
    fn required_values(&self, column: &str) -> Option<ArrayRef> {
        let _ = column;
        None
    }
}

/// An expression that reads JSON fields from further columns, after those of its input.
#[derive(Debug)]
pub struct OverFields {
    /// The expression.
    pub expression: Arc<dyn Evaluate>,
    /// The name of each further column, the input column with its documents, and its path in them.
    pub fields: Vec<(String, usize, Vec<String>)>,
}

/// The failure of an expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct EvaluateError {
    /// The message for the user.
    pub reason: String,
    /// The SQLSTATE, if the expression rejected a value.
    pub code: Option<&'static str>,
}

impl EvaluateError {
    /// Creates an error without a SQLSTATE.
    pub fn new(reason: String) -> EvaluateError {
        EvaluateError { reason, code: None }
    }
}

/// A grouping key.
#[derive(Clone, Debug)]
pub struct GroupBy {
    /// The column name in [`Definition::group_schema`].
    pub name: String,
    /// The column type.
    pub data_type: DataType,
    /// True if the key can be null.
    pub nullable: bool,
    /// The metadata of the column's field, which tells a UUID or JSON from other text.
    pub metadata: HashMap<String, String>,
    /// The expression that computes the key of an event.
    pub expression: Arc<dyn Evaluate>,
}

/// An aggregate that is maintained for each group.
#[derive(Clone, Debug)]
pub struct AggregateColumn {
    /// The column name in [`Definition::group_schema`].
    pub name: String,
    /// The aggregate function and its types.
    pub call: AggregateCall,
    /// True if the result can be null.
    pub nullable: bool,
    /// The metadata of the column's field, which tells JSON from other text.
    pub metadata: HashMap<String, String>,
    /// One expression per argument of the call.
    pub arguments: Vec<Arc<dyn Evaluate>>,
    /// The `FILTER` clause. The aggregate skips events for which it is not true.
    pub filter: Option<Arc<dyn Evaluate>>,
    /// The function of an aggregate that collects values.
    pub collector: Option<Arc<dyn Collector>>,
}

/// A kind of event-time window. Lengths are in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowKind {
    /// Consecutive windows of equal length. The grouping key is the window's start.
    Tumble {
        /// The window length.
        size: i64,
    },
    /// Consecutive windows that follow the clock of a time zone, so that their lengths vary. The
    /// grouping key is the window's start. Each window is taken to last as long as the longest.
    Zoned {
        /// The length of the longest window.
        size: i64,
    },
    /// Overlapping windows. They are stored as panes of length `gcd(slide, size)` and assembled at
    /// read time. The key expression returns the start of the pane.
    Hop {
        /// The distance between the starts of consecutive windows.
        slide: i64,
        /// The window length.
        size: i64,
    },
    /// Runs of events less than `gap` apart. The key expression returns the event's time, and reads
    /// return the start of the session.
    Session {
        /// The period of inactivity that ends a session.
        gap: i64,
    },
}

/// The grouping key that is a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// The index in [`Definition::groups`].
    pub group: usize,
    /// The kind of window.
    pub kind: WindowKind,
}

/// The maintained part of a view.
#[derive(Clone, Debug)]
pub struct Definition {
    /// The input of the expressions: a subset of the stream's scan schema.
    pub input: SchemaRef,
    /// The `WHERE` clause. The view skips events for which it is not true.
    pub filter: Option<Arc<dyn Evaluate>>,
    /// The grouping keys. If empty, the view has one group, even without events.
    pub groups: Vec<GroupBy>,
    /// The aggregates of each group.
    pub aggregates: Vec<AggregateColumn>,
    /// The grouping key that is a window, if any.
    pub window: Option<Window>,
    /// The index of the event-time column in `input`, if the stream has one.
    pub event_time: Option<usize>,
    /// The index of the append-time column in `input`. It bounds how far an event can move the
    /// watermark.
    pub appended_at: Option<usize>,
    /// The retention, lateness and error handling options.
    pub options: ViewOptions,
    /// A fingerprint of the stored layout. State with a different fingerprint cannot be read.
    pub fingerprint: u64,
    /// A hash of everything that determines the stored state. Definitions with the same identity
    /// can use each other's state. It is not stored and may differ between releases.
    pub identity: u64,
}

impl Definition {
    /// Returns the schema of the groups: the grouping keys, then the aggregates.
    #[must_use]
    pub fn group_schema(&self) -> SchemaRef {
        let groups = self.groups.iter().map(|group| {
            Field::new(&group.name, group.data_type.clone(), group.nullable)
                .with_metadata(group.metadata.clone())
        });
        let aggregates = self.aggregates.iter().map(|column| {
            Field::new(&column.name, column.call.output_type.clone(), column.nullable)
                .with_metadata(column.metadata.clone())
        });
        Arc::new(Schema::new(groups.chain(aggregates).collect::<Vec<_>>()))
    }

    /// Returns the indices of the input columns to show to users: all but an append time that only
    /// the watermark needs.
    #[must_use]
    pub fn shown_columns(&self) -> Vec<usize> {
        let keys = self.groups.iter().map(|group| &group.expression);
        let aggregates =
            self.aggregates.iter().flat_map(|column| column.arguments.iter().chain(&column.filter));
        let mut all = keys.chain(aggregates).chain(&self.filter);
        let hidden = self.appended_at.filter(|&column| !all.any(|one| one.reads(column)));
        (0..self.input.fields().len()).filter(|&column| Some(column) != hidden).collect()
    }

    /// Returns the indices of the grouping keys in encoding order: as declared, except that a
    /// tumbling or hopping window comes first and a session comes last.
    ///
    /// # Errors
    /// Fails if the columns cannot be used as grouping keys.
    pub fn key_order(self: &Arc<Self>) -> Result<Vec<usize>, DefinitionError> {
        Ok(Layout::new(Arc::clone(self))?.order)
    }

    /// Returns the key codec. Use it for many keys, since [`Definition::key_of`] recomputes the
    /// layout on each call.
    ///
    /// # Errors
    /// Fails if the columns cannot be used as grouping keys.
    pub fn key_codec(self: &Arc<Self>) -> Result<KeyCodec, DefinitionError> {
        Ok(Layout::new(Arc::clone(self))?.codec)
    }

    /// Encodes a key or key prefix from the values of the leading columns in
    /// [`Definition::key_order`]. Each array has one row and the column's type.
    ///
    /// # Errors
    /// Fails if the values do not match the leading columns.
    pub fn key_of(self: &Arc<Self>, values: &[ArrayRef]) -> Result<Vec<u8>, DefinitionError> {
        Ok(Layout::new(Arc::clone(self))?.codec.key(values)?)
    }
}
