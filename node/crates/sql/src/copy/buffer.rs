//! Collects the rows of a `COPY` as text, and converts them to the stream's types.

use std::collections::BTreeMap;

use alluvium_formats::columns;
use alluvium_formats::rows::{self, BadRow, BadValue, ValueStyle};
use arrow::array::{BooleanArray, RecordBatch, StringBuilder};
use arrow::compute::filter_record_batch;

use super::{CopyBatch, CopyIn};
use crate::error::SqlError;

/// Maximum number of rows in a batch.
const BATCH_ROWS: usize = 20_000;

/// Maximum bytes of text in a batch. The converted columns are never much larger.
const BATCH_BYTES: usize = 4 << 20;

/// The rows of the next batch.
#[derive(Debug, Default)]
pub(super) struct RowBuffer {
    columns: Vec<StringBuilder>,
    /// The line on which each row begins.
    lines: Vec<u64>,
    /// Each row as it was sent, if the stream has dead letters.
    originals: Vec<String>,
    /// The rows that could not be split into the columns.
    bad: Vec<BadRow>,
    bytes: usize,
}

impl RowBuffer {
    pub fn new(column_count: usize) -> RowBuffer {
        let columns = (0..column_count).map(|_| StringBuilder::new()).collect();
        RowBuffer { columns, ..RowBuffer::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.bad.is_empty()
    }

    pub fn is_full(&self) -> bool {
        BATCH_ROWS <= self.lines.len() + self.bad.len() || BATCH_BYTES <= self.bytes
    }

    /// Adds the row that was parsed from `text`, which begins on `line`.
    pub fn push(
        &mut self,
        copy: &CopyIn,
        line: u64,
        text: &[u8],
        row: &[Option<Vec<u8>>],
    ) -> Result<(), SqlError> {
        self.bytes += text.len().max(row.iter().flatten().map(Vec::len).sum());
        match texts_of(row, self.columns.len()) {
            Ok(values) => {
                if copy.has_dead_letters() {
                    self.originals.push(original(copy, text, &values));
                }
                for (column, value) in self.columns.iter_mut().zip(values) {
                    column.append_option(value);
                }
                self.lines.push(line);
            }
            Err(reason) if copy.has_dead_letters() => {
                let row = original(copy, text, &[]);
                self.bad.push(BadRow { position: line, column: None, reason, row });
            }
            Err(reason) => return Err(copy.error_at(line, &reason)),
        }
        Ok(())
    }

    /// Parses the values. The first bad row is an error unless the stream has dead letters.
    pub fn convert(mut self, copy: &CopyIn, style: &ValueStyle) -> Result<CopyBatch, SqlError> {
        let mut faults: BTreeMap<usize, BadValue> = BTreeMap::new();
        let mut columns = Vec::with_capacity(self.columns.len());
        for (index, texts) in self.columns.iter_mut().enumerate() {
            let column = copy.column(index);
            let (values, bad) = rows::parse_texts_or_null(&texts.finish(), column, style);
            for bad in bad {
                faults.entry(bad.row).or_insert(bad);
            }
            columns.push((&column.name, values, true));
        }
        let batch = RecordBatch::try_from_iter_with_nullable(columns)
            .map_err(|error| SqlError::internal(error.to_string()))?;
        if copy.has_dead_letters() {
            return self.set_aside(&batch, faults);
        }
        if let Some((row, bad)) = faults.pop_first() {
            let reason = format!("column \"{}\": {}", bad.column, reason_of(&bad));
            return Err(copy.error_at(self.lines[row], &reason));
        }
        Ok(CopyBatch { rows: self.complete(copy, batch)?, bad: Vec::new() })
    }

    /// Adds the omitted columns and checks NOT NULL, unless the node must compute columns first.
    fn complete(&self, copy: &CopyIn, batch: RecordBatch) -> Result<RecordBatch, SqlError> {
        let schema = &copy.stream.definition.schema;
        if !rows::is_direct(schema) {
            return Ok(batch);
        }
        rows::conform(&columns::log_schema(schema), schema, batch).map_err(|error| {
            match error.row().zip(error.column()) {
                Some((row, column)) => {
                    let reason = format!("column \"{column}\": {}", error.reason());
                    copy.error_at(self.lines[row as usize], &reason)
                }
                None => SqlError::invalid(format!("COPY: {error}")).classified(),
            }
        })
    }

    fn set_aside(
        mut self,
        batch: &RecordBatch,
        faults: BTreeMap<usize, BadValue>,
    ) -> Result<CopyBatch, SqlError> {
        let is_good: Vec<bool> =
            (0..self.lines.len()).map(|row| !faults.contains_key(&row)).collect();
        self.bad.extend(faults.into_iter().map(|(row, bad)| BadRow {
            position: self.lines[row],
            reason: reason_of(&bad),
            column: Some(bad.column),
            row: std::mem::take(&mut self.originals[row]),
        }));
        self.bad.sort_by_key(|row| row.position);
        let good = rows::with_positions(batch.clone(), "COPY", self.lines);
        let rows = filter_record_batch(&good, &BooleanArray::from(is_good))
            .map_err(|error| SqlError::internal(error.to_string()))?;
        Ok(CopyBatch { rows, bad: self.bad })
    }
}

fn texts_of(row: &[Option<Vec<u8>>], wanted: usize) -> Result<Vec<Option<&str>>, String> {
    if row.len() != wanted {
        return Err(format!("a row has {} values, expected {wanted}", row.len()));
    }
    let texts = row.iter().map(|value| value.as_deref().map(std::str::from_utf8).transpose());
    texts.collect::<Result<_, _>>().map_err(|_| "a value is not UTF-8".into())
}

/// Returns a row's line without its terminator. A binary row is shown as its values.
fn original(copy: &CopyIn, text: &[u8], values: &[Option<&str>]) -> String {
    if copy.is_binary() {
        return values.iter().map(|value| value.unwrap_or("\\N")).collect::<Vec<_>>().join("\t");
    }
    String::from_utf8_lossy(text).trim_end_matches(['\r', '\n']).to_owned()
}

fn reason_of(bad: &BadValue) -> String {
    let remedy = "; give COPY the option DATE_ORDER dmy or DATE_ORDER mdy";
    format!("{}{}", bad.reason, if bad.is_ambiguous_date { remedy } else { "" })
}
