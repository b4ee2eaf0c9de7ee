//! A query as of a fixed frontier always returns the same result, whether the events are in the
//! tail, in segments or in both.

use std::time::{Duration, Instant};

use alluvium_proto::v1;
use cluster_e2e::client::Client;
use cluster_e2e::load::{LoadState, Mode, Producer, RunOutcome, Until};
use cluster_e2e::node::{Node, NodeOptions};
use cluster_e2e::rows;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

const STREAM: &str = "events";
const SEED: u64 = 200;

/// Rows released with each query of the first round.
const ROWS_PER_FRONTIER: usize = 5_000;

/// A row allowance that no machine exhausts during the test.
const ROWS_WITHOUT_END: usize = 1 << 40;

const QUERY: &str = "SELECT producer, count(*), sum(sequence), sum(place), sum(customer), \
     min(note), max(note), sum(length(note)), sum(_offset), count(DISTINCT customer) \
     FROM events GROUP BY producer ORDER BY producer";

/// A frontier and its result, saved for later comparison.
struct Remembered {
    frontier: v1::Frontier,
    lines: Vec<String>,
}

struct Sealed {
    end: i64,
    sealed_end: i64,
}

/// Runs eight producers until the set is shut down. Batches in flight at that point do not affect
/// the test.
async fn ingest(
    node: &Node,
    first_number: u32,
    shared: &std::sync::Arc<LoadState>,
) -> JoinSet<RunOutcome> {
    let mut tasks = JoinSet::new();
    for number in first_number..first_number + 8 {
        let mode = if number % 2 == 0 { Mode::Unary } else { Mode::Pipelined { window: 4 } };
        let mut producer = Producer::new(number, mode, STREAM);
        let (client, shared) = (node.client().await.unwrap(), shared.clone());
        tasks.spawn(async move { producer.run(&client, &shared, Until::Killed).await });
    }
    tasks
}

/// Picks an acknowledged offset in each partition independently, so the frontier need not match any
/// ack.
fn random_frontier(rng: &mut ChaCha8Rng, shared: &LoadState) -> v1::Frontier {
    let ledger = shared.ledger();
    let reached = ledger.frontier().iter();
    let offsets =
        reached.map(|(&partition, &end)| (partition, rng.random_range(0..=end))).collect();
    v1::Frontier { stream: STREAM.to_owned(), offsets, view: None }
}

async fn query_as_of_checked(client: &Client, frontier: &v1::Frontier) -> Vec<String> {
    let result = client.query_as_of(QUERY, frontier.clone()).await.unwrap();
    let reflected = result.as_of(STREAM).unwrap();
    assert_eq!(reflected.offsets, frontier.offsets, "the result reflects another frontier");
    result.lines().unwrap()
}

async fn check_unchanged(client: &Client, remembered: &[Remembered], state: &str) {
    for (index, Remembered { frontier, lines }) in remembered.iter().enumerate() {
        let again = query_as_of_checked(client, frontier).await;
        assert_eq!(&again, lines, "{state}: frontier {index} of seed {SEED}: {frontier:?}");
    }
}

async fn sealed(client: &Client) -> Sealed {
    let sql = format!("SELECT * FROM system.partitions WHERE stream = '{STREAM}'");
    let result = client.query(&sql).await.unwrap();
    let sum = |name: &str| result.integers(result.column(name).unwrap()).unwrap().iter().sum();
    Sealed { end: sum("end_offset"), sealed_end: sum("sealed_end") }
}

async fn wait_until(client: &Client, what: &str, holds: impl Fn(&Sealed) -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut poll = tokio::time::interval(Duration::from_millis(50));
    loop {
        poll.tick().await;
        let state = sealed(client).await;
        if holds(&state) {
            return;
        }
        let (end, sealed_end) = (state.end, state.sealed_end);
        assert!(Instant::now() < deadline, "not {what}: {sealed_end} of {end} are sealed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_as_of_a_frontier_do_not_change() {
    eprintln!("seed {SEED}");
    let mut rng = ChaCha8Rng::seed_from_u64(SEED);
    // Use a segment size that keeps all events of the first round in the tail.
    let unsealed = NodeOptions::default().set("ALLUVIUM_SEGMENT_BYTES", 512 << 20);
    let mut node = Node::start(unsealed).await.unwrap();
    let client = node.client().await.unwrap();
    client.query(&rows::create_stream(STREAM, 4)).await.unwrap();

    // Tail only: record the results during ingest.
    let shared = LoadState::paced();
    shared.allow(ROWS_PER_FRONTIER, ROWS_PER_FRONTIER);
    let mut producers = ingest(&node, 0, &shared).await;
    let mut acked_rows = shared.watch_acked_rows();
    acked_rows.wait_for(|rows| 2_000 <= *rows).await.unwrap();
    let frontiers = crate::extent(50, 200);
    let mut remembered = Vec::new();
    while remembered.len() < frontiers {
        shared.allow(ROWS_PER_FRONTIER, ROWS_PER_FRONTIER);
        let frontier = random_frontier(&mut rng, &shared);
        let lines = query_as_of_checked(&client, &frontier).await;
        remembered.push(Remembered { frontier, lines });
    }
    producers.shutdown().await;
    let total: usize = remembered.iter().map(|result| result.lines.len()).sum();
    assert!(frontiers < total, "the results are almost empty");
    check_unchanged(&client, &remembered, "tail only").await;
    assert_eq!(sealed(&client).await.sealed_end, 0, "nothing is sealed yet");

    // Mixed: after a crash, seal and merge during further ingest.
    node.kill().await.unwrap();
    node.settings(vec![("ALLUVIUM_SEGMENT_BYTES".into(), (64 << 10).to_string())]);
    node.restart().await.unwrap();
    let client = node.client().await.unwrap();
    shared.allow(ROWS_WITHOUT_END, ROWS_WITHOUT_END);
    let mut producers = ingest(&node, 8, &shared).await;
    wait_until(&client, "mixed", |state| 0 < state.sealed_end && state.sealed_end < state.end)
        .await;
    check_unchanged(&client, &remembered, "mixed").await;
    producers.shutdown().await;

    // Segments only: the rest of each tail is sealed by age.
    node.kill().await.unwrap();
    node.settings(vec![
        ("ALLUVIUM_SEGMENT_BYTES".into(), (64 << 10).to_string()),
        ("ALLUVIUM_SEGMENT_AGE".into(), "100ms".into()),
    ]);
    node.restart().await.unwrap();
    let client = node.client().await.unwrap();
    wait_until(&client, "sealed", |state| state.sealed_end == state.end).await;
    check_unchanged(&client, &remembered, "segments only").await;

    assert_eq!(shared.ledger().violations, Vec::<String>::new());
}

#[tokio::test]
async fn a_future_frontier_is_rejected() {
    let (_node, client) = crate::node().await;
    client.query("CREATE STREAM events (n BIGINT)").await.unwrap();
    client.query("INSERT INTO events VALUES (1), (2)").await.unwrap();
    let frontier =
        |end| v1::Frontier { stream: STREAM.into(), offsets: [(0, end)].into(), view: None };
    let count = |end| client.query_as_of("SELECT count(*) FROM events", frontier(end));
    for end in 0..=2 {
        assert_eq!(count(end).await.unwrap().single().unwrap(), i64::try_from(end).unwrap());
    }
    let status = count(3).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::OutOfRange, "{status:?}");
    assert!(status.message().contains('3'), "{status:?}");
}
