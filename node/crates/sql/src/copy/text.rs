//! The parsers for the line-based `COPY` formats: text and CSV.

use super::{CopyFormat, CopyIn, Parsed};

const UNCLOSED: &str = "a quote is not closed";

/// The input that has not been parsed yet.
#[derive(Clone, Copy)]
pub(super) struct Lines<'a> {
    pub input: &'a [u8],
    /// True if no more input follows.
    pub is_end: bool,
    /// True if a lone CR ends a line, as LF and CRLF always do.
    pub ends_at_cr: bool,
}

/// Whether a line ends at some position.
enum LineEnd {
    No,
    /// The line ends, with a terminator of this length.
    Yes(usize),
    /// More input is needed to tell.
    Unknown,
}

impl Lines<'_> {
    #[inline]
    fn end_at(&self, at: usize) -> LineEnd {
        match self.input[at..] {
            [] | [b'\r'] if !self.is_end => LineEnd::Unknown,
            [] => LineEnd::Yes(0),
            [b'\r', b'\n', ..] => LineEnd::Yes(2),
            [b'\n', ..] | [b'\r'] => LineEnd::Yes(1),
            [b'\r', ..] if self.ends_at_cr => LineEnd::Yes(1),
            _ => LineEnd::No,
        }
    }
}

/// Parses one row from the start of the input.
pub(super) fn next(copy: &CopyIn, lines: Lines<'_>) -> Result<Parsed, String> {
    if lines.input.is_empty() {
        return Ok(Parsed::Incomplete);
    }
    match copy.layout.format {
        CopyFormat::Csv => csv(copy, lines),
        CopyFormat::Text | CopyFormat::Binary => Ok(text(copy, lines)),
    }
}

fn text(copy: &CopyIn, lines: Lines<'_>) -> Parsed {
    let mut end = 0;
    let (line, length) = loop {
        match lines.end_at(end) {
            LineEnd::No => end += 1,
            LineEnd::Yes(terminator) => break (&lines.input[..end], end + terminator),
            LineEnd::Unknown => return Parsed::Incomplete,
        }
    };
    if line == b"\\." {
        return Parsed::End;
    }
    let mut row = Vec::with_capacity(copy.column_count());
    let mut value = Vec::new();
    let mut raw_start = 0;
    let mut at = 0;
    loop {
        match line.get(at) {
            Some(b'\\') if at + 1 < line.len() => at += escaped(&line[at + 1..], &mut value) + 1,
            Some(byte) if *byte != copy.layout.delimiter => {
                value.push(*byte);
                at += 1;
            }
            end => {
                let is_null = &line[raw_start..at] == copy.layout.null.as_bytes();
                let field = std::mem::take(&mut value);
                row.push((!is_null).then_some(field));
                if end.is_none() {
                    return Parsed::Row(length, row);
                }
                at += 1;
                raw_start = at;
            }
        }
    }
}

/// Decodes the escape sequence after a backslash and returns its length in bytes.
fn escaped(rest: &[u8], value: &mut Vec<u8>) -> usize {
    let digits = |rest: &[u8], base: u32, max: usize| {
        let is_digit = |byte: &&u8| char::from(**byte).is_digit(base);
        rest.iter().take(max).take_while(is_digit).count()
    };
    let number = |rest: &[u8], base: u32| {
        let text = std::str::from_utf8(rest).unwrap_or_default();
        // Three octal digits can exceed one byte. Like PostgreSQL, keep the low bits.
        u32::from_str_radix(text, base).unwrap_or(0).to_le_bytes()[0]
    };
    match rest[0] {
        b'b' => value.push(8),
        b'f' => value.push(12),
        b'n' => value.push(b'\n'),
        b'r' => value.push(b'\r'),
        b't' => value.push(b'\t'),
        b'v' => value.push(11),
        b'x' if 0 < digits(&rest[1..], 16, 2) => {
            let count = digits(&rest[1..], 16, 2);
            value.push(number(&rest[1..=count], 16));
            return 1 + count;
        }
        b'0'..=b'7' => {
            let count = digits(rest, 8, 3);
            value.push(number(&rest[..count], 8));
            return count;
        }
        other => value.push(other),
    }
    1
}

fn csv(copy: &CopyIn, lines: Lines<'_>) -> Result<Parsed, String> {
    let input = lines.input;
    let mut row = Vec::with_capacity(copy.column_count());
    let mut value = Vec::new();
    let mut was_quoted = false;
    let mut at = 0;
    let length = loop {
        match lines.end_at(at) {
            LineEnd::No => {}
            LineEnd::Yes(terminator) => break at + terminator,
            LineEnd::Unknown => return Ok(Parsed::Incomplete),
        }
        let byte = input[at];
        at += 1;
        if byte == copy.layout.quote && (value.is_empty() || was_quoted) {
            was_quoted = true;
            match quoted(copy, &input[at..], &mut value) {
                Some(length) => at += length,
                None if lines.is_end => return Err(UNCLOSED.into()),
                None => return Ok(Parsed::Incomplete),
            }
            // An unclosed quote seems to end at the next opening quote, which a value follows.
            let goes_on =
                matches!(lines.end_at(at), LineEnd::No) && input[at] != copy.layout.delimiter;
            if goes_on && value.iter().any(|byte| matches!(byte, b'\n' | b'\r')) {
                return Err(UNCLOSED.into());
            }
        } else if byte == copy.layout.delimiter {
            row.push(field(copy, std::mem::take(&mut value), was_quoted));
            was_quoted = false;
        } else {
            value.push(byte);
        }
    };
    Ok(match &input[..at] {
        b"\\." => Parsed::End,
        b"" if 1 < copy.column_count() => Parsed::Skip(length),
        _ => {
            row.push(field(copy, value, was_quoted));
            Parsed::Row(length, row)
        }
    })
}

/// Reads up to the closing quote and returns the number of bytes consumed.
fn quoted(copy: &CopyIn, rest: &[u8], value: &mut Vec<u8>) -> Option<usize> {
    let mut at = 0;
    loop {
        let byte = *rest.get(at)?;
        at += 1;
        let after = rest.get(at);
        let escapes = |byte: &u8| *byte == copy.layout.quote || *byte == copy.layout.escape;
        if byte == copy.layout.escape && after.is_some_and(escapes) {
            value.push(*after?);
            at += 1;
        } else if byte == copy.layout.quote {
            // At the end of a chunk this may be the first half of a doubled quote. The caller then
            // needs more input and parses the row again.
            return Some(at);
        } else {
            value.push(byte);
        }
    }
}

/// Returns a CSV field, or `None` for null. A quoted field is never null.
fn field(copy: &CopyIn, value: Vec<u8>, was_quoted: bool) -> Option<Vec<u8>> {
    Some(value).filter(|value| was_quoted || value != copy.layout.null.as_bytes())
}
