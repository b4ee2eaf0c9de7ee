//! The ways back: from the loss of a majority, and from `DROP STREAM`.

use anyhow::Result;
use cluster_e2e::cluster::Cluster;
use cluster_e2e::cluster::status::poll;
use cluster_e2e::node::Node;
use cluster_e2e::node::NodeOptions;
use cluster_e2e::rot;

use crate::steps::{
    WAIT_MAX, assert_refused, command, number, run, sealing_node, wait_for, wait_sealed,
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
    wait_for(&client, "SELECT sum(next_offset) FROM system.views", 1_000).await?;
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
    wait_for(&client, "SELECT sum(c) FROM v", 2_000).await?;

    let seeds = node.addresses()?.peer.clone();
    let joined = Node::start(NodeOptions::default().flag("--seeds").flag(seeds)).await?;
    wait_for(&joined.client().await?, COUNT, 2_000).await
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
