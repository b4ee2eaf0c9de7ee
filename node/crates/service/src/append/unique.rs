//! Appends a batch to a table whose writes need locks, such as one with a unique constraint.
//!
//! The rows commit as a transaction, which also records the producer's sequence number. The batch
//! then takes the usual way as events without effect, to get its ack. A partition that has the
//! number proves that the rows have committed.

use std::sync::Arc;

use alluvium_core::partition::{ProducerSequence, SequenceCheck};
use alluvium_core::schema::table::{NO_VERSION, REPLACES};
use alluvium_query::ErrorKind;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::streams::ServedStream;
use arrow::array::{Int64Array, RecordBatch};

use super::AppendService;
use super::guard::Settlement;
use super::intake::refusal;
use crate::client::ClientContext;

impl AppendService {
    /// Like [`AppendService::guard`], but also enforces unique constraints, by writing the rows.
    pub(super) async fn guard_or_commit(
        &self,
        by: &ClientContext,
        served: &ServedStream,
        stamp: Option<ProducerSequence>,
        events: RecordBatch,
    ) -> Result<(RecordBatch, Option<Settlement>), AppendError> {
        if !served.stream.definition.needs_transactions() {
            return self.guard(by, served, stamp, events).await;
        }
        let mut is_duplicate = !Box::pin(is_new(served, stamp)).await?;
        if !is_duplicate
            && events.num_rows() != 0
            && let Err(error) = Box::pin(self.commit_rows(by, served, stamp, &events)).await
        {
            // An earlier attempt may have committed meanwhile, and taken the unique values.
            is_duplicate = !Box::pin(is_new(served, stamp)).await?;
            if !is_duplicate {
                return Err(error);
            }
        }
        let mut columns = events.columns().to_vec();
        let replaces = events.schema_ref().index_of(REPLACES).map_err(refusal)?;
        columns[replaces] = Arc::new(Int64Array::from_value(NO_VERSION, events.num_rows()));
        let events = RecordBatch::try_new(events.schema(), columns).map_err(refusal)?;
        Ok((events, Some(Settlement::Committed { is_duplicate })))
    }

    async fn commit_rows(
        &self,
        by: &ClientContext,
        served: &ServedStream,
        stamp: Option<ProducerSequence>,
        events: &RecordBatch,
    ) -> Result<(), AppendError> {
        let engine = self.engine_of(by)?;
        let Err(error) = engine.upsert(&served.stream, events, stamp).await else { return Ok(()) };
        let reason = error.to_string();
        Err(match error.kind() {
            ErrorKind::Denied => {
                self.source()?.record_denial(by, &served.stream.definition.name, &reason);
                AppendError::Denied { reason }
            }
            ErrorKind::InvalidArgument | ErrorKind::Unsupported | ErrorKind::Internal => {
                refusal(reason)
            }
            ErrorKind::InDoubt if stamp.is_some() => AppendError::Lost,
            ErrorKind::InDoubt => AppendError::InDoubt,
            _ => {
                tracing::debug!(reason, "cannot commit a batch");
                AppendError::Busy { reason: "the rows could not be locked yet" }
            }
        })
    }
}

/// Returns false for a batch that has committed before. Fails if a partition would refuse it.
async fn is_new(
    served: &ServedStream,
    stamp: Option<ProducerSequence>,
) -> Result<bool, AppendError> {
    let Some(stamp) = stamp else { return Ok(true) };
    let routed = served.stream.definition.routed_partitions() as usize;
    for handle in served.partitions.iter().take(routed) {
        // The batch itself would start this epoch too.
        let state = handle.fence(stamp.producer, stamp.epoch).await;
        match state.map_err(|_| AppendError::NotOwner { owner: None })?.check(&stamp) {
            SequenceCheck::Next => {}
            SequenceCheck::Duplicate { .. } => return Ok(false),
            SequenceCheck::Fenced { current } => {
                return Err(AppendError::Fenced { found: stamp.epoch, current });
            }
            SequenceCheck::OutOfSequence { expected } => {
                let partition = handle.number;
                return Err(AppendError::OutOfSequence {
                    partition,
                    expected,
                    found: stamp.sequence,
                });
            }
        }
    }
    Ok(true)
}
