//! Views that are dataflows, on real nodes: two benchmarks beside DuckDB, faults, and backups.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use alluvium_proto::v1::SubscribeRequest;
use anyhow::{Result, ensure};
use arrow::array::AsArray;
use cluster_e2e::client::{Client, ConnectOptions, json_request};
use cluster_e2e::cluster::status::{metric, poll};
use cluster_e2e::cluster::{Cluster, Side};
use cluster_e2e::node::{Node, NodeOptions};

use crate::steps::{
    WAIT_MAX, assert_number, assert_once_available, assert_refused, command, fixture_node, number,
    run, sealing_node, wait_background, wait_switched,
};
use crate::{clients, skip};

/// Two joins of the same streams, one in shards, and a fold. Each reaches the same sum its own way.
const BANK: [&str; 6] = [
    "CREATE STREAM accounts (id BIGINT, branch BIGINT) WITH (partitions = 2)",
    "CREATE STREAM transfers (source BIGINT, target BIGINT, amount BIGINT) WITH (partitions = 4)",
    "INSERT INTO accounts SELECT n, n % 7 FROM generate_series(0, 49) AS g (n)",
    "CREATE MATERIALIZED VIEW debits AS SELECT branch, sum(amount)::bigint AS amount \
     FROM transfers JOIN accounts ON id = source GROUP BY branch",
    "CREATE MATERIALIZED VIEW credits WITH (shards = 3) AS SELECT id, sum(amount)::bigint AS amount \
     FROM transfers JOIN accounts ON id = target GROUP BY id",
    "CREATE MATERIALIZED VIEW turnover AS SELECT sum(amount)::bigint AS amount FROM transfers",
];

const SUMS: &str = "SELECT (SELECT coalesce(sum(amount), 0)::bigint FROM debits) AS debits, \
                    (SELECT coalesce(sum(amount), 0)::bigint FROM credits) AS credits, \
                    (SELECT coalesce(amount, 0) FROM turnover) AS turnover";

/// The reads between two faults. `BALANCE_READS` overrides it.
const READS_BETWEEN: u64 = 100;

async fn compare(benchmark: &str, nodes: usize) -> Result<()> {
    let cluster = Cluster::start_on_loopback(nodes, &[]).await?;
    let addresses = (0..nodes).map(|node| cluster.addresses(node).client.as_str());
    clients::run("maintained.py", &Vec::from_iter([benchmark].into_iter().chain(addresses))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_views_of_nexmark_equal_duckdb() -> Result<()> {
    compare("nexmark", 1).await?;
    compare("nexmark", 3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_views_of_tpc_h_equal_duckdb() -> Result<()> {
    for nodes in crate::extent(vec![3], vec![1, 3]) {
        compare("tpch", nodes).await?;
    }
    Ok(())
}

#[derive(Default)]
struct Bank {
    acknowledged: AtomicU64,
    reads: AtomicU64,
    is_closed: AtomicBool,
}

impl Bank {
    /// Transfers and reads through one node. A failed call is tolerated, a wrong result is not.
    async fn use_node(&self, address: &str, reach: &ConnectOptions) -> Result<()> {
        let mut round = 0;
        while !self.is_closed.load(Ordering::Relaxed) {
            let connect = async || Ok(Client::connect_with(address, reach).await.ok());
            // The node is down for as long as the others take to do their reads.
            let Ok(client) = poll(WAIT_MAX, connect).await else { continue };
            while !self.is_closed.load(Ordering::Relaxed) {
                round += 1;
                let (source, target, amount) = (round % 50, round * 7 % 50, 1 + round % 9);
                let row =
                    format!(r#"{{"source": {source}, "target": {target}, "amount": {amount}}}"#);
                if client.append(json_request("transfers", None, row)).await.is_err() {
                    break;
                }
                let floor = self.acknowledged.fetch_add(amount, Ordering::SeqCst) + amount;
                let Ok(result) = client.query(SUMS).await else { break };
                let sums = result.integer_rows::<3>()?[0];
                ensure!(sums == [sums[0]; 3], "{address} shows an imbalance: {sums:?}");
                ensure!(floor <= sums[0] as u64, "{address} shows {sums:?} of {floor}");
                self.reads.fetch_add(1, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    async fn wait_reads(&self) -> Result<()> {
        let count = std::env::var("BALANCE_READS").map_or(Ok(READS_BETWEEN), |it| it.parse())?;
        for _ in 0..count.div_ceil(READS_BETWEEN) {
            let enough = self.reads.load(Ordering::Relaxed) + READS_BETWEEN;
            let are_done =
                async || Ok((enough <= self.reads.load(Ordering::Relaxed)).then_some(()));
            poll(WAIT_MAX, are_done).await?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joined_views_balance_in_every_read_under_kills_and_splits() -> Result<()> {
    let mut cluster = Cluster::start(3, &[("ALLUVIUM_SEGMENT_BYTES", "65536")]).await?;
    run(&cluster.client(0).await?, &BANK).await?;
    cluster.wait_replicated(WAIT_MAX).await?;
    let (bank, reach) = (Bank::default(), cluster.reach(Side::Near));
    let addresses = Vec::from_iter((0..3).map(|node| cluster.addresses(node).client.clone()));
    let faults = async {
        for node in 0..3 {
            bank.wait_reads().await?;
            cluster.kill(node).await?;
            bank.wait_reads().await?;
            cluster.restart_dead().await?;
            cluster.wait_ready().await?;
            match cluster.why_no_cuts() {
                Some(reason) => skip(reason),
                None => cluster.isolate_from_peers(node)?,
            }
            bank.wait_reads().await?;
            cluster.heal()?;
        }
        bank.wait_reads().await?;
        bank.is_closed.store(true, Ordering::Relaxed);
        Ok(())
    };
    let user = |node: usize| bank.use_node(&addresses[node], &reach);
    tokio::try_join!(faults, user(0), user(1), user(2))?;
    for node in 0..3 {
        let audit = cluster.client(node).await?.query("AUDIT VIEW debits").await?;
        assert_eq!(audit.texts(audit.column("verdict")?)?, ["equal"]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_maintains_a_dataflow_over_partitions_that_it_lacks() -> Result<()> {
    let cluster = Cluster::start_on_loopback(3, &[]).await?;
    let client = cluster.client(0).await?;
    let statements = [
        "CREATE STREAM s (n BIGINT) PARTITION BY (n) WITH (partitions = 3, replicas = 1)",
        "CREATE MATERIALIZED VIEW v AS SELECT a.n FROM s AS a JOIN s AS b ON a.n = 2 * b.n",
        "INSERT INTO s SELECT * FROM generate_series(1, 100)",
    ];
    run(&client, &statements).await?;
    for node in 0..3 {
        let client = cluster.client(node).await?;
        // Nothing has read the view here, so the node has advanced it by itself.
        let rows =
            "SELECT coalesce(sum(groups), 0)::bigint FROM system.views WHERE state = 'serving'";
        wait_background(&client, rows, 50).await?;
        assert_number(&client, "SELECT sum(n)::bigint FROM v", 2_550).await?;
    }
    Ok(())
}

/// Creates the data of `dataflow.tar.gz`.
async fn ratios(client: &Client) -> Result<()> {
    let statements = [
        "CREATE STREAM s (k BIGINT, n BIGINT)",
        "INSERT INTO s VALUES (1, 4), (1, 5), (2, 2), (3, 0)",
        "CREATE MATERIALIZED VIEW v AS SELECT k, 100 / n AS ratio \
         FROM (SELECT DISTINCT ON (k) k, n FROM s ORDER BY k, _offset DESC) AS latest",
    ];
    run(client, &statements).await?;
    assert_number(client, "SELECT sum(ratio)::bigint FROM v", 70).await
}

async fn check_ratios(client: &Client) -> Result<()> {
    assert_once_available(client, "SELECT sum(ratio)::bigint FROM v", 70).await?;
    let failed = client.query("SELECT reason FROM system.quarantine").await?.texts(0)?;
    assert_eq!(failed, ["division by zero"]);
    run(client, &["INSERT INTO s VALUES (3, 100)"]).await?;
    assert_number(client, "SELECT sum(ratio)::bigint FROM v", 71).await?;
    wait_background(client, "SELECT count(*) FROM system.quarantine", 0).await
}

#[tokio::test]
async fn a_dataflow_is_restored_from_a_backup_and_replaced() -> Result<()> {
    let (node, client) = sealing_node().await?;
    ratios(&client).await?;
    let (folder, data_dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let (backup, restored) = (folder.path().to_string_lossy(), data_dir.path().to_string_lossy());
    command(&["backup", "create", &backup], Some(&node.addresses()?.client)).await?;
    command(&["backup", "restore", &backup, "--data-dir", &restored], None).await?;
    let restored = Node::start(NodeOptions::default().data_dir(data_dir.path())).await?;
    check_ratios(&restored.client().await?).await?;

    run(&client, &["CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT k, n AS ratio FROM s"]).await?;
    wait_switched(&client, "SELECT sum(ratio)::bigint FROM v", 70, 11).await?;
    run(&client, &["DROP MATERIALIZED VIEW v", "DROP STREAM s"]).await
}

#[tokio::test]
async fn a_stored_dataflow_opens() -> Result<()> {
    let (node, _data_dir) = fixture_node("dataflow.tar.gz").await?;
    check_ratios(&node.client().await?).await?;
    crate::stored_state::check_opened(&node, 1, &[])
}

/// A view that parks at its first event, which joins to more rows than 64 bits can count.
const OVERFLOWING_JOIN: &str = "CREATE MATERIALIZED VIEW v AS \
    WITH g AS (SELECT 1 FROM generate_series(1, 1000)) \
    SELECT count(*) AS n FROM s, g a, g b, g c, g d, g e, g f, g";

#[tokio::test]
async fn a_large_row_stops_neither_a_table_with_indexes_nor_a_view() -> Result<()> {
    let node = Node::start(NodeOptions::default().set("ALLUVIUM_MEMORY_BYTES", "512MB")).await?;
    let client = node.client().await?;
    let statements = [
        "CREATE TABLE docs (id BIGINT PRIMARY KEY, a INT, b INT, c INT, d INT, body TEXT)",
        "CREATE INDEX ON docs (a)",
        "CREATE INDEX ON docs (b)",
        "CREATE INDEX ON docs (c)",
        "CREATE INDEX ON docs (d)",
        "CREATE MATERIALIZED VIEW v AS SELECT unnest(ARRAY[1, 2, 3, 4, 5, 6]) AS n, body FROM docs",
        "INSERT INTO docs (id, body) VALUES (1, 'short'), (2, repeat('x', 3000000))",
        "UPDATE docs SET a = 1, body = repeat('y', 3000001) WHERE id = 2",
    ];
    run(&client, &statements).await?;
    assert_number(&client, "SELECT length(body)::bigint FROM docs WHERE a = 1", 3_000_001).await?;
    assert_number(&client, "SELECT sum(length(body))::bigint FROM v", 6 * 3_000_006).await
}

#[tokio::test]
async fn a_table_holds_a_row_of_the_largest_size_and_refuses_a_larger_one() -> Result<()> {
    let mut node = Node::start(NodeOptions::default().set("ALLUVIUM_MEMORY_BYTES", "1GB")).await?;
    let client = node.client().await?;
    // The limit is 33,554,432 bytes.
    let statements = [
        "CREATE TABLE docs (id TEXT PRIMARY KEY, body TEXT)",
        "CREATE INDEX ON docs (body)",
        "INSERT INTO docs VALUES (repeat('k', 1000000), repeat('x', 32550000))",
    ];
    run(&client, &statements).await?;
    assert_refused(&client, "INSERT INTO docs VALUES ('b', repeat('x', 33560000))", "limit").await;
    assert_number(&client, "SELECT count(*) FROM docs WHERE body > 'w'", 1).await?;

    node.kill().await?;
    node.restart().await?;
    let client = node.client().await?;
    run(&client, &["INSERT INTO docs VALUES ('a', 'short')"]).await?;
    assert_number(&client, "SELECT sum(length(body))::bigint FROM docs", 32_550_005).await?;
    run(&client, &["DELETE FROM docs WHERE id > 'b'"]).await?;
    assert_number(&client, "SELECT count(*) FROM docs", 1).await
}

#[tokio::test]
async fn a_table_holds_a_row_with_the_most_items_and_refuses_more() -> Result<()> {
    let node = Node::start(NodeOptions::default().set("ALLUVIUM_MEMORY_BYTES", "1GB")).await?;
    let client = node.client().await?;
    let flags = |count: u32| format!("(SELECT array_agg(true) FROM generate_series(1, {count}))");
    let create = "CREATE TABLE t (id INT PRIMARY KEY, flags BOOLEAN[], \
                  marks STRUCT<a BOOLEAN, b BOOLEAN, c BOOLEAN, d BOOLEAN>[])";
    let largest = format!("INSERT INTO t (id, flags) SELECT 1, {}", flags(4_194_304));
    run(&client, &[create, &largest, "INSERT INTO t (id) VALUES (2)"]).await?;

    let cause = "may have 4194304";
    let more = flags(4_194_305);
    assert_refused(&client, &format!("INSERT INTO t (id, flags) SELECT 3, {more}"), cause).await;
    assert_refused(&client, &format!("UPDATE t SET flags = {more} WHERE id = 2"), cause).await;
    let row = format!(r#"{{"id": 3, "marks": [{}]}}"#, vec!["{}"; 900_000].join(","));
    let status = client.append(json_request("t", None, row)).await.expect_err("it has too many");
    ensure!(status.message().contains(cause), "{status:?}");
    assert_number(&client, "SELECT sum(cardinality(flags))::bigint FROM t", 4_194_304).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_sees_rows_leave_as_time_passes() -> Result<()> {
    let node = Node::start(NodeOptions::default()).await?;
    let client = node.client().await?;
    let statements = [
        "CREATE STREAM beats (at TIMESTAMPTZ)",
        "CREATE MATERIALIZED VIEW recent AS SELECT at FROM beats WHERE at > now() - INTERVAL '3 s'",
        "INSERT INTO beats VALUES (now() + INTERVAL '1 hour'), (now() - INTERVAL '1 hour')",
    ];
    run(&client, &statements).await?;
    let request = SubscribeRequest { view: "recent".into(), ..Default::default() };
    let mut subscription = client.subscribe(request).await?;
    assert_number(&client, "SELECT count(*) FROM recent", 1).await?;

    // No statement and no event follows this one.
    run(&client, &["INSERT INTO beats VALUES (now())"]).await?;
    let mut changes = Vec::new();
    while changes.len() < 2 {
        let (batches, _) = tokio::time::timeout(WAIT_MAX, subscription.next()).await??;
        let kinds = batches.iter().flat_map(|batch| batch.column(0).as_string::<i32>());
        changes.extend(kinds.flatten().map(String::from));
    }
    assert_eq!(changes, ["upsert", "remove"]);
    Ok(())
}

#[tokio::test]
async fn a_parked_view_shows_in_metrics_status_and_system_views() -> Result<()> {
    let node = Node::start(NodeOptions::default().set("ALLUVIUM_MEMORY_BYTES", "512MB")).await?;
    let client = node.client().await?;
    let addresses = node.addresses()?;
    run(&client, &["CREATE STREAM s (body TEXT)", OVERFLOWING_JOIN, "TABLE v"]).await?;
    assert_eq!(metric(&addresses.http, "alluvium_views_parked").await?, 0.0);

    run(&client, &["INSERT INTO s VALUES ('x')"]).await?;
    let parked = "SELECT count(*) FROM system.views WHERE state LIKE 'parked%' AND lag_events = 1";
    wait_background(&client, parked, 1).await?;
    assert_eq!(metric(&addresses.http, "alluvium_views_parked").await?, 1.0);
    assert_eq!(metric(&addresses.http, "alluvium_view_lag_events").await?, 1.0);
    let is_behind = async || {
        let seconds = metric(&addresses.http, "alluvium_dataflow_lag_seconds").await?;
        Ok((1.0 <= seconds).then_some(()))
    };
    poll(WAIT_MAX, is_behind).await?;
    let status = command(&["status"], Some(&addresses.client)).await?;
    assert!(status.contains("view \"v\" is parked"), "{status}");

    run(&client, &["DROP MATERIALIZED VIEW v"]).await?;
    wait_background(&client, "SELECT count(*) FROM system.views", 0).await?;
    for gauge in ["views_parked", "view_lag_events", "dataflow_lag_seconds"] {
        assert_eq!(metric(&addresses.http, &format!("alluvium_{gauge}")).await?, 0.0, "{gauge}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_whose_events_cannot_be_read_shows_as_parked() -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    let client = cluster.client(0).await?;
    let table = "CREATE TABLE docs (id BIGINT PRIMARY KEY) \
                 WITH (partitions = 6, replicas = 1, everywhere = true)";
    run(&client, &[table, "INSERT INTO docs VALUES (1)", "TABLE docs"]).await?;
    assert_eq!(number(&client, "SELECT count(*) FROM system.views WHERE view = 'docs'").await?, 0);

    cluster.kill(2).await?;
    let addresses = cluster.addresses(0);
    let is_parked = async || {
        let parked = metric(&addresses.http, "alluvium_views_parked").await?;
        Ok((parked == 1.0).then_some(()))
    };
    poll(WAIT_MAX, is_parked).await?;
    let parked = "SELECT count(*) FROM system.views WHERE view = 'docs' AND state LIKE 'parked%'";
    wait_background(&client, parked, 1).await?;
    let status = command(&["status"], Some(&addresses.client)).await?;
    assert!(status.contains("table \"docs\" is parked"), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_includes_the_partitions_of_other_nodes() -> Result<()> {
    let cluster = Cluster::start_on_loopback(3, &[("ALLUVIUM_MEMORY_BYTES", "512MB")]).await?;
    // The first event parks the view, and the others wait behind it.
    let statements = [
        "CREATE STREAM s (body TEXT) WITH (partitions = 1, replicas = 1)",
        OVERFLOWING_JOIN,
        "TABLE v",
        "INSERT INTO s VALUES ('x')",
        "INSERT INTO s VALUES ('a'), ('b')",
    ];
    run(&cluster.client(0).await?, &statements).await?;
    for node in 0..3 {
        let lagging = "SELECT count(*) FROM system.views WHERE lag_events = 3 AND 1000 <= lag_ms";
        wait_background(&cluster.client(node).await?, lagging, 1).await?;
        assert_eq!(metric(&cluster.addresses(node).http, "alluvium_view_lag_events").await?, 3.0);
    }
    Ok(())
}
