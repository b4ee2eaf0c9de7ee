//! One answer for all who ask meanwhile.
//!
//! An answer may be of the moment its question began, so who comes later needs another one. All who
//! come while a question is under way share the next: however many statements name what is not
//! there or not granted, the catalogue's leader is asked by this node once at a time.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

use super::ChangeError;

/// An answer, which says no more than that all is well.
type Answer = Result<(), ChangeError>;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Together {
    /// Questions that have begun.
    begun: AtomicU64,
    /// The last answer, with the number of its question. Held while one is under way.
    last: Mutex<Option<(u64, Answer)>>,
}

impl Together {
    /// Asks, or takes the answer to a question that began after this call.
    pub async fn ask(&self, question: impl Future<Output = Answer>) -> Answer {
        let needed = self.begun.load(Ordering::SeqCst) + 1;
        let mut last = self.last.lock().await;
        if let Some((number, answer)) = last.as_ref()
            && needed <= *number
        {
            return answer.clone();
        }
        let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
        // Who asks may leave: the next one asks for all others then.
        let answer = question.await;
        *last = Some((number, answer.clone()));
        answer
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn all_who_come_meanwhile_share_the_next_answer() {
        let (together, asked, answers) =
            (Together::default(), AtomicUsize::new(0), Semaphore::new(0));
        let ask = || {
            together.ask(async {
                asked.fetch_add(1, Ordering::SeqCst);
                answers.acquire().await.expect("it stays open").forget();
                Err(ChangeError::Busy)
            })
        };
        let mut first = Box::pin(ask());
        assert!(futures::poll!(&mut first).is_pending());
        let mut others: Vec<_> = (0..10).map(|_| Box::pin(ask())).collect();
        for other in &mut others {
            assert!(futures::poll!(other).is_pending());
        }
        // The one that would ask for the others leaves.
        answers.add_permits(1);
        assert_eq!(first.await, Err(ChangeError::Busy));
        drop(others.remove(0));
        answers.add_permits(1);
        for other in others {
            assert_eq!(other.await, Err(ChangeError::Busy), "what went wrong is shared too");
        }
        assert_eq!(asked.load(Ordering::SeqCst), 2);
        answers.add_permits(1);
        assert_eq!(ask().await, Err(ChangeError::Busy));
        assert_eq!(asked.load(Ordering::SeqCst), 3, "who comes later asks anew");
    }
}
