//! A PostgreSQL server in a temporary directory.
//!
//! Ingest uses COPY from as many connections as the node has producers, with one commit, and thus
//! one fsync, per batch. Lookups use pgbench to read rows by primary key.

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cluster_e2e::events::{Events, TextFormat, lines};
use cluster_e2e::measure::{self, Latencies};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;
use tokio::task::JoinSet;

use crate::peers::{self, Figures};

const TABLE: &str = "DROP TABLE IF EXISTS events; CREATE TABLE events (ts TIMESTAMP, host VARCHAR, \
     service VARCHAR, region VARCHAR, method VARCHAR, status SMALLINT, url VARCHAR, \
     user_id BIGINT, latency_ms DOUBLE PRECISION, bytes BIGINT)";

/// Creates one precomputed aggregate row per group. `READ` looks one up.
const GROUPS: &str = "CREATE TABLE by_id (id BIGINT PRIMARY KEY, events BIGINT, total BIGINT, \
     most BIGINT); INSERT INTO by_id SELECT id, 1, id % 97, id % 97 FROM generate_series(0, ";
pub const READ: &str = "SELECT id, events, total, most FROM by_id WHERE id = :id;";

/// A running server, with Debian's defaults.
pub struct Server {
    scratch: tempfile::TempDir,
    port: u16,
}

/// A server and the parameters of its ingest load.
pub struct Postgres {
    server: Server,
    rows: u64,
    connections: usize,
}

impl Server {
    /// Initializes and starts a server that listens on loopback and on a socket in its directory.
    async fn start() -> Result<Server> {
        let scratch = tempfile::Builder::new().prefix("alluvium-pg-").tempdir()?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let server = Server { scratch, port };
        if measure::is_root() {
            let owner = "postgres:postgres";
            let dir = server.scratch.path();
            peers::run(Command::new("chown").arg(owner).arg(dir)).await?;
        }
        let data = server.data();
        let mut init = server.tool("initdb");
        init.arg("-D").arg(&data).args(["--auth", "trust", "-U", "peer"]);
        peers::run(&mut init).await?;
        let folder = server.scratch.path().display();
        let options = format!("-c listen_addresses=127.0.0.1 -p {port} -k {folder}");
        let log = server.scratch.path().join("log");
        let mut start = server.tool("pg_ctl");
        start.arg("-D").arg(&data).arg("-o").arg(options).arg("-l").arg(log).args(["-w", "start"]);
        // The server inherits pipes and would keep them open, so wait for the exit status instead
        // of the output.
        let status = start.stdout(Stdio::null()).stderr(Stdio::null()).status().await?;
        if !status.success() {
            bail!("pg_ctl start: {status}");
        }
        Ok(server)
    }

    /// Starts a server with a table of `groups` rows.
    pub async fn with_groups(groups: u64) -> Result<Server> {
        let server = Server::start().await?;
        let fill = format!("{GROUPS}{}) AS id", groups.saturating_sub(1));
        peers::run(server.psql().args(["-c", &fill, "-c", "VACUUM ANALYZE by_id"])).await?;
        Ok(server)
    }

    /// Runs a statement.
    pub async fn execute(&self, sql: &str) -> Result<()> {
        peers::run(self.psql().args(["-c", sql])).await
    }

    fn data(&self) -> PathBuf {
        self.scratch.path().join("data")
    }

    /// Returns a command that runs as `postgres` if this process is root, which the server refuses
    /// to run as.
    fn tool(&self, name: &str) -> Command {
        if !measure::is_root() {
            return Command::new(name);
        }
        let mut command = Command::new("runuser");
        command.args(["-u", "postgres", "--", name]).current_dir(self.scratch.path());
        command
    }

    fn psql(&self) -> Command {
        let mut command = Command::new("psql");
        command.args(["-q", "-X", "-v", "ON_ERROR_STOP=1", "-U", "peer", "-d", "postgres"]);
        command.args(["-p", &self.port.to_string(), "-h"]).arg(self.scratch.path());
        command
    }

    /// Returns the postmaster's process id.
    pub fn pid(&self) -> Result<u32> {
        let text = std::fs::read_to_string(self.data().join("postmaster.pid"))?;
        Ok(text.lines().next().context("postmaster.pid is empty")?.parse()?)
    }

    /// Returns the TCP address.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if !self.data().join("postmaster.pid").exists() {
            return;
        }
        let mut stop = self.tool("pg_ctl");
        stop.arg("-D").arg(self.data()).args(["-m", "immediate", "-t", "30", "stop"]);
        let stopped = stop.as_std_mut().output();
        if !stopped.is_ok_and(|output| output.status.success()) {
            eprintln!("  PostgreSQL did not stop");
        }
    }
}

impl Postgres {
    /// Starts a server that will ingest `rows` rows over `connections` connections.
    pub async fn start(rows: u64, connections: usize) -> Result<Postgres> {
        Ok(Postgres { server: Server::start().await?, rows, connections })
    }

    /// Copies all rows into a fresh table.
    pub async fn ingest(&mut self) -> Result<Figures> {
        peers::run(self.server.psql().args(["-c", TABLE])).await?;
        let events = Events::new(self.rows);
        let mut dealt = vec![Vec::new(); self.connections];
        for number in 0..events.blocks() {
            let batch = lines(&events.block(number), TextFormat::Csv);
            dealt[number as usize % self.connections].push(batch);
        }
        let (server, client) = (self.server.pid()?, std::process::id());
        let server_cpu = measure::tree_cpu_seconds(server);
        let client_cpu = measure::cpu_seconds(client)?;
        let begun = Instant::now();
        let mut tasks = JoinSet::new();
        for batches in dealt {
            tasks.spawn(copy(self.server.psql(), batches));
        }
        while let Some(done) = tasks.join_next().await {
            done??;
        }
        let seconds = begun.elapsed().as_secs_f64();
        // psql and the backends have exited, so their time counts as that of reaped children.
        let cpu_seconds = measure::tree_cpu_seconds(server) - server_cpu
            + measure::cpu_seconds(client)?
            - client_cpu;
        let what =
            format!("PostgreSQL COPY of CSV, {} clients, batches of 10000", self.connections);
        // psql does not report per-batch latency.
        Ok(Figures {
            what,
            rows: self.rows,
            seconds,
            p50_ms: f64::NAN,
            p99_ms: f64::NAN,
            cpu_seconds,
        })
    }
}

/// Runs pgbench with a prepared point lookup.
pub async fn read(
    address: &str,
    groups: u64,
    callers: usize,
    seconds: u64,
) -> Result<(Latencies, f64)> {
    pgbench(address, (READ, groups), callers, seconds).await
}

/// Runs a prepared statement, with a random `:id` below `ids`, against any server that speaks the
/// PostgreSQL protocol. Returns the latencies and the rate, excluding connection time.
pub async fn pgbench(
    address: &str,
    (sql, ids): (&str, u64),
    callers: usize,
    seconds: u64,
) -> Result<(Latencies, f64)> {
    let (host, port) = address.rsplit_once(':').context("an address has a port")?;
    let scratch = tempfile::tempdir()?;
    let script = scratch.path().join("script.sql");
    std::fs::write(&script, format!("\\set id random(0, {})\n{sql}\n", ids - 1))?;
    let threads = callers.min(std::thread::available_parallelism()?.get());
    let mut load = Command::new("pgbench");
    load.args(["-n", "-M", "prepared", "-h", host, "-p", port, "-U", "peer", "-l", "-f"]);
    load.arg(&script).arg("--log-prefix").arg(scratch.path().join("times"));
    load.args(["-c", &callers.to_string(), "-j", &threads.to_string()]);
    load.args(["-T", &seconds.to_string(), "postgres"]);
    let output = load.output().await.context("start pgbench (Debian's postgresql)")?;
    if !output.status.success() {
        bail!("pgbench failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    let printed = String::from_utf8(output.stdout)?;
    let speed = printed.lines().find_map(|line| line.strip_prefix("tps = "));
    let speed = speed.and_then(|rest| rest.split(' ').next()).context("pgbench printed no tps")?;
    let mut latencies = Latencies::default();
    for entry in std::fs::read_dir(scratch.path())? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("times") {
            // Each line has the client, the transaction number and the latency in microseconds.
            for line in std::fs::read_to_string(entry.path())?.lines() {
                let time = line.split(' ').nth(2).context("a line has a time")?;
                latencies.add(Duration::from_micros(time.parse()?));
            }
        }
    }
    Ok((latencies, speed.parse()?))
}

async fn copy(mut psql: Command, batches: Vec<Vec<String>>) -> Result<()> {
    let mut child = psql
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut stdin = child.stdin.take().context("stdin is piped")?;
    for batch in batches {
        stdin.write_all(b"COPY events FROM STDIN (FORMAT csv);\n").await?;
        stdin.write_all(batch.concat().as_bytes()).await?;
        stdin.write_all(b"\\.\n").await?;
    }
    drop(stdin);
    let mut text = String::new();
    if let Some(mut stderr) = child.stderr.take() {
        stderr.read_to_string(&mut text).await?;
    }
    let status = child.wait().await?;
    if !status.success() {
        bail!("psql: {status}: {text}");
    }
    Ok(())
}
