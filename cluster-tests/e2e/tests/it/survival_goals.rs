//! Zone survival goals on nodes in two zones, and stale reads on a node without a quorum.

use std::assert_matches;
use std::time::Duration;

use alluvium_proto::v1::query_request::Freshness;
use cluster_e2e::client::Client;
use cluster_e2e::cluster::{Cluster, status};
use tonic::Code;

/// Timeout for each wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

async fn insert(client: &Client, stream: &str, n: i64) -> Result<(), tonic::Status> {
    client.query(&format!("INSERT INTO {stream} VALUES ({n})")).await.map(|_| ())
}

async fn has(client: &Client, stream: &str, n: i64) -> bool {
    let sql = format!("SELECT count(*) FROM {stream} WHERE n = {n}");
    // An insert that failed with an unknown outcome may have been stored too.
    1 <= client.query(&sql).await.unwrap().single().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losing_a_zone_blocks_only_streams_that_need_two() {
    let mut cluster = Cluster::start(0, &[]).await.unwrap();
    for zone in ["a", "a", "b"] {
        let node = cluster.prepare(None).unwrap();
        let locality = format!("region=e,zone={zone}");
        cluster.set(node, vec![("ALLUVIUM_LOCALITY".into(), locality)]);
        cluster.join(node).await.unwrap();
    }
    let client = cluster.client(0).await.unwrap();
    let create = async |name: &str, survive: &str| {
        let options = format!("partitions = 2, survive = '{survive}'");
        client.query(&format!("CREATE STREAM {name} (n BIGINT) WITH ({options})")).await
    };
    let refused = create("far", "region").await.unwrap_err();
    assert!(refused.message().contains("needs 3 nodes in 2 regions"), "{refused}");
    create("kept", "zone").await.unwrap();
    create("plain", "node").await.unwrap();
    let goals = client.query("SELECT survive FROM system.streams ORDER BY name").await.unwrap();
    assert_eq!(goals.texts(0).unwrap(), ["zone", "node"]);
    insert(&client, "kept", 1).await.unwrap();
    insert(&client, "plain", 1).await.unwrap();

    // Without this node a majority would remain, but all in one zone. Poll, because a node learns
    // of a stream created through another node slightly later.
    let names_zone = async |node: usize| {
        let text = status::get(&cluster.addresses(node).http, "/restart-risk").await?;
        anyhow::Ok(text.contains(r#""reason":"one_site","survive":"zone""#))
    };
    status::poll(WAIT_MAX, async || Ok(names_zone(2).await?.then_some(()))).await.unwrap();
    assert!(!names_zone(0).await.unwrap(), "two zones are left without it");

    cluster.kill(2).await.unwrap();
    // Appends in flight when the zone failed have an unknown outcome. Later errors name the missing
    // node.
    status::poll(WAIT_MAX, async || {
        let refused = insert(&client, "kept", 2).await.expect_err("one zone has it");
        assert_matches!(refused.code(), Code::Unavailable | Code::Unknown, "{refused}");
        Ok(refused.message().contains("not reached: n3 (region=e,zone=b)").then_some(()))
    })
    .await
    .unwrap();
    status::poll(WAIT_MAX, async || Ok(insert(&client, "plain", 3).await.ok())).await.unwrap();
    assert!(has(&client, "kept", 1).await, "reads still work");
    let states = "SELECT count(*) FROM system.partitions WHERE stream = 'kept' \
                  AND state LIKE 'takes no events%'";
    status::poll(WAIT_MAX, async || {
        let count = client.query(states).await?.single()?;
        Ok((count == 2).then_some(()))
    })
    .await
    .unwrap();
    // Every node reports the problem once the catalog marks the lost node as dead.
    status::poll(WAIT_MAX, async || {
        let text = cluster.command(1, &["status"]).await?;
        Ok(text.contains("stream \"kept\" takes no events: survive = 'zone'").then_some(()))
    })
    .await
    .unwrap();

    cluster.restart_dead().await.unwrap();
    status::poll(WAIT_MAX, async || Ok(insert(&client, "kept", 4).await.ok())).await.unwrap();
    for n in [1, 4] {
        assert!(has(&client, "kept", n).await, "{n} was acknowledged");
    }
    assert!(has(&client, "plain", 1).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_node_serves_stale_reads() {
    let mut cluster = Cluster::start(3, &[]).await.unwrap();
    let client = cluster.client(2).await.unwrap();
    client.query("CREATE STREAM seen (n BIGINT) WITH (partitions = 2)").await.unwrap();
    client.query("INSERT INTO seen VALUES (1), (2), (3)").await.unwrap();
    let sql = "SELECT count(*) FROM seen";
    assert_eq!(client.query(sql).await.unwrap().single().unwrap(), 3);
    cluster.kill(0).await.unwrap();
    cluster.kill(1).await.unwrap();

    let within = async |ms| client.query_fresh(sql, Some(Freshness::MaxStalenessMs(ms))).await;
    assert_eq!(within(600_000).await.unwrap().single().unwrap(), 3);
    let refused = within(1).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    let words = ["sql", "--max-staleness", "10m", "--format", "csv", "-e", sql];
    let text = cluster.command(2, &words).await.unwrap();
    assert!(text.lines().any(|line| line == "3"), "{text}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_replica_serves_stale_reads_for_other_nodes() {
    let mut cluster = Cluster::start(4, &[]).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    client.query("CREATE STREAM seen (n BIGINT) WITH (partitions = 1)").await.unwrap();
    client.query("CREATE MATERIALIZED VIEW sums AS SELECT sum(n) AS n FROM seen").await.unwrap();
    client.query("INSERT INTO seen VALUES (1), (2), (3)").await.unwrap();
    cluster.wait_replicated(WAIT_MAX).await.unwrap();
    let owner = cluster.wait_owned("seen", 1, WAIT_MAX).await.unwrap()[&0];
    let holders = cluster.voters("seen").await.unwrap().remove(&0).unwrap();
    let coordinator = cluster.running().find(|node| !holders.contains(node)).unwrap();
    let last = *holders.iter().find(|node| **node != owner).unwrap();
    let queries = ["SELECT sum(n) FROM seen WHERE 0 < n", "SELECT n FROM sums"];
    for node in [last, coordinator] {
        let client = cluster.client(node).await.unwrap();
        for sql in queries {
            assert_eq!(client.query(sql).await.unwrap().single().unwrap(), 6);
        }
    }
    for node in holders.into_iter().filter(|node| *node != last) {
        cluster.kill(node).await.unwrap();
    }

    let client = cluster.client(coordinator).await.unwrap();
    let within = async |sql, ms| client.query_fresh(sql, Some(Freshness::MaxStalenessMs(ms))).await;
    for sql in queries {
        assert_eq!(within(sql, 600_000).await.unwrap().single().unwrap(), 6);
    }
    let refused = within(queries[0], 0).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
}
