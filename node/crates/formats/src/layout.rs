//! The layout in which a stream's events are stored, and the reading of events that were stored
//! under another version of its schema.
//!
//! `ALTER STREAM` rewrites nothing. Instead, log entries and segments describe themselves: each
//! column has a *stored name*, which never changes and is never reused, and the Arrow schema
//! records the version of the stream's definition. A reader finds its columns by stored name:
//!
//! | since the events were stored | the reader |
//! |---|---|
//! | a column was added | supplies the column's missing value, or null |
//! | a column was dropped | ignores it |
//! | a column was renamed | notices nothing |
//! | a type was widened | casts the values |
//!
//! The catalog and the partitions are replicated separately, so events can also be *newer* than a
//! reader's layout. They are readable unless a column that the reader needs was dropped or widened.
//!
//! A stream that was never altered has version 0, and stores its log schema as it is.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use alluvium_core::ids::PartitionNumber;
use alluvium_core::schema::StreamSchema;
use arrow::array::{ArrayRef, RecordBatch, UInt32Array, new_null_array};
use arrow::compute::{CastOptions, cast_with_options, take};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;

use crate::columns::{log_schema, scan_schema, segment_schema, to_scan};
use crate::rows::{PayloadReader, decode_any_payload};

/// The key of the schema version in the metadata of payloads and segments. It is absent for
/// version 0.
pub const VERSION_KEY: &str = "alluvium.schema_version";

/// The key of the stored name in the metadata of a field; see [`Layout::bind`].
const STORED_NAME_KEY: &str = "alluvium.stored_name";

/// The stored form of one version of a stream's schema.
#[derive(Debug)]
pub struct Layout {
    version: u32,
    enforced_from: u32,
    /// The schema of log entries: the log schema under stored names.
    stored: SchemaRef,
    segment: SchemaRef,
    scan: SchemaRef,
    /// The value of each column in events that lack it, as an array of one row.
    missing_values: Vec<Option<ArrayRef>>,
    filtered: Vec<String>,
    payloads: OnceLock<PayloadReader>,
}

/// Stored events cannot be read with a layout.
#[derive(Debug, thiserror::Error)]
pub enum LayoutError {
    /// The events are newer than the layout, and no longer have a column as the layout knows it.
    #[error("column \"{column}\" was dropped or changed its type while it was read; try again")]
    Outdated {
        /// The column's name in the layout.
        column: String,
    },
    /// The events are newer than the layout, so storing them in it could lose a column.
    #[error("the events have schema version {found}, which this node's catalog does not have yet")]
    Newer {
        /// The version under which the events were stored.
        found: u32,
    },
    /// The events do not belong to the stream.
    #[error(transparent)]
    Arrow(#[from] ArrowError),
}

/// Returns the schema version under which events with this schema were stored.
#[must_use]
pub fn version_of(stored: &Schema) -> u32 {
    stored.metadata().get(VERSION_KEY).and_then(|version| version.parse().ok()).unwrap_or(0)
}

impl Layout {
    /// Creates the layout of a schema.
    #[must_use]
    pub fn new(schema: &StreamSchema) -> Layout {
        let (version, log) = (schema.version(), log_schema(schema));
        let columns = log.fields().iter().zip(schema.stored_columns());
        let fields: Vec<Field> =
            columns.map(|(field, stored)| Field::clone(field).with_name(&stored.name)).collect();
        let mut metadata = HashMap::new();
        if version != 0 {
            metadata.insert(VERSION_KEY.to_owned(), version.to_string());
        }
        let stored = Arc::new(Schema::new_with_metadata(fields, metadata));
        let missing_values = schema.stored_columns().iter().map(|column| {
            let row = decode_any_payload(column.missing_value.clone()?);
            let row = row.expect("a missing value in the catalog was encoded by this code");
            Some(Arc::clone(row.column(0)))
        });
        let (segment, scan) = (segment_schema(&stored), scan_schema(schema));
        let (missing_values, payloads) = (missing_values.collect(), OnceLock::new());
        let enforced_from = schema.declarations().enforced_from;
        let columns = schema.columns().iter().zip(schema.stored_columns());
        let filtered = columns.filter(|(column, _)| schema.is_filtered(column));
        let filtered = filtered.map(|(_, stored)| stored.name.clone()).collect();
        Layout { version, enforced_from, stored, segment, scan, missing_values, filtered, payloads }
    }

    /// Returns the stored names of the columns of which segments get Bloom filters.
    #[must_use]
    pub fn filtered(&self) -> &[String] {
        &self.filtered
    }

    /// Returns the version of the stream's definition.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Returns the version that last added a constraint. No older events may be appended.
    #[must_use]
    pub fn enforced_from(&self) -> u32 {
        self.enforced_from
    }

    /// Returns the reader of log entries, which is fastest for those of this version.
    #[must_use]
    pub fn payloads(&self) -> &PayloadReader {
        self.payloads.get_or_init(|| PayloadReader::new(Arc::clone(&self.stored)))
    }

    /// Returns the schema of tails and segments.
    #[must_use]
    pub fn segment(&self) -> &SchemaRef {
        &self.segment
    }

    /// Returns the schema that queries see.
    #[must_use]
    pub fn scan(&self) -> &SchemaRef {
        &self.scan
    }

    /// Returns the stored name of the column that queries know as `name`. A hidden column keeps its
    /// name.
    #[must_use]
    pub fn stored_name<'a>(&'a self, name: &'a str) -> &'a str {
        let index = self.scan.index_of(name).ok();
        index.and_then(|index| self.stored.fields().get(index)).map_or(name, |field| field.name())
    }

    /// Marks a field of the scan schema with its stored name, so that [`Layout::index_of`] finds
    /// its column in later layouts too.
    #[must_use]
    pub fn bind(&self, field: &Field) -> Field {
        let mut metadata = field.metadata().clone();
        metadata.insert(STORED_NAME_KEY.to_owned(), self.stored_name(field.name()).to_owned());
        field.clone().with_metadata(metadata)
    }

    /// Returns the index in the segment schema of a field that belongs to the scan schema, or that
    /// any layout of the stream has bound.
    #[must_use]
    pub fn index_of(&self, field: &Field) -> Option<usize> {
        let bound = field.metadata().get(STORED_NAME_KEY).map(String::as_str);
        self.segment.index_of(bound.unwrap_or_else(|| self.stored_name(field.name()))).ok()
    }

    /// Gives rows in the log schema their stored names, without copying them.
    #[must_use]
    pub fn to_stored(&self, rows: RecordBatch) -> RecordBatch {
        if self.version == 0 {
            return rows;
        }
        RecordBatch::try_new(Arc::clone(&self.stored), rows.columns().to_vec())
            .expect("the stored schema has the types of the log schema")
    }

    /// Returns the index of the segment column `index` among the columns of `found`, or `None` if
    /// the events in `found` were stored before the column was added.
    pub fn locate(&self, index: usize, found: &Schema) -> Result<Option<usize>, LayoutError> {
        let wanted = self.segment.field(index);
        let column = found.fields().find(wanted.name());
        let is_same =
            column.is_some_and(|(_, field)| same_type(field.data_type(), wanted.data_type()));
        if !is_same && self.version < version_of(found) {
            let column = self.scan.field(index).name().clone();
            return Err(LayoutError::Outdated { column });
        }
        Ok(column.map(|(index, _)| index))
    }

    /// Returns `row_count` values of the segment column `index` as `data_type`. `stored` holds
    /// them, unless the events lack the column.
    pub fn values(
        &self,
        index: usize,
        stored: Option<&ArrayRef>,
        row_count: usize,
        data_type: &DataType,
    ) -> Result<ArrayRef, ArrowError> {
        match (stored, self.missing_values.get(index).and_then(Option::as_ref)) {
            (Some(values), _) => exact_cast(values, data_type),
            (None, Some(value)) => {
                take(&exact_cast(value, data_type)?, &UInt32Array::from_value(0, row_count), None)
            }
            (None, None) => Ok(new_null_array(data_type, row_count)),
        }
    }

    /// Converts the events of a tail or a segment to the segment schema, in order to store them
    /// again.
    pub fn to_segment(&self, events: &RecordBatch) -> Result<RecordBatch, LayoutError> {
        match version_of(events.schema_ref()) {
            found if self.version < found => Err(LayoutError::Newer { found }),
            _ => self.select(events),
        }
    }

    fn select(&self, events: &RecordBatch) -> Result<RecordBatch, LayoutError> {
        let is_current = version_of(events.schema_ref()) == self.version;
        let mut columns = Vec::with_capacity(self.segment.fields().len());
        for (index, field) in self.segment.fields().iter().enumerate() {
            let at =
                if is_current { Some(index) } else { self.locate(index, events.schema_ref())? };
            let stored = at.map(|at| events.column(at));
            columns.push(self.values(index, stored, events.num_rows(), field.data_type())?);
        }
        Ok(RecordBatch::try_new(Arc::clone(&self.segment), columns)?)
    }

    /// Converts the events of a tail to the scan schema.
    pub fn to_scan(
        &self,
        events: &RecordBatch,
        partition: PartitionNumber,
    ) -> Result<RecordBatch, LayoutError> {
        Ok(to_scan(&self.select(events)?, partition, &self.scan))
    }
}

/// Returns false if a type was widened. Only numbers change their Arrow type when they widen, and
/// the other types differ between a tail and a file anyway.
fn same_type(found: &DataType, wanted: &DataType) -> bool {
    !wanted.is_numeric() || found == wanted
}

fn exact_cast(values: &ArrayRef, data_type: &DataType) -> Result<ArrayRef, ArrowError> {
    if values.data_type() == data_type {
        return Ok(Arc::clone(values));
    }
    cast_with_options(values, data_type, &CastOptions { safe: false, ..CastOptions::default() })
}
