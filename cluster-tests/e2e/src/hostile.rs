//! Connections that mean harm, beside a client that does not.
//!
//! Each of them breaks off, dawdles, floods or lies about lengths, is ended by the node or by
//! itself, and comes again. The client asks one question after the other, now and then over a new
//! connection, and must notice nothing. All of it stays on loopback, and is bounded in number and
//! time.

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
use crate::http2::{DATA, GREETING, frame, headers, resets};
use crate::measure::{self, Latencies};
use crate::node::{Addresses, Node, NodeOptions, binary};

/// Between two connections of one attacker: a thousand of them make some thousand a second.
const PAUSE: Duration = Duration::from_millis(200);

/// Between two bytes of one that dawdles.
const DAWDLE: Duration = Duration::from_millis(500);

/// What a node may take for a thousand connections and their first words.
const MEMORY_BYTES_MAX: u64 = 256 << 20;

/// What the client asks.
const QUESTION: &str = "SELECT team, count(*) AS n FROM asked GROUP BY team ORDER BY team";

/// How the others attack.
#[derive(Clone, Debug)]
pub struct HostileOptions {
    /// Connections at one time.
    pub connections: usize,
    /// How long they attack.
    pub attack: Duration,
    /// How long the client asks before that, alone.
    pub alone: Duration,
    /// Whether attackers compete with node and client for processors. Otherwise they take what
    /// these leave, as the nearest thing to machines of their own; [`HostileReport::made`] tells
    /// whether that was enough.
    pub competing: bool,
}

/// What came of it.
#[derive(Debug)]
pub struct HostileReport {
    /// Answers before the attack.
    pub alone: Latencies,
    /// Answers meanwhile.
    pub attacked: Latencies,
    /// Hostile connections that were made.
    pub made: u64,
    /// Resident memory before, in bytes.
    pub memory_before: u64,
    /// The most meanwhile.
    pub memory_max: u64,
    /// What the node says of connections that it ended, by door and reason.
    pub turned_away: Vec<(String, u64)>,
}

/// One way of doing harm.
#[derive(Clone, Copy, Debug)]
enum Attack {
    /// Headers of a request, a byte at a time.
    SlowHeaders,
    /// The first half of an encrypted greeting.
    HalfTls,
    /// Nothing at all.
    Silence,
    /// Calls that are taken back at once, and connections that are.
    Resets,
    /// Lengths far beyond any limit.
    HugeFrames,
}

const ATTACKS: [Attack; 5] =
    [Attack::SlowHeaders, Attack::HalfTls, Attack::Silence, Attack::Resets, Attack::HugeFrames];

/// Made once: attackers share the node's processors, and to make these takes them twice as long as
/// the whole attack takes the node.
static RESETS: LazyLock<Vec<u8>> = LazyLock::new(|| resets(1_000));
static LIES: LazyLock<[Vec<u8>; 4]> = LazyLock::new(huge);

/// Starts a node and attacks it.
pub async fn run(options: &HostileOptions, say: &mut dyn FnMut(&str)) -> Result<HostileReport> {
    let certificates = tempfile::tempdir()?;
    let node = node(certificates.path()).await?;
    let addresses = node.addresses()?.clone();
    let client = node.client().await?;
    client.query("CREATE STREAM asked (team BIGINT, points BIGINT)").await?;
    client.query("INSERT INTO asked VALUES (1, 10), (2, 20), (1, 30)").await?;
    // The first questions make plans and threads that later ones find.
    ask(&addresses, options.alone / 4).await?;
    let alone = ask(&addresses, options.alone).await?;
    let memory_before = measure::resident_bytes(node.pid()?)?;
    say(&format!("{} answers without others", alone.count()));
    let until = Instant::now() + options.attack;
    let (asked, attacked) = (options.clone(), addresses.clone());
    let attackers = std::thread::spawn(move || attack_all(&asked, &attacked, until));
    let watched = watch(node.pid()?, until);
    let (attacked, memory_max) = tokio::try_join!(ask(&addresses, options.attack), watched)?;
    let made = tokio::task::spawn_blocking(|| attackers.join().expect("none panics")).await??;
    let turned_away = turned_away(&addresses.http).await?;
    Ok(HostileReport { alone, attacked, made, memory_before, memory_max, turned_away })
}

/// One whose door for other nodes is encrypted, and those for clients are not.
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

/// Asks from a thread of its own, where it waits for nothing but the node.
async fn ask(addresses: &Addresses, length: Duration) -> Result<Latencies> {
    let addresses = addresses.clone();
    let asked = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(ask_here(&addresses, length))
    });
    asked.await?
}

/// Asks one question after the other; every sixteenth over a new connection, whose making counts.
async fn ask_here(addresses: &Addresses, length: Duration) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    let begun = Instant::now();
    let mut client = Client::connect(&addresses.client).await?;
    while begun.elapsed() < length {
        let asked = Instant::now();
        if latencies.count() % 16 == 15 {
            client = Client::connect(&addresses.client).await?;
        }
        let answer = client.query(QUESTION).await?;
        latencies.add(asked.elapsed());
        ensure!(answer.lines()? == ["1|2", "2|1"], "a wrong answer: {:?}", answer.lines()?);
    }
    Ok(latencies)
}

/// The most memory that the process has until then.
async fn watch(pid: u32, until: Instant) -> Result<u64> {
    let mut looks = tokio::time::interval(Duration::from_millis(50));
    let mut most = 0;
    while Instant::now() < until {
        looks.tick().await;
        most = most.max(measure::resident_bytes(pid)?);
    }
    Ok(most)
}

/// All attackers, on this thread; how often they came.
#[allow(unsafe_code, reason = "no wrapper of this call is in the tree")]
fn attack_all(options: &HostileOptions, addresses: &Addresses, until: Instant) -> Result<u64> {
    if !options.competing {
        let none = sched_param { sched_priority: 0 };
        // SAFETY: the call only reads `none`, which outlives it. The thread 0 is the calling one.
        Errno::result(unsafe { sched_setscheduler(0, SCHED_IDLE, &raw const none) })?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let one = |number| attack(ATTACKS[number % ATTACKS.len()], number, addresses.clone(), until);
    let all = async { (0..options.connections).map(one).collect::<JoinSet<_>>().join_all().await };
    Ok(runtime.block_on(all).into_iter().sum())
}

/// Comes again and again; how often it came.
async fn attack(attack: Attack, number: usize, addresses: Addresses, until: Instant) -> u64 {
    // Out of step, as machines are: else the client waits while this process makes hundreds of
    // connections in one go, and has the node to itself in between.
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
        // That the node ends the connection is what is hoped for.
        let _ = timeout(left, once(attack, number, &addresses)).await;
        made += 1;
    }
}

async fn once(attack: Attack, number: usize, addresses: &Addresses) -> std::io::Result<()> {
    let Addresses { client, peer, http, pg } = addresses;
    match attack {
        Attack::SlowHeaders => {
            let mut stream = TcpStream::connect(http).await?;
            let mut pace = tokio::time::interval(DAWDLE);
            for byte in b"GET /livez HTTP/1.1\r\nX-Long: ".iter().chain([b'x'].iter().cycle()) {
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
            to_the_end(stream).await
        }
        Attack::Silence => {
            let doors = [client, peer, http, pg];
            to_the_end(TcpStream::connect(doors[number / ATTACKS.len() % doors.len()]).await?).await
        }
        Attack::Resets if number.is_multiple_of(2) => {
            let stream = TcpStream::connect(client).await?;
            stream.set_zero_linger()
        }
        Attack::Resets => {
            let mut stream = TcpStream::connect(client).await?;
            stream.write_all(GREETING).await?;
            stream.write_all(&RESETS).await?;
            to_the_end(stream).await
        }
        Attack::HugeFrames => {
            let lie = number / ATTACKS.len() % LIES.len();
            let mut stream = TcpStream::connect([client, client, pg, http][lie]).await?;
            stream.write_all(&LIES[lie]).await?;
            to_the_end(stream).await
        }
    }
}

/// Reads until the node ends the connection.
pub async fn to_the_end(mut stream: TcpStream) -> std::io::Result<()> {
    let mut buffer = [0; 1_024];
    while stream.read(&mut buffer).await? != 0 {}
    Ok(())
}

/// A frame, a message of gRPC, a start-up message and headers, each longer
/// than is ever taken.
fn huge() -> [Vec<u8>; 4] {
    let long = [GREETING, &frame(0xff_ffff, DATA, 0, 1, &[b'x'; 16_000])].concat();
    let message = [b"\0\xff\xff\xff\xff".as_slice(), &[b'x'; 1_000]].concat();
    let message = [GREETING, &headers(1), &frame(1_005, DATA, 0, 1, &message)].concat();
    let start = b"\x7f\xff\xff\xff\0\x03\0\0user\0eve\0\0".to_vec();
    let header = [b"GET /livez HTTP/1.1\r\nX-Long: ".as_slice(), &[b'x'; 1 << 20]].concat();
    [long, message, start, header]
}

/// What the node counted.
async fn turned_away(http: &str) -> Result<Vec<(String, u64)>> {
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
    ensure!(!counts.is_empty(), "the metrics say nothing of connections:\n{text}");
    Ok(counts.into_iter().filter(|(_, count)| 0 < *count).collect())
}

/// Names the columns of [`HostileReport::result_line`].
pub const RESULT_HEAD: &str = "\
| connections at a time | made | seconds | answers alone / attacked | p99 alone / attacked, ms | memory before / most, MiB |
|---|---|---|---|---|---|";

impl HostileReport {
    /// What holds on any machine, however busy.
    pub fn check(&self) -> Result<()> {
        let grown = self.memory_max.saturating_sub(self.memory_before);
        ensure!(grown < MEMORY_BYTES_MAX, "memory grew by {} MiB", grown >> 20);
        let is_counted =
            |reason: &str| self.turned_away.iter().any(|(what, _)| what.ends_with(reason));
        for reason in ["slow", "handshake"] {
            ensure!(is_counted(reason), "{reason} is not counted: {:?}", self.turned_away);
        }
        Ok(())
    }

    /// That the client hardly noticed: for a machine with nothing else to do.
    pub fn check_latency(&mut self) -> Result<()> {
        let (alone, attacked) = (self.alone.quantile_ms(0.99), self.attacked.quantile_ms(0.99));
        if 2.0 * alone < attacked {
            bail!(
                "p99 went from {alone:.1} ms to {attacked:.1} ms, which is more than twice as much"
            );
        }
        Ok(())
    }

    /// One row for docs/BENCHMARKS.md.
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
