//! Reads rows from NDJSON, JSON, CSV, Parquet and Arrow IPC files, optionally compressed with gzip
//! or zstd.
//!
//! Columns are matched to the stream's columns by name. Rows are returned in chunks of a fixed
//! size; only the last may be smaller. The same file and chunk size always produce the same chunks,
//! so an interrupted ingest can resume by counting them.
//!
//! Only local files and standard input are supported.

mod binary;
mod infer;
mod text;

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use alluvium_core::schema::{ColumnType, StreamSchema};
use arrow::array::RecordBatch;
use arrow::compute::{CastOptions, can_cast_types, cast_with_options, concat_batches};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use crate::columns;
use crate::rows::{self, InvalidRows};

pub use self::infer::infer;

/// The format of an input file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileFormat {
    /// One JSON object per line.
    NdJson,
    /// Concatenated JSON objects, or one array of objects.
    Json,
    /// Comma-separated values with a header line.
    Csv,
    /// Apache Parquet.
    Parquet,
    /// Arrow IPC, in the file or the streaming format.
    Arrow,
}

/// Whole-file compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compression {
    None,
    Gzip,
    Zstd,
}

/// The number of leading bytes needed to detect compression.
const MAGIC_BYTES: u64 = 4;

impl Compression {
    fn by_name(path: &str) -> Compression {
        let lower = path.to_lowercase();
        if lower.ends_with(".gz") {
            Compression::Gzip
        } else if lower.ends_with(".zst") || lower.ends_with(".zstd") {
            Compression::Zstd
        } else {
            Compression::None
        }
    }

    /// Detects compression by magic number, for standard input. No supported format starts with
    /// either of these.
    fn by_magic(start: &[u8]) -> Compression {
        match start {
            [0x1f, 0x8b, ..] => Compression::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd] => Compression::Zstd,
            _ => Compression::None,
        }
    }

    fn unpack(self, packed: impl Read + Send + 'static) -> io::Result<Box<dyn Read + Send>> {
        let reader: Box<dyn Read + Send> = match self {
            Compression::None => Box::new(packed),
            // Like `gzip` itself, treat concatenated members as one file.
            Compression::Gzip => {
                Box::new(flate2::read::MultiGzDecoder::new(BufReader::new(packed)))
            }
            Compression::Zstd => Box::new(zstd::stream::read::Decoder::new(packed)?),
        };
        Ok(reader)
    }
}

/// An error reading rows from a file.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The format cannot be determined from the file extension.
    #[error(
        "{path}: cannot determine the file format from the name; supported are .ndjson, .jsonl, \
         .json, .csv, .parquet, .arrow, .feather and .ipc, optionally followed by .gz or .zst"
    )]
    UnknownFormat {
        /// The path as the caller gave it.
        path: String,
    },
    /// The file could not be read.
    #[error("{path}: {source}")]
    Io {
        /// The path as the caller gave it.
        path: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is malformed, or its rows do not match the stream's schema.
    #[error("{path}: {reason}")]
    Invalid {
        /// The path as the caller gave it.
        path: String,
        /// A description of the problem, with the row and column if known.
        reason: String,
    },
}

/// An iterator over the rows of a file, in batches with the stream's log schema.
pub struct Chunks {
    path: String,
    log: SchemaRef,
    schema: StreamSchema,
    chunk_rows: usize,
    source: Box<dyn Iterator<Item = Result<RecordBatch, FileError>> + Send>,
    waiting: Vec<RecordBatch>,
    waiting_rows: usize,
    /// The number of rows returned so far, for error messages.
    done_rows: u64,
    progress: Progress,
}

impl std::fmt::Debug for Chunks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Chunks").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Read progress through a file, in bytes before decompression.
#[derive(Clone, Debug)]
pub struct Progress {
    read_bytes: Arc<AtomicU64>,
    total_bytes: Option<u64>,
}

impl Progress {
    /// Returns the number of bytes read so far.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the file, or `None` for standard input.
    pub fn total_bytes(&self) -> Option<u64> {
        self.total_bytes
    }
}

/// Opens a file, or standard input for `-`. The format defaults to the one that the file extension
/// indicates, and to NDJSON for standard input.
pub fn open(
    path: &str,
    format: Option<FileFormat>,
    schema: &StreamSchema,
    chunk_rows: usize,
) -> Result<Chunks, FileError> {
    let chunk_rows = chunk_rows.max(1);
    let format = format_of(path, format)?;
    let input = Input::open(path)?;
    let progress = input.progress.clone();
    let log = columns::log_schema(schema);
    let source = match format {
        FileFormat::NdJson => text::ndjson(input, schema, &log, chunk_rows),
        FileFormat::Json => text::json(input, schema, &log, chunk_rows),
        FileFormat::Csv => text::csv(input, &log, chunk_rows)?,
        FileFormat::Parquet => binary::parquet(input, chunk_rows)?,
        FileFormat::Arrow => binary::arrow(input)?,
    };
    Ok(Chunks {
        path: path.into(),
        log,
        schema: schema.clone(),
        chunk_rows,
        source,
        waiting: Vec::new(),
        waiting_rows: 0,
        done_rows: 0,
        progress,
    })
}

fn format_of(path: &str, given: Option<FileFormat>) -> Result<FileFormat, FileError> {
    if let Some(format) = given {
        return Ok(format);
    }
    if path == "-" {
        return Ok(FileFormat::NdJson);
    }
    let lower = path.to_lowercase();
    let bare = [".gz", ".zst", ".zstd"].iter().find_map(|ending| lower.strip_suffix(ending));
    let bare = bare.unwrap_or(&lower);
    match bare.rsplit_once('.').map(|(_, ending)| ending) {
        Some("ndjson" | "jsonl") => Ok(FileFormat::NdJson),
        Some("json") => Ok(FileFormat::Json),
        Some("csv") => Ok(FileFormat::Csv),
        Some("parquet" | "pq") => Ok(FileFormat::Parquet),
        Some("arrow" | "feather" | "ipc" | "arrows") => Ok(FileFormat::Arrow),
        _ => Err(FileError::UnknownFormat { path: path.into() }),
    }
}

impl Chunks {
    /// Returns a handle that tracks read progress.
    pub fn progress(&self) -> Progress {
        self.progress.clone()
    }

    /// Converts a batch from the file to the stream's types.
    fn conform(&self, batch: RecordBatch) -> Result<RecordBatch, FileError> {
        if batch.schema() == self.log {
            return Ok(batch);
        }
        let invalid = |reason| FileError::Invalid { path: self.path.clone(), reason };
        let fitted = match rows::conform(&self.log, &self.schema, batch.clone()) {
            Err(InvalidRows::Type { .. }) => {
                let batch = cast_checked(&self.log, batch).map_err(invalid)?;
                rows::conform(&self.log, &self.schema, batch)
            }
            fitted => fitted,
        };
        fitted.map_err(|error| invalid(in_file(error, self.seen_rows())))
    }

    fn seen_rows(&self) -> u64 {
        self.done_rows + u64::try_from(self.waiting_rows).expect("a usize has at most 64 bits")
    }

    fn take(&mut self, rows: usize) -> Result<RecordBatch, FileError> {
        let whole = concat_batches(&self.log, &self.waiting).map_err(|error| {
            FileError::Invalid { path: self.path.clone(), reason: error.to_string() }
        })?;
        let chunk = whole.slice(0, rows);
        let rest = whole.slice(rows, whole.num_rows() - rows);
        self.waiting_rows = rest.num_rows();
        self.waiting = if rest.num_rows() == 0 { Vec::new() } else { vec![rest] };
        self.done_rows += u64::try_from(rows).expect("a usize has at most 64 bits");
        Ok(chunk)
    }
}

impl Iterator for Chunks {
    type Item = Result<RecordBatch, FileError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.waiting_rows < self.chunk_rows {
            let batch = match self.source.next() {
                None => break,
                Some(Err(error)) => return Some(Err(error)),
                Some(Ok(batch)) => batch,
            };
            match self.conform(batch) {
                Ok(batch) => {
                    self.waiting_rows += batch.num_rows();
                    self.waiting.push(batch);
                }
                Err(error) => return Some(Err(error)),
            }
        }
        match self.waiting_rows.min(self.chunk_rows) {
            0 => None,
            rows => Some(self.take(rows)),
        }
    }
}

/// Formats an error with a 1-based row number, given that `before` rows precede the batch.
fn in_file(error: InvalidRows, before: u64) -> String {
    error.with_row_offset(before + 1).to_string()
}

/// Applies casts that an append would reject, such as number to text, and fails if a value does not
/// fit. The types in a file are often an accident of the tool that wrote it.
fn cast_checked(log: &SchemaRef, batch: RecordBatch) -> Result<RecordBatch, String> {
    let options = CastOptions { safe: false, ..CastOptions::default() };
    let mut fields = Vec::with_capacity(batch.num_columns());
    let mut arrays = Vec::with_capacity(batch.num_columns());
    for (field, column) in batch.schema().fields().iter().zip(batch.columns()) {
        let wanted = match log.field_with_name(field.name()) {
            Ok(wanted) if !is_left_to_conform(field.data_type(), wanted) => wanted,
            _ => {
                fields.push(Field::clone(field));
                arrays.push(Arc::clone(column));
                continue;
            }
        };
        if !can_cast_types(field.data_type(), wanted.data_type()) {
            return Err(format!(
                "column \"{}\" has type {} in the file, which cannot be cast to {}",
                field.name(),
                field.data_type(),
                wanted.data_type()
            ));
        }
        let cast = cast_with_options(column, wanted.data_type(), &options)
            .map_err(|error| format!("column \"{}\": {error}", field.name()))?;
        fields.push(Field::clone(field).with_data_type(wanted.data_type().clone()));
        arrays.push(cast);
    }
    RecordBatch::try_new(Arc::new(Schema::new(fields)), arrays).map_err(|error| error.to_string())
}

/// Returns true if the column is left to [`rows::conform`], which accepts each value or reports its
/// row. An Arrow cast would truncate numbers, wrap scalars in lists and read the bytes of a
/// UUID as text.
fn is_left_to_conform(found: &DataType, wanted: &Field) -> bool {
    let is_uuid = columns::column_type_of_field(wanted) == Some(ColumnType::Uuid);
    let wanted = wanted.data_type();
    let are_numbers = found.is_numeric() && wanted.is_numeric();
    found == wanted || found.is_string() || are_numbers || wanted.is_nested() || is_uuid
}

/// An open file or standard input.
struct Input {
    path: String,
    /// The path for random access to Parquet and Arrow files. `None` for standard input and
    /// compressed files.
    seekable: Option<PathBuf>,
    reader: Box<dyn Read + Send>,
    progress: Progress,
}

impl Input {
    fn open(path: &str) -> Result<Input, FileError> {
        let io = |source: io::Error| FileError::Io { path: path.into(), source };
        let read_bytes = Arc::new(AtomicU64::new(0));
        if path == "-" {
            let progress = Progress { read_bytes: Arc::clone(&read_bytes), total_bytes: None };
            let mut stdin = Counted { inner: io::stdin(), read_bytes };
            let mut start = Vec::new();
            stdin.by_ref().take(MAGIC_BYTES).read_to_end(&mut start).map_err(io)?;
            let compression = Compression::by_magic(&start);
            let reader = compression.unpack(io::Cursor::new(start).chain(stdin)).map_err(io)?;
            return Ok(Input { path: path.into(), seekable: None, reader, progress });
        }
        let file = File::open(path).map_err(io)?;
        let total_bytes = Some(file.metadata().map_err(io)?.len());
        let progress = Progress { read_bytes: Arc::clone(&read_bytes), total_bytes };
        let counted = Counted { inner: file, read_bytes };
        let compression = Compression::by_name(path);
        let seekable = (compression == Compression::None).then(|| PathBuf::from(path));
        let reader = compression.unpack(counted).map_err(io)?;
        Ok(Input { path: path.into(), seekable, reader, progress })
    }

    fn invalid(&self, error: impl std::fmt::Display) -> FileError {
        FileError::Invalid { path: self.path.clone(), reason: error.to_string() }
    }
}

/// A reader that counts the bytes read.
struct Counted<R> {
    inner: R,
    read_bytes: Arc<AtomicU64>,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let bytes = u64::try_from(count).expect("a usize has at most 64 bits");
        self.read_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(count)
    }
}
