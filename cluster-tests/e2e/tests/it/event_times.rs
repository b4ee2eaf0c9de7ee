//! An event dated far ahead or far back affects no other event.

use anyhow::Result;

use crate::steps::{number, run, sealing_node, wait_background, wait_sealed};

fn create(stream: &str, retention: &str) -> String {
    format!(
        "CREATE STREAM {stream} (n BIGINT, at TIMESTAMPTZ) \
         WITH (partitions = 1, event_time = 'at', retention = '{retention}')"
    )
}

#[tokio::test]
async fn an_event_of_2099_does_not_empty_a_view() -> Result<()> {
    let (_node, client) = crate::node().await;
    let view = "CREATE MATERIALIZED VIEW v WITH (retention = '7 days', lateness = '1 hour') AS \
                SELECT tumble(at, INTERVAL '1 hour') AS w, n, count(*) AS c FROM s GROUP BY 1, 2";
    let fresh = "INSERT INTO s SELECT 1, now() FROM range(500)";
    let outliers = "INSERT INTO s VALUES (0, '1970-01-01T00:00:00Z'), (0, '2099-01-01T00:00:00Z')";
    run(&client, &[&create("s", "36500 days"), view, fresh, outliers, fresh]).await?;
    let shown = "SELECT coalesce(sum(c), 0) FROM v WHERE n = 1";
    assert_eq!(number(&client, shown).await?, 1_000);
    Ok(())
}

#[tokio::test]
async fn an_event_of_2099_does_not_stop_retention() -> Result<()> {
    let (_node, client) = sealing_node().await?;
    let future = "INSERT INTO s VALUES (0, '2099-01-01T00:00:00Z')";
    let fresh = "INSERT INTO s SELECT 1, now() FROM range(500)";
    run(&client, &[&create("s", "2 seconds"), future, fresh]).await?;
    wait_background(&client, "SELECT count(*) FROM s", 0).await
}

#[tokio::test]
async fn an_event_of_1970_does_not_take_undated_events_with_it() -> Result<()> {
    let (_node, client) = sealing_node().await?;
    let mixed = "INSERT INTO s VALUES (1, NULL), (0, '1970-01-01T00:00:00Z'), (1, NULL)";
    run(&client, &[&create("s", "90 days"), &create("control", "90 days"), mixed]).await?;
    wait_sealed(&client, "s").await?;
    let mut notices = Vec::new();
    // Retention runs for `s` at least once while it runs twice for the control.
    for _ in 0..2 {
        let old = client.query("INSERT INTO control VALUES (0, '1970-01-01T00:00:00Z')").await?;
        wait_background(&client, "SELECT count(*) FROM control", 0).await?;
        assert_eq!(number(&client, "SELECT count(*) FROM s WHERE n = 1").await?, 2);
        notices = old.summary.notices;
    }
    assert!(notices.concat().contains("retention"), "the producer is not warned: {notices:?}");
    Ok(())
}
