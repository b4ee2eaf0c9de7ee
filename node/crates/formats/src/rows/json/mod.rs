//! Decodes rows from JSON objects: newline-delimited, concatenated, or in one array.
//!
//! The decoder makes one pass and writes each value directly into its column. The column type
//! determines which values are accepted; see `docs/LOADING.md`.
//!
//! A missing key is equivalent to `null`, and [`Names`](super::Names) matches keys to columns.
//! Duplicate keys are rejected, and so are unknown ones unless the stream ignores them.

mod column;
mod cut;
mod object;
pub(crate) mod parts;
mod scan;

use alluvium_core::schema::{StreamSchema, UnknownFields};
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;

use self::cut::{check_length, each_row, without_mark};
use self::scan::Scanner;
use super::conform::row_bytes_min;
use super::{BATCH_BYTES_MAX, BATCH_EVENTS_MAX, InvalidRows, UNPACKED_BYTES_MAX};

pub(super) use self::column::{ColumnReader, require_json};
pub(super) use self::cut::cut;
pub(super) use self::object::Object;
pub(super) use self::scan::check_value;

/// Returns true if a JSON column takes a text.
pub(crate) fn is_json_value(text: &str) -> bool {
    check_value(text).is_ok()
}

/// The assumed row length for preallocation. A wrong guess costs only a little time or memory.
const ROW_BYTES_USUAL: usize = 128;

/// Returns true if `text` is exactly one valid JSON value.
#[must_use]
pub fn is_json(text: &str) -> bool {
    check_value(text).is_ok()
}

/// Decodes rows written as JSON objects.
pub fn decode_json(
    schema: &StreamSchema,
    log: &SchemaRef,
    bytes: &[u8],
) -> Result<RecordBatch, InvalidRows> {
    check_length(bytes)?;
    let bytes = without_mark(bytes);
    // Parse the valid prefix of input that is not UTF-8. This reports any earlier error first and
    // finds the row that has the invalid byte.
    let (text, is_utf8) = match std::str::from_utf8(bytes) {
        Ok(text) => (text, true),
        Err(error) => {
            let good = &bytes[..error.valid_up_to()];
            (std::str::from_utf8(good).expect("valid up to here"), false)
        }
    };
    let mut rows = row_reader(schema, text.len());
    let mut scanner = Scanner::new(text);
    let read = read_rows(&mut rows, &mut scanner, log);
    if !is_utf8 && scanner.is_at_end() {
        let reason = "the text is not UTF-8".to_owned();
        return Err(InvalidRows::Row { row: rows.len() as u64, reason });
    }
    read?;
    RecordBatch::try_new(SchemaRef::clone(log), rows.finish())
        .map_err(|error| InvalidRows::malformed(error.to_string()))
}

/// Decodes the small bodies of several requests into one batch, which is far cheaper than decoding
/// each. Also returns the row count at the end of each body.
///
/// Returns `None` if a body is invalid or the total exceeds a limit. The caller then decodes each
/// body separately, so that each gets its own result.
#[must_use]
pub fn decode_json_joined(
    schema: &StreamSchema,
    log: &SchemaRef,
    bodies: &[Bytes],
) -> Option<(RecordBatch, Vec<usize>)> {
    let bytes: usize = bodies.iter().map(Bytes::len).sum();
    if BATCH_BYTES_MAX < bytes {
        return None;
    }
    let mut rows = row_reader(schema, bytes);
    let mut ends = Vec::with_capacity(bodies.len());
    for body in bodies {
        // Use one scanner per body, so that an object cannot span two bodies.
        let mut scanner = Scanner::new(std::str::from_utf8(body).ok()?);
        read_rows(&mut rows, &mut scanner, log).ok()?;
        ends.push(rows.len());
    }
    let batch = RecordBatch::try_new(SchemaRef::clone(log), rows.finish()).ok()?;
    Some((batch, ends))
}

fn row_reader(schema: &StreamSchema, byte_count: usize) -> Object {
    let skips_unknown = schema.input().unknown_fields == UnknownFields::Ignore;
    Object::new(schema.columns(), byte_count / ROW_BYTES_USUAL + 1)
        .of_stream(schema.dropped_names(), skips_unknown)
}

fn read_rows(
    rows: &mut Object,
    scanner: &mut Scanner<'_>,
    log: &SchemaRef,
) -> Result<(), InvalidRows> {
    let row_count_max = row_count_max(log);
    let read = each_row(scanner, |scanner| {
        rows.read(scanner)?;
        Ok(rows.len() <= row_count_max)
    });
    read.map_err(|error| error.at_row(rows.len()).into_invalid(true))?;
    check_row_count(log, rows.len())
}

fn row_count_max(log: &SchemaRef) -> usize {
    BATCH_EVENTS_MAX.min(UNPACKED_BYTES_MAX / row_bytes_min(log))
}

/// Checks that `count` rows fit in one batch once their omitted columns are filled with nulls.
pub(super) fn check_row_count(log: &SchemaRef, count: usize) -> Result<(), InvalidRows> {
    if row_count_max(log) < count { Err(InvalidRows::TooManyEvents { count }) } else { Ok(()) }
}
