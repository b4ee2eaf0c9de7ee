//! The 16 queries over sealed rows, compared with DuckDB on Parquet and on its native tables.
//!
//! Every repetition runs each query on all engines in turn, so that noise affects them equally.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_e2e::client::{self, Client};
use cluster_e2e::events::{Events, hosts};
use cluster_e2e::measure;
use cluster_e2e::node::{Node, NodeOptions};
use parquet::arrow::ArrowWriter;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::properties::WriterProperties;
use serde_json::{Value, json};

use crate::load;
use crate::peers::Worker;
use crate::query_set::{Dialect, QUERIES, Query};
use crate::report::Table;
use crate::restarts::measure_starts;
use crate::results;
use crate::usage::Meter;

/// Options of `bench queries`.
#[derive(clap::Args)]
pub struct QueriesOptions {
    /// Rows in the stream.
    #[arg(long, default_value_t = 10_000_000)]
    pub rows: u64,
    /// Repetitions. The first is a warm-up and is not counted.
    #[arg(long, default_value_t = 6, value_parser = repetitions)]
    pub reps: usize,
    /// Partitions of the stream.
    #[arg(long, default_value_t = 2)]
    pub partitions: u32,
    /// Tail size that triggers a seal. Defaults to the node's setting.
    #[arg(long)]
    pub segment_bytes: Option<u64>,
    /// Seconds to wait for the node to seal all rows.
    #[arg(long, default_value_t = 300)]
    pub seal_seconds_max: u64,
    /// Restarts to time afterwards, alternating between SIGKILL and SIGTERM.
    #[arg(long, default_value_t = 4)]
    pub starts: u32,
}

/// Parses `--reps`.
pub fn repetitions(text: &str) -> Result<usize> {
    let count = text.parse()?;
    anyhow::ensure!(2 <= count, "must be at least 2, because the first is a warm-up");
    Ok(count)
}

impl QueriesOptions {
    /// Returns the default data layout for `rows` rows.
    pub fn sealed(rows: u64) -> QueriesOptions {
        QueriesOptions {
            rows,
            reps: 0,
            partitions: 2,
            segment_bytes: None,
            seal_seconds_max: 300,
            starts: 0,
        }
    }
}

/// Timings of one query in seconds: Alluvium over gRPC, then two alternatives, such as DuckDB on
/// Parquet and on its native tables.
#[derive(Default)]
pub struct Times {
    pub wall: [Vec<f64>; 3],
    /// The first difference between an alternative's result and Alluvium's.
    pub difference: Option<String>,
}

/// Runs `bench queries`.
pub async fn run(options: &QueriesOptions) -> Result<()> {
    let mut node = sealed_node(options).await?;
    let client = node.client().await?;
    let mut peers = [peer("parquet", options.rows).await?, peer("tables", options.rows).await?];
    let mut all: Vec<Times> = QUERIES.iter().map(|_| Times::default()).collect();
    let mut meters = [
        Meter::new("Alluvium", vec![node.pid()?]),
        Meter::new("DuckDB on Parquet", vec![peers[0].pid()?]),
        Meter::new("DuckDB native", vec![peers[1].pid()?]),
    ];
    for repetition in 0..options.reps {
        for (query, times) in QUERIES.iter().zip(&mut all) {
            let peers = (&mut peers, Dialect::DuckDb);
            run_on_all(&client, peers, &mut meters, query, repetition, times).await?;
        }
        eprintln!("  repetition {repetition} done, load average {}", measure::load_average());
    }
    print(options, &all);
    Meter::print(&meters);
    if 0 < options.starts {
        measure_starts(&mut node, options.starts, "events").await?.print();
    }
    Ok(())
}

/// Starts a node and loads the streams `events` and `hosts` into segments.
pub async fn sealed_node(options: &QueriesOptions) -> Result<Node> {
    sealed_node_with(options, NodeOptions::default()).await
}

/// Like [`sealed_node`], but starts the node with `base`.
pub async fn sealed_node_with(options: &QueriesOptions, base: NodeOptions) -> Result<Node> {
    // Shorten the age limit, so that the rest of each tail is sealed soon after the load.
    let mut settings = base.set("ALLUVIUM_SEGMENT_AGE", "5s");
    if let Some(bytes) = options.segment_bytes {
        settings = settings.set("ALLUVIUM_SEGMENT_BYTES", bytes);
    }
    let node = Node::start(settings).await?;
    let client = node.client().await?;
    client.query(&load::create_stream("events", options.partitions)).await?;
    client
        .query(
            "CREATE STREAM hosts (host TEXT, dc TEXT, team TEXT, cost_per_hour DOUBLE PRECISION) \
             WITH (partitions = 1)",
        )
        .await?;
    client.append(client::arrow_request("hosts", None, &hosts())?).await?;
    // One producer sends in time order, like a live stream.
    let dealt = load::deal_arrow(options.rows, 1);
    let loaded = load::send(&node, "events", dealt, 8).await?;
    eprintln!("  {} rows loaded in {:.1} s", loaded.rows, loaded.wall.as_secs_f64());
    let wait_max = Duration::from_secs(options.seal_seconds_max);
    for stream in ["events", "hosts"] {
        let share = load::wait_sealed(&client, stream, wait_max).await?;
        eprintln!("  {:.2} % of {stream} is sealed", share * 100.0);
    }
    let segments =
        client.query("SELECT stream, count(*) FROM system.segments GROUP BY stream").await?;
    eprintln!("  segments: {}", segments.lines()?.join(", "));
    Ok(node)
}

pub async fn peer(mode: &str, rows: u64) -> Result<Worker> {
    let scratch = tempfile::tempdir()?;
    let events = scratch.path().join("events.parquet");
    let dimension = scratch.path().join("hosts.parquet");
    let table = Events::new(rows);
    let blocks = (0..table.blocks()).map(|number| table.block(number));
    write_parquet(&events, blocks)?;
    write_parquet(&dimension, [hosts()].into_iter())?;
    let state = scratch.path().join("state");
    let [events, dimension, state] =
        [events, dimension, state].map(|path| path.display().to_string());
    Worker::start("query_worker.py", &[mode, &events, &dimension, &state], scratch).await
}

/// Writes Parquet with Zstandard and row groups of 1 M rows, the peers' default or recommended
/// settings.
fn write_parquet(
    path: &Path,
    mut batches: impl Iterator<Item = arrow::array::RecordBatch>,
) -> Result<()> {
    let first = batches.next().context("a table has a batch")?;
    let properties = WriterProperties::builder()
        .set_compression(Compression::ZSTD(ZstdLevel::default()))
        .set_max_row_group_row_count(Some(1_000_000))
        .build();
    let file = std::fs::File::create(path)?;
    let mut writer = ArrowWriter::try_new(file, first.schema(), Some(properties))?;
    writer.write(&first)?;
    for batch in batches {
        writer.write(&batch)?;
    }
    writer.close()?;
    Ok(())
}

/// Runs a query on the node and, in their dialect, on both peers. Compares the results.
pub async fn run_on_all(
    client: &Client,
    (peers, dialect): (&mut [Worker; 2], Dialect),
    [own_meter, peer_meters @ ..]: &mut [Meter; 3],
    query: &Query,
    repetition: usize,
    times: &mut Times,
) -> Result<()> {
    let (result, ours) = own_meter.measure(client.query(&query.sql(Dialect::Alluvium))).await;
    let result = result.with_context(|| query.sql(Dialect::Alluvium))?;
    let ours_rows = results::rows(&result)?;
    let mut walls = [ours, 0.0, 0.0];
    for ((peer, meter), wall) in peers.iter_mut().zip(peer_meters).zip(&mut walls[1..]) {
        let theirs = meter.measure(peer.request(&json!({ "sql": query.sql(dialect) }))).await.0?;
        *wall = theirs["seconds"].as_f64().context("no seconds")?;
        let rows: Vec<Vec<Value>> = serde_json::from_value(theirs["rows"].clone())?;
        if let Err(difference) = results::compare(&ours_rows, &rows, query.approximate) {
            times.difference.get_or_insert(difference);
        }
    }
    if repetition != 0 {
        for (all, wall) in times.wall.iter_mut().zip(walls) {
            all.push(wall);
        }
    }
    Ok(())
}

fn print(options: &QueriesOptions, all: &[Times]) {
    let title = format!("16 queries over {} sealed rows, medians", options.rows);
    let head = [
        "query",
        "Alluvium ms",
        "DuckDB on Parquet ms",
        "ratio",
        "DuckDB native ms",
        "ratio",
        "results",
    ];
    let mut table = Table::new(title, &head);
    let mut totals = [0.0; 3];
    let mut products = [1.0; 3];
    let mut worst = [0.0_f64; 2];
    for (query, times) in QUERIES.iter().zip(all) {
        let medians = [0, 1, 2].map(|system| measure::median(&times.wall[system]));
        for system in 0..3 {
            totals[system] += medians[system];
            products[system] *= medians[system].powf(1.0 / QUERIES.len() as f64);
        }
        worst = [worst[0].max(medians[0] / medians[1]), worst[1].max(medians[0] / medians[2])];
        let equal = times.difference.clone().map_or("equal".to_owned(), |d| format!("differ: {d}"));
        table.row([cells(query.name, medians), vec![equal]].concat());
    }
    table.row([cells("**total**", totals), vec![String::new()]].concat());
    table.row([cells("geometric mean", products), vec![String::new()]].concat());
    let mut last = vec!["worst ratio".to_owned(), String::new(), String::new()];
    last.extend([format!("{:.2}", worst[0]), String::new(), format!("{:.2}", worst[1])]);
    last.push(String::new());
    table.row(last);
    table.print();
}

fn cells(name: &str, seconds: [f64; 3]) -> Vec<String> {
    let ms = |value: f64| format!("{:.1}", value * 1_000.0);
    vec![
        name.to_owned(),
        ms(seconds[0]),
        ms(seconds[1]),
        format!("{:.2}", seconds[0] / seconds[1]),
        ms(seconds[2]),
        format!("{:.2}", seconds[0] / seconds[2]),
    ]
}
