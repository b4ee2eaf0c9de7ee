//! Flink's streaming aggregates over the same rows, read from a file by an in-process cluster.
//!
//! The jars come from the Python package `apache-flink-libraries` and need Java 17. They read only
//! text files, so the time for reading alone is reported separately.

use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cluster_e2e::events::{Events, TextFormat, lines};
use serde_json::Value;
use tokio::process::Command;

use crate::peers;

/// Timeout for a run, which normally takes a minute or two.
const WAIT_MAX: Duration = Duration::from_secs(900);

/// The duration of one run over all rows.
pub struct Run {
    /// The grouping column, or empty for reading alone.
    pub by: String,
    /// The repetition, starting at 1.
    pub repetition: u64,
    pub seconds: f64,
}

/// Groups `rows` rows by each of `columns` in turn, using all cores.
pub async fn run(rows: u64, repetitions: u32, columns: &[&str]) -> Result<Vec<Run>> {
    let java = Command::new("java").arg("-version").output().await;
    java.context("Java is not installed (Debian's openjdk-17-jdk-headless)")?;
    let python = peers::ensure_module("pyflink", "apache-flink-libraries").await?;
    let scratch = tempfile::tempdir()?;
    let events = scratch.path().join("events.csv");
    write_csv(rows, &events)?;
    let cores = std::thread::available_parallelism()?.to_string();
    let mut command = Command::new("java");
    command.arg("-cp").arg(jars(&python).await?).arg(peers::path_of("Fold.java"));
    command.arg(&events).args([&cores, &repetitions.to_string()]).args(columns);
    let output = tokio::time::timeout(WAIT_MAX, command.kill_on_drop(true).output()).await;
    let output = output.context("Flink timed out")??;
    if !output.status.success() {
        bail!("Flink: {}", String::from_utf8_lossy(&output.stderr));
    }
    let printed = String::from_utf8(output.stdout)?;
    printed.lines().filter(|line| line.starts_with('{')).map(read).collect()
}

fn read(line: &str) -> Result<Run> {
    let run: Value = serde_json::from_str(line)?;
    let by = run["by"].as_str().context("no column")?.to_owned();
    let repetition = run["repetition"].as_u64().context("no repetition")?;
    Ok(Run { by, repetition, seconds: run["seconds"].as_f64().context("no seconds")? })
}

/// Returns the class path of the package's jars.
async fn jars(python: &Path) -> Result<String> {
    let find =
        "import importlib.util as u; print(*u.find_spec('pyflink').submodule_search_locations)";
    let output = Command::new(python).args(["-c", find]).output().await?;
    let folder = String::from_utf8(output.stdout)?;
    Ok(format!("{}/lib/*", folder.trim()))
}

fn write_csv(rows: u64, path: &Path) -> Result<()> {
    let events = Events::new(rows);
    let mut file = BufWriter::new(std::fs::File::create(path)?);
    for number in 0..events.blocks() {
        for line in lines(&events.block(number), TextFormat::Csv) {
            file.write_all(line.as_bytes())?;
        }
    }
    Ok(file.flush()?)
}
