//! Cuts JSON text into rows without interpreting their values.

use super::scan::Scanner;
use crate::rows::value_error::ValueError;
use crate::rows::{BATCH_BYTES_MAX, BATCH_EVENTS_MAX, InvalidRows};

/// Refuses a body that is larger than a batch may be.
pub(super) fn check_length(bytes: &[u8]) -> Result<(), InvalidRows> {
    if BATCH_BYTES_MAX < bytes.len() {
        return Err(InvalidRows::TooManyBytes { bytes: bytes.len() });
    }
    Ok(())
}

/// Removes a byte-order mark.
pub(super) fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)
}

/// Calls `read` at the start of each row of an array or a sequence, until it returns false.
#[inline]
pub(super) fn each_row<'a>(
    scanner: &mut Scanner<'a>,
    mut read: impl FnMut(&mut Scanner<'a>) -> Result<bool, Box<ValueError>>,
) -> Result<(), Box<ValueError>> {
    scanner.space();
    let is_array = scanner.take(b'[');
    scanner.space();
    let mut has_next = if is_array { scanner.peek() != Some(b']') } else { !scanner.is_at_end() };
    while has_next {
        if !read(scanner)? {
            return Ok(());
        }
        scanner.space();
        has_next = if is_array { scanner.take(b',') } else { !scanner.is_at_end() };
        if is_array {
            scanner.space();
        }
    }
    if is_array && !scanner.take(b']') {
        return Err(scanner.unexpected("',' or the ']' that ends the array of rows"));
    }
    scanner.space();
    match scanner.is_at_end() {
        true => Ok(()),
        false => Err(scanner.unexpected("nothing after the array of rows")),
    }
}

/// Returns the text of each row of an array or a sequence of values.
///
/// A line that is not valid JSON counts as one row, unless rows span lines: the fragments of a
/// broken row could then be mistaken for rows, so the input is refused.
pub(in crate::rows) fn cut(bytes: &[u8]) -> Result<Vec<&[u8]>, InvalidRows> {
    check_length(bytes)?;
    let bytes = without_mark(bytes).trim_ascii_start();
    let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let mut rows = Vec::new();
    let read = each_row(&mut Scanner::new(text), |scanner| {
        rows.push(scanner.value()?.as_bytes());
        Ok(rows.len() <= BATCH_EVENTS_MAX)
    });
    let error = match read {
        Ok(()) if text.len() == bytes.len() || BATCH_EVENTS_MAX < rows.len() => return Ok(rows),
        Ok(()) => ValueError::syntax("the text is not UTF-8"),
        Err(error) => error,
    };
    let lines = if text.starts_with('[') { None } else { cut_lines(bytes) };
    lines.ok_or_else(|| error.at_row(rows.len()).into_invalid(true))
}

/// Cuts text that has no row of several lines. Returns `None` if it seems to have one.
fn cut_lines(bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let lines = bytes.split(|&byte| byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
    let (mut rows, mut is_open) = (Vec::new(), false);
    for line in lines.take(BATCH_EVENTS_MAX + 1) {
        if is_open && matches!(line[0], b' ' | b'\t' | b'"' | b',' | b'}' | b']') {
            return None;
        }
        let line = line.trim_ascii();
        let values = values_of(line);
        is_open = values.is_none();
        rows.extend(values.unwrap_or_else(|| vec![line]));
    }
    Some(rows)
}

/// Returns the values of a line that consists of whole values.
fn values_of(line: &[u8]) -> Option<Vec<&[u8]>> {
    let mut scanner = Scanner::new(std::str::from_utf8(line).ok()?);
    let mut values = Vec::new();
    while !scanner.is_at_end() {
        values.push(scanner.value().ok()?.as_bytes());
        scanner.space();
    }
    Some(values)
}
