//! Flink's running aggregates over the same rows, from a file, in a cluster within one process.
//!
//! Its jars come from the Python package `apache-flink-libraries`; Java 17 must be there. They read
//! text files only, so the time that reading alone takes is a row of its own.

use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cluster_e2e::events::{Events, TextForm, lines};
use serde_json::Value;
use tokio::process::Command;

use crate::peers;

/// A run takes a minute or two.
const WAIT_MAX: Duration = Duration::from_secs(900);

/// Time of one run over all rows.
pub struct Run {
    /// The column it groups by; empty for reading alone.
    pub by: String,
    /// From 1.
    pub repetition: u64,
    pub seconds: f64,
}

/// Groups so many rows by each of these columns, on all cores.
pub async fn run(rows: u64, repetitions: u32, columns: &[&str]) -> Result<Vec<Run>> {
    let java = Command::new("java").arg("-version").output().await;
    java.context("there is no Java (Debian's openjdk-17-jdk-headless)")?;
    let python = peers::have("pyflink", "apache-flink-libraries").await?;
    let scratch = tempfile::tempdir()?;
    let events = scratch.path().join("events.csv");
    write_csv(rows, &events)?;
    let cores = std::thread::available_parallelism()?.to_string();
    let mut command = Command::new("java");
    command.arg("-cp").arg(jars(&python).await?).arg(peers::path_of("Fold.java"));
    command.arg(&events).args([&cores, &repetitions.to_string()]).args(columns);
    let output = tokio::time::timeout(WAIT_MAX, command.kill_on_drop(true).output()).await;
    let output = output.context("Flink does not end")??;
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

/// Where the package keeps its jars, as a class path.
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
        for line in lines(&events.block(number), TextForm::Csv) {
            file.write_all(line.as_bytes())?;
        }
    }
    Ok(file.flush()?)
}
