//! Single-core fold throughput as measured by the `fold_cost` example, compared with ClickHouse's
//! materialized views and with recomputation in DuckDB.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use cluster_e2e::node;
use serde_json::json;
use tokio::process::Command;

use crate::peers::{self, Worker};
use crate::report::{Table, rate};

/// Timeout for `fold_cost`, which normally takes seconds.
const COST_WAIT_MAX: Duration = Duration::from_secs(300);

/// One line of `fold_cost` output.
#[derive(Debug, PartialEq)]
struct Cost {
    groups: u64,
    is_text: bool,
    /// Events per second, including checkpoints.
    speed: f64,
}

/// Runs `bench views --only fold`.
pub async fn run() -> Result<Table> {
    let mut head = vec!["groups", "key", "Alluvium events/s"];
    let mut workers = Vec::new();
    for (engine, module, column) in
        [("clickhouse", "chdb", "ClickHouse view"), ("duckdb", "duckdb", "DuckDB recomputation")]
    {
        match worker(engine, module).await {
            Ok(worker) => {
                head.push(column);
                workers.push(worker);
            }
            Err(error) => eprintln!("  skipped {engine}: {error:#}"),
        }
    }
    let names: Vec<&str> = workers.iter().map(|worker| worker.name.as_str()).collect();
    let peers_label = if names.is_empty() { "no peer".into() } else { names.join(" and ") };
    let title =
        format!("Count, sum, min and max of 1 M events on one core, compared with {peers_label}");
    let mut table = Table::new(title, &head);
    for cost in costs().await? {
        let kind = if cost.is_text { "text" } else { "integer" };
        let mut cells = vec![cost.groups.to_string(), kind.into(), rate(cost.speed as u64, 1.0)];
        for worker in &mut workers {
            let theirs = theirs(worker, &cost).await;
            cells.push(theirs.unwrap_or_else(|error| format!("failed: {error:#}")));
        }
        table.row(cells);
    }
    Ok(table)
}

async fn theirs(worker: &mut Worker, cost: &Cost) -> Result<String> {
    let response = worker.request(&json!({ "fold": cost.groups, "text": cost.is_text })).await?;
    let events = response["events"].as_u64().context("no events")?;
    Ok(rate(events, response["seconds"].as_f64().context("no seconds")?))
}

async fn worker(engine: &str, module: &str) -> Result<Worker> {
    peers::ensure_module(module, module).await?;
    let scratch = tempfile::tempdir()?;
    let state = scratch.path().join("state");
    Worker::start("view_worker.py", &[engine, &state.to_string_lossy()], scratch).await
}

/// Runs the example, which is built into the same target directory as the node.
async fn costs() -> Result<Vec<Cost>> {
    let binary = node::binary()?;
    let executable = binary.with_file_name("examples").join("fold_cost");
    let mut command = Command::new(&executable);
    let output = tokio::time::timeout(COST_WAIT_MAX, command.kill_on_drop(true).output()).await;
    let output = output.context("fold_cost timed out")?;
    let output = output.with_context(|| {
        format!("start {}: cargo build --workspace --examples", executable.display())
    })?;
    if !output.status.success() {
        bail!("fold_cost: {}", String::from_utf8_lossy(&output.stderr));
    }
    read(&String::from_utf8(output.stdout)?)
}

/// Parses the output: a header, then lines of groups, key type, two costs in nanoseconds, and
/// millions of events per second.
fn read(printed: &str) -> Result<Vec<Cost>> {
    let line = |line: &str| {
        let cells: Vec<&str> = line.split_whitespace().collect();
        let [groups, key, _, _, millions, ..] = cells.as_slice() else {
            bail!("fold_cost printed {line:?}");
        };
        let speed = millions.parse::<f64>()? * 1e6;
        Ok(Cost { groups: groups.parse()?, is_text: *key == "text", speed })
    };
    printed.lines().skip(1).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_fold_cost_output() {
        let printed = "groups    key     fold ns/row  checkpoint ns/row  events/s     read ms\n\
                       1000      bigint         31.3                0.2     31.70 M         0.1\n\
                       1000000   text          250.0              150.0      2.50 M       310.0\n";
        let cost = |groups, is_text, speed| Cost { groups, is_text, speed };
        let expected = vec![cost(1_000, false, 31.7e6), cost(1_000_000, true, 2.5e6)];
        assert_eq!(read(printed).unwrap(), expected);
        assert!(read("head\nnonsense\n").is_err());
    }
}
