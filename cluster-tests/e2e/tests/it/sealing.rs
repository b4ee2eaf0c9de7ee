//! Sealing under memory pressure, and segment pruning in queries.

use std::time::Duration;

use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::cluster::status;
use cluster_e2e::node::{Node, NodeOptions};

/// Timeout for each wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

async fn wait_storage(client: &Client, condition: &str) -> Result<()> {
    let sql = format!("SELECT count(*) FROM system.streams WHERE {condition}");
    let look = async || Ok((client.query(&sql).await?.single()? == 1).then_some(()));
    status::poll(WAIT_MAX, look).await.map_err(|error| error.context(condition.to_owned()))
}

/// With 64 MiB of memory, tails may use 24 MiB and are sealed from 12 MiB. Neither the size limit
/// nor the age limit applies here.
#[tokio::test]
async fn tails_are_sealed_when_memory_is_short() -> Result<()> {
    let options = NodeOptions::default().set("ALLUVIUM_MEMORY_BYTES", 64 << 20);
    let node = Node::start(options.set("ALLUVIUM_SEGMENT_AGE", "1h")).await?;
    let client = node.client().await?;
    client
        .query("CREATE STREAM s (n BIGINT, t TEXT) PARTITION BY (n) WITH (partitions = 2)")
        .await?;
    let megabyte = "INSERT INTO s SELECT value, repeat('x', 1000) FROM range(1000)";
    for megabytes in 1..=16 {
        client.query(megabyte).await?;
        if megabytes == 10 {
            wait_storage(&client, "segments = 0 AND 10000000 < tail_bytes").await?;
        }
    }
    wait_storage(&client, "0 < segments AND tail_bytes < 10000000").await?;
    assert_eq!(client.query("SELECT count(t) FROM s").await?.single()?, 16_000);
    Ok(())
}

/// ORDER BY and LIMIT are pushed into the scan, which starts at the segment with the highest values
/// and prunes others with a dynamic filter.
#[tokio::test]
async fn order_by_limit_prunes_segments() -> Result<()> {
    let node = Node::start(NodeOptions::default().set("ALLUVIUM_SEGMENT_BYTES", 65_536)).await?;
    let client = node.client().await?;
    client.query("CREATE STREAM s (k BIGINT, n BIGINT NOT NULL) WITH (partitions = 1)").await?;
    // A fourth segment would trigger a merge.
    for segments in 1..=3 {
        let first = (segments - 1) * 5_000;
        let rows = format!("SELECT value % 2, {first} + value FROM range(5000)");
        client.query(&format!("INSERT INTO s {rows}")).await?;
        wait_storage(&client, &format!("segments = {segments} AND tail_bytes = 0")).await?;
    }
    let check = async |filter: &str, expected: [i64; 2]| {
        let top = format!("SELECT n FROM s {filter} ORDER BY n DESC LIMIT 2");
        assert_eq!(client.query(&top).await?.integers(0)?, expected);
        let plan = client.query(&format!("EXPLAIN {top}")).await?.lines()?.join("\n");
        let scan = plan.lines().find(|line| line.contains("file_type=parquet"));
        let markers = ["DynamicFilter", "sort_order_for_reorder=[n@", "reverse_row_groups=true"];
        assert!(scan.is_some_and(|scan| markers.iter().all(|it| scan.contains(it))), "{plan}");
        anyhow::Ok(())
    };
    check("", [14_999, 14_998]).await?;
    check("WHERE k = 0", [14_998, 14_996]).await?;
    client.query("INSERT INTO s VALUES (0, 14997)").await?;
    check("", [14_999, 14_998]).await?;
    check("WHERE k = 0", [14_998, 14_997]).await
}
