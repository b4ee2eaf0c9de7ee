//! `COPY … FROM STDIN` and `COPY … TO STDOUT` in PostgreSQL's text, CSV and binary formats.
//!
//! The decoder accepts input in chunks of any size and produces batches in the stream's log schema.
//! [`CopyOut`] is the encoder. Neither accesses files: `FROM 'file'` and `TO 'file'` are rejected.

mod binary;
mod local_times;
mod options;
mod out;
mod text;

use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use alluvium_core::stream::Stream;
use alluvium_formats::zone::Zone;
use alluvium_formats::{columns, rows};
use arrow::array::{ArrayRef, RecordBatch, StringBuilder};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use crate::error::SqlError;

pub use self::out::CopyOut;

/// Maximum number of rows in a batch.
const BATCH_ROWS: usize = 20_000;

/// Maximum bytes of text in a batch. The converted columns are never much larger.
const BATCH_BYTES: usize = 4 << 20;

/// Maximum size of a row, equal to the size limit of one append.
const ROW_BYTES_MAX: usize = 8 << 20;

/// The format of the rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyFormat {
    /// PostgreSQL's text format, with tab delimiters and backslash escapes.
    Text,
    /// Comma-separated values.
    Csv,
    /// PostgreSQL's binary format.
    Binary,
}

/// A parsed `COPY … FROM STDIN` statement: the target stream and the input format.
#[derive(Clone, Debug)]
pub struct CopyIn {
    pub(crate) stream: Arc<Stream>,
    /// Column indexes in the stream's schema, in input order.
    pub(crate) columns: Vec<usize>,
    pub(crate) layout: Layout,
}

/// The format of the rows and its options.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    pub(crate) format: CopyFormat,
    pub(crate) delimiter: u8,
    pub(crate) quote: u8,
    pub(crate) escape: u8,
    pub(crate) null: String,
    pub(crate) has_header: bool,
}

impl CopyIn {
    /// Returns the target stream.
    pub fn stream(&self) -> &Arc<Stream> {
        &self.stream
    }

    /// Returns the number of columns in an input row.
    pub fn column_count(&self) -> usize {
        self.columns.len()
    }

    /// Returns true if the input uses the binary format.
    pub fn is_binary(&self) -> bool {
        self.layout.format == CopyFormat::Binary
    }

    fn column_type(&self, index: usize) -> &ColumnType {
        &self.stream.definition.schema.columns()[self.columns[index]].column_type
    }
}

/// An incremental decoder for the input of a `COPY`.
#[derive(Debug)]
pub struct CopyRows {
    copy: CopyIn,
    log: SchemaRef,
    /// The zone of `TIMESTAMPTZ` values that name none.
    zone: Zone,
    input: Vec<u8>,
    buffer: RowBuffer,
    /// Number of rows already returned in batches.
    done: u64,
    /// Number of lines or tuples read, including the header.
    line: u64,
    is_finished: bool,
    has_read_header: bool,
}

/// The rows of the next batch, as text.
#[derive(Debug, Default)]
struct RowBuffer {
    columns: Vec<StringBuilder>,
    rows: usize,
    bytes: usize,
}

impl RowBuffer {
    fn new(count: usize) -> RowBuffer {
        let columns = (0..count).map(|_| StringBuilder::new()).collect();
        RowBuffer { columns, rows: 0, bytes: 0 }
    }

    fn push(&mut self, row: &[Option<&str>]) {
        for (column, value) in self.columns.iter_mut().zip(row) {
            self.bytes += value.map_or(0, str::len);
            column.append_option(*value);
        }
        self.rows += 1;
    }

    fn is_full(&self) -> bool {
        BATCH_ROWS <= self.rows || BATCH_BYTES <= self.bytes
    }
}

impl CopyRows {
    /// Creates a decoder for the input of `copy`.
    pub fn new(copy: CopyIn) -> CopyRows {
        let log = columns::log_schema(&copy.stream.definition.schema);
        let buffer = RowBuffer::new(copy.column_count());
        CopyRows {
            copy,
            log,
            zone: Zone::UTC,
            input: Vec::new(),
            buffer,
            done: 0,
            line: 0,
            is_finished: false,
            has_read_header: false,
        }
    }

    /// Reads `TIMESTAMPTZ` values without an offset as local times of `zone` instead of UTC.
    #[must_use]
    pub fn in_zone(self, zone: Zone) -> CopyRows {
        CopyRows { zone, ..self }
    }

    /// Decodes the next chunk of input and returns the batches that it completes.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<RecordBatch>, SqlError> {
        if self.is_finished {
            return Ok(Vec::new());
        }
        self.input.extend_from_slice(bytes);
        self.read(false)
    }

    /// Ends the input and returns the remaining rows.
    pub fn finish(&mut self) -> Result<Vec<RecordBatch>, SqlError> {
        let mut batches = if self.is_finished { Vec::new() } else { self.read(true)? };
        if 0 < self.buffer.rows {
            batches.push(self.take()?);
        }
        Ok(batches)
    }

    fn read(&mut self, is_end: bool) -> Result<Vec<RecordBatch>, SqlError> {
        let mut batches = Vec::new();
        let input = std::mem::take(&mut self.input);
        let mut rest = input.as_slice();
        while !self.is_finished {
            let taken = match self.copy.layout.format {
                CopyFormat::Binary => binary::next(&self.copy, rest, &mut self.has_read_header),
                CopyFormat::Csv | CopyFormat::Text => text::next(&self.copy, rest, is_end),
            };
            match taken.map_err(|reason| self.at_line(&reason))? {
                Parsed::Incomplete => break,
                Parsed::Skip(length) => rest = &rest[length..],
                Parsed::End => self.is_finished = true,
                Parsed::Row(length, row) => {
                    rest = &rest[length..];
                    let is_header = self.line == 0 && self.copy.layout.has_header;
                    if !is_header {
                        self.collect(&row)?;
                    }
                    self.line += 1;
                    if self.buffer.is_full() {
                        batches.push(self.take()?);
                    }
                }
            }
        }
        if ROW_BYTES_MAX < rest.len() {
            return Err(self.at_line("a row is longer than 8 MiB"));
        }
        if is_end && !rest.is_empty() && !self.is_finished {
            return Err(self.at_line("the input ends in the middle of a row"));
        }
        self.input = rest.to_vec();
        Ok(batches)
    }

    fn collect(&mut self, row: &[Option<String>]) -> Result<(), SqlError> {
        let wanted = self.copy.column_count();
        if row.len() != wanted {
            let reason = format!("a row has {} values, expected {wanted}", row.len());
            return Err(self.at_line(&reason));
        }
        let row: Vec<Option<&str>> = row.iter().map(Option::as_deref).collect();
        self.buffer.push(&row);
        Ok(())
    }

    fn at_line(&self, reason: &str) -> SqlError {
        let what = if self.copy.is_binary() { "row" } else { "line" };
        SqlError::invalid(format!("COPY, {what} {}: {reason}", self.line + 1))
    }

    /// Converts the buffered rows to the stream's column types.
    fn take(&mut self) -> Result<RecordBatch, SqlError> {
        let count = self.copy.column_count();
        let mut buffer = std::mem::replace(&mut self.buffer, RowBuffer::new(count));
        let schema = &self.copy.stream.definition.schema;
        let names = self.copy.columns.iter().map(|index| &schema.columns()[*index].name);
        let fields = names.map(|name| Field::new(name, DataType::Utf8, true)).collect::<Vec<_>>();
        let arrays = buffer.columns.iter_mut();
        let arrays: Vec<ArrayRef> =
            arrays.map(|column| Arc::new(column.finish()) as ArrayRef).collect();
        let texts = RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays)
            .map_err(|error| SqlError::internal(error.to_string()))?;
        let batch = rows::conform(&self.log, schema, texts.clone()).map_err(|error| {
            let done = self.done;
            SqlError::invalid(match done {
                0 => format!("COPY: {error}"),
                _ => format!("COPY: {error}; row numbers start after the first {done} rows"),
            })
        })?;
        self.done += u64::try_from(batch.num_rows()).expect("a usize has at most 64 bits");
        local_times::to_utc(batch, &texts, self.zone)
            .map_err(|error| SqlError::internal(error.to_string()))
    }
}

/// The result of parsing the start of the input.
enum Parsed {
    /// The input holds only part of a row.
    Incomplete,
    /// This many bytes hold no row and can be skipped.
    Skip(usize),
    /// This many bytes hold one row.
    Row(usize, Vec<Option<String>>),
    /// The end-of-data marker.
    End,
}

#[cfg(test)]
mod tests;
