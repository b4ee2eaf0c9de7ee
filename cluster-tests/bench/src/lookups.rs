//! Point lookups in a view by closed-loop callers, compared with Redis and PostgreSQL holding the
//! same precomputed groups. The pgbench client that reads from PostgreSQL also reads from the node.

use std::time::{Duration, Instant};

use alluvium_proto::v1;
use alluvium_proto::v1::lookup_request::{Freshness, Keys};
use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::measure::{self, Latencies};
use cluster_e2e::node::{Node, NodeOptions};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;

use crate::postgres::{self, Server};
use crate::redis::Redis;
use crate::report::{Table, rate};

/// Options of `bench lookups`.
#[derive(clap::Args)]
pub struct LookupsOptions {
    /// Number of groups in the view.
    #[arg(long, default_value_t = 100_000)]
    groups: u64,
    /// Numbers of concurrent callers to measure. Each caller waits for its response.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64])]
    callers: Vec<usize>,
    /// Connections shared by the callers.
    #[arg(long, default_value_t = 8)]
    connections: usize,
    /// Seconds per run.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Repetitions.
    #[arg(long, default_value_t = 3)]
    repeat: u32,
    /// Measure only Alluvium.
    #[arg(long)]
    no_peers: bool,
}

/// A system to compare lookups with.
enum Peer {
    /// Values by key.
    Redis(Redis),
    /// Rows by key.
    Postgres(Server),
}

const SEED: u64 = 8;

/// Rows per append.
const BATCH_ROWS: u64 = 10_000;

/// Runs `bench lookups`.
pub async fn run(options: &LookupsOptions) -> Result<()> {
    let title = format!("Lookups of one group out of {}, as JSON", options.groups);
    let head = ["case", "lookups/s", "p50 ms", "p99 ms", "p99.9 ms", "server CPU µs per lookup"];
    let mut table = Table::new(title, &head);
    let node = Node::start(NodeOptions::default()).await?;
    fill(&node.client().await?, options.groups).await?;
    let peers = if options.no_peers { Vec::new() } else { start_peers(options.groups).await };
    for repetition in 1..=options.repeat {
        for &callers in &options.callers {
            for (fresh, freshness) in
                [("linearizable", None), ("stale read", Some(Freshness::AsItIs(true)))]
            {
                let cells = timed(&node, options, callers, freshness).await?;
                let what = format!("Alluvium, {callers} callers, {fresh}, run {repetition}");
                table.row([vec![what], cells].concat());
            }
            for peer in &peers {
                let cells = peer.timed(options, callers).await?;
                let what = format!("{}, {callers} callers, run {repetition}", peer.what());
                table.row([vec![what], cells].concat());
            }
            // pgbench is installed with the PostgreSQL server.
            if peers.iter().any(|peer| matches!(peer, Peer::Postgres(_))) {
                let cells = timed_by_pgbench(&node, options, callers).await?;
                let what =
                    format!("Alluvium, prepared, by pgbench, {callers} callers, run {repetition}");
                table.row([vec![what], cells].concat());
            }
        }
    }
    table.print();
    Ok(())
}

async fn start_peers(groups: u64) -> Vec<Peer> {
    let mut peers = Vec::new();
    match Redis::start(groups).await {
        Ok(redis) => peers.push(Peer::Redis(redis)),
        Err(error) => eprintln!("  skipped Redis: {error:#}"),
    }
    match Server::with_groups(groups).await {
        Ok(server) => peers.push(Peer::Postgres(server)),
        Err(error) => eprintln!("  skipped PostgreSQL: {error:#}"),
    }
    peers
}

impl Peer {
    fn what(&self) -> &'static str {
        match self {
            Peer::Redis(_) => "Redis GET of the same JSON",
            Peer::Postgres(_) => "PostgreSQL, prepared, by pgbench",
        }
    }

    /// Measures the peer with the same key range and number of callers, each on its own connection.
    async fn timed(&self, options: &LookupsOptions, callers: usize) -> Result<Vec<String>> {
        let LookupsOptions { groups, seconds, .. } = *options;
        let pid = match self {
            Peer::Redis(redis) => redis.pid()?,
            Peer::Postgres(server) => server.pid()?,
        };
        let cpu = measure::tree_cpu_seconds(pid);
        let (latencies, speed) = match self {
            Peer::Redis(redis) => {
                let mut connections = Vec::new();
                for _ in 0..callers {
                    connections.push(redis.connect().await?);
                }
                let end = Instant::now() + Duration::from_secs(seconds);
                let mut tasks = JoinSet::new();
                for (caller, mut connection) in (0..).zip(connections) {
                    let rng = ChaCha8Rng::seed_from_u64(SEED + caller);
                    tasks.spawn(async move { connection.call(rng, groups, end).await });
                }
                let latencies = all(tasks).await?;
                let speed = latencies.count() as f64 / seconds as f64;
                (latencies, speed)
            }
            Peer::Postgres(server) => {
                postgres::read(&server.address(), groups, callers, seconds).await?
            }
        };
        let cpu = measure::tree_cpu_seconds(pid) - cpu;
        Ok(cells(latencies, speed, cpu))
    }
}

/// Merges the latencies of all callers.
async fn all(mut tasks: JoinSet<Result<Latencies>>) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    while let Some(done) = tasks.join_next().await {
        latencies.append(done??);
    }
    Ok(latencies)
}

/// Formats one row. `speed` is in lookups per second and `cpu` is the server's total CPU seconds.
fn cells(mut latencies: Latencies, speed: f64, cpu: f64) -> Vec<String> {
    let mut cells = vec![rate(speed as u64, 1.0)];
    cells.extend([0.5, 0.99, 0.999].map(|share| format!("{:.3}", latencies.quantile_ms(share))));
    cells.push(format!("{:.1}", cpu * 1e6 / latencies.count() as f64));
    cells
}

async fn fill(client: &Client, groups: u64) -> Result<()> {
    client
        .query(
            "CREATE STREAM counted (id BIGINT NOT NULL, n BIGINT) PARTITION BY (id) \
                WITH (partitions = 4)",
        )
        .await?;
    client
        .query(
            "CREATE MATERIALIZED VIEW by_id AS SELECT id, count(*) AS events, sum(n) AS total, \
                max(n) AS most FROM counted GROUP BY id",
        )
        .await?;
    for first in (0..groups).step_by(BATCH_ROWS as usize) {
        let ids = first..groups.min(first + BATCH_ROWS);
        let rows: String = ids.map(|id| format!("{{\"id\":{id},\"n\":{}}}\n", id % 97)).collect();
        client.append(cluster_e2e::client::json_request("counted", None, rows)).await?;
    }
    let result = client.query("SELECT CAST(count(*) AS BIGINT) FROM by_id").await?;
    anyhow::ensure!(result.single()? == groups as i64, "the view has the wrong group count");
    Ok(())
}

async fn timed(
    node: &Node,
    options: &LookupsOptions,
    callers: usize,
    freshness: Option<Freshness>,
) -> Result<Vec<String>> {
    let mut clients = Vec::new();
    for _ in 0..options.connections.min(callers) {
        clients.push(node.client().await?);
    }
    let pid = node.pid()?;
    let cpu = measure::cpu_seconds(pid)?;
    let begun = Instant::now();
    let end = begun + Duration::from_secs(options.seconds);
    let mut tasks = JoinSet::new();
    for caller in 0..callers {
        let client = clients[caller % clients.len()].clone();
        let (groups, freshness) = (options.groups, freshness.clone());
        let rng = ChaCha8Rng::seed_from_u64(SEED + caller as u64);
        tasks.spawn(async move { call(&client, rng, groups, freshness, end).await });
    }
    let latencies = all(tasks).await?;
    let speed = latencies.count() as f64 / begun.elapsed().as_secs_f64();
    Ok(cells(latencies, speed, measure::cpu_seconds(pid)? - cpu))
}

async fn timed_by_pgbench(
    node: &Node,
    options: &LookupsOptions,
    callers: usize,
) -> Result<Vec<String>> {
    let pid = node.pid()?;
    let cpu = measure::cpu_seconds(pid)?;
    let LookupsOptions { groups, seconds, .. } = *options;
    let (latencies, speed) =
        postgres::read(&node.addresses()?.pg, groups, callers, seconds).await?;
    Ok(cells(latencies, speed, measure::cpu_seconds(pid)? - cpu))
}

async fn call(
    client: &Client,
    mut rng: ChaCha8Rng,
    groups: u64,
    freshness: Option<Freshness>,
    end: Instant,
) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    while Instant::now() < end {
        let id = rng.random_range(0..groups);
        let request = v1::LookupRequest {
            view: "by_id".into(),
            keys: Some(Keys::Json(format!("{{\"id\":{id}}}").into())),
            freshness: freshness.clone(),
            ..v1::LookupRequest::default()
        };
        let begun = Instant::now();
        let (rows, _) = client.lookup(request).await?;
        latencies.add(begun.elapsed());
        let total = rows.first().and_then(|row| row["total"].as_u64());
        anyhow::ensure!(total == Some(id % 97), "group {id} is {rows:?}");
    }
    Ok(latencies)
}
