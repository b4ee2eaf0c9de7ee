//! Detects the format of a file from its name and its first bytes.

use alluvium_core::schema::StreamSchema;

use super::csv::Layout;
use super::error::FileError;
use super::input::{Input, Source};
use super::lines::line_column;
use super::options::{FileFormat, ReadOptions};
use super::text::Text;

/// The number of leading bytes that tell a binary format, and most often JSON.
const MAGIC_BYTES: usize = 256;

/// The number of leading bytes that tell a table from plain lines.
const START_BYTES: usize = 64 << 10;

/// Returns the format. A stream's column names help to recognize a table.
pub(super) fn format(
    input: &mut Input,
    schema: Option<&StreamSchema>,
    options: &ReadOptions,
) -> Result<FileFormat, FileError> {
    let magic = input.peek(MAGIC_BYTES)?;
    if let Some(reason) = unsupported(&magic) {
        return Err(input.invalid(reason));
    }
    let extension = extension(&input.path);
    if let Some(format) = options.format.or(by_magic(&magic)).or(by_extension(&extension)) {
        return Ok(format);
    }
    if options.delimiter.is_some() || options.header.is_some() {
        return Ok(FileFormat::Csv);
    }
    if magic.starts_with(b"{\"") {
        return Ok(FileFormat::Json);
    }
    let (name, bytes) = (input.path.clone(), input.peek(START_BYTES)?);
    let is_cut = bytes.len() == START_BYTES;
    let start = Input::open(Source::Bytes { name, bytes, unpacked_bytes_max: u64::MAX })?;
    let mut text = Text::open(start, options)?;
    let start = text.peek(usize::MAX)?;
    if is_json(start) {
        return Ok(FileFormat::Json);
    }
    let is_text = memchr::memchr_iter(0, start).count() <= start.len() / 1_000;
    let last_line_end = memchr::memrchr2(b'\n', b'\r', start).filter(|_| is_cut);
    let mut lines = Text::of(&input.path, start[..last_line_end.unwrap_or(start.len())].to_vec());
    if extension != "log"
        && Layout::detect(&mut lines, schema, options).is_ok_and(|layout| layout.is_evident)
    {
        return Ok(FileFormat::Csv);
    }
    // Any text is a sequence of lines, so the name or the stream must also suggest them.
    let takes_lines = |schema: &StreamSchema| {
        line_column(schema)
            .is_some_and(|column| column.name == "line" || schema.input_columns().count() == 1)
    };
    if matches!(extension.as_str(), "log" | "txt") || is_text && schema.is_none_or(takes_lines) {
        return Ok(FileFormat::Lines);
    }
    let option = options.spelling.option("format", "csv");
    let remedy = format!("give {option}, tsv, json, lines, parquet or arrow");
    Err(FileError::UnknownFormat { path: input.path.clone(), remedy })
}

/// Returns the extension in lower case, before those of compression and log rotation.
fn extension(path: &str) -> String {
    let name = path.rsplit(['/', '\\']).next().unwrap_or(path).to_lowercase();
    let is_suffix = |part: &&str| {
        matches!(*part, "gz" | "zst" | "zstd") || part.bytes().all(|byte| byte.is_ascii_digit())
    };
    let extensions = name.split_once('.').map_or("", |(_, extensions)| extensions);
    extensions.rsplit('.').find(|part| !is_suffix(part)).unwrap_or_default().into()
}

fn by_extension(extension: &str) -> Option<FileFormat> {
    match extension {
        "ndjson" | "jsonl" => Some(FileFormat::NdJson),
        "json" => Some(FileFormat::Json),
        "csv" | "tsv" | "tab" | "psv" => Some(FileFormat::Csv),
        "parquet" | "pq" => Some(FileFormat::Parquet),
        "arrow" | "feather" | "ipc" | "arrows" => Some(FileFormat::Arrow),
        _ => None,
    }
}

fn by_magic(start: &[u8]) -> Option<FileFormat> {
    match start {
        // The first byte of a Thrift structure tells Parquet from a column named PAR1.
        [b'P', b'A', b'R', b'1', 0x15, ..] => Some(FileFormat::Parquet),
        [b'A', b'R', b'R', b'O', b'W', b'1', 0, ..] | [0xff, 0xff, 0xff, 0xff, ..] => {
            Some(FileFormat::Arrow)
        }
        _ => None,
    }
}

/// Recognizes files that would otherwise be misread as text.
fn unsupported(start: &[u8]) -> Option<&'static str> {
    match start {
        [b'P', b'K', 3, 4, ..] => {
            Some("this is a ZIP archive or an Excel workbook; unpack it, or save the sheet as CSV")
        }
        [0xd0, 0xcf, 0x11, 0xe0, ..] => Some("this is an Excel workbook; save the sheet as CSV"),
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..]
        | [0xfd, b'7', b'z', b'X', b'Z', ..]
        | [0x04, 0x22, 0x4d, 0x18, ..] => {
            Some("of compressed files, only gzip and zstd can be read; decompress it first")
        }
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            Some("the text is UTF-32; save it as UTF-8")
        }
        _ => None,
    }
}

/// Returns true if the text is empty or begins with an object or an array of objects. A log line
/// may begin with a bracket too.
fn is_json(start: &[u8]) -> bool {
    let mut tokens = start.iter().filter(|byte| !byte.is_ascii_whitespace());
    matches!(
        (tokens.next(), tokens.next()),
        (None, _) | (Some(b'{' | 0x1e), Some(b'"' | b'}' | b'{')) | (Some(b'['), Some(b'{' | b']'))
    )
}
