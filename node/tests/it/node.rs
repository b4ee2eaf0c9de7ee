//! A node, and the commands of the CLI that tests run against it.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use cluster_launch::{Addresses, NodeProcess};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Returns a command for the binary under test.
pub fn alluvium() -> Command {
    cluster_launch::command(env!("CARGO_BIN_EXE_alluvium"))
}

/// Returns a command that starts a node on free ports.
pub fn start_command(data_dir: &Path) -> Command {
    cluster_launch::start_command(alluvium(), data_dir, &Addresses::any_ports())
}

/// Spawns a node and waits until it has logged `words`. Returns the process and its log.
pub fn spawn_until(start: Command, data_dir: &Path, words: &str) -> (NodeProcess, String) {
    let ready_file = data_dir.with_extension("ready");
    let log_file = tempfile::NamedTempFile::new().expect("a temporary file");
    let mut process = NodeProcess::spawn(start, &ready_file, log_file.path()).expect("it starts");
    let log = process.wait_logged(words).expect("wait for the log");
    (process, log)
}

/// A node process. Its data directory outlives it.
pub struct Node {
    process: NodeProcess,
    ready: serde_json::Value,
    /// The node's log up to the point when it was ready.
    pub log: String,
}

impl Node {
    /// Starts a node on free ports and waits until it is ready.
    pub fn start(data_dir: &Path) -> Node {
        Node::start_with(data_dir, &[])
    }

    /// Like [`Self::start`], with additional flags.
    pub fn start_with(data_dir: &Path, flags: &[&str]) -> Node {
        Node::start_at("127.0.0.1:0", data_dir, flags, &[])
    }

    /// Like [`Self::start_with`], with a given peer address and environment variables.
    pub fn start_at(
        peer_listen: &str,
        data_dir: &Path,
        flags: &[&str],
        variables: &[(&str, &str)],
    ) -> Node {
        let ready_file = data_dir.with_extension("ready");
        let listen = Addresses { peer: peer_listen.to_owned(), ..Addresses::any_ports() };
        let mut start = cluster_launch::start_command(alluvium(), data_dir, &listen);
        start.envs(variables.iter().copied()).args(flags);
        let (process, log) = spawn_until(start, data_dir, "took_ms");
        let ready = std::fs::read_to_string(&ready_file).expect("the ready file is written first");
        Node { process, ready: serde_json::from_str(&ready).expect("the ready file is JSON"), log }
    }

    /// Returns an address from the ready file.
    pub fn address(&self, key: &str) -> &str {
        self.ready[key].as_str().unwrap_or_else(|| panic!("no {key} in {}", self.ready))
    }

    /// Runs a client command against this node.
    pub fn client(&self, args: &[&str]) -> Output {
        let mut command = alluvium();
        let output = command.env("ALLUVIUM_ADDR", self.address("client")).args(args).output();
        output.expect("run the client")
    }

    /// Runs a client command with this standard input.
    pub fn client_with_input(&self, args: &[&str], input: &[u8]) -> Output {
        let mut child = alluvium()
            .env("ALLUVIUM_ADDR", self.address("client"))
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("run the client");
        child.stdin.take().expect("piped").write_all(input).expect("the client reads its input");
        child.wait_with_output().expect("the client ends")
    }

    /// Runs statements that must succeed and returns their results as CSV.
    pub fn sql(&self, sql: &str) -> String {
        let output = self.client(&["sql", "--format", "csv", "-e", sql]);
        assert!(output.status.success(), "{sql}\n{}", text(&output.stderr));
        text(&output.stdout)
    }

    /// Runs a statement that must fail and returns the error output.
    pub fn sql_error(&self, sql: &str) -> String {
        let output = self.client(&["sql", "-e", sql]);
        assert_eq!(output.status.code(), Some(1), "{sql}\n{}", text(&output.stdout));
        text(&output.stderr)
    }

    /// Returns the content of the process's `/proc/PID/status`.
    pub fn process_status(&self) -> String {
        std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("it runs")
    }

    /// Sends SIGHUP, which makes the node reload its certificates.
    pub fn hang_up(&self) {
        kill(self.pid(), Signal::SIGHUP).expect("signal the node");
    }

    /// Kills the process with SIGKILL.
    pub fn kill(mut self) {
        self.process.start_kill().expect("kill the node");
        self.process.wait().expect("the node ends");
    }

    /// Stops the node with SIGTERM and returns its exit code.
    pub fn terminate(mut self) -> Option<i32> {
        kill(self.pid(), Signal::SIGTERM).expect("signal the node");
        self.process.wait().expect("the node ends").code()
    }

    fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.process.pid().expect("it runs")).expect("process ids fit"))
    }
}

/// Converts a process's output to a string.
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns a temporary directory and the path of a data directory inside it.
pub fn data_dir() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("data");
    (dir, path)
}
