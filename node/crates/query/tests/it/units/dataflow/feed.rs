//! The queues of subscribers.

use std::sync::Arc;

use alluvium_dataflow::feed::{Backlog, Feed, Update};
use alluvium_views::dataflow::Changes;
use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use futures::FutureExt;

#[test]
fn the_slowest_subscriber_of_any_copy_is_cut_off_when_the_budget_is_used_up() {
    let backlog = Backlog::new(100_000);
    let values: ArrayRef = Arc::new(Int64Array::from(vec![7; 1_000]));
    let rows = RecordBatch::try_from_iter([("n", values)]).unwrap();
    let update = Update::Rows(Arc::new(Changes { rows, weights: vec![1; 1_000] }));
    let mut idle = Feed::default();
    let mut busy = Feed::default();
    let mut slow = idle.subscribe(&backlog);
    let mut quick = busy.subscribe(&backlog);
    (0..12).for_each(|_| idle.send(|| update.clone()));
    for _ in 0..100 {
        busy.send(|| update.clone());
        assert!(matches!(quick.next().now_or_never(), Some(Some(Update::Rows(_)))));
    }
    assert!(matches!(slow.next().now_or_never(), Some(Some(Update::Overflow))));
    assert_eq!(backlog.bytes(), 0);
    drop(busy);
    assert!(matches!(quick.next().now_or_never(), Some(None)));
}
