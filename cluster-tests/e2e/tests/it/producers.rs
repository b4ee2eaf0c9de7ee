//! Idempotent producers from a client's perspective: sequences, epochs and retries.

use std::assert_matches;

use alluvium_proto::v1;
use cluster_e2e::client::{Client, json_request};
use cluster_e2e::fake_clock::FakeClock;
use cluster_e2e::node::{Node, NodeOptions};
use tonic::{Code, Status};

use crate::node;
use crate::steps::{assert_once_available, command, number, run};

struct TestProducer<'a> {
    client: &'a Client,
    opened: v1::OpenProducerResponse,
}

impl TestProducer<'_> {
    async fn open(client: &Client) -> TestProducer<'_> {
        TestProducer { client, opened: client.open_producer("till-7", "sales").await.unwrap() }
    }

    async fn append(&self, sequence: u64, first: u64) -> Result<v1::AppendResponse, Status> {
        let stamp = v1::ProducerStamp {
            producer_id: self.opened.producer_id,
            epoch: self.opened.epoch,
            sequence,
            position: first + 3,
        };
        let rows: String = (first..first + 3).map(|n| format!("{{\"n\":{n}}}\n")).collect();
        self.client.append(json_request("sales", Some(stamp), rows)).await
    }
}

async fn values(client: &Client) -> Vec<i64> {
    client.query("SELECT n FROM sales ORDER BY n").await.unwrap().integers(0).unwrap()
}

#[tokio::test]
async fn a_retry_gets_the_original_ack_and_appends_nothing() {
    let (mut node, client) = node().await;
    client
        .query("CREATE STREAM sales (n BIGINT) PARTITION BY (n) WITH (partitions = 3)")
        .await
        .unwrap();
    let producer = TestProducer::open(&client).await;
    assert_eq!(producer.opened.next_sequence, 0);
    let first = producer.append(0, 0).await.unwrap();
    assert!(!first.duplicate);
    let again = producer.append(0, 0).await.unwrap();
    assert!(again.duplicate);
    let offsets_of = |ack: &v1::AppendResponse| {
        let mut offsets_of: Vec<_> =
            ack.partitions.iter().map(|part| (part.partition, part.first, part.end)).collect();
        offsets_of.sort_unstable();
        offsets_of
    };
    assert_eq!(offsets_of(&again), offsets_of(&first));
    assert_eq!(values(&client).await, [0, 1, 2]);

    // The deduplication window survives a crash.
    let opened = producer.opened;
    node.kill().await.unwrap();
    node.restart().await.unwrap();
    let client = node.client().await.unwrap();
    let producer = TestProducer { client: &client, opened };
    let after_crash = producer.append(0, 0).await.unwrap();
    assert!(after_crash.duplicate);
    assert_eq!(offsets_of(&after_crash), offsets_of(&first));
    assert_eq!(values(&client).await, [0, 1, 2]);

    // A retry older than the window is still recognized as a duplicate.
    for sequence in 1..20 {
        producer.append(sequence, sequence * 3).await.unwrap();
    }
    assert!(producer.append(0, 0).await.unwrap().duplicate);
    assert_eq!(values(&client).await, (0..60).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_sequence_gap_is_rejected_with_the_expected_sequence() {
    let (_node, client) = node().await;
    client
        .query("CREATE STREAM sales (n BIGINT) PARTITION BY (n) WITH (partitions = 3)")
        .await
        .unwrap();
    let producer = TestProducer::open(&client).await;
    producer.append(0, 0).await.unwrap();
    let gap = producer.append(2, 6).await.unwrap_err();
    assert_matches!(gap.code(), Code::OutOfRange | Code::FailedPrecondition, "{gap:?}");
    assert!(gap.message().contains("expects 1"), "{gap:?}");
    assert_eq!(values(&client).await, [0, 1, 2]);
    producer.append(1, 3).await.unwrap();
    producer.append(2, 6).await.unwrap();
    assert_eq!(values(&client).await, (0..9).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_new_epoch_fences_the_old_one() {
    let (_node, client) = node().await;
    client
        .query("CREATE STREAM sales (n BIGINT) PARTITION BY (n) WITH (partitions = 3)")
        .await
        .unwrap();
    let zombie = TestProducer::open(&client).await;
    zombie.append(0, 0).await.unwrap();
    let heir = TestProducer::open(&client).await;
    assert_eq!(heir.opened.producer_id, zombie.opened.producer_id);
    assert!(zombie.opened.epoch < heir.opened.epoch);
    assert_eq!((heir.opened.next_sequence, heir.opened.position), (1, 3));
    heir.append(1, 3).await.unwrap();
    let fenced = zombie.append(2, 6).await.unwrap_err();
    assert_matches!(fenced.code(), Code::FailedPrecondition | Code::Aborted, "{fenced:?}");
    assert!(fenced.message().contains("epoch"), "{fenced:?}");
    heir.append(2, 6).await.unwrap();
    assert_eq!(values(&client).await, (0..9).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_named_producer_keeps_its_position_until_it_is_dropped() -> anyhow::Result<()> {
    let clock = match FakeClock::new() {
        Ok(clock) => clock,
        Err(reason) => {
            crate::skip(&format!("eight days later: {reason}"));
            return Ok(());
        }
    };
    let mut node =
        Node::start(NodeOptions { settings: clock.settings(), ..NodeOptions::default() }).await?;
    run(&node.client().await?, &["CREATE STREAM s (n BIGINT) WITH (partitions = 2)"]).await?;
    let file = tempfile::Builder::new().suffix(".ndjson").tempfile()?;
    std::fs::write(&file, (0..1_000).map(|n| format!("{{\"n\":{n}}}\n")).collect::<String>())?;
    let ingest = async |node: &Node| {
        let words = ["ingest", "s", &file.path().to_string_lossy(), "--producer", "weekly"];
        command(&words, Some(&node.addresses()?.client)).await?;
        number(&node.client().await?, "SELECT count(*) FROM s").await
    };
    assert_eq!(ingest(&node).await?, 1_000);

    node.kill().await?;
    clock.set(8 * 24 * 60 * 60)?;
    node.restart().await?;
    let client = node.client().await?;
    let days = "SELECT count(*) FROM s WHERE _appended_at < now() - INTERVAL '7 days'";
    assert_once_available(&client, days, 1_000).await?;
    assert_eq!(ingest(&node).await?, 1_000);
    run(&client, &["DROP PRODUCER weekly"]).await?;
    assert_eq!(ingest(&node).await?, 2_000);
    Ok(())
}
