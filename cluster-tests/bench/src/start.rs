//! Startup time, and the resource use of an idle node.

use std::time::Duration;

use anyhow::Result;
use cluster_e2e::measure;
use cluster_e2e::node::{Node, NodeOptions};

use crate::queries::{self, QueriesOptions};
use crate::report::Table;
use crate::restarts::measure_starts;

/// Options of `bench start`.
#[derive(clap::Args)]
pub struct StartOptions {
    /// The data to load. `--reps` is ignored.
    #[command(flatten)]
    data: QueriesOptions,
}

/// Options of `bench idle`.
#[derive(clap::Args)]
pub struct IdleOptions {
    /// Seconds over which CPU use is measured.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
}

/// Runs `bench start`.
pub async fn run(options: &StartOptions) -> Result<()> {
    let mut node = queries::sealed_node(&options.data).await?;
    measure_starts(&mut node, options.data.starts.max(2), "events").await?.print();
    Ok(())
}

/// Runs `bench idle`.
pub async fn idle(options: &IdleOptions) -> Result<()> {
    let head = ["case", "ready after ms", "resident MiB", "CPU, % of one core"];
    let mut table = Table::new("An idle node", &head);
    let node = Node::start(NodeOptions::default()).await?;
    let pid = node.pid()?;
    let used = measure::cpu_seconds(pid)?;
    let seconds = Duration::from_secs(options.seconds);
    tokio::time::sleep(seconds).await;
    let share = (measure::cpu_seconds(pid)? - used) / seconds.as_secs_f64();
    table.row(vec![
        "one node, no streams".to_owned(),
        node.started_in.as_millis().to_string(),
        format!("{:.0}", measure::resident_bytes(pid)? as f64 / f64::from(1 << 20)),
        format!("{:.1} %", share * 100.0),
    ]);
    table.print();
    Ok(())
}
