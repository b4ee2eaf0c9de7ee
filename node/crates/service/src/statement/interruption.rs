//! Timeouts and cancellation of statements that may be writing.
//!
//! A definite error means that nothing has changed. A statement that has begun to commit is
//! therefore not interrupted, and one that cannot be undone fails with SQLSTATE 40003.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use alluvium_query::{SqlError, WriteState};

use super::StatementError;

/// The time that an interrupted statement has for delivering its result once it has committed.
const DELIVERY_MAX: Duration = Duration::from_secs(5);

/// Runs `work` until it ends, or until it can be abandoned after `timeout` or `cancelled`. `state`
/// reports how far its writes have got, and is called only after one of those.
pub async fn supervise<T>(
    mut work: Pin<&mut impl Future<Output = Result<T, StatementError>>>,
    timeout: Duration,
    cancelled: impl Future<Output = ()>,
    state: impl Fn() -> WriteState,
) -> Result<T, StatementError> {
    let reason = tokio::select! {
        biased;
        () = cancelled => StatementError::Cancelled,
        ended = tokio::time::timeout(timeout, work.as_mut()) => match ended {
            Ok(ended) => return ended,
            Err(_) => StatementError::Deadline { after: timeout },
        },
    };

    // Wait for a commit, which has its own time limit. If it fails and the engine starts the
    // statement over, nothing has changed and the wait ends.
    let is_committing = || matches!(state(), WriteState::Committing);
    if is_committing() {
        let commit = poll_fn(|cx| match work.as_mut().poll(cx) {
            Poll::Pending if !is_committing() => Poll::Ready(None),
            polled => polled.map(Some),
        });
        if let Some(ended) = commit.await {
            return ended;
        }
    }
    match state() {
        WriteState::Unchanged => Err(reason),
        WriteState::Committed => {
            let delivered = tokio::time::timeout(DELIVERY_MAX, work).await;
            delivered.unwrap_or_else(|_| Err(undelivered(&reason)))
        }
        WriteState::Committing | WriteState::Appended => {
            let reason = format!("{reason}; some or all of its rows may have been written");
            Err(SqlError::in_doubt(reason).into())
        }
    }
}

/// Returns the error for a statement that has committed, and whose result was lost to `cause`.
pub fn undelivered(cause: &dyn std::fmt::Display) -> StatementError {
    let reason =
        format!("the statement has committed, but its result cannot be delivered: {cause}");
    SqlError::in_doubt(reason).into()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;

    use super::*;
    use crate::statement::sqlstate::sql_state;

    #[tokio::test]
    async fn cancellation_is_definite_only_if_nothing_has_changed() {
        for (first, second, expected) in [
            (WriteState::Unchanged, WriteState::Committed, Err("57014")),
            (WriteState::Committing, WriteState::Committing, Ok(())),
            (WriteState::Committing, WriteState::Committed, Ok(())),
            (WriteState::Committing, WriteState::Unchanged, Err("57014")),
            (WriteState::Appended, WriteState::Appended, Err("40003")),
        ] {
            let state = Cell::new(first);
            let work = pin!(async {
                state.set(second);
                tokio::task::yield_now().await;
                Ok(())
            });
            let ended = supervise(work, Duration::MAX, async {}, || state.get()).await;
            assert_eq!(ended.map_err(|error| sql_state(&error)), expected);
        }
    }
}
