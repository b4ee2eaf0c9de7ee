//! Views made over history: how long that takes beside other ways to the same answer, and what it
//! does to events that come in meanwhile.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cluster_e2e::client::Client;
use cluster_e2e::events::Events;
use cluster_e2e::node::Node;
use serde_json::json;

use crate::flink;
use crate::freshness::{BATCH_ROWS, batches, beside};
use crate::queries;
use crate::report::{Table, rate};
use crate::views::{ViewsOptions, create_view};

/// What a view is grouped by: few groups and many.
const KEYS: [&str; 2] = ["host", "user_id"];

/// How long a view may take to be built.
const BUILD_WAIT_MAX: Duration = Duration::from_secs(300);

/// How often a view is asked whether it is there yet.
const BUILD_POLL: Duration = Duration::from_millis(5);

/// Rows given to Flink: it needs some seconds for them.
const FLINK_ROWS: u64 = 1_000_000;

/// Events a second that come in while a view is built.
const BESIDE_RATE: f64 = 200_000.0;

/// Blocks of different events that come in then, over and over.
const BESIDE_BLOCKS: u64 = 20;

/// A view built over sealed history, beside a one-shot aggregate of DuckDB's over the same rows and
/// a running one of Flink's over some of them.
pub async fn replay(options: &ViewsOptions, node: &Node) -> Result<Table> {
    let head = ["what", "events", "seconds", "events/s"];
    let mut table = Table::new(format!("A view over {} sealed rows", options.history), &head);
    let client = node.client().await?;
    let mut peer = queries::peer("parquet", options.history).await?;
    for repetition in 1..=options.repeat {
        for keys in KEYS {
            let begun = Instant::now();
            client.query(&create_view("built", "events", keys)).await?;
            wait_built(&client, options.history).await?;
            let seconds = begun.elapsed().as_secs_f64();
            client.query("DROP MATERIALIZED VIEW built").await?;
            let what = format!("Alluvium, by {keys}, run {repetition}");
            table.row(row(what, options.history, seconds));
            let sql = format!(
                "SELECT {keys}, count(*) AS n, sum(bytes) AS b, min(latency_ms) AS least, \
                 max(latency_ms) AS most FROM events GROUP BY {keys} ORDER BY n LIMIT 1"
            );
            let answer = peer.ask(&json!({ "sql": sql })).await?;
            let seconds = answer["seconds"].as_f64().context("no seconds")?;
            let what = format!("DuckDB on Parquet, one shot, by {keys}, run {repetition}");
            table.row(row(what, options.history, seconds));
        }
    }
    let rows = FLINK_ROWS.min(options.history);
    match flink::run(rows, options.repeat, &KEYS).await {
        Ok(runs) => {
            for flink::Run { by, repetition, seconds } in runs {
                let by = if by.is_empty() { "reading alone".into() } else { format!("by {by}") };
                let what = format!("Flink SQL on CSV, {by}, run {repetition}");
                table.row(row(what, rows, seconds));
            }
        }
        Err(error) => {
            let none = String::new;
            table.row(vec![format!("skipped Flink: {error:#}"), none(), none(), none()]);
        }
    }
    Ok(table)
}

fn row(what: String, events: u64, seconds: f64) -> Vec<String> {
    vec![what, events.to_string(), format!("{seconds:.2}"), rate(events, seconds)]
}

/// Waits until the view `built` has folded so many events, or more.
async fn wait_built(client: &Client, events: u64) -> Result<()> {
    let sql = "SELECT CAST(sum(folded) AS BIGINT) FROM system.views WHERE view = 'built'";
    let end = Instant::now() + BUILD_WAIT_MAX;
    while Instant::now() < end {
        if events as i64 <= client.query(sql).await?.single()? {
            return Ok(());
        }
        tokio::time::sleep(BUILD_POLL).await;
    }
    anyhow::bail!("the view was not built within {BUILD_WAIT_MAX:?}")
}

/// Acks of events that come in, with and without a view being built over the history before them.
pub async fn acks(options: &ViewsOptions, node: &Node) -> Result<Table> {
    let head = ["while", "acks", "p50 ms", "p99 ms", "p99 of that without"];
    let title = format!(
        "Acks of batches of {BATCH_ROWS} at {} while a view is built over {} rows",
        rate(BESIDE_RATE as u64, 1.0),
        options.history
    );
    let mut table = Table::new(title, &head);
    let client = node.client().await?;
    let batches = batches(&Events::new(options.history), 0..BESIDE_BLOCKS)?;
    for repetition in 1..=options.repeat {
        let load = || beside(client.clone(), batches.clone(), BESIDE_RATE, options.seconds);
        let mut without = load().await?;
        let loading = tokio::spawn(load());
        let mut built = 0;
        while !loading.is_finished() {
            client.query(&create_view("built", "events", "host")).await?;
            wait_built(&client, options.history).await?;
            client.query("DROP MATERIALIZED VIEW built").await?;
            built += 1;
        }
        let mut with = loading.await??;
        let p99 = without.quantile_ms(0.99);
        for (what, latencies) in [
            (format!("nothing is built, run {repetition}"), &mut without),
            (format!("{built} views are built, one after the other, run {repetition}"), &mut with),
        ] {
            table.row(vec![
                what,
                latencies.count().to_string(),
                format!("{:.2}", latencies.quantile_ms(0.5)),
                format!("{:.2}", latencies.quantile_ms(0.99)),
                format!("{:.2}", latencies.quantile_ms(0.99) / p99),
            ]);
        }
    }
    Ok(table)
}
