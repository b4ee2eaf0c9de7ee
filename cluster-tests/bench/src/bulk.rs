//! `alluvium ingest` of one Parquet file, beside bulk loads of the same file into embedded engines.
//!
//! Each load goes into new nodes or a new database, and the systems take turns.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_e2e::cluster::{Cluster, status};
use cluster_e2e::events::Events;
use cluster_e2e::measure::{median, tree_cpu_seconds};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use serde_json::{Value, json};

use crate::load;
use crate::peers::{self, Worker};
use crate::report::{Table, rate};
use crate::usage::Usage;

const PARTITIONS: u32 = 4;

const OWNERS_WAIT_MAX: Duration = Duration::from_secs(120);

/// Options of `bench bulk`.
#[derive(clap::Args)]
pub struct BulkOptions {
    /// Rows in the file.
    #[arg(long, default_value_t = 10_000_000)]
    rows: u64,
    /// Repetitions. The report gives medians.
    #[arg(long, default_value_t = 5)]
    reps: usize,
    /// Seconds from a load until the disk use is measured.
    #[arg(long, default_value_t = 60)]
    settle_seconds: u64,
}

/// The seconds of one load, its CPU seconds, its context switches, and the bytes that it wrote.
type Costs = [f64; 4];

/// Runs a load, and returns its result and its costs. The CPU time includes that of clients.
async fn measured<T>(servers: &[u32], load: impl Future<Output = Result<T>>) -> Result<(T, Costs)> {
    let totals = || {
        let usages = Vec::from_iter(servers.iter().copied().map(Usage::of));
        let written = usages.iter().map(|usage| usage.written_bytes).sum();
        [tree_cpu_seconds(std::process::id()), usages[0].context_switches, written]
    };
    let (before, begun) = (totals(), Instant::now());
    let result = load.await?;
    let (seconds, after) = (begun.elapsed().as_secs_f64(), totals());
    Ok((result, [seconds, after[0] - before[0], after[1] - before[1], after[2] - before[2]]))
}

/// Runs `bench bulk`.
pub async fn run(options: &BulkOptions) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let file = scratch.path().join("events.parquet");
    write_parquet(options.rows, &file)?;
    let file = file.to_str().context("the path is text")?;
    peers::ensure_module("chdb", "chdb").await?;
    let mut peer = Worker::start("bulk_worker.py", &[file], tempfile::tempdir()?).await?;
    let mut runs: [Vec<Costs>; 4] = Default::default();
    let mut names = ["Alluvium, one node", "Alluvium, three replicas", "", ""].map(str::to_owned);
    for _ in 0..options.reps {
        for (system, nodes) in [(0, 1), (1, 3)] {
            runs[system].push(loaded(nodes, file, options.rows).await?.1);
        }
        for (system, engine) in [(2, "duckdb"), (3, "clickhouse")] {
            let (load, mut costs) = measured(&[peer.pid()?], peer.request(&json!(engine))).await?;
            ensure!(load["rows"] == options.rows, "{load}");
            costs[0] = load["seconds"].as_f64().context("no seconds")?;
            runs[system].push(costs);
            load["name"].as_str().context("no name")?.clone_into(&mut names[system]);
        }
    }
    let title = format!("Loading {} rows of Parquet, medians of {}", options.rows, options.reps);
    let head = ["system", "seconds", "rows", "time over one node's"];
    let head = [&head[..], &["CPU, s", "context switches", "MB written"]].concat();
    let mut table = Table::new(title, &head);
    let costs = runs.map(|runs| {
        [0, 1, 2, 3].map(|index| median(&Vec::from_iter(runs.iter().map(|costs| costs[index]))))
    });
    for (name, [took, cpu, switches, written]) in names.into_iter().zip(costs) {
        let mut cells = vec![name, format!("{took:.2}"), rate(options.rows, took)];
        cells.extend([format!("{:.2}", took / costs[0][0]), format!("{cpu:.1}")]);
        cells.extend([format!("{switches:.0}"), format!("{:.0}", written / 1e6)]);
        table.row(cells);
    }
    table.print();
    let (node, _) = loaded(1, file, options.rows).await?;
    print_threads(&node).await?;
    tokio::time::sleep(Duration::from_secs(options.settle_seconds)).await;
    print_disk(node.node(0).data_dir(), options.settle_seconds)
}

fn write_parquet(rows: u64, path: &Path) -> Result<()> {
    let events = Events::new(rows);
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
    let mut writer =
        ArrowWriter::try_new(File::create(path)?, events.schema().clone(), Some(properties))?;
    (0..events.blocks()).try_for_each(|number| writer.write(&events.block(number)))?;
    writer.close()?;
    Ok(())
}

/// Starts a cluster and loads the file. Returns it with the costs of the command.
async fn loaded(nodes: usize, file: &str, rows: u64) -> Result<(Cluster, Costs)> {
    let cluster = Cluster::start_on_loopback(nodes, &[]).await?;
    let client = cluster.client(0).await?;
    client.query(&load::create_stream("events", PARTITIONS)).await?;
    cluster.wait_owned("events", PARTITIONS, OWNERS_WAIT_MAX).await?;
    if 1 < nodes {
        cluster.wait_replicated(OWNERS_WAIT_MAX).await?;
    }
    let pids = (0..nodes).map(|index| cluster.node(index).pid()).collect::<Result<Vec<_>>>()?;
    let words = ["ingest", "--quiet", "events", file];
    let (_, costs) = measured(&pids, cluster.command(0, &words)).await?;
    let stored = client.query("SELECT count(*) FROM events").await?.single()?;
    ensure!(u64::try_from(stored) == Ok(rows), "{stored} of {rows} rows are stored");
    Ok((cluster, costs))
}

async fn print_threads(node: &Cluster) -> Result<()> {
    let actors = status::get(&node.addresses(0).http, "/debug/actors").await?;
    let (_, body) = actors.split_once("\r\n\r\n").context("no body")?;
    let actors: Value = serde_json::from_str(body)?;
    let mut threads: BTreeMap<String, (u64, u64)> = BTreeMap::new();
    let actors = actors["actors"].as_array().context("no actors")?;
    for actor in actors.iter().filter(|actor| actor["kind"] == "partition") {
        let (partitions, turns) = threads.entry(actor["thread"].to_string()).or_default();
        *partitions += 1;
        *turns += actor["turns"].as_u64().context("no turns")?;
    }
    let mut table = Table::new("The partition threads", &["thread", "partitions", "turns"]);
    for (thread, (partitions, turns)) in threads {
        table.row(vec![thread, partitions.to_string(), turns.to_string()]);
    }
    table.print();
    Ok(())
}

fn print_disk(data_dir: &Path, seconds: u64) -> Result<()> {
    let (log, segments) =
        (disk_bytes(&data_dir.join("raft"))?, disk_bytes(&data_dir.join("segments"))?);
    let all = disk_bytes(data_dir)?;
    let head = ["Raft log, MB", "segments, MB", "all, MB", "all over segments"];
    let mut table = Table::new(format!("Disk use {seconds} s after a load"), &head);
    let mut cells = Vec::from([log, segments, all].map(|bytes| format!("{:.0}", bytes / 1e6)));
    cells.push(format!("{:.2}", all / segments));
    table.row(cells);
    table.print();
    Ok(())
}

/// Returns the allocated bytes. A file that `removed/` merely links to counts once.
fn disk_bytes(path: &Path) -> Result<f64> {
    let metadata = path.metadata()?;
    if metadata.is_dir() {
        return std::fs::read_dir(path)?.map(|entry| disk_bytes(&entry?.path())).sum();
    }
    let is_link = path.parent().is_some_and(|dir| dir.ends_with("removed")) && 1 < metadata.nlink();
    Ok(if is_link { 0.0 } else { metadata.blocks() as f64 * 512.0 })
}
