//! Decodes rows from an Arrow IPC stream.
//!
//! The stream is untrusted. [`check`] validates every message before it is decoded, and the
//! expanded size of dictionaries and views is computed before they are materialized.

mod check;
mod flat;

use alluvium_core::schema::StreamSchema;
use arrow::array::{Array, ArrayRef, AsArray as _, RecordBatch};
use arrow::buffer::Buffer;
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::{DataType, Int64Type, SchemaRef};
use arrow::error::ArrowError;
use arrow::ipc::reader::StreamDecoder;
use bytes::Bytes;

use self::check::SameSchema;
use self::flat::FlatBatches;
use super::batches::concat;
use super::conform::check_size;
use super::{BATCH_BYTES_MAX, BATCH_EVENTS_MAX, InvalidRows, UNPACKED_BYTES_MAX, conform};

pub use self::check::MessageValidator;
pub(super) use self::check::{check_messages, next_message};

/// The end-of-stream marker: a message of length zero.
const END: [u8; 8] = [0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0];

/// Decodes a request body, a schema followed by any number of batches, into one batch.
pub fn decode_ipc(
    schema: &StreamSchema,
    log: &SchemaRef,
    bytes: Bytes,
) -> Result<RecordBatch, InvalidRows> {
    let batches = read_batches(bytes)?;
    check_size(log, batches.iter().map(RecordBatch::num_rows).sum())?;
    let (mut rows, mut first) = (Vec::with_capacity(batches.len()), 0);
    for batch in batches {
        let batch = conform(log, schema, batch).map_err(|error| error.with_row_offset(first))?;
        first += batch.num_rows() as u64;
        rows.push(batch);
    }
    Ok(concat(log, &rows))
}

/// Like [`decode_ipc`], but returns the columns as they were sent.
pub fn read_ipc(bytes: Bytes) -> Result<RecordBatch, InvalidRows> {
    joined(&read_batches(bytes)?)
}

/// Like [`read_ipc`], for a body that was sent in parts. The caller limits its size.
pub fn read_parted_ipc(bytes: Bytes) -> Result<RecordBatch, InvalidRows> {
    joined(&read_any_size(bytes)?)
}

fn joined(batches: &[RecordBatch]) -> Result<RecordBatch, InvalidRows> {
    match batches {
        [batch] => Ok(batch.clone()),
        batches => concat_batches(batches[0].schema_ref(), batches)
            .map_err(|error| InvalidRows::malformed(error.to_string())),
    }
}

/// Returns the batches of a request body, at least one.
fn read_batches(bytes: Bytes) -> Result<Vec<RecordBatch>, InvalidRows> {
    if BATCH_BYTES_MAX < bytes.len() {
        return Err(InvalidRows::TooManyBytes { bytes: bytes.len() });
    }
    read_any_size(bytes)
}

fn read_any_size(bytes: Bytes) -> Result<Vec<RecordBatch>, InvalidRows> {
    check_messages(&bytes)?;
    let mut buffer = Buffer::from(bytes);
    let mut decoder = StreamDecoder::new();
    let mut batches = Vec::new();
    let mut row_count = 0;
    let mut unpacked = 0;
    loop {
        let Some(batch) = decode_next(&mut decoder, &mut buffer)? else {
            break;
        };
        row_count += batch.num_rows();
        if BATCH_EVENTS_MAX < row_count {
            return Err(InvalidRows::TooManyEvents { count: row_count });
        }
        unpacked += batch.columns().iter().map(unpacked_bytes).sum::<u64>();
        if UNPACKED_BYTES_MAX as u64 <= unpacked {
            return Err(InvalidRows::TooManyUnpackedBytes { bytes: unpacked });
        }
        batches.push(batch);
    }
    let Some(sent) = decoder.schema() else {
        return Err(InvalidRows::malformed("an Arrow IPC stream must begin with a schema"));
    };
    if batches.is_empty() {
        // A stream without batches is an empty batch, whose columns must still match.
        batches.push(RecordBatch::new_empty(sent));
    }
    Ok(batches)
}

/// Decodes the small bodies of several requests into one batch, which is far cheaper than decoding
/// each. Also returns the row count at the end of each body.
///
/// Returns `None` if the schemas differ or use dictionaries, a body is invalid, or the total
/// exceeds a limit. The caller then decodes each body separately, so that each gets its own result.
#[must_use]
pub fn decode_ipc_joined(
    schema: &StreamSchema,
    log: &SchemaRef,
    bodies: &[Bytes],
) -> Option<(RecordBatch, Vec<usize>)> {
    if BATCH_BYTES_MAX < bodies.iter().map(Bytes::len).sum() {
        return None;
    }
    let same = SameSchema::of(bodies.first()?)?;
    let (sent, ends) = join_flat(same.head(), bodies).or_else(|| join_decoded(same, bodies))?;
    Some((conform(log, schema, sent).ok()?, ends))
}

/// Concatenates bodies that start with the validated schema `head`, if all its columns are flat.
fn join_flat(head: &[u8], bodies: &[Bytes]) -> Option<(RecordBatch, Vec<usize>)> {
    let mut decoder = StreamDecoder::new();
    decode_next(&mut decoder, &mut Buffer::from_vec([head, &END].concat())).ok()?;
    let mut batches = FlatBatches::new(decoder.schema()?, bodies.len())?;
    let mut ends = Vec::with_capacity(bodies.len());
    for body in bodies {
        let mut rest = body.strip_prefix(head)?;
        while let Some((message, body)) = next_message(&mut rest).ok()? {
            batches.take(message, body)?;
        }
        ends.push(batches.row_count());
    }
    Some((batches.finish()?, ends))
}

/// Decodes and concatenates bodies with columns of any type.
fn join_decoded(mut same: SameSchema<'_>, bodies: &[Bytes]) -> Option<(RecordBatch, Vec<usize>)> {
    let mut decoder = StreamDecoder::new();
    let mut ends = Vec::with_capacity(bodies.len());
    let mut batches = Vec::with_capacity(bodies.len());
    let mut row_count = 0;
    let mut unpacked = 0;
    for body in bodies {
        let messages = same.check(body)?;
        // Decode the schema only once, from the first body.
        let start = if ends.is_empty() { 0 } else { messages.start };
        let mut buffer = Buffer::from(body.slice(start..messages.end));
        while !buffer.is_empty() {
            let batch = decode_next(&mut decoder, &mut buffer).ok()??;
            row_count += batch.num_rows();
            unpacked += batch.columns().iter().map(unpacked_bytes).sum::<u64>();
            if BATCH_EVENTS_MAX < row_count || UNPACKED_BYTES_MAX as u64 <= unpacked {
                return None;
            }
            batches.push(batch);
        }
        ends.push(row_count);
    }
    Some((concat(&decoder.schema()?, &batches), ends))
}

fn decode_next(
    decoder: &mut StreamDecoder,
    buffer: &mut Buffer,
) -> Result<Option<RecordBatch>, InvalidRows> {
    // Validation rejects all input that is known to make the decoder panic. Catch any other panic
    // here so that the node keeps running.
    let decode = std::panic::AssertUnwindSafe(|| -> Result<_, ArrowError> {
        if buffer.is_empty() {
            decoder.finish()?;
            return Ok(None);
        }
        decoder.decode(buffer)
    });
    match std::panic::catch_unwind(decode) {
        Ok(Ok(Some(batch))) => Ok(Some(batch)),
        // No batch follows (at most a schema or a dictionary), so the stream must be complete.
        Ok(Ok(None)) => match decoder.finish() {
            Ok(()) => Ok(None),
            Err(error) => Err(InvalidRows::malformed(error.to_string())),
        },
        Ok(Err(error)) => Err(InvalidRows::malformed(format!("not an Arrow IPC stream: {error}"))),
        Err(_panic) => Err(InvalidRows::malformed("not an Arrow IPC stream")),
    }
}

/// Returns the size of a column once its dictionaries and views are expanded. Counts only the types
/// that can be larger than their encoding.
fn unpacked_bytes(array: &ArrayRef) -> u64 {
    const BYTES_PER_EMPTY_ITEM: u64 = 8;
    match array.data_type() {
        DataType::Utf8View => lengths(array.as_string_view().views()),
        DataType::BinaryView => lengths(array.as_binary_view().views()),
        DataType::Dictionary(_, _) => dictionary_bytes(array),
        DataType::Null => array.len() as u64 * BYTES_PER_EMPTY_ITEM,
        DataType::Struct(_) => {
            let fields = array.as_struct().columns();
            let own = array.len() as u64 * BYTES_PER_EMPTY_ITEM;
            own + fields.iter().map(unpacked_bytes).sum::<u64>()
        }
        DataType::List(_) => unpacked_bytes(array.as_list::<i32>().values()),
        DataType::LargeList(_) => unpacked_bytes(array.as_list::<i64>().values()),
        DataType::FixedSizeList(_, _) => unpacked_bytes(array.as_fixed_size_list().values()),
        _other => 0,
    }
}

/// Sums the lengths of strings, which are stored in the low 32 bits of their views.
fn lengths(views: &[u128]) -> u64 {
    views.iter().map(|&view| u64::from(view as u32)).sum()
}

fn dictionary_bytes(array: &ArrayRef) -> u64 {
    let dictionary = array.as_any_dictionary();
    let values = dictionary.values();
    if let Some(width) = values.data_type().primitive_width() {
        return width as u64 * array.len() as u64;
    }
    if values.is_empty() {
        return 0;
    }
    let lengths = arrow::compute::kernels::length::length(values)
        .and_then(|lengths| cast(&lengths, &DataType::Int64));
    let Ok(lengths) = lengths else {
        // Neither text nor bytes: the type is rejected later, before anything is copied.
        return 0;
    };
    let lengths = lengths.as_primitive::<Int64Type>();
    let of_key = |key: usize| u64::try_from(lengths.value(key)).unwrap_or(0);
    dictionary.normalized_keys().into_iter().map(of_key).sum()
}
