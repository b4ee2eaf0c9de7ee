//! Rows as they arrive, and their conversion to a stream's log schema.

use std::sync::Arc;

use alluvium_formats::rows::{self, InvalidRows};
use arrow::record_batch::RecordBatch;
use bytes::Bytes;

use super::batcher::{SMALL_BYTES_MAX, SmallRows};
use super::streams::ServedStream;

/// Rows as a client sent them. Cloning copies no data.
#[derive(Clone, Debug)]
pub enum ClientRows {
    /// An Arrow IPC stream.
    ArrowIpc(Bytes),
    /// JSON objects.
    Json(Bytes),
    /// Records that a schema has typed. Some may be JSON objects.
    Datums(Arc<[rows::Datum]>),
    /// Arrow columns whose values have not been validated.
    Columns(RecordBatch),
    /// Columns that this node has converted, possibly for an earlier definition of the stream.
    Rows(RecordBatch),
}

impl ClientRows {
    /// Returns the size that counts against the append budget and the caller's quota.
    #[must_use]
    pub fn byte_count(&self) -> usize {
        match self {
            ClientRows::ArrowIpc(bytes) | ClientRows::Json(bytes) => bytes.len(),
            ClientRows::Datums(records) => records.iter().map(rows::Datum::byte_count).sum(),
            ClientRows::Columns(batch) | ClientRows::Rows(batch) => rows::own_bytes(batch),
        }
    }

    /// Returns the rows for [`super::Ingest::append_small`], if they are small enough.
    #[must_use]
    pub fn small(&self) -> Option<SmallRows> {
        match self {
            ClientRows::Json(bytes) if bytes.len() <= SMALL_BYTES_MAX => {
                Some(SmallRows::Json(bytes.clone()))
            }
            ClientRows::ArrowIpc(bytes) if bytes.len() <= SMALL_BYTES_MAX => {
                Some(SmallRows::ArrowIpc(bytes.clone()))
            }
            ClientRows::Json(_)
            | ClientRows::ArrowIpc(_)
            | ClientRows::Datums(_)
            | ClientRows::Columns(_)
            | ClientRows::Rows(_) => None,
        }
    }

    /// Converts the rows to the log schema of a stream that [`rows::is_direct`] accepts.
    pub fn decode(&self, stream: &ServedStream) -> Result<RecordBatch, InvalidRows> {
        let (schema, log) = (&stream.stream.definition.schema, &stream.log_schema);
        match self {
            ClientRows::ArrowIpc(bytes) => rows::decode_ipc(schema, log, bytes.clone()),
            ClientRows::Json(bytes) => rows::decode_json(schema, log, bytes),
            ClientRows::Datums(records) => Ok(rows::Intake::new(schema).datums(records)?.batch),
            ClientRows::Rows(batch) if batch.schema_ref() == log => Ok(batch.clone()),
            ClientRows::Columns(batch) | ClientRows::Rows(batch) => {
                rows::conform(log, schema, batch.clone())
            }
        }
    }
}
