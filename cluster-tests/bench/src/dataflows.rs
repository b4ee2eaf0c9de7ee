//! The benchmarks of dataflows, which `peers/dataflows.py` runs.

use anyhow::Result;

use crate::peers;

/// The parts with a large peer, each with its module and its packages. Pathway 0.33 cannot import
/// the newest OpenTelemetry.
const PEERS: [(&str, (&str, &str)); 2] = [
    ("nexmark", ("pyspark", "apache-flink-libraries pyspark~=4.3.0")),
    ("top3", ("pathway", "pathway opentelemetry-sdk<1.41")),
];

#[derive(clap::Args)]
pub struct DataflowsOptions {
    /// The parts to run.
    #[arg(default_values = ["nexmark", "top3", "changes", "ranks", "freshness", "shards"])]
    parts: Vec<String>,
}

pub async fn run(options: &DataflowsOptions) -> Result<()> {
    let chosen = PEERS.into_iter().filter(|(part, _)| options.parts.iter().any(|it| it == part));
    let packages = Vec::from_iter(chosen.map(|(_, package)| package).chain([("redis", "redis")]));
    peers::run_script("dataflows.py", &packages, &options.parts).await
}
