//! Installs, starts and drives the peers that run in Python processes.

use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_e2e::events::{BLOCK_ROWS, Events};
use cluster_e2e::{measure, paths};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// Timeout for one response from a peer.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(300);

/// Measurements of one ingest run of a peer.
pub struct Figures {
    pub what: String,
    pub rows: u64,
    pub seconds: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub cpu_seconds: f64,
}

/// Returns the path of a file in `peers/`.
pub fn path_of(file: &str) -> PathBuf {
    paths::repository_dir().join("cluster-tests/e2e/peers").join(file)
}

/// A Python process that responds to each line of JSON with another.
pub struct Worker {
    /// The engine's name and version.
    pub name: String,
    child: Child,
    requests: ChildStdin,
    responses: Lines<BufReader<ChildStdout>>,
    // Keeps the worker's files alive.
    _scratch: tempfile::TempDir,
}

impl Worker {
    /// Returns the id of the process.
    pub fn pid(&self) -> Result<u32> {
        self.child.id().context("the peer has exited")
    }

    /// Starts a script of `peers/` and waits until it is ready.
    pub async fn start(
        script: &str,
        arguments: &[&str],
        scratch: tempfile::TempDir,
    ) -> Result<Worker> {
        let mut child = Command::new(python().await?)
            .arg(path_of(script))
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let requests = child.stdin.take().context("stdin is piped")?;
        let responses = BufReader::new(child.stdout.take().context("stdout is piped")?).lines();
        let name = String::new();
        let mut worker = Worker { name, child, requests, responses, _scratch: scratch };
        let ready = worker.read().await;
        let ready = ready.with_context(|| format!("start {script} {}", arguments[0]))?;
        ready["ready"].as_str().unwrap_or(script).clone_into(&mut worker.name);
        Ok(worker)
    }

    /// Sends a request and waits for its response.
    pub async fn request(&mut self, request: &Value) -> Result<Value> {
        self.requests.write_all(format!("{request}\n").as_bytes()).await?;
        self.requests.flush().await?;
        self.read().await
    }

    async fn read(&mut self) -> Result<Value> {
        let line = tokio::time::timeout(RESPONSE_WAIT_MAX, self.responses.next_line())
            .await
            .context("the peer timed out")??
            .context("the peer has exited")?;
        let value: Value = serde_json::from_str(&line)?;
        if let Some(error) = value.get("error") {
            bail!("the peer failed: {error}");
        }
        Ok(value)
    }

    /// Ingests into a fresh table.
    pub async fn ingest(&mut self) -> Result<Figures> {
        let pid = self.pid()?;
        let used = measure::tree_cpu_seconds(pid);
        let response = self.request(&Value::Null).await?;
        let number = |key: &str| response[key].as_f64().with_context(|| format!("no {key}"));
        Ok(Figures {
            what: response["what"].as_str().unwrap_or_default().to_owned(),
            rows: response["rows"].as_u64().context("no rows")?,
            seconds: number("seconds")?,
            p50_ms: number("p50_ms")?,
            p99_ms: number("p99_ms")?,
            cpu_seconds: measure::tree_cpu_seconds(pid) - used,
        })
    }

    /// Closes the worker's input and kills it if it does not exit in time.
    pub async fn stop(mut self) {
        drop(self.requests);
        if tokio::time::timeout(Duration::from_secs(10), self.child.wait()).await.is_err() {
            drop(self.child.kill().await);
        }
    }
}

/// Starts the available embedded engines, each ready to ingest `rows` rows.
pub async fn python_ingest(rows: u64) -> Result<Vec<Worker>> {
    let mut found = Vec::new();
    for (engine, batch_rows) in [("duckdb", 10_000), ("duckdb", 1_000), ("clickhouse", 10_000)] {
        let scratch = tempfile::tempdir()?;
        let source = scratch.path().join("events.arrow");
        write_arrow(rows, &source)?;
        let state = scratch.path().join("state");
        // Small batches are slow in every engine, and a tenth of the rows measures them as well.
        let row_count = if batch_rows < BLOCK_ROWS { rows / 10 } else { rows };
        let (batch_rows, row_count) = (batch_rows.to_string(), row_count.to_string());
        let arguments =
            [engine, &source.to_string_lossy(), &state.to_string_lossy(), &batch_rows, &row_count];
        if engine == "clickhouse"
            && let Err(error) = ensure_module("chdb", "chdb").await
        {
            eprintln!("  skipped {engine}: {error:#}");
            continue;
        }
        match Worker::start("ingest_worker.py", &arguments, scratch).await {
            Ok(worker) => found.push(worker),
            Err(error) => eprintln!("  skipped {engine}: {error:#}"),
        }
    }
    Ok(found)
}

/// Writes the benchmark events to an Arrow IPC file.
pub fn write_arrow(rows: u64, path: &Path) -> Result<()> {
    let events = Events::new(rows);
    let file = BufWriter::new(std::fs::File::create(path)?);
    let mut writer = arrow::ipc::writer::FileWriter::try_new(file, events.schema())?;
    for number in 0..events.blocks() {
        writer.write(&events.block(number))?;
    }
    Ok(writer.finish()?)
}

/// Returns an interpreter with the packages that every script needs, installing them if necessary.
async fn python() -> Result<PathBuf> {
    ensure_module("duckdb", "duckdb").await?;
    ensure_module("pyarrow", "pyarrow").await
}

/// Installs `package` into the benchmarks' virtual environment unless it already has `module`.
/// Returns the interpreter.
pub async fn ensure_module(module: &str, package: &str) -> Result<PathBuf> {
    let venv = paths::cache_dir()?.join("venv");
    let python = venv.join("bin/python");
    if !python.exists() {
        run(Command::new("python3").args(["-m", "venv"]).arg(&venv)).await?;
    }
    // Find the module without importing it, which can take seconds.
    let find =
        format!("import importlib.util as u, sys; sys.exit(u.find_spec('{module}') is None)");
    let check = Command::new(&python).args(["-c", &find]).output().await?;
    if !check.status.success() {
        install(&python, package).await?;
    }
    Ok(python)
}

/// Installs a package that provides an executable of the same name instead of a module.
pub async fn ensure_executable(name: &str) -> Result<()> {
    let python = python().await?;
    if !python.with_file_name(name).exists() {
        install(&python, name).await?;
    }
    Ok(())
}

/// Installs a package, which further requirements may follow after spaces.
async fn install(python: &Path, package: &str) -> Result<()> {
    eprintln!("  installing {package} for Python …");
    run(Command::new(python).args(["-m", "pip", "install", "--quiet"]).args(package.split(' ')))
        .await
}

/// Runs a command to completion and fails if it does.
pub async fn run(command: &mut Command) -> Result<()> {
    let output = command.output().await.with_context(|| format!("run {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Runs a benchmark that is written in Python and starts its own nodes. `packages` are the modules
/// that only it needs, each with the package that has it.
pub async fn run_script(name: &str, packages: &[(&str, &str)], args: &[String]) -> Result<()> {
    let common = [
        ("duckdb", "duckdb"),
        ("pyarrow", "pyarrow"),
        ("adbc_driver_flightsql", "adbc-driver-flightsql"),
        ("psycopg", "psycopg[binary]"),
    ];
    let mut python = Default::default();
    for (module, package) in common.iter().chain(packages) {
        python = ensure_module(module, package).await?;
    }
    let mut command = Command::new(python);
    command.env("PYTHONPATH", paths::package_dir());
    command.arg(path_of(name)).arg(cluster_e2e::node::binary()?);
    let status = command.args(args).kill_on_drop(true).status().await?;
    ensure!(status.success(), "the benchmark failed: {status}");
    Ok(())
}
