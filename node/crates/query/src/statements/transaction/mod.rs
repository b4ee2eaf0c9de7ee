//! Runs statements in a [`Transaction`], at the level `READ COMMITTED`.
//!
//! `locks` locks the rows of tables and checks their versions, and `commit` hands the buffered
//! writes to the cluster.

pub(crate) mod commit;
pub(crate) mod locks;

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_sql::error::{SqlError, SqlState};
use futures::future::BoxFuture;

use crate::context::{Context, QueryResult};
use crate::transaction::Transaction;

/// For each retry after a lost lock, the time in seconds that upserts of the locked rows may have
/// to wait. Without that, a large statement would never finish beside a row that is often upserted.
const UPSERT_DELAYS: [u64; 5] = [2, 2, 8, 32, 128];

/// A slow statement may delay upserts for this many times the duration of its failed attempt.
const DELAY_FACTOR: u32 = 3;

/// Returns how long upserts wait for a retry, given its entry of [`UPSERT_DELAYS`].
fn upsert_delay(seconds: u64, failed_attempt: Duration) -> Duration {
    let longest = Duration::from_secs(UPSERT_DELAYS[UPSERT_DELAYS.len() - 1]);
    (DELAY_FACTOR * failed_attempt).clamp(Duration::from_secs(seconds), longest)
}

/// A statement that can be run again, in the context that it is given.
pub(crate) type Attempt<'a> =
    dyn Fn(Context) -> BoxFuture<'a, Result<QueryResult, SqlError>> + Sync + 'a;

/// Runs a statement in the session's transaction, or else in one of its own. In that case the
/// client has seen no result yet, so a conflict only makes the statement run again.
pub(crate) async fn atomically(
    context: &Context,
    attempt: &Attempt<'_>,
) -> Result<QueryResult, SqlError> {
    if context.transaction.is_some() {
        return attempt(context.clone()).await;
    }
    let mut stopwatch = Stopwatch::start();
    let mut outcome = run_alone(context, attempt, Duration::ZERO).await;
    for seconds in UPSERT_DELAYS {
        let state = outcome.as_ref().err().map(SqlError::state);
        if !matches!(state, Some(SqlState::SerializationFailure | SqlState::DeadlockDetected)) {
            break;
        }
        let delay = upsert_delay(seconds, stopwatch.elapsed());
        stopwatch = Stopwatch::start();
        outcome = run_alone(context, attempt, delay).await;
    }
    outcome
}

async fn run_alone(
    context: &Context,
    attempt: &Attempt<'_>,
    delays_upserts: Duration,
) -> Result<QueryResult, SqlError> {
    let transaction = Arc::new(Transaction::lone(delays_upserts));
    let within = Context { transaction: Some(Arc::clone(&transaction)), ..context.clone() };
    let mut result = attempt(within).await?;
    let written = Box::pin(commit::commit_events(context, &mut transaction.take()?)).await?;
    if !written.is_empty() {
        result.as_of = written;
    }
    Ok(result)
}
