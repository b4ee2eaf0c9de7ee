//! `POST /v1/streams/{name}/events`: appends the rows in a request's body.
//!
//! A request is one batch, which is validated and accepted or rejected as a whole unless it has a
//! dead-letter table. The headers `alluvium-producer` and `alluvium-sequence` make the request
//! idempotent. Plain JSON and Arrow streams go to the append service as they are, and all other
//! bodies through the file reader.

use std::sync::Arc;

use alluvium_core::ids::Sequence;
use alluvium_formats::columns;
use alluvium_formats::files::{Chunk, ChunkRows, Chunks, FileFormat};
use alluvium_formats::rows::{self, BATCH_BYTES_MAX, BATCH_EVENTS_MAX, UNPACKED_BYTES_MAX};
use alluvium_runtime::ingest::{AppendAck, ClientRows};
use alluvium_service::append::Input;
use alluvium_service::client::ClientContext;
use arrow::record_batch::RecordBatch;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::{Extension, Json};
use serde_json::{Value, json};

use super::body::TimedBody;
use super::destination::{Destination, frontier_object};
use super::failure::Failure;
use super::reading::{self, BodyFile, Parameters, invalid};
use super::sql::with_notices;
use crate::state::ServerState;

const PRODUCER: &str = "alluvium-producer";
const SEQUENCE: &str = "alluvium-sequence";

/// The first bytes of a gzip file, a zstd frame and the Arrow file format.
const FILE_MAGICS: [&[u8]; 3] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"ARROW1"];

/// Appends one batch.
pub async fn events(
    State(state): State<Arc<ServerState>>,
    Path(name): Path<String>,
    Extension(requester): Extension<ClientContext>,
    mut parameters: Parameters,
    headers: HeaderMap,
    TimedBody(bytes): TimedBody,
) -> Result<Json<Value>, Failure> {
    let node = super::node(&state)?;
    let destination = Destination::open(node, &requester, &name, &parameters).await?;
    let producer = producer(&headers)?;
    reading::check_content_encoding(&headers)?;
    if parameters.read.format.is_none() {
        parameters.read.format = reading::format_of(&headers)?;
    }
    parameters.read.keep_going = parameters.dry_run || destination.has_dead_letters();
    let file = BodyFile { parameters, bytes, unpacked_bytes_max: BATCH_BYTES_MAX as u64 };
    if file.parameters.dry_run {
        return Ok(Json(reading::dry_run_report(
            &destination.check(node, &requester, file).await?,
        )));
    }
    let (input, mut notices) = match undecoded(&file) {
        Some(rows) => (destination.input(rows), Vec::new()),
        None => {
            let destination = destination.clone();
            reading::decode(move || read_batch(&file, &destination)).await?
        }
    };
    let stream = destination.name();
    let ack = match producer {
        None => {
            let appended = node.appends.append_waiting(&requester, stream, None, input).await;
            appended.map_err(|error| Failure::of_append(&error))?
        }
        Some(batch_of) => {
            let appended =
                node.appends.append_as_producer(&requester, batch_of, stream, input).await;
            appended.map_err(|error| Failure::of_producer(&error))?
        }
    };
    notices.extend_from_slice(&ack.notices);
    Ok(Json(with_notices(acknowledged(&ack), &notices)))
}

/// Returns the producer name and sequence number from the headers, if present.
fn producer(headers: &HeaderMap) -> Result<Option<(&str, Sequence)>, Failure> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    match (text(PRODUCER), text(SEQUENCE)) {
        (None, None) => Ok(None),
        (Some(producer), Some(sequence)) => {
            let sequence = sequence.parse().map_err(|_| {
                invalid(format!("{SEQUENCE} must be a number >= 0, not \"{sequence}\""))
            })?;
            Ok(Some((producer, Sequence(sequence))))
        }
        (Some(_), None) | (None, Some(_)) => {
            Err(invalid(format!("{PRODUCER} and {SEQUENCE} must be sent together")))
        }
    }
}

/// Returns the rows of a body that the append service can decode without the file reader.
fn undecoded(file: &BodyFile) -> Option<ClientRows> {
    let BodyFile { parameters, bytes, .. } = file;
    if parameters.has_read_options || FILE_MAGICS.iter().any(|magic| bytes.starts_with(magic)) {
        return None;
    }
    // UTF-16 starts with a byte-order mark, or has a zero byte in its first character.
    let is_utf16 = bytes.iter().take(2).any(|byte| matches!(byte, 0 | 0xff));
    match parameters.read.format? {
        FileFormat::NdJson | FileFormat::Json if !is_utf16 => Some(ClientRows::Json(bytes.clone())),
        FileFormat::Arrow => Some(ClientRows::ArrowIpc(bytes.clone())),
        FileFormat::NdJson
        | FileFormat::Json
        | FileFormat::Csv
        | FileFormat::Lines
        | FileFormat::Parquet => None,
    }
}

/// Reads the whole body as one batch. Also returns the reader's notices.
fn read_batch(file: &BodyFile, destination: &Destination) -> Result<(Input, Vec<String>), Failure> {
    let mut chunks = file.chunks(destination.schema())?;
    let empty = || RecordBatch::new_empty(columns::log_schema(destination.schema()));
    let input = match joined(&mut chunks)? {
        Some(chunk) => destination.input_of_chunk(chunk),
        None => destination.input(ClientRows::Rows(empty())),
    };
    Ok((input, chunks.take_notices()))
}

/// Joins all chunks of a file, within the limits of one batch. Returns `None` if it has none.
fn joined(chunks: &mut Chunks) -> Result<Option<Chunk>, Failure> {
    let (mut batches, mut lines) = (Vec::new(), Vec::new());
    let (mut positions, mut bad_rows, mut bytes) = (Vec::new(), Vec::new(), 0);
    for chunk in chunks {
        let chunk = chunk?;
        match chunk.rows {
            ChunkRows::Batch(batch) => {
                bytes += rows::own_bytes(&batch);
                batches.push(batch);
            }
            ChunkRows::Json(more) => lines.extend(more),
        }
        bytes += chunk.bad_rows.iter().map(|bad| bad.row.len() + bad.reason.len()).sum::<usize>();
        positions.extend(chunk.positions);
        bad_rows.extend(chunk.bad_rows);
        if UNPACKED_BYTES_MAX < bytes || BATCH_EVENTS_MAX < positions.len() + bad_rows.len() {
            return Err(reading::too_large(format!(
                "a batch may have {BATCH_EVENTS_MAX} rows and {UNPACKED_BYTES_MAX} bytes after \
                 decoding; send a larger file to /v1/streams/NAME/load"
            )));
        }
    }
    let rows = match batches.first() {
        Some(first) => ChunkRows::Batch(rows::concat(first.schema_ref(), &batches)),
        None if lines.is_empty() && bad_rows.is_empty() => return Ok(None),
        None => ChunkRows::Json(lines),
    };
    Ok(Some(Chunk { rows, positions, bad_rows }))
}

fn acknowledged(ack: &AppendAck) -> Value {
    json!({
        "event_count": ack.event_count,
        "dead_letter_count": ack.dead_letter_count,
        "duplicate": ack.duplicate,
        "frontier": frontier_object(&ack.frontier),
    })
}
