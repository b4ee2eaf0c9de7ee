//! The benchmarks of dataflows, which `peers/dataflows.py` runs.

use anyhow::{Result, ensure};
use tokio::process::Command;

use crate::peers;

const PACKAGES: [(&str, &str); 6] = [
    ("duckdb", "duckdb"),
    ("pyarrow", "pyarrow"),
    ("adbc_driver_flightsql", "adbc-driver-flightsql"),
    ("psycopg", "psycopg[binary]"),
    ("redis", "redis"),
    ("pyflink", "apache-flink-libraries"),
];

#[derive(clap::Args)]
pub struct DataflowsOptions {
    /// The parts to run.
    #[arg(default_values = ["nexmark", "changes", "ranks", "freshness", "shards"])]
    parts: Vec<String>,
}

pub async fn run(options: &DataflowsOptions) -> Result<()> {
    let mut python = Default::default();
    for (module, package) in PACKAGES {
        python = peers::ensure_module(module, package).await?;
    }
    let mut command = Command::new(python);
    command.env("PYTHONPATH", cluster_e2e::paths::package_dir());
    command.arg(peers::path_of("dataflows.py")).arg(cluster_e2e::node::binary()?);
    let status = command.args(&options.parts).kill_on_drop(true).status().await?;
    ensure!(status.success(), "the benchmark failed: {status}");
    Ok(())
}
