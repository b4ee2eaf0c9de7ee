//! Appends the batches of a client whose privileges or row policies restrict what it may write.
//!
//! The engine decides ([`Engine::check_events`]). A batch for a table is checked against the rows
//! that it replaces, so it is settled before the client's next batch is looked at.

use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::partition::ProducerSequence;
use alluvium_core::stream::Stream;
use alluvium_query::{CheckedEvents, Engine, ErrorKind, SqlError};
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::ingest::{AppendAck, PendingAppend};
use arrow::record_batch::RecordBatch;

use super::AppendService;
use super::intake::refusal;
use crate::client::ClientContext;

/// The part of a batch's append that remains once its events for a table have been checked.
pub(super) enum Settlement {
    /// The events that meet another writer's are written again.
    Conditional { engine: Engine, table: Arc<Stream>, checked: CheckedEvents },
    /// The rows have committed, so only the ack is awaited.
    Committed { is_duplicate: bool },
}

/// The good rows of a batch, after they were handed to their partitions.
#[derive(Debug)]
pub(super) enum HandedOver {
    Pending(PendingAppend),
    Settled { stamp: Option<ProducerSequence>, outcome: Result<AppendAck, AppendError> },
}

impl AppendService {
    /// Returns true unless the client may append any event to the stream.
    pub(super) fn is_restricted(
        &self,
        by: &ClientContext,
        stream: &Stream,
    ) -> Result<bool, AppendError> {
        if by.caller == Caller::Unrestricted {
            return Ok(false);
        }
        Ok(!self.source()?.rights(&by.caller).appends_any(stream))
    }

    /// Checks a client's events. Returns those to append in their place, and what
    /// [`HandedOver::of`] must do afterwards.
    pub(super) async fn guard(
        &self,
        by: &ClientContext,
        served: &ServedStream,
        stamp: Option<ProducerSequence>,
        events: RecordBatch,
    ) -> Result<(RecordBatch, Option<Settlement>), AppendError> {
        let stream = &served.stream;
        if !self.is_restricted(by, stream)? {
            return Ok((events, None));
        }
        let engine = self.engine_of(by)?;
        let is_table = stream.definition.schema.is_table();
        let mut checked = engine.check_events(stream, events.clone(), &[]).await;
        if checked.as_ref().is_err_and(|error| error.kind() == ErrorKind::Denied) {
            // A privilege may be newer than this node's catalog. And a batch that is sent again
            // meets its own rows, which the client may not be allowed to replace.
            engine.host().catch_up().await.map_err(|error| before_append(error.into()))?;
            let appended = match stamp.filter(|_| is_table) {
                Some(stamp) => Box::pin(partitions_with(served, stamp)).await?,
                None => Vec::new(),
            };
            checked = engine.check_events(stream, events, &appended).await;
        }
        if let Err(error) = &checked
            && error.kind() == ErrorKind::Denied
        {
            self.source()?.record_denial(by, &stream.definition.name, &error.to_string());
        }
        let checked = checked.map_err(before_append)?;
        let events = checked.events.clone();
        Ok((
            events,
            is_table.then(|| Settlement::Conditional {
                engine,
                table: Arc::clone(stream),
                checked,
            }),
        ))
    }
}

impl HandedOver {
    /// Completes the append of checked events at once, and leaves any other pending.
    pub(super) async fn of(pending: PendingAppend, settlement: Option<Settlement>) -> HandedOver {
        let Some(settlement) = settlement else { return HandedOver::Pending(pending) };
        let stamp = pending.stamp();
        HandedOver::Settled { stamp, outcome: Box::pin(settlement.settle(pending)).await }
    }

    pub(super) fn stamp(&self) -> Option<ProducerSequence> {
        match self {
            HandedOver::Pending(pending) => pending.stamp(),
            HandedOver::Settled { stamp, .. } => *stamp,
        }
    }

    /// See [`PendingAppend::acknowledged`].
    pub(super) async fn acknowledged(
        self,
        previous: Option<&ProducerSequence>,
    ) -> Result<AppendAck, AppendError> {
        match self {
            HandedOver::Pending(pending) => pending.acknowledged(previous).await,
            HandedOver::Settled { outcome, .. } => outcome,
        }
    }
}

impl Settlement {
    async fn settle(self, pending: PendingAppend) -> Result<AppendAck, AppendError> {
        let mut ack = pending.acknowledged(None).await?;
        let (engine, table, checked) = match self {
            Settlement::Conditional { engine, table, checked } => (engine, table, checked),
            Settlement::Committed { is_duplicate } => {
                // The partitions know even a new batch from its transaction.
                ack.duplicate = is_duplicate;
                ack.partitions.iter_mut().for_each(|part| part.duplicate = is_duplicate);
                return Ok(ack);
            }
        };
        let appended = Vec::from_iter(
            ack.partitions
                .iter()
                .filter_map(|part| part.offsets.map(|(first, end)| (part.partition, first..end))),
        );
        match engine.settle_events(&table, checked, &appended).await {
            Ok(written) => ack.frontier.merge(&written),
            Err(error) if error.kind() == ErrorKind::Denied => {
                let reason = format!(
                    "{error}; another writer has just stored that row, and the other rows of the \
                     batch were written"
                );
                return Err(AppendError::Denied { reason });
            }
            Err(error) => {
                tracing::debug!(%error, "cannot settle a batch");
                return Err(AppendError::InDoubt);
            }
        }
        Ok(ack)
    }
}

/// Returns the partitions that have appended the batch with this stamp.
async fn partitions_with(
    served: &ServedStream,
    stamp: ProducerSequence,
) -> Result<Vec<PartitionNumber>, AppendError> {
    let mut found = Vec::new();
    for partition in &served.partitions {
        // The batch itself would start this epoch too.
        let state = partition.fence(stamp.producer, stamp.epoch).await;
        if state.map_err(|_| AppendError::NotOwner { owner: None })?.has_appended(&stamp) {
            found.push(partition.number);
        }
    }
    Ok(found)
}

/// Converts the error of a check, before which nothing was appended.
fn before_append(error: SqlError) -> AppendError {
    match error.kind() {
        ErrorKind::Denied => AppendError::Denied { reason: error.to_string() },
        ErrorKind::Unavailable | ErrorKind::ResourceExhausted | ErrorKind::Cancelled => {
            tracing::debug!(%error, "cannot check a batch");
            AppendError::Busy { reason: "the rows could not be checked against their policies yet" }
        }
        _ => refusal(format!("the rows could not be checked against their policies: {error}")),
    }
}
