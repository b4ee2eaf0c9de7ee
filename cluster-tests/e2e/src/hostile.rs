//! Tests that misbehaving connections do not affect a well-behaved client.
//!
//! Each hostile connection aborts, stalls, floods or declares false lengths until either side
//! closes it, and then reconnects. Meanwhile the client runs queries back to back, sometimes on a
//! new connection. All traffic goes over loopback to a node that the test starts, and is bounded in
//! connections and time.

use std::f64::consts::GOLDEN_RATIO;
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use nix::errno::Errno;
use nix::libc::{SCHED_IDLE, sched_param, sched_setscheduler};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::client::Client;
use crate::http2::{DATA, PREFACE, frame, headers, resets};
use crate::measure::{self, Latencies};
use crate::node::{Addresses, Node, NodeOptions, binary};

/// Interval between the connections of one attacker. A thousand attackers open a few thousand
/// connections per second.
const PAUSE: Duration = Duration::from_millis(200);

/// Interval between the bytes of a slow request.
const SLOW_BYTE_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum growth of the node's memory for a thousand connections and their first requests.
const MEMORY_BYTES_MAX: u64 = 256 << 20;

/// The well-behaved client's query.
const QUERY: &str = "SELECT team, count(*) AS n FROM scores GROUP BY team ORDER BY team";

/// Parameters of a run.
#[derive(Clone, Debug)]
pub struct HostileOptions {
    /// Number of concurrent hostile connections.
    pub connections: usize,
    /// Duration of the attack.
    pub attack: Duration,
    /// Duration of the baseline measurement before the attack.
    pub alone: Duration,
    /// True if the attackers compete with the node and the client for CPU. Otherwise they run at
    /// idle priority, which best approximates separate machines; [`HostileReport::made`] shows
    /// whether they got enough CPU.
    pub competing: bool,
}

/// Outcome of a run.
#[derive(Debug)]
pub struct HostileReport {
    /// Query latencies before the attack.
    pub alone: Latencies,
    /// Query latencies during the attack.
    pub attacked: Latencies,
    /// Number of hostile connections opened.
    pub made: u64,
    /// Resident memory before the attack, in bytes.
    pub memory_before: u64,
    /// Peak resident memory during the attack, in bytes.
    pub memory_max: u64,
    /// Connections that the node reports as closed, by listener and reason.
    pub closed_by_node: Vec<(String, u64)>,
}

/// A kind of misbehaviour.
#[derive(Clone, Copy, Debug)]
enum Attack {
    /// Sends request headers one byte at a time.
    SlowHeaders,
    /// Sends half of a TLS ClientHello.
    HalfTls,
    /// Sends nothing.
    Silence,
    /// Resets HTTP/2 streams or TCP connections as soon as they are open.
    Resets,
    /// Declares lengths far beyond any limit.
    HugeFrames,
}

const ATTACKS: [Attack; 5] =
    [Attack::SlowHeaders, Attack::HalfTls, Attack::Silence, Attack::Resets, Attack::HugeFrames];

/// Precomputed, because the attackers share the node's cores and building these frames would cost
/// twice the CPU time that the node spends on the whole attack.
static RESETS: LazyLock<Vec<u8>> = LazyLock::new(|| resets(1_000));
static OVERSIZED: LazyLock<[Vec<u8>; 4]> = LazyLock::new(huge);

/// Starts a node and runs the attack against it.
pub async fn run(options: &HostileOptions, log: &mut dyn FnMut(&str)) -> Result<HostileReport> {
    let certificates = tempfile::tempdir()?;
    let node = node(certificates.path()).await?;
    let addresses = node.addresses()?.clone();
    let client = node.client().await?;
    client.query("CREATE STREAM scores (team BIGINT, points BIGINT)").await?;
    client.query("INSERT INTO scores VALUES (1, 10), (2, 20), (1, 30)").await?;
    // Warm up the plan cache and the thread pools.
    measure_queries(&addresses, options.alone / 4).await?;
    let alone = measure_queries(&addresses, options.alone).await?;
    let memory_before = measure::resident_bytes(node.pid()?)?;
    log(&format!("{} baseline queries", alone.count()));
    let until = Instant::now() + options.attack;
    let (settings, attacked) = (options.clone(), addresses.clone());
    let attackers = std::thread::spawn(move || attack_all(&settings, &attacked, until));
    let watched = watch(node.pid()?, until);
    let (attacked, memory_max) =
        tokio::try_join!(measure_queries(&addresses, options.attack), watched)?;
    let made =
        tokio::task::spawn_blocking(|| attackers.join().expect("no attacker panics")).await??;
    let closed_by_node = closed_by_node(&addresses.http).await?;
    Ok(HostileReport { alone, attacked, made, memory_before, memory_max, closed_by_node })
}

/// Starts a node with TLS on the peer listener and plaintext client listeners.
pub async fn node(certificates: &Path) -> Result<Node> {
    for words in [&["ca"][..], &["node", "n1"]] {
        let mut command = tokio::process::Command::new(binary()?);
        command.arg("cert").args(words).arg("--certs-dir").arg(certificates);
        let output = command.output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    let file = |name: &str| certificates.join(name).display().to_string();
    let options = NodeOptions::default()
        .set("ALLUVIUM_TLS_PEER_CERT", file("node.crt"))
        .set("ALLUVIUM_TLS_PEER_KEY", file("node.key"))
        .set("ALLUVIUM_TLS_PEER_CA", file("ca.crt"));
    Node::start(options.flag("--name").flag("n1")).await
}

/// Runs the client on its own thread, so that it waits only for the node.
async fn measure_queries(addresses: &Addresses, length: Duration) -> Result<Latencies> {
    let addresses = addresses.clone();
    let client = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(run_queries(&addresses, length))
    });
    client.await?
}

/// Runs queries back to back. Every sixteenth opens a new connection, which counts toward its
/// latency.
async fn run_queries(addresses: &Addresses, length: Duration) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    let begun = Instant::now();
    let mut client = Client::connect(&addresses.client).await?;
    while begun.elapsed() < length {
        let sent = Instant::now();
        if latencies.count() % 16 == 15 {
            client = Client::connect(&addresses.client).await?;
        }
        let result = client.query(QUERY).await?;
        latencies.add(sent.elapsed());
        ensure!(result.lines()? == ["1|2", "2|1"], "wrong result: {:?}", result.lines()?);
    }
    Ok(latencies)
}

/// Returns the peak resident memory of the process between now and `until`.
async fn watch(pid: u32, until: Instant) -> Result<u64> {
    let mut looks = tokio::time::interval(Duration::from_millis(50));
    let mut most = 0;
    while Instant::now() < until {
        looks.tick().await;
        most = most.max(measure::resident_bytes(pid)?);
    }
    Ok(most)
}

/// Runs all attackers on the current thread. Returns the number of connections they opened.
#[allow(unsafe_code, reason = "no dependency wraps sched_setscheduler")]
fn attack_all(options: &HostileOptions, addresses: &Addresses, until: Instant) -> Result<u64> {
    if !options.competing {
        let none = sched_param { sched_priority: 0 };
        // SAFETY: the call only reads `none`, which outlives it. Thread 0 means the calling thread.
        Errno::result(unsafe { sched_setscheduler(0, SCHED_IDLE, &raw const none) })?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let one = |number| attack(ATTACKS[number % ATTACKS.len()], number, addresses.clone(), until);
    let all = async { (0..options.connections).map(one).collect::<JoinSet<_>>().join_all().await };
    Ok(runtime.block_on(all).into_iter().sum())
}

/// Repeats one attack until `until`. Returns the number of connections opened.
async fn attack(attack: Attack, number: usize, addresses: Addresses, until: Instant) -> u64 {
    // Stagger the attackers, like independent machines. Otherwise the client would wait while this
    // process opens hundreds of connections at once, and have the node to itself in between.
    let first = Instant::now() + PAUSE.mul_f64(number as f64 * GOLDEN_RATIO % 1.0);
    let mut pauses = tokio::time::interval_at(first.into(), PAUSE);
    pauses.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut made = 0;
    loop {
        pauses.tick().await;
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return made;
        }
        // Errors are expected: the node should close the connection.
        let _ = timeout(left, once(attack, number, &addresses)).await;
        made += 1;
    }
}

async fn once(attack: Attack, number: usize, addresses: &Addresses) -> std::io::Result<()> {
    let Addresses { client, peer, http, pg } = addresses;
    match attack {
        Attack::SlowHeaders => {
            let mut stream = TcpStream::connect(http).await?;
            let mut pace = tokio::time::interval(SLOW_BYTE_INTERVAL);
            for byte in b"GET /livez HTTP/1.1\r\nX-Long: ".iter().chain(b"x".iter().cycle()) {
                pace.tick().await;
                stream.write_all(&[*byte]).await?;
            }
            Ok(())
        }
        Attack::HalfTls => {
            let mut stream = TcpStream::connect(peer).await?;
            stream
                .write_all(b"\x16\x03\x01\x00\xf8\x01\x00\x00\xf4\x03\x03half a greeting")
                .await?;
            read_until_closed(stream).await
        }
        Attack::Silence => {
            let listeners = [client, peer, http, pg];
            read_until_closed(
                TcpStream::connect(listeners[number / ATTACKS.len() % listeners.len()]).await?,
            )
            .await
        }
        Attack::Resets if number.is_multiple_of(2) => {
            let stream = TcpStream::connect(client).await?;
            stream.set_zero_linger()
        }
        Attack::Resets => {
            let mut stream = TcpStream::connect(client).await?;
            stream.write_all(PREFACE).await?;
            stream.write_all(&RESETS).await?;
            read_until_closed(stream).await
        }
        Attack::HugeFrames => {
            let kind = number / ATTACKS.len() % OVERSIZED.len();
            let mut stream = TcpStream::connect([client, client, pg, http][kind]).await?;
            stream.write_all(&OVERSIZED[kind]).await?;
            read_until_closed(stream).await
        }
    }
}

/// Reads until the node closes the connection.
pub async fn read_until_closed(mut stream: TcpStream) -> std::io::Result<()> {
    let mut buffer = [0; 1_024];
    while stream.read(&mut buffer).await? != 0 {}
    Ok(())
}

/// Returns an oversized HTTP/2 frame, gRPC message, PostgreSQL startup message and HTTP header.
fn huge() -> [Vec<u8>; 4] {
    let long = [PREFACE, &frame(0xff_ffff, DATA, 0, 1, &[b'x'; 16_000])].concat();
    let message = [b"\0\xff\xff\xff\xff".as_slice(), &[b'x'; 1_000]].concat();
    let message = [PREFACE, &headers(1), &frame(1_005, DATA, 0, 1, &message)].concat();
    let start = b"\x7f\xff\xff\xff\0\x03\0\0user\0eve\0\0".to_vec();
    let header = [b"GET /livez HTTP/1.1\r\nX-Long: ".as_slice(), &[b'x'; 1 << 20]].concat();
    [long, message, start, header]
}

/// Reads the counters of closed connections from the node's metrics.
async fn closed_by_node(http: &str) -> Result<Vec<(String, u64)>> {
    let mut stream = TcpStream::connect(http).await?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n").await?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await?;
    let lines = text.lines().filter_map(|line| {
        let line = line.strip_prefix("alluvium_connections_turned_away{")?;
        let (labels, count) = line.split_once("} ")?;
        let words = labels.split('"').skip(1).step_by(2).collect::<Vec<_>>();
        Some((words.join(" "), count.parse().ok()?))
    });
    let counts: Vec<(String, u64)> = lines.collect();
    ensure!(!counts.is_empty(), "the metrics have no connection counters:\n{text}");
    Ok(counts.into_iter().filter(|(_, count)| 0 < *count).collect())
}

/// Markdown header for [`HostileReport::result_line`].
pub const RESULT_HEADER: &str = "\
| concurrent connections | opened | seconds | queries before / during | \
p99 before / during, ms | memory before / peak, MiB |
|---|---|---|---|---|---|";

impl HostileReport {
    /// Checks the properties that hold however busy the machine is.
    pub fn check(&self) -> Result<()> {
        let grown = self.memory_max.saturating_sub(self.memory_before);
        ensure!(grown < MEMORY_BYTES_MAX, "memory grew by {} MiB", grown >> 20);
        let is_counted =
            |reason: &str| self.closed_by_node.iter().any(|(what, _)| what.ends_with(reason));
        for reason in ["slow", "handshake"] {
            ensure!(is_counted(reason), "{reason} is not counted: {:?}", self.closed_by_node);
        }
        Ok(())
    }

    /// Checks that the client's p99 latency at most doubled. Requires an otherwise idle machine.
    pub fn check_latency(&mut self) -> Result<()> {
        let (alone, attacked) = (self.alone.quantile_ms(0.99), self.attacked.quantile_ms(0.99));
        if 2.0 * alone < attacked {
            bail!("p99 went from {alone:.1} ms to {attacked:.1} ms, more than double");
        }
        Ok(())
    }

    /// Formats the report as a table row for docs/BENCHMARKS.md.
    pub fn result_line(&mut self, options: &HostileOptions) -> String {
        let (alone, attacked) = (self.alone.quantile_ms(0.99), self.attacked.quantile_ms(0.99));
        format!(
            "| {} | {} | {} | {} / {} | {alone:.1} / {attacked:.1} | {} / {} |",
            options.connections,
            self.made,
            options.attack.as_secs(),
            self.alone.count(),
            self.attacked.count(),
            self.memory_before >> 20,
            self.memory_max >> 20,
        )
    }
}
