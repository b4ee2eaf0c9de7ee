//! `ALTER STREAM` on real nodes: under load and kills, with old producers, and in backups.

use alluvium_proto::v1;
use anyhow::{Context, Result};
use cluster_e2e::chaos_cluster::checks::{self, Workload};
use cluster_e2e::chaos_cluster::clients::Clients;
use cluster_e2e::client::{Client, json_request};
use cluster_e2e::cluster::Cluster;
use cluster_e2e::cluster::status::poll;
use cluster_e2e::load::LoadState;
use cluster_e2e::node::{Node, NodeOptions};
use cluster_e2e::rot;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use tonic::Code;

use crate::steps::{
    WAIT_MAX, assert_once_available, assert_refused, command, fixture_node, number, run,
    sealing_node, wait_background, wait_sealed,
};

/// The producers know only the first version of the stream. The last changes restore the names that
/// the audit uses.
const CHANGES: [&str; 9] = [
    "s ADD IF NOT EXISTS tier SMALLINT NOT NULL DEFAULT 7, ADD IF NOT EXISTS spare TEXT",
    "s RENAME note TO remark",
    "s ALTER tier TYPE BIGINT, ALTER customer DROP NOT NULL",
    "s RENAME TO t",
    "t DROP IF EXISTS spare, SET (retention = '30 days')",
    "t RENAME customer TO spare",
    "t RENAME TO s",
    "s RENAME remark TO note, RENAME spare TO customer",
    "s ADD IF NOT EXISTS spare BIGINT",
];

/// Runs a change until it has taken effect. A rename that is repeated no longer finds its name.
async fn alter(client: &Client, change: &str) -> Result<()> {
    let is_repeated = std::cell::Cell::new(false);
    let attempt = async || match client.query(&format!("ALTER STREAM {change}")).await {
        Err(status) if status.code() != Code::NotFound || !is_repeated.get() => {
            is_repeated.set(true);
            Err(status.into())
        }
        Ok(_) | Err(_) => Ok(Some(())),
    };
    poll(WAIT_MAX, attempt).await.with_context(|| change.to_owned())
}

/// Returns true if a reader, which knows only the name `s`, missed it while the stream was `t`.
fn is_due_to_rename(violation: &str) -> bool {
    violation.contains(r#"stream "s" does not exist; did you mean "t""#)
        || violation.contains("the result has no frontier for s")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_under_load_and_kills_lose_nothing() -> Result<()> {
    let mut cluster = Cluster::start(3, &[("ALLUVIUM_SEGMENT_BYTES", "65536")]).await?;
    let work = Workload::new("s", 4);
    work.create(&cluster.client(0).await?).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    let shared = LoadState::paced();
    shared.set_faults_expected(true);
    let mut clients = Clients::new(&cluster, &work, shared.clone());
    clients.start(3_000, 31)?;
    for (round, change) in CHANGES.into_iter().enumerate() {
        clients.wait_rows(1_500, WAIT_MAX).await.with_context(|| format!("before {change}"))?;
        let client = cluster.client(round % 3).await?;
        // One node dies during each change. After every third, the others die too.
        tokio::try_join!(alter(&client, change), cluster.kill((round + 1) % 3))?;
        clients.wait_rows(500, WAIT_MAX).await.with_context(|| format!("after {change}"))?;
        if round % 3 == 2 {
            for node in Vec::from_iter(cluster.running()) {
                cluster.kill(node).await?;
            }
        }
        cluster.restart_dead().await?;
        cluster.wait_ready().await?;
        if change == "t RENAME TO s" {
            shared.ledger().violations.retain(|violation| !is_due_to_rename(violation));
        }
    }
    clients.end(WAIT_MAX).await?;
    checks::check(&cluster, &work, &shared, &mut ChaCha8Rng::seed_from_u64(31)).await?;
    assert_eq!(shared.ledger().violations, Vec::<String>::new());
    for node in 0..3 {
        let wrong = "SELECT count(*) FROM s WHERE tier IS DISTINCT FROM 7 OR spare IS NOT NULL";
        assert_eq!(number(&cluster.client(node).await?, wrong).await?, 0);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_gains_and_loses_replicas() -> Result<()> {
    let cluster = Cluster::start_on_loopback(3, &[]).await?;
    let client = cluster.client(0).await?;
    let create = "CREATE STREAM s (n BIGINT) WITH (partitions = 2, replicas = 1)";
    run(&client, &[create, "INSERT INTO s VALUES (1), (2)"]).await?;
    for replicas in [3, 1] {
        run(&client, &[&format!("ALTER STREAM s SET (replicas = {replicas})")]).await?;
        let moved = async || {
            let voters = cluster.voters("s").await?;
            Ok(voters.values().all(|nodes| nodes.len() == replicas).then_some(()))
        };
        poll(WAIT_MAX, moved).await?;
        assert_once_available(&client, "SELECT sum(n) FROM s", 3).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_new_retention_applies_to_stored_events() -> Result<()> {
    let (_node, client) = sealing_node().await?;
    let create = "CREATE STREAM s (x TEXT, at TIMESTAMPTZ) WITH (event_time = 'at')";
    run(&client, &[create, "INSERT INTO s VALUES ('old', now() - INTERVAL '9 days')"]).await?;
    wait_sealed(&client, "s").await?;
    run(&client, &["ALTER STREAM s DROP x, RENAME at TO time, SET (retention = '1 week')"]).await?;
    wait_background(&client, "SELECT count(*) FROM s", 0).await
}

/// Creates the stream of `altered_stream.tar.gz`, with events of every version in segments.
async fn altered(client: &Client) -> Result<()> {
    let create = "CREATE STREAM s (k TEXT NOT NULL, gone INTEGER, n INTEGER)";
    let view = "CREATE MATERIALIZED VIEW v AS SELECT k, count(*) AS events FROM s GROUP BY k";
    run(client, &[create, view]).await?;
    for change in [
        "ADD tier BIGINT DEFAULT 7",
        "DROP gone, ALTER n TYPE BIGINT",
        "RENAME k TO key, ALTER key DROP NOT NULL",
    ] {
        client.append(json_request("s", None, r#"{"k": "a", "gone": 1, "n": 2}"#)).await?;
        wait_sealed(client, "s").await?;
        run(client, &[&format!("ALTER STREAM s {change}")]).await?;
    }
    run(client, &["ALTER STREAM s RENAME TO t"]).await?;
    client.append(json_request("s", None, r#"{"gone": 1, "n": 5000000000, "tier": 1}"#)).await?;
    Ok(())
}

async fn check_altered(client: &Client, stream: &str) -> Result<()> {
    let sums = client.query(&format!("SELECT count(key), sum(n), sum(tier) FROM {stream}")).await?;
    assert_eq!(sums.integer_rows()?, [[3, 5_000_000_006, 22]]);
    let groups = client.query("SELECT events FROM v ORDER BY k NULLS LAST").await?;
    assert_eq!(groups.integers(0)?, [3, 1]);
    let audit = client.query("AUDIT VIEW v").await?;
    assert_eq!(audit.texts(audit.column("verdict")?)?, ["equal"]);
    Ok(())
}

#[tokio::test]
async fn an_altered_stream_keeps_its_segments_and_is_restored_from_a_backup() -> Result<()> {
    let (node, client) = sealing_node().await?;
    altered(&client).await?;
    check_altered(&client, "t").await?;
    let keys = Some(v1::lookup_request::Keys::Json(r#"{"k": "a"}"#.into()));
    let lookup = v1::LookupRequest { view: "v".into(), keys, ..Default::default() };
    assert_eq!(client.lookup(lookup).await?.0, [serde_json::json!({ "k": "a", "events": 3 })]);
    assert_refused(&client, "ALTER STREAM t DROP key", "view \"v\"").await;

    let (folder, data_dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (backup, address) = (&*folder.path().to_string_lossy(), Some(&*node.addresses()?.client));
    command(&["backup", "create", backup], address).await?;
    command(&["backup", "restore", backup, "--stream", "t", "--as", "copy"], address).await?;
    check_altered(&client, "copy").await?;
    command(&["backup", "restore", backup, "--data-dir", &data_dir.path().to_string_lossy()], None)
        .await?;
    let restored = Node::start(NodeOptions::default().data_dir(data_dir.path())).await?;
    check_altered(&restored.client().await?, "t").await
}

#[tokio::test]
async fn a_change_rewrites_no_segment() -> Result<()> {
    let (node, client) = sealing_node().await?;
    run(&client, &["CREATE STREAM s (a INTEGER, b TEXT)", "INSERT INTO s VALUES (1, 'b')"]).await?;
    wait_sealed(&client, "s").await?;
    let contents = async || {
        let files = rot::segments(&node, "s").await?.into_iter();
        anyhow::Ok(files.map(|path| Ok((std::fs::read(&path)?, path))).collect::<Result<Vec<_>>>()?)
    };
    let before = contents().await?;
    run(&client, &["ALTER STREAM s DROP b, ALTER a TYPE BIGINT, ADD c BIGINT DEFAULT 2"]).await?;
    assert_eq!(number(&client, "SELECT a + c FROM s").await?, 3);
    assert_eq!((before.len(), contents().await?), (1, before));
    Ok(())
}

#[tokio::test]
async fn the_stored_form_of_an_altered_stream_stays_readable() -> Result<()> {
    let (node, _scratch) = fixture_node("altered_stream.tar.gz").await?;
    check_altered(&node.client().await?, "t").await
}

/// `fixtures/README.md` has the statements with which `6f120a5` falsified these views.
#[tokio::test]
async fn the_views_that_an_older_release_falsified_are_healed() -> Result<()> {
    let (node, _scratch) = fixture_node("falsified_views.tar.gz").await?;
    let client = node.client().await?;
    assert_eq!(number(&client, "TABLE wider_key").await?, 20);
    for (view, right) in [("plain", 30), ("folded", 30), ("flowing", 30), ("retyped", 5)] {
        wait_background(&client, &format!("SELECT n::bigint FROM {view}"), right).await?;
    }
    assert_eq!(number(&client, "TABLE right_key").await?, 20);
    assert_eq!(number(&client, "TABLE right_price").await?, 7777);
    // Of the three copies of `accounts`, only that of `wider_key` was built again.
    assert_eq!(node.log().matches("discarding the stored state of a dataflow").count(), 1);
    Ok(())
}
