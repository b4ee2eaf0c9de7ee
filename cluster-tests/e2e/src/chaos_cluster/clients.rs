//! Producers and readers that fail over between nodes.
//!
//! A producer that loses its node connects to another and resends its unacknowledged batches. A
//! reader queries random nodes. A missing result is tolerated during faults; a wrong one is a
//! violation.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::checks::Workload;
use crate::client::{CALL_WAIT_MAX, Client, ConnectOptions, QueryResult};
use crate::cluster::{Cluster, Side, status};
use crate::history::ReadResult;
use crate::load::{LoadState, Mode, Producer, RunOutcome, Until};

/// Number of producers, each with its own name and sequence.
pub const PRODUCERS: u32 = 8;

/// Number of readers.
pub const READERS: u32 = 4;

/// Delay before a producer tries another node.
const RETRY: Duration = Duration::from_millis(20);

/// Interval between one reader's queries. The nodes may share just two cores with the clients.
const READ_EVERY: Duration = Duration::from_millis(100);

/// Interval at which the rate limiter releases rows.
const PACE: Duration = Duration::from_millis(10);

/// Burst limit in rows, so that producers do not catch up after a fault.
const WAITING_ROWS_MAX: usize = 4_000;

/// The producers and readers of one stream.
pub struct Clients {
    targets: Arc<Targets>,
    work: Workload,
    shared: Arc<LoadState>,
    resting: Vec<Producer>,
    tasks: JoinSet<Option<Producer>>,
    pacer: Option<tokio::task::JoinHandle<()>>,
}

/// Client addresses by node index, and the connection options for each side of a network partition.
struct Targets {
    nodes: Mutex<BTreeMap<usize, String>>,
    near: ConnectOptions,
    far: ConnectOptions,
}

impl Targets {
    fn reach(&self, side: Side) -> &ConnectOptions {
        match side {
            Side::Near => &self.near,
            Side::Far => &self.far,
        }
    }

    /// Picks a random node.
    fn draw(&self, rng: &mut ChaCha8Rng) -> (usize, String) {
        let nodes = self.nodes.lock().expect("the target lock is not poisoned");
        let (node, address) = nodes.iter().choose(rng).expect("there is at least one node");
        (*node, address.clone())
    }

    /// Opens a connection. A failure returns `None`, and is a violation unless a fault is expected.
    async fn connect(&self, address: &str, side: Side, shared: &LoadState) -> Option<Client> {
        let reach = self.reach(side);
        let connected = Client::connect_with(address, reach);
        // A paused node accepts TCP connections but never responds.
        match tokio::time::timeout(reach.connect_wait_max, connected).await {
            Ok(Ok(client)) => return Some(client),
            Ok(Err(error)) if !shared.expects_faults() => shared.violation(format!("{error:#}")),
            Err(_) if !shared.expects_faults() => {
                shared.violation(format!("connecting to {address} timed out"))
            }
            Ok(Err(_)) | Err(_) => {}
        }
        None
    }
}

impl Clients {
    /// Creates idle clients and starts recording a history.
    pub fn new(cluster: &Cluster, work: &Workload, shared: Arc<LoadState>) -> Clients {
        shared.begin_history();
        let (near, far) = (cluster.reach(Side::Near), cluster.reach(Side::Far));
        let modes = (0..PRODUCERS).map(|number| match number % 2 {
            0 => Mode::Unary,
            _ => Mode::Pipelined { window: u64::from(1 + number) },
        });
        let producers = (0..).zip(modes);
        let producers = producers.map(|(number, mode)| Producer::new(number, mode, &work.stream));
        let targets = Arc::new(Targets { nodes: Mutex::default(), near, far });
        let (work, tasks) = (work.clone(), JoinSet::new());
        let clients =
            Clients { targets, work, shared, resting: producers.collect(), tasks, pacer: None };
        clients.go_to(cluster, 0..cluster.len());
        clients
    }

    /// Creates clients for a run without faults. They use the long call timeout instead of failing
    /// over early.
    pub fn without_failover(cluster: &Cluster, work: &Workload, shared: Arc<LoadState>) -> Clients {
        let mut clients = Clients::new(cluster, work, shared);
        let without_failover =
            |side| ConnectOptions { call_wait_max: CALL_WAIT_MAX, ..cluster.reach(side) };
        let (near, far) = (without_failover(Side::Near), without_failover(Side::Far));
        clients.targets = Arc::new(Targets { nodes: Mutex::default(), near, far });
        clients.go_to(cluster, 0..cluster.len());
        clients
    }

    /// Directs readers to these nodes at once, and producers when they next connect.
    pub fn go_to(&self, cluster: &Cluster, nodes: impl IntoIterator<Item = usize>) {
        let nodes = nodes.into_iter().map(|node| (node, cluster.addresses(node).client.clone()));
        let mut targets = self.targets.nodes.lock().expect("the target lock is not poisoned");
        *targets = nodes.collect();
    }

    /// Returns the shared load state.
    pub fn shared(&self) -> &Arc<LoadState> {
        &self.shared
    }

    /// Starts the producers, at `rate` rows per second in total, and the readers.
    pub fn start(&mut self, rate: usize, seed: u64) -> Result<()> {
        if !self.tasks.is_empty() {
            bail!("the clients are already running");
        }
        self.shared.set_ending(false);
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        for producer in std::mem::take(&mut self.resting) {
            let rng = ChaCha8Rng::from_rng(&mut rng);
            self.tasks.spawn(produce(producer, self.targets.clone(), self.shared.clone(), rng));
        }
        for number in 0..READERS {
            let reader = Reader {
                side: if number == 0 { Side::Far } else { Side::Near },
                targets: self.targets.clone(),
                connections: BTreeMap::new(),
                work: self.work.clone(),
                shared: self.shared.clone(),
                rng: ChaCha8Rng::from_rng(&mut rng),
            };
            self.tasks.spawn(reader.run());
        }
        let shared = self.shared.clone();
        self.pacer = Some(tokio::spawn(async move {
            let mut ticks = tokio::time::interval(PACE);
            loop {
                ticks.tick().await;
                shared.allow(rate.div_ceil(100), WAITING_ROWS_MAX);
            }
        }));
        Ok(())
    }

    /// Waits until `rows` more rows are acknowledged.
    pub async fn wait_rows(&self, rows: u64, wait_max: Duration) -> Result<()> {
        let mut acked = self.shared.watch_acked_rows();
        let enough = *acked.borrow() + rows;
        let waited = tokio::time::timeout(wait_max, acked.wait_for(|rows| enough <= *rows)).await;
        let waited = waited.with_context(|| {
            // A producer stops after an invalid response, which may explain the timeout.
            let violations = self.shared.ledger().violations.clone();
            format!("{rows} rows were not acked within {wait_max:?}; violations: {violations:#?}")
        });
        waited?.context("all producers have stopped")?;
        Ok(())
    }

    /// Waits until all `partitions` have accepted events sent after `since`. Returns the time that
    /// took.
    pub async fn wait_written(
        &self,
        partitions: &[u32],
        since: Instant,
        wait_max: Duration,
    ) -> Result<Duration> {
        let looked = status::poll(wait_max, async || {
            let ledger = self.shared.ledger();
            let history = ledger.history.as_ref().context("no history is being recorded")?;
            Ok(history.writable_at(partitions, since))
        });
        let written = looked
            .await
            .with_context(|| format!("partitions accepted no writes: {partitions:?}"))?;
        Ok(written.duration_since(since))
    }

    /// Stops the clients, after the producers' pending batches are acknowledged.
    pub async fn end(&mut self, wait_max: Duration) -> Result<()> {
        self.shared.set_ending(true);
        let mut tasks = std::mem::take(&mut self.tasks);
        let ended = tokio::time::timeout(wait_max, async {
            let mut back = Vec::new();
            while let Some(task) = tasks.join_next().await {
                back.extend(task?);
            }
            Ok::<_, anyhow::Error>(back)
        });
        let ended = ended.await.context("a client did not stop");
        if let Some(pacer) = self.pacer.take() {
            pacer.abort();
        }
        self.resting = ended??;
        self.resting.sort_by_key(Producer::number);
        Ok(())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        if let Some(pacer) = &self.pacer {
            pacer.abort();
        }
    }
}

/// Produces until the load is stopped and all pending batches are acknowledged.
async fn produce(
    mut producer: Producer,
    targets: Arc<Targets>,
    shared: Arc<LoadState>,
    mut rng: ChaCha8Rng,
) -> Option<Producer> {
    let side = if producer.number() % 4 == 3 { Side::Far } else { Side::Near };
    let mut retry = tokio::time::interval(RETRY);
    retry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        retry.tick().await;
        let (_, address) = targets.draw(&mut rng);
        let Some(client) = targets.connect(&address, side, &shared).await else { continue };
        match producer.run(&client, &shared, Until::Stopped).await {
            RunOutcome::Lost => {}
            RunOutcome::Settled | RunOutcome::Wrong => return Some(producer),
        }
    }
}

/// A client that sends random queries to random nodes.
struct Reader {
    side: Side,
    targets: Arc<Targets>,
    connections: BTreeMap<usize, Client>,
    work: Workload,
    shared: Arc<LoadState>,
    rng: ChaCha8Rng,
}

/// The kinds of query that a reader sends.
#[derive(Clone, Copy, Debug)]
enum Query {
    /// All producers, from the stream.
    Stream,
    /// One producer, from the stream.
    Producer(u32),
    /// All producers, from the view.
    View,
}

impl Reader {
    async fn run(mut self) -> Option<Producer> {
        let mut ticks = tokio::time::interval(READ_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.shared.is_ending() {
            ticks.tick().await;
            let (node, address) = self.targets.draw(&mut self.rng);
            let query = match self.rng.random_range(0..3) {
                0 => Query::Producer(self.rng.random_range(0..PRODUCERS)),
                1 => Query::View,
                _ => Query::Stream,
            };
            let client = match self.connections.remove(&node) {
                Some(client) => client,
                None => match self.targets.connect(&address, self.side, &self.shared).await {
                    Some(client) => client,
                    None => continue,
                },
            };
            if self.read(&client, node, query).await {
                self.connections.insert(node, client);
            }
        }
        None
    }

    /// Runs a query and records its result. Returns true if the connection can be reused.
    async fn read(&self, client: &Client, node: usize, query: Query) -> bool {
        let read = self.history(|history| history.read_began());
        let result = match client.query(&self.sql(query)).await {
            Ok(result) => result,
            Err(status) => {
                let what = format!("{query:?} read on n{}", node + 1);
                self.shared.record_failure(&status, &what);
                return false;
            }
        };
        match self.seen(&result, node, query) {
            Ok(seen) => self.history(|history| history.read_ended(read, seen)),
            Err(error) => {
                let text = format!("n{} sent a malformed {query:?} result: {error:#}", node + 1);
                self.shared.violation(text);
            }
        }
        true
    }

    fn history<T>(&self, enter: impl FnOnce(&mut crate::history::History) -> T) -> T {
        let mut ledger = self.shared.ledger();
        enter(ledger.history.as_mut().expect("a cluster's ledger keeps a history"))
    }

    fn sql(&self, query: Query) -> String {
        let Workload { stream, .. } = &self.work;
        let counts = format!("SELECT producer, count(*), max(sequence) FROM {stream}");
        match query {
            Query::Stream => format!("{counts} GROUP BY producer"),
            Query::Producer(number) => {
                format!("{counts} WHERE producer = {number} GROUP BY producer")
            }
            Query::View => format!("SELECT producer, n, last FROM {}", self.work.by_producer()),
        }
    }

    fn seen(&self, result: &QueryResult, node: usize, query: Query) -> Result<ReadResult> {
        let mut seen =
            ReadResult { by: format!("{query:?} read on n{}", node + 1), ..ReadResult::default() };
        seen.only = match query {
            Query::Producer(number) => Some(number),
            Query::Stream | Query::View => None,
        };
        for [producer, rows, last] in result.integer_rows()? {
            let found = (u64::try_from(rows)?, u64::try_from(last)?);
            seen.producers.insert(u32::try_from(producer)?, found);
        }
        let frontier = result.as_of(&self.work.stream)?;
        seen.frontier = frontier.offsets.iter().map(|(part, end)| (*part, *end)).collect();
        Ok(seen)
    }
}
