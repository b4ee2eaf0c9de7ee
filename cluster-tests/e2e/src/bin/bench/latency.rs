//! How long the ack of a batch takes at half load.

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

use crate::bare_log;
use crate::half_load::{self, Halves, WARM_UP};
use crate::load::{self, Rows};
use crate::report::{Table, rate};

/// About what an event takes in a request.
const EVENT_BYTES: usize = 100;

const HEAD: [&str; 9] = [
    "batches of",
    "load",
    "run",
    "rows/s asked",
    "rows/s done",
    "p50 ms",
    "p99 ms",
    "p99.9 ms",
    "stolen %",
];

/// What an open loop gave.
#[derive(Default)]
struct Timed {
    latencies: Latencies,
    took: Duration,
}

/// Ack latency, open loop.
#[derive(clap::Args)]
pub struct LatencyOptions {
    /// Rows a second. Without it: half of what is sustained, then half of a burst.
    #[arg(long)]
    rate: Option<f64>,
    /// Length of one run.
    #[arg(long, default_value_t = 15)]
    seconds: u64,
    /// Runs at each rate, one right after the other.
    #[arg(long, default_value_t = 4)]
    repeat: u32,
    /// Producers, each with its own connection.
    #[arg(long, default_value_t = 8)]
    producers: usize,
    /// Rows of a batch; several may be named.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 1_000, 100])]
    batch_rows: Vec<usize>,
    /// Partitions of the stream.
    #[arg(long, default_value_t = 4)]
    partitions: u32,
}

/// `bench latency`.
pub async fn at_half_load(options: &LatencyOptions) -> Result<()> {
    let title = "Ack latency, open loop: counted from when a batch was due, fsync before ack";
    let mut table = Table::new(title, &HEAD);
    // A virtual machine may hand freed memory and removed files back to its host, and its disk
    // stands still for a tenth of a second meanwhile. So nodes that are done keep both.
    let (mut done_with, mut file) = (Vec::new(), tempfile::tempfile()?);
    let length = Duration::from_secs(options.seconds);
    for &batch_rows in &options.batch_rows {
        let loads = match options.rate {
            Some(rate) => vec![("as asked", rate)],
            None => {
                let probed = fresh_node(options).await?;
                let halves = probe(&probed, options, batch_rows).await?;
                probed.signal(Signal::SIGSTOP)?;
                done_with.push(probed);
                halves.to_vec()
            }
        };
        let mut row = |(load, asked): (&str, f64), run: &str, mut timed: Timed, since: Ticks| {
            let done = (timed.latencies.count() * batch_rows) as u64;
            let mut cells = vec![batch_rows.to_string(), load.into(), run.into()];
            cells.extend([rate(asked as u64, 1.0), rate(done, timed.took.as_secs_f64())]);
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
        let latencies = bare_log::append(&mut file, &batch, gap, length)?;
        row(loads[0], "a bare file", Timed { latencies, took: length }, since);
    }
    table.print();
    Ok(())
}

/// A node with an empty stream.
async fn fresh_node(options: &LatencyOptions) -> Result<Node> {
    let node = Node::start(NodeOptions::default()).await?;
    node.client().await?.query(&load::create_stream("latency", options.partitions)).await?;
    Ok(node)
}

/// Half of what a closed loop of the same producers and batches reaches, the third time: by then
/// the memory of the node is not new any more.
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

/// A batch in pieces of so many rows.
pub fn slices(rows: &Rows, batch_rows: usize) -> Vec<Rows> {
    let Rows::Arrow(batch) = rows else { return Vec::new() };
    let part = |first: usize| batch.slice(first, batch_rows.min(batch.num_rows() - first));
    (0..batch.num_rows()).step_by(batch_rows).map(|first| Rows::Arrow(part(first))).collect()
}

async fn open_loop(
    node: &Node,
    options: &LatencyOptions,
    batch_rows: usize,
    asked: f64,
    length: Duration,
) -> Result<Timed> {
    let gap = Duration::from_secs_f64(batch_rows as f64 * options.producers as f64 / asked);
    let count = length.div_duration_f64(gap).ceil() as u64;
    let block = Rows::Arrow(Events::new(BLOCK_ROWS as u64).block(0));
    let batches = Arc::new(slices(&block, batch_rows));
    let mut clients = Vec::new();
    for _ in 0..options.producers {
        clients.push(node.client().await?);
    }
    let begun = Instant::now() + Duration::from_millis(50);
    let mut tasks = JoinSet::new();
    for (place, client) in clients.into_iter().enumerate() {
        // Producers are out of step with each other, as real ones are.
        let first = begun + gap.mul_f64(place as f64 / options.producers as f64);
        tasks.spawn(send_on_time(client, batches.clone(), first, gap, count));
    }
    let mut latencies = Latencies::default();
    while let Some(done) = tasks.join_next().await {
        latencies.append(done??);
    }
    Ok(Timed { latencies, took: begun.elapsed() })
}

/// Sends batches when they are due, from then on, and waits for every ack.
pub async fn send_on_time(
    client: Client,
    batches: Arc<Vec<Rows>>,
    first: Instant,
    gap: Duration,
    count: u64,
) -> Result<Latencies> {
    let call = client.append_stream(64).await?;
    let (requests, mut call_answers) = (call.requests, call.answers);
    let (due_sender, mut due) = mpsc::unbounded_channel::<Instant>();
    // A thread of its own: the runtime's timers are up to 2 ms late, which would count as waiting.
    let sender = tokio::task::spawn_blocking(move || {
        for place in 0..count {
            // Late batches go out at once: an open loop does not slow down for the node.
            let due = first + gap.mul_f64(place as f64);
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let rows = &batches[place as usize % batches.len()];
            let request = load::request("latency", None, rows)?;
            due_sender.send(due).ok().context("nobody reads answers")?;
            requests.blocking_send(request).ok().context("the node ended the call")?;
        }
        anyhow::Ok(())
    });
    let mut latencies = Latencies::default();
    for _ in 0..count {
        let response = call_answers.message().await?.context("the node ended the call")?;
        match response.answer {
            Some(v1::append_stream_response::Answer::Ack(_)) => {}
            other => anyhow::bail!("not an ack: {other:?}"),
        }
        let due = due.recv().await.context("an answer without a request")?;
        latencies.add(due.elapsed());
    }
    sender.await??;
    Ok(latencies)
}

/// p50, p99 and p99.9.
pub fn quantiles(latencies: &mut Latencies) -> [String; 3] {
    [0.5, 0.99, 0.999].map(|share| format!("{:.2}", latencies.quantile_ms(share)))
}
