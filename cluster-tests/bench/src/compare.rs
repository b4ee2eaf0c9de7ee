//! Compares two `alluvium` binaries on ingest and on the 16 queries, to detect regressions.
//!
//! The loads are those of `bench ingest` and `bench queries`. The binaries alternate, and swap
//! order in every repetition, so that noise and warm caches affect both equally. The range of each
//! figure shows how large a difference is mere noise.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use cluster_e2e::measure;
use cluster_e2e::node::{Node, NodeOptions};

use crate::queries::{self, QueriesOptions};
use crate::query_set::{Dialect, QUERIES};
use crate::report::Table;
use crate::{half_load, ingest, load, results};

/// The default load of `bench ingest`.
const PRODUCERS: usize = 8;
const WINDOW: usize = 4;
const PARTITIONS: u32 = 4;

const HEADER: [&str; 6] = ["case", "baseline", "range", "candidate", "range", "ratio"];

/// Options of `bench compare`.
#[derive(clap::Args)]
pub struct CompareOptions {
    /// The binary to compare against.
    baseline: PathBuf,
    /// The binary under test.
    candidate: PathBuf,
    /// Rows per ingest repetition.
    #[arg(long, default_value_t = 5_000_000)]
    ingest_rows: u64,
    /// Rows to query.
    #[arg(long, default_value_t = 10_000_000)]
    query_rows: u64,
    /// Repetitions. The first is a warm-up and is not counted.
    #[arg(long, default_value_t = 7, value_parser = queries::repetitions)]
    reps: usize,
}

/// Samples of one figure: the baseline's, then the candidate's.
type Samples = [Vec<f64>; 2];

/// Runs `bench compare`.
pub async fn run(options: &CompareOptions) -> Result<()> {
    let binaries = [options.baseline.as_path(), &options.candidate];
    compare_ingest(options, binaries).await?.print();
    compare_queries(options, binaries).await?.print();
    Ok(())
}

async fn compare_ingest(options: &CompareOptions, binaries: [&Path; 2]) -> Result<Table> {
    let mut nodes = Vec::new();
    for binary in binaries {
        nodes.push(Node::start(NodeOptions::default().binary(binary)).await?);
    }
    let batches = load::deal_arrow(options.ingest_rows, PRODUCERS);
    let (mut throughput, mut cpu) = (Samples::default(), Samples::default());
    for repetition in 0..options.reps {
        for side in order(repetition) {
            wait_idle(&nodes).await?;
            let (node, number) = (&nodes[side], u32::try_from(repetition)?);
            let loaded =
                ingest::into_fresh_stream(node, number, PARTITIONS, batches.clone(), WINDOW)
                    .await?;
            if repetition != 0 {
                let millions = loaded.rows as f64 / 1e6;
                throughput[side].push(millions / loaded.wall.as_secs_f64());
                cpu[side].push(loaded.server_cpu / millions);
            }
        }
    }
    let title = format!("Durable ingest of {} rows on two binaries, medians", options.ingest_rows);
    let mut table = Table::new(title, &HEADER);
    table.row(row("M rows/s", &throughput));
    table.row(row("node CPU s per M rows", &cpu));
    Ok(table)
}

async fn compare_queries(options: &CompareOptions, binaries: [&Path; 2]) -> Result<Table> {
    let data = QueriesOptions::sealed(options.query_rows);
    let (mut nodes, mut clients) = (Vec::new(), Vec::new());
    for binary in binaries {
        let node = queries::sealed_node_with(&data, NodeOptions::default().binary(binary)).await?;
        clients.push(node.client().await?);
        nodes.push(node);
        wait_idle(&nodes).await?;
    }
    let title = format!("16 queries over {} sealed rows on two binaries, median ms", data.rows);
    let mut table = Table::new(title, &HEADER);
    let mut totals: Samples = std::array::from_fn(|_| vec![0.0; options.reps - 1]);
    for query in &QUERIES {
        let sql = query.sql(Dialect::Alluvium);
        let mut millis = Samples::default();
        let mut rows = [Vec::new(), Vec::new()];
        for repetition in 0..options.reps {
            for side in order(repetition) {
                let begun = Instant::now();
                let result = clients[side].query(&sql).await.with_context(|| sql.clone())?;
                let elapsed = begun.elapsed().as_secs_f64() * 1e3;
                if repetition == 0 {
                    rows[side] = results::rows(&result)?;
                } else {
                    millis[side].push(elapsed);
                    totals[side][repetition - 1] += elapsed;
                }
            }
        }
        results::compare(&rows[1], &rows[0], query.approximate)
            .map_err(anyhow::Error::msg)
            .with_context(|| format!("the results of {:?} differ", query.name))?;
        table.row(row(query.name, &millis));
    }
    table.row(row("**total**", &totals));
    Ok(table)
}

/// Returns the order in which the two binaries run in a repetition.
fn order(repetition: usize) -> [usize; 2] {
    [repetition % 2, 1 - repetition % 2]
}

/// Waits until background work has ended, so that one node's does not slow down the other.
async fn wait_idle(nodes: &[Node]) -> Result<()> {
    let cpu_seconds = || nodes.iter().map(|node| measure::cpu_seconds(node.pid()?)).sum();
    half_load::cpu_until_quiet(cpu_seconds).await.map(drop)
}

/// Formats the median and range of each side, and the ratio of candidate to baseline.
fn row(name: &str, samples: &Samples) -> Vec<String> {
    let mut cells = vec![name.to_owned()];
    for values in samples {
        let min = values.iter().copied().fold(f64::INFINITY, f64::min);
        let max = values.iter().copied().fold(0.0, f64::max);
        cells.extend([format!("{:.2}", measure::median(values)), format!("{min:.2}–{max:.2}")]);
    }
    cells.push(format!("{:.2}", measure::median(&samples[1]) / measure::median(&samples[0])));
    cells
}
