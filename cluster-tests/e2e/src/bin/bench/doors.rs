//! The 16 questions by every protocol that takes SQL, and a wide answer through Arrow Flight.
//!
//! Flight SQL and PostgreSQL's protocol are spoken by clients of other makers, in a Python process
//! each. Every repetition asks each question by all protocols in turn, so that noise falls on all
//! alike.

use anyhow::{Context, Result};
use cluster_e2e::measure;
use serde_json::json;

use crate::peers::{self, Worker};
use crate::queries::{self, QueriesOptions, Times};
use crate::questions::{Dialect, QUESTIONS};
use crate::report::Table;

/// Questions by every protocol.
#[derive(clap::Args)]
pub struct DoorsOptions {
    /// Rows.
    #[arg(long, default_value_t = 10_000_000)]
    rows: u64,
    /// Repetitions; the first warms up and is not counted.
    #[arg(long, default_value_t = 6, value_parser = queries::repetitions)]
    reps: usize,
}

/// `bench doors`.
pub async fn run(options: &DoorsOptions) -> Result<()> {
    let node = queries::sealed_node(&QueriesOptions::sealed(options.rows)).await?;
    let client = node.client().await?;
    let addresses = node.addresses()?;
    peers::have("adbc_driver_flightsql", "adbc-driver-flightsql").await?;
    peers::have("pyarrow", "pyarrow").await?;
    peers::have("psycopg", "psycopg[binary]").await?;
    let mut doors =
        [worker("flight", &addresses.client).await?, worker("postgres", &addresses.pg).await?];
    let mut all: Vec<Times> = QUESTIONS.iter().map(|_| Times::default()).collect();
    for repetition in 0..options.reps {
        for (question, times) in QUESTIONS.iter().zip(&mut all) {
            let doors = (&mut doors, Dialect::Alluvium);
            queries::ask_all(&client, doors, question, repetition, times).await?;
        }
        eprintln!("  repetition {repetition} done, load average {}", measure::load_average());
    }
    print(options, &doors, &all);
    let [flight, _] = doors;
    wide([flight, worker("pyarrow", &addresses.client).await?], options.reps).await
}

async fn worker(door: &str, address: &str) -> Result<Worker> {
    Worker::start("door_worker.py", &[door, address], tempfile::tempdir()?).await
}

fn print(options: &DoorsOptions, [flight, postgres]: &[Worker; 2], all: &[Times]) {
    let title = format!(
        "16 questions over {} sealed rows by every protocol, medians, beside {} and {}",
        options.rows, flight.name, postgres.name
    );
    let head = [
        "question",
        "gRPC ms",
        "Flight SQL ms",
        "of gRPC",
        "PostgreSQL's protocol ms",
        "of gRPC",
        "answers",
    ];
    let mut table = Table::new(title, &head);
    let mut totals = [0.0; 3];
    for (question, times) in QUESTIONS.iter().zip(all) {
        let medians = [0, 1, 2].map(|door| measure::median(&times.wall[door]));
        for (total, median) in totals.iter_mut().zip(medians) {
            *total += median;
        }
        let equal = times.difference.clone().map_or("equal".to_owned(), |d| format!("differ: {d}"));
        table.row(cells(question.name, medians, equal));
    }
    table.row(cells("**total**", totals, String::new()));
    table.print();
}

fn cells(name: &str, [grpc, flight, postgres]: [f64; 3], answers: String) -> Vec<String> {
    let ms = |seconds: f64| format!("{:.1}", seconds * 1_000.0);
    let ratio = |door: f64| format!("{:.2}", door / grpc);
    let name = name.to_owned();
    vec![name, ms(grpc), ms(flight), ratio(flight), ms(postgres), ratio(postgres), answers]
}

/// All columns of all rows, counted and forgotten batch by batch. The clients take their turns on
/// the node's cores, and what they cost themselves is in the figure.
async fn wide(mut clients: [Worker; 2], reps: usize) -> Result<()> {
    let title = "All columns of all rows through Arrow Flight";
    let mut table = Table::new(title, &["client", "run", "rows", "MB", "seconds", "MB/s"]);
    for repetition in 1..=reps {
        for client in &mut clients {
            let said = client.ask(&json!({ "read": "SELECT * FROM events" })).await?;
            let number = |key: &str| said[key].as_f64().with_context(|| format!("no {key}"));
            let (seconds, megabytes) = (number("seconds")?, number("bytes")? / 1e6);
            table.row(vec![
                client.name.clone(),
                repetition.to_string(),
                said["rows"].to_string(),
                format!("{megabytes:.0}"),
                format!("{seconds:.2}"),
                format!("{:.0}", megabytes / seconds),
            ]);
        }
    }
    table.print();
    Ok(())
}
