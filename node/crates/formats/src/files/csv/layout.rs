//! Detects the delimiter and the header of a table from its first lines.
//!
//! Each delimiter is tried. The best gives a header with the most names of the stream, if there is
//! a stream, and then the most rows as wide as the header.

use std::collections::{BTreeMap, HashSet};

use alluvium_core::schema::StreamSchema;

use super::records::{CELLS_MAX, Dialect, Record, Records};
use crate::files::error::FileError;
use crate::files::mapping::letters;
use crate::files::options::ReadOptions;
use crate::files::text::Text;
use crate::rows::{DecimalMark, TextKind, ValueStyle, decimal_mark_of, probe};

const DELIMITERS: [u8; 4] = *b",;\t|";

/// The number of records that detection looks at.
const SAMPLE_RECORDS: usize = 200;

/// The shape of a table.
#[derive(Clone, Debug)]
pub(in crate::files) struct Layout {
    pub(super) dialect: Dialect,
    /// The name of each column. It is empty if the file gives none.
    pub(super) headers: Vec<String>,
    /// Whether the first column is the index that pandas or R wrote.
    pub(super) has_index: bool,
    /// The number of cells that a row may have instead of one per column. The surplus is empty.
    pub(super) padded_width: usize,
    /// The number of lines before the first row, counted from the start of the sample.
    pub(super) head_lines: u64,
    /// The number of rows with text above the header.
    pub(super) title_count: usize,
    /// Whether the text is a table beyond doubt, for a file whose name does not say so.
    pub is_evident: bool,
}

/// The sample as one delimiter splits it.
struct Reading {
    dialect: Dialect,
    /// The records that are not blank, each with the number of the line after it.
    records: Vec<(Record, u64)>,
    /// The index of the header, or of the first row if there is no header.
    top: usize,
    /// The number of the stream's names in that record.
    matches: usize,
    /// The error that ended the sample.
    failure: Option<FileError>,
}

impl Layout {
    /// Detects the layout without consuming text.
    pub fn detect(
        text: &mut Text,
        schema: Option<&StreamSchema>,
        options: &ReadOptions,
    ) -> Result<Layout, FileError> {
        if options.delimiter.is_some() && options.delimiter == options.quote {
            return Err(text.invalid("the delimiter and the quote must differ"));
        }
        let path = text.path().to_lowercase();
        let usual = if path.contains(".tsv") || path.ends_with(".tab") { b'\t' } else { b',' };
        let sample = text.sample()?.to_vec();
        let announced = announced_delimiter(&sample);
        let known = known_names(schema);
        let read = |delimiter, is_padded| {
            let mut part = Text::of(text.path(), sample.clone());
            part.consume(0, text.line() - 1);
            part.skip_lines(announced.is_some().into())?;
            let is_padded = is_padded && delimiter != b' ';
            let dialect = Dialect { delimiter, quote: options.quote, is_padded };
            Ok(Reading::new(part, dialect, &known, options))
        };
        let given = options.delimiter.or(announced);
        let is_padded = options.trim == Some(true);
        let mut best: Reading = read(given.unwrap_or(usual), is_padded)?;
        for delimiter in DELIMITERS {
            if given.is_none() && delimiter != usual && sample.contains(&delimiter) {
                let other: Reading = read(delimiter, is_padded)?;
                if 1 < other.width() && best.score() < other.score() {
                    best = other;
                }
            }
        }
        if options.trim.is_none() && best.rows_from(best.top).next().is_some_and(is_spaced) {
            best = read(best.dialect.delimiter, true)?;
        }
        if best.records.is_empty() {
            let is_cut = sample.is_empty() && !text.window().is_empty();
            let absent = || text.invalid("there is no header line");
            return Err(if is_cut {
                text.too_long("row")
            } else {
                best.failure.unwrap_or_else(absent)
            });
        }
        best.into_layout(text.line(), schema, options).map_err(|reason| text.invalid(reason))
    }
}

/// Reads the first line `sep=;`, with which Excel names the delimiter.
fn announced_delimiter(sample: &[u8]) -> Option<u8> {
    match *sample {
        [b's', b'e', b'p', b'=', delimiter, b'\r' | b'\n', ..]
        | [b'"', b's', b'e', b'p', b'=', delimiter, b'"', b'\r' | b'\n', ..] => {
            Some(delimiter).filter(|&byte| byte == b'\t' || byte.is_ascii_punctuation())
        }
        _ => None,
    }
}

fn known_names(schema: Option<&StreamSchema>) -> HashSet<String> {
    let columns = schema.iter().flat_map(|schema| schema.columns());
    let names = columns.flat_map(|column| column.options.former_names.iter().chain([&column.name]));
    names.map(|name| letters(name)).filter(|name| !name.is_empty()).collect()
}

/// Returns the number of cells that are not empty.
fn filled(record: &Record) -> usize {
    record.values().filter(|value| !value.trim().is_empty()).count()
}

/// Returns the number of cells up to the last that is not empty.
fn extent(record: &Record) -> usize {
    record.values().rposition(|value| !value.trim().is_empty()).map_or(0, |last| last + 1)
}

/// Returns true if a record has numbers or times and is therefore no header. Years are names.
fn has_values(record: &Record) -> bool {
    record.values().any(|value| match probe(value.trim(), &ValueStyle::default()) {
        TextKind::Integer(number) => !(1_800..2_200).contains(&number),
        TextKind::Text => decimal_mark_of(value) == Some(DecimalMark::Comma),
        TextKind::Boolean => false,
        _ => value.contains(|letter: char| letter.is_ascii_digit()),
    })
}

/// Returns the width of the rows if they all end with empty cells that the header lacks, and
/// otherwise that of the header.
fn padded_width(header_width: usize, rows: &[&Record]) -> usize {
    let [first, _, ..] = rows else { return header_width };
    let is_padded =
        |row: &&Record| row.cell_count == first.cell_count && extent(row) <= header_width;
    if rows.iter().all(is_padded) { header_width.max(first.cell_count) } else { header_width }
}

/// Returns true if the first column has no name and holds row numbers or nothing.
fn has_index(headers: &[String], rows: &[&Record]) -> bool {
    let mut firsts = rows.iter().filter_map(|row| row.values().next());
    matches!(headers, [first, _, ..] if first.is_empty() || first == "Unnamed: 0")
        && firsts.all(|first| first.trim().bytes().all(|byte| byte.is_ascii_digit()))
}

/// Returns true if a space follows each delimiter.
fn is_spaced(record: &Record) -> bool {
    let later = || record.values().skip(1).filter(|value| !value.is_empty());
    later().next().is_some()
        && later().all(|value| value.starts_with(' '))
        && !record.cells.iter().skip(1).any(|cell| cell.is_quoted)
}

impl Reading {
    fn new(
        text: Text,
        dialect: Dialect,
        known: &HashSet<String>,
        options: &ReadOptions,
    ) -> Reading {
        let mut source = Records::new(text, dialect, options);
        let mut reading =
            Reading { dialect, records: Vec::new(), top: 0, matches: 0, failure: None };
        let mut record = Record::default();
        while reading.records.len() < SAMPLE_RECORDS {
            match source.read(&mut record) {
                Ok(true) if record.is_blank() => {}
                Ok(true) => reading.records.push((record.clone(), source.text.line())),
                end => {
                    reading.failure = end.err();
                    break;
                }
            }
        }
        if options.header != Some(false) {
            reading.find_header(known, options.skip_rows.is_none());
        }
        reading
    }

    fn rows_from(&self, first: usize) -> impl Iterator<Item = &Record> + Clone {
        self.records.iter().skip(first).map(|(record, _)| record)
    }

    fn find_header(&mut self, known: &HashSet<String>, may_have_titles: bool) {
        let by_shape = if may_have_titles { self.first_below_titles() } else { 0 };
        let candidates = self.rows_from(0).take(if may_have_titles { SAMPLE_RECORDS } else { 1 });
        let mut best = (by_shape, 0);
        for (index, record) in candidates.enumerate().filter(|_| !known.is_empty()) {
            let matches = record.values().filter(|name| known.contains(&letters(name))).count();
            if best.1 < matches && (index == by_shape || filled(record) < 2 * matches) {
                best = (index, matches);
            }
            // A later record that repeats the names would hide the rows above it.
            if best.1 != 0 && by_shape <= index {
                break;
            }
        }
        (self.top, self.matches) = best;
    }

    /// Returns the index of the first record that is neither a comment nor much narrower than the
    /// rows, provided that it can be a header.
    fn first_below_titles(&self) -> usize {
        let mut counts = BTreeMap::new();
        for record in self.rows_from(0).filter(|record| !record.text.starts_with('#')) {
            *counts.entry(record.cell_count).or_insert(0_usize) += 1;
        }
        let width =
            counts.into_iter().max_by_key(|&(_, count)| count).map_or(0, |(width, _)| width);
        let rows = self.rows_from(0).filter(|record| record.cell_count == width);
        let full = rows.map(extent).max().unwrap_or(0);
        let is_title = |record: &Record| {
            let is_comment = record.text.starts_with('#') && record.cell_count != width;
            is_comment
                || record.fault.is_none() && extent(record) < full && 2 * filled(record) <= full
        };
        let Some(wide) = self.rows_from(0).position(|record| !is_title(record)) else { return 0 };
        let first = self.header_above_notes(wide).unwrap_or(wide);
        if has_values(&self.records[first].0) { 0 } else { first }
    }

    /// Returns the index of the header if the record at `wide` is wider than those above it only
    /// because it has notes beside a table. The table then goes on below it as it was above.
    fn header_above_notes(&self, wide: usize) -> Option<usize> {
        let noted = &self.records[wide].0;
        let is_alike = |record: &&Record| record.cell_count == noted.cell_count;

        // The table is as wide as most records above, and starts with the first that fills it.
        let above = self.rows_from(0).take(wide).filter(is_alike);
        let mut extents: Vec<usize> = above.map(extent).collect();
        extents.sort_unstable();
        let width = *extents.get(extents.len() / 2)?;
        let header = self.rows_from(0).take(wide).position(|record| {
            is_alike(&record) && width <= filled(record) && !record.text.starts_with('#')
        })?;

        // An empty line, or a change from names to numbers, sets a real header off from titles.
        let mut between = self.rows_from(header + 1).take(wide - header - 1);
        let row_count = wide - header - 1;
        let is_set_off = self.records[wide - 1].1 < noted.line
            || !between.any(has_values) && self.rows_from(wide + 1).any(has_values);
        if is_set_off && !has_values(noted) || has_values(&self.records[header].0) {
            return None;
        }

        // One name above a table is a title, and so are some lines above a header without rows.
        let below_count = self.records.len() - wide - 1;
        let narrow_count = self.rows_from(wide + 1).filter(|row| extent(row) <= width).count();
        let goes_on = if below_count == 0 {
            1 < width && row_count != 0
        } else {
            let is_usual = below_count <= 2 * narrow_count || below_count <= row_count;
            narrow_count != 0 && is_usual && (1 < width || row_count != 0)
        };
        goes_on.then_some(header)
    }

    /// Returns true for R's `write.table`, whose header omits the column of quoted row names.
    fn omits_row_names(&self) -> bool {
        let header = &self.records[self.top].0;
        let is_named = |row: &Record| {
            row.cell_count == header.cell_count + 1
                && row.cells.first().is_some_and(|cell| cell.is_quoted)
        };
        let mut rows = self.rows_from(self.top + 1).peekable();
        header.cells.iter().all(|cell| cell.is_quoted)
            && rows.peek().is_some_and(|row| row.values().next() == Some("1"))
            && rows.all(is_named)
    }

    fn width(&self) -> usize {
        let top = self.rows_from(self.top).next().filter(|record| record.fault.is_none());
        top.map_or(0, |record| record.cell_count + usize::from(self.omits_row_names()))
    }

    /// Counts the records from the top on that have its width.
    fn regular_count(&self) -> usize {
        let width = self.width();
        let is_regular = |row: &&Record| row.fault.is_none() && row.cell_count == width;
        self.rows_from(self.top + 1).filter(is_regular).count() + usize::from(width != 0)
    }

    fn score(&self) -> impl Ord + use<> {
        let (width, regular) = (self.width(), self.regular_count());
        let is_table = 1 < width && self.records.len() - self.top < 2 * regular;
        // Without a header, decimal commas split the rows as regularly as the delimiter does.
        let top = self.rows_from(self.top).next();
        let is_suspect = self.dialect.delimiter == b',' && top.is_some_and(has_values);
        (self.matches, is_table, regular, !is_suspect, width)
    }

    /// Returns true if the top record has plain names and every record below it has its width.
    fn is_evident(&self) -> bool {
        let top = &self.records[self.top].0;
        let is_name = |name: &str| name.len() <= 128 && !name.contains([':', '[', '{']);
        let is_regular = 1 < self.width() && self.top + self.regular_count() == self.records.len();
        filled(top) < 2 * self.matches
            || is_regular && !has_values(top) && top.values().all(is_name)
    }

    fn into_layout(
        self,
        first_line: u64,
        schema: Option<&StreamSchema>,
        options: &ReadOptions,
    ) -> Result<Layout, String> {
        let (top, next_line) = &self.records[self.top];
        if let Some(fault) = &top.fault {
            return Err(format!("line {}: {fault}", top.line));
        }
        if CELLS_MAX < top.cell_count {
            return Err(format!("line {} has more than {CELLS_MAX} columns", top.line));
        }
        let has_header = options.header.unwrap_or(self.matches != 0 || !has_values(top));
        let rows: Vec<&Record> = self.rows_from(self.top + usize::from(has_header)).collect();
        let mut headers: Vec<String> = match (has_header, schema) {
            (true, _) => top.values().map(|name| name.trim().into()).collect(),
            (false, Some(schema)) if options.header.is_some() => {
                let names = schema.input_columns().map(|column| column.name.clone());
                names.chain(std::iter::repeat(String::new())).take(top.cell_count).collect()
            }
            (false, _) => vec![String::new(); top.cell_count],
        };
        if has_header && self.omits_row_names() {
            headers.insert(0, String::new());
        }
        let padded_width = padded_width(headers.len(), &rows);
        let named = headers.iter().rposition(|name| !name.is_empty()).map_or(0, |last| last + 1);
        headers.truncate(rows.iter().map(|row| extent(row)).fold(named.max(1), usize::max));
        let has_index = has_header && has_index(&headers, &rows);
        Ok(Layout {
            dialect: self.dialect,
            headers,
            has_index,
            padded_width,
            head_lines: if has_header { *next_line } else { top.line } - first_line,
            title_count: self.top,
            is_evident: self.is_evident(),
        })
    }
}
