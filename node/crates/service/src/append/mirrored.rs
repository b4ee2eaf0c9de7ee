//! Appends the records of a mirror at the offsets that they have in its topic.

use std::sync::Arc;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::partition::ProducerSequence;
use alluvium_runtime::error::AppendError;

use super::{AppendService, Input, bad_record};
use crate::client::ClientContext;

/// The most runs in flight, which stays well below the mailbox of a partition.
const RUNS_MAX: usize = 512;

impl AppendService {
    /// Appends runs of consecutive records, each given by its stamp and its number of rows.
    pub(crate) async fn append_mirrored(
        &self,
        by: &ClientContext,
        stream: &str,
        partition: PartitionNumber,
        input: Input,
        runs: &[(ProducerSequence, usize)],
    ) -> Result<(), AppendError> {
        let permit = self.admit_patiently(&by.user(), input.byte_count()).await?;
        let input = Input { is_replicated: true, ..input };
        let (served, sifted) = self.fit(by, self.stream(stream).await?, &input).await?;
        if let Some(bad) = sifted.bad.first() {
            return Err(bad_record(bad.position, bad));
        }
        let (events, _) = self.guard(by, &served, None, sifted.batch).await?;
        let mut row = 0;
        for runs in runs.chunks(RUNS_MAX) {
            let mut pending = Vec::with_capacity(runs.len());
            for &(stamp, count) in runs {
                let rows = events.slice(row, count);
                row += count;
                let split = self.ingest.split_at(Arc::clone(&served), Some(stamp), rows, partition);
                pending.push(split.hand_over(Arc::clone(&permit))?);
            }
            for run in pending {
                run.acknowledged(None).await?;
            }
        }
        Ok(())
    }
}
