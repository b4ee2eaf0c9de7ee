//! The encoding of rows in log entries: an uncompressed Arrow IPC stream with one batch.
//!
//! A payload carries its schema, so an entry stays readable regardless of later changes to its
//! stream. Buffers are aligned within the payload and the payload is aligned within its entry, so
//! decoding is zero-copy.

use std::collections::HashMap;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::buffer::Buffer;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use arrow::ipc::MetadataVersion;
use arrow::ipc::reader::{StreamDecoder, read_record_batch};
use arrow::ipc::writer::{IpcWriteOptions, StreamWriter};
use bytes::Bytes;

use super::ipc::{check_messages, next_message};

/// The approximate size of a payload's schema, headers and end marker.
const OVERHEAD_BYTES: usize = 1_024;
const OVERHEAD_BYTES_PER_COLUMN: usize = 256;

/// The buffer alignment that the widest values (numerics, intervals) need for zero-copy reads. A
/// larger one would make single-event payloads mostly padding.
const ALIGNMENT: usize = 16;

/// A payload does not hold rows of its stream. This indicates a corrupt log or a bug.
#[derive(Debug, thiserror::Error)]
#[error("corrupt payload: {reason}")]
pub struct CorruptPayload {
    /// A description of the problem.
    pub reason: String,
}

/// Decodes many payloads with the same schema. Parsing the schema is a third of the cost of
/// decoding a few hundred rows, so the reader compares its encoded bytes instead.
#[derive(Clone, Debug)]
pub struct PayloadReader {
    schema: SchemaRef,
    /// The encoded schema, with which [`encode_payload`] starts every payload.
    head: Bytes,
}

impl PayloadReader {
    /// Creates a reader for payloads with this schema.
    #[must_use]
    pub fn new(schema: SchemaRef) -> PayloadReader {
        let mut head = Vec::new();
        drop(begin(&schema, &mut head).expect("a schema of the log can be written to memory"));
        PayloadReader { schema, head: head.into() }
    }

    /// Decodes a payload. Rows of another schema version keep their own schema.
    pub fn decode(&self, payload: &Bytes) -> Result<RecordBatch, CorruptPayload> {
        if let Some(rows) = self.decode_after_schema(payload) {
            return Ok(rows);
        }
        if payload.is_empty() {
            return decode_payload(payload.clone(), &self.schema);
        }
        let rows = decode_any_payload(payload.clone())?;
        // Another version of Arrow may encode the same schema differently.
        if rows.schema_ref().metadata() == self.schema.metadata() {
            with_schema(rows, &self.schema)
        } else {
            Ok(rows)
        }
    }

    /// Like [`Self::decode`], with the checks of [`decode_sent_payload`].
    pub fn decode_sent(&self, payload: &Bytes) -> Result<RecordBatch, CorruptPayload> {
        check_sent(payload)?;
        self.decode(payload)
    }

    pub(super) fn decode_after_schema(&self, payload: &Bytes) -> Option<RecordBatch> {
        let (message, body) = next_message(&mut payload.strip_prefix(&*self.head)?).ok()??;
        let (body, batch) = (payload.slice_ref(body).into(), message.header_as_record_batch()?);
        let schema = SchemaRef::clone(&self.schema);
        read_record_batch(&body, batch, schema, &HashMap::new(), None, &message.version()).ok()
    }
}

/// Encodes rows as a payload. An empty batch gives an empty payload.
#[must_use]
pub fn encode_payload(batch: &RecordBatch) -> Bytes {
    if batch.num_rows() == 0 {
        return Bytes::new();
    }
    let overhead = OVERHEAD_BYTES + OVERHEAD_BYTES_PER_COLUMN * batch.num_columns();
    let mut bytes = Vec::with_capacity(own_bytes(batch) + overhead);
    write(batch, &mut bytes).expect("rows of the log can be written to memory");
    Bytes::from(bytes)
}

/// Decodes a payload, without copying the buffers that are aligned.
pub fn decode_payload(payload: Bytes, schema: &SchemaRef) -> Result<RecordBatch, CorruptPayload> {
    if payload.is_empty() {
        return Ok(RecordBatch::new_empty(SchemaRef::clone(schema)));
    }
    with_schema(decode_any_payload(payload)?, schema)
}

/// Decodes a payload that is not empty, with the schema that it carries.
pub fn decode_any_payload(payload: Bytes) -> Result<RecordBatch, CorruptPayload> {
    let batch = StreamDecoder::new().decode(&mut Buffer::from(payload)).map_err(corrupt)?;
    batch.ok_or_else(|| corrupt("the record batch is missing"))
}

fn with_schema(rows: RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, CorruptPayload> {
    if rows.schema_ref().fields() != schema.fields() {
        return Err(corrupt("the rows have a different schema"));
    }
    let (_, columns, _) = rows.into_parts();
    RecordBatch::try_new(SchemaRef::clone(schema), columns).map_err(corrupt)
}

fn corrupt(reason: impl ToString) -> CorruptPayload {
    CorruptPayload { reason: reason.to_string() }
}

/// Decodes a payload received from another node. The IPC metadata is validated first, because the
/// decoder allocates whatever size a compressed buffer declares.
pub fn decode_sent_payload(
    payload: Bytes,
    schema: &SchemaRef,
) -> Result<RecordBatch, CorruptPayload> {
    check_sent(&payload)?;
    decode_payload(payload, schema)
}

fn check_sent(payload: &[u8]) -> Result<(), CorruptPayload> {
    check_messages(payload).map_err(corrupt)
}

/// Starts an IPC stream by writing the schema.
fn begin<'a>(
    schema: &SchemaRef,
    bytes: &'a mut Vec<u8>,
) -> Result<StreamWriter<&'a mut Vec<u8>>, ArrowError> {
    let options = IpcWriteOptions::try_new(ALIGNMENT, false, MetadataVersion::V5)?;
    StreamWriter::try_new_with_options(bytes, schema, options)
}

fn write(batch: &RecordBatch, bytes: &mut Vec<u8>) -> Result<(), ArrowError> {
    let mut writer = begin(batch.schema_ref(), bytes)?;
    writer.write(batch)?;
    writer.finish()
}

/// Returns the approximate size of these rows, excluding the rest of the arrays they are sliced
/// from.
#[must_use]
pub fn own_bytes(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(own_column_bytes).sum()
}

pub(crate) fn own_column_bytes(column: &ArrayRef) -> usize {
    let null_bytes = if column.null_count() == 0 { 0 } else { column.len().div_ceil(8) };
    if let Some(width) = column.data_type().primitive_width() {
        null_bytes + width * column.len()
    } else if column.as_boolean_opt().is_some() {
        null_bytes + column.len().div_ceil(8)
    } else if let Some(texts) = column.as_string_view_opt() {
        // Arrow would count only the views, and not the values to which they point.
        null_bytes + size_of::<u128>() * column.len() + texts.total_buffer_bytes_used()
    } else if let Some(values) = column.as_binary_view_opt() {
        null_bytes + size_of::<u128>() * column.len() + values.total_buffer_bytes_used()
    } else if let Some(lists) = column.as_list_opt::<i32>() {
        // Arrow would count all items of a sliced list, so that no slice is smaller than the whole.
        let offsets = lists.value_offsets();
        let first = offsets[0] as usize;
        let items = lists.values().slice(first, offsets[column.len()] as usize - first);
        null_bytes + size_of::<i32>() * column.len() + own_column_bytes(&items)
    } else if let Some(fields) = column.as_struct_opt() {
        null_bytes + fields.columns().iter().map(own_column_bytes).sum::<usize>()
    } else {
        column.to_data().get_slice_memory_size().unwrap_or(0)
    }
}
