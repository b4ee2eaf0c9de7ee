//! Statements that are too wide, deep or large are refused, and the node goes on.

use anyhow::Result;
use std::time::Duration;
use tonic::Code;

use crate::steps::{assert_refused, number, run};

/// Timeout for a refusal.
const REFUSAL_WAIT_MAX: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_view_over_65_streams_and_a_type_33_deep_are_refused() -> Result<()> {
    let (mut node, client) = crate::node().await;
    for stream in 0..65 {
        client.query(&format!("CREATE STREAM t{stream} (k BIGINT) WITH (partitions = 1)")).await?;
    }
    let view = |streams| {
        let selects: Vec<_> =
            (0..streams).map(|stream| format!("SELECT k FROM t{stream}")).collect();
        format!("CREATE VIEW everything AS {}", selects.join(" UNION ALL "))
    };
    assert_refused(&client, &view(65), "64").await;
    assert_refused(&client, &format!("CREATE STREAM deep (x INT{})", "[]".repeat(33)), "32").await;

    node.kill().await?;
    node.restart().await?;
    let client = node.client().await?;
    run(&client, &[&view(64), "INSERT INTO t63 VALUES (7)"]).await?;
    assert_eq!(number(&client, "SELECT sum(k) FROM everything").await?, 7);
    Ok(())
}

/// Returns a query of `count` common table expressions, in which `$` stands for the previous one.
fn chain(count: usize, step: &str) -> String {
    let link = |n: usize| format!(", c{n} AS ({})", step.replace('$', &format!("c{}", n - 1)));
    let links: String = (1..=count).map(link).collect();
    format!("WITH c0 AS (SELECT k FROM s){links} SELECT count(*) FROM c{count}")
}

#[tokio::test]
async fn planning_refuses_what_would_exhaust_the_node() -> Result<()> {
    let (_node, client) = crate::node().await;
    run(&client, &["CREATE STREAM s (k BIGINT)", "INSERT INTO s VALUES (1)"]).await?;
    let step = "SELECT k + 1 AS k FROM $";
    let cases = [
        ("chained", chain(1_000, step)),
        ("doubling", chain(22, "SELECT k FROM $ UNION ALL SELECT k FROM $")),
        ("nested", format!("SELECT {}1{}", "ARRAY[".repeat(60), "]".repeat(60))),
    ];
    for (name, sql) in cases {
        let status =
            tokio::time::timeout(REFUSAL_WAIT_MAX, client.query(&sql)).await?.expect_err(name);
        let is_lost = cluster_e2e::client::is_lost(&status);
        assert!(!is_lost && status.code() != Code::DeadlineExceeded, "{name}: {status:?}");
        assert_eq!(number(&client, &chain(10, step)).await?, 1, "after {name}");
    }
    Ok(())
}
