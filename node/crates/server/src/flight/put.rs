//! `DoPut` calls: parameter values and bulk ingestion into streams.
//!
//! Ingestion is idempotent if the client names a producer. The first batch of a call has the
//! sequence number that the client supplies, and each later batch has the next one, so a retried
//! call is deduplicated batch by batch.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use alluvium_core::ids::Sequence;
use alluvium_core::meta::{PUBLIC, table_name};
use alluvium_core::partition::ProducerSequence;
use alluvium_formats::rows;
use alluvium_query::Parameter;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;
use alluvium_service::append::{BulkAppend, Input, sql_error};
use alluvium_service::client::ClientContext;
use arrow::record_batch::RecordBatch;
use arrow_flight::FlightData;
use arrow_flight::decode::FlightRecordBatchStream;
use arrow_flight::error::FlightError;
use arrow_flight::sql::server::PeekableFlightDataStream;
use arrow_flight::sql::{CommandStatementIngest, TableExistsOption};
use futures::{Stream, StreamExt};
use tonic::Status;

use super::FlightSql;
use crate::grpc::ingest::writable;
use crate::grpc::status;
use crate::notices::CallNotices;

/// The maximum rows per append. Deduplication depends on this value, because a retried call must
/// split a long batch at the same rows.
const APPEND_ROWS: usize = 50_000;

/// The maximum rows of parameter values per call.
const VALUE_ROWS_MAX: usize = 10_000;

/// The ingest options that name the producer and its first sequence number.
const PRODUCER: &str = "producer";
const SEQUENCE: &str = "sequence";

/// Decodes a client's messages, validating each one first. The decoder trusts the lengths in a
/// message and could otherwise allocate more memory than the node has.
pub(crate) fn batches(
    stream: impl Stream<Item = Result<FlightData, Status>> + Send + 'static,
) -> impl Stream<Item = Result<RecordBatch, FlightError>> + Send + Unpin {
    let mut messages = rows::MessageValidator::default();
    let data = stream.map(move |data| {
        let checked = data.and_then(|data| {
            let checked = messages.check(&data.data_header, &data.data_body);
            checked.map_err(|error| status::append_status(&AppendError::Invalid(error)))?;
            Ok(data)
        });
        checked.map_err(|status| FlightError::Tonic(Box::new(status)))
    });
    // Input known to make the decoder panic is rejected above. This catches any other panic.
    let decoded = AssertUnwindSafe(FlightRecordBatchStream::new_from_flight_data(data));
    decoded.catch_unwind().map(|batch| {
        batch.unwrap_or_else(|_panic| {
            Err(Status::invalid_argument("message is not a valid Arrow IPC batch").into())
        })
    })
}

impl FlightSql {
    /// Reads the rows of parameter values that a client binds to a statement.
    pub(super) async fn values(
        &self,
        sql: &str,
        stream: PeekableFlightDataStream,
    ) -> Result<Vec<Vec<Parameter>>, Status> {
        let mut batches = batches(stream);
        let mut rows = Vec::new();
        while let Some(batch) = batches.next().await {
            let batch = batch.map_err(Status::from)?;
            if VALUE_ROWS_MAX < rows.len() + batch.num_rows() {
                let reason = format!("more than {VALUE_ROWS_MAX} parameter rows; use ingest");
                return Err(Status::invalid_argument(reason));
            }
            for row in 0..batch.num_rows() {
                rows.push(super::values::parameters_of(&batch, row).map_err(|reason| {
                    Status::invalid_argument(format!("{reason} (values for {sql})"))
                })?);
            }
        }
        Ok(rows)
    }

    /// Appends rows to a stream and returns their count.
    pub(super) async fn ingest(
        &self,
        requester: &ClientContext,
        command: CommandStatementIngest,
        notices: &CallNotices,
        stream: PeekableFlightDataStream,
    ) -> Result<i64, Status> {
        let name = table_name(
            command.schema.as_deref().filter(|it| !it.is_empty()).unwrap_or(PUBLIC),
            &command.table,
        );
        if command.temporary {
            return Err(Status::unimplemented("temporary streams are not supported"));
        }
        let options = command.table_definition_options.unwrap_or_default();
        let replaces = [TableExistsOption::Replace, TableExistsOption::Fail];
        if replaces.iter().any(|one| *one as i32 == options.if_exists) {
            let reason = "streams are append-only; create one with CREATE STREAM and ingest \
                          with mode \"append\"";
            return Err(Status::unimplemented(reason));
        }
        let name = writable(&self.node, requester, name).await?;
        let served = self.node.appends.stream(&name).await;
        let target = Arc::clone(&served.map_err(|error| status::append_status(&error))?.stream);
        let stamp = self.stamp(&name, &command.options).await?;
        let mut bulk = BulkAppend::new(Arc::clone(&self.node.appends), stamp);
        let received = self.receive(requester, &target, stream, &mut bulk, notices).await;
        let finished = bulk.finish().await;
        notices.add(bulk.take_notices());
        finished.map_err(|error| failure(error, &bulk))?;
        received.map(|()| i64::try_from(bulk.event_count()).unwrap_or(i64::MAX))
    }

    /// Reads the batches of a call, and starts to append them.
    async fn receive(
        &self,
        requester: &ClientContext,
        target: &Arc<alluvium_core::stream::Stream>,
        stream: PeekableFlightDataStream,
        bulk: &mut BulkAppend,
        notices: &CallNotices,
    ) -> Result<(), Status> {
        let mut name = target.definition.name.clone();
        let mut batches = batches(stream);
        while let Some(batch) = batches.next().await {
            let batch = batch.map_err(Status::from)?;
            // Checked for each batch, so that a revocation takes effect during the call.
            name = writable(&self.node, requester, name).await?;
            for first in (0..batch.num_rows()).step_by(APPEND_ROWS) {
                let piece = batch.slice(first, APPEND_ROWS.min(batch.num_rows() - first));
                let input = Input::from(ClientRows::Columns(piece));
                let input = Input { target: Some(Arc::clone(target)), ..input };
                let appended = bulk.append(requester, &name, input);
                appended.await.map_err(|error| failure(error, bulk))?;
                notices.add(bulk.take_notices());
            }
        }
        Ok(())
    }

    /// Returns the producer sequence of the first batch, or `None` if the call names no producer.
    async fn stamp(
        &self,
        stream: &str,
        options: &std::collections::HashMap<String, String>,
    ) -> Result<Option<ProducerSequence>, Status> {
        let Some(producer) = options.get(PRODUCER) else {
            return Ok(None);
        };
        let opened = self.node.appends.open_producer(producer, stream).await;
        let opened = opened.map_err(|error| status::producer_status(&error))?;
        let sequence = match options.get(SEQUENCE) {
            None if opened.next == opened.end => opened.next,
            // New rows under this sequence would be dropped as duplicates by the partitions that
            // already have the batch.
            None => {
                return Err(Status::failed_precondition(format!(
                    "batch {next} of the producer was appended to only some partitions; \
                     send it again with the option {SEQUENCE} = {next}",
                    next = opened.next
                )));
            }
            Some(text) => Sequence(text.parse().map_err(|_| {
                Status::invalid_argument(format!("\"{text}\" is not a valid sequence number"))
            })?),
        };
        let stamp =
            ProducerSequence { producer: opened.id, epoch: opened.epoch, sequence, position: 0 };
        Ok(Some(stamp))
    }
}

/// Returns the status of a call whose append has failed.
fn failure(error: AppendError, bulk: &BulkAppend) -> Status {
    if bulk.is_incomplete() && bulk.stamp().is_none() {
        return status::sql_status(&bulk.sql_error(error).after_rows(bulk.event_count()));
    }
    refused(error, bulk.stamp(), bulk.event_count())
}

/// Returns the status of a call that failed after appending `row_count` rows. Without a producer a
/// retry would duplicate those rows, so the outcome is reported as unknown, unless the rows are
/// invalid and nobody retries them.
fn refused(error: AppendError, stamp: Option<&ProducerSequence>, row_count: u64) -> Status {
    match error {
        _ if row_count == 0 => status::append_status(&error),
        AppendError::Invalid(rows) => {
            let refusal = status::append_status(&rows.with_row_offset(row_count).into());
            let stored = format!("{row_count} earlier rows were already appended");
            Status::new(refusal.code(), format!("{} ({stored})", refusal.message()))
        }
        _ if stamp.is_some() => status::append_status(&error),
        _ => status::sql_status(&sql_error(error).after_rows(row_count)),
    }
}

#[cfg(test)]
mod tests {
    use alluvium_core::ids::{Epoch, ProducerId};
    use tonic::Code;

    use super::*;

    #[test]
    fn a_partial_ingest_is_retryable_only_with_a_producer() {
        let busy = || AppendError::Busy { reason: "it is" };
        let (producer, epoch, sequence) = (ProducerId(1), Epoch(1), Sequence(3));
        let stamp = ProducerSequence { producer, epoch, sequence, position: 0 };
        assert_eq!(refused(busy(), None, 0).code(), Code::ResourceExhausted);
        assert_eq!(refused(busy(), Some(&stamp), 5).code(), Code::ResourceExhausted);
        assert_eq!(refused(busy(), None, 5).code(), Code::Unknown);
    }
}
