//! Warns a producer whose events arrive already past their stream's retention.

use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use arrow::array::AsArray;
use arrow::datatypes::TimestampMicrosecondType;
use arrow::record_batch::RecordBatch;

/// Returns a warning if an event in `rows`, which have the log schema, is older than the stream's
/// retention. The text is the same for all batches of a stream, so that it can be shown once.
pub fn expired_notice(stream: &Stream, rows: &RecordBatch, now: Time) -> Option<String> {
    let definition = &stream.definition;
    let (column, retention) = (definition.event_time?, definition.retention?);
    let times = rows.columns().get(column)?.as_primitive_opt::<TimestampMicrosecondType>()?;
    let oldest = Time(arrow::compute::min(times)?);
    (oldest < now.before(retention)).then(|| {
        format!(
            "events were appended to stream \"{}\" that are already past its retention and may be \
             deleted at once; check the values and the unit of column \"{}\", or use a stream \
             with a longer retention",
            definition.name,
            rows.schema_ref().field(column).name(),
        )
    })
}
