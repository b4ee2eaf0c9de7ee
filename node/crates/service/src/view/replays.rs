//! Admits the subscriptions that begin by replaying a log.
//!
//! All subscribers of a node that has failed come back at once, and each replay sorts in the memory
//! of a statement.

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The replays that the process runs at a time.
static TURNS: Semaphore = Semaphore::const_new(2);

/// The right to run a replay.
pub(crate) struct Turn {
    _permit: SemaphorePermit<'static>,
}

impl Turn {
    pub async fn take() -> Turn {
        Turn { _permit: TURNS.acquire().await.expect("the semaphore is never closed") }
    }

    /// Runs a replay up to its first result, which follows the sort. A slow subscriber thus holds
    /// up no other.
    pub async fn run<T: Send + 'static, E: Send + 'static>(
        self,
        mut results: BoxStream<'static, Result<T, E>>,
    ) -> Result<BoxStream<'static, Result<T, E>>, E> {
        Ok(match results.try_next().await? {
            Some(first) => stream::iter([Ok(first)]).chain(results).boxed(),
            None => stream::empty().boxed(),
        })
    }
}
