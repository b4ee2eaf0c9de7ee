//! A node is ready once its tables and dataflows have caught up, or cannot.

use anyhow::Result;
use cluster_e2e::cluster::Cluster;

use crate::steps::{assert_number, run, wait_background};

/// The rows in this node's copy of `v`. Unlike a read of the view, it does not advance the copy.
const STORED_ROWS: &str =
    "SELECT coalesce(sum(groups), 0)::bigint FROM system.views WHERE view = 'v'";

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_is_ready_once_it_has_its_views_and_events_then_wake_them() -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(1, &[]).await?;
    let statements = [
        "CREATE TABLE t (id BIGINT PRIMARY KEY) WITH (partitions = 2)",
        "INSERT INTO t SELECT * FROM generate_series(1, 50000)",
        "CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS SELECT id FROM t",
    ];
    let first = cluster.client(0).await?;
    run(&first, &statements).await?;
    wait_background(&first, &format!("{STORED_ROWS} AND state = 'serving'"), 50_000).await?;

    let added = cluster.add(None).await?;
    cluster.wait_ready().await?;
    let second = cluster.client(added).await?;
    assert_number(&second, STORED_ROWS, 50_000).await?;

    run(&first, &["INSERT INTO t VALUES (0)"]).await?;
    wait_background(&first, STORED_ROWS, 50_001).await?;
    wait_background(&second, STORED_ROWS, 50_001).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_with_an_unavailable_partition_does_not_keep_a_node_unready() -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    let table = "CREATE TABLE t (id BIGINT PRIMARY KEY) \
                 WITH (partitions = 3, replicas = 1, everywhere = true)";
    run(&cluster.client(0).await?, &[table]).await?;
    cluster.kill(0).await?;
    cluster.kill(2).await?;
    cluster.node_mut(0).restart().await?;
    cluster.wait_ready().await
}
