//! A view of an older release is rebuilt if its meaning changes and its events are all there.
//!
//! `fixtures/README.md` lists the statements behind `original_views.tar.gz`.

use std::time::Duration;

use anyhow::Result;
use cluster_e2e::cluster::status::poll;

use crate::steps::{
    WAIT_MAX, fixture_node, number, run, sealing_node, wait_background, wait_switched,
};

/// The square of 100,000 in 32 bits.
const WRAPPED: i64 = 1_410_065_408;

#[tokio::test]
async fn views_are_kept_or_rebuilt_or_say_that_they_keep_their_meaning() -> Result<()> {
    let (mut node, _scratch) = fixture_node("original_views.tar.gz").await?;

    // The event that overflows is quarantined, which leaves 3 * 3.
    wait_background(&node.client().await?, "SELECT n FROM above", 10).await?;
    node.kill().await?;
    node.restart().await?;
    let client = node.client().await?;
    assert_eq!(number(&client, "SELECT total FROM rebuilt").await?, 9);
    assert_eq!(number(&client, "SELECT id FROM system.views WHERE view = 'unchanged'").await?, 1);
    let outdated = "FROM system.views WHERE notice LIKE '%keeps its old meaning%'";
    assert_eq!(client.query(&format!("SELECT view {outdated}")).await?.texts(0)?, ["outlived"]);

    let replace = |with: &str| {
        format!(
            "CREATE OR REPLACE MATERIALIZED VIEW outlived {with} AS \
             SELECT sum(a * a) AS total FROM expiring"
        )
    };
    run(&client, &[&replace(""), "INSERT INTO expiring VALUES (100000, now()), (2, now())"])
        .await?;
    assert_eq!(number(&client, "SELECT total FROM outlived").await?, 2 * WRAPPED + 4);
    run(&client, &[&replace("WITH (accept_history_loss = true)")]).await?;
    wait_switched(&client, "SELECT total FROM outlived", 2 * WRAPPED + 4, 4).await?;
    wait_background(&client, &format!("SELECT count(*) {outdated}"), 0).await
}

#[tokio::test]
async fn a_rebuild_that_parks_is_cancelled() -> Result<()> {
    let (node, client) = crate::node().await;
    let view = "CREATE MATERIALIZED VIEW v WITH (dialect = 'original', on_error = 'park') AS \
                SELECT sum(a * a) AS total FROM s";
    run(&client, &["CREATE STREAM s (a INTEGER)", "INSERT INTO s VALUES (100000)", view]).await?;
    let mut polls = tokio::time::interval(Duration::from_millis(50));
    let cancelled = async {
        while !node.log().contains("its rebuild has parked") {
            polls.tick().await;
        }
    };
    tokio::time::timeout(WAIT_MAX, cancelled).await?;
    wait_background(&client, "SELECT count(*) FROM system.views", 1).await?;
    assert_eq!(number(&client, "SELECT total FROM v").await?, WRAPPED);
    Ok(())
}

#[tokio::test]
async fn a_parked_view_keeps_no_deleted_value_in_its_reason_or_in_the_log() -> Result<()> {
    let (node, client) = crate::node().await;
    let view = "CREATE MATERIALIZED VIEW v WITH (on_error = 'park') AS SELECT sum(a::int) FROM s";
    run(&client, &["CREATE STREAM s (a TEXT)", view, "INSERT INTO s VALUES ('erase-me')"]).await?;
    let quoting = "SELECT count(*) FROM system.views WHERE last_error LIKE '%erase-me%'";
    wait_background(&client, quoting, 1).await?;
    poll(WAIT_MAX, async || Ok(node.log().contains("the view is parked").then_some(()))).await?;
    run(&client, &["DELETE FROM s"]).await?;
    wait_background(&client, quoting, 0).await?;
    assert!(!node.log().contains("erase-me"));
    Ok(())
}

#[tokio::test]
async fn a_view_of_this_release_is_not_suspected_of_reading_the_wrong_column() -> Result<()> {
    let (mut node, client) = sealing_node().await?;
    let statements = [
        "CREATE STREAM s (id BIGINT, price BIGINT)",
        "ALTER STREAM s RENAME price TO old_price, ADD price BIGINT",
        "CREATE VIEW prices AS SELECT price FROM s",
        "CREATE VIEW ids AS SELECT id FROM s",
    ];
    run(&client, &statements).await?;
    let marker = node.data_dir().join("views-checked");
    poll(WAIT_MAX, async || Ok(marker.exists().then_some(()))).await?;

    // The directory of a new or restored node has no marker.
    std::fs::remove_file(&marker)?;
    node.kill().await?;
    node.restart().await?;
    poll(WAIT_MAX, async || Ok(marker.exists().then_some(()))).await?;
    let suspects = "SELECT count(*) FROM system.views WHERE notice LIKE '%wrong column%'";
    assert_eq!(number(&node.client().await?, suspects).await?, 0);
    Ok(())
}
