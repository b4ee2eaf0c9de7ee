//! Tests of view subscriptions.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_core::stream::Frontier;
use alluvium_formats::print::{Format, to_text};
use alluvium_service::view::{
    Begin, CHANGE, Subscribe, SubscriptionMessage, ViewAccessError, subscribe,
};
use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::mpsc;
use tonic::Code;

use super::FakeReader;
use crate::grpc::status::view_status;

/// A subscriber's copy of the view: the total by city and floor.
type Totals = BTreeMap<(Option<String>, Option<i64>), i64>;

struct Subscriber {
    parts: mpsc::Receiver<Result<SubscriptionMessage, ViewAccessError>>,
    known: Totals,
    frontier: Frontier,
}

impl Subscriber {
    fn start(reader: &Arc<FakeReader>, condition: &str, from: Begin) -> Subscriber {
        let (sender, parts) = mpsc::channel(1);
        let reader = reader.clone();
        let request = Subscribe { view: "sums".into(), condition: condition.into(), from };
        tokio::spawn(async move { subscribe(reader.as_ref(), &request, sender).await });
        Subscriber { parts, known: Totals::new(), frontier: Frontier::default() }
    }

    /// Applies messages until the subscription reaches the given offset in each partition.
    async fn reach(&mut self, ends: [u64; 2]) {
        let ends = Frontier((0..).map(PartitionNumber).zip(ends.map(Offset)).collect());
        while self.frontier != ends {
            match self.parts.recv().await.unwrap().unwrap() {
                SubscriptionMessage::Schema(schema) => {
                    assert_eq!(schema.field(0).name(), CHANGE);
                }
                SubscriptionMessage::Changes { batch, frontier, .. } => {
                    if let Some(batch) = batch {
                        self.take(&[batch]);
                    }
                    if let Some((stream, frontier)) = frontier {
                        assert_eq!(stream, "events");
                        self.frontier = frontier;
                    }
                }
            }
        }
    }

    fn take(&mut self, batches: &[RecordBatch]) {
        for batch in batches {
            let changes = batch.column(0).as_string::<i32>();
            let cities = batch.column(1).as_string_view();
            let floors = batch.column(2).as_primitive::<Int64Type>();
            let totals = batch.column(4).as_primitive::<Int64Type>();
            for row in 0..batch.num_rows() {
                let city = cities.is_valid(row).then(|| cities.value(row).to_owned());
                let floor = floors.is_valid(row).then(|| floors.value(row));
                match changes.value(row) {
                    "upsert" => self.known.insert((city, floor), totals.value(row)),
                    "remove" => {
                        assert!(totals.is_null(row));
                        self.known.remove(&(city, floor))
                    }
                    other => panic!("unknown change type {other}"),
                };
            }
        }
    }
}

fn of(city: &str, floor: i64) -> (Option<String>, Option<i64>) {
    (Some(city.into()), Some(floor))
}

#[tokio::test]
async fn a_subscriber_receives_the_snapshot_and_changes() {
    let reader = Arc::new(FakeReader::new(100));
    reader.fold(0, &[(Some("a"), Some(1), 5), (Some("b"), Some(1), 500)]);
    let mut all = Subscriber::start(&reader, "", Begin::Snapshot);
    let mut some = Subscriber::start(&reader, "total > 7", Begin::Snapshot);
    let mut later = Subscriber::start(&reader, "", Begin::Now);
    all.reach([2, 0]).await;
    some.reach([2, 0]).await;
    assert_eq!(all.known, [(of("a", 1), 5)].into());
    assert_eq!(some.known, Totals::new());
    // Receiving the schema proves that this subscription began before the next change.
    assert_matches!(later.parts.recv().await, Some(Ok(SubscriptionMessage::Schema(_))));
    reader.fold(1, &[(Some("a"), Some(1), 3)]);
    for subscriber in [&mut all, &mut some, &mut later] {
        subscriber.reach([2, 1]).await;
        assert_eq!(subscriber.known, [(of("a", 1), 8)].into());
    }
    // The group first stops matching the condition, then leaves the view.
    reader.fold(1, &[(Some("a"), Some(1), -2)]);
    some.reach([2, 2]).await;
    assert_eq!(some.known, Totals::new());
    all.reach([2, 2]).await;
    reader.fold(0, &[(Some("a"), Some(1), 200)]);
    all.reach([3, 2]).await;
    assert_eq!(all.known, Totals::new());
}

#[tokio::test]
async fn a_disconnected_subscriber_resumes_from_its_frontier() {
    let seed: u64 = rand::rng().random();
    let mut rng = StdRng::seed_from_u64(seed);
    let reader = Arc::new(FakeReader::new(40));
    let mut ends = [0_u64; 2];
    let mut subscriber = Subscriber::start(&reader, "floor <> 2", Begin::Snapshot);
    for _ in 0..60 {
        let partition = rng.random_range(0..2_usize);
        let events: Vec<_> = (0..rng.random_range(1..8))
            .map(|_| {
                let city = [Some("a"), Some("b"), None][rng.random_range(0..3_usize)];
                (city, Some(rng.random_range(0..4)), rng.random_range(-5..10))
            })
            .collect();
        reader.fold(partition, &events);
        ends[partition] += events.len() as u64;
        if rng.random_ratio(1, 4) {
            subscriber.reach(ends).await;
        }
        if rng.random_ratio(1, 6) {
            let from = Begin::Frontier {
                stream: "events".into(),
                frontier: subscriber.frontier.clone(),
                view: Some(ViewId(7)),
            };
            let Subscriber { known, frontier, .. } = subscriber;
            subscriber = Subscriber::start(&reader, "floor <> 2", from);
            (subscriber.known, subscriber.frontier) = (known, frontier);
        }
    }
    subscriber.reach(ends).await;
    let mut fresh = Subscriber::start(&reader, "floor <> 2", Begin::Snapshot);
    fresh.reach(ends).await;
    assert_eq!(subscriber.known, fresh.known, "seed {seed}");
}

async fn rejection(reader: FakeReader, request: Subscribe) -> (Code, String) {
    let (sender, mut parts) = mpsc::channel(1);
    let reader = Arc::new(reader);
    tokio::spawn(async move { subscribe(reader.as_ref(), &request, sender).await });
    let status = view_status(parts.recv().await.unwrap().unwrap_err());
    assert!(parts.recv().await.is_none(), "nothing follows an error");
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn invalid_subscriptions_report_the_cause() {
    let request = |condition: &str| Subscribe {
        view: "sums".into(),
        condition: condition.into(),
        from: Begin::Snapshot,
    };
    let conditions = [
        ("totl > 1", "totl"),
        ("total +", ""),
        ("total", "a condition must be boolean"),
        ("total > random()", "random() is not deterministic"),
        ("total > (SELECT 1)", ""),
        (&format!("total > 0{}", " + 1".repeat(2_000)), "1000 operators"),
    ];
    for (condition, expected) in conditions {
        let (code, reason) = rejection(FakeReader::new(1), request(condition)).await;
        let is_refused =
            matches!(code, Code::InvalidArgument | Code::NotFound | Code::Unimplemented);
        assert!(is_refused, "{condition}: {code} {reason}");
        assert!(reason.contains(expected), "{condition}: {reason}");
    }
    let unknown = Subscribe { view: "x".into(), ..request("") };
    assert_eq!(rejection(FakeReader::new(1), unknown).await.0, Code::NotFound);
    let from = |stream: &str, partition| Begin::Frontier {
        stream: stream.into(),
        frontier: Frontier([(PartitionNumber(partition), Offset(1))].into()),
        view: None,
    };
    let cases = [
        (from("other", 0), "view \"sums\" reads stream \"events\""),
        (from("events", 2), "has 2 partitions and no partition 2"),
    ];
    for (from, expected) in cases {
        let request = Subscribe { from, ..request("") };
        let (code, reason) = rejection(FakeReader::new(1), request).await;
        assert_eq!(code, Code::InvalidArgument);
        assert!(reason.contains(expected), "{reason}");
    }
    let frontier = Frontier([(PartitionNumber(0), Offset(1))].into());
    let former = Begin::Frontier { stream: "events".into(), frontier, view: Some(ViewId(6)) };
    let resumed = Subscribe { from: former, ..request("") };
    let (code, reason) = rejection(FakeReader::new(1), resumed).await;
    assert_eq!(code, Code::Aborted);
    assert!(reason.contains("begin FROM SNAPSHOT"), "{reason}");
    let hides = FakeReader::showing(1, vec![Some(0), None, None, None]);
    let (code, reason) = rejection(hides, request("")).await;
    assert_eq!(code, Code::FailedPrecondition);
    assert!(reason.contains("leaves out \"floor\""), "{reason}");
}

/// Returns the next changes as CSV lines, and the offset reached in the first partition.
async fn next_changes(
    parts: &mut mpsc::Receiver<Result<SubscriptionMessage, ViewAccessError>>,
) -> (Vec<String>, u64) {
    let mut lines = Vec::new();
    loop {
        match parts.recv().await.unwrap().unwrap() {
            SubscriptionMessage::Schema(_) => {}
            SubscriptionMessage::Changes { batch, frontier, .. } => {
                if let Some(batch) = batch {
                    let text = to_text(Format::Csv, &batch.schema(), &[batch]).unwrap();
                    lines.extend(text.lines().skip(1).map(str::to_owned));
                }
                if let Some((_, frontier)) = frontier {
                    lines.sort();
                    return (lines, frontier.0[&PartitionNumber(0)].0);
                }
            }
        }
    }
}

#[tokio::test]
async fn windows_come_when_they_are_final_and_again_when_they_are_amended() {
    let reader = Arc::new(FakeReader::windowed());
    let (a, b) = (Some("a"), Some("b"));
    reader.fold(0, &[(a, Some(1), 1), (a, Some(12), 1)]);
    let start = |from| {
        let (sender, parts) = mpsc::channel(1);
        let reader = reader.clone();
        let request = Subscribe { view: "sums".into(), condition: String::new(), from };
        tokio::spawn(async move { subscribe(reader.as_ref(), &request, sender).await });
        parts
    };
    let of = |fraction: &str, rest: &str| format!("upsert,1970-01-01T00:00:00{fraction},{rest}");
    let mut parts = start(Begin::Snapshot);
    // Both windows are held back, so the frontier does not advance.
    assert_eq!(next_changes(&mut parts).await, (vec![], 0));
    reader.fold(0, &[(a, Some(15), 1)]);
    assert_eq!(next_changes(&mut parts).await, (vec![of("", "a,1,1")], 0));
    // A late event is emitted immediately.
    reader.fold(0, &[(a, Some(3), 5)]);
    assert_eq!(next_changes(&mut parts).await, (vec![of("", "a,2,6")], 0));
    reader.fold(0, &[(b, Some(40), 1)]);
    assert_eq!(next_changes(&mut parts).await, (vec![of(".000010", "a,2,2")], 4));
    // A subscriber that resumes here misses nothing: the held window arrives once it is final.
    let frontier = Frontier([(PartitionNumber(0), Offset(4))].into());
    let mut again = start(Begin::Frontier { stream: "events".into(), frontier, view: None });
    assert_eq!(next_changes(&mut again).await, (vec![], 4));
    reader.fold(0, &[(b, Some(55), 1)]);
    for parts in [&mut parts, &mut again] {
        assert_eq!(next_changes(parts).await, (vec![of(".000040", "b,1,1")], 5));
    }
}
