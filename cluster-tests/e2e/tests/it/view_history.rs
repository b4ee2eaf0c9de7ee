//! A view leaves out no event without saying so: not at a limit, and not when it is rebuilt.

use anyhow::Result;
use cluster_e2e::cluster::status::poll;

use crate::steps::{
    WAIT_MAX, assert_number, assert_refused, number, run, sealing_node, wait_background,
    wait_sealed, wait_switched,
};

#[tokio::test]
async fn count_distinct_has_no_limit_of_values() -> Result<()> {
    let (mut node, client) = crate::node().await;
    let view = "CREATE MATERIALIZED VIEW v AS SELECT count(DISTINCT n) AS d, count(*) AS c FROM s";
    let insert = "INSERT INTO s SELECT value FROM range(100500)";
    run(&client, &["CREATE STREAM s (n BIGINT) WITH (partitions = 1)", view, insert]).await?;
    assert_eq!(client.query("SELECT * FROM v").await?.integer_rows()?, [[100_500, 100_500]]);

    node.terminate(WAIT_MAX).await?;
    node.restart().await?;
    let client = node.client().await?;
    run(&client, &["INSERT INTO s VALUES (7), (-7)"]).await?;
    assert_eq!(client.query("SELECT * FROM v").await?.integer_rows()?, [[100_501, 100_502]]);
    Ok(())
}

#[tokio::test]
async fn only_an_expression_that_is_needed_quarantines_and_reads_say_so() -> Result<()> {
    let (_node, client) = crate::node().await;
    run(
        &client,
        &[
            "CREATE STREAM s (n BIGINT) WITH (partitions = 1)",
            "CREATE MATERIALIZED VIEW guarded AS \
         SELECT count(*) AS c, sum(10 / n) FILTER (WHERE n <> 0) AS q FROM s",
            "CREATE MATERIALIZED VIEW bare AS SELECT count(*) AS c, sum(10 / n) AS q FROM s",
            "INSERT INTO s VALUES (0), (5)",
        ],
    )
    .await?;
    let guarded = client.query("SELECT * FROM guarded").await?;
    assert_eq!((guarded.integer_rows()?, guarded.summary.notices), (vec![[2, 2]], vec![]));
    let bare = client.query("SELECT * FROM bare").await?;
    assert!(bare.summary.notices.concat().contains("quarantine"), "{:?}", bare.summary);
    let audit = client.query("AUDIT VIEW bare").await?;
    assert_ne!(audit.texts(audit.column("verdict")?)?, ["equal"]);
    Ok(())
}

#[tokio::test]
async fn history_beyond_retention_is_carried_over_or_its_loss_must_be_accepted() -> Result<()> {
    let (mut node, client) = sealing_node().await?;
    let replace = |with: &str, columns: &str| {
        format!(
            "CREATE OR REPLACE MATERIALIZED VIEW v {with} AS SELECT k, {columns} FROM s GROUP BY k"
        )
    };
    let create = "CREATE STREAM s (k BIGINT, at TIMESTAMPTZ) \
                  WITH (partitions = 1, event_time = 'at', retention = '7 days')";
    let old = "INSERT INTO s SELECT value % 10, now() - INTERVAL '30 days' FROM range(900)";
    run(&client, &[create, &replace("", "count(*) AS n"), old]).await?;
    let total = "SELECT sum(n) FROM v";
    assert_number(&client, total, 900).await?;
    wait_background(&client, "SELECT sum(tail_bytes) FROM system.streams", 0).await?;
    run(&client, &["INSERT INTO s SELECT value % 10, now() FROM range(100)"]).await?;
    wait_sealed(&client, "s").await?;
    // Retention waits for a durable checkpoint of the view, which a shutdown writes.
    node.terminate(WAIT_MAX).await?;
    node.restart().await?;
    let client = node.client().await?;
    wait_background(&client, "SELECT count(*) FROM s", 100).await?;

    let wider = "count(*) AS n, max(at) AS newest";
    assert_refused(&client, "REBUILD VIEW v", "accept_history_loss").await;
    assert_refused(&client, &replace("", "max(k) AS n"), "accept_history_loss").await;
    assert_eq!(number(&client, total).await?, 1_000);
    run(&client, &[&replace("", "2 * count(*) AS n")]).await?;
    wait_switched(&client, total, 1_000, 2_000).await?;

    run(&client, &["REBUILD VIEW v WITH (accept_history_loss = true)"]).await?;
    wait_switched(&client, total, 2_000, 200).await?;
    run(&client, &[&replace("WITH (accept_history_loss = true)", wider)]).await?;
    wait_switched(&client, total, 200, 100).await
}

#[tokio::test]
async fn a_view_on_an_idle_node_does_not_hold_retention_back() -> Result<()> {
    let (_node, client) = sealing_node().await?;
    run(&client, &["CREATE STREAM s (n BIGINT)", "INSERT INTO s VALUES (1)"]).await?;
    wait_sealed(&client, "s").await?;
    run(&client, &["CREATE MATERIALIZED VIEW v AS SELECT count(*) AS c FROM s"]).await?;
    assert_number(&client, "SELECT c FROM v", 1).await?;
    run(&client, &["ALTER STREAM s SET (retention = '1 second')"]).await?;

    // View state is flushed once a minute.
    poll(2 * WAIT_MAX, async || {
        Ok((number(&client, "SELECT count(*) FROM s").await? == 0).then_some(()))
    })
    .await?;
    assert_number(&client, "SELECT c FROM v", 1).await
}
