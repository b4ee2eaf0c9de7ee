//! Single-event appends from many callers, each of which waits for its ack.

use std::sync::Arc;
use std::time::{Duration, Instant};

use alluvium_proto::v1;
use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::events::{BLOCK_ROWS, Events, TextFormat, lines};
use cluster_e2e::measure::{self, Latencies};
use cluster_e2e::node::{Node, NodeOptions};
use tokio::task::JoinSet;

use crate::latency::quantiles;
use crate::load::{self, Rows};
use crate::report::{Table, rate};

/// Options of `bench single`.
#[derive(clap::Args, Clone, Copy)]
pub struct SingleOptions {
    /// Number of callers. Each waits for its ack before the next append.
    #[arg(long, default_value_t = 256)]
    callers: usize,
    /// Connections shared by the callers.
    #[arg(long, default_value_t = 8)]
    connections: usize,
    /// Client threads, each with its own runtime. A single thread alternates with the node and
    /// leaves a quarter of two cores idle.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Disable write coalescing in the client.
    #[arg(long)]
    uncorked: bool,
    /// Seconds per run.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Partitions of the stream.
    #[arg(long, default_value_t = 4)]
    partitions: u32,
    /// Repetitions per encoding.
    #[arg(long, default_value_t = 3)]
    repeat: u32,
}

/// Runs `bench single`.
pub async fn run(options: &SingleOptions) -> Result<()> {
    let title = format!("{} callers, one event each at a time", options.callers);
    let head =
        ["case", "events/s", "ack p50 ms", "ack p99 ms", "ack p99.9 ms", "CPU s per M events"];
    let mut table = Table::new(title, &head);
    let node = Node::start(NodeOptions::default()).await?;
    for encoding in ["JSON", "Arrow"] {
        let requests = Arc::new(requests(encoding)?);
        for repetition in 1..=options.repeat {
            let client = node.client().await?;
            client.query(&load::create_stream("single", options.partitions)).await?;
            let cells = one_run(&node, options, requests.clone()).await?;
            let what = format!("Alluvium, one {encoding} row per Append, run {repetition}");
            table.row([vec![what], cells].concat());
            client.query("DROP STREAM single").await?;
        }
    }
    table.print();
    Ok(())
}

/// Returns distinct single-row requests to cycle through. They are encoded before the measurement,
/// because an application that sends single events already has them in encoded form.
pub fn requests(encoding: &str) -> Result<Vec<v1::AppendRequest>> {
    let block = Events::new(BLOCK_ROWS as u64).block(0);
    let rows: Vec<Rows> = match encoding {
        "JSON" => {
            lines(&block, TextFormat::Json).into_iter().map(|l| Rows::Json(vec![l])).collect()
        }
        _ => (0..block.num_rows()).map(|row| Rows::Arrow(block.slice(row, 1))).collect(),
    };
    rows.iter().map(|rows| load::request("single", None, rows)).collect()
}

async fn one_run(
    node: &Node,
    options: &SingleOptions,
    requests: Arc<Vec<v1::AppendRequest>>,
) -> Result<Vec<String>> {
    let (pid, this) = (node.pid()?, std::process::id());
    let cpu = measure::cpu_seconds(pid)? + measure::cpu_seconds(this)?;
    let begun = Instant::now();
    let end = begun + Duration::from_secs(options.seconds);
    let mut threads = JoinSet::new();
    for thread in 0..options.threads {
        let address = node.addresses()?.client.clone();
        let callers = call_from(thread, *options, address, requests.clone(), end);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        threads.spawn_blocking(move || runtime.block_on(callers));
    }
    let mut latencies = joined(threads).await?;
    let seconds = begun.elapsed().as_secs_f64();
    let cpu = measure::cpu_seconds(pid)? + measure::cpu_seconds(this)? - cpu;
    let events = latencies.count() as u64;
    let counted = node.client().await?.query("SELECT count(*) FROM single").await?.single()?;
    anyhow::ensure!(counted == events as i64, "{events} events acked, {counted} stored");
    let [p50, p99, p999] = quantiles(&mut latencies);
    Ok(vec![rate(events, seconds), p50, p99, p999, format!("{:.1}", cpu / (events as f64 / 1e6))])
}

/// Runs one thread's share of the connections and callers.
async fn call_from(
    thread: usize,
    options: SingleOptions,
    address: String,
    requests: Arc<Vec<v1::AppendRequest>>,
    end: Instant,
) -> Result<Latencies> {
    let mut tasks = JoinSet::new();
    for connection in (thread..options.connections).step_by(options.threads) {
        let client = if options.uncorked {
            Client::connect(&address).await?
        } else {
            Client::connect_corked(&address).await?
        };
        for caller in (connection..options.callers).step_by(options.connections) {
            tasks.spawn(call_until(client.clone(), requests.clone(), caller, end));
        }
    }
    joined(tasks).await
}

async fn joined(mut tasks: JoinSet<Result<Latencies>>) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    while let Some(done) = tasks.join_next().await {
        latencies.append(done??);
    }
    Ok(latencies)
}

/// Appends back to back until `end`.
pub async fn call_until(
    client: Client,
    requests: Arc<Vec<v1::AppendRequest>>,
    caller: usize,
    end: Instant,
) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    let mut index = caller * 37;
    while Instant::now() < end {
        let request = requests[index % requests.len()].clone();
        let sent_at = Instant::now();
        client.append(request).await?;
        latencies.add(sent_at.elapsed());
        index += 1;
    }
    Ok(latencies)
}
