//! The 22 queries of TPC-H at one node and at three, beside DuckDB on its own tables.
//!
//! Tables, streams and queries are in `tpch/`; `peers/tpch_worker.py` has the published generator
//! make the rows and appends them through Arrow Flight. Before anything is measured, the answers of
//! all three are compared, which warms everybody up. Then each query is asked of everybody in turn,
//! so that noise falls on all alike.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_e2e::client::Client;
use cluster_e2e::cluster::Cluster;
use cluster_e2e::measure;
use serde_json::json;

use crate::load;
use crate::peers::{self, Worker};
use crate::report::Table;

const QUESTIONS: &str = include_str!("../../../tpch/questions.sql");

/// Owners that are not there by then are not coming.
const OWNERS_WAIT_MAX: Duration = Duration::from_secs(180);

/// How many nodes each cluster has, and what it is called.
const CLUSTERS: [(usize, &str); 2] = [(1, "one node"), (3, "three nodes")];

/// The queries of TPC-H.
#[derive(clap::Args)]
pub struct TpchOptions {
    /// Scale factor: with 1 there are 6 M items of 1.5 M orders.
    #[arg(long, default_value_t = 1.0)]
    scale: f64,
    /// Only the cluster of so many nodes, 1 or 3. Without it: both in one run.
    #[arg(long)]
    nodes: Option<usize>,
    /// Repetitions; medians count.
    #[arg(long, default_value_t = 5)]
    reps: usize,
    /// How long to wait until a node has sealed a stream.
    #[arg(long, default_value_t = 300)]
    seal_seconds_max: u64,
}

struct Question {
    name: &'static str,
    sql: &'static str,
}

/// Everybody's times for one question, in seconds: one node, three nodes, DuckDB.
type Walls = [Vec<f64>; 3];

/// `bench tpch`.
pub async fn run(options: &TpchOptions) -> Result<()> {
    let is_asked = |nodes: usize| options.nodes.is_none_or(|only| only == nodes);
    let is_any_asked = CLUSTERS.iter().any(|(nodes, _)| is_asked(*nodes));
    ensure!(is_any_asked, "there are clusters of 1 and of 3 nodes");
    let questions = questions();
    let mut duckdb = start_duckdb(options.scale).await?;
    // Nodes end when they are dropped.
    let mut clusters = Vec::new();
    let mut clients = [None, None];
    let mut verdicts: Vec<Vec<String>> = vec![Vec::new(); questions.len()];
    for ((nodes, who), client) in CLUSTERS.into_iter().zip(&mut clients) {
        if !is_asked(nodes) {
            continue;
        }
        let cluster = loaded(nodes, &mut duckdb, options).await?;
        let found = differences(&cluster, &mut duckdb).await?;
        for (verdicts, difference) in verdicts.iter_mut().zip(found) {
            verdicts.extend(difference.map(|what| format!("{who}: {what}")));
        }
        *client = Some(cluster.client(0).await?);
        clusters.push(cluster);
    }
    let mut all = vec![Walls::default(); questions.len()];
    for repetition in 0..options.reps {
        for (question, walls) in questions.iter().zip(&mut all) {
            ask_all(&clients, &mut duckdb, question, walls).await?;
        }
        eprintln!("  repetition {repetition} done, load average {}", measure::load_average());
    }
    print(options, &duckdb.name, &questions, &all, &verdicts);
    Ok(())
}

/// In their order. The last line of comment before a query is its name.
fn questions() -> Vec<Question> {
    let name = |sql: &'static str| sql.lines().rev().find_map(|line| line.strip_prefix("-- "));
    let texts = QUESTIONS.split(";\n").filter(|sql| !sql.trim().is_empty());
    texts.map(|sql| Question { name: name(sql).unwrap_or_default(), sql }).collect()
}

async fn start_duckdb(scale: f64) -> Result<Worker> {
    peers::have("adbc_driver_flightsql", "adbc-driver-flightsql").await?;
    peers::have_program("tpchgen-cli").await?;
    let scratch = tempfile::tempdir()?;
    let state = scratch.path().join("state").display().to_string();
    Worker::start("tpch_worker.py", &[&scale.to_string(), &state], scratch).await
}

/// So many nodes with all tables, their events in segments.
async fn loaded(nodes: usize, duckdb: &mut Worker, options: &TpchOptions) -> Result<Cluster> {
    // What a tail still holds after the load is sealed by age: soon, where a live node would wait.
    let cluster = Cluster::start_on_loopback(nodes, &[("ALLUVIUM_SEGMENT_AGE", "5s")]).await?;
    let address = &cluster.addresses(0).client;
    duckdb.ask(&json!({ "create": address })).await?;
    let client = cluster.client(0).await?;
    let answer = client.query("SELECT name, partitions FROM system.streams").await?;
    let streams = answer.texts(0)?;
    let among: Vec<usize> = (0..nodes).collect();
    for (stream, partitions) in streams.iter().zip(answer.integers(1)?) {
        let partitions = u32::try_from(partitions)?;
        cluster.wait_balanced(stream, partitions, &among, OWNERS_WAIT_MAX).await?;
    }
    let said = duckdb.ask(&json!({ "load": address })).await?;
    let seconds = said["seconds"].as_f64().context("no seconds")?;
    eprintln!("  nodes: {nodes}; {} rows loaded in {seconds:.1} s", said["rows"]);
    // Every replica seals for itself.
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

/// Where the answers of a cluster are not DuckDB's: of each question the first difference.
async fn differences(cluster: &Cluster, duckdb: &mut Worker) -> Result<Vec<Option<String>>> {
    let said = duckdb.ask(&json!({ "compare": cluster.addresses(0).client })).await?;
    Ok(serde_json::from_value(said["differences"].clone())?)
}

async fn ask_all(
    clients: &[Option<Client>; 2],
    duckdb: &mut Worker,
    question: &Question,
    walls: &mut Walls,
) -> Result<()> {
    for (client, wall) in clients.iter().zip(walls.iter_mut()) {
        let Some(client) = client else { continue };
        let begun = Instant::now();
        let answer = client.query(question.sql).await;
        let seconds = begun.elapsed().as_secs_f64();
        // A query that fails has no time, and neither has the total; why it does is in the table.
        wall.push(if answer.is_ok() { seconds } else { f64::NAN });
    }
    let said = duckdb.ask(&json!({ "sql": question.sql })).await?;
    walls[2].push(said["seconds"].as_f64().context("no seconds")?);
    Ok(())
}

fn print(
    options: &TpchOptions,
    duckdb: &str,
    questions: &[Question],
    all: &[Walls],
    verdicts: &[Vec<String>],
) {
    let title = format!(
        "The queries of TPC-H at scale factor {}, medians of {}, beside {duckdb}",
        options.scale, options.reps
    );
    let head = [
        "query",
        "one node ms",
        "three nodes ms",
        "three to one",
        "DuckDB's tables ms",
        "one node to DuckDB",
        "answers",
    ];
    let mut table = Table::new(title, &head);
    let mut totals = [0.0; 3];
    for (place, ((question, walls), verdicts)) in
        questions.iter().zip(all).zip(verdicts).enumerate()
    {
        let medians = [0, 1, 2].map(|who| measure::median(&walls[who]));
        for (total, median) in totals.iter_mut().zip(medians) {
            *total += median;
        }
        let name = format!("{}. {}", place + 1, question.name);
        let equal = if verdicts.is_empty() { "equal".to_owned() } else { verdicts.join("; ") };
        table.row(cells(name, medians, equal));
    }
    table.row(cells("**total**".to_owned(), totals, String::new()));
    table.print();
}

fn cells(name: String, [one, three, duckdb]: [f64; 3], answers: String) -> Vec<String> {
    // Who was not asked has no time either.
    let cell = |number: f64, text: String| if number.is_nan() { String::new() } else { text };
    let ms = |seconds: f64| cell(seconds, format!("{:.1}", seconds * 1_000.0));
    let ratio = |ours: f64, other: f64| cell(ours / other, format!("{:.2}", ours / other));
    vec![name, ms(one), ms(three), ratio(three, one), ms(duckdb), ratio(one, duckdb), answers]
}
