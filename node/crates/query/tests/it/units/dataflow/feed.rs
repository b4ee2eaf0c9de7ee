//! The queues of subscribers.

use std::assert_matches;
use std::sync::Arc;

use alluvium_dataflow::copies::Dataflows;
use alluvium_dataflow::feed::{Backlog, Feed, Update, Updates};
use alluvium_dataflow::request::{decode_update, encode_update};
use alluvium_dataflow::routing::Key;
use alluvium_query::testing::MemStores;
use alluvium_views::dataflow::Changes;
use alluvium_views::fold::{Evaluate, EvaluateError};
use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use futures::FutureExt;

/// A condition that allows these values in the columns `a` and `b`, or any if there are none.
#[derive(Debug)]
struct Requires(Vec<i64>, Vec<i64>);

impl Evaluate for Requires {
    fn evaluate(&self, _: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        panic!("a feed evaluates no condition")
    }

    fn required_values(&self, column: &str) -> Option<ArrayRef> {
        let values = if column == "a" { &self.0 } else { &self.1 };
        Some(Arc::new(Int64Array::from(values.clone())))
    }
}

/// Returns the weights of the rows that wait for a subscriber.
fn waiting(updates: &mut Updates) -> Vec<i64> {
    let mut weights = Vec::new();
    while let Some(update) = updates.next().now_or_never() {
        match update {
            Some(Update::Rows(changes)) => weights.extend_from_slice(&changes.weights),
            other => panic!("{other:?}"),
        }
    }
    weights
}

#[tokio::test]
async fn a_step_reaches_only_the_subscribers_of_its_keys() {
    let a: ArrayRef = Arc::new(Int64Array::from(vec![Some(1), Some(2), Some(1), None]));
    let b: ArrayRef = Arc::new(Int64Array::from(vec![7, 7, 8, 7]));
    let rows = RecordBatch::try_from_iter([("a", a), ("b", b)]).unwrap();
    let cases: [(Requires, &[i64]); 5] = [
        (Requires(vec![1], vec![]), &[-1, 3]),
        (Requires(vec![1], vec![]), &[-1, 3]),
        (Requires(vec![2, 1], vec![7]), &[-1, 2]),
        (Requires(vec![], vec![7]), &[-1, 2, 4]),
        (Requires(vec![0], vec![]), &[]),
    ];
    let backlog = Backlog::new(100_000);
    let mut feed = Feed::default();
    let mut subscribers = Vec::new();
    for (condition, _) in &cases {
        let key = Key::of(condition, rows.schema_ref(), Some).unwrap();
        subscribers.push(feed.subscribe_to(Some(&key), &backlog));
    }
    let step = Update::Rows(Arc::new(Changes { rows, weights: vec![-1, 2, 3, 4] }));

    // Those that are left keep their rows while the others go.
    while !subscribers.is_empty() {
        feed.send(|| step.clone());
        for (updates, (_, expected)) in subscribers.iter_mut().zip(&cases) {
            assert_eq!(waiting(updates), *expected);
        }
        subscribers.pop();
    }
    assert!(!feed.has_subscribers());
    assert_eq!(backlog.bytes(), 0);
}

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
        assert_matches!(quick.next().now_or_never(), Some(Some(Update::Rows(_))));
    }
    assert_matches!(slow.next().now_or_never(), Some(Some(Update::Overflow)));
    assert_eq!(backlog.bytes(), 0);
    drop(busy);
    assert_matches!(quick.next().now_or_never(), Some(None));
}

#[test]
fn a_few_large_rows_can_wait_however_small_the_memory_is() {
    // Each update has 3 MB.
    let values: ArrayRef = Arc::new(Int64Array::from(vec![7; 375_000]));
    let rows = RecordBatch::try_from_iter([("n", values)]).unwrap();
    let update = Update::Rows(Arc::new(Changes { rows, weights: vec![1; 375_000] }));
    for (memory, count, fits) in [(1 << 20, 11, true), (1 << 20, 13, false), (1 << 30, 13, true)] {
        let stores = Arc::new(MemStores::default());
        let dataflows = Dataflows::new(stores, memory).with_room_for_large_rows();
        let mut feed = Feed::default();
        let mut updates = feed.subscribe(&dataflows.backlog);
        (0..count).for_each(|_| feed.send(|| update.clone()));
        let first = updates.next().now_or_never();
        assert_eq!(matches!(first, Some(Some(Update::Rows(_)))), fits, "{count} in {memory}");
    }
}

#[test]
fn dropped_rows_keep_their_wire_form() {
    let values: ArrayRef = Arc::new(Int64Array::from(vec![7]));
    let rows = RecordBatch::try_from_iter([("n", values)]).unwrap();
    let changes = Arc::new(Changes { rows: rows.clone(), weights: vec![-2] });
    let bytes = encode_update(&Update::Dropped(changes));
    assert_eq!(bytes[..13], [5, 1, 0, 0, 0, 254, 255, 255, 255, 255, 255, 255, 255]);
    let decoded = decode_update(&bytes, rows.schema_ref()).unwrap();
    assert_matches!(decoded, Update::Dropped(changes) if changes.rows == rows);
}
