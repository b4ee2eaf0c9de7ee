//! The three nodes of an application's demo. They are child processes, so that one can be killed.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use tokio::process::{Child, Command};
use tokio::sync::Mutex;

const NODE_COUNT: usize = 3;

/// The directory that stands in for an object store.
pub(super) const TIER_DIR: &str = "tier";

/// The interval at which a starting node is checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The longest wait for a node or the cluster to become ready.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The settings that differ from the defaults. The last three limit memory and disk space.
const FLAGS: [&str; 4] =
    ["--log=warn,audit=off", "--memory-bytes=512MB", "--spill-bytes=512MB", "--undrop-window=0s"];

/// The content of a node's ready file.
#[derive(Clone, Copy, Deserialize)]
pub(super) struct Addresses {
    pub client: SocketAddr,
    pub http: SocketAddr,
    peer: SocketAddr,
    pg: SocketAddr,
}

#[derive(Default)]
struct Node {
    /// The ports that the node chose at its first start.
    addresses: OnceLock<Addresses>,
    is_up: AtomicBool,
}

pub(super) struct Cluster {
    program: PathBuf,
    dir: PathBuf,
    /// The only address to which SQL may connect.
    site: SocketAddr,
    nodes: [Node; NODE_COUNT],
    /// The lock is held while a node is started or killed.
    processes: Mutex<[Option<Child>; NODE_COUNT]>,
}

impl Cluster {
    pub fn new(program: &Path, dir: &Path, site: SocketAddr) -> Cluster {
        Cluster {
            program: program.to_owned(),
            dir: dir.to_owned(),
            site,
            nodes: Default::default(),
            processes: Mutex::default(),
        }
    }

    /// Returns the addresses of each node that has been started, and whether it is up.
    pub fn nodes(&self) -> Vec<(Addresses, bool)> {
        let state = |node: &Node| Some((*node.addresses.get()?, node.is_up.load(Ordering::SeqCst)));
        self.nodes.iter().filter_map(state).collect()
    }

    pub async fn start_all(&self) -> Result<()> {
        for index in 0..NODE_COUNT {
            self.start(index).await?;
        }
        Ok(())
    }

    /// Starts a node unless it is up, and waits until it serves requests.
    pub async fn start(&self, index: usize) -> Result<()> {
        let node = self.nodes.get(index).context("there is no such node")?;
        let mut processes = self.processes.lock().await;
        if node.is_up.load(Ordering::SeqCst) {
            return Ok(());
        }
        // A start whose caller has left may still hold the data directory.
        end(&mut processes[index]).await?;

        let name = format!("n{}", index + 1);
        let ready_file = self.dir.join(format!("{name}.json"));
        let log = self.dir.join(format!("{name}.log"));
        if ready_file.exists() {
            std::fs::remove_file(&ready_file)?;
        }
        let mut command = self.command(&name, node);
        command.arg("--ready-file").arg(&ready_file).stderr(File::create(&log)?);
        let process = processes[index].insert(command.spawn().context("start a node")?);

        let ready = async {
            while !ready_file.exists() {
                if let Some(status) = process.try_wait()? {
                    bail!("node {name} ended with {status}: {}", std::fs::read_to_string(&log)?);
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            Ok(())
        };
        tokio::time::timeout(START_TIMEOUT, ready).await.context("wait for a node to start")??;

        let addresses: Addresses = serde_json::from_slice(&std::fs::read(&ready_file)?)?;
        node.addresses.get_or_init(|| addresses);
        node.is_up.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// Kills a node, unless that would leave the cluster without a majority.
    pub async fn kill(&self, index: usize) -> Result<()> {
        let node = self.nodes.get(index).context("there is no such node")?;
        let mut processes = self.processes.lock().await;
        ensure!(self.nodes().iter().all(|(_, is_up)| *is_up), "start the killed node first");
        node.is_up.store(false, Ordering::SeqCst);
        end(&mut processes[index]).await
    }

    /// Kills all nodes, and waits until they no longer write to their directories.
    pub async fn stop(&self) -> Result<()> {
        for process in self.processes.lock().await.iter_mut() {
            end(process).await?;
        }
        Ok(())
    }

    fn command(&self, name: &str, node: &Node) -> Command {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let free_ports = Addresses { client: any, http: any, peer: any, pg: any };
        let Addresses { client, http, peer, pg } = node.addresses.get().unwrap_or(&free_ports);

        let mut command = Command::new(&self.program);
        command.args(["start", "--name", name, "--data-dir", name]).args(FLAGS).args([
            format!("--listen={client}"),
            format!("--http-listen={http}"),
            format!("--peer-listen={peer}"),
            format!("--pg-listen={pg}"),
            format!("--connect-allow={}", self.site),
            format!("--tier-url=file://{}", self.dir.join(TIER_DIR).display()),
        ]);
        if let Some((seed, _)) = self.nodes().iter().find(|(_, is_up)| *is_up) {
            command.arg(format!("--seeds={}", seed.peer));
        }
        command.current_dir(&self.dir).env_clear().stdin(Stdio::null()).stdout(Stdio::null());
        command.kill_on_drop(true);
        command
    }
}

async fn end(process: &mut Option<Child>) -> Result<()> {
    if let Some(mut child) = process.take()
        && child.try_wait()?.is_none()
    {
        child.kill().await.context("kill a node")?;
    }
    Ok(())
}
