//! The client crate against a real node: appends are stored exactly once across crashes of either
//! side, and reads see them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alluvium_client::{Begin, Change, Changes, Client, Freshness, Lookup, Retry, Rows};
use anyhow::{Context, Result, ensure};
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use cluster_e2e::cluster::Cluster;

use crate::node;

/// Timeout for each wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

async fn run(client: &Client, sql: &str, freshness: &Freshness) -> Result<Vec<RecordBatch>> {
    Ok(client.query(sql, freshness).await?.collect().await?.0)
}

fn integers(batch: &RecordBatch, column: usize) -> Vec<i64> {
    batch.column(column).as_primitive::<Int64Type>().values().to_vec()
}

fn numbers(range: Range<u64>) -> Result<RecordBatch> {
    let numbers = range.map(i64::try_from).collect::<Result<Vec<i64>, _>>()?;
    let column: ArrayRef = Arc::new(Int64Array::from(numbers));
    Ok(RecordBatch::try_from_iter([("n", column)])?)
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_are_visible_to_queries_lookups_and_subscriptions() -> Result<()> {
    let (node, _client) = node().await;
    let client = Client::connect(&node.addresses()?.client).await?;
    let latest = Freshness::Latest;
    run(&client, "CREATE STREAM fares (city TEXT, cost BIGINT) WITH (partitions = 2)", &latest)
        .await?;
    let view = "CREATE MATERIALIZED VIEW rides AS SELECT city, count(*) AS n FROM fares \
                GROUP BY city";
    run(&client, view, &latest).await?;
    let mut changes = client.subscribe("rides", "city <> 'Bern'", &Begin::Snapshot).await?;

    let mut producer = client.producer("fares-of-today", "fares").await?;
    for (city, cost) in [("Basel", 12), ("Bern", 9), ("Basel", 30)] {
        producer.append_json(&format!("{{\"city\":\"{city}\",\"cost\":{cost}}}")).await?;
    }
    let written = Freshness::AtLeast(vec![producer.flush().await?]);

    let costs = run(&client, "SELECT cost FROM fares ORDER BY cost", &written).await?;
    let costs = costs.iter().flat_map(|batch| integers(batch, 0));
    assert_eq!(costs.collect::<Vec<_>>(), [9, 12, 30]);

    let lookup =
        Lookup { freshness: written, ..Lookup::of("rides", Rows::json(r#"{"city":"Basel"}"#)) };
    assert_eq!(integers(&client.lookup(lookup.clone()).await?.rows, 1), [2]);
    let found = client.lookup_json(lookup).await?;
    assert_eq!(found.rows.trim_ascii(), br#"{"city":"Basel","n":2}"#);

    let followed = tokio::time::timeout(WAIT_MAX, follow_until_two(&mut changes)).await;
    followed.context("timed out waiting for changes")?
}

/// Follows the changes until Basel has two rides. Each change carries the group's values at that
/// time, so the last one is current.
async fn follow_until_two(changes: &mut Changes) -> Result<()> {
    let mut rides = 0;
    while rides != 2 {
        let Change::Rows { rows: Some(rows), .. } = changes.next().await? else { continue };
        let text = |column: usize| cast(rows.column(column), &DataType::Utf8);
        let (kinds, cities) = (text(0)?, text(1)?);
        for (row, kind) in kinds.as_string::<i32>().iter().enumerate() {
            if kind == Some("upsert") {
                assert_eq!(cities.as_string::<i32>().value(row), "Basel");
                rides = integers(&rows, 2)[row];
            }
        }
    }
    Ok(())
}

/// Number of producer epochs that end with a batch in flight.
const EPOCHS: u64 = 3;

/// Two and a half batches.
const EVENTS_PER_EPOCH: u64 = 25_000;

#[tokio::test(flavor = "multi_thread")]
async fn events_are_stored_once_across_client_and_node_crashes() -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(1, &[]).await?;
    let client = Client::connect(&cluster.addresses(0).client).await?;
    let stream = "CREATE STREAM counted (n BIGINT) PARTITION BY (n) WITH (partitions = 3)";
    run(&client, stream, &Freshness::Latest).await?;
    for _ in 0..EPOCHS {
        let mut producer = client.producer("counter", "counted").await?;
        let begin = producer.position();
        producer.append(&numbers(begin..begin + EVENTS_PER_EPOCH)?).await?;
    }

    let mut producer = client.producer("counter", "counted").await?;
    let begin = producer.position();
    ensure!(EPOCHS * 10_000 <= begin, "earlier epochs appended {begin} events");
    let end = begin + EVENTS_PER_EPOCH;
    producer.append(&numbers(begin..end)?).await?;
    cluster.kill(0).await?;
    let (restarted, flushed) = tokio::join!(cluster.node_mut(0).restart(), producer.flush());
    restarted?;
    let written = Freshness::AtLeast(vec![flushed?]);

    let sql = "SELECT count(*), count(DISTINCT n), max(n) + 1 FROM counted";
    let counts = run(&client, sql, &written).await?;
    let counts = (0..3).flat_map(|column| integers(&counts[0], column));
    assert_eq!(counts.collect::<Vec<_>>(), [i64::try_from(end)?; 3]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_takes_effect_only_if_it_commits() -> Result<()> {
    let (node, _client) = node().await;
    let client = Client::connect(&node.addresses()?.client).await?;
    run(&client, "CREATE TABLE seats (n BIGINT PRIMARY KEY)", &Freshness::Latest).await?;
    let insert = "INSERT INTO seats VALUES ($1)";
    let mut dropped = client.transaction().await?;
    dropped.execute(insert, &[Some("1")]).await?;
    drop(dropped);

    // Each of two transactions needs the other's row, so one loses and may run again.
    let mut first = client.transaction().await?;
    let mut second = client.transaction().await?;
    tokio::time::timeout(WAIT_MAX, first.execute(insert, &[Some("1")])).await??;
    second.execute(insert, &[Some("2")]).await?;
    let outcomes =
        tokio::join!(first.execute(insert, &[Some("2")]), second.execute(insert, &[Some("1")]));
    let (winner, loser, error) = match outcomes {
        (Ok(_), Err(error)) => (first, second, error),
        (Err(error), Ok(_)) => (second, first, error),
        outcomes => anyhow::bail!("expected one winner: {outcomes:?}"),
    };
    assert_eq!(error.sql_state.as_deref(), Some("40P01"));
    assert_ne!(error.cause.retry(), Retry::Never);
    assert_eq!(loser.commit().await.unwrap_err().sql_state.as_deref(), Some("25P02"));

    let count = "SELECT count(*) FROM seats";
    assert_eq!(integers(&run(&client, count, &Freshness::Latest).await?[0], 0), [0]);
    let written = Freshness::AtLeast(winner.commit().await?);
    assert_eq!(integers(&run(&client, count, &written).await?[0], 0), [2]);
    Ok(())
}
