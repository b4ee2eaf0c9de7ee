//! Bit rot is never served, and a node repairs its segments, its view state and its log by itself.

use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::cluster::Cluster;
use cluster_e2e::cluster::status::{self, poll};
use cluster_e2e::node::Node;
use cluster_e2e::rot::{self, Flip};
use std::path::PathBuf;

use crate::steps::{
    SEAL_AT_ONCE, WAIT_MAX, assert_once_available, number, run, sealing_node, wait_background,
    wait_sealed,
};

const ALL: &str = "SELECT n, note FROM s ORDER BY _offset";
const VIEW: &str =
    "CREATE MATERIALIZED VIEW v AS SELECT n % 10 AS k, count(*) AS c FROM s GROUP BY 1";

/// Creates the stream `s` with one batch that compresses poorly, and returns its rows.
async fn fill(client: &Client) -> Result<Vec<String>> {
    let insert = "INSERT INTO s SELECT value * value * 2654435761 % 4294967291, \
                  md5(CAST(value AS TEXT)) FROM range(5000)";
    run(client, &["CREATE STREAM s (n BIGINT, note TEXT) WITH (partitions = 1)", insert]).await?;
    client.query(ALL).await?.lines()
}

async fn segment(node: &Node) -> Result<PathBuf> {
    wait_sealed(&node.client().await?, "s").await?;
    Ok(rot::segments(node, "s").await?.remove(0))
}

/// Starts three nodes that hold `s`. Returns them with the stream's owner and rows.
async fn three() -> Result<(Cluster, usize, Vec<String>)> {
    let cluster = Cluster::start_on_loopback(3, &[SEAL_AT_ONCE]).await?;
    let rows = fill(&cluster.client(0).await?).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    let owner = cluster.wait_owned("s", 1, WAIT_MAX).await?[&0];
    Ok((cluster, owner, rows))
}

/// Reads the stream until that succeeds. A wrong result fails at once.
async fn assert_served(node: &Node, rows: &[String]) -> Result<()> {
    let found = poll(WAIT_MAX, async || Ok(Some(node.client().await?.query(ALL).await?))).await?;
    assert!(found.lines()? == rows, "wrong rows were served");
    Ok(())
}

#[tokio::test]
async fn a_flipped_bit_gives_the_right_result_or_an_error() -> Result<()> {
    let mut errors = 0;
    // Each flip gets a node that has not seen damage yet.
    for eighth in 0..8 {
        let (node, client) = sealing_node().await?;
        let rows = fill(&client).await?;
        let path = segment(&node).await?;
        assert_served(&node, &rows).await?;
        Flip::new(&path, |length| length * (2 * eighth + 1) / 16, 0)?;
        match client.query(ALL).await {
            Ok(found) => assert!(found.lines()? == rows, "flip {eighth} was served"),
            Err(_) => errors += 1,
        }
    }
    assert!(0 < errors, "no read touched a flipped bit");
    Ok(())
}

#[tokio::test]
async fn the_scrub_finds_cold_damage_and_a_peer_repairs_it() -> Result<()> {
    let (mut cluster, owner, rows) = three().await?;
    let victim = (owner + 1) % 3;
    let client = cluster.client(victim).await?;
    let frontier = client.query(ALL).await?.as_of("s")?.clone();
    let flip = Flip::new(&segment(cluster.node(victim)).await?, |length| length / 2, 3)?;
    poll(WAIT_MAX, async || Ok(flip.is_gone().then_some(()))).await?;
    cluster.wait_repaired(WAIT_MAX).await?;

    // Without its peers, the node can only read its own copy.
    cluster.kill(owner).await?;
    cluster.kill((owner + 2) % 3).await?;
    assert!(client.query_at_least(ALL, frontier).await?.lines()? == rows);
    Ok(())
}

#[tokio::test]
async fn a_damaged_owner_is_reported_and_hands_over_until_it_is_repaired() -> Result<()> {
    let (mut cluster, victim, rows) = three().await?;
    let id = cluster.client(victim).await?.status().await?.node_id;
    let path = segment(cluster.node(victim)).await?;
    // A file in the place of the segment's directory holds up the repair.
    let (dir, aside) =
        (path.parent().unwrap(), cluster.node(victim).data_dir().with_file_name("aside"));
    std::fs::rename(dir, &aside)?;
    std::fs::write(dir, "")?;
    Flip::new(&aside.join(path.file_name().unwrap()), |length| length / 2, 3)?;

    let listed =
        format!("SELECT count(*) FROM system.partitions WHERE damaged = '{id}' AND owner <> {id}");
    for node in 0..3 {
        assert_served(cluster.node(node), &rows).await?;
        wait_background(&cluster.client(node).await?, &listed, 1).await?;
        let http = &cluster.addresses(node).http;
        poll(WAIT_MAX, async || {
            let is_counted = 0.0 < status::metric(http, "alluvium_partitions_damaged").await?;
            let may_stop = status::get(http, "/restart-risk").await?.starts_with("HTTP/1.1 200");
            Ok((if node == victim { is_counted } else { !is_counted && !may_stop }).then_some(()))
        })
        .await?;
    }

    let client = cluster.client(victim).await?;
    run(&client, &[VIEW]).await?;
    wait_background(
        &client,
        "SELECT count(*) FROM system.views WHERE state LIKE 'parked%damaged%'",
        1,
    )
    .await?;

    std::fs::remove_file(dir)?;
    std::fs::rename(&aside, dir)?;
    wait_background(&client, "SELECT count(*) FROM system.partitions WHERE damaged <> ''", 0)
        .await?;
    assert_eq!(number(&client, "SELECT sum(c)::bigint FROM v").await?, 5_000, "the view is parked");
    cluster.wait_repaired(WAIT_MAX).await?;
    assert_served(cluster.node(victim), &rows).await
}

#[tokio::test]
async fn corrupt_view_state_is_rebuilt_by_the_same_process() -> Result<()> {
    let (mut node, client) = sealing_node().await?;
    let rows = fill(&client).await?;
    // With a group per event, the middle of the largest file holds nothing but groups.
    let view = "CREATE MATERIALIZED VIEW v AS SELECT note, count(*) AS c FROM s GROUP BY 1";
    run(&client, &[view]).await?;
    // A read can run ahead of the fold, so it does not show that there is state to flush.
    wait_background(&client, "SELECT groups FROM system.views WHERE view = 'v'", 5_000).await?;
    node.terminate(WAIT_MAX).await?;
    let mut tables = rot::files(&node.data_dir().join("state"))?;
    tables.retain(|path| path.extension().is_some_and(|it| it == "sst"));
    let largest = tables.iter().max_by_key(|path| path.metadata().unwrap().len());
    let flip = Flip::new(largest.expect("the state was flushed"), |length| length / 2, 3)?;

    node.restart().await?;
    // The node may restart in place, and then listens on other ports.
    poll(WAIT_MAX, async || {
        let client = Client::connect(&node.current_addresses()?.client).await?;
        let total = number(&client, "SELECT sum(c) FROM v").await?;
        assert_eq!(total, 5_000);
        assert!(client.query(ALL).await?.lines()? == rows);
        Ok(flip.is_gone().then_some(()))
    })
    .await?;
    assert_eq!(node.has_ended()?, None);
    Ok(())
}

#[tokio::test]
async fn a_member_with_a_corrupt_log_joins_again_under_a_new_id() -> Result<()> {
    let (mut cluster, _, rows) = three().await?;
    run(&cluster.client(0).await?, &[VIEW]).await?;
    // The first node has no seeds, so it must remember its peers.
    for victim in [2, 0] {
        let former = cluster.client(victim).await?.status().await?.node_id;
        cluster.kill(victim).await?;
        let log = rot::raft_log(cluster.node(victim))?;
        let records = rot::log_records(&std::fs::read(&log)?);
        Flip::new(&log, |_| records[records.len() / 2], 3)?;
        cluster.restart_dead().await?;
        cluster.wait_repaired(WAIT_MAX).await?;

        let (client, name) = (cluster.client(victim).await?, cluster.name(victim));
        let named =
            format!("SELECT node FROM system.nodes WHERE name = '{name}' AND state = 'active'");
        assert!(i64::try_from(former)? < number(&client, &named).await?);
        assert_served(cluster.node(victim), &rows).await?;
        assert_once_available(&client, "SELECT sum(c) FROM v", 5_000).await?;
    }
    Ok(())
}
