//! Reads a request's body as a file: the query parameters, the format and the decoding threads.

use std::num::NonZero;
use std::sync::LazyLock;

use alluvium_base::panic;
use alluvium_core::schema::StreamSchema;
use alluvium_formats::files::{
    Chunk, Chunks, FileError, FileFormat, Findings, ReadOptions, Reader, Source, Spelling,
    StreamOptions,
};
use alluvium_formats::suggest;
use axum::body::Bytes;
use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::failure::Failure;
use super::sql::{ARROW, with_notices};

/// The most rows in a chunk. A load appends each chunk as one batch.
const CHUNK_ROWS: usize = 10_000;

/// The query parameters other than the read options.
const NAMES: [&str; 7] =
    ["file", "dry_run", "dead_letters", "stream", "event_time", "partition_by", "partitions"];

/// Limits the bodies that are being decoded to one for each core.
static DECODERS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().map_or(1, NonZero::get)));

/// The query parameters of the routes that take rows.
#[derive(Clone, Default)]
pub struct Parameters {
    /// How to read the body.
    pub read: ReadOptions,
    /// True if a read option was given.
    pub has_read_options: bool,
    /// The name of the file in the body, for messages and dead letters. Its ending hints the
    /// format.
    pub file: Option<String>,
    /// True to check the rows and store nothing.
    pub dry_run: bool,
    /// The table for the bad rows of this request.
    pub dead_letters: Option<String>,
    /// The name of the stream to infer.
    pub stream: Option<String>,
    /// The given parts of the stream to infer.
    pub stream_options: StreamOptions,
}

impl<S: Send + Sync> FromRequestParts<S> for Parameters {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Parameters, Failure> {
        let mut parameters = Parameters::default();
        parameters.read.spelling = Spelling::Parameter;
        let pairs = Query::<Vec<(String, String)>>::try_from_uri(&parts.uri);
        for (name, value) in pairs.map_err(invalid)?.0 {
            parameters.set(&name.replace('-', "_"), value)?;
        }
        Ok(parameters)
    }
}

impl Parameters {
    fn set(&mut self, name: &str, value: String) -> Result<(), Failure> {
        let wrong = |expected| invalid(format!("{name} must be {expected}, not \"{value}\""));
        match name {
            "file" => self.file = Some(value),
            "dry_run" => self.dry_run = value.parse().map_err(|_| wrong("true or false"))?,
            "dead_letters" => self.dead_letters = Some(value),
            "stream" => self.stream = Some(value),
            "event_time" => self.stream_options.event_time = Some(value),
            "partition_by" => {
                self.stream_options.partition_by.extend(value.split(',').map(str::to_owned));
            }
            "partitions" => {
                self.stream_options.partitions =
                    Some(value.parse().map_err(|_| wrong("a number"))?);
            }
            _ if ReadOptions::NAMES.contains(&name) => {
                self.read.set(name, &value).map_err(invalid)?;
                self.has_read_options = true;
            }
            // Other parameters are ignored, but a misspelt `dry_run` must not store the rows.
            _ => {
                let hint = suggest::hint(name, NAMES.into_iter().chain(ReadOptions::NAMES));
                if !hint.is_empty() {
                    return Err(invalid(format!("there is no parameter \"{name}\"{hint}")));
                }
            }
        }
        Ok(())
    }

    /// Returns the name of the body in messages and dead letters.
    pub fn source_name(&self) -> &str {
        self.file.as_deref().unwrap_or("request body")
    }
}

/// A request's body with the options to read it.
#[derive(Clone)]
pub struct BodyFile {
    /// The parameters of the request.
    pub parameters: Parameters,
    /// The body as it was sent.
    pub bytes: Bytes,
    /// The limit of the body's size after decompression.
    pub unpacked_bytes_max: u64,
}

impl BodyFile {
    /// Starts to read the body, from its beginning on each call.
    pub fn open(&self) -> Result<Reader, FileError> {
        let source = Source::Bytes {
            name: self.parameters.source_name().to_owned(),
            bytes: self.bytes.clone(),
            unpacked_bytes_max: self.unpacked_bytes_max,
        };
        Reader::open(source, &self.parameters.read)
    }

    /// Starts to read the body's rows for a stream.
    pub fn chunks(&self, schema: &StreamSchema) -> Result<Chunks, FileError> {
        self.open()?.chunks(schema, CHUNK_ROWS)
    }
}

/// Reads the next chunk on a thread that may block, and returns the reader with it.
pub async fn next_chunk(mut chunks: Chunks) -> Result<Option<(Chunk, Chunks)>, Failure> {
    decode(move || Ok(chunks.next().transpose()?.map(|chunk| (chunk, chunks)))).await
}

/// Returns the format that a request's content type stands for, or `None` if it is to be detected.
pub fn format_of(headers: &HeaderMap) -> Result<Option<FileFormat>, Failure> {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let kind = kind.unwrap_or("application/x-ndjson").split(';').next().unwrap_or_default();
    match kind.trim().to_ascii_lowercase().as_str() {
        // The last type is curl's default for a request body.
        "application/x-ndjson"
        | "application/jsonl"
        | "application/json"
        | "application/x-www-form-urlencoded" => Ok(Some(FileFormat::NdJson)),
        "text/csv" | "text/tab-separated-values" => Ok(Some(FileFormat::Csv)),
        "text/plain" => Ok(Some(FileFormat::Lines)),
        "application/vnd.apache.parquet" | "application/x-parquet" => Ok(Some(FileFormat::Parquet)),
        ARROW | "application/vnd.apache.arrow.file" => Ok(Some(FileFormat::Arrow)),
        "application/octet-stream" => Ok(None),
        other => Err(unsupported(format!(
            "unsupported content type {other}; use application/x-ndjson, application/json, \
             text/csv, text/tab-separated-values, text/plain, application/vnd.apache.parquet or \
             {ARROW}, or give the parameter format"
        ))),
    }
}

/// Refuses a compression that the reader lacks. The reader recognizes gzip and zstd by content.
pub fn check_content_encoding(headers: &HeaderMap) -> Result<(), Failure> {
    let encoding = headers.get(header::CONTENT_ENCODING).and_then(|value| value.to_str().ok());
    match encoding.unwrap_or_default() {
        other @ ("br" | "compress" | "deflate") => {
            Err(unsupported(format!("unsupported content encoding {other}; use gzip or zstd")))
        }
        _ => Ok(()),
    }
}

/// Runs decoding work on a thread that may block.
pub async fn decode<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let permit = DECODERS.acquire().await.map_err(Failure::internal)?;
    let done = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        // The Parquet and Arrow libraries panic on some damaged files.
        panic::contain(work)
    });
    let done = done.await.map_err(Failure::internal)?;
    done.map_err(|reason| invalid(format!("the body cannot be decoded: {reason}")))?
}

/// Returns the response to a dry run.
pub fn dry_run_report(findings: &Findings) -> Value {
    let bad_rows = findings.first_bad.iter().map(
        |(bad, _)| json!({ "position": bad.position, "column": bad.column, "reason": bad.reason }),
    );
    let report = json!({
        "dry_run": true,
        "event_count": findings.good_count,
        "bad_row_count": findings.bad_count,
        "bad_rows": bad_rows.collect::<Vec<_>>(),
    });
    with_notices(report, &findings.notices)
}

/// Returns the failure for an invalid parameter or body.
pub fn invalid(reason: impl ToString) -> Failure {
    Failure::new(StatusCode::BAD_REQUEST, "22023", reason.to_string())
}

/// Returns the failure for a body that is over a limit.
pub fn too_large(message: String) -> Failure {
    Failure::new(StatusCode::PAYLOAD_TOO_LARGE, "54000", message)
}

fn unsupported(message: String) -> Failure {
    Failure::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "0A000", message)
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Failure {
        match error {
            FileError::TooLarge { .. } => too_large(error.to_string()),
            FileError::UnknownFormat { .. } | FileError::Io { .. } | FileError::Invalid { .. } => {
                invalid(error)
            }
        }
    }
}
