//! Ensures that a truncated result is never reported as success.
//!
//! Protocol handlers treat a closed channel as a complete result. [`CompletionGuard`] sends an
//! error if the statement panics or its runtime shuts down.

use alluvium_query::SqlError;
use tokio::sync::mpsc::{self, OwnedPermit, Receiver, Sender};

use super::StatementError;

type Part<T> = Result<T, StatementError>;

/// Holds a reserved channel slot for the final error. Sends one if it is dropped unfinished.
pub(super) struct CompletionGuard<T>(Option<OwnedPermit<Part<T>>>);

/// Creates a result channel that buffers `buffered` items, and its guard.
pub(super) fn channel<T>(
    buffered: usize,
) -> (Sender<Part<T>>, CompletionGuard<T>, Receiver<Part<T>>) {
    let (parts, taken) = mpsc::channel(buffered + 1);
    let last = parts.clone().try_reserve_owned().expect("the channel is empty");
    (parts, CompletionGuard(Some(last)), taken)
}

/// Returns the error for a statement that ended without an outcome.
pub(super) fn aborted() -> StatementError {
    let reason = "the statement ended unexpectedly; see the node's log";
    SqlError::internal(reason).into()
}

impl<T> CompletionGuard<T> {
    /// Disarms the guard and sends the statement's error, if any.
    pub(super) fn finish(mut self, ended: Result<(), StatementError>) {
        if let (Some(last), Err(error)) = (self.0.take(), ended) {
            last.send(Err(error));
        }
    }
}

impl<T> Drop for CompletionGuard<T> {
    fn drop(&mut self) {
        if let Some(last) = self.0.take() {
            last.send(Err(aborted()));
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    #[tokio::test]
    async fn rows_of_a_statement_that_panics_end_with_an_error() {
        for (panics, expected) in [(false, vec![Some(7)]), (true, vec![Some(7), None])] {
            let (parts, completion_guard, taken) = channel(1);
            tokio::spawn(async move {
                parts.send(Ok(7)).await.unwrap();
                assert!(!panics);
                completion_guard.finish(Ok(()));
            });
            let found: Vec<_> = ReceiverStream::new(taken).map(Result::ok).collect().await;
            assert_eq!(found, expected);
        }
    }
}
