//! Redis, from Debian's `redis-server`, holding one value per group.
//!
//! The protocol is simple enough to implement here, which keeps the client at least as cheap as the
//! one used for Alluvium.

use std::net::TcpListener;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cluster_e2e::measure::Latencies;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

const READY_WAIT_MAX: Duration = Duration::from_secs(30);

/// Number of pipelined writes during the initial load.
const WRITES_AT_ONCE: u64 = 1_000;

/// A Redis server, killed on drop.
pub struct Redis {
    child: Child,
    port: u16,
    _scratch: tempfile::TempDir,
}

/// A connection that runs one command at a time.
pub struct Connection {
    stream: BufReader<TcpStream>,
}

impl Redis {
    /// Starts a server that syncs every write, and stores a value for each group.
    pub async fn start(groups: u64) -> Result<Redis> {
        let scratch = tempfile::Builder::new().prefix("alluvium-redis-").tempdir()?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let mut command = Command::new("redis-server");
        command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
        command.args(["--appendonly", "yes", "--appendfsync", "always", "--dir"]);
        command.arg(scratch.path());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.kill_on_drop(true).spawn();
        let child = child.context("start redis-server (Debian's redis-server)")?;
        let redis = Redis { child, port, _scratch: scratch };
        let mut connection = redis.ready().await?;
        for first in (0..groups).step_by(WRITES_AT_ONCE as usize) {
            connection.fill(first..groups.min(first + WRITES_AT_ONCE)).await?;
        }
        Ok(redis)
    }

    /// Returns the server's process id.
    pub fn pid(&self) -> Result<u32> {
        self.child.id().context("redis-server has exited")
    }

    /// Opens a connection.
    pub async fn connect(&self) -> Result<Connection> {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await?;
        stream.set_nodelay(true)?;
        Ok(Connection { stream: BufReader::new(stream) })
    }

    async fn ready(&self) -> Result<Connection> {
        let deadline = Instant::now() + READY_WAIT_MAX;
        let mut ticks = tokio::time::interval(Duration::from_millis(20));
        loop {
            ticks.tick().await;
            match self.connect().await {
                Ok(connection) => return Ok(connection),
                Err(error) if deadline < Instant::now() => {
                    return Err(error.context("redis-server accepts no connections"));
                }
                Err(_) => {}
            }
        }
    }
}

impl Connection {
    async fn fill(&mut self, groups: std::ops::Range<u64>) -> Result<()> {
        let mut commands = Vec::new();
        for id in groups.clone() {
            let total = id % 97;
            let value = format!("{{\"id\":{id},\"events\":1,\"total\":{total},\"most\":{total}}}");
            commands.extend(command(&["SET", &id.to_string(), &value]));
        }
        self.stream.get_mut().write_all(&commands).await?;
        for _ in groups {
            ensure!(self.read_reply().await? == b"OK", "SET did not return OK");
        }
        Ok(())
    }

    /// Reads random keys back to back until `end`.
    pub async fn call(
        &mut self,
        mut rng: ChaCha8Rng,
        groups: u64,
        end: Instant,
    ) -> Result<Latencies> {
        let mut latencies = Latencies::default();
        while Instant::now() < end {
            let id = rng.random_range(0..groups);
            let begun = Instant::now();
            self.stream.get_mut().write_all(&command(&["GET", &id.to_string()])).await?;
            let value = self.read_reply().await?;
            let row: serde_json::Value = serde_json::from_slice(&value)?;
            latencies.add(begun.elapsed());
            ensure!(row["total"].as_u64() == Some(id % 97), "group {id} is {row}");
        }
        Ok(latencies)
    }

    /// Reads a RESP simple string or bulk string.
    async fn read_reply(&mut self) -> Result<Vec<u8>> {
        let mut line = String::new();
        self.stream.read_line(&mut line).await?;
        let line = line.trim_end();
        match line.split_at_checked(1) {
            Some(("+", word)) => Ok(word.into()),
            Some(("$", length)) => {
                let length: usize = length.parse().context("there is no such value")?;
                let mut value = vec![0; length + 2];
                self.stream.read_exact(&mut value).await?;
                value.truncate(length);
                Ok(value)
            }
            _ => bail!("unexpected Redis reply {line:?}"),
        }
    }
}

/// Encodes a command as a RESP array of bulk strings.
fn command(words: &[&str]) -> Vec<u8> {
    let mut command = format!("*{}\r\n", words.len());
    for word in words {
        command.push_str(&format!("${}\r\n{word}\r\n", word.len()));
    }
    command.into_bytes()
}
