//! Three nodes, one of which is degraded by a full disk, a slow disk or a jumping clock. The
//! cluster stays available, loses nothing and converges afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_e2e::chaos_cluster::checks::{self, Workload};
use cluster_e2e::chaos_cluster::clients::Clients;
use cluster_e2e::client::{Client, json_request};
use cluster_e2e::cluster::{Cluster, status};
use cluster_e2e::fake_clock::FakeClock;
use cluster_e2e::load::LoadState;
use cluster_e2e::slow_disk::SlowDisk;
use cluster_e2e::small_disk::SmallDisk;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

const SEED: u64 = 20_261_123;

/// Timeout for each wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

const PARTITIONS: u32 = 6;

/// Rows per second, and rows between two changes.
const RATE: usize = 3_000;
const BETWEEN: u64 = 3_000;

/// Index of the degraded node.
const VICTIM: usize = 1;

/// A cluster under load.
struct Scenario {
    cluster: Cluster,
    work: Workload,
    shared: Arc<LoadState>,
    clients: Clients,
}

impl Scenario {
    /// Starts the load on three nodes. Unless `calls_may_fail`, every failed call is a violation.
    async fn begin(cluster: Cluster, stream: &str, calls_may_fail: bool) -> Result<Scenario> {
        eprintln!("seed {SEED}");
        let work = Workload::new(stream, PARTITIONS);
        work.create(&cluster.client(0).await?).await?;
        cluster.wait_balanced(stream, PARTITIONS, &[0, 1, 2], WAIT_MAX).await?;
        let shared = LoadState::paced();
        shared.set_faults_expected(calls_may_fail);
        let mut clients = Clients::new(&cluster, &work, shared.clone());
        clients.start(RATE, SEED)?;
        clients.wait_rows(BETWEEN, WAIT_MAX).await?;
        Ok(Scenario { cluster, work, shared, clients })
    }

    /// Waits until every partition has accepted events sent from now on. Returns the time that
    /// took.
    async fn write_everywhere(&self) -> Result<Duration> {
        let all: Vec<u32> = (0..PARTITIONS).collect();
        self.clients.wait_written(&all, Instant::now(), WAIT_MAX).await
    }

    /// Stops the load and checks that all nodes have converged.
    async fn end(mut self) -> Result<()> {
        self.cluster.wait_ready().await?;
        self.clients.wait_rows(BETWEEN, WAIT_MAX).await?;
        self.clients.end(WAIT_MAX).await?;
        let mut rng = ChaCha8Rng::seed_from_u64(SEED);
        checks::check(&self.cluster, &self.work, &self.shared, &mut rng).await?;
        eprintln!("{:?} acknowledged", self.shared.ledger().acked);
        let violations = std::mem::take(&mut self.shared.ledger().violations);
        ensure!(violations.is_empty(), "{violations:#?}\n{}", self.cluster.log_ends());
        Ok(())
    }
}

async fn three_nodes(settings: &[(&str, &str)], data_dir: &std::path::Path) -> Result<Cluster> {
    let mut cluster = Cluster::start(1, settings).await?;
    cluster.add(Some(data_dir)).await?;
    cluster.add(None).await?;
    Ok(cluster)
}

const SMALL_SEGMENTS: [(&str, &str); 1] = [("ALLUVIUM_SEGMENT_BYTES", "262144")];

/// Enough space for RocksDB's own files and the test's data.
const DISK_MIB: u64 = 160;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_full_disk_does_not_stop_the_cluster() {
    let disk = match SmallDisk::mount(DISK_MIB) {
        Ok(disk) => disk,
        Err(reason) => return crate::skip(&format!("full disk: {reason}")),
    };
    full_disk(&disk).await.unwrap();
}

async fn full_disk(disk: &SmallDisk) -> Result<()> {
    let cluster = three_nodes(&SMALL_SEGMENTS, &disk.dir().join("data")).await?;
    let mut scenario = Scenario::begin(cluster, "on_a_full_disk", true).await?;
    let ballast = disk.fill()?;
    let again = scenario.write_everywhere().await;
    let again = again.with_context(|| format!("disk full\n{}", scenario.cluster.log_ends()))?;
    eprintln!("every partition takes events {again:?} after the disk was full");
    scenario.clients.wait_rows(BETWEEN, WAIT_MAX).await?;

    std::fs::remove_file(ballast)?;
    if let Some(status) = scenario.cluster.node_mut(VICTIM).has_ended()? {
        eprintln!("the node with the full disk had ended: {status}");
        scenario.cluster.node_mut(VICTIM).wait_end(WAIT_MAX).await?;
        scenario.cluster.restart_dead().await?;
    }

    // A view whose checkpoint has met the full disk tries again only after some seconds.
    let resumed = status::poll(WAIT_MAX, async || {
        let client = scenario.cluster.client(VICTIM).await?;
        let parked = client.query("SELECT count(*) FROM system.views WHERE state LIKE 'parked%'");
        Ok((parked.await?.single()? == 0).then_some(()))
    });
    resumed
        .await
        .with_context(|| format!("a view stays parked\n{}", scenario.cluster.log_ends()))?;
    scenario.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_leave_an_overfull_disk_for_a_fourth_node() {
    let disk = match SmallDisk::mount(DISK_MIB) {
        Ok(disk) => disk,
        Err(reason) => return crate::skip(&format!("overfull disk: {reason}")),
    };
    overfull_disk(&disk).await.unwrap();
}

async fn overfull_disk(disk: &SmallDisk) -> Result<()> {
    let mut cluster = three_nodes(&[], &disk.dir().join("data")).await?;
    cluster.add(None).await?;
    let client = cluster.client(0).await?;
    let create = async |stream: &str| {
        let with = "PARTITION BY (n) WITH (partitions = 4)";
        client.query(&format!("CREATE STREAM {stream} (n BIGINT) {with}")).await
    };
    let is_held = async |stream| {
        anyhow::Ok(cluster.voters(stream).await?.values().flatten().any(|node| *node == VICTIM))
    };
    create("earlier").await?;
    let rows: String = (0..1_000).map(|n| format!("{{\"n\":{n}}}\n")).collect();
    client.append(json_request("earlier", None, rows)).await?;
    ensure!(is_held("earlier").await?, "the node holds replicas");
    // Leave too little space for an owner but enough for a follower.
    disk.fill_but((DISK_MIB << 20) / 25)?;
    create("later").await?;
    for stream in ["earlier", "later"] {
        let left = status::poll(WAIT_MAX, async || Ok((!is_held(stream).await?).then_some(())));
        left.await.with_context(|| format!("{stream} stays\n{}", cluster.log_ends()))?;
        let voters = cluster.voters(stream).await?;
        ensure!(voters.values().all(|nodes| nodes.len() == 3), "{stream}: {voters:?}");
    }
    let sum = client.query("SELECT CAST(sum(n) AS BIGINT) FROM earlier").await?.single()?;
    ensure!(sum == 499_500, "{sum}");
    Ok(())
}

/// A write limit below the rate at which the victim's logs grow.
const SLOW_BYTES_PER_SECOND: u64 = 128 << 10;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_slow_disk_does_not_stop_the_cluster() {
    let disk = match SlowDisk::mount(512) {
        Ok(disk) => disk,
        Err(reason) => return crate::skip(&format!("slow disk: {reason}")),
    };
    slow_disk(&disk).await.unwrap();
}

async fn slow_disk(disk: &SlowDisk) -> Result<()> {
    let limit = |bytes| disk.limit(bytes).map_err(anyhow::Error::msg);
    let cluster = three_nodes(&SMALL_SEGMENTS, &disk.dir().join("data")).await?;
    disk.add_process(cluster.node(VICTIM).pid()?)?;
    let scenario = Scenario::begin(cluster, "on_a_slow_disk", true).await?;
    let before = scenario.write_everywhere().await?;
    limit(Some(SLOW_BYTES_PER_SECOND))?;
    let mut worst = Duration::ZERO;
    for _ in 0..5 {
        scenario.clients.wait_rows(BETWEEN / 3, WAIT_MAX).await?;
        worst = worst.max(scenario.write_everywhere().await?);
    }
    eprintln!("a write everywhere took {before:?} before, {worst:?} at most on a slow disk");
    limit(None)?;
    scenario.end().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_jumps_changes_nothing() {
    let clock = match FakeClock::new() {
        Ok(clock) => clock,
        Err(reason) => return crate::skip(&format!("fake clock: {reason}")),
    };
    fake_clock(&clock).await.unwrap();
}

async fn fake_clock(clock: &FakeClock) -> Result<()> {
    let mut cluster = Cluster::start(1, &SMALL_SEGMENTS).await?;
    let victim = cluster.prepare(None)?;
    cluster.set(victim, clock.settings());
    cluster.join(victim).await?;
    cluster.add(None).await?;
    let scenario = Scenario::begin(cluster, "at_a_false_time", false).await?;
    let client = scenario.cluster.client(VICTIM).await?;
    let terms = terms(&client, &scenario.work.stream).await?;
    let own = u64::try_from(VICTIM)? + 1;
    ensure!(terms.values().any(|(owner, _)| *owner == own), "n{own} owns nothing: {terms:?}");
    for ahead in [3_600, -3_600, 86_400, 0] {
        clock.set(ahead)?;
        wait_clock(&client, ahead).await?;
        eprintln!("{ahead} s ahead, {:.1} s into the load", scenario.shared.seconds());
        scenario.clients.wait_rows(BETWEEN, WAIT_MAX).await?;
        scenario.write_everywhere().await?;
    }
    ensure!(terms == self::terms(&client, &scenario.work.stream).await?, "owners changed");
    scenario.end().await
}

/// Returns the owner and term of each partition.
async fn terms(client: &Client, stream: &str) -> Result<BTreeMap<i64, (u64, i64)>> {
    let result = client
        .query(&format!(
            "SELECT partition, owner, term FROM system.partitions WHERE stream = '{stream}'"
        ))
        .await?;
    let rows = result.integer_rows()?.into_iter();
    rows.map(|[partition, owner, term]| Ok((partition, (u64::try_from(owner)?, term)))).collect()
}

/// Waits until the node's clock is `ahead` seconds ahead, give or take a minute.
async fn wait_clock(client: &Client, ahead: i64) -> Result<()> {
    status::poll(WAIT_MAX, async || {
        let node_time = client.query("SELECT CAST(date_part('epoch', now()) AS BIGINT)").await?;
        let right = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
        let off = node_time.single()? - i64::try_from(right.as_secs())?;
        ensure!((off - ahead).abs() < 60, "it is {off} s ahead, not {ahead}");
        Ok(Some(()))
    })
    .await
}
