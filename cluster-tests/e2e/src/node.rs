//! Control of one `alluvium` process: start, wait for readiness, stop, kill and restart on the same
//! data directory.
//!
//! A node restarts only when the caller asks for it. Dropping a [`Node`] kills the process.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
pub use cluster_launch::Addresses;
use cluster_launch::{NodeProcess, POLL_INTERVAL, WAIT_MAX};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::client::Client;

/// Options for starting a node.
#[derive(Clone, Debug, Default)]
pub struct NodeOptions {
    /// The binary to run. `None` uses [`binary`].
    pub binary: Option<PathBuf>,
    /// Environment variables, for example `("ALLUVIUM_SEGMENT_BYTES", "65536")`.
    pub settings: Vec<(String, String)>,
    /// The data directory. `None` uses a temporary one that is removed with the [`Node`].
    pub data_dir: Option<PathBuf>,
    /// The addresses to listen on. `None` picks free loopback ports at each start.
    pub location: Option<Location>,
    /// Extra arguments for `start`, for example `--name n2`.
    pub flags: Vec<String>,
    /// The soft limit of open files at the start. `None` inherits that of this process.
    pub open_files: Option<u32>,
}

/// A node's network location, which is stable across restarts.
#[derive(Clone, Debug)]
pub struct Location {
    /// The network namespace that owns the addresses. `None` means that of this process.
    pub namespace: Option<String>,
    /// The listen addresses.
    pub addresses: Addresses,
}

impl NodeOptions {
    /// Sets the binary to run.
    pub fn binary(mut self, path: &Path) -> NodeOptions {
        self.binary = Some(path.to_owned());
        self
    }

    /// Adds an environment variable.
    pub fn set(mut self, name: &str, value: impl ToString) -> NodeOptions {
        self.settings.push((name.to_owned(), value.to_string()));
        self
    }

    /// Sets the data directory.
    pub fn data_dir(mut self, dir: &Path) -> NodeOptions {
        self.data_dir = Some(dir.to_owned());
        self
    }

    /// Sets the network location.
    pub fn location(mut self, location: Location) -> NodeOptions {
        self.location = Some(location);
        self
    }

    /// Adds an argument for `start`.
    pub fn flag(mut self, flag: impl Into<String>) -> NodeOptions {
        self.flags.push(flag.into());
        self
    }
}

/// A node's files and, while it runs, its process.
#[derive(Debug)]
pub struct Node {
    // Declared first, so that the process ends before its directory is removed.
    running: Option<Running>,
    // Keeps the temporary directory alive. The paths below are in it unless the options override
    // them.
    _scratch: tempfile::TempDir,
    options: NodeOptions,
    data_dir: PathBuf,
    ready_file: PathBuf,
    log_file: PathBuf,
    /// Time from spawn to ready in the last start.
    pub started_in: Duration,
}

#[derive(Debug)]
struct Running {
    process: NodeProcess,
    // Known at launch if the options fix them, otherwise once the node is ready.
    addresses: Option<Addresses>,
}

impl Node {
    /// Starts a node and waits until it is ready.
    pub async fn start(options: NodeOptions) -> Result<Node> {
        let mut node = Node::new(options)?;
        node.restart().await?;
        Ok(node)
    }

    /// Prepares a node without starting it.
    pub fn new(options: NodeOptions) -> Result<Node> {
        let scratch = tempfile::Builder::new().prefix("alluvium-e2e-").tempdir()?;
        let data_dir = options.data_dir.clone().unwrap_or_else(|| scratch.path().join("data"));
        let ready_file = scratch.path().join("ready.json");
        let log_file = scratch.path().join("node.log");
        let started_in = Duration::ZERO;
        Ok(Node {
            _scratch: scratch,
            options,
            data_dir,
            ready_file,
            log_file,
            running: None,
            started_in,
        })
    }

    /// Replaces the environment variables for the next start.
    pub fn settings(&mut self, settings: Vec<(String, String)>) {
        self.options.settings = settings;
    }

    /// Replaces the network location and the extra arguments for the next start.
    pub fn move_to(&mut self, location: Location, flags: Vec<String>) {
        self.options.location = Some(location);
        self.options.flags = flags;
    }

    /// Starts the stopped node on its data directory and waits until it is ready.
    pub async fn restart(&mut self) -> Result<()> {
        self.launch()?;
        self.wait_ready().await
    }

    /// Starts the stopped node without waiting for readiness.
    pub fn launch(&mut self) -> Result<()> {
        if self.running.is_some() {
            bail!("the node is already running");
        }
        let process = self.spawn()?;
        let addresses = self.options.location.as_ref().map(|location| location.addresses.clone());
        self.running = Some(Running { process, addresses });
        Ok(())
    }

    /// Waits until a launched node is ready. Kills the node if that fails.
    pub async fn wait_ready(&mut self) -> Result<()> {
        let mut running = self.running.take().context("the node is not running")?;
        let ready = poll(WAIT_MAX, || running.process.try_ready()).await;
        let timed_out = || format!("the node was not ready within {WAIT_MAX:?}");
        match ready.and_then(|addresses| addresses.with_context(timed_out)) {
            Ok(addresses) => {
                self.started_in = running.process.age();
                running.addresses = Some(addresses);
                self.running = Some(running);
                Ok(())
            }
            Err(error) => Err(error.context(format!("end of the node's log:\n{}", self.log_end()))),
        }
    }

    /// Starts a node that is expected to refuse to run. Returns its exit status and its whole log.
    pub async fn start_refused(&mut self, wait_max: Duration) -> Result<(ExitStatus, String)> {
        let mut process = self.spawn()?;
        let status = poll(wait_max, || process.try_wait())
            .await?
            .with_context(|| format!("the node is still running:\n{}", self.log_end()))?;
        Ok((status, self.log()))
    }

    /// Starts the node and kills it after `after`, whether or not it is ready.
    pub async fn restart_and_kill(&mut self, after: Duration) -> Result<()> {
        let mut process = self.spawn()?;
        if let Some(status) = poll(after, || process.try_wait()).await? {
            bail!("the node exited on its own: {status}; end of its log:\n{}", self.log_end());
        }
        kill_and_wait(process).await
    }

    fn spawn(&self) -> Result<NodeProcess> {
        let binary = self.options.binary.clone().map_or_else(binary, Ok)?;
        // Each wrapper replaces itself with the next program, so the process id is the node's.
        let mut words: Vec<OsString> = Vec::new();
        if let Some(namespace) = self.namespace() {
            words.extend(["ip", "netns", "exec", namespace].map(OsString::from));
        }
        if let Some(limit) = self.options.open_files {
            let script = format!("ulimit -Sn {limit} && exec \"$0\" \"$@\"");
            words.extend(["sh", "-c", &script].map(OsString::from));
        }
        words.push(binary.into());
        let mut command = cluster_launch::command(&words[0]);
        command.args(&words[1..]).envs(self.options.settings.iter().cloned());
        let listen = self.options.location.as_ref().map(|location| location.addresses.clone());
        let listen = listen.unwrap_or_else(Addresses::any_ports);
        let mut start = cluster_launch::start_command(command, &self.data_dir, &listen);
        start.args(&self.options.flags);
        NodeProcess::spawn(start, &self.ready_file, &self.log_file)
    }

    fn namespace(&self) -> Option<&str> {
        self.options.location.as_ref()?.namespace.as_deref()
    }

    /// Opens a new connection to the running node.
    pub async fn client(&self) -> Result<Client> {
        Client::connect(&self.addresses()?.client).await
    }

    /// Returns the addresses of the running node.
    pub fn addresses(&self) -> Result<&Addresses> {
        let running = self.running.as_ref().context("the node is not running")?;
        running.addresses.as_ref().context("the node is not ready")
    }

    /// Returns the addresses in the ready file, which change if the process restarts in place.
    pub fn current_addresses(&self) -> Result<Addresses> {
        Addresses::read(&self.ready_file).context("the node is not ready")
    }

    /// Returns the address of the Kafka listener, which is off unless the options set it.
    pub fn kafka_address(&self) -> Result<String> {
        let ready: serde_json::Value = serde_json::from_slice(&std::fs::read(&self.ready_file)?)?;
        Ok(ready["kafka"].as_str().context("the node has no Kafka listener")?.to_owned())
    }

    /// Returns true if the process was started and has not been stopped through this handle.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns the exit status if the process has exited on its own.
    pub fn has_ended(&mut self) -> Result<Option<ExitStatus>> {
        match &mut self.running {
            Some(running) => running.process.try_wait(),
            None => Ok(None),
        }
    }

    /// Sends the running process a signal.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.pid()?)?;
        kill(Pid::from_raw(pid), signal).with_context(|| format!("{signal} to {pid}"))
    }

    /// Returns the process id of the running node.
    pub fn pid(&self) -> Result<u32> {
        self.running.as_ref().context("the node has exited")?.process.pid()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub async fn kill(&mut self) -> Result<()> {
        let running = self.running.take().context("the node is not running")?;
        kill_and_wait(running.process).await
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub async fn terminate(&mut self, wait_max: Duration) -> Result<ExitStatus> {
        self.signal(Signal::SIGTERM)?;
        self.wait_end(wait_max).await
    }

    /// Waits for the process to exit. Kills it and fails after `wait_max`.
    pub async fn wait_end(&mut self, wait_max: Duration) -> Result<ExitStatus> {
        let mut running = self.running.take().context("the node is not running")?;
        if let Some(status) = poll(wait_max, || running.process.try_wait()).await? {
            return Ok(status);
        }
        kill_and_wait(running.process).await?;
        bail!("the node did not exit within {wait_max:?}; end of its log:\n{}", self.log_end())
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the node's output from all of its starts.
    pub fn log(&self) -> String {
        cluster_launch::read_log(&self.log_file)
    }

    /// Returns the last lines of [`Node::log`].
    pub fn log_end(&self) -> String {
        cluster_launch::log_end(&self.log_file)
    }
}

/// Returns the binary under test: `ALLUVIUM_BIN`, or else the `alluvium` in the target directory of
/// the running executable.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("ALLUVIUM_BIN") {
        return Ok(std::path::absolute(path)?);
    }
    let this = std::env::current_exe()?;
    // A benchmark lies beside the binary, and a test in `build/PACKAGE/HASH/out` below it.
    let mut paths = this.ancestors().skip(1).take(5).map(|dir| dir.join("alluvium"));
    paths.find(|path| path.is_file()).with_context(|| {
        format!("no `alluvium` near {}: build it with `cargo build -p alluvium`", this.display())
    })
}

async fn kill_and_wait(mut process: NodeProcess) -> Result<()> {
    process.start_kill()?;
    poll(WAIT_MAX, || process.try_wait()).await?.context("the killed node did not exit")?;
    Ok(())
}

/// Calls `probe` until it returns a value, while other tasks run. Returns `None` after `wait_max`.
async fn poll<T>(
    wait_max: Duration,
    mut probe: impl FnMut() -> Result<Option<T>>,
) -> Result<Option<T>> {
    let started = Instant::now();
    loop {
        let value = probe()?;
        if value.is_some() || wait_max <= started.elapsed() {
            return Ok(value);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
