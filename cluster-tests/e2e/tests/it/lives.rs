//! Nodes that stop, stay away, or come back with less than they had.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::client::json_request;
use cluster_e2e::cluster::{Cluster, status};
use cluster_e2e::rolling;
use tonic::Code;

/// What is not there by then is not coming.
const WAIT_MAX: Duration = Duration::from_secs(60);

const PARTITIONS: u32 = 6;

const HAS_NO_PLACE: i32 = 4;

const INSERT: &str = "INSERT INTO s SELECT value FROM generate_series(1, 100)";

async fn with_stream(nodes: usize, settings: &[(&str, &str)]) -> Result<Cluster> {
    let cluster = Cluster::start(nodes, settings).await?;
    let client = cluster.client(0).await?;
    let create = "CREATE STREAM s (n BIGINT) PARTITION BY (n)";
    client.query(&format!("{create} WITH (partitions = {PARTITIONS})")).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    client.query(INSERT).await?;
    Ok(cluster)
}

async fn count(cluster: &Cluster, node: usize) -> Result<i64> {
    let look = async || cluster.client(node).await?.query("SELECT count(*) FROM s").await?.single();
    status::poll(WAIT_MAX, async || look().await.map(Some)).await
}

async fn stop_all(cluster: &mut Cluster) -> Result<()> {
    for node in cluster.running().collect::<Vec<_>>() {
        cluster.node_mut(node).terminate(WAIT_MAX).await?;
    }
    Ok(())
}

/// Makes a directory the same as another.
fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::remove_dir_all(to)?;
    let copied = std::process::Command::new("cp").arg("-a").arg(from).arg(to).status()?;
    ensure!(copied.success(), "cp: {copied}");
    Ok(())
}

async fn is_refused(cluster: &mut Cluster, node: usize) -> Result<()> {
    let before = cluster.node(node).log().len();
    let (ended, log) = cluster.node_mut(node).start_refused(WAIT_MAX).await?;
    let says_why = log[before..].contains("is a copy of an earlier time");
    ensure!(ended.code() == Some(HAS_NO_PLACE) && says_why, "{ended}: {}", &log[before..]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_back_from_an_old_disk_image_is_refused() -> Result<()> {
    let mut cluster = with_stream(3, &[]).await?;
    let image = tempfile::tempdir()?;
    // Taken while it runs, so that no count of its starts would tell.
    cluster.pause(2).await?;
    copy(cluster.node(2).data_dir(), image.path())?;
    cluster.resume(2)?;
    cluster.client(2).await?.query(INSERT).await?;
    ensure!(count(&cluster, 2).await? == 200);
    // Those who know better have to remember it.
    stop_all(&mut cluster).await?;
    copy(image.path(), cluster.node(2).data_dir())?;
    (0..2).try_for_each(|node| cluster.node_mut(node).launch())?;
    for node in 0..2 {
        cluster.node_mut(node).wait_ready().await?;
    }
    is_refused(&mut cluster, 2).await?;
    ensure!(count(&cluster, 0).await? == 200 && count(&cluster, 1).await? == 200);
    // From now on it knows that itself.
    stop_all(&mut cluster).await?;
    is_refused(&mut cluster, 2).await?;
    cluster.set(2, vec![("ALLUVIUM_ACCEPT_OUTDATED".into(), "true".into())]);
    cluster.restart_dead().await?;
    ensure!(count(&cluster, 2).await? == 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_replicas_of_a_dead_node_are_made_again_elsewhere() -> Result<()> {
    let mut cluster = with_stream(4, &[("ALLUVIUM_DEAD_AFTER", "1s")]).await?;
    ensure!(cluster.voters("s").await?.values().any(|nodes| nodes.contains(&3)));
    cluster.kill(3).await?;
    status::poll(WAIT_MAX, async || {
        let voters = cluster.voters("s").await?;
        ensure!(voters.values().all(|nodes| *nodes == [0, 1, 2]), "{voters:?}");
        Ok(Some(()))
    })
    .await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    cluster.kill(2).await?;
    ensure!(count(&cluster, 0).await? == 100);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_majority_says_who_is_missing() -> Result<()> {
    let mut cluster = with_stream(3, &[]).await?;
    let client = cluster.client(0).await?;
    cluster.kill(1).await?;
    cluster.kill(2).await?;
    // Until then it may take events whose outcome nobody knows.
    status::poll(WAIT_MAX, async || {
        let without = "alluvium_partitions_without_owner";
        let without = status::metric(&cluster.addresses(0).http, without).await?;
        Ok((without == f64::from(PARTITIONS)).then_some(()))
    })
    .await?;
    let (appended, asked) = tokio::join!(
        client.append(json_request("s", None, "{\"n\":1}".to_owned())),
        client.query("SELECT count(*) FROM s")
    );
    for refused in [appended.err(), asked.err()] {
        let says_who = refused.as_ref().is_some_and(|status| {
            status.code() == Code::Unavailable
                && status.message().contains("needs 2 of 3 replicas; not reached: n2, n3")
        });
        ensure!(says_who, "{refused:?}");
    }
    Ok(())
}

/// How long appends wait meanwhile: `cargo xtask bench cluster restart`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_restart_one_by_one_hand_over_and_fail_no_append() -> Result<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    let restarted = rolling::restart_each(&mut cluster, 1).await;
    restarted.map(drop).map_err(|error| error.context(cluster.log_ends()))
}
