//! Readers for Parquet and Arrow IPC files.
//!
//! Batches keep the file's column names, and have types that [`crate::rows::conform`] accepts
//! ([`repair`]). A format that needs random access is first copied to a temporary file if the input
//! is compressed or piped. A damaged file gives an error, even where its decoder panics.

mod ipc;
mod parquet;
mod repair;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use alluvium_core::schema::Column;
use arrow::array::{RecordBatch, RecordBatchReader};
use arrow::error::ArrowError;

use super::{FileError, Input};
use crate::columns::column_type_of_input;

pub(super) use self::repair::loosen;

/// The batches of a file.
pub(super) type Batches = Box<dyn Iterator<Item = Result<RecordBatch, FileError>> + Send>;

/// A decoder of one of the formats.
type Decoder = Box<dyn RecordBatchReader + Send>;

/// The approximate size of a batch, unless a single row is larger.
const BATCH_BYTES: u64 = 4 << 20;

/// Reads Parquet in batches of at most `chunk_rows` rows.
pub(super) fn parquet(mut input: Input, chunk_rows: usize) -> Result<Batches, FileError> {
    let decoder = open(&mut input, |input| parquet::open(input, chunk_rows))?;
    Ok(batches(input.path, decoder))
}

/// Reads Arrow IPC in the file or the streaming format.
pub(super) fn arrow(mut input: Input) -> Result<Batches, FileError> {
    let decoder = open(&mut input, ipc::open)?;
    Ok(batches(input.path, decoder))
}

/// Returns the columns of a stream that can hold a Parquet file.
pub(super) fn parquet_columns(mut input: Input) -> Result<Vec<Column>, FileError> {
    let decoder = open(&mut input, |input| parquet::open(input, 1))?;
    columns(&input, &decoder)
}

/// Returns the columns of a stream that can hold an Arrow file.
pub(super) fn arrow_columns(mut input: Input) -> Result<Vec<Column>, FileError> {
    let decoder = open(&mut input, ipc::open)?;
    columns(&input, &decoder)
}

/// Returns true for the name that pandas gives to an index without one.
pub(super) fn is_pandas_index(name: &str) -> bool {
    let level = name.strip_prefix("__index_level_").and_then(|rest| rest.strip_suffix("__"));
    level.is_some_and(|level| level.parse::<u8>().is_ok())
}

fn columns(input: &Input, decoder: &Decoder) -> Result<Vec<Column>, FileError> {
    let empty = guarded(|| repair::repair(&RecordBatch::new_empty(decoder.schema())));
    let schema = empty.map_err(|error| failure(&input.path, error))?.schema();
    // An index of times or labels is data, and one of integers numbers the rows.
    let fields = schema.fields().iter();
    let fields = fields.filter(|it| !(is_pandas_index(it.name()) && it.data_type().is_integer()));
    let columns = fields.map(|field| match column_type_of_input(field) {
        Some(column_type) => Ok(Column::new(field.name(), column_type, true)),
        None => Err(input.invalid(format!(
            "column \"{}\" has type {}, which streams do not support; convert it to text",
            field.name(),
            field.data_type()
        ))),
    });
    columns.collect()
}

fn open(
    input: &mut Input,
    open: impl FnOnce(&mut Input) -> Result<Decoder, ArrowError>,
) -> Result<Decoder, FileError> {
    guarded(|| open(input)).map_err(|error| failure(&input.path, error))
}

/// Repairs the decoder's batches and cuts up large ones. The first error is the last item.
fn batches(path: String, decoder: Decoder) -> Batches {
    let mut decoder = Some(decoder);
    let whole = std::iter::from_fn(move || {
        let reading = decoder.as_mut()?;
        let batch = guarded(|| reading.next().map(|batch| repair::repair(&batch?)).transpose());
        if batch.is_err() {
            decoder = None;
        }
        batch.map_err(|error| failure(&path, error)).transpose()
    });
    Box::new(whole.flat_map(|batch| -> Batches {
        match batch {
            Ok(batch) => Box::new(slices(batch).map(Ok)),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }))
}

fn slices(batch: RecordBatch) -> impl Iterator<Item = RecordBatch> {
    /// Bounds the memory of the columns that a stream has and the file lacks.
    const ROWS_MAX: usize = 1 << 16;
    let rows = batch.num_rows();
    let bytes = batch.columns().iter().map(|it| it.to_data().get_slice_memory_size().unwrap_or(0));
    let step = rows_per_batch(rows as u64, bytes.sum::<usize>() as u64).min(ROWS_MAX);
    (0..rows).step_by(step).map(move |start| batch.slice(start, step.min(rows - start)))
}

/// Returns how many rows fill a batch, given the size of some rows.
fn rows_per_batch(rows: u64, bytes: u64) -> usize {
    let row_bytes = bytes.checked_div(rows).unwrap_or(0).max(1);
    usize::try_from(BATCH_BYTES / row_bytes).expect("a batch has few rows").max(1)
}

/// Runs a step of a decoder, which trusts the file's metadata and may panic if that is wrong.
fn guarded<T>(step: impl FnOnce() -> Result<T, ArrowError>) -> Result<T, ArrowError> {
    catch_unwind(AssertUnwindSafe(step)).unwrap_or_else(|_| Err(invalid("the file is damaged")))
}

fn invalid(reason: impl Into<String>) -> ArrowError {
    ArrowError::ExternalError(reason.into().into())
}

fn failure(path: &str, error: ArrowError) -> FileError {
    let reason = match error {
        ArrowError::IoError(_, source) => return FileError::of_io(path, source),
        ArrowError::ExternalError(reason) => reason.to_string(),
        ArrowError::ParquetError(reason) => reason,
        other => other.to_string(),
    };
    FileError::Invalid { path: path.into(), reason }
}

/// Returns the input as a file, and the counter of the bytes read from it. `start` is what has
/// already been read from the input.
fn random_access(input: &mut Input, start: &[u8]) -> io::Result<(File, Arc<AtomicU64>)> {
    if let Some(path) = &input.seekable {
        return Ok((File::open(path)?, Arc::clone(&input.progress.read_bytes)));
    }
    let mut file = tempfile::tempfile().map_err(|error| {
        io::Error::new(
            error.kind(),
            format!("cannot create a temporary file (see TMPDIR): {error}"),
        )
    })?;
    io::copy(&mut io::Read::chain(start, &mut input.reader), &mut file)?;
    // The copy has already been counted as progress.
    Ok((file, Arc::default()))
}
