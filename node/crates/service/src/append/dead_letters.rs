//! Writes bad rows to their dead-letter table.
//!
//! The bad rows of a batch are durable before its good rows are dispatched. A stream that holds a
//! producer's batch therefore proves that the table holds its bad rows, even after a crash.
//!
//! Only some of a producer's batches have bad rows, so its sequence numbers would have gaps in the
//! table. Nodes write them as a producer of their own, whose id follows from the client's, and
//! store a fingerprint of the rows as its position. A retry finds that fingerprint among the
//! partition's recent batches or, if it is older than those, finds its batch in the stream.

use std::sync::Arc;

use alluvium_base::clock;
use alluvium_core::ids::{Epoch, ProducerId};
use alluvium_core::partition::{NO_EPOCH, ProducerSequence, ProducerState, RECENT_BATCHES_MAX};
use alluvium_formats::rows::{BadRow, dead_letters};
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::streams::ServedStream;
use alluvium_runtime::ingest::{AppendAck, ClientRows};
use alluvium_runtime::partition::Permit;
use arrow::record_batch::RecordBatch;

use super::AppendService;
use super::intake::refusal;

/// The one epoch in which all nodes write.
const EPOCH: Epoch = Epoch(1);

/// The most attempts to write one chunk. An attempt fails if another batch of the same producer
/// takes its sequence number, and a producer has few batches in flight.
const ATTEMPTS_MAX: usize = 2 * RECENT_BATCHES_MAX;

/// The bad rows of one batch.
pub(super) struct Letters<'a> {
    pub stream: &'a ServedStream,
    /// The name of the dead-letter table, if there is one.
    pub table: Option<&'a str>,
    pub source: &'a str,
    pub stamp: Option<ProducerSequence>,
    /// At least one row.
    pub rows: &'a [BadRow],
}

/// The report that bad rows are durable in their table.
#[derive(Debug)]
pub(super) struct Receipt {
    table: String,
    count: u64,
}

impl Receipt {
    /// Returns the warning that tells the client where its bad rows are.
    pub(super) fn notice(&self) -> String {
        dead_letters::notice(&self.table)
    }

    /// Adds the bad rows to the ack of their batch.
    pub(super) fn add_to(self, ack: &mut AppendAck) {
        ack.dead_letter_count = self.count;
        ack.notices.push(self.notice());
    }
}

impl AppendService {
    /// Writes bad rows and waits until they are durable.
    pub(super) async fn write_dead_letters(
        &self,
        letters: Letters<'_>,
        permit: &Permit,
    ) -> Result<Receipt, AppendError> {
        let Letters { stream, source, stamp, rows, .. } = letters;
        let table = self.table_for(&letters).await?;
        let name = &stream.stream.definition.name;
        for (number, rows) in (0..).zip(dead_letters::chunks(name, source, rows)) {
            let batch = dead_letters::batch(name, source, clock::now(), rows);
            let Some(stamp) = stamp else {
                self.write(&table, None, batch, permit).await?;
                continue;
            };
            let writer = dead_letters::writer(stream.stream.id, stamp.producer, number);
            let fingerprint = dead_letters::fingerprint(stamp.sequence, rows);
            let once = Once { stream, stamp, writer, fingerprint };
            self.write_once(&table, &once, batch, permit).await?;
        }
        Ok(Receipt { table: table.stream.definition.name.clone(), count: rows.len() as u64 })
    }

    async fn table_for(&self, letters: &Letters<'_>) -> Result<Arc<ServedStream>, AppendError> {
        let BadRow { position, column, reason, .. } = &letters.rows[0];
        let column = column.as_ref().map(|name| format!(", column \"{name}\"")).unwrap_or_default();
        let first = format!("position {position}{column}: {reason}");
        let Some(name) = letters.table else { return Err(refusal(first)) };
        let unusable = |why: String| {
            refusal(format!("the batch has bad rows that cannot be set aside: {why} ({first})"))
        };
        let table = match self.stream(name).await {
            Err(AppendError::UnknownStream { .. }) => {
                let create = dead_letters::create(name);
                let why = format!("the dead-letter table \"{name}\" does not exist; run {create}");
                return Err(unusable(why));
            }
            found => found?,
        };
        dead_letters::check(&table.stream.definition).map_err(unusable)?;
        Ok(table)
    }

    async fn write_once(
        &self,
        table: &Arc<ServedStream>,
        once: &Once<'_>,
        batch: RecordBatch,
        permit: &Permit,
    ) -> Result<(), AppendError> {
        for _ in 0..ATTEMPTS_MAX {
            let state = state_in(table, once.writer, EPOCH).await?;
            if once.is_written(&state).await? {
                return Ok(());
            }
            let (producer, position) = (once.writer, once.fingerprint);
            let stamp = ProducerSequence { producer, epoch: EPOCH, sequence: state.next, position };
            if !self.write(table, Some(stamp), batch.clone(), permit).await?.duplicate {
                return Ok(());
            }
        }
        Err(AppendError::Busy { reason: "too many batches of the producer have bad rows at once" })
    }

    async fn write(
        &self,
        table: &Arc<ServedStream>,
        stamp: Option<ProducerSequence>,
        batch: RecordBatch,
        permit: &Permit,
    ) -> Result<AppendAck, AppendError> {
        let batch = ClientRows::Rows(batch).decode(table)?;
        let split = self.ingest.split(Arc::clone(table), stamp, batch);
        split.hand_over(Arc::clone(permit))?.acknowledged(None).await
    }
}

/// The identity of one chunk of the bad rows of a producer's batch.
struct Once<'a> {
    stream: &'a ServedStream,
    /// The batch's place in the stream.
    stamp: ProducerSequence,
    /// The producer that writes to the table.
    writer: ProducerId,
    fingerprint: u64,
}

impl Once<'_> {
    /// Returns true if an earlier attempt wrote the chunk, given the writer's state in the table.
    async fn is_written(&self, writer: &ProducerState) -> Result<bool, AppendError> {
        if writer.window.iter().any(|batch| batch.position == self.fingerprint) {
            return Ok(true);
        }
        let producer = state_in(self.stream, self.stamp.producer, NO_EPOCH).await?;
        if self.stamp.epoch < producer.epoch {
            return Err(AppendError::Fenced { found: self.stamp.epoch, current: producer.epoch });
        }
        Ok(self.stamp.sequence < producer.next)
    }
}

/// Reads a producer's state in the first partition of a stream.
async fn state_in(
    stream: &ServedStream,
    producer: ProducerId,
    epoch: Epoch,
) -> Result<ProducerState, AppendError> {
    stream.partitions[0].fence(producer, epoch).await.map_err(|error| {
        tracing::debug!(%error, "cannot read a producer's state");
        AppendError::NotOwner { owner: None }
    })
}
