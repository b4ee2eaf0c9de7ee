//! Streams that must survive the loss of a zone, on nodes in two zones; and answers that may be a
//! little old, from a node that reaches nobody.

use std::time::Duration;

use alluvium_proto::v1::query_request::Freshness;
use cluster_e2e::client::Client;
use cluster_e2e::cluster::{Cluster, status};
use tonic::Code;

/// What is not there by then is not coming.
const WAIT_MAX: Duration = Duration::from_secs(60);

async fn insert(client: &Client, stream: &str, n: i64) -> Result<(), tonic::Status> {
    client.query(&format!("INSERT INTO {stream} VALUES ({n})")).await.map(|_| ())
}

async fn has(client: &Client, stream: &str, n: i64) -> bool {
    let sql = format!("SELECT count(*) FROM {stream} WHERE n = {n}");
    // One that was given up on may be there as well.
    1 <= client.query(&sql).await.unwrap().single().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zone_that_is_lost_stops_only_what_must_be_in_two() {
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

    // A majority would be left without it, and all in one zone. A node knows of a stream that was
    // made through another one a moment later.
    let names_zone = async |node: usize| {
        let said = status::get(&cluster.addresses(node).http, "/restart-risk").await?;
        anyhow::Ok(said.contains(r#""reason":"one_site","survive":"zone""#))
    };
    status::poll(WAIT_MAX, async || Ok(names_zone(2).await?.then_some(()))).await.unwrap();
    assert!(!names_zone(0).await.unwrap(), "two zones are left without it");

    cluster.kill(2).await.unwrap();
    // What was under way when the zone went has no certain outcome; later it is said what is
    // missing.
    status::poll(WAIT_MAX, async || {
        let refused = insert(&client, "kept", 2).await.expect_err("one zone has it");
        assert!(matches!(refused.code(), Code::Unavailable | Code::Unknown), "{refused}");
        Ok(refused.message().contains("not reached: n3 (region=e,zone=b)").then_some(()))
    })
    .await
    .unwrap();
    status::poll(WAIT_MAX, async || Ok(insert(&client, "plain", 3).await.ok())).await.unwrap();
    assert!(has(&client, "kept", 1).await, "reads go on");
    let states = "SELECT count(*) FROM system.partitions WHERE stream = 'kept' \
                  AND state LIKE 'takes no events%'";
    status::poll(WAIT_MAX, async || {
        let count = client.query(states).await?.single()?;
        Ok((count == 2).then_some(()))
    })
    .await
    .unwrap();
    // Said on every node, once the catalogue takes the lost one for dead.
    status::poll(WAIT_MAX, async || {
        let said = cluster.command(1, &["status"]).await?;
        Ok(said.contains("stream \"kept\" takes no events: survive = 'zone'").then_some(()))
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
async fn what_may_be_old_is_answered_by_a_node_that_reaches_nobody() {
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
    let said = cluster.command(2, &words).await.unwrap();
    assert!(said.lines().any(|line| line == "3"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_may_be_old_is_answered_by_the_last_replica_for_a_node_that_has_none() {
    let mut cluster = Cluster::start(4, &[]).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    client.query("CREATE STREAM seen (n BIGINT) WITH (partitions = 1)").await.unwrap();
    client.query("CREATE MATERIALIZED VIEW sums AS SELECT sum(n) AS n FROM seen").await.unwrap();
    client.query("INSERT INTO seen VALUES (1), (2), (3)").await.unwrap();
    cluster.wait_replicated(WAIT_MAX).await.unwrap();
    let owner = cluster.wait_owned("seen", 1, WAIT_MAX).await.unwrap()[&0];
    let holders = cluster.voters("seen").await.unwrap().remove(&0).unwrap();
    let asked = cluster.running().find(|node| !holders.contains(node)).unwrap();
    let last = *holders.iter().find(|node| **node != owner).unwrap();
    let questions = ["SELECT sum(n) FROM seen WHERE 0 < n", "SELECT n FROM sums"];
    for node in [last, asked] {
        let client = cluster.client(node).await.unwrap();
        for sql in questions {
            assert_eq!(client.query(sql).await.unwrap().single().unwrap(), 6);
        }
    }
    for node in holders.into_iter().filter(|node| *node != last) {
        cluster.kill(node).await.unwrap();
    }

    let client = cluster.client(asked).await.unwrap();
    let within = async |sql, ms| client.query_fresh(sql, Some(Freshness::MaxStalenessMs(ms))).await;
    for sql in questions {
        assert_eq!(within(sql, 600_000).await.unwrap().single().unwrap(), 6);
    }
    let refused = within(questions[0], 0).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
}
