//! The demo's node processes. They listen on loopback, on ports that were free when the node was
//! added.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use cluster_launch::{Addresses, NodeProcess};

/// A cluster whose nodes keep their data and logs under one directory.
pub struct Nodes {
    binary: PathBuf,
    dir: PathBuf,
    /// The directory whose files SQL may read.
    import_dir: PathBuf,
    nodes: Vec<Node>,
}

/// A node. Its process is killed on drop, so that a failing demo leaves none behind.
struct Node {
    name: String,
    addresses: Addresses,
    process: Option<NodeProcess>,
}

impl Nodes {
    /// Creates a cluster without nodes.
    pub fn new(binary: PathBuf, dir: &Path, import_dir: PathBuf) -> Nodes {
        Nodes { binary, dir: dir.to_path_buf(), import_dir, nodes: Vec::new() }
    }

    /// Adds and starts a node. Every node but the first uses the first as its seed.
    pub fn add(&mut self) -> Result<()> {
        let bound = (0..4).map(|_| TcpListener::bind("127.0.0.1:0"));
        let bound = bound.collect::<Result<Vec<_>, _>>().context("find free ports")?;
        let ports = bound.iter().map(|port| Ok(port.local_addr()?.to_string()));
        let ports = ports.collect::<Result<Vec<_>>>()?;
        let [client, peer, http, pg]: [String; 4] =
            ports.try_into().expect("four ports were bound");
        drop(bound);
        let name = format!("n{}", self.nodes.len() + 1);
        let addresses = Addresses { client, peer, http, pg };
        self.nodes.push(Node { name, addresses, process: None });
        self.start(self.nodes.len() - 1)
    }

    /// Returns the number of nodes.
    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the name of a node.
    pub fn name(&self, node: usize) -> &str {
        &self.nodes[node].name
    }

    /// Starts all stopped nodes at once, and waits until each is ready.
    pub fn start_all(&mut self) -> Result<()> {
        let dead = |node: &usize| self.nodes[*node].process.is_none();
        let dead: Vec<usize> = (0..self.nodes.len()).filter(dead).collect();
        for &node in &dead {
            self.spawn(node)?;
        }
        dead.into_iter().try_for_each(|node| self.wait_ready(node))
    }

    fn start(&mut self, node: usize) -> Result<()> {
        self.spawn(node)?;
        self.wait_ready(node)
    }

    fn spawn(&mut self, node: usize) -> Result<()> {
        let dir = self.dir.join(&self.nodes[node].name);
        std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
        let Node { name, addresses, .. } = &self.nodes[node];
        let binary = cluster_launch::command(&self.binary);
        let mut start = cluster_launch::start_command(binary, &dir.join("data"), addresses);
        start.arg("--name").arg(name).arg("--import-dir").arg(&self.import_dir);
        if node != 0 {
            start.arg("--seeds").arg(&self.nodes[0].addresses.peer);
        }
        let process = NodeProcess::spawn(start, &dir.join("ready.json"), &self.log_path(node))?;
        self.nodes[node].process = Some(process);
        Ok(())
    }

    fn wait_ready(&mut self, node: usize) -> Result<()> {
        let Node { name, process, .. } = &mut self.nodes[node];
        let process = process.as_mut().with_context(|| format!("{name} is not running"))?;
        let addresses = process.wait_ready().with_context(|| format!("start {name}"))?;
        let millis = process.age().as_millis();
        println!("{name} is ready after {millis} ms and listens on {}", addresses.client);
        Ok(())
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, node: usize) -> Result<()> {
        let Node { name, process, .. } = &mut self.nodes[node];
        let mut process = process.take().with_context(|| format!("{name} is not running"))?;
        let pid = process.pid()?;
        process.start_kill()?;
        process.wait()?;
        println!("Killed {name} (pid {pid})");
        Ok(())
    }

    /// Returns a client command that connects to a node.
    pub fn client(&self, node: usize, subcommand: &str) -> Command {
        let mut command = cluster_launch::command(&self.binary);
        command.args([subcommand, "--addr", &self.nodes[node].addresses.client]);
        command
    }

    fn log_path(&self, node: usize) -> PathBuf {
        self.dir.join(&self.nodes[node].name).join("node.log")
    }

    /// Prints the last lines of each node's log.
    pub fn print_log_tails(&self) {
        for node in 0..self.nodes.len() {
            eprintln!("\nEnd of the log of {}:", self.nodes[node].name);
            for line in cluster_launch::log_end(&self.log_path(node)).lines() {
                eprintln!("  {line}");
            }
        }
    }
}
