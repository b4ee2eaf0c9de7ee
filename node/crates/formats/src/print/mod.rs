//! Prints query results as an aligned table, CSV, JSON or NDJSON.
//!
//! Numbers are unquoted and times are ISO 8601. A null is an empty field in CSV, `null` in JSON and
//! `NULL` in a table. CSV and JSON output can be appended to a stream again; see `values.rs`.
//! A table shows control characters as escapes.

mod csv;
mod escape;
mod values;

use std::io::{self, Write};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::error::ArrowError;
use arrow::json;
use arrow::json::writer::{JsonArray, LineDelimited};
use arrow::util::display::{ArrayFormatter, FormatOptions};

use self::csv::Dialect;
pub use self::escape::{escaped, escaped_lines};

/// The output format of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Aligned columns, for terminals.
    Table,
    /// A header line, then one line per row.
    Csv,
    /// CSV with a byte-order mark, and an apostrophe before text that begins like a formula.
    Spreadsheet,
    /// One array of objects.
    Json,
    /// One object per line.
    NdJson,
}

impl std::str::FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Format, String> {
        match text {
            "table" => Ok(Format::Table),
            "csv" => Ok(Format::Csv),
            "spreadsheet" => Ok(Format::Spreadsheet),
            "json" => Ok(Format::Json),
            "ndjson" => Ok(Format::NdJson),
            _ => Err(format!(
                "unknown format \"{text}\"; expected table, csv, spreadsheet, json or ndjson"
            )),
        }
    }
}

/// The number of characters after which a table truncates a value with `…`.
const VALUE_CHARS_MAX: usize = 120;

/// Writes one result, batch by batch. CSV and NDJSON are streamed; tables and JSON arrays are
/// buffered until [`Printer::finish`].
#[derive(Debug)]
pub struct Printer {
    format: Format,
    schema: SchemaRef,
    kept: Vec<RecordBatch>,
    row_count: u64,
    has_header: bool,
}

impl Printer {
    /// Creates a printer for a result with this schema.
    pub fn new(format: Format, schema: SchemaRef) -> Printer {
        Printer { format, schema, kept: Vec::new(), row_count: 0, has_header: false }
    }

    /// Returns the number of rows received so far.
    pub fn row_count(&self) -> u64 {
        self.row_count
    }

    /// Returns the buffered batches. For a table, these are all rows so far.
    pub fn kept(&self) -> &[RecordBatch] {
        &self.kept
    }

    /// Writes or buffers the next batch.
    pub fn batch(&mut self, batch: &RecordBatch, out: &mut dyn Write) -> io::Result<()> {
        self.row_count += u64::try_from(batch.num_rows()).expect("a usize has at most 64 bits");
        let batch = &values::with_intervals(batch).map_err(io_error)?;
        match self.format {
            Format::Table | Format::Json => self.kept.push(batch.clone()),
            Format::Csv | Format::Spreadsheet => self.write_csv(batch, out).map_err(io_error)?,
            Format::NdJson => write_json::<LineDelimited>(&[batch], out).map_err(io_error)?,
        }
        Ok(())
    }

    /// Writes the buffered rows and any trailer. Writes nothing for a result without columns, such
    /// as that of `CREATE STREAM`.
    pub fn finish(mut self, out: &mut dyn Write) -> io::Result<()> {
        if self.schema.fields().is_empty() {
            return Ok(());
        }
        match self.format {
            Format::Table => {
                let text = table(&self.schema, &self.kept).map_err(io_error)?;
                out.write_all(text.as_bytes())
            }
            Format::Json => {
                let batches: Vec<&RecordBatch> = self.kept.iter().collect();
                write_json::<JsonArray>(&batches, out).map_err(io_error)?;
                out.write_all(b"\n")
            }
            Format::Csv | Format::Spreadsheet if !self.has_header => {
                let none = RecordBatch::new_empty(Arc::clone(&self.schema));
                self.write_csv(&none, out).map_err(io_error)
            }
            Format::Csv | Format::Spreadsheet | Format::NdJson => Ok(()),
        }
    }

    /// Writes rows as CSV. The header precedes the first batch.
    fn write_csv(&mut self, batch: &RecordBatch, out: &mut dyn Write) -> Result<(), ArrowError> {
        let dialect =
            if self.format == Format::Spreadsheet { Dialect::Spreadsheet } else { Dialect::Exact };
        if !self.has_header {
            csv::write_header(batch.schema_ref(), dialect, out)?;
            self.has_header = true;
        }
        csv::write_rows(batch, dialect, out)
    }
}

/// Formats a complete result.
pub fn to_text(format: Format, schema: &SchemaRef, batches: &[RecordBatch]) -> io::Result<String> {
    let mut out = Vec::new();
    let mut printer = Printer::new(format, Arc::clone(schema));
    for batch in batches {
        printer.batch(batch, &mut out)?;
    }
    printer.finish(&mut out)?;
    String::from_utf8(out).map_err(|error| io::Error::other(error.to_string()))
}

/// Formats rows as the values of Kafka records: NDJSON in which NaN and the infinities are strings.
pub fn to_record_values(rows: &RecordBatch) -> Result<Vec<u8>, ArrowError> {
    let builder = values::json().with_encoder_factory(Arc::new(values::RecordEncoders));
    let mut writer = builder.build::<_, LineDelimited>(Vec::new());
    writer.write(&values::with_intervals(rows)?)?;
    writer.finish()?;
    Ok(writer.into_inner())
}

fn io_error(error: ArrowError) -> io::Error {
    match error {
        ArrowError::IoError(_, inner) => inner,
        other => io::Error::other(other.to_string()),
    }
}

fn is_number(data_type: &DataType) -> bool {
    data_type.is_numeric()
}

fn table(schema: &SchemaRef, batches: &[RecordBatch]) -> Result<String, ArrowError> {
    let mut columns: Vec<Vec<String>> = Vec::with_capacity(schema.fields().len());
    for (index, field) in schema.fields().iter().enumerate() {
        let mut column = vec![escaped(field.name()).into_owned()];
        for batch in batches {
            let options = FormatOptions::new().with_null("NULL").with_display_error(true);
            let array = batch.column(index);
            let array = values::byte_texts(array).unwrap_or_else(|| Arc::clone(array));
            let formatter = ArrayFormatter::try_new(array.as_ref(), &options)?;
            column.extend(
                (0..batch.num_rows()).map(|row| shorten(&formatter.value(row).to_string())),
            );
        }
        columns.push(column);
    }
    let widths: Vec<usize> = columns
        .iter()
        .map(|column| column.iter().map(|value| value.chars().count()).max().unwrap_or(0))
        .collect();
    let row_count = columns.first().map_or(0, |column| column.len() - 1);
    let mut text = String::new();
    for row in 0..=row_count {
        let mut line = String::new();
        for (index, column) in columns.iter().enumerate() {
            let is_right = row != 0 && is_number(schema.field(index).data_type());
            let value = &column[row];
            let padding = " ".repeat(widths[index] - value.chars().count());
            line.push_str(if index == 0 { " " } else { " | " });
            if is_right {
                line.push_str(&padding);
                line.push_str(value);
            } else {
                line.push_str(value);
                line.push_str(&padding);
            }
        }
        text.push_str(line.trim_end());
        text.push('\n');
        if row == 0 {
            let rules: Vec<String> = widths.iter().map(|width| "-".repeat(width + 2)).collect();
            text.push_str(&rules.join("+"));
            text.push('\n');
        }
    }
    let noun = if row_count == 1 { "row" } else { "rows" };
    text.push_str(&format!("({row_count} {noun})\n"));
    Ok(text)
}

/// Truncates a long value and escapes control characters, so that it fits on one line.
fn shorten(value: &str) -> String {
    let mut short: String = value.chars().take(VALUE_CHARS_MAX).collect();
    if short.len() < value.len() {
        short.push('…');
    }
    escaped(&short).into_owned()
}

fn write_json<F: json::writer::JsonFormat>(
    batches: &[&RecordBatch],
    out: &mut dyn Write,
) -> Result<(), ArrowError> {
    let mut writer = values::json().build::<_, F>(out);
    writer.write_batches(batches)?;
    writer.finish()
}
