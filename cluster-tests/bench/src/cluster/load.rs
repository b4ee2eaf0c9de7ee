//! Peak throughput of three nodes, and ack latency at half of it ([`half_load`]). An ack means that
//! two of the three nodes have synced the batch to disk.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use alluvium_proto::v1;
use anyhow::{Context, Result, ensure};
use cluster_e2e::client::Client;
use cluster_e2e::cluster::Cluster;
use cluster_e2e::events::{BLOCK_ROWS, Events};
use cluster_e2e::measure::{self, Latencies, Ticks};
use tokio::task::JoinSet;

use super::etcd::{self, Etcd};
use super::{ClusterOptions, WAIT_MAX, cpu_seconds};
use crate::load::{self, Rows};
use crate::report::{Table, rate};
use crate::{half_load, latency, single_event};

/// Unmeasured start of a closed loop, during which connections open and caches warm up.
const WARM_UP: Duration = Duration::from_secs(2);

/// Consecutive open-loop runs on the same nodes. Their memory still grows during the first.
const OPEN_LOOP_RUNS: u32 = 4;

/// Number of closed-loop callers, for both Alluvium and etcd.
const CALLERS: usize = 256;
const CONNECTIONS: usize = 9;

/// The stream that `latency` sends to.
const STREAM: &str = "latency";

const HEADER: [&str; 7] = [
    "case",
    "events/s",
    "ack p50 ms",
    "ack p99 ms",
    "CPU s per M events",
    "client share",
    "steal %",
];

/// The result of one measurement.
#[derive(Clone, Default)]
struct Measured {
    events: u64,
    seconds: f64,
    latencies: Latencies,
    servers_cpu: f64,
    client_cpu: f64,
    stolen_percent: f64,
}

impl Measured {
    /// Returns the measurement extended by `cpu` seconds of deferred work, spread over all cores.
    fn with_deferred_work(&self, cpu: f64) -> Result<Measured> {
        let seconds = half_load::sustained_seconds(self.seconds, cpu)?;
        let (servers_cpu, latencies) = (self.servers_cpu + cpu, self.latencies.clone());
        Ok(Measured { seconds, servers_cpu, latencies, ..*self })
    }

    /// Merges another measurement into this one.
    fn add(&mut self, other: Measured) {
        let stolen = self.stolen_percent * self.seconds + other.stolen_percent * other.seconds;
        self.events += other.events;
        self.seconds += other.seconds;
        self.latencies.append(other.latencies);
        self.servers_cpu += other.servers_cpu;
        self.client_cpu += other.client_cpu;
        self.stolen_percent = stolen / self.seconds;
    }

    fn cells(mut self, what: String) -> Vec<String> {
        let millions = self.events as f64 / 1e6;
        vec![
            what,
            rate(self.events, self.seconds),
            format!("{:.2}", self.latencies.quantile_ms(0.5)),
            format!("{:.2}", self.latencies.quantile_ms(0.99)),
            format!("{:.2}", (self.servers_cpu + self.client_cpu) / millions),
            format!("{:.2}", self.client_cpu / millions),
            format!("{:.1}", self.stolen_percent),
        ]
    }
}

pub async fn run(options: &ClusterOptions) -> Result<()> {
    let title = "Three nodes, three replicas, fsync on two of them before ack";
    let mut table = Table::new(title, &HEADER);
    for &batch_rows in &options.batch_rows {
        let batches = Arc::new(batches(batch_rows));
        let probed = started(options, STREAM).await?;
        let (burst, left_cpu) = closed_loop(&probed, options, &batches).await?;
        // Pause the nodes instead of dropping them, for the reason given in `latency`.
        for node in probed.running() {
            probed.pause(node).await?;
        }
        let sustained = burst.with_deferred_work(left_cpu)?;
        let halves = half_load::halves(burst.events, burst.seconds, left_cpu)?;
        let (arrow, producers) = (format!("Arrow batches of {batch_rows}"), options.producers);
        let window = format!("{producers} producers, {} batches in flight each", options.window);
        table.row(burst.cells(format!("{arrow}, {window}: burst")));
        table.row(sustained.cells(format!("{arrow}, {window}: sustained")));
        let cluster = started(options, STREAM).await?;
        let length = Duration::from_secs(options.seconds);
        let open = |rate, length| open_loop(&cluster, options, &batches, batch_rows, rate, length);
        let what = |which: &str, run: &str| format!("{arrow}, {which}, open loop, {run}");
        let warm_up = open(halves[0].1, half_load::WARM_UP).await?;
        table.row(warm_up.cells(what(halves[0].0, &format!("first {:?}", half_load::WARM_UP))));
        let offered = options.rate.iter().map(|rate| ("fixed rate", *rate));
        for (which, rate) in halves.into_iter().chain(offered) {
            let mut all = Measured::default();
            for run in 1..=OPEN_LOOP_RUNS {
                let timed = open(rate, length).await?;
                all.add(timed.clone());
                table.row(timed.cells(what(which, &format!("run {run}"))));
            }
            table.row(all.cells(what(which, "all runs")));
        }
    }
    let single = single_events(options).await?;
    table.row(single.cells(format!("one JSON event per Append, {CALLERS} callers")));
    match Etcd::start(3).await {
        Ok(etcd) => table.row(puts(options, &etcd).await?),
        Err(error) => {
            let mut cells = vec![format!("skipped etcd: {error:#}")];
            cells.resize(HEADER.len(), String::new());
            table.row(cells);
        }
    }
    table.print();
    Ok(())
}

/// Starts three nodes and creates a stream whose partitions are balanced among them.
async fn started(options: &ClusterOptions, stream: &str) -> Result<Cluster> {
    let cluster = Cluster::start_on_loopback(3, &[]).await?;
    let client = cluster.client(0).await?;
    client.query(&load::create_stream(stream, options.partitions)).await?;
    cluster.wait_balanced(stream, options.partitions, &[0, 1, 2], WAIT_MAX).await?;
    Ok(cluster)
}

/// Returns the batches that the load cycles through.
fn batches(batch_rows: usize) -> Vec<Rows> {
    let events = Events::new(8 * BLOCK_ROWS as u64);
    let blocks = (0..events.blocks()).map(|number| Rows::Arrow(events.block(number)));
    blocks.flat_map(|block| latency::slices(&block, batch_rows)).collect()
}

async fn connections(cluster: &Cluster, count: usize) -> Result<Vec<Client>> {
    let mut clients = Vec::new();
    for number in 0..count {
        clients.push(cluster.client(number % cluster.len()).await?);
    }
    Ok(clients)
}

/// Measures a closed loop. Also returns the CPU seconds of deferred work that the counted events
/// caused.
async fn closed_loop(
    cluster: &Cluster,
    options: &ClusterOptions,
    batches: &Arc<Vec<Rows>>,
) -> Result<(Measured, f64)> {
    let begun = Instant::now() + WARM_UP;
    let end = begun + Duration::from_secs(options.seconds);
    let mut tasks = JoinSet::new();
    for (number, client) in connections(cluster, options.producers).await?.into_iter().enumerate() {
        let opened = client.open_producer(&format!("bench-{number}"), STREAM).await?;
        let sender = Sender { client, opened, batches: batches.clone(), window: options.window };
        tasks.spawn(sender.send(begun, end));
    }
    tokio::time::sleep_until(begun.into()).await;
    let (this, ticks) = (std::process::id(), Ticks::now());
    let (servers_cpu, client_cpu) = (cpu_seconds(cluster)?, measure::cpu_seconds(this)?);
    tokio::time::sleep_until(end.into()).await;
    let mut measured = Measured {
        events: 0,
        seconds: (end - begun).as_secs_f64(),
        latencies: Latencies::default(),
        servers_cpu: cpu_seconds(cluster)? - servers_cpu,
        client_cpu: measure::cpu_seconds(this)? - client_cpu,
        stolen_percent: ticks.stolen_percent(),
    };
    let mut acked = 0;
    while let Some(done) = tasks.join_next().await {
        let sent = done??;
        acked += sent.acked;
        measured.events += sent.counted;
        measured.latencies.append(sent.latencies);
    }
    let left_cpu = half_load::cpu_until_quiet(|| cpu_seconds(cluster)).await?;
    let left_cpu = left_cpu * measured.events as f64 / acked as f64;
    let client = cluster.client(0).await?;
    let found = client.query(&format!("SELECT count(*) FROM {STREAM}")).await?.single()?;
    ensure!(u64::try_from(found)? == acked, "{acked} events acknowledged, {found} stored");
    Ok((measured, left_cpu))
}

struct Sender {
    client: Client,
    opened: v1::OpenProducerResponse,
    batches: Arc<Vec<Rows>>,
    window: usize,
}

#[derive(Default)]
struct Sent {
    acked: u64,
    counted: u64,
    latencies: Latencies,
}

impl Sender {
    /// Sends until `end`, counting the acks between `begun` and `end`.
    async fn send(self, begun: Instant, end: Instant) -> Result<Sent> {
        let mut call = self.client.append_stream(self.window).await?;
        let mut waiting: VecDeque<Instant> = VecDeque::new();
        let mut sent = Sent::default();
        let mut sequence = self.opened.next_sequence;
        loop {
            let is_over = end <= Instant::now();
            if is_over && waiting.is_empty() {
                return Ok(sent);
            }
            if is_over || waiting.len() == self.window {
                let ack = load::read_ack(&mut call).await?;
                let sent_at = waiting.pop_front().context("received an ack without a request")?;
                let now = Instant::now();
                sent.acked += ack.event_count;
                if begun <= now && now < end {
                    sent.counted += ack.event_count;
                    sent.latencies.add(now - sent_at);
                }
                continue;
            }
            let v1::OpenProducerResponse { producer_id, epoch, .. } = self.opened;
            let stamp = v1::ProducerStamp { producer_id, epoch, sequence, position: 0 };
            let rows = &self.batches[usize::try_from(sequence)? % self.batches.len()];
            let sent_at = Instant::now();
            let request = load::request(STREAM, Some(stamp), rows)?;
            if call.requests.send(request).await.is_err() {
                // The node has ended the call. The reason is in its responses.
                load::read_ack(&mut call).await?;
            }
            waiting.push_back(sent_at);
            sequence += 1;
        }
    }
}

/// Measures an open loop. Latency is counted from each batch's scheduled time, not from its actual
/// send.
async fn open_loop(
    cluster: &Cluster,
    options: &ClusterOptions,
    batches: &Arc<Vec<Rows>>,
    batch_rows: usize,
    offered: f64,
    length: Duration,
) -> Result<Measured> {
    let producers = options.producers as f64;
    let gap = Duration::from_secs_f64(batch_rows as f64 * producers / offered);
    let count = length.div_duration_f64(gap).ceil() as u64;
    let clients = connections(cluster, options.producers).await?;
    let (this, ticks) = (std::process::id(), Ticks::now());
    let (servers_cpu, client_cpu) = (cpu_seconds(cluster)?, measure::cpu_seconds(this)?);
    let begun = Instant::now() + Duration::from_millis(50);
    let mut tasks = JoinSet::new();
    for (index, client) in clients.into_iter().enumerate() {
        // Stagger the producers, as independent clients would be.
        let first = begun + gap.mul_f64(index as f64 / producers);
        tasks.spawn(latency::send_on_time(client, batches.clone(), first, gap, count));
    }
    let mut latencies = Latencies::default();
    while let Some(done) = tasks.join_next().await {
        latencies.append(done??);
    }
    Ok(Measured {
        events: (latencies.count() * batch_rows) as u64,
        seconds: begun.elapsed().as_secs_f64(),
        latencies,
        servers_cpu: cpu_seconds(cluster)? - servers_cpu,
        client_cpu: measure::cpu_seconds(this)? - client_cpu,
        stolen_percent: ticks.stolen_percent(),
    })
}

async fn single_events(options: &ClusterOptions) -> Result<Measured> {
    let cluster = started(options, "single").await?;
    let clients = connections(&cluster, CONNECTIONS).await?;
    let requests = Arc::new(single_event::requests("JSON")?);
    let (this, ticks) = (std::process::id(), Ticks::now());
    let (servers_cpu, client_cpu) = (cpu_seconds(&cluster)?, measure::cpu_seconds(this)?);
    let begun = Instant::now();
    let end = begun + Duration::from_secs(options.seconds);
    let mut tasks = JoinSet::new();
    for caller in 0..CALLERS {
        let client = clients[caller % clients.len()].clone();
        tasks.spawn(single_event::call_until(client, requests.clone(), caller, end));
    }
    let mut latencies = Latencies::default();
    while let Some(done) = tasks.join_next().await {
        latencies.append(done??);
    }
    Ok(Measured {
        events: latencies.count() as u64,
        seconds: begun.elapsed().as_secs_f64(),
        latencies,
        servers_cpu: cpu_seconds(&cluster)? - servers_cpu,
        client_cpu: measure::cpu_seconds(this)? - client_cpu,
        stolen_percent: ticks.stolen_percent(),
    })
}

async fn puts(options: &ClusterOptions, etcd: &Etcd) -> Result<Vec<String>> {
    let (this, ticks) = (std::process::id(), Ticks::now());
    let (servers_cpu, client_cpu) = (etcd.cpu_seconds()?, measure::cpu_seconds(this)?);
    let begun = Instant::now();
    let length = Duration::from_secs(options.seconds);
    let latencies = etcd.puts(CALLERS, CONNECTIONS, length).await?;
    let measured = Measured {
        events: latencies.count() as u64,
        seconds: begun.elapsed().as_secs_f64(),
        latencies,
        servers_cpu: etcd.cpu_seconds()? - servers_cpu,
        client_cpu: measure::cpu_seconds(this)? - client_cpu,
        stolen_percent: ticks.stolen_percent(),
    };
    let bytes = etcd::VALUE_BYTES;
    Ok(measured.cells(format!("etcd, three members, puts of {bytes} bytes, {CALLERS} callers")))
}
