//! Splits JSON text into its top-level objects without parsing them.
//!
//! The objects may follow each other or be the items of arrays. If they are written one per line,
//! a broken line is a bad row and the next line is read as usual. Otherwise a fault in the
//! structure ends the reading, because the start of the next object is unknown.

use super::error::FileError;
use super::text::{RECORD_BYTES_MAX, Text, count_lines, line_end_bytes};

/// The length of the text that tells whether there is one object per line.
const LAYOUT_BYTES: usize = 16 << 10;

const NOT_AN_OBJECT: &str = "something other than JSON objects";

/// The extent of the record at the start of the window.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub length: usize,
    /// The number of line ends inside the record.
    pub lines: u64,
    /// The reason why the record is not an object.
    pub fault: Option<&'static str>,
}

pub(super) struct Objects {
    pub text: Text,
    pub is_line_delimited: bool,
    /// The number of arrays that have been opened and not closed.
    depth: u64,
    count: u64,
}

impl Objects {
    pub fn new(mut text: Text) -> Result<Objects, FileError> {
        let is_line_delimited = is_line_delimited(text.peek(LAYOUT_BYTES)?);
        Ok(Objects { text, is_line_delimited, depth: 0, count: 0 })
    }

    /// Returns the position of the next record: its line in NDJSON, and otherwise its number.
    pub fn position(&self) -> u64 {
        if self.is_line_delimited { self.text.line() } else { self.count + 1 }
    }

    /// Finds the next record, which stays the next until it is consumed.
    pub fn peek(&mut self) -> Result<Option<Record>, FileError> {
        if !self.skip_separators()? {
            return Ok(None);
        }
        loop {
            let record = self.measure()?;
            let length = record.map_or(self.text.window().len(), |record| record.length);
            if RECORD_BYTES_MAX < length {
                return Err(self.text.too_long("object"));
            }
            if record.is_some() {
                return Ok(record);
            }
            self.text.extend()?;
        }
    }

    pub fn bytes(&self, record: Record) -> &[u8] {
        &self.text.window()[..record.length]
    }

    pub fn consume(&mut self, record: Record) {
        self.text.consume(record.length, record.lines);
        self.count += 1;
    }

    /// Skips whitespace, commas and the brackets of arrays. Returns false at the end of the text.
    fn skip_separators(&mut self) -> Result<bool, FileError> {
        loop {
            let window = self.text.window();
            match window.first() {
                Some(b'\n' | b'\r') => self.text.consume(line_end_bytes(window), 1),
                // RFC 7464 puts a record separator before each object.
                Some(b' ' | b'\t' | b',' | 0x1e) => self.text.consume(1, 0),
                Some(b'[') if !self.is_line_delimited => {
                    self.depth += 1;
                    self.text.consume(1, 0);
                }
                Some(b']') if self.depth != 0 => {
                    self.depth -= 1;
                    self.text.consume(1, 0);
                }
                Some(_) => return Ok(true),
                None if !self.text.is_whole() => self.text.extend()?,
                None if self.depth == 0 => return Ok(false),
                None => {
                    let count = self.count;
                    return Err(self.text.invalid(format!(
                        "the file is cut off: it ends inside an array, after {count} objects"
                    )));
                }
            }
        }
    }

    /// Returns `None` if the record goes beyond the window.
    fn measure(&self) -> Result<Option<Record>, FileError> {
        let (window, is_whole) = (self.text.window(), self.text.is_whole());
        let line = self.text.line();
        let record =
            |length, fault| Record { length, lines: count_lines(&window[..length]), fault };
        if self.is_line_delimited
            && let Some(length) = plain_line(window)
        {
            return Ok(Some(Record { length, lines: 0, fault: None }));
        }
        let extent = (window[0] == b'{').then(|| object_extent(window, self.is_line_delimited));
        match extent {
            Some(Extent::Closed(length)) => Ok(Some(record(length, None))),
            Some(Extent::Open) if !is_whole => Ok(None),
            Some(Extent::Broken(length)) if self.is_line_delimited => {
                Ok(Some(record(length, Some("the line ends inside an object"))))
            }
            Some(Extent::Open) if self.is_line_delimited => {
                let length = window.trim_ascii_end().len();
                Ok(Some(record(length, Some("the file is cut off: it ends inside an object"))))
            }
            Some(Extent::Broken(length)) => {
                let line = line + count_lines(&window[..length]);
                Err(self.text.invalid(format!("line {line} ends inside a string")))
            }
            Some(Extent::Open) => Err(self.text.invalid(format!(
                "the file is cut off: it ends inside an object that starts in line {line}"
            ))),
            None if self.is_line_delimited => {
                let end =
                    memchr::memchr2(b'\n', b'\r', window).or(is_whole.then_some(window.len()));
                Ok(end.map(|length| record(length, Some(NOT_AN_OBJECT))))
            }
            None => Err(self.text.invalid(format!("line {line} contains {NOT_AN_OBJECT}"))),
        }
    }
}

/// Returns true if at least half of the lines look like one object each, and none begins an array
/// of objects.
fn is_line_delimited(start: &[u8]) -> bool {
    let lines = start.split(|byte| matches!(byte, b'\n' | b'\r')).map(<[u8]>::trim_ascii_end);
    let lines: Vec<&[u8]> = lines.filter(|line| !line.is_empty()).collect();
    let is_object = |line: &&&[u8]| line.starts_with(b"{") && line.ends_with(b"}");
    let begins_array = |line: &&[u8]| match line.trim_ascii_start() {
        [b'[', rest @ ..] => matches!(rest.trim_ascii_start(), [] | [b'{' | b']', ..]),
        _ => false,
    };
    // The sample may end inside its first line, or inside its second.
    let is_long = start.len() == LAYOUT_BYTES && lines.len() == 1 && start.starts_with(b"{");
    !lines.iter().any(begins_array)
        && (is_long || lines.len() <= 2 * lines.iter().filter(is_object).count())
}

/// Returns the length of the first line if it can only be one object or invalid, which saves
/// scanning its strings.
#[inline]
fn plain_line(window: &[u8]) -> Option<usize> {
    let length = memchr::memchr2(b'\n', b'\r', window)?;
    let (line, rest) = window.split_at(length);
    let [b'{', inside @ .., b'}'] = line else { return None };
    let precedes_object =
        |at: usize| inside[at + 1..].iter().find(|byte| !b" \t,".contains(byte)) == Some(&b'{');
    let is_plain = rest.get(line_end_bytes(rest)) == Some(&b'{')
        && !memchr::memchr_iter(b'}', inside).any(precedes_object);
    is_plain.then_some(length)
}

enum Extent {
    /// The object has this length.
    Closed(usize),
    /// A line that cannot be continued ends after this many bytes.
    Broken(usize),
    /// The object goes beyond the window.
    Open,
}

fn object_extent(window: &[u8], is_line_delimited: bool) -> Extent {
    let mut depth = 0_usize;
    let mut at = 0;
    while let Some(&byte) = window.get(at) {
        match byte {
            b'{' => depth += 1,
            b'}' if depth == 1 => return Extent::Closed(at + 1),
            b'}' => depth -= 1,
            b'"' => match string_end(window, at + 1) {
                Some(end) if window[end] == b'"' => at = end,
                Some(end) => return Extent::Broken(end),
                None => return Extent::Open,
            },
            b'\n' | b'\r' if is_line_delimited && window.get(at + 1) == Some(&b'{') => {
                return Extent::Broken(window[..at].trim_ascii_end().len());
            }
            _ => {}
        }
        at += 1;
    }
    Extent::Open
}

/// Returns the index of the quote or line end at which a string stops.
#[inline]
fn string_end(window: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match window.get(at)? {
            b'"' | b'\n' | b'\r' => return Some(at),
            b'\\' if matches!(window.get(at + 1), Some(b'"' | b'\\')) => at += 2,
            _ => at += 1,
        }
    }
}
