//! The benchmarks of dataflows, which `peers/dataflows.py` runs.

use anyhow::Result;

use crate::peers;

const PACKAGES: [(&str, &str); 2] = [("redis", "redis"), ("pyflink", "apache-flink-libraries")];

#[derive(clap::Args)]
pub struct DataflowsOptions {
    /// The parts to run.
    #[arg(default_values = ["nexmark", "changes", "ranks", "freshness", "shards"])]
    parts: Vec<String>,
}

pub async fn run(options: &DataflowsOptions) -> Result<()> {
    peers::run_script("dataflows.py", &PACKAGES, &options.parts).await
}
