//! The end of a single node's log: a torn write is harmless, and a loss is never silent.

use anyhow::Result;

use cluster_e2e::node::Node;
use cluster_e2e::rot;

use crate::steps::{WAIT_MAX, number, run};

const EVENTS: i64 = 20;

/// Kills a node after it has acknowledged one event at a time, and lets `damage` change its log,
/// given the positions of the records.
async fn killed(damage: impl FnOnce(&mut Vec<u8>, &[usize])) -> Result<Node> {
    let (mut node, client) = crate::node().await;
    run(&client, &["CREATE STREAM s (n BIGINT) WITH (partitions = 1)"]).await?;
    for n in 0..EVENTS {
        client.query(&format!("INSERT INTO s VALUES ({n})")).await?;
    }
    node.kill().await?;
    let path = rot::raft_log(&node)?;
    let mut log = std::fs::read(&path)?;
    let records = rot::log_records(&log);
    log.truncate(records[records.len() - 1]);
    damage(&mut log, &records);
    std::fs::write(path, log)?;
    Ok(node)
}

#[tokio::test]
async fn a_torn_write_does_not_keep_a_node_from_starting() -> Result<()> {
    // Each begins with a record's header: checksum, length and kind.
    let partial = [&[1, 2, 3, 4, 200, 0, 1][..], &[7; 20]].concat();
    let unwritten = [&[1, 2, 3, 4, 20, 0, 1][..], &[0; 20]].concat();
    for tail in [partial, unwritten, vec![0xa5; 5_000]] {
        let mut node = killed(|log, _| log.extend(&tail)).await?;
        node.restart().await?;
        assert_eq!(number(&node.client().await?, "SELECT count(*) FROM s").await?, EVENTS);
    }
    Ok(())
}

#[tokio::test]
async fn the_loss_of_the_very_last_write_is_reported() -> Result<()> {
    let mut node = killed(|log, _| log.truncate(log.len() - 3)).await?;
    node.restart().await?;
    let count = number(&node.client().await?, "SELECT count(*) FROM s").await?;
    // The last write may have held no event.
    let is_reported = count == EVENTS - 1 && node.log().contains("ERROR");
    assert!(count == EVENTS || is_reported, "{count} events:\n{}", node.log());
    Ok(())
}

/// The flip makes a record seem to reach beyond the end of the file, as a torn one does.
#[tokio::test]
async fn a_node_that_has_lost_more_refuses_to_start() -> Result<()> {
    let mut node = killed(|log, records| log[records[records.len() - 10] + 5] ^= 64).await?;
    let (status, log) = node.start_refused(WAIT_MAX).await?;
    assert!(!status.success() && log.contains("alluvium recover"), "{status}\n{log}");
    Ok(())
}
