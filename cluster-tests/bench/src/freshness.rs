//! View freshness: the time until an event is visible in a view, measured from its ack and from its
//! send. The peer is ClickHouse, where the insert itself updates the view.

use std::time::{Duration, Instant};

use alluvium_proto::v1;
use anyhow::{Context, Result};
use cluster_e2e::client::{self, Client};
use cluster_e2e::events::{BLOCK_ROWS, Events};
use cluster_e2e::measure::Latencies;
use cluster_e2e::node::{Node, NodeOptions};
use serde_json::json;
use tokio::task::JoinSet;

use crate::load;
use crate::peers::{self, Worker};
use crate::report::{Table, rate};
use crate::view_workload::{ViewsOptions, create_view};

/// Interval between probe events.
const GAP: Duration = Duration::from_millis(20);

/// Rows per batch of background load.
pub const BATCH_ROWS: usize = 1_000;

/// Maximum number of unacknowledged background appends.
const WAITING_MAX: usize = 64;

/// Events loaded into ClickHouse before the measurement.
const PEER_ROWS: u64 = 1_000_000;

/// Number of blocks that the background load cycles through.
const BLOCKS: u64 = 20;

/// Latencies of the probe events.
#[derive(Default)]
pub struct Visibility {
    /// From the ack to a query result that includes the event.
    pub from_ack: Latencies,
    /// From the send to that result.
    pub from_sending: Latencies,
}

/// Runs `bench views --only freshness`.
pub async fn run(options: &ViewsOptions) -> Result<Table> {
    let head = [
        "case",
        "load rows/s",
        "samples",
        "from ack p50 ms",
        "p99 ms",
        "from sending p50 ms",
        "p99 ms",
    ];
    let title = "Time until an event is visible in a view that counts by host";
    let mut table = Table::new(title, &head);
    let node = Node::start(NodeOptions::default()).await?;
    let client = node.client().await?;
    client.query(&load::create_stream("events", 4)).await?;
    client.query(&create_view("by_host", "events", "host")).await?;
    let most = load::send(&node, "events", load::deal_arrow(options.rows, 8), 4).await?;
    let half = most.rows as f64 / most.wall.as_secs_f64() / 2.0;
    let probe_sql = |_| "SELECT n FROM by_host WHERE host = 'host-0001'".to_owned();
    let batches = batches(&Events::new(options.rows), 0..BLOCKS)?;
    let background_load =
        tokio::spawn(background_load(node.client().await?, batches, half, options.seconds));
    let mut seen = watch(&client, GAP, options.seconds, probe_sql).await?;
    let rows = background_load.await??.count() * BATCH_ROWS;
    let load = rate(rows as u64, options.seconds as f64);
    table.row(row("Alluvium, at half of peak ingest".into(), load, &mut seen));
    let mut seen = watch(&client, GAP, options.seconds, probe_sql).await?;
    table.row(row("Alluvium, no background load".into(), String::new(), &mut seen));
    table.row(clickhouse(options.seconds).await.unwrap_or_else(|error| {
        let mut cells = vec![format!("skipped ClickHouse: {error:#}")];
        cells.resize(head.len(), String::new());
        cells
    }));
    Ok(table)
}

fn row(what: String, load: String, seen: &mut Visibility) -> Vec<String> {
    let mut cells = vec![what, load, seen.from_ack.count().to_string()];
    for latencies in [&mut seen.from_ack, &mut seen.from_sending] {
        cells.extend([0.5, 0.99].map(|share| format!("{:.2}", latencies.quantile_ms(share))));
    }
    cells
}

/// Appends probe events one at a time, each followed by a query that must reflect it. `probe_sql`
/// returns the query for each sample.
pub async fn watch(
    client: &Client,
    gap: Duration,
    seconds: u64,
    probe_sql: impl Fn(usize) -> String,
) -> Result<Visibility> {
    let block = Events::new(BLOCK_ROWS as u64).block(0);
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut seen = Visibility::default();
    let mut clock = tokio::time::interval(gap);
    clock.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for sample in 0.. {
        clock.tick().await;
        if end <= Instant::now() {
            break;
        }
        let one = block.slice(sample % block.num_rows(), 1);
        let (request, sql) = (client::arrow_request("events", None, &one)?, probe_sql(sample));
        let sent_at = Instant::now();
        let ack = client.append(request).await?;
        let acked_at = Instant::now();
        let frontier = ack.frontier.context("an ack has a frontier")?;
        client.query_at_least(&sql, frontier).await?;
        seen.from_ack.add(acked_at.elapsed());
        seen.from_sending.add(sent_at.elapsed());
    }
    Ok(seen)
}

/// Encodes the blocks as appends of [`BATCH_ROWS`] rows, so that encoding is not timed.
pub fn batches(events: &Events, blocks: std::ops::Range<u64>) -> Result<Vec<v1::AppendRequest>> {
    let mut batches = Vec::new();
    for number in blocks {
        let block = events.block(number % events.blocks());
        for first in (0..block.num_rows()).step_by(BATCH_ROWS) {
            let rows = block.slice(first, BATCH_ROWS.min(block.num_rows() - first));
            batches.push(client::arrow_request("events", None, &rows)?);
        }
    }
    Ok(batches)
}

/// Cycles through `batches` at `rate` rows per second. Ack latency is measured from each batch's
/// scheduled time.
pub async fn background_load(
    client: Client,
    batches: Vec<v1::AppendRequest>,
    rate: f64,
    seconds: u64,
) -> Result<Latencies> {
    let mut clock = tokio::time::interval(Duration::from_secs_f64(BATCH_ROWS as f64 / rate));
    let end = Instant::now() + Duration::from_secs(seconds);
    let mut waiting = JoinSet::new();
    let mut latencies = Latencies::default();
    for batch in batches.iter().cycle() {
        let due = clock.tick().await.into_std();
        if end <= Instant::now() {
            break;
        }
        let (client, batch) = (client.clone(), batch.clone());
        waiting.spawn(async move { client.append(batch).await.map(|_| due.elapsed()) });
        while WAITING_MAX < waiting.len() {
            latencies.add(waiting.join_next().await.context("an append is in flight")???);
        }
    }
    while let Some(done) = waiting.join_next().await {
        latencies.add(done??);
    }
    Ok(latencies)
}

/// Measures ClickHouse without background load, because the embedded engine serves one call at a
/// time.
async fn clickhouse(seconds: u64) -> Result<Vec<String>> {
    let scratch = tempfile::tempdir()?;
    let (events, state) = (scratch.path().join("events.arrow"), scratch.path().join("state"));
    peers::write_arrow(PEER_ROWS, &events)?;
    peers::ensure_module("chdb", "chdb").await?;
    let arguments = ["clickhouse", &state.to_string_lossy()];
    let mut peer = Worker::start("view_worker.py", &arguments, scratch).await?;
    let request = json!({ "fresh": events, "seconds": seconds, "gap_ms": GAP.as_millis() as u64 });
    let found = peer.request(&request).await?;
    let what = format!("{}, each insert synced, no background load", peer.name);
    let mut cells = vec![what, String::new(), found["samples"].to_string()];
    for times in ["from_ack_ms", "from_sending_ms"] {
        let times = found[times].as_array().context("no times")?;
        cells.extend(times.iter().map(|time| format!("{:.2}", time.as_f64().unwrap_or(f64::NAN))));
    }
    Ok(cells)
}
