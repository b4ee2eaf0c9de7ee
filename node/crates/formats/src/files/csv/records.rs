//! Splits delimited text into records and cells.
//!
//! A cell without escapes is a span of its record. `csv_core` unescapes the others. It accepts any
//! input, so its reading of a cell is checked against the cell's text.

use csv_core::{ReadFieldResult, ReaderBuilder};

use crate::files::error::FileError;
use crate::files::options::{ReadOptions, Spelling};
use crate::files::text::{RECORD_BYTES_MAX, Text, count_lines, line_end_bytes, not_utf8};

/// The maximum number of columns of a file, as in a spreadsheet.
pub(super) const CELLS_MAX: usize = 16_384;

/// The way in which a file separates its cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Dialect {
    pub delimiter: u8,
    pub quote: Option<u8>,
    /// Whether the spaces at the start of a cell belong to the delimiter.
    pub is_padded: bool,
}

/// The place of a cell's value in a text.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cell {
    pub start: u32,
    pub end: u32,
    pub is_quoted: bool,
}

impl Cell {
    fn new(start: usize, end: usize, is_quoted: bool) -> Cell {
        // The window of a text is far smaller than 4 GiB.
        Cell { start: start as u32, end: end as u32, is_quoted }
    }

    #[inline]
    pub fn of(self, text: &str) -> &str {
        &text[self.start as usize..self.end as usize]
    }
}

/// A row as the file has it.
#[derive(Clone, Debug, Default)]
pub(super) struct Record {
    /// The line in which the record starts.
    pub line: u64,
    /// The record without its line end, followed by the values of its cells with escapes.
    pub text: String,
    /// The length of the record within `text`.
    pub length: usize,
    /// The first [`CELLS_MAX`] cells. There are none if the record has a fault.
    pub cells: Vec<Cell>,
    pub cell_count: usize,
    /// The reason why the record cannot be split.
    pub fault: Option<String>,
}

impl Record {
    pub fn original(&self) -> &str {
        &self.text[..self.length]
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &str> + ExactSizeIterator {
        self.cells.iter().map(|cell| cell.of(&self.text))
    }

    /// Returns true if the record has nothing but delimiters and spaces.
    #[inline]
    pub fn is_blank(&self) -> bool {
        let is_blank = |cell: &Cell| !cell.is_quoted && cell.of(&self.text).trim_ascii().is_empty();
        self.fault.is_none() && self.cells.iter().all(is_blank)
    }
}

/// The reason why a scan found no well-formed record.
enum Stop {
    /// The record goes beyond the window.
    Incomplete,
    /// The quote at this index is not closed within the window.
    Unclosed(usize),
    /// The cell between these indices has text after its closing quote.
    Stray(usize, usize),
}

pub(super) struct Records {
    pub text: Text,
    scanner: Scanner,
    spelling: Spelling,
}

impl Records {
    pub fn new(text: Text, dialect: Dialect, options: &ReadOptions) -> Records {
        Records { text, scanner: Scanner::new(dialect), spelling: options.spelling }
    }

    /// Reads the next record. Returns false at the end of the text.
    pub fn read(&mut self, record: &mut Record) -> Result<bool, FileError> {
        let Some((length, is_well_formed)) = self.scan(record)? else { return Ok(false) };
        let (bytes, rest) = self.text.window().split_at(length);
        (record.line, record.fault) = (self.text.line(), None);
        record.text.clear();
        let unescaped = &self.scanner.unescaped;
        let unescaped = if unescaped.is_empty() { Ok("") } else { str::from_utf8(unescaped) };
        match (str::from_utf8(bytes), unescaped) {
            (Ok(text), Ok(unescaped)) if is_well_formed => {
                record.text.extend([text, unescaped]);
                record.length = length;
            }
            _ => {
                record.text.push_str(&String::from_utf8_lossy(bytes));
                record.length = record.text.len();
                record.cells.clear();
                record.fault = Some(match is_well_formed {
                    true => not_utf8(self.spelling),
                    false => format!("a cell has text after its closing quote; {}", self.remedy()),
                });
            }
        }
        let inner_lines = if self.scanner.has_quotes { count_lines(bytes) } else { 0 };
        self.text.consume(length + line_end_bytes(rest), inner_lines + 1);
        Ok(true)
    }

    /// Returns the length of the next record, and whether its quotes are in order.
    fn scan(&mut self, record: &mut Record) -> Result<Option<(usize, bool)>, FileError> {
        loop {
            let (window, is_whole) = (self.text.window(), self.text.is_whole());
            if window.is_empty() && is_whole {
                return Ok(None);
            }
            let is_last_try = is_whole || RECORD_BYTES_MAX < window.len();
            let found = match self.scanner.scan(window, is_whole, record) {
                Ok(length) => Some((length, true)),
                Err(Stop::Unclosed(at)) if is_last_try => return Err(self.unclosed(at)),
                // The quote that seems to close the cell most likely opens one in a later row.
                Err(Stop::Stray(at, end)) if count_lines(&window[at..end]) != 0 => {
                    return Err(self.unclosed(at));
                }
                Err(Stop::Stray(_, end)) => memchr::memchr2(b'\n', b'\r', &window[end..])
                    .map(|rest| end + rest)
                    .or(is_whole.then_some(window.len()))
                    .map(|length| (length, false)),
                Err(Stop::Incomplete | Stop::Unclosed(_)) => None,
            };
            match found {
                Some((length, _)) if length <= RECORD_BYTES_MAX => return Ok(found),
                None if !is_last_try => self.text.extend()?,
                Some(_) | None => return Err(self.text.too_long("row")),
            }
        }
    }

    fn unclosed(&self, at: usize) -> FileError {
        let window = self.text.window();
        let line = self.text.line() + count_lines(&window[..at]);
        let within = match RECORD_BYTES_MAX < window.len() {
            true => format!(" within the {} MiB that a row may have", (RECORD_BYTES_MAX + 1) >> 20),
            false => String::new(),
        };
        let remedy = self.remedy();
        self.text.invalid(format!("the quote of line {line} is never closed{within}; {remedy}"))
    }

    fn remedy(&self) -> String {
        format!("if quotes are ordinary text, give {}", self.spelling.option("quote", "none"))
    }
}

struct Scanner {
    dialect: Dialect,
    /// For each byte, whether it ends an unquoted cell.
    ends_cell: [bool; 256],
    unescaper: csv_core::Reader,
    /// The values of the record's cells with escapes.
    unescaped: Vec<u8>,
    /// The indices of those cells.
    escaped_cells: Vec<usize>,
    has_quotes: bool,
}

impl Scanner {
    fn new(dialect: Dialect) -> Scanner {
        let Dialect { delimiter, quote, .. } = dialect;
        Scanner {
            dialect,
            ends_cell: std::array::from_fn(|byte| {
                [delimiter, b'\n', b'\r'].contains(&(byte as u8))
            }),
            unescaper: ReaderBuilder::new()
                .delimiter(delimiter)
                .quote(quote.unwrap_or(b'"'))
                .build(),
            unescaped: Vec::new(),
            escaped_cells: Vec::new(),
            has_quotes: false,
        }
    }

    /// Finds the cells of the record at the start of `window`, and returns the record's length.
    fn scan(&mut self, window: &[u8], is_whole: bool, record: &mut Record) -> Result<usize, Stop> {
        record.cells.clear();
        record.cell_count = 0;
        self.unescaped.clear();
        self.escaped_cells.clear();
        self.has_quotes = false;
        let mut at = 0;
        loop {
            if self.dialect.is_padded {
                at += window[at..].iter().take_while(|&&byte| byte == b' ').count();
            }
            let (cell, end) = match window.get(at) {
                Some(&first) if Some(first) == self.dialect.quote => {
                    self.quoted(window, at, is_whole, record.cell_count)?
                }
                _ => {
                    let end = self.cell_end(window, at);
                    (Cell::new(at, end, false), end)
                }
            };
            if record.cell_count < CELLS_MAX {
                record.cells.push(cell);
            }
            record.cell_count += 1;
            at = end;
            match window.get(end) {
                Some(&byte) if byte == self.dialect.delimiter => at += 1,
                None if !is_whole => return Err(Stop::Incomplete),
                Some(_) | None => break,
            }
        }
        // The unescaped values follow the record in its text.
        for &index in &self.escaped_cells {
            let cell = &mut record.cells[index];
            (cell.start, cell.end) = (cell.start + at as u32, cell.end + at as u32);
        }
        Ok(at)
    }

    /// Returns the end of the unquoted cell that starts at `at`. Cells are too short for `memchr`
    /// to pay off, so eight bytes are compared at a time.
    #[inline]
    fn cell_end(&self, window: &[u8], mut at: usize) -> usize {
        const ONES: u64 = u64::from_le_bytes([1; 8]);
        while let Some(word) = window[at..].first_chunk() {
            let word = u64::from_le_bytes(*word);
            // The lowest byte that equals `byte` gets its high bit set, and no lower one does.
            let equal = |byte: u8| {
                let difference = word ^ (ONES * u64::from(byte));
                difference.wrapping_sub(ONES) & !difference & (ONES << 7)
            };
            let found = equal(self.dialect.delimiter) | equal(b'\n') | equal(b'\r');
            if found != 0 {
                return at + found.trailing_zeros() as usize / 8;
            }
            at += 8;
        }
        at + window[at..].iter().take_while(|byte| !self.ends_cell(**byte)).count()
    }

    #[inline]
    fn ends_cell(&self, byte: u8) -> bool {
        self.ends_cell[usize::from(byte)]
    }

    /// Reads the cell whose opening quote is at `start`. Also returns the index after the cell.
    fn quoted(
        &mut self,
        window: &[u8],
        start: usize,
        is_whole: bool,
        index: usize,
    ) -> Result<(Cell, usize), Stop> {
        self.has_quotes = true;
        let quote = window[start];
        let inner = memchr::memchr(quote, &window[start + 1..]).ok_or(Stop::Unclosed(start))?;
        let closing = start + 1 + inner;
        if window.get(closing + 1).is_none_or(|&byte| self.ends_cell(byte)) {
            return Ok((Cell::new(start + 1, closing, true), closing + 1));
        }
        let value_start = self.unescaped.len();
        let ended = self.unescape(&window[start..]);
        let end = ended.map_or(window.len(), |length| start + length);
        let written = &window[start..end];
        let padding = written.iter().rev().take_while(|&&byte| byte == b' ').count();
        let written = &written[..written.len() - padding];
        self.unescaped.truncate(self.unescaped.len() - padding);
        // A well-formed cell is its value with each quote doubled, between two quotes.
        let value = &self.unescaped[value_start..];
        let expected = value.len() + memchr::memchr_iter(quote, value).count() + 2;
        match (written.len() == expected && written.last() == Some(&quote), ended) {
            (true, _) if index < CELLS_MAX => self.escaped_cells.push(index),
            (true, _) => {}
            (false, None) if !is_whole || written.len() + 1 == expected => {
                return Err(Stop::Unclosed(start));
            }
            (false, _) => return Err(Stop::Stray(start, end)),
        }
        Ok((Cell::new(value_start, self.unescaped.len(), true), end))
    }

    /// Appends the value of the cell at the start of `input` to `unescaped`. Returns the length of
    /// the cell, or `None` if it reaches the end of the input.
    fn unescape(&mut self, input: &[u8]) -> Option<usize> {
        self.unescaper.reset();
        let (mut piece, mut at) = ([0; 256], 0);
        while at < input.len() {
            let (result, read, written) = self.unescaper.read_field(&input[at..], &mut piece);
            self.unescaped.extend_from_slice(&piece[..written]);
            at += read;
            if let ReadFieldResult::Field { .. } = result {
                return Some(at - 1);
            }
        }
        None
    }
}
