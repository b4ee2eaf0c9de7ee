//! The 16 queries over gRPC, Flight SQL and the PostgreSQL protocol, and a bulk read over Arrow
//! Flight.
//!
//! Flight SQL and the PostgreSQL protocol use third-party clients, each in its own Python process.
//! Every repetition runs each query over all protocols in turn, so that noise affects them equally.

use anyhow::{Context, Result};
use cluster_e2e::measure;
use serde_json::json;

use crate::peers::{self, Worker};
use crate::queries::{self, QueriesOptions, Times};
use crate::query_set::{Dialect, QUERIES};
use crate::report::Table;
use crate::usage::Meter;

/// Options of `bench protocols`.
#[derive(clap::Args)]
pub struct ProtocolsOptions {
    /// Rows in the stream.
    #[arg(long, default_value_t = 10_000_000)]
    rows: u64,
    /// Repetitions. The first is a warm-up and is not counted.
    #[arg(long, default_value_t = 6, value_parser = queries::repetitions)]
    reps: usize,
}

/// Runs `bench protocols`.
pub async fn run(options: &ProtocolsOptions) -> Result<()> {
    let node = queries::sealed_node(&QueriesOptions::sealed(options.rows)).await?;
    let client = node.client().await?;
    let addresses = node.addresses()?;
    peers::ensure_module("adbc_driver_flightsql", "adbc-driver-flightsql").await?;
    peers::ensure_module("pyarrow", "pyarrow").await?;
    peers::ensure_module("psycopg", "psycopg[binary]").await?;
    let mut protocols =
        [worker("flight", &addresses.client).await?, worker("postgres", &addresses.pg).await?];
    let mut all: Vec<Times> = QUERIES.iter().map(|_| Times::default()).collect();
    let pid = node.pid()?;
    let mut meters = ["gRPC", "Flight SQL", "PostgreSQL"].map(|name| Meter::new(name, vec![pid]));
    for repetition in 0..options.reps {
        for (query, times) in QUERIES.iter().zip(&mut all) {
            let protocols = (&mut protocols, Dialect::Alluvium);
            queries::run_on_all(&client, protocols, &mut meters, query, repetition, times).await?;
        }
        eprintln!("  repetition {repetition} done, load average {}", measure::load_average());
    }
    print(options, &protocols, &all);
    Meter::print(&meters);
    let [flight, _] = protocols;
    wide([flight, worker("pyarrow", &addresses.client).await?], options.reps).await
}

async fn worker(protocol: &str, address: &str) -> Result<Worker> {
    Worker::start("door_worker.py", &[protocol, address], tempfile::tempdir()?).await
}

fn print(options: &ProtocolsOptions, [flight, postgres]: &[Worker; 2], all: &[Times]) {
    let title = format!(
        "16 queries over {} sealed rows by every protocol, medians; clients: {} and {}",
        options.rows, flight.name, postgres.name
    );
    let head = [
        "query",
        "gRPC ms",
        "Flight SQL ms",
        "ratio to gRPC",
        "PostgreSQL protocol ms",
        "ratio to gRPC",
        "results",
    ];
    let mut table = Table::new(title, &head);
    let mut totals = [0.0; 3];
    for (query, times) in QUERIES.iter().zip(all) {
        let medians = [0, 1, 2].map(|protocol| measure::median(&times.wall[protocol]));
        for (total, median) in totals.iter_mut().zip(medians) {
            *total += median;
        }
        let equal = times.difference.clone().map_or("equal".to_owned(), |d| format!("differ: {d}"));
        table.row(cells(query.name, medians, equal));
    }
    table.row(cells("**total**", totals, String::new()));
    table.print();
}

fn cells(name: &str, [grpc, flight, postgres]: [f64; 3], results: String) -> Vec<String> {
    let ms = |seconds: f64| format!("{:.1}", seconds * 1_000.0);
    let ratio = |protocol: f64| format!("{:.2}", protocol / grpc);
    let name = name.to_owned();
    vec![name, ms(grpc), ms(flight), ratio(flight), ms(postgres), ratio(postgres), results]
}

/// Reads the whole stream, counting and discarding each batch. The clients run in turn on the
/// node's cores, so the figures include their own cost.
async fn wide(mut clients: [Worker; 2], reps: usize) -> Result<()> {
    let title = "All columns of all rows through Arrow Flight";
    let mut table = Table::new(title, &["client", "run", "rows", "MB", "seconds", "MB/s"]);
    for repetition in 1..=reps {
        for client in &mut clients {
            let text = client.request(&json!({ "read": "SELECT * FROM events" })).await?;
            let number = |key: &str| text[key].as_f64().with_context(|| format!("no {key}"));
            let (seconds, megabytes) = (number("seconds")?, number("bytes")? / 1e6);
            table.row(vec![
                client.name.clone(),
                repetition.to_string(),
                text["rows"].to_string(),
                format!("{megabytes:.0}"),
                format!("{seconds:.2}"),
                format!("{:.0}", megabytes / seconds),
            ]);
        }
    }
    table.print();
    Ok(())
}
