//! A statement reads a stream and all its views at one frontier, while events arrive.

use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::client::json_request;
use cluster_e2e::cluster::Cluster;
use std::collections::BTreeSet;
use std::time::Instant;

use crate::steps::{WAIT_MAX, assert_number, run};

/// The number of different totals that must be read, so that the reads are known to race appends.
const TOTALS: usize = 100;

const READ: &str = "SELECT (SELECT sum(n) FROM coarse) AS a, (SELECT sum(n) FROM fine) AS b, \
                    (SELECT count(*) FROM s) AS c";

async fn cluster(nodes: usize, replicas: u32) -> Result<Cluster> {
    let cluster = Cluster::start_on_loopback(nodes, &[]).await?;
    let client = cluster.client(0).await?;
    run(
        &client,
        &[
            &format!(
                "CREATE STREAM s (k BIGINT) PARTITION BY (k) \
                 WITH (partitions = 6, replicas = {replicas})"
            ),
            "CREATE MATERIALIZED VIEW coarse AS SELECT k % 2 AS g, count(*) AS n FROM s GROUP BY 1",
            "CREATE MATERIALIZED VIEW fine AS SELECT k, count(*) AS n FROM s GROUP BY k",
            "INSERT INTO s VALUES (0)",
        ],
    )
    .await?;
    assert_number(&client, READ, 1).await?;
    Ok(cluster)
}

/// Appends through every client and reads through each in turn. Calls may fail only if `may_fail`.
async fn read_under_load(clients: &[Client], may_fail: bool) -> Result<()> {
    let rows: String = (0..100).map(|k| format!("{{\"k\":{k}}}\n")).collect();
    let append = async {
        for client in clients.iter().cycle() {
            if let Err(status) = client.append(json_request("s", None, rows.clone())).await
                && !may_fail
            {
                return Err(status.into());
            }
        }
        anyhow::bail!("there is no client")
    };
    let read = async {
        let (mut totals, begun) = (BTreeSet::new(), Instant::now());
        for client in clients.iter().cycle() {
            anyhow::ensure!(begun.elapsed() < 2 * WAIT_MAX, "only {} totals", totals.len());
            let result = match client.query(READ).await {
                Err(_) if may_fail => continue,
                result => result?,
            };
            let [coarse, fine, stream] = result.integer_rows()?[0];
            assert_eq!([coarse, fine], [stream; 2]);
            totals.insert(stream);
            if totals.len() == TOTALS {
                break;
            }
        }
        Ok(())
    };
    tokio::select! {
        failed = append => failed,
        done = read => done,
    }
}

async fn clients(cluster: &Cluster) -> Result<Vec<Client>> {
    let mut clients = Vec::new();
    for node in cluster.running() {
        clients.push(cluster.client(node).await?);
    }
    Ok(clients)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_one_node() -> Result<()> {
    let cluster = cluster(1, 1).await?;
    read_under_load(&clients(&cluster).await?, false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_three_nodes_that_each_hold_a_third() -> Result<()> {
    let cluster = cluster(3, 1).await?;
    read_under_load(&clients(&cluster).await?, false).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_three_nodes_and_through_a_failover() -> Result<()> {
    let mut cluster = cluster(3, 3).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    let mut clients = clients(&cluster).await?;
    read_under_load(&clients, false).await?;
    let victim = cluster.wait_owned("s", 6, WAIT_MAX).await?[&0];
    clients.remove(victim);
    tokio::try_join!(read_under_load(&clients, true), cluster.kill(victim)).map(drop)
}
