//! Dataflows with shards: their state is divided among the nodes, and survives the loss of one.

use alluvium_proto::v1::LookupRequest;
use alluvium_proto::v1::lookup_request::Keys;
use anyhow::Result;
use cluster_e2e::client::Client;
use cluster_e2e::cluster::Cluster;

use crate::steps::{WAIT_MAX, assert_refused, number, run, wait_for};

const QUERY: &str = "SELECT id, label, amount FROM orders JOIN customers ON id = customer";

async fn assert_equals_query(client: &Client) -> Result<()> {
    for rest in ["", "WHERE id IN (3, 4, 999)", "ORDER BY id, label, amount LIMIT 7"] {
        let mut found = client.query(&format!("SELECT * FROM v {rest}")).await?.lines()?;
        let query = format!("SELECT * FROM ({QUERY}) AS q {rest}");
        let mut expected = client.query(&query).await?.lines()?;
        if !rest.starts_with("ORDER") {
            found.sort();
            expected.sort();
        }
        assert_eq!(found, expected, "{rest}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_node_stores_its_share_of_a_join_and_any_node_reads_all_of_it() -> Result<()> {
    let mut cluster = Cluster::start_on_loopback(3, &[]).await?;
    let client = cluster.client(0).await?;
    let statements = [
        "CREATE STREAM customers (id INTEGER, label TEXT)",
        "CREATE STREAM orders (customer BIGINT, amount BIGINT)",
        "INSERT INTO customers SELECT n, 'c' || n FROM generate_series(0, 999) AS g (n)",
        &format!("CREATE MATERIALIZED VIEW v WITH (shards = 3, replicas = 1) AS {QUERY}"),
        "INSERT INTO orders SELECT n % 1000, n FROM generate_series(1, 3000) AS g (n)",
    ];
    run(&client, &statements).await?;
    let mut stored = Vec::new();
    for node in 0..3 {
        let client = cluster.client(node).await?;
        assert_equals_query(&client).await?;
        stored.push(number(&client, "SELECT sum(groups)::bigint FROM system.views").await?);
    }
    assert_eq!(stored.iter().sum::<i64>(), 3_000);
    assert!(stored.iter().all(|rows| (800..1_200).contains(rows)), "{stored:?}");

    let audit = client.query("AUDIT VIEW v").await?;
    assert_eq!(audit.texts(audit.column("verdict")?)?, ["equal"; 3]);
    let keys = Some(Keys::Json("{\"id\": 4}\n{\"id\": 3}".into()));
    let lookup = LookupRequest { view: "v".into(), keys, limit: 4, ..LookupRequest::default() };
    let (rows, _) = client.lookup(lookup).await?;
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row["id"].as_i64())), [3, 3, 3, 4].map(Some));
    assert_refused(&client, "CREATE INDEX ON v (amount)", "has no indexes").await;
    let total = "CREATE MATERIALIZED VIEW t WITH (shards = 2) AS SELECT count(*) FROM orders";
    assert_refused(&client, total, "shards need a key").await;

    // Another node builds the lost shard from the streams.
    cluster.wait_replicated(WAIT_MAX).await?;
    cluster.kill(2).await?;
    wait_for(&client, "SELECT count(*) FROM v", 3_000).await?;
    run(&client, &["INSERT INTO orders VALUES (4, -1)"]).await?;
    assert_equals_query(&client).await
}
