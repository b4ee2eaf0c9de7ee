//! JSON objects as the rows of a record batch, so that they are batched like decoded rows.
//!
//! Decoding would lose which fields a row omits and which ones the stream lacks. Objects therefore
//! stay text for a stream that has defaults or takes unknown fields.

use std::sync::Arc;

use alluvium_formats::columns::OFFSET;
use arrow::array::{ArrayRef, AsArray, BinaryArray, RecordBatch};
use bytes::Bytes;

/// The name of the only column. It is that of a hidden column, so decoded rows never have it.
const COLUMN: &str = OFFSET;

/// Returns a batch with one row for each line.
pub fn to_batch(lines: &[u8]) -> RecordBatch {
    let lines = BinaryArray::from_iter_values(lines.split_inclusive(|&byte| byte == b'\n'));
    RecordBatch::try_from_iter([(COLUMN, Arc::new(lines) as ArrayRef)])
        .expect("one column is a valid batch")
}

/// Returns true if the batch came from [`to_batch`].
pub fn is_json(batch: &RecordBatch) -> bool {
    matches!(&batch.schema_ref().fields()[..], [field] if field.name() == COLUMN)
}

/// Returns the lines of a batch that came from [`to_batch`].
pub fn to_lines(batch: &RecordBatch) -> Bytes {
    let lines: Vec<&[u8]> = batch.column(0).as_binary::<i32>().iter().flatten().collect();
    lines.concat().into()
}
