//! Appends for doors whose clients wait: nothing more is read from them until there is room.

use alluvium_core::partition::Stamp;
use alluvium_query::SqlError;
use alluvium_query::access::Caller;
use alluvium_views::rows;
use arrow::record_batch::RecordBatch;

use crate::bootstrap::Node;
use crate::clock::Stopwatch;
use crate::ingest::{AppendAck, AppendError, ClientRows, RETRY_AFTER};

/// Appends rows of the log schema. Tries again while nothing of the batch is appended; after that
/// only with a stamp, by which a second try is recognised.
pub async fn append(
    node: &Node,
    by: &Caller,
    stream: &str,
    stamp: Option<Stamp>,
    batch: RecordBatch,
) -> Result<AppendAck, AppendError> {
    let byte_count = rows::own_bytes(&batch);
    let watch = Stopwatch::start();
    loop {
        let is_late = node.limits.query_timeout < watch.elapsed();
        match node.ingest.admit_in_turn(by, byte_count).await {
            Ok(permit) => {
                let rows = ClientRows::Rows(batch.clone());
                let appended = match node.ingest.submit(stream, stamp, rows, permit) {
                    Ok(pending) => pending.acknowledged(None).await,
                    Err(error) => Err(error),
                };
                let again = stamp.is_some() && !is_late && is_passing(&appended);
                node.metrics.append_answered(appended.is_ok(), watch.elapsed());
                if !again {
                    return appended;
                }
            }
            Err(AppendError::Busy { .. } | AppendError::OverQuota { .. }) if !is_late => {}
            Err(error) => return Err(error),
        }
        tokio::time::sleep(RETRY_AFTER).await;
    }
}

/// The error of an append without a stamp, as a statement says it.
pub fn sql_error(error: AppendError) -> SqlError {
    let reason = error.to_string();
    match error {
        AppendError::UnknownStream { .. } => SqlError::NotFound { reason },
        AppendError::Invalid(_) => SqlError::InvalidArgument { reason },
        AppendError::Busy { .. } | AppendError::OverQuota { .. } | AppendError::DiskFull => {
            SqlError::ResourceExhausted { reason, retry_after: None }
        }
        AppendError::Lost | AppendError::InDoubt => SqlError::InDoubt { reason },
        AppendError::Damaged { .. }
        | AppendError::Fenced { .. }
        | AppendError::OutOfSequence { .. }
        | AppendError::NotOwner { .. }
        | AppendError::Refused { .. }
        | AppendError::NoMajority { .. }
        | AppendError::Suspended { .. }
        | AppendError::Stopping => SqlError::Unavailable { reason },
    }
}

/// Whether the same batch may find things better in a moment.
fn is_passing(appended: &Result<AppendAck, AppendError>) -> bool {
    match appended {
        Err(
            AppendError::Busy { .. }
            | AppendError::NotOwner { .. }
            | AppendError::NoMajority { .. }
            | AppendError::Lost,
        ) => true,
        Ok(_)
        | Err(
            AppendError::UnknownStream { .. }
            | AppendError::Invalid(_)
            | AppendError::OverQuota { .. }
            | AppendError::DiskFull
            | AppendError::Damaged { .. }
            | AppendError::Fenced { .. }
            | AppendError::OutOfSequence { .. }
            | AppendError::Refused { .. }
            | AppendError::Suspended { .. }
            | AppendError::InDoubt
            | AppendError::Stopping,
        ) => false,
    }
}
