//! Clusters of real processes: membership changes, faults under load, and rejected operations.

use std::time::{Duration, Instant};

use alluvium_proto::peer::v1::peer_client::PeerClient;
use alluvium_proto::peer::v1::{Addressed, CatalogueIndexRequest, OpenSnapshotRequest};
use cluster_e2e::chaos_cluster::{self, ClusterChaosOptions, ClusterReport, FAULTS, Fault};
use cluster_e2e::client::Client;
use cluster_e2e::cluster::{Cluster, Side, status};
use cluster_e2e::node::{Node, NodeOptions};
use tonic::Code;
use tonic::transport::Endpoint;

const SEED: u64 = 20_261_122;

/// Timeout for each wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

async fn chaos(nodes: usize, faults: &[Fault], rounds: u32) -> ClusterReport {
    let options = ClusterChaosOptions {
        nodes,
        rounds,
        faults: faults.to_vec(),
        seed: SEED,
        rate: 5_000,
        segment_bytes: 256 << 10,
    };
    eprintln!("seed {}", options.seed);
    let mut log = |line: &str| match line.strip_prefix("skipped: ") {
        Some(reason) => crate::skip(reason),
        None => eprintln!("{line}"),
    };
    let report = chaos_cluster::run(&options, &mut log).await.unwrap();
    report.check().unwrap();
    // Make sure that the faults caused retries and that reads completed.
    assert!(0 < report.retries, "{report:?}");
    assert!(0 < report.reads.1, "{report:?}");
    report
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_cluster_survives_kills() {
    let report = chaos(1, &[Fault::KillAll], 5).await;
    assert_eq!(report.faults[&Fault::KillAll].rounds, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_link_drops_packets_until_it_heals() {
    let mut cluster = Cluster::start(1, &[]).await.unwrap();
    if let Some(reason) = cluster.why_no_cuts() {
        return crate::skip(&format!("cut links: {reason}"));
    }
    let address = cluster.addresses(0).client.clone();
    let (near, far) = (cluster.reach(Side::Near), cluster.reach(Side::Far));
    let probe = async |side: Side| {
        let reach = if side == Side::Near { &near } else { &far };
        let client = Client::connect_with(&address, reach).await?;
        anyhow::Ok(client.status().await?.node_id)
    };
    cluster.split(&[0]).unwrap();
    let begun = Instant::now();
    let error = probe(Side::Near).await.unwrap_err();
    assert!(Duration::from_millis(400) < begun.elapsed(), "failed without a timeout: {error:#}");
    probe(Side::Far).await.unwrap();
    cluster.heal().unwrap();
    probe(Side::Near).await.unwrap();
    cluster.isolate_from_peers(0).unwrap();
    let peer = cluster.addresses(0).peer.clone();
    let reached = Client::connect_with(&peer, &cluster.reach(Side::Near)).await;
    assert!(reached.is_err(), "{reached:?}");
    probe(Side::Near).await.unwrap();
    cluster.heal().unwrap();

    cluster.pause(0).await.unwrap();
    assert!(probe(Side::Near).await.is_err());
    cluster.resume(0).unwrap();
    status::poll(WAIT_MAX, async || Ok(Some(probe(Side::Near).await?))).await.unwrap();
    cluster.kill(0).await.unwrap();
    cluster.restart_dead().await.unwrap();
    probe(Side::Near).await.unwrap();
}

/// The two clusters run concurrently, because a round mostly waits for elections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_and_five_nodes_survive_each_fault() {
    let rounds = crate::extent(1, 2);
    tokio::join!(survive_each_fault(3, rounds), survive_each_fault(5, rounds));
}

/// Injects each fault `rounds` times. `cargo xtask chaos cluster` runs ten rounds.
async fn survive_each_fault(nodes: usize, rounds: u32) {
    let begun = Instant::now();
    let mut report = chaos(nodes, &FAULTS, rounds).await;
    eprintln!("{}", report.tables(SEED, begun.elapsed()));
    let seen = |fault: &Fault| report.faults.get(fault).map(|report| report.rounds);
    // Without namespaces, the network faults were reported as skipped.
    let has_cuts = Cluster::start(0, &[]).await.unwrap().why_no_cuts().is_none();
    let missing = FAULTS.iter().filter(|fault| seen(fault) != Some(rounds));
    let missing: Vec<&Fault> = missing.filter(|fault| has_cuts || !fault.cuts_links()).collect();
    assert!(missing.is_empty(), "{missing:?} did not happen");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ddl_on_one_node_is_visible_on_all() {
    let mut cluster = Cluster::start(1, &[]).await.unwrap();
    cluster.add(None).await.unwrap();
    cluster.add(None).await.unwrap();
    let mut clients = Vec::new();
    for node in 0..3 {
        clients.push(Client::connect(&cluster.addresses(node).client).await.unwrap());
    }
    for round in 0..30 {
        let at = |step: usize| &clients[(round + step) % 3];
        let name = format!("made_{round}");
        let run = async |step: usize, sql: &str| {
            let result = at(step).query(&sql.replace("$NAME", &name)).await;
            result.unwrap_or_else(|status| panic!("{sql} in round {round}: {status}"))
        };
        run(0, "CREATE STREAM $NAME (k BIGINT NOT NULL, n BIGINT) WITH (partitions = 1)").await;
        let opened = at(1).open_producer("maker", &name).await.unwrap();
        assert_eq!(opened.next_sequence, 0, "round {round}");
        run(2, "INSERT INTO $NAME VALUES (1, 2), (1, 3)").await;
        run(
            1,
            "CREATE MATERIALIZED VIEW $NAME_sums AS SELECT k, sum(n) AS n FROM $NAME GROUP BY k",
        )
        .await;
        let sums = run(2, "SELECT k, n FROM $NAME_sums").await;
        assert_eq!(sums.integer_rows::<2>().unwrap(), [[1, 5]], "round {round}");
        run(0, "DROP MATERIALIZED VIEW $NAME_sums").await;
        run(1, "DROP STREAM $NAME").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_is_safe_to_stop_before_the_catalog_has_noticed_a_failure() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    let client = cluster.client(0).await?;
    cluster.kill(2).await?;
    let is_at_risk = async || {
        let text = status::get(&cluster.addresses(0).http, "/restart-risk").await?;
        Ok(text.contains("no_quorum").then_some(()))
    };
    status::poll(WAIT_MAX, is_at_risk).await?;
    let alive = client.query("SELECT count(*) FROM system.nodes WHERE alive").await?;
    assert_eq!(alive.integer_rows::<1>()?, [[3]]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_work_and_report_no_fault_tolerance() {
    let cluster = Cluster::start(2, &[]).await.unwrap();
    for node in cluster.running() {
        let status = cluster.command(node, &["status"]).await.unwrap();
        let words: Vec<&str> = status.split_whitespace().collect();
        assert!(words.join(" ").contains("survives no node failure"), "{status}");
        let client = cluster.client(node).await.unwrap();
        client.query(&format!("CREATE STREAM of_{node} (n BIGINT)")).await.unwrap();
        client.query(&format!("INSERT INTO of_{node} VALUES (1), (2)")).await.unwrap();
    }
    let text = status::get(&cluster.addresses(0).http, "/restart-risk").await.unwrap();
    assert!(text.starts_with("HTTP/1.1 409"), "{text}");
    assert!(text.contains(r#""group_id":0,"reason":"#), "{text}");
    for (node, stream) in [(0, "of_1"), (1, "of_0")] {
        let client = cluster.client(node).await.unwrap();
        let result = client.query(&format!("SELECT count(*) FROM {stream}")).await.unwrap();
        assert_eq!(result.single().unwrap(), 2, "{stream} read on n{}", node + 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_created_while_a_node_is_down_survives_the_loss_of_another() {
    let mut cluster = Cluster::start(3, &[]).await.unwrap();
    cluster.kill(2).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    let away = "SELECT count(*) FROM system.nodes WHERE NOT alive";
    let is_missed = async || anyhow::Ok((client.query(away).await?.single()? == 1).then_some(()));
    status::poll(WAIT_MAX, is_missed).await.unwrap();
    client.query("CREATE STREAM s (n BIGINT) WITH (partitions = 1)").await.unwrap();
    client.query("INSERT INTO s VALUES (1)").await.unwrap();
    cluster.restart_dead().await.unwrap();
    cluster.kill(1).await.unwrap();
    let count = async || anyhow::Ok(Some(client.query("SELECT count(*) FROM s").await?.single()?));
    assert_eq!(status::poll(WAIT_MAX, count).await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_all_come_back_at_new_addresses_find_each_other() {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    client.query("CREATE STREAM s (n BIGINT) WITH (partitions = 1)").await.unwrap();
    client.query("INSERT INTO s VALUES (1)").await.unwrap();
    // Wait until neither the catalog nor the stream depends on a single node.
    cluster.wait_replicated(WAIT_MAX).await.unwrap();
    for node in 0..3 {
        cluster.kill(node).await.unwrap();
    }
    cluster.move_all().unwrap();
    cluster.restart_dead().await.unwrap();
    let client = cluster.client(2).await.unwrap();
    client.query("INSERT INTO s VALUES (2)").await.unwrap();
    let count = client.query("SELECT count(*) FROM s").await.unwrap();
    assert_eq!(count.single().unwrap(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_a_node_without_a_successor_fails_with_the_reason() {
    let cluster = Cluster::start(1, &[]).await.unwrap();
    let refused = cluster.command(0, &["node", "drain", &cluster.name(0)]).await.unwrap_err();
    let text = format!("{refused:#}");
    assert!(text.contains("no other active node has a replica of the catalog"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_can_report_its_own_decommission() {
    let mut cluster = Cluster::start(2, &[("ALLUVIUM_REJOIN", "true")]).await.unwrap();
    let name = cluster.name(1);
    let text = cluster.command(1, &["node", "decommission", &name]).await.unwrap();
    assert!(text.contains("has left the cluster"), "{text}");
    // With `rejoin`, the node discards its data directory and returns under a new id.
    let status = cluster.node_mut(1).wait_end(WAIT_MAX).await.unwrap();
    assert_eq!(status.code(), Some(4));
    cluster.join(1).await.unwrap();
    assert_ne!(cluster.client(1).await.unwrap().status().await.unwrap().node_id, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_calls_from_a_removed_node_are_denied() {
    let cluster = Cluster::start_on_loopback(2, &[]).await.unwrap();
    let stays = cluster.client(0).await.unwrap().status().await.unwrap();
    let from = cluster.client(1).await.unwrap().status().await.unwrap().node_id;
    let to = Some(Addressed { cluster_id: stays.cluster_id, from, to: stays.node_id });
    let address = format!("http://{}", cluster.addresses(0).peer);
    let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
    let mut peer = PeerClient::new(channel);
    // Group 0 is the meta group, which every node has.
    let snapshot = OpenSnapshotRequest { to: to.clone(), group: 0, whole: false };
    peer.open_snapshot(snapshot.clone()).await.unwrap();
    let name = cluster.name(1);
    cluster.command(0, &["node", "decommission", &name]).await.unwrap();
    let refused = peer.open_snapshot(snapshot).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    let refused = peer.catalogue_index(CatalogueIndexRequest { to }).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintenance_requires_that_the_node_is_not_needed() {
    let mut cluster = Cluster::start(3, &[]).await.unwrap();
    let [first, second] = [cluster.name(0), cluster.name(1)];
    // The command waits until every group is fully replicated.
    let text = cluster.command(0, &["node", "maintenance", &second]).await.unwrap();
    assert!(text.contains("is drained and can be stopped"), "{text}");
    // The pod may come back, so the node stays a member.
    let stopping = ["node", "pre-stop", "--pod", "alluvium-1", "--grace", "0"];
    cluster.command(1, &stopping).await.unwrap();
    let listed = cluster.command(0, &["node", "list"]).await.unwrap();
    assert!(listed.contains("draining") && !listed.contains("leaving"), "{listed}");
    cluster.kill(2).await.unwrap();
    status::poll(WAIT_MAX, async || {
        let words = ["node", "maintenance", &first, "--wait", "0"];
        match cluster.command(0, &words).await {
            Err(refused) if refused.to_string().contains("is not safe to stop") => Ok(Some(())),
            // The cluster has not yet noticed the dead node.
            text => text.map(|_| None),
        }
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_another_clusters_data_is_refused() {
    let mut cluster = Cluster::start(1, &[]).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mut other = Node::start(NodeOptions::default().data_dir(&data)).await.unwrap();
    let client = other.client().await.unwrap();
    let foreign = client.status().await.unwrap().cluster_id;
    assert!(other.terminate(WAIT_MAX).await.unwrap().success());
    let outsider = cluster.prepare(Some(&data)).unwrap();
    let (status, log) = cluster.node_mut(outsider).start_refused(WAIT_MAX).await.unwrap();
    assert!(!status.success(), "{status}");
    let own = cluster.client(0).await.unwrap().status().await.unwrap().cluster_id;
    assert_ne!(own, foreign);
    // The error must name both clusters.
    assert!(log.contains(&own) && log.contains(&foreign), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reports_unreachable_seeds_and_joins_when_they_return() {
    let mut cluster = Cluster::start(1, &[]).await.unwrap();
    cluster.kill(0).await.unwrap();
    let late = cluster.prepare(None).unwrap();
    cluster.node_mut(late).launch().unwrap();
    let http = cluster.addresses(late).http.clone();
    let seed = cluster.addresses(0).peer.clone();
    status::poll(WAIT_MAX, async || {
        let text = status::readyz(&http).await?;
        anyhow::ensure!(!text.starts_with("HTTP/1.1 200"), "ready without a seed");
        Ok(text.contains(&seed).then_some(()))
    })
    .await
    .unwrap();
    cluster.node_mut(0).restart().await.unwrap();
    cluster.node_mut(late).wait_ready().await.unwrap();
    let client = cluster.client(late).await.unwrap();
    client.query("CREATE STREAM after (n BIGINT)").await.unwrap();
}
