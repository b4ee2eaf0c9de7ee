//! Reads the cells of a table as text, for inference.

use arrow::array::StringArray;

use super::style::{self, Style};
use super::table::Table;
use crate::files::chunks::{CHUNK_BYTES, Draft, Step, rows_max};
use crate::files::error::FileError;
use crate::files::marks::MarkEvidence;
use crate::names::column_names;
use crate::rows::ValueStyle;

/// The usual number of rows in [`Cells`].
const CHUNK_ROWS: usize = 8_192;

/// Consecutive rows of a table.
#[derive(Debug)]
pub struct Cells {
    /// The text of each column. Empty unquoted cells and those that the options name are null.
    pub columns: Vec<StringArray>,
    /// The way in which the file writes its values, as far as it is known.
    pub style: ValueStyle,
    /// What the reader has guessed or left out so far.
    pub notices: Vec<String>,
}

pub(in crate::files) struct CellReader {
    table: Table,
    style: Style,
}

impl CellReader {
    pub(super) fn new(table: Table) -> CellReader {
        CellReader { style: Style::new(&table.options), table }
    }

    /// Returns the names that a stream for this table should have.
    pub fn names(&self) -> Vec<String> {
        let headers: Vec<&str> = self.table.layout.headers.iter().map(String::as_str).collect();
        column_names(&headers).split_off(self.columns().start)
    }

    /// Reads the next rows, leaving out malformed ones. Returns `None` at the end.
    pub fn read(&mut self) -> Result<Option<Cells>, FileError> {
        self.gather()?;
        if self.table.row_count() == 0 {
            return Ok(None);
        }
        // Between commas, a quoted `1,2` is as likely to be a list as a number, so it stays text.
        if self.table.layout.dialect.delimiter != b',' && !self.style.is_mark_settled() {
            let numbers = self.number_columns();
            self.style.settle_mark(&mut self.table, &numbers, &[])?;
        }
        let columns = self.columns().map(|column| self.table.texts(column).collect()).collect();
        let notices = self.style.notices(&self.table);
        Ok(Some(Cells { columns, style: self.style.values, notices }))
    }

    /// Reads the first rows for what they say about the decimal mark.
    pub fn mark_evidence(mut self) -> Result<MarkEvidence, FileError> {
        self.gather()?;
        let numbers = self.number_columns();
        style::mark_evidence(&mut self.table, &numbers)
    }

    fn gather(&mut self) -> Result<(), FileError> {
        self.table.clear();
        let rows_max = rows_max(CHUNK_ROWS, self.table.width());
        let mut draft = Draft::default();
        while self.table.gather(&mut draft)? == Step::More {
            draft.bad_rows.clear();
            if self.table.row_count() == 0 {
                draft.bytes = 0;
            } else if self.table.row_count() == rows_max || CHUNK_BYTES <= draft.bytes {
                break;
            }
        }
        Ok(())
    }

    fn number_columns(&self) -> Vec<usize> {
        self.columns().filter(|&at| self.has_numbers(at)).collect()
    }

    fn columns(&self) -> std::ops::Range<usize> {
        usize::from(self.table.layout.has_index)..self.table.width()
    }

    fn has_numbers(&self, column: usize) -> bool {
        let is_numeric =
            |letter: char| letter.is_ascii_digit() || "+-.,'eE \u{a0}".contains(letter);
        self.table.values(column).flatten().all(|value| value.chars().all(is_numeric))
    }
}
