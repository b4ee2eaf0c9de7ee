//! Reads the rows of a table and holds the cells of a chunk by column.

use super::layout::Layout;
use super::records::{Cell, Record, Records};
use crate::files::chunks::{Draft, Step};
use crate::files::error::FileError;
use crate::files::input::{Input, Source};
use crate::files::options::ReadOptions;
use crate::files::text::Text;

/// The length of the text of a pipe that is searched for a value that settles an ambiguity.
const LOOKAHEAD_BYTES: usize = 16 << 20;

/// Returns true for the words with which R, pandas, spreadsheets and databases write a missing
/// value. They are null in every column that is not text.
#[must_use]
#[inline]
pub fn is_null_word(text: &str) -> bool {
    matches!(
        text,
        "NA" | "N/A" | "n/a" | "#N/A" | "<NA>" | "NaT" | "NULL" | "null" | "None" | "\\N"
    )
}

pub(super) struct Table {
    pub layout: Layout,
    pub options: ReadOptions,
    /// Whether an empty row has been skipped that could have been a row of nulls.
    pub has_skipped: bool,
    /// The line of the header, if titles above it have been skipped.
    pub header_line: Option<u64>,
    pub records: Records,
    /// The source, if it can be read a second time.
    source: Option<Source>,
    record: Record,
    /// The text of the gathered rows.
    text: String,
    /// The place of each gathered row in `text`.
    rows: Vec<std::ops::Range<usize>>,
    columns: Vec<Vec<Cell>>,
}

impl Table {
    pub fn new(
        mut text: Text,
        layout: Layout,
        source: Option<Source>,
        options: &ReadOptions,
    ) -> Result<Table, FileError> {
        text.skip_lines(layout.head_lines)?;
        Ok(Table {
            header_line: (layout.title_count != 0).then(|| text.line() - 1),
            records: Records::new(text, layout.dialect, options),
            columns: vec![Vec::new(); layout.headers.len()],
            layout,
            options: options.clone(),
            has_skipped: false,
            source,
            record: Record::default(),
            text: String::new(),
            rows: Vec::new(),
        })
    }

    pub fn width(&self) -> usize {
        self.columns.len()
    }

    /// Adds the next record to the chunk.
    pub fn gather(&mut self, draft: &mut Draft) -> Result<Step, FileError> {
        if !self.records.read(&mut self.record)? {
            return Ok(Step::End);
        }
        let (record, width) = (&self.record, self.columns.len());
        let is_complete = record.cell_count == width;
        // In a table of one column, spaces are a value.
        if record.is_blank() && !(is_complete && width == 1 && record.length != 0) {
            self.has_skipped |= is_complete && !self.options.keep_empty_rows;
            if !(is_complete && self.options.keep_empty_rows) {
                return Ok(Step::More);
            }
        }
        if let Some(reason) = self.fault() {
            draft.refuse(record.line, reason, record.original().into());
            return Ok(Step::More);
        }
        let base = self.text.len();
        self.text.push_str(&record.text);
        self.rows.push(base..base + record.length);
        for (column, cell) in self.columns.iter_mut().zip(&record.cells) {
            let (start, end) = (cell.start + base as u32, cell.end + base as u32);
            column.push(Cell { start, end, ..*cell });
        }
        draft.accept(record.line, record.text.len());
        Ok(Step::More)
    }

    /// Returns the reason why the current record is not a row of the table.
    #[inline]
    fn fault(&self) -> Option<String> {
        let (record, width) = (&self.record, self.columns.len());
        let count = record.cell_count;
        let is_padded = || {
            count == self.layout.padded_width
                && record.values().skip(width).all(|value| value.trim().is_empty())
        };
        if record.fault.is_some() || count == width || is_padded() {
            return record.fault.clone();
        }
        let cells = if count == 1 { "cell" } else { "cells" };
        let hint = if width < count { "; quote the cells that contain the delimiter" } else { "" };
        Some(format!("the row has {count} {cells}, but the table is {width} wide{hint}"))
    }

    /// Forgets the gathered rows.
    pub fn clear(&mut self) {
        self.text.clear();
        self.rows.clear();
        self.columns.iter_mut().for_each(Vec::clear);
    }

    pub fn row_count(&self) -> usize {
        self.rows.len()
    }

    /// Returns a gathered row as the file has it.
    pub fn original(&self, row: usize) -> &str {
        &self.text[self.rows[row].clone()]
    }

    /// Returns the gathered cells of a column as text. An unquoted cell is null if it is empty or
    /// the options say so.
    #[inline]
    pub fn texts(&self, column: usize) -> impl ExactSizeIterator<Item = Option<&str>> + Clone {
        let is_trimmed = self.options.trim == Some(true);
        self.columns[column].iter().map(move |cell| {
            let text = cell.of(&self.text);
            if cell.is_quoted {
                return Some(text);
            }
            let text = if is_trimmed { text.trim() } else { text };
            let is_null = text.is_empty() || self.options.nulls.iter().any(|null| null == text);
            (!is_null).then_some(text)
        })
    }

    /// Returns the gathered cells of a column that is not text, in which more cells are null.
    #[inline]
    pub fn values(&self, column: usize) -> impl ExactSizeIterator<Item = Option<&str>> + Clone {
        self.texts(column).map(|text| {
            text.filter(|text| {
                text.as_bytes().first().is_some_and(u8::is_ascii_digit)
                    || !(text.trim_ascii().is_empty() || is_null_word(text.trim_ascii()))
            })
        })
    }

    /// Returns the first result of `test` for the cells of `columns` in the rest of the file. Of a
    /// pipe, only the next [`LOOKAHEAD_BYTES`] are searched.
    pub fn search_ahead<T>(
        &mut self,
        columns: &[usize],
        test: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, FileError> {
        let read = &mut self.records.text;
        let text = match &self.source {
            Some(source) => {
                let mut text = Text::open(Input::open(source.clone())?, &self.options)?;
                text.skip_lines(read.line().saturating_sub(text.line()))?;
                text
            }
            None => {
                let ahead = read.peek_lines(LOOKAHEAD_BYTES)?.to_vec();
                Text::of(read.path(), ahead)
            }
        };
        let mut records = Records::new(text, self.layout.dialect, &self.options);
        let mut record = Record::default();
        // An error ends the search. It is reported when the rows before it have been read.
        while let Ok(true) = records.read(&mut record) {
            if (self.width()..=self.layout.padded_width).contains(&record.cells.len()) {
                let mut values = columns.iter().map(|&at| record.cells[at].of(&record.text).trim());
                if let Some(found) = values.find_map(&test) {
                    return Ok(Some(found));
                }
            }
        }
        Ok(None)
    }
}
