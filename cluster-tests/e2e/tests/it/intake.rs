//! Defaults, generated columns, unknown fields and dead letters on real nodes.

use std::sync::Arc;

use alluvium_proto::v1;
use alluvium_proto::v1::append_stream_response::Answer;
use anyhow::{Result, bail};
use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use cluster_e2e::client::{Client, arrow_request, json_request};
use cluster_e2e::cluster::Cluster;
use cluster_e2e::cluster::status::poll;
use tonic::Code;

use crate::node;
use crate::steps::{WAIT_MAX, number, run};

const CREATE: &str = "CREATE STREAM s (n BIGINT NOT NULL, tier TEXT NOT NULL DEFAULT 'free', \
    share BIGINT GENERATED ALWAYS AS (100 / n)) PARTITION BY (share) \
    WITH (partitions = 3, dead_letters = 'bad')";

async fn lines(client: &Client, sql: &str) -> Result<Vec<String>> {
    client.query(sql).await?.lines()
}

/// Opens a producer and returns the stamp of its first batch.
async fn open(client: &Client, name: &str) -> Result<v1::ProducerStamp> {
    let opened = client.open_producer(name, "s").await?;
    let (producer_id, epoch) = (opened.producer_id, opened.epoch);
    Ok(v1::ProducerStamp { producer_id, epoch, sequence: 0, position: 0 })
}

/// Returns a batch with one good row and, unless its number divides by three, two bad ones.
fn mixed(stamp: v1::ProducerStamp, sequence: u64) -> v1::AppendRequest {
    let bad = if sequence.is_multiple_of(3) { "" } else { "{\"n\":0}\nnot JSON" };
    let rows = format!("{{\"n\":{}}}\n{bad}", sequence + 1);
    json_request("s", Some(v1::ProducerStamp { sequence, ..stamp }), rows)
}

#[tokio::test]
async fn json_arrow_and_insert_follow_the_same_rules() -> Result<()> {
    let (_node, client) = node().await;
    run(&client, &[CREATE]).await?;
    let ack = client.append(json_request("s", None, r#"[{"n":0},{"n":4,"share":1},{}]"#)).await?;
    assert_eq!((ack.event_count, ack.dead_letter_count), (1, 2));
    assert!(ack.notices[0].contains("\"bad\""), "{ack:?}");
    let n: ArrayRef = Arc::new(Int64Array::from(vec![Some(0), Some(4), None]));
    let ack = client.append(arrow_request("s", None, &RecordBatch::try_from_iter([("n", n)])?)?);
    assert_eq!(ack.await?.dead_letter_count, 2);
    assert_eq!(number(&client, "INSERT INTO s (n) VALUES (0), (4), (NULL)").await?, 1);

    assert_eq!(lines(&client, "SELECT * FROM s").await?, ["4|free|25"; 3]);
    let letters = "SELECT stream, position, \"column\", count(DISTINCT source), count(*) FROM bad \
                   GROUP BY 1, 2, 3 ORDER BY 2";
    assert_eq!(lines(&client, letters).await?, ["s|1|share|3|3", "s|3|n|3|3"]);
    Ok(())
}

#[tokio::test]
async fn a_batch_is_refused_whole_if_its_bad_rows_have_no_place() -> Result<()> {
    let (_node, client) = node().await;
    run(&client, &[CREATE]).await?;
    let refusal = async |rows: &'static str| {
        let status = client.append(json_request("s", None, rows)).await.expect_err(rows);
        assert_eq!(status.code(), Code::InvalidArgument, "{status:?}");
        status.message().to_owned()
    };
    assert!(refusal(r#"[{"n":1},{"n":2}"#).await.contains("ends the array"));
    run(&client, &["DROP STREAM bad"]).await?;
    assert!(refusal(r#"{"n":1} {"n":0}"#).await.contains("\"bad\" does not exist"));
    run(&client, &["CREATE STREAM bad (n INT)"]).await?;
    assert!(refusal(r#"{"n":1} {"n":0}"#).await.contains("cannot hold dead letters"));
    assert_eq!(number(&client, "SELECT count(*) FROM s").await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replay_after_a_kill_duplicates_neither_events_nor_dead_letters() -> Result<()> {
    const BATCHES: u64 = 30;
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    let client = cluster.client(0).await?;
    run(&client, &[CREATE]).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    let stamp = open(&client, "p").await?;
    let mut call = client.append_stream(BATCHES as usize).await?;
    for sequence in 0..BATCHES {
        call.requests.send(mixed(stamp, sequence)).await?;
    }
    for _ in 0..BATCHES / 2 {
        let answer = call.next_response().await?.and_then(|response| response.answer);
        let Some(Answer::Ack(_)) = answer else { bail!("{answer:?}") };
    }
    cluster.kill(0).await?;

    let client = cluster.client(1).await?;
    let stamp = poll(WAIT_MAX, async || open(&client, "p").await.map(Some)).await?;
    for sequence in 0..BATCHES {
        let send = async || Ok(Some(client.append(mixed(stamp, sequence)).await?));
        let ack = poll(WAIT_MAX, send).await?;
        assert_eq!(ack.dead_letter_count, if sequence.is_multiple_of(3) { 0 } else { 2 });
    }
    assert_eq!(lines(&client, "SELECT count(*), count(DISTINCT n) FROM s").await?, ["30|30"]);
    let letters = "SELECT count(*), count(DISTINCT source) FROM bad";
    assert_eq!(lines(&client, letters).await?, ["40|20"]);
    Ok(())
}

#[tokio::test]
async fn dead_letters_of_a_batch_that_came_too_early_are_written_once() -> Result<()> {
    let (_node, client) = node().await;
    run(&client, &[CREATE]).await?;
    let stamp = open(&client, "p").await?;
    assert_eq!(client.append(mixed(stamp, 2)).await.unwrap_err().code(), Code::OutOfRange);
    for sequence in 0..3 {
        client.append(mixed(stamp, sequence)).await?;
    }
    assert_eq!(number(&client, "SELECT count(*) FROM bad").await?, 4);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producers_on_all_nodes_add_columns_at_once() -> Result<()> {
    let cluster = Cluster::start_on_loopback(3, &[]).await?;
    let client = cluster.client(0).await?;
    let create = "CREATE STREAM s (n BIGINT) WITH (unknown_fields = 'add', columns_max = 21)";
    run(&client, &[create]).await?;
    let produce = async |node: usize| {
        let client = cluster.client(node).await?;
        for round in 0..5 {
            let rows = format!(r#"{{"n":{round},"all{round}":1,"Own \"{node}-{round}":"x"}}"#);
            client.append(json_request("s", None, rows)).await?;
        }
        anyhow::Ok(())
    };
    tokio::try_join!(produce(0), produce(1), produce(2))?;
    let counts = "SELECT count(*), sum(all4), count(own_2_3) FROM s";
    assert_eq!(lines(&client, counts).await?, ["15|3|1"]);

    let more: ArrayRef = Arc::new(StringArray::from(vec!["x"]));
    let request = arrow_request("s", None, &RecordBatch::try_from_iter([("more", more)])?)?;
    let status = client.append(request).await.unwrap_err();
    assert!(status.message().contains("columns_max = 21"), "{status:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_column_added_through_one_node_is_taken_by_another_at_once() -> Result<()> {
    let cluster = Cluster::start_on_loopback(3, &[]).await?;
    let clients = [cluster.client(0).await?, cluster.client(1).await?, cluster.client(2).await?];
    run(&clients[0], &["CREATE STREAM s (n BIGINT)"]).await?;
    let status = clients[1].append(json_request("s", None, r#"{"c0":1}"#)).await.unwrap_err();
    assert!(status.message().contains("unknown_fields"), "{status:?}");
    for round in 0..12 {
        run(&clients[round % 3], &[&format!("ALTER STREAM s ADD c{round} INT")]).await?;
        let request = json_request("s", None, format!(r#"{{"c{round}":1}}"#));
        assert_eq!(clients[(round + 1) % 3].append(request).await?.event_count, 1);
    }
    Ok(())
}
