//! Reads plain text with one event per line.

use std::sync::Arc;

use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use arrow::array::{ArrayRef, RecordBatch, StringBuilder, new_null_array};
use arrow::datatypes::SchemaRef;

use super::chunks::{ChunkRows, Decoder, Draft, Step};
use super::error::FileError;
use super::mapping::Mapping;
use super::options::ReadOptions;
use super::text::{RECORD_BYTES_MAX, Text, line_end_bytes};

/// Returns the column that takes the lines: the text column named `line`, or else the only one.
pub(super) fn line_column(schema: &StreamSchema) -> Option<&Column> {
    let texts = || schema.input_columns().filter(|column| column.column_type == ColumnType::Text);
    let only = |mut columns: Vec<_>| columns.pop().filter(|_| columns.is_empty());
    texts()
        .find(|column| column.name == "line")
        .or_else(|| only(texts().collect()))
        .or_else(|| only(texts().filter(|column| column.options.computed.is_none()).collect()))
}

pub(super) struct LineDecoder {
    text: Text,
    options: ReadOptions,
    mapping: Mapping,
    output: SchemaRef,
    lines: StringBuilder,
    /// Whether a CR without an LF ends a line. It does only in a text without LF, because progress
    /// bars leave such CRs inside the lines of logs.
    ends_at_cr: bool,
    has_replaced: bool,
}

impl LineDecoder {
    pub fn new(
        mut text: Text,
        schema: &StreamSchema,
        options: &ReadOptions,
    ) -> Result<LineDecoder, FileError> {
        let column = line_column(schema).ok_or_else(|| {
            text.invalid(
                "plain lines need a stream with one TEXT column, or with one named \"line\"",
            )
        })?;
        let mapping = Mapping::new(&[&column.name], |_| false, schema, options)
            .map_err(|reason| text.invalid(reason))?;
        Ok(LineDecoder {
            ends_at_cr: !text.sample()?.contains(&b'\n') && text.sample()?.contains(&b'\r'),
            text,
            options: options.clone(),
            output: mapping.arrow_schema(schema),
            mapping,
            lines: StringBuilder::new(),
            has_replaced: false,
        })
    }

    /// Returns the length of the next line without its end, or `None` at the end of the text.
    fn find_line(&mut self) -> Result<Option<usize>, FileError> {
        loop {
            let window = self.text.window();
            let end = memchr::memchr2(b'\n', if self.ends_at_cr { b'\r' } else { b'\n' }, window);
            let line = &window[..end.unwrap_or(window.len())];
            if RECORD_BYTES_MAX < line.len() {
                return Err(self.text.too_long("line"));
            }
            if end.is_some() || self.text.is_whole() {
                let length = line.strip_suffix(b"\r").unwrap_or(line).len();
                return Ok((!window.is_empty()).then_some(length));
            }
            self.text.extend()?;
        }
    }
}

impl Decoder for LineDecoder {
    fn gather(&mut self, draft: &mut Draft) -> Result<Step, FileError> {
        let Some(length) = self.find_line()? else { return Ok(Step::End) };
        let (line, rest) = self.text.window().split_at(length);
        if !line.is_empty() || self.options.keep_empty_rows {
            match str::from_utf8(line) {
                Ok(line) => self.lines.append_value(line),
                Err(_) => {
                    self.lines.append_value(String::from_utf8_lossy(line));
                    self.has_replaced = true;
                }
            }
            draft.accept(self.text.line(), length);
        }
        self.text.consume(length + line_end_bytes(rest), 1);
        Ok(Step::More)
    }

    fn finish(&mut self, _: &mut Draft) -> Result<ChunkRows, FileError> {
        let lines: ArrayRef = Arc::new(self.lines.finish());
        let columns = self.mapping.columns.iter().zip(self.output.fields());
        let arrays = columns.map(|((_, source), field)| match source {
            Some(_) => Arc::clone(&lines),
            None => new_null_array(field.data_type(), lines.len()),
        });
        let batch = RecordBatch::try_new(Arc::clone(&self.output), arrays.collect());
        batch.map(ChunkRows::Batch).map_err(|error| self.text.invalid(error))
    }

    fn notices(&self) -> Vec<String> {
        let replaced = self.has_replaced.then(|| "bytes that are not UTF-8 became U+FFFD".into());
        self.text.encoding_notice(self.options.spelling).into_iter().chain(replaced).collect()
    }
}
