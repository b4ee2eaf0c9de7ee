//! Benchmarks of a three-node cluster on this machine, with three replicas of every partition.
//!
//! - [`load`]: ingest throughput and latency, compared with [`etcd`].
//! - [`idle`]: the cost of idle partitions.
//! - [`rebalance`]: the speed at which a new node receives its replicas.
//! - [`restart`]: write pauses during a rolling restart.
//! - [`failover`]: write unavailability after an owner dies.
//!
//! The nodes and the etcd members run on loopback, so the only network cost is the kernel's.

mod etcd;
mod failover;
mod idle;
mod load;
mod rebalance;
mod restart;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use clap::ValueEnum;
use cluster_e2e::client::{Client, arrow_request};
use cluster_e2e::cluster::Cluster;
use cluster_e2e::measure;
use tokio::task::JoinSet;

/// Timeout for each wait.
const WAIT_MAX: Duration = Duration::from_secs(180);

/// Options of `bench cluster`.
#[derive(clap::Args)]
pub struct ClusterOptions {
    /// Measurements to run. Defaults to all.
    #[arg(value_enum)]
    parts: Vec<Part>,
    /// Seconds per measurement.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Number of producers, spread over the nodes, each with its own connection.
    #[arg(long, default_value_t = 9)]
    producers: usize,
    /// Maximum unacknowledged batches per producer.
    #[arg(long, default_value_t = 4)]
    window: usize,
    /// Partitions of the stream.
    #[arg(long, default_value_t = 6)]
    partitions: u32,
    /// Batch sizes to measure, in rows.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 2_000, 1_000])]
    batch_rows: Vec<usize>,
    /// Additional rates at which to measure ack latency, in events per second.
    #[arg(long, value_delimiter = ',')]
    rate: Vec<f64>,
    /// Number of idle partitions.
    #[arg(long, default_value_t = 1_024)]
    idle_partitions: u32,
    /// MiB of data to load before nodes join.
    #[arg(long, default_value_t = 2_048)]
    moved_mib: u64,
    /// View state sizes for failover, in MiB. Each needs four times as much disk.
    #[arg(long, value_delimiter = ',', default_values_t = [10, 10_240])]
    state_mib: Vec<u64>,
    /// Kills per state size. With 100 or fewer, the p99 equals the maximum.
    #[arg(long, default_value_t = 120)]
    kills: usize,
    /// Restarts per node.
    #[arg(long, default_value_t = 4)]
    restarts: usize,
}

#[derive(Clone, Copy, ValueEnum)]
enum Part {
    /// Ingest throughput and ack latency at half load, compared with etcd.
    Load,
    /// The cost of idle partitions.
    Idle,
    /// Replication to a joining node.
    #[value(alias = "moves")]
    Rebalance,
    /// A rolling restart.
    Restart,
    /// Failover after an owner is killed.
    #[value(alias = "takeover")]
    Failover,
}

/// Runs `bench cluster`.
pub async fn run(options: &ClusterOptions) -> Result<()> {
    let all = Part::value_variants();
    let parts = if options.parts.is_empty() { all } else { &options.parts };
    for part in parts {
        match part {
            Part::Load => load::run(options).await?,
            Part::Idle => idle::run(options).await?,
            Part::Rebalance => rebalance::run(options).await?,
            Part::Restart => restart::run(options).await?,
            Part::Failover => failover::run(options).await?,
        }
    }
    Ok(())
}

/// Returns the total CPU seconds of all nodes.
fn cpu_seconds(cluster: &Cluster) -> Result<f64> {
    let pids = cluster.running().map(|node| cluster.node(node).pid());
    pids.map(|pid| measure::cpu_seconds(pid?)).sum()
}

/// Rows per batch of incompressible text.
const NOISE_ROWS: u64 = 2_000;
const NOISE_BYTES: usize = 1_000;

/// Sends a row of incompressible text for each key, from four concurrent producers.
async fn send_noise(cluster: &Cluster, stream: &'static str, keys: Range<u64>) -> Result<()> {
    let Range { start: first, end } = keys;
    let mut tasks: JoinSet<Result<()>> = JoinSet::new();
    let producers = 4;
    let nodes: Vec<usize> = cluster.running().collect();
    for producer in 0..producers {
        let index = usize::try_from(producer)? % nodes.len();
        let client = cluster.client(nodes[index]).await?;
        tasks.spawn(async move {
            let starts = (first..end).step_by(usize::try_from(NOISE_ROWS)?);
            for start in starts.skip(usize::try_from(producer)?).step_by(4) {
                let batch = noise(start..end.min(start + NOISE_ROWS))?;
                append(&client, stream, &batch).await?;
            }
            Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    Ok(())
}

async fn append(client: &Client, stream: &str, batch: &RecordBatch) -> Result<()> {
    client.append(arrow_request(stream, None, batch)?).await?;
    Ok(())
}

/// Generates rows of 1,000 random characters, with six bits of entropy per byte.
fn noise(keys: Range<u64>) -> Result<RecordBatch> {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let mut state = keys.start | 1;
    let mut text = || {
        let mut text = String::with_capacity(NOISE_BYTES + 10);
        while text.len() < NOISE_BYTES {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            let letters = (0..10).map(|index| LETTERS[(state >> (6 * index)) as usize % 64]);
            text.extend(letters.map(char::from));
        }
        text
    };
    let texts: ArrayRef = Arc::new(StringArray::from_iter_values(keys.clone().map(|_| text())));
    let keys = keys.map(|key| i64::try_from(key).expect("keys are few"));
    let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(keys));
    Ok(RecordBatch::try_from_iter([("key", keys), ("note", texts)])?)
}

/// Returns the `CREATE STREAM` statement for the rows of [`noise`].
fn create_noise_stream(name: &str, partitions: u32, retention: &str) -> String {
    format!(
        "CREATE STREAM {name} (key BIGINT NOT NULL, note TEXT NOT NULL) PARTITION BY (key) \
         WITH (partitions = {partitions}, retention = '{retention}')"
    )
}
