//! Tests of the draws that concurrent statements share.

use std::cell::RefCell;

use alluvium_core::sequence::Drawn;
use alluvium_query::SqlError;
use alluvium_query::testing::internals::DrawQueue;
use futures::FutureExt;
use futures::future::join_all;

/// A sequence from 1 to `max`, which records the size of each draw.
struct Counter {
    max: u64,
    draws: RefCell<Vec<u64>>,
    queue: DrawQueue,
}

impl Counter {
    fn new(max: u64) -> Counter {
        Counter { max, draws: RefCell::default(), queue: DrawQueue::default() }
    }

    async fn draw(&self, wanted: u64) -> Result<Drawn, SqlError> {
        let used: u64 = self.draws.borrow().iter().sum();
        let count = wanted.min(self.max - used);
        self.draws.borrow_mut().push(count);
        tokio::task::yield_now().await;
        let drawn = Drawn { first: used.cast_signed() + 1, increment: 1, count };
        if count == 0 { Err(SqlError::invalid("exhausted")) } else { Ok(drawn) }
    }

    async fn next(&self) -> Option<i64> {
        let mut drawn = self.queue.next(|count| self.draw(count)).await.ok()?;
        assert_eq!(drawn.count, 1);
        drawn.pop()
    }
}

#[tokio::test]
async fn statements_that_arrive_during_a_draw_share_the_next() {
    let counter = Counter::new(100);
    let values = join_all((0..5).map(|_| counter.next())).await;
    assert_eq!(values, [1, 2, 3, 4, 5].map(Some));
    assert_eq!(*counter.draws.borrow(), [1, 4]);
}

#[tokio::test]
async fn the_statements_beyond_the_end_of_a_sequence_fail() {
    let counter = Counter::new(3);
    let values = join_all((0..5).map(|_| counter.next())).await;
    assert_eq!(values, [Some(1), Some(2), Some(3), None, None]);
}

#[tokio::test]
async fn a_statement_outlasts_the_cancellation_of_the_one_that_draws_for_it() {
    for has_begun_to_draw in [false, true] {
        let counter = Counter::new(100);
        let [mut first, mut leader, mut follower] = [(); 3].map(|()| Box::pin(counter.next()));
        for statement in [&mut first, &mut leader, &mut follower] {
            assert_eq!(statement.now_or_never(), None);
        }
        assert_eq!(first.await, Some(1));
        if has_begun_to_draw {
            assert_eq!(leader.as_mut().now_or_never(), None);
        }
        drop(leader);
        assert_eq!(follower.await, Some(if has_begun_to_draw { 4 } else { 2 }));
    }
}
