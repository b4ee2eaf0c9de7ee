//! Ack latency of batches at half load.

use std::sync::Arc;
use std::time::{Duration, Instant};

use alluvium_proto::v1;
use anyhow::{Context, Result};
use cluster_e2e::client::Client;
use cluster_e2e::events::{BLOCK_ROWS, Events};
use cluster_e2e::measure::{self, Latencies, Ticks};
use cluster_e2e::node::{Node, NodeOptions};
use nix::sys::signal::Signal;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::half_load::{self, Halves, WARM_UP};
use crate::load::{self, Rows};
use crate::raw_fsync;
use crate::report::{Table, rate};

/// Approximate size of an event in a request.
const EVENT_BYTES: usize = 100;

const HEADER: [&str; 9] = [
    "batch rows",
    "load",
    "run",
    "rows/s offered",
    "rows/s achieved",
    "p50 ms",
    "p99 ms",
    "p99.9 ms",
    "steal %",
];

/// The result of an open-loop run.
#[derive(Default)]
struct Timed {
    latencies: Latencies,
    took: Duration,
}

/// Options of `bench latency`.
#[derive(clap::Args)]
pub struct LatencyOptions {
    /// Rows per second. Defaults to half the sustained rate, then half the burst rate.
    #[arg(long)]
    rate: Option<f64>,
    /// Seconds per run.
    #[arg(long, default_value_t = 15)]
    seconds: u64,
    /// Consecutive runs at each rate.
    #[arg(long, default_value_t = 4)]
    repeat: u32,
    /// Number of producers, each with its own connection.
    #[arg(long, default_value_t = 8)]
    producers: usize,
    /// Batch sizes to measure, in rows.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 1_000, 100])]
    batch_rows: Vec<usize>,
    /// Partitions of the stream.
    #[arg(long, default_value_t = 4)]
    partitions: u32,
}

/// Runs `bench latency`.
pub async fn at_half_load(options: &LatencyOptions) -> Result<()> {
    let title = "Ack latency, open loop: from each batch's scheduled time, fsync before ack";
    let mut table = Table::new(title, &HEADER);
    // A virtual machine may return freed memory and deleted files to its host, which stalls its
    // disk for about 100 ms. Finished nodes are therefore paused instead of dropped.
    let (mut done_with, mut file) = (Vec::new(), tempfile::tempfile()?);
    let length = Duration::from_secs(options.seconds);
    for &batch_rows in &options.batch_rows {
        let loads = match options.rate {
            Some(rate) => vec![("fixed rate", rate)],
            None => {
                let probed = fresh_node(options).await?;
                let halves = probe(&probed, options, batch_rows).await?;
                probed.signal(Signal::SIGSTOP)?;
                done_with.push(probed);
                halves.to_vec()
            }
        };
        let mut row = |(load, offered): (&str, f64), run: &str, mut timed: Timed, since: Ticks| {
            let done = (timed.latencies.count() * batch_rows) as u64;
            let mut cells = vec![batch_rows.to_string(), load.into(), run.into()];
            cells.extend([rate(offered as u64, 1.0), rate(done, timed.took.as_secs_f64())]);
            cells.extend(quantiles(&mut timed.latencies));
            cells.push(format!("{:.1}", since.stolen_percent()));
            table.row(cells);
        };
        let node = fresh_node(options).await?;
        let since = Ticks::now();
        let timed = open_loop(&node, options, batch_rows, loads[0].1, WARM_UP).await?;
        row(loads[0], &format!("first {WARM_UP:?}"), timed, since);
        for &load in &loads {
            let (mut all, all_since) = (Timed::default(), Ticks::now());
            for run in 1..=options.repeat {
                let since = Ticks::now();
                let timed = open_loop(&node, options, batch_rows, load.1, length).await?;
                all.latencies.append(timed.latencies.clone());
                all.took += timed.took;
                row(load, &run.to_string(), timed, since);
            }
            row(load, "all runs", all, all_since);
        }
        node.signal(Signal::SIGSTOP)?;
        done_with.push(node);
        let batch: Vec<u8> = rand::random_iter().take(batch_rows * EVENT_BYTES).collect();
        let (gap, since) = (Duration::from_secs_f64(batch_rows as f64 / loads[0].1), Ticks::now());
        let latencies = raw_fsync::append(&mut file, &batch, gap, length)?;
        row(loads[0], "raw fsync", Timed { latencies, took: length }, since);
    }
    table.print();
    Ok(())
}

/// Starts a node with an empty stream.
async fn fresh_node(options: &LatencyOptions) -> Result<Node> {
    let node = Node::start(NodeOptions::default()).await?;
    node.client().await?.query(&load::create_stream("latency", options.partitions)).await?;
    Ok(node)
}

/// Returns half the throughput of a closed loop with the same producers and batches. Uses the third
/// run, by which time the node has touched its memory.
async fn probe(node: &Node, options: &LatencyOptions, batch_rows: usize) -> Result<Halves> {
    let rows = if batch_rows < 1_000 { 500_000 } else { 3_000_000 };
    let mut dealt = load::deal_arrow(rows, options.producers);
    for batches in &mut dealt {
        *batches = batches.iter().flat_map(|batch| slices(batch, batch_rows)).collect();
    }
    for _ in 0..2 {
        load::send(node, "latency", dealt.clone(), 4).await?;
    }
    let cpu_seconds = || measure::cpu_seconds(node.pid()?);
    half_load::cpu_until_quiet(cpu_seconds).await?;
    let loaded = load::send(node, "latency", dealt, 4).await?;
    let left_cpu = half_load::cpu_until_quiet(cpu_seconds).await?;
    half_load::halves(loaded.rows, loaded.wall.as_secs_f64(), left_cpu)
}

/// Splits a batch into slices of `batch_rows` rows.
pub fn slices(rows: &Rows, batch_rows: usize) -> Vec<Rows> {
    let Rows::Arrow(batch) = rows else { return Vec::new() };
    let part = |first: usize| batch.slice(first, batch_rows.min(batch.num_rows() - first));
    (0..batch.num_rows()).step_by(batch_rows).map(|first| Rows::Arrow(part(first))).collect()
}

async fn open_loop(
    node: &Node,
    options: &LatencyOptions,
    batch_rows: usize,
    offered: f64,
    length: Duration,
) -> Result<Timed> {
    let gap = Duration::from_secs_f64(batch_rows as f64 * options.producers as f64 / offered);
    let count = length.div_duration_f64(gap).ceil() as u64;
    let block = Rows::Arrow(Events::new(BLOCK_ROWS as u64).block(0));
    let batches = Arc::new(slices(&block, batch_rows));
    let mut clients = Vec::new();
    for _ in 0..options.producers {
        clients.push(node.client().await?);
    }
    let begun = Instant::now() + Duration::from_millis(50);
    let mut tasks = JoinSet::new();
    for (index, client) in clients.into_iter().enumerate() {
        // Stagger the producers, as independent clients would be.
        let first = begun + gap.mul_f64(index as f64 / options.producers as f64);
        tasks.spawn(send_on_time(client, batches.clone(), first, gap, count));
    }
    let mut latencies = Latencies::default();
    while let Some(done) = tasks.join_next().await {
        latencies.append(done??);
    }
    Ok(Timed { latencies, took: begun.elapsed() })
}

/// Sends `count` batches on a fixed schedule that starts at `first`, and waits for every ack.
pub async fn send_on_time(
    client: Client,
    batches: Arc<Vec<Rows>>,
    first: Instant,
    gap: Duration,
    count: u64,
) -> Result<Latencies> {
    let call = client.append_stream(64).await?;
    let (requests, mut responses) = (call.requests, call.responses);
    let (due_sender, mut due) = mpsc::unbounded_channel::<Instant>();
    // Use a dedicated thread: Tokio's timers fire up to 2 ms late, which would count as latency.
    let sender = tokio::task::spawn_blocking(move || {
        for index in 0..count {
            // Overdue batches are sent at once, because an open loop does not slow down for the
            // node.
            let due = first + gap.mul_f64(index as f64);
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let rows = &batches[index as usize % batches.len()];
            let request = load::request("latency", None, rows)?;
            due_sender.send(due).ok().context("the ack reader has stopped")?;
            requests.blocking_send(request).ok().context("the node closed the call")?;
        }
        anyhow::Ok(())
    });
    let mut latencies = Latencies::default();
    for _ in 0..count {
        let response = responses.message().await?.context("the node closed the call")?;
        match response.answer {
            Some(v1::append_stream_response::Answer::Ack(_)) => {}
            other => anyhow::bail!("not an ack: {other:?}"),
        }
        let due = due.recv().await.context("received an ack without a request")?;
        latencies.add(due.elapsed());
    }
    sender.await??;
    Ok(latencies)
}

/// Formats p50, p99 and p99.9.
pub fn quantiles(latencies: &mut Latencies) -> [String; 3] {
    [0.5, 0.99, 0.999].map(|share| format!("{:.2}", latencies.quantile_ms(share)))
}
