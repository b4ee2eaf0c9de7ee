//! Tables on real nodes: every way to write, concurrent writers under kills, erasure and backups.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use alluvium_proto::v1::LookupRequest;
use alluvium_proto::v1::lookup_request::Keys;
use anyhow::{Result, ensure};
use cluster_e2e::client::{Client, json_request};
use cluster_e2e::cluster::Cluster;
use cluster_e2e::cluster::status::poll;
use cluster_e2e::node::{Node, NodeOptions, binary};

use crate::clients;
use crate::steps::files_with;
use crate::steps::{
    SEAL_AT_ONCE, WAIT_MAX, command, fixture_node, number, run, sealing_node, wait_background,
};

#[tokio::test(flavor = "multi_thread")]
async fn rows_are_changed_and_followed_through_every_protocol() -> Result<()> {
    let program = binary()?;
    let program = program.to_string_lossy();
    clients::with_cluster(async |at| {
        clients::run("changing_rows.py", &[&at.pg, &at.http, &at.client, &program]).await
    })
    .await
}

/// The increments of one counter. One that fails may have taken effect.
#[derive(Default)]
struct Increments {
    begun: AtomicI64,
    acknowledged: AtomicI64,
    is_over: AtomicBool,
}

impl Increments {
    async fn through(&self, address: &str) -> Result<()> {
        while !self.is_over.load(Ordering::SeqCst) {
            let client = poll(WAIT_MAX, async || Ok(Client::connect(address).await.ok())).await?;
            while !self.is_over.load(Ordering::SeqCst) {
                self.begun.fetch_add(1, Ordering::SeqCst);
                if client.query("UPDATE counters SET n = n + 1 WHERE id = 1").await.is_err() {
                    break;
                }
                self.acknowledged.fetch_add(1, Ordering::SeqCst);
            }
        }
        Ok(())
    }

    async fn wait_for_more(&self) -> Result<()> {
        let enough = self.acknowledged.load(Ordering::SeqCst) + 30;
        let are_done =
            async || Ok((enough <= self.acknowledged.load(Ordering::SeqCst)).then_some(()));
        poll(WAIT_MAX, are_done).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_update_is_lost_under_kills_and_compaction() -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    let statements = [
        "CREATE TABLE counters (id BIGINT PRIMARY KEY, n BIGINT) \
         WITH (partitions = 2, history = '2 seconds')",
        "INSERT INTO counters SELECT id, 0 FROM generate_series(1, 100) AS g (id)",
        "CREATE MATERIALIZED VIEW total AS SELECT sum(n)::bigint AS n, count(*) AS ids FROM counters",
    ];
    run(&cluster.client(0).await?, &statements).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    let addresses = Vec::from_iter((0..3).map(|node| cluster.addresses(node).client.clone()));
    let increments = Increments::default();
    let faults = async {
        for node in 0..3 {
            increments.wait_for_more().await?;
            cluster.kill(node).await?;
            increments.wait_for_more().await?;
            cluster.restart_dead().await?;
            cluster.wait_ready().await?;
        }
        increments.is_over.store(true, Ordering::SeqCst);
        Ok(())
    };
    let user = |node: usize| increments.through(&addresses[node]);
    tokio::try_join!(faults, user(0), user(1), user(2))?;
    let possible = increments.acknowledged.into_inner()..=increments.begun.into_inner();
    let both = "SELECT c.n, t.n AS total, ids FROM counters c, total t WHERE id = 1";
    for node in 0..3 {
        let client = cluster.client(node).await?;
        let trimmed = "SELECT sign(max(start_offset))::bigint FROM system.partitions \
                       WHERE stream = 'counters'";
        wait_background(&client, trimmed, 1).await?;
        let [n, total, ids] = client.query(both).await?.integer_rows::<3>()?[0];
        ensure!(
            possible.contains(&n) && (total, ids) == (n, 100),
            "{n} {total} {ids} {possible:?}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_and_replaced_values_leave_every_disk() -> Result<()> {
    // Texts without repetitions are stored as they are, even in compressed blocks.
    let [deleted, replaced, kept] = ["Zq8#vK1&xW5@", "Jm3%tY7!bR9?", "Hc2+nF6=dL4~"];
    let cluster = Cluster::start_on_loopback(3, &[SEAL_AT_ONCE]).await?;
    let client = cluster.client(0).await?;
    let insert =
        format!("INSERT INTO people VALUES (1, '{deleted}'), (2, '{replaced}'), (3, '{kept}')");
    let statements = [
        "CREATE TABLE people (id BIGINT PRIMARY KEY, note TEXT) WITH (history = '1 second')",
        &insert,
        "CREATE MATERIALIZED VIEW notes AS SELECT id, note FROM people",
    ];
    run(&client, &statements).await?;
    let found = |text| {
        Vec::from_iter((0..3).flat_map(|node| files_with(cluster.node(node).data_dir(), text)))
    };
    poll(WAIT_MAX, async || Ok((!found(deleted).is_empty()).then_some(()))).await?;
    let changes = ["DELETE FROM people WHERE id = 1", "UPDATE people SET note = '' WHERE id = 2"];
    run(&client, &changes).await?;
    poll(WAIT_MAX, async || {
        let left = [found(deleted), found(replaced)].concat();
        ensure!(left.is_empty(), "still in {left:?}");
        Ok(Some(()))
    })
    .await?;
    ensure!(!found(kept).is_empty(), "the search finds nothing");
    assert_eq!(client.query("SELECT note FROM notes ORDER BY id").await?.texts(0)?, ["", kept]);
    Ok(())
}

/// Creates the data of `table.tar.gz`: a compacted log with later changes, and two indexes.
async fn stock(client: &Client) -> Result<()> {
    let statements = [
        "CREATE TABLE stock (item TEXT PRIMARY KEY, n BIGINT) WITH (history = '1 second')",
        "CREATE INDEX by_n ON stock (n DESC)",
        "INSERT INTO stock VALUES ('a', 1), ('b', 2), ('c', 3), ('d', 4)",
        "DELETE FROM stock WHERE item = 'a'",
        "CREATE MATERIALIZED VIEW doubled AS SELECT item, 2 * n AS n FROM stock",
        "CREATE INDEX by_doubled ON doubled (n)",
    ];
    run(client, &statements).await?;
    let start = "SELECT max(start_offset)::bigint FROM system.partitions WHERE stream = 'stock'";
    wait_background(client, start, 5).await?;
    let later = ["ALTER TABLE stock SET (history = '1 day')", "UPDATE stock SET n = 9 WHERE n = 2"];
    run(client, &later).await
}

async fn check_stock(client: &Client) -> Result<()> {
    let ranking = "SELECT item, n FROM stock ORDER BY n DESC LIMIT 5";
    assert_eq!(client.query(ranking).await?.lines()?, ["b|9", "d|4", "c|3"]);
    assert_eq!(client.query("SHOW INDEXES").await?.row_count(), 2);
    let events = "{\"item\": \"c\", \"_deleted\": true}\n{\"item\": \"d\", \"n\": 1}";
    client.append(json_request("stock", None, events.to_owned())).await?;
    assert_eq!(number(client, "SELECT sum(n)::bigint FROM doubled").await?, 20);
    for (view, n) in [("stock", 9), ("doubled", 18)] {
        let keys = Some(Keys::Json(r#"{"item": "b"}"#.into()));
        let request = LookupRequest { view: view.into(), keys, limit: 10, ..Default::default() };
        assert_eq!(client.lookup(request).await?.0, [serde_json::json!({"item": "b", "n": n})]);
    }
    Ok(())
}

#[tokio::test]
async fn a_compacted_table_is_restored_from_a_backup() -> Result<()> {
    let (node, client) = sealing_node().await?;
    stock(&client).await?;
    let (folder, data_dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (backup, restored) = (folder.path().to_string_lossy(), data_dir.path().to_string_lossy());
    command(&["backup", "create", &backup], Some(&node.addresses()?.client)).await?;
    command(&["backup", "restore", &backup, "--data-dir", &restored], None).await?;
    let restored = Node::start(NodeOptions::default().data_dir(data_dir.path())).await?;
    check_stock(&restored.client().await?).await
}

#[tokio::test]
async fn a_stored_table_opens() -> Result<()> {
    let (node, _data_dir) = fixture_node("table.tar.gz").await?;
    check_stock(&node.client().await?).await?;
    crate::stored_state::check_opened(&node, 2, &[])
}

#[tokio::test]
async fn a_compacted_table_gains_columns() -> Result<()> {
    crate::transactions::run(&["unittest", "retention.test_added_columns"]).await
}

#[tokio::test]
async fn a_new_node_does_not_hold_up_reads() -> Result<()> {
    crate::transactions::run(&["unittest", "retention.test_forwarding"]).await
}
