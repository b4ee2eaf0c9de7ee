//! The 22 TPC-H queries on one and three nodes, compared with DuckDB on its native tables.
//!
//! The tables, streams and queries are in `tpch/`. `peers/tpch_worker.py` runs the published
//! generator and appends its rows over Arrow Flight. The results of all three systems are compared
//! first, which also warms them up. Each query then runs on every system in turn, so that noise
//! affects them equally.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_e2e::client::Client;
use cluster_e2e::cluster::Cluster;
use cluster_e2e::measure;
use serde_json::json;

use crate::load;
use crate::peers::{self, Worker};
use crate::report::Table;
use crate::usage::Meter;

const QUERIES: &str = include_str!("../../e2e/tpch/questions.sql");

/// Timeout for partition ownership to balance.
const OWNERS_WAIT_MAX: Duration = Duration::from_secs(180);

/// Size and label of each cluster.
const CLUSTERS: [(usize, &str); 2] = [(1, "one node"), (3, "three nodes")];

/// Options of `bench tpch`.
#[derive(clap::Args)]
pub struct TpchOptions {
    /// Scale factor. Scale 1 has 6 M line items in 1.5 M orders.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Measure only the cluster of this size, 1 or 3. Defaults to both.
    #[arg(long)]
    nodes: Option<usize>,
    /// Replicas of each partition. Defaults to one on each node.
    #[arg(long)]
    replicas: Option<u32>,
    /// Repetitions. The report gives medians.
    #[arg(long, default_value_t = 5)]
    reps: usize,
    /// Seconds to wait for a node to seal a stream.
    #[arg(long, default_value_t = 300)]
    seal_seconds_max: u64,
}

struct Query {
    name: &'static str,
    sql: &'static str,
}

/// The runs of one query: seconds on one node, on three nodes and in DuckDB, and then the bytes
/// that crossed the loopback interface on three nodes.
type Walls = [Vec<f64>; 4];

/// Runs `bench tpch`.
pub async fn run(options: &TpchOptions) -> Result<()> {
    let is_selected = |nodes: usize| options.nodes.is_none_or(|only| only == nodes);
    let is_any_selected = CLUSTERS.iter().any(|(nodes, _)| is_selected(*nodes));
    ensure!(is_any_selected, "--nodes must be 1 or 3");
    let queries = queries();
    let mut duckdb = start_duckdb(options.scale).await?;
    // Keeps the nodes alive until the end of the run.
    let mut clusters = Vec::new();
    let mut clients = [None, None];
    let mut verdicts: Vec<Vec<String>> = vec![Vec::new(); queries.len()];
    for ((nodes, system), client) in CLUSTERS.into_iter().zip(&mut clients) {
        if !is_selected(nodes) {
            continue;
        }
        let cluster = loaded(nodes, &mut duckdb, options).await?;
        let found = differences(&cluster, &mut duckdb).await?;
        for (verdicts, difference) in verdicts.iter_mut().zip(found) {
            verdicts.extend(difference.map(|what| format!("{system}: {what}")));
        }
        let pids = (0..nodes).map(|node| cluster.node(node).pid()).collect::<Result<_>>()?;
        *client = Some((cluster.client(0).await?, Meter::new(system, pids)));
        clusters.push(cluster);
    }
    let mut peer_meter = Meter::new(&duckdb.name, vec![duckdb.pid()?]);
    let mut all = vec![Walls::default(); queries.len()];
    for repetition in 0..options.reps {
        for (query, walls) in queries.iter().zip(&mut all) {
            run_on_all(&mut clients, &mut duckdb, &mut peer_meter, query, walls).await?;
        }
        eprintln!("  repetition {repetition} done, load average {}", measure::load_average());
    }
    print(options, &duckdb.name, &queries, &all, &verdicts);
    Meter::print(clients.iter().flatten().map(|(_, meter)| meter).chain([&peer_meter]));
    Ok(())
}

/// Parses the queries, in order. The last comment line before a query is its name.
fn queries() -> Vec<Query> {
    let name = |sql: &'static str| sql.lines().rev().find_map(|line| line.strip_prefix("-- "));
    let texts = QUERIES.split(";\n").filter(|sql| !sql.trim().is_empty());
    texts.map(|sql| Query { name: name(sql).unwrap_or_default(), sql }).collect()
}

async fn start_duckdb(scale: f64) -> Result<Worker> {
    peers::ensure_module("adbc_driver_flightsql", "adbc-driver-flightsql").await?;
    peers::ensure_executable("tpchgen-cli").await?;
    let scratch = tempfile::tempdir()?;
    let state = scratch.path().join("state").display().to_string();
    Worker::start("tpch_worker.py", &[&scale.to_string(), &state], scratch).await
}

/// Starts a cluster and loads all tables into segments.
async fn loaded(nodes: usize, duckdb: &mut Worker, options: &TpchOptions) -> Result<Cluster> {
    // Shorten the age limit, so that the rest of each tail is sealed soon after the load.
    let cluster = Cluster::start_on_loopback(nodes, &[("ALLUVIUM_SEGMENT_AGE", "5s")]).await?;
    let address = &cluster.addresses(0).client;
    duckdb.request(&json!({ "create": address, "replicas": options.replicas })).await?;
    let client = cluster.client(0).await?;
    let result = client.query("SELECT name, partitions FROM system.streams").await?;
    let streams = result.texts(0)?;
    let among: Vec<usize> = (0..nodes).collect();
    for (stream, partitions) in streams.iter().zip(result.integers(1)?) {
        let partitions = u32::try_from(partitions)?;
        cluster.wait_balanced(stream, partitions, &among, OWNERS_WAIT_MAX).await?;
    }
    let text = duckdb.request(&json!({ "load": address })).await?;
    let seconds = text["seconds"].as_f64().context("no seconds")?;
    eprintln!("  nodes: {nodes}; {} rows loaded in {seconds:.1} s", text["rows"]);
    // Each replica seals independently.
    for node in among {
        let client = cluster.client(node).await?;
        for stream in &streams {
            let wait_max = Duration::from_secs(options.seal_seconds_max);
            let share = load::wait_sealed(&client, stream, wait_max).await?;
            if share < 1.0 {
                let name = cluster.name(node);
                eprintln!("  only {:.2} % of {stream} is sealed at {name}", share * 100.0);
            }
        }
    }
    Ok(cluster)
}

/// Returns, for each query, the first difference between the cluster's result and DuckDB's.
async fn differences(cluster: &Cluster, duckdb: &mut Worker) -> Result<Vec<Option<String>>> {
    let text = duckdb.request(&json!({ "compare": cluster.addresses(0).client })).await?;
    Ok(serde_json::from_value(text["differences"].clone())?)
}

async fn run_on_all(
    clients: &mut [Option<(Client, Meter)>; 2],
    duckdb: &mut Worker,
    peer_meter: &mut Meter,
    query: &Query,
    walls: &mut Walls,
) -> Result<()> {
    for (system, client) in clients.iter_mut().enumerate() {
        let Some((client, meter)) = client else { continue };
        let sent = loopback_bytes()?;
        let (result, seconds) = meter.measure(client.query(query.sql)).await;
        // A failed query blanks its time and the total. The table shows the error.
        walls[system].push(if result.is_ok() { seconds } else { f64::NAN });
        if CLUSTERS[system].0 == 3 {
            walls[3].push(loopback_bytes()? - sent);
        }
    }
    let (text, _) = peer_meter.measure(duckdb.request(&json!({ "sql": query.sql }))).await;
    walls[2].push(text?["seconds"].as_f64().context("no seconds")?);
    Ok(())
}

/// Returns the traffic of the whole machine, so that any build can be measured in the same way.
fn loopback_bytes() -> Result<f64> {
    Ok(std::fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes")?.trim().parse()?)
}

fn print(
    options: &TpchOptions,
    duckdb: &str,
    queries: &[Query],
    all: &[Walls],
    verdicts: &[Vec<String>],
) {
    let title = format!(
        "TPC-H at scale factor {}, medians of {}, compared with {duckdb}",
        options.scale, options.reps
    );
    let head = [
        "query",
        "one node ms",
        "three nodes ms",
        "three nodes / one",
        "MB moved",
        "DuckDB native ms",
        "one node / DuckDB",
        "results",
    ];
    let mut table = Table::new(title, &head);
    let mut totals = [0.0; 4];
    for (index, ((query, walls), verdicts)) in queries.iter().zip(all).zip(verdicts).enumerate() {
        let medians = [0, 1, 2, 3].map(|system| measure::median(&walls[system]));
        for (total, median) in totals.iter_mut().zip(medians) {
            *total += median;
        }
        let name = format!("{}. {}", index + 1, query.name);
        let equal = if verdicts.is_empty() { "equal".to_owned() } else { verdicts.join("; ") };
        table.row(cells(name, medians, equal));
    }
    table.row(cells("**total**".to_owned(), totals, String::new()));
    table.print();
}

fn cells(name: String, [one, three, duckdb, moved]: [f64; 4], results: String) -> Vec<String> {
    // A cluster that was not measured also gets an empty cell.
    let cell = |number: f64, text: String| if number.is_nan() { String::new() } else { text };
    let ms = |seconds: f64| cell(seconds, format!("{:.1}", seconds * 1_000.0));
    let ratio = |ours: f64, other: f64| cell(ours / other, format!("{:.2}", ours / other));
    let moved = cell(moved, format!("{:.1}", moved / 1e6));
    vec![
        name,
        ms(one),
        ms(three),
        ratio(three, one),
        moved,
        ms(duckdb),
        ratio(one, duckdb),
        results,
    ]
}
