//! An open file, which can be inspected and then read.

use alluvium_core::schema::{Column, StreamSchema};

use super::batches::BatchDecoder;
use super::chunks::{CHUNK_BYTES, Chunks, Decoder, rows_max};
use super::csv::{self, Cells};
use super::error::FileError;
use super::input::{Input, Progress, Source};
use super::json::JsonDecoder;
use super::lines::LineDecoder;
use super::marks::MarkEvidence;
use super::objects::Objects;
use super::options::{FileFormat, ReadOptions};
use super::text::Text;
use super::{binary, detect};

/// The number of bytes of a pipe that [`Reader::raw`] covers. They are held in memory.
const PIPE_SAMPLE_BYTES: usize = 64 << 20;

/// The maximum number of objects in a chunk of [`Raw::Objects`].
const RAW_OBJECTS_MAX: usize = 8_192;

/// The chunks of a file that is read without a schema. They end after an error.
pub type RawChunks<T> = Box<dyn Iterator<Item = Result<T, FileError>> + Send>;

/// The content of a file without a schema. Malformed rows are left out.
pub enum Raw {
    /// Delimited text.
    Table {
        /// The [column names](crate::names::column_names), without a data frame's index.
        names: Vec<String>,
        /// The rows.
        chunks: RawChunks<Cells>,
    },
    /// JSON objects, which have not been validated.
    Objects(RawChunks<Vec<String>>),
    /// Plain lines.
    Lines,
    /// The columns that a Parquet or Arrow file declares, under the file's names.
    Columns(Vec<Column>),
}

/// An open file.
pub struct Reader {
    input: Input,
    options: ReadOptions,
    /// The format, once [`Reader::raw`] has detected it.
    format: Option<FileFormat>,
}

impl std::fmt::Debug for Reader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reader").field("name", &self.input.path).finish_non_exhaustive()
    }
}

impl Reader {
    /// Opens a source and detects its compression.
    pub fn open(source: Source, options: &ReadOptions) -> Result<Reader, FileError> {
        Ok(Reader { input: Input::open(source)?, options: options.clone(), format: None })
    }

    /// Returns the name of the source in messages.
    pub fn name(&self) -> &str {
        &self.input.path
    }

    /// Returns a handle that tracks read progress.
    pub fn progress(&self) -> Progress {
        self.input.progress.clone()
    }

    /// Returns the content without consuming it: all of a file, and the first 64 MiB of a pipe.
    pub fn raw(&mut self) -> Result<Raw, FileError> {
        let format = detect::format(&mut self.input, None, &self.options)?;
        self.format = Some(format);
        if format == FileFormat::Lines {
            return Ok(Raw::Lines);
        }
        let is_pipe = self.input.repeatable.is_none();
        let input = self.input.duplicate(PIPE_SAMPLE_BYTES)?;
        let declared = |columns| match columns {
            Err(FileError::TooLarge { bytes_max, .. }) if is_pipe => {
                Err(self.input.invalid(format!(
                    "the columns are not in the first {} MiB; save the input to a file",
                    bytes_max >> 20
                )))
            }
            columns => columns.map(Raw::Columns),
        };
        Ok(match format {
            FileFormat::Csv => {
                let mut cells = csv::cells(input, &self.options)?;
                Raw::Table {
                    names: cells.names(),
                    chunks: raw_chunks(is_pipe, move || cells.read()),
                }
            }
            FileFormat::NdJson | FileFormat::Json => {
                let mut objects = Objects::new(Text::open(input, &self.options)?)?;
                Raw::Objects(raw_chunks(is_pipe, move || read_objects(&mut objects)))
            }
            FileFormat::Lines => Raw::Lines,
            FileFormat::Parquet => declared(binary::parquet_columns(input))?,
            FileFormat::Arrow => declared(binary::arrow_columns(input))?,
        })
    }

    /// Returns what the first rows say about the decimal mark.
    pub fn mark_evidence(mut self) -> Result<MarkEvidence, FileError> {
        if detect::format(&mut self.input, None, &self.options)? != FileFormat::Csv {
            return Ok(MarkEvidence::Absent);
        }
        csv::cells(self.input, &self.options)?.mark_evidence()
    }

    /// Reads the rows for a stream, in chunks of at most `chunk_rows`.
    pub fn chunks(self, schema: &StreamSchema, chunk_rows: usize) -> Result<Chunks, FileError> {
        let Reader { mut input, options, format } = self;
        let format = match format {
            Some(format) => format,
            None => detect::format(&mut input, Some(schema), &options)?,
        };
        let (path, progress) = (input.path.clone(), input.progress.clone());
        let rows_max = rows_max(chunk_rows, schema.columns().len());
        let typed = |batches| BatchDecoder::new(path.clone(), batches, schema, &options, rows_max);
        let decoder: Box<dyn Decoder> = match format {
            FileFormat::Csv => Box::new(csv::decoder(input, schema, &options)?),
            FileFormat::NdJson | FileFormat::Json => {
                Box::new(JsonDecoder::new(Text::open(input, &options)?, schema, &options)?)
            }
            FileFormat::Lines => {
                Box::new(LineDecoder::new(Text::open(input, &options)?, schema, &options)?)
            }
            FileFormat::Parquet => Box::new(typed(binary::parquet(input, rows_max)?)),
            FileFormat::Arrow => Box::new(typed(binary::arrow(input)?)),
        };
        Ok(Chunks::new(path, decoder, rows_max, &options, progress))
    }
}

fn raw_chunks<T>(
    is_pipe: bool,
    mut read: impl FnMut() -> Result<Option<T>, FileError> + Send + 'static,
) -> RawChunks<T> {
    let mut has_failed = false;
    Box::new(std::iter::from_fn(move || {
        if has_failed {
            return None;
        }
        let chunk = read();
        has_failed = chunk.is_err();
        match chunk {
            // The sample of the pipe has ended.
            Err(FileError::TooLarge { .. }) if is_pipe => None,
            chunk => chunk.transpose(),
        }
    }))
}

fn read_objects(objects: &mut Objects) -> Result<Option<Vec<String>>, FileError> {
    let (mut chunk, mut bytes) = (Vec::new(), 0);
    while chunk.len() < RAW_OBJECTS_MAX
        && bytes < CHUNK_BYTES
        && let Some(record) = objects.peek()?
    {
        if let (None, Ok(object)) = (record.fault, str::from_utf8(objects.bytes(record))) {
            chunk.push(object.to_owned());
            bytes += record.length;
        }
        objects.consume(record);
    }
    Ok((!chunk.is_empty()).then_some(chunk))
}
