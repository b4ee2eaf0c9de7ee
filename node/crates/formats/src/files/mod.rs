//! Reads rows from CSV, JSON, plain text, Parquet and Arrow IPC, optionally compressed with gzip or
//! zstd. docs/LOADING.md describes what is accepted.
//!
//! A [`Reader`] opens a [`Source`] and detects whatever the [`ReadOptions`] leave open. It returns
//! the content without a schema for inference, or [`Chunks`] of rows for a stream. The same file
//! and options always give the same rows, so an interrupted load can resume by counting them.
//!
//! Bytes pass through these modules:
//!
//! 1. `input` decompresses them, and `detect` tells their format.
//! 2. `text` and `encoding` provide a window of UTF-8, or `binary` provides record batches.
//! 3. `csv`, `json`, `lines` and `batches` convert rows to the columns that `mapping` matched.
//! 4. `chunks` bounds the rows in memory and reports the bad ones.

mod batches;
mod binary;
mod chunks;
mod csv;
mod detect;
mod encoding;
mod error;
mod findings;
#[cfg(test)]
mod fuzz;
mod infer;
mod input;
mod json;
mod lines;
mod mapping;
mod marks;
mod objects;
mod options;
mod reader;
#[cfg(test)]
mod tests;
mod text;

use self::input::{Counted, Input};

pub use self::chunks::{Chunk, ChunkRows, Chunks};
pub use self::csv::{Cells, is_null_word};
pub use self::error::FileError;
pub use self::findings::Findings;
pub use self::infer::{Inference, InferredStream, InvalidStream, StreamOptions};
pub use self::input::{Progress, Source, path_of};
pub use self::marks::{MarkEvidence, SampleCheck, SharedMarks};
pub use self::options::{ExtraColumns, FileFormat, InvalidOption, ReadOptions, Spelling};
pub use self::reader::{Raw, RawChunks, Reader};
