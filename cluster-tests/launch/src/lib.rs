//! Starts `alluvium` processes for tests, benchmarks and the demo.
//!
//! xtask uses this crate before anything else is built, so it has no async runtime and no client.
//! An async caller polls [`NodeProcess::try_ready`] and [`NodeProcess::try_wait`].

use std::ffi::OsStr;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

/// Timeout for a start or a stop. The target is one second, but the machine may be busy.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

/// Polling interval for the state of a process.
pub const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The longest time for which dropping a process blocks.
const DROP_WAIT_MAX: Duration = Duration::from_secs(2);

/// The number of lines of a log that are shown after a failure.
const LOG_LINES_SHOWN: usize = 30;

/// The listen addresses of a node.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// gRPC, for clients.
    pub client: String,
    /// gRPC, for other nodes.
    pub peer: String,
    /// The HTTP API, health checks and metrics.
    pub http: String,
    /// The PostgreSQL wire protocol.
    pub pg: String,
}

impl Addresses {
    /// Returns the addresses with which a node picks free loopback ports.
    pub fn any_ports() -> Addresses {
        let any = || "127.0.0.1:0".to_owned();
        Addresses { client: any(), peer: any(), http: any(), pg: any() }
    }

    /// Returns the addresses in a ready file, if the node has written it.
    pub fn read(ready_file: &Path) -> Option<Addresses> {
        let bytes = std::fs::read(ready_file).ok()?;
        let ready: serde_json::Value = serde_json::from_slice(&bytes).ok()?;
        let address = |key: &str| ready[key].as_str().map(str::to_owned);
        Some(Addresses {
            client: address("client")?,
            peer: address("peer")?,
            http: address("http")?,
            pg: address("pg")?,
        })
    }
}

/// Returns a command that inherits no `ALLUVIUM_` variable, which a node would take for a setting.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ALLUVIUM_") {
            command.env_remove(name);
        }
    }
    command
}

/// Adds the arguments that start a node to a command for the binary.
pub fn start_command(mut binary: Command, data_dir: &Path, listen: &Addresses) -> Command {
    binary.args(["start", "--data-dir"]).arg(data_dir);
    binary.args(["--listen", &listen.client, "--peer-listen", &listen.peer]);
    binary.args(["--http-listen", &listen.http, "--pg-listen", &listen.pg]);
    binary
}

/// One run of a node. Dropping it kills the process.
#[derive(Debug)]
pub struct NodeProcess {
    child: Child,
    ready_file: PathBuf,
    log_file: PathBuf,
    launched_at: Instant,
    has_exited: bool,
}

impl NodeProcess {
    /// Spawns a [`start_command`], and appends all its output to `log_file`.
    pub fn spawn(mut start: Command, ready_file: &Path, log_file: &Path) -> Result<NodeProcess> {
        // A killed node leaves its ready file behind.
        if let Err(error) = std::fs::remove_file(ready_file)
            && error.kind() != ErrorKind::NotFound
        {
            bail!("remove {}: {error}", ready_file.display());
        }
        let log = File::options().create(true).append(true).open(log_file);
        let log = log.with_context(|| format!("open {}", log_file.display()))?;
        start.arg("--ready-file").arg(ready_file);
        start.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let launched_at = Instant::now();
        let child = start.spawn();
        let child = child.with_context(|| format!("start {}", start.get_program().display()))?;
        Ok(NodeProcess {
            child,
            ready_file: ready_file.to_owned(),
            log_file: log_file.to_owned(),
            launched_at,
            has_exited: false,
        })
    }

    /// Returns the process id. Fails after the exit, when the id may be that of another process.
    pub fn pid(&self) -> Result<u32> {
        ensure!(!self.has_exited, "the node has exited");
        Ok(self.child.id())
    }

    /// Returns the time since the process was spawned.
    pub fn age(&self) -> Duration {
        self.launched_at.elapsed()
    }

    /// Returns the node's addresses if it is ready. Fails if it has exited before that.
    pub fn try_ready(&mut self) -> Result<Option<Addresses>> {
        // The file is read first, so that a node that became ready and then exited counts as ready.
        if let Some(addresses) = Addresses::read(&self.ready_file) {
            return Ok(Some(addresses));
        }
        if let Some(status) = self.try_wait()? {
            bail!("the node exited before it was ready: {status}");
        }
        Ok(None)
    }

    /// Blocks until the node is ready, and returns its addresses.
    pub fn wait_ready(&mut self) -> Result<Addresses> {
        poll(WAIT_MAX, || self.try_ready())?
            .with_context(|| format!("the node was not ready within {WAIT_MAX:?}"))
    }

    /// Blocks until the log contains `words`, and returns the log.
    pub fn wait_logged(&mut self, words: &str) -> Result<String> {
        poll(WAIT_MAX, || {
            let is_over = self.try_wait()?.is_some() || read_log(&self.log_file).contains(words);
            Ok(is_over.then_some(()))
        })?;
        let log = read_log(&self.log_file);
        ensure!(log.contains(words), "the node did not log {words:?}:\n{log}");
        Ok(log)
    }

    /// Returns the exit status if the process has exited.
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        let status = self.child.try_wait()?;
        self.has_exited = status.is_some();
        Ok(status)
    }

    /// Blocks until the process has exited.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        poll(WAIT_MAX, || self.try_wait())?
            .with_context(|| format!("the node did not exit within {WAIT_MAX:?}"))
    }

    /// Sends SIGKILL without waiting for the exit.
    pub fn start_kill(&mut self) -> Result<()> {
        self.child.kill().context("kill the node")
    }
}

impl Drop for NodeProcess {
    /// Waits for the process to exit, so that it does not write to its directory during removal.
    fn drop(&mut self) {
        // Both calls fail only if the process has already exited.
        let _ = self.start_kill();
        let _ = poll(DROP_WAIT_MAX, || self.try_wait());
    }
}

/// Returns the content of a log, which is empty before the first start.
pub fn read_log(log_file: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(log_file).unwrap_or_default()).into_owned()
}

/// Returns the last lines of a log.
pub fn log_end(log_file: &Path) -> String {
    let log = read_log(log_file);
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
}

/// Calls `probe` until it returns a value. Returns `None` after `wait_max`.
fn poll<T>(wait_max: Duration, mut probe: impl FnMut() -> Result<Option<T>>) -> Result<Option<T>> {
    let deadline = Instant::now() + wait_max;
    loop {
        let value = probe()?;
        if value.is_some() || deadline <= Instant::now() {
            return Ok(value);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
