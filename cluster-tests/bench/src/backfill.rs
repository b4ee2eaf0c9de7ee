//! View backfill: its speed compared with other engines, and its effect on ack latency.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cluster_e2e::client::Client;
use cluster_e2e::events::Events;
use cluster_e2e::node::Node;
use serde_json::json;

use crate::flink;
use crate::freshness::{BATCH_ROWS, background_load, batches};
use crate::queries;
use crate::report::{Table, rate};
use crate::view_workload::{ViewsOptions, create_view};

/// Grouping keys with low and high cardinality.
const KEYS: [&str; 2] = ["host", "user_id"];

/// Timeout for a backfill.
const BUILD_WAIT_MAX: Duration = Duration::from_secs(300);

/// Polling interval for a backfill.
const BUILD_POLL: Duration = Duration::from_millis(5);

/// Rows given to Flink, which takes several seconds for them.
const FLINK_ROWS: u64 = 1_000_000;

/// Background load during a backfill, in events per second.
const BACKGROUND_RATE: f64 = 200_000.0;

/// Number of blocks that the background load cycles through.
const BACKGROUND_BLOCKS: u64 = 20;

/// Times a backfill over sealed rows, a one-shot DuckDB aggregate over the same rows, and a
/// streaming Flink aggregate over fewer rows.
pub async fn replay(options: &ViewsOptions, node: &Node) -> Result<Table> {
    let head = ["case", "events", "seconds", "events/s"];
    let mut table =
        Table::new(format!("Backfill of a view over {} sealed rows", options.history), &head);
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
            let response = peer.request(&json!({ "sql": sql })).await?;
            let seconds = response["seconds"].as_f64().context("no seconds")?;
            let what = format!("DuckDB on Parquet, one shot, by {keys}, run {repetition}");
            table.row(row(what, options.history, seconds));
        }
    }
    let rows = FLINK_ROWS.min(options.history);
    match flink::run(rows, options.repeat, &KEYS).await {
        Ok(runs) => {
            for flink::Run { by, repetition, seconds } in runs {
                let by = if by.is_empty() { "scan only".into() } else { format!("by {by}") };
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

/// Waits until the view `built` has folded at least `events` events.
async fn wait_built(client: &Client, events: u64) -> Result<()> {
    let sql = "SELECT CAST(sum(folded) AS BIGINT) FROM system.views WHERE view = 'built'";
    let end = Instant::now() + BUILD_WAIT_MAX;
    while Instant::now() < end {
        if events as i64 <= client.query(sql).await?.single()? {
            return Ok(());
        }
        tokio::time::sleep(BUILD_POLL).await;
    }
    anyhow::bail!("the backfill did not finish within {BUILD_WAIT_MAX:?}")
}

/// Measures ack latency with and without a concurrent backfill.
pub async fn acks(options: &ViewsOptions, node: &Node) -> Result<Table> {
    let head = ["case", "acks", "p50 ms", "p99 ms", "p99 ratio to baseline"];
    let title = format!(
        "Ack latency of {BATCH_ROWS}-row batches at {} during a backfill of {} rows",
        rate(BACKGROUND_RATE as u64, 1.0),
        options.history
    );
    let mut table = Table::new(title, &head);
    let client = node.client().await?;
    let batches = batches(&Events::new(options.history), 0..BACKGROUND_BLOCKS)?;
    for repetition in 1..=options.repeat {
        let load =
            || background_load(client.clone(), batches.clone(), BACKGROUND_RATE, options.seconds);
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
            (format!("no backfill, run {repetition}"), &mut without),
            (format!("{built} consecutive backfills, run {repetition}"), &mut with),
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
