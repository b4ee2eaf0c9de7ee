//! Lets concurrent statements share one draw from a sequence.
//!
//! Invariant: a statement gets its value from a draw that begins after it has asked, and no value
//! is kept for a later one. The values therefore rise across sessions as with a draw for each.

use std::time::Duration;

use alluvium_core::sequence::Drawn;
use alluvium_sql::error::SqlError;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The longest wait for the draw before. A draw between regions would otherwise take twice as long.
const LINGER_MAX: Duration = Duration::from_millis(3);

type Reply = oneshot::Sender<Result<Drawn, SqlError>>;

/// The statements that each wait for one value of the same sequence.
#[derive(Debug, Default)]
pub struct DrawQueue {
    waiting: Mutex<Vec<Reply>>,
    /// Is held during a draw.
    turn: tokio::sync::Mutex<()>,
}

/// Empties the queue if its first statement is cancelled, so that the others ask again.
struct Leader<'a>(Option<&'a DrawQueue>);

impl DrawQueue {
    /// Returns one value. `draw` draws at least one, and at most the given number.
    ///
    /// # Errors
    /// Fails if the draw does.
    pub async fn next<Draw: Future<Output = Result<Drawn, SqlError>>>(
        &self,
        draw: impl Fn(u64) -> Draw,
    ) -> Result<Drawn, SqlError> {
        loop {
            let (reply, value) = oneshot::channel();

            // The first statement draws for all that arrive until its turn.
            if self.push(reply) {
                let leader = Leader(Some(self));
                let _turn = tokio::time::timeout(LINGER_MAX, self.turn.lock()).await;
                let replies = leader.take();
                share(draw(replies.len() as u64).await, replies);
            }

            // No value arrives if that statement was cancelled, or the draw reached a bound.
            if let Ok(outcome) = value.await {
                return outcome;
            }
        }
    }

    /// Adds a statement. Returns true if it is the first.
    fn push(&self, reply: Reply) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.push(reply);
        waiting.len() == 1
    }
}

/// Hands out the values in the order of arrival, or the error to all.
fn share(mut drawn: Result<Drawn, SqlError>, replies: Vec<Reply>) {
    for reply in replies {
        let outcome = match &mut drawn {
            Ok(drawn) => {
                let Some(first) = drawn.pop() else { return };
                Ok(Drawn { first, count: 1, ..*drawn })
            }
            Err(error) => Err(error.clone()),
        };
        // A statement that was cancelled leaves a gap.
        drop(reply.send(outcome));
    }
}

impl Leader<'_> {
    fn take(mut self) -> Vec<Reply> {
        self.0.take().map(|queue| std::mem::take(&mut *queue.waiting.lock())).unwrap_or_default()
    }
}

impl Drop for Leader<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.0 {
            queue.waiting.lock().clear();
        }
    }
}
