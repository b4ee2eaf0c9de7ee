//! `COPY … FROM STDIN` and `COPY … TO STDOUT` in PostgreSQL's text, CSV and binary formats.
//!
//! The decoder accepts input in chunks of any size and produces batches of the stream's types.
//! [`CopyOut`] is the encoder. Neither accesses files: `FROM 'file'` and `TO 'file'` are rejected.

mod binary;
mod buffer;
mod options;
mod out;
mod text;

use std::sync::Arc;

use alluvium_core::schema::Column;
use alluvium_core::stream::Stream;
use alluvium_formats::rows::{BadRow, DateOrder, ValueStyle};
use arrow::array::RecordBatch;

use self::buffer::RowBuffer;
use crate::error::SqlError;

pub use self::out::CopyOut;

/// The byte-order mark that Windows programs put before UTF-8.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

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
    /// The order in dates such as `03/04/2024`.
    pub(crate) date_order: Option<DateOrder>,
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

    fn column(&self, index: usize) -> &Column {
        &self.stream.definition.schema.columns()[self.columns[index]]
    }

    /// Returns true if bad rows are set aside instead of failing the statement.
    fn has_dead_letters(&self) -> bool {
        self.stream.definition.schema.input().dead_letters.is_some()
    }

    fn error_at(&self, line: u64, reason: &str) -> SqlError {
        let what = if self.is_binary() { "row" } else { "line" };
        SqlError::invalid(format!("COPY, {what} {line}: {reason}")).classified()
    }
}

/// The rows of one append.
#[derive(Debug)]
pub struct CopyBatch {
    /// The good rows. They have the log schema if the stream computes no column and has no dead
    /// letters, and otherwise only the columns that the statement lists.
    pub rows: RecordBatch,
    /// The rows for the stream's dead-letter table.
    pub bad: Vec<BadRow>,
}

/// An incremental decoder for the input of a `COPY`.
#[derive(Debug)]
pub struct CopyRows {
    copy: CopyIn,
    style: ValueStyle,
    input: Vec<u8>,
    buffer: RowBuffer,
    /// Number of lines or tuples read, including the header.
    line: u64,
    /// True if a lone CR ends a line. As in PostgreSQL, the end of the first row decides.
    ends_at_cr: bool,
    has_read_row: bool,
    is_finished: bool,
    /// True once the binary header or the place of a byte-order mark is behind.
    has_read_start: bool,
}

impl CopyRows {
    /// Creates a decoder for the input of `copy`.
    pub fn new(copy: CopyIn) -> CopyRows {
        CopyRows {
            style: ValueStyle { date_order: copy.layout.date_order, ..ValueStyle::STANDARD },
            input: Vec::new(),
            buffer: RowBuffer::new(copy.column_count()),
            line: 0,
            ends_at_cr: true,
            has_read_row: false,
            is_finished: false,
            has_read_start: false,
            copy,
        }
    }

    /// Reads values in a session's style. The statement's own order of dates takes precedence.
    #[must_use]
    pub fn in_style(self, style: ValueStyle) -> CopyRows {
        let date_order = self.copy.layout.date_order.or(style.date_order);
        CopyRows { style: ValueStyle { date_order, ..style }, ..self }
    }

    /// Decodes the next chunk of input and returns the batches that it completes.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Vec<CopyBatch>, SqlError> {
        if self.is_finished {
            return Ok(Vec::new());
        }
        self.input.extend_from_slice(bytes);
        self.read(false)
    }

    /// Ends the input and returns the remaining rows.
    pub fn finish(&mut self) -> Result<Vec<CopyBatch>, SqlError> {
        let mut batches = if self.is_finished { Vec::new() } else { self.read(true)? };
        if !self.buffer.is_empty() {
            batches.push(self.take()?);
        }
        Ok(batches)
    }

    fn read(&mut self, is_end: bool) -> Result<Vec<CopyBatch>, SqlError> {
        let mut batches = Vec::new();
        let input = std::mem::take(&mut self.input);
        let mut rest = input.as_slice();
        while !self.is_finished {
            match self.parse(rest, is_end).map_err(|reason| self.at_line(&reason))? {
                Parsed::Incomplete => break,
                Parsed::Skip(length) => {
                    let (skipped, after) = rest.split_at(length);
                    self.line += u64::from(!self.copy.is_binary() && skipped != BYTE_ORDER_MARK);
                    rest = after;
                }
                Parsed::End => self.is_finished = true,
                Parsed::Row(length, row) => {
                    let (text, after) = rest.split_at(length);
                    self.collect(text, &row)?;
                    rest = after;
                    if self.buffer.is_full() {
                        batches.push(self.take()?);
                    }
                }
            }
        }
        if ROW_BYTES_MAX < rest.len() {
            return Err(self.at_line("a row is longer than 8 MiB, or a quote is not closed"));
        }
        if is_end && !rest.is_empty() && !self.is_finished {
            return Err(self.at_line("the input ends in the middle of a row"));
        }
        self.input = rest.to_vec();
        Ok(batches)
    }

    fn parse(&mut self, input: &[u8], is_end: bool) -> Result<Parsed, String> {
        if self.copy.is_binary() {
            return binary::next(&self.copy, input, &mut self.has_read_start);
        }
        if !self.has_read_start {
            if input.len() < BYTE_ORDER_MARK.len() && !is_end {
                return Ok(Parsed::Incomplete);
            }
            self.has_read_start = true;
            if input.starts_with(BYTE_ORDER_MARK) {
                return Ok(Parsed::Skip(BYTE_ORDER_MARK.len()));
            }
        }
        text::next(&self.copy, text::Lines { input, is_end, ends_at_cr: self.ends_at_cr })
    }

    /// Buffers the row that was parsed from `text`, unless it is the header.
    fn collect(&mut self, text: &[u8], row: &[Option<Vec<u8>>]) -> Result<(), SqlError> {
        let is_first = !std::mem::replace(&mut self.has_read_row, true);
        if is_first {
            self.ends_at_cr = text.ends_with(b"\r");
        }
        if !(is_first && self.copy.layout.has_header) {
            self.buffer.push(&self.copy, self.line + 1, text, row)?;
        }
        self.line += match self.copy.layout.format {
            CopyFormat::Csv => text.split_inclusive(|byte| *byte == b'\n').count() as u64,
            CopyFormat::Text | CopyFormat::Binary => 1,
        };
        Ok(())
    }

    fn at_line(&self, reason: &str) -> SqlError {
        self.copy.error_at(self.line + 1, reason)
    }

    fn take(&mut self) -> Result<CopyBatch, SqlError> {
        let buffer = std::mem::replace(&mut self.buffer, RowBuffer::new(self.copy.column_count()));
        buffer.convert(&self.copy, &self.style)
    }
}

/// The result of parsing the start of the input.
enum Parsed {
    /// The input holds only part of a row.
    Incomplete,
    /// This many bytes hold no row and can be skipped.
    Skip(usize),
    /// This many bytes hold one row.
    Row(usize, Vec<Option<Vec<u8>>>),
    /// The end-of-data marker.
    End,
}
