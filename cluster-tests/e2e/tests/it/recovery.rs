//! The ways back: from the loss of a majority, and from `DROP STREAM`.

use std::path::Path;

use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::cluster::Cluster;
use cluster_e2e::cluster::status::poll;
use cluster_e2e::node::Node;
use cluster_e2e::node::NodeOptions;
use cluster_e2e::rot;

use crate::steps::{
    WAIT_MAX, assert_number, assert_once_available, assert_refused, command, number, run,
    sealing_node, wait_background, wait_sealed,
};

const CREATE: &str = "CREATE STREAM s (n BIGINT) PARTITION BY (n) WITH (partitions = 3)";
const INSERT: &str = "INSERT INTO s SELECT value FROM range(1000)";
const COUNT: &str = "SELECT count(*) FROM s";

#[tokio::test]
async fn the_survivor_of_three_nodes_becomes_a_working_cluster() -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    let client = cluster.client(2).await?;
    let view = "CREATE MATERIALIZED VIEW v AS SELECT n % 10 AS k, count(*) AS c FROM s GROUP BY 1";
    run(&client, &[CREATE, view, INSERT]).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    wait_background(&client, "SELECT sum(next_offset) FROM system.views", 1_000).await?;
    for node in 0..3 {
        cluster.kill(node).await?;
    }

    let dir = cluster.node(2).data_dir();
    let report = command(&["recover", "--data-dir", &dir.to_string_lossy()], None).await?;
    assert!(report.contains("missing"), "{report}");
    let node = Node::start(NodeOptions::default().data_dir(dir)).await?;
    let client = node.client().await?;
    assert_eq!(number(&client, COUNT).await?, 1_000);
    run(&client, &[INSERT, "CREATE STREAM later (n BIGINT)"]).await?;
    assert_number(&client, "SELECT sum(c) FROM v", 2_000).await?;

    let seeds = node.addresses()?.peer.clone();
    let joined = Node::start(NodeOptions::default().flag("--seeds").flag(seeds)).await?;
    assert_once_available(&joined.client().await?, COUNT, 2_000).await
}

/// A table with an index, and dataflows over it with and without shards.
const DATAFLOWS: [&str; 3] = [
    "CREATE INDEX ON t (era)",
    "CREATE MATERIALIZED VIEW whole AS SELECT era, count(*) AS n FROM t GROUP BY era",
    "CREATE MATERIALIZED VIEW split WITH (shards = 2, replicas = 3) AS \
     SELECT era, count(*) AS n FROM t GROUP BY era",
];

/// Inserts the rows of one era, numbered from `first`.
async fn insert_era(client: &Client, era: i64, first: i64, count: i64) -> Result<()> {
    let rows = format!("SELECT {first} + value, {era} FROM range({count})");
    run(client, &[&format!("INSERT INTO t {rows}")]).await
}

/// Asserts that the table, its index and both dataflows have this many rows of an era.
async fn assert_era(client: &Client, era: i64, expected: i64) -> Result<()> {
    for sql in [
        format!("SELECT count(*) FROM t WHERE era + 0 = {era}"),
        format!("SELECT count(*) FROM t WHERE era = {era}"),
        format!("SELECT coalesce(max(n), 0) FROM whole WHERE era = {era}"),
        format!("SELECT coalesce(max(n), 0) FROM split WHERE era = {era}"),
    ] {
        assert_eq!(number(client, &sql).await?, expected, "{sql}");
    }
    Ok(())
}

/// Recovers a data directory, and starts a node on it.
async fn recovered(dir: &Path) -> Result<Node> {
    let report = command(&["recover", "--data-dir", &dir.to_string_lossy()], None).await?;
    assert!(report.contains("table \"t\": built again"), "{report}");
    Node::start(NodeOptions::default().data_dir(dir)).await
}

#[tokio::test]
async fn a_survivor_forgets_the_rows_of_partitions_that_it_lacks() -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    let client = cluster.client(0).await?;
    let table = "CREATE TABLE t (id BIGINT PRIMARY KEY, era BIGINT) \
                 WITH (partitions = 3, replicas = 1, everywhere = true)";
    let stream = "CREATE STREAM s (n BIGINT) PARTITION BY (n) WITH (partitions = 3, replicas = 1)";
    run(&client, &[table, stream, INSERT, "DELETE FROM s"]).await?;
    run(&client, &DATAFLOWS).await?;
    insert_era(&client, 1, 0, 300).await?;
    assert_era(&client, 1, 300).await?;
    cluster.kill(1).await?;
    cluster.kill(2).await?;
    cluster.node_mut(0).terminate(WAIT_MAX).await?;

    let node = recovered(cluster.node(0).data_dir()).await?;
    let client = node.client().await?;
    insert_era(&client, 2, 1_000, 600).await?;
    let events = "SELECT sum(end_offset)::bigint FROM system.partitions WHERE stream = 't'";
    let kept = number(&client, events).await? - 600;
    assert!(kept < 300, "the survivor had every partition");
    assert_era(&client, 1, kept).await?;
    assert_era(&client, 2, 600).await?;

    // The new events have the offsets of deleted ones.
    run(&client, &[INSERT]).await?;
    assert_eq!(number(&client, COUNT).await?, 1_000);
    Ok(())
}

#[tokio::test]
async fn a_survivor_forgets_the_rows_that_its_log_is_behind() -> Result<()> {
    let (mut node, client) = crate::node().await;
    run(&client, &["CREATE TABLE t (id BIGINT PRIMARY KEY, era BIGINT)"]).await?;
    run(&client, &DATAFLOWS).await?;
    insert_era(&client, 1, 0, 10).await?;
    assert_era(&client, 1, 10).await?;
    let log = rot::raft_log(&node)?;
    let records = rot::log_records(&std::fs::read(&log)?);
    insert_era(&client, 2, 100, 10).await?;
    assert_era(&client, 2, 10).await?;
    // An audit ends by making all state durable.
    run(&client, &["AUDIT VIEW whole"]).await?;
    node.kill().await?;
    let mut bytes = std::fs::read(&log)?;
    bytes.truncate(records[records.len() - 1]);
    std::fs::write(log, bytes)?;

    let survivor = recovered(node.data_dir()).await?;
    let client = survivor.client().await?;
    insert_era(&client, 3, 200, 30).await?;
    for (era, expected) in [(1, 10), (2, 0), (3, 30)] {
        assert_era(&client, era, expected).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_dropped_stream_comes_back_until_it_is_purged() -> Result<()> {
    let (mut node, client) = sealing_node().await?;
    run(&client, &[CREATE, INSERT]).await?;
    wait_sealed(&client, "s").await?;
    let files = rot::segments(&node, "s").await?;
    run(&client, &["DROP STREAM s"]).await?;
    assert_refused(&client, COUNT, "\"s\"").await;

    node.kill().await?;
    node.restart().await?;
    let client = node.client().await?;
    run(&client, &["UNDROP STREAM s", INSERT]).await?;
    assert_eq!(number(&client, COUNT).await?, 2_000);

    assert!(files.iter().any(|file| file.exists()));
    run(&client, &["DROP STREAM s PURGE"]).await?;
    assert_refused(&client, "UNDROP STREAM s", "\"s\"").await;
    poll(WAIT_MAX, async || Ok(files.iter().all(|file| !file.exists()).then_some(()))).await
}
