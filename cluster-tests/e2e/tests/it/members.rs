//! Nodes join, drain and leave under load, and no client notices.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster_e2e::chaos_cluster::checks::{self, Work};
use cluster_e2e::chaos_cluster::clients::Clients;
use cluster_e2e::client::json_request;
use cluster_e2e::cluster::{Cluster, status};
use cluster_e2e::history::History;
use cluster_e2e::load::Shared;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

const SEED: u64 = 20_261_122;

/// What is not there by then is not coming.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Of the stream that nodes come to share.
const PARTITIONS: u32 = 12;

/// Rows a second while nodes come and go.
const RATE: usize = 5_000;

/// Rows that are there before the second node is, and rows between two changes.
const HISTORY: u64 = 30_000;
const BETWEEN: u64 = 5_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_come_and_go_without_a_failed_request() {
    eprintln!("seed {SEED}");
    let mut cluster = Cluster::start(1, &[("ALLUVIUM_SEGMENT_BYTES", "262144")]).await.unwrap();
    let result = come_and_go(&mut cluster).await;
    let violations = result.unwrap_or_else(|error| panic!("{error:#}\n{}", cluster.log_ends()));
    assert_eq!(violations, Vec::<String>::new(), "{}", cluster.log_ends());
}

async fn come_and_go(cluster: &mut Cluster) -> anyhow::Result<Vec<String>> {
    let work = Work::new("shared", PARTITIONS);
    work.create(&cluster.client(0).await?).await?;
    // Nobody says that anything is being killed: every failed call is a violation.
    let shared = Shared::paced();
    let mut clients = Clients::patient(cluster, &work, shared.clone());
    clients.start(RATE, SEED)?;
    clients.wait_rows(HISTORY, WAIT_MAX).await?;

    let begun = Instant::now();
    cluster.add(None).await?;
    status::poll(WAIT_MAX, async || {
        let here = "SELECT count(*) FROM system.partitions WHERE state <> 'on other nodes'";
        let here = cluster.client(1).await?.query(here).await?.single()?;
        Ok((here == i64::from(PARTITIONS)).then_some(()))
    })
    .await?;
    cluster.add(None).await?;
    let all = [0, 1, 2];
    let left = WAIT_MAX.saturating_sub(begun.elapsed());
    cluster.wait_balanced(&work.stream, PARTITIONS, &all, left).await?;
    eprintln!("a third each after {:?}", begun.elapsed());
    cluster.wait_replicated(WAIT_MAX).await?;
    clients.go_to(cluster, all);
    clients.wait_rows(BETWEEN, WAIT_MAX).await?;

    let begun = Instant::now();
    cluster.command(0, &["node", "drain", "n3"]).await?;
    cluster.wait_balanced(&work.stream, PARTITIONS, &[0, 1], WAIT_MAX).await?;
    eprintln!("drained after {:?}", begun.elapsed());
    clients.wait_rows(BETWEEN, WAIT_MAX).await?;
    clients.go_to(cluster, [0, 1]);
    let given_up = |cluster: &Cluster| {
        [0, 1, 2].map(|node| cluster.node(node).log().matches("does without this replica").count())
    };
    let before = given_up(cluster);
    anyhow::ensure!(before == [0; 3], "replicas given up while nodes came: {before:?}");
    remove(cluster, 2).await?;
    let after = given_up(cluster);
    let only_who_left = before[..2] == after[..2] && before[2] < after[2];
    anyhow::ensure!(only_who_left, "replicas given up by each node: {before:?}, then {after:?}");
    clients.wait_rows(BETWEEN, WAIT_MAX).await?;
    clients.end(WAIT_MAX).await?;
    let mut rng = ChaCha8Rng::seed_from_u64(SEED);
    checks::check(cluster, &work, &shared, &mut rng).await?;
    let (asked, answered) = shared.ledger().history.as_ref().map_or((0, 0), History::reads);
    eprintln!("{answered} of {asked} reads answered, {:?} acknowledged", shared.ledger().acked);
    anyhow::ensure!(0 < answered, "no read was answered");
    let mut violations = std::mem::take(&mut shared.ledger().violations);
    if answered < asked {
        violations.push(format!("{answered} of {asked} reads were answered"));
    }
    Ok(violations)
}

/// Takes a node out of the cluster for good, and stops it.
async fn remove(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    let name = cluster.name(node);
    cluster.command(0, &["node", "decommission", &name]).await?;
    status::poll(WAIT_MAX, async || {
        let nodes = cluster.command(0, &["node", "list"]).await?;
        let line = nodes.lines().find(|line| line.contains(&name));
        let is_gone = line.is_none_or(|line| line.contains("removed"));
        anyhow::ensure!(is_gone, "the list says {line:?}");
        Ok(Some(()))
    })
    .await?;
    // By itself, since it has no place any more, or because it is told to, whichever comes first.
    const HAS_NO_PLACE: i32 = 4;
    let status = cluster.node_mut(node).terminate(WAIT_MAX).await?;
    let ends_well = status.success() || status.code() == Some(HAS_NO_PLACE);
    anyhow::ensure!(ends_well, "the removed node ends with {status}");
    Ok(())
}

/// A batch without a stamp cannot be sent again: were one of its parts refused, its sender would be
/// left in doubt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_append_is_refused_while_partitions_are_handed_over() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, &[]).await?;
    let client = cluster.client(0).await?;
    client.query("CREATE STREAM s (n BIGINT) PARTITION BY (n) WITH (partitions = 6)").await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    let rows: String = (0..30).map(|n| format!("{{\"n\":{n}}}\n")).collect();
    let is_done = AtomicBool::new(false);
    let append = async |node| {
        let (client, mut events) = (cluster.client(node).await?, 0);
        while !is_done.load(Ordering::Relaxed) {
            events += client.append(json_request("s", None, rows.clone())).await?.event_count;
        }
        anyhow::Ok(events)
    };
    let drain = async {
        for node in 0..3 {
            cluster.drain_and_activate(node).await?;
        }
        is_done.store(true, Ordering::Relaxed);
        Ok(())
    };
    let (first, second, third, ()) = tokio::try_join!(append(0), append(1), append(2), drain)?;
    let there = client.query("SELECT count(*) FROM s").await?.single()?;
    assert_eq!(u64::try_from(there)?, first + second + third);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_and_tables_tell_of_moves_snapshots_elections_and_lag() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(1, &[("ALLUVIUM_SEGMENT_BYTES", "65536")]).await?;
    let rises = async |cluster: &Cluster, node: usize, name: &str| {
        let http = &cluster.addresses(node).http;
        let look = async || Ok((0.0 < status::metric(http, name).await?).then_some(()));
        status::poll(WAIT_MAX, look).await.map_err(|error| error.context(name.to_owned()))
    };
    let client = cluster.client(0).await?;
    let insert = "INSERT INTO s SELECT value FROM generate_series(1, 100000)";
    client.query("CREATE STREAM s (n BIGINT) PARTITION BY (n) WITH (partitions = 6)").await?;
    client.query(insert).await?;
    rises(&cluster, 0, "alluvium_commit_latency_seconds_count").await?;
    rises(&cluster, 0, "alluvium_segments_cut").await?;
    let comes_to_say = async |sql: &str| {
        let look = async || Ok((0 < client.query(sql).await?.single()?).then_some(()));
        status::poll(WAIT_MAX, look).await.map_err(|error| error.context(sql.to_owned()))
    };
    cluster.add(None).await?;
    let moving = "SELECT count(*) FROM system.moves WHERE stream = 's' AND wanted LIKE '%3%' AND \
                  replicas NOT LIKE '%3%'";
    tokio::try_join!(cluster.add(None), comes_to_say(moving))?;
    rises(&cluster, 2, "alluvium_snapshot_bytes_total").await?;
    rises(&cluster, 2, "alluvium_elections_won_total").await?;
    cluster.wait_balanced("s", 6, &[0, 1, 2], WAIT_MAX).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    comes_to_say("SELECT 1 - count(*) FROM system.moves").await?;
    cluster.kill(2).await?;
    client.query(insert).await?;
    comes_to_say("SELECT count(*) FROM system.partitions WHERE owner = 1 AND 0 < lag").await?;
    rises(&cluster, 0, "alluvium_replica_lag_entries").await
}
