//! Rows on the wire: each message is an Arrow IPC stream with one batch, compressed with LZ4.

use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::metrics::{Count, ExecutionPlanMetricsSet, MetricBuilder};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::{StreamExt, TryStreamExt, stream};

use crate::host::FragmentOutput;
use crate::output;

/// The metric for bytes received over the network.
pub(super) const RECEIVED: &str = "bytes_received";

/// Maximum size of one message before compression, far below the limit of the peer protocol.
const PIECE_BYTES_MAX: usize = 4 << 20;

/// Encodes rows as messages.
pub(crate) fn encoded(rows: SendableRecordBatchStream) -> FragmentOutput {
    let pieces = rows.map(|batch| pieces(batch?));
    Box::pin(pieces.map_ok(|pieces| stream::iter(pieces).map(Ok)).try_flatten())
}

/// Decodes messages into batches of `schema`, and adds their size to `metrics`.
pub(super) fn decoded(
    messages: FragmentOutput,
    schema: SchemaRef,
    metrics: &ExecutionPlanMetricsSet,
) -> SendableRecordBatchStream {
    let received: Count = MetricBuilder::new(metrics).global_counter(RECEIVED);
    let wanted = schema.clone();
    let batches = messages.map(move |message| {
        let message = message?;
        received.add(message.len());
        Ok(batch(&wanted, &message)?)
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, batches))
}

/// Text is converted to `Utf8`, because with `Utf8View` each message would carry all of the batch's
/// text buffers, including filtered rows.
pub fn pieces(batch: RecordBatch) -> Result<Vec<Bytes>, SqlError> {
    if batch.num_rows() == 0 {
        return Ok(Vec::new());
    }
    let plain = output::plain_batch(&output::plain_schema(&batch.schema()), batch)?;
    let pieces = wire::encode_batch_in_pieces(&plain, PIECE_BYTES_MAX).into_iter();
    Ok(pieces.map(|piece| lz4_flex::block::compress_prepend_size(&piece).into()).collect())
}

/// Decodes one of the messages that [`pieces`] returns.
pub fn batch(schema: &SchemaRef, message: &[u8]) -> Result<RecordBatch, SqlError> {
    let bytes = lz4_flex::block::decompress_size_prepended(message).map_err(undecodable)?;
    let (_, batches) = wire::decode_batches(bytes.into()).map_err(undecodable)?;
    let [sent] = <[RecordBatch; 1]>::try_from(batches)
        .map_err(|all| undecodable(format!("{} batches instead of one", all.len())))?;
    let (found, wanted) = (sent.num_columns(), schema.fields().len());
    if found != wanted {
        return Err(undecodable(format!("{found} columns instead of {wanted}")));
    }
    output::plain_batch(schema, sent)
}

pub(super) fn undecodable(reason: impl std::fmt::Display) -> SqlError {
    SqlError::internal(format!("decode rows from another node: {reason}"))
}
