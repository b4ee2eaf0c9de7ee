//! Appends a batch of Kafka records, for a client of the Kafka listener.

use std::sync::Arc;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::PartitionNumber;
use alluvium_core::partition::ProducerSequence;
use alluvium_formats::rows::BadRow;
use alluvium_runtime::error::AppendError;
use alluvium_runtime::ingest::ClientRows;
use alluvium_runtime::ingest::streams::ServedStream;
use arrow::array::RecordBatch;

use super::guard::HandedOver;
use super::intake::refusal;
use super::{AppendService, Dispatched, Input, Submitted};
use crate::client::ClientContext;

/// The rows of one batch of records.
#[derive(Debug)]
pub struct RecordRows {
    /// The partition that the client chose. A stream with a partition key does not follow it.
    pub partition: PartitionNumber,
    /// The stamp of an idempotent producer.
    pub stamp: Option<ProducerSequence>,
    /// One row for each record.
    pub rows: ClientRows,
}

impl AppendService {
    /// Waits for capacity and hands a batch to its partitions. A client computes the offsets of its
    /// records from the first, so no row may be set aside: a bad one refuses the batch.
    pub async fn submit_records(
        &self,
        by: &ClientContext,
        served: Arc<ServedStream>,
        RecordRows { partition, stamp, rows }: RecordRows,
    ) -> Submitted {
        let watch = Stopwatch::start();
        let pending = async {
            let permit = self.admit_patiently(&by.user(), rows.byte_count()).await?;
            let (served, batch) = self.fit_records(by, served, rows).await?;
            let (batch, settlement) = self.guard_or_commit(by, &served, stamp, batch).await?;
            served.await_rerouting().await?;
            let split = self.ingest.split_at(served, stamp, batch, partition);
            let good = HandedOver::of(split.hand_over(permit)?, settlement).await;
            Ok(Dispatched { good, bad: None })
        };
        Submitted { pending: pending.await, watch }
    }

    /// Converts rows to events, and returns them with the version of the stream that they fit.
    pub(crate) async fn fit_records(
        &self,
        by: &ClientContext,
        served: Arc<ServedStream>,
        rows: ClientRows,
    ) -> Result<(Arc<ServedStream>, RecordBatch), AppendError> {
        let (served, sifted) = self.fit(by, served, &Input::from(rows)).await?;
        match sifted.bad.first() {
            Some(bad) => Err(bad_record(bad.position - 1, bad)),
            None => Ok((served, sifted.batch)),
        }
    }

    /// Applies the client's privileges and policies to events, and returns those to write in their
    /// place. For a table, the result holds while the rows are locked.
    pub(crate) async fn guard_records(
        &self,
        by: &ClientContext,
        served: &ServedStream,
        events: RecordBatch,
    ) -> Result<RecordBatch, AppendError> {
        if served.stream.definition.schema.uniques().next().is_some() {
            return Err(refusal(
                "a Kafka transaction cannot write to a table with a unique constraint: use a \
                 producer without transactional.id, or SQL",
            ));
        }
        Ok(Box::pin(self.guard(by, served, None, events)).await?.0)
    }
}

/// Returns the error for a batch whose record at `index` is bad.
#[must_use]
pub fn bad_record(index: u64, bad: &BadRow) -> AppendError {
    let column = bad.column.as_ref().map(|name| format!(", column \"{name}\"")).unwrap_or_default();
    refusal(format!("record {index}{column}: {}", bad.reason))
}
