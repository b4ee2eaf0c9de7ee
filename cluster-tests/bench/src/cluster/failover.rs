//! Write unavailability after a partition's owner is killed, with small and large view state. Every
//! replica maintains the views, so the new owner has no state to fetch.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_e2e::client::{Client, ConnectOptions, json_request};
use cluster_e2e::cluster::Cluster;
use cluster_e2e::measure::Latencies;
use cluster_e2e::views::ViewCase;

use super::{ClusterOptions, NOISE_BYTES, WAIT_MAX, create_noise_stream, send_noise};
use crate::report::Table;

const STREAM: &str = "state";
const PARTITIONS: u32 = 3;

/// Timeout for three nodes on shared cores to fold a view of several GB.
const FOLD_WAIT_MAX: Duration = Duration::from_secs(900);

/// Rows to send before waiting for the view to catch up.
const STEP_ROWS: u64 = 250_000;

/// Retry interval, and the timeout for each attempt.
const TRY: Duration = Duration::from_millis(10);
const TRY_WAIT_MAX: Duration = Duration::from_millis(500);

pub async fn run(options: &ClusterOptions) -> Result<()> {
    let head = [
        "state on each node, MB",
        "kills",
        "writable again, p50 ms",
        "p99",
        "max",
        "view readable again, p50 ms",
        "max",
        "restart until ready, max ms",
    ];
    let mut table =
        Table::new("Failover after an owner is killed: three nodes, three replicas", &head);
    for &mib in &options.state_mib {
        let cells = with_state(options, mib).await?;
        table.row(cells);
    }
    table.print();
    Ok(())
}

async fn with_state(options: &ClusterOptions, mib: u64) -> Result<Vec<String>> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    let client = cluster.client(0).await?;
    // A short retention drops the folded events, which would otherwise double the disk use.
    client.query(&create_noise_stream(STREAM, PARTITIONS, "5 seconds")).await?;
    let query = format!("SELECT key, count(*) AS n, min(note) AS note FROM {STREAM} GROUP BY key");
    let view = ViewCase::new("by_key", query);
    client.query(&view.create()).await?;
    let rows = (mib << 20) / u64::try_from(NOISE_BYTES)?;
    for first in (0..rows).step_by(usize::try_from(STEP_ROWS)?) {
        send_noise(&cluster, STREAM, first..rows.min(first + STEP_ROWS)).await?;
        wait_folded(&cluster, &view).await?;
        eprintln!("  {} of {rows} groups", rows.min(first + STEP_ROWS));
    }
    let groups = "SELECT CAST(sum(groups) AS BIGINT) FROM system.views WHERE view = 'by_key'";
    let groups = u64::try_from(client.query(groups).await?.single()?)?;
    ensure!(groups == rows, "{rows} keys were sent, and the view has {groups} groups");
    // Estimate the state from its strings, because `state_bytes` counts only memory.
    let bytes = groups * u64::try_from(NOISE_BYTES)?;
    let keys = keys(&client).await?;
    let (mut writable, mut readable) = (Latencies::default(), Latencies::default());
    let mut restarts = Latencies::default();
    for kill in 0..options.kills {
        let owners = cluster.wait_owned(STREAM, PARTITIONS, WAIT_MAX).await?;
        let victim = owners[&(u32::try_from(kill)? % PARTITIONS)];
        let lost = owners.iter().filter(|(_, owner)| **owner == victim);
        let lost: Vec<i64> = lost.map(|(partition, _)| keys[partition]).collect();
        // Kill at the worst time, consistently: just after the followers heard from the owner. The
        // followers of a hibernating group would take over sooner.
        write_all(&cluster, &lost).await?;
        // Measure from the signal, because a process with much memory takes up to a second to exit.
        let since = Instant::now();
        cluster.kill(victim).await?;
        write_all(&cluster, &lost).await?;
        let took = since.elapsed();
        writable.add(took);
        for key in &lost {
            read(&cluster, *key).await?;
        }
        readable.add(since.elapsed());
        cluster.restart_dead().await?;
        restarts.add(cluster.node(victim).started_in);
        cluster.wait_ready().await?;
        wait_folded(&cluster, &view).await?;
        eprintln!("  kill {} of {}: writable again after {took:.2?}", kill + 1, options.kills);
    }
    let at = |latencies: &mut Latencies, share| format!("{:.0}", latencies.quantile_ms(share));
    Ok(vec![
        format!("{:.0}", bytes as f64 / 1e6),
        options.kills.to_string(),
        at(&mut writable, 0.5),
        at(&mut writable, 0.99),
        at(&mut writable, 1.0),
        at(&mut readable, 0.5),
        at(&mut readable, 1.0),
        at(&mut restarts, 1.0),
    ])
}

async fn wait_folded(cluster: &Cluster, view: &ViewCase) -> Result<()> {
    for node in cluster.running() {
        let folded = view.wait(&cluster.client(node).await?, FOLD_WAIT_MAX).await;
        folded.with_context(|| cluster.name(node))?;
    }
    Ok(())
}

/// Finds a key for each partition.
async fn keys(client: &Client) -> Result<BTreeMap<u32, i64>> {
    let mut keys = BTreeMap::new();
    for key in 0..1_000 {
        let response = client.append(row(key)).await?;
        let taken = response.partitions.iter().filter(|part| part.first < part.end);
        keys.extend(taken.map(|part| (part.partition, key)));
        if keys.len() == usize::try_from(PARTITIONS)? {
            return Ok(keys);
        }
    }
    anyhow::bail!("1,000 keys do not reach {PARTITIONS} partitions: {keys:?}")
}

fn row(key: i64) -> alluvium_proto::v1::AppendRequest {
    json_request(STREAM, None, format!("{{\"key\":{key},\"note\":\"probe\"}}\n"))
}

/// Writes each key, retrying on the live nodes in turn until it is acknowledged.
async fn write_all(cluster: &Cluster, keys: &[i64]) -> Result<()> {
    for key in keys {
        retry(cluster, async |client| client.append(row(*key)).await.is_ok()).await?;
    }
    Ok(())
}

/// Queries the view, retrying until it succeeds.
async fn read(cluster: &Cluster, key: i64) -> Result<()> {
    let sql = format!("SELECT n FROM by_key WHERE key = {key}");
    retry(cluster, async |client| client.query(&sql).await.is_ok()).await
}

async fn retry(cluster: &Cluster, done: impl AsyncFn(Client) -> bool) -> Result<()> {
    let reach =
        ConnectOptions { connect_wait_max: TRY_WAIT_MAX, call_wait_max: TRY_WAIT_MAX, from: None };
    let deadline = Instant::now() + WAIT_MAX;
    let mut ticks = tokio::time::interval(TRY);
    while Instant::now() < deadline {
        for node in cluster.running() {
            ticks.tick().await;
            let address = &cluster.addresses(node).client;
            let Ok(client) = Client::connect_with(address, &reach).await else { continue };
            if done(client).await {
                return Ok(());
            }
        }
    }
    anyhow::bail!("no attempt succeeded within {WAIT_MAX:?}")
}
