//! Dataflows with shards: their state is divided among the nodes, and survives the loss of one.

use std::collections::BTreeMap;

use alluvium_proto::v1::lookup_request::Keys;
use alluvium_proto::v1::subscribe_request::From;
use alluvium_proto::v1::{LookupRequest, SubscribeRequest};
use anyhow::Result;
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use cluster_e2e::client::{Client, Subscription};
use cluster_e2e::cluster::Cluster;
use tonic::{Code, Status};

use crate::steps::{WAIT_MAX, assert_once_available, number, run};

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
    let total = "CREATE MATERIALIZED VIEW t WITH (shards = 2) AS SELECT count(*) FROM orders";
    run(&client, &["CREATE INDEX ON v (amount)", total]).await?;
    assert_eq!(number(&client, "TABLE t").await?, 3_000);

    // The only copy of a shard is lost, so the view is built again from the streams.
    cluster.wait_replicated(WAIT_MAX).await?;
    cluster.kill(2).await?;
    assert_once_available(&client, "SELECT count(*) FROM v", 3_000).await?;
    run(&client, &["INSERT INTO orders VALUES (4, -1)"]).await?;
    assert_equals_query(&client).await
}

/// A subscriber's copy of the view `seated`: the round of each guest.
struct Seating {
    subscription: Subscription,
    rounds: BTreeMap<i64, i64>,
}

impl Seating {
    async fn subscribe(client: &Client) -> Result<Seating, Status> {
        let from = Some(From::Snapshot(true));
        let request = SubscribeRequest { view: "seated".into(), from, ..Default::default() };
        Ok(Seating { subscription: client.subscribe(request).await?, rounds: BTreeMap::new() })
    }

    /// Applies changes until a round is complete. Every frontier must show all guests in one round.
    async fn follow(&mut self, round: i64) -> Result<(), Status> {
        loop {
            let (batches, frontier) = self.subscription.next().await?;
            for batch in &batches {
                let numbers = |column: usize| batch.column(column).as_primitive::<Int64Type>();
                for (row, change) in batch.column(0).as_string::<i32>().iter().enumerate() {
                    let (guest, round) = (numbers(1).value(row), numbers(2).value(row));
                    match change {
                        Some("upsert") => assert_eq!(self.rounds.insert(guest, round), None),
                        _ => assert_eq!(self.rounds.remove(&guest), Some(round)),
                    }
                }
            }
            if frontier.is_some() {
                assert_eq!(Vec::from_iter(self.rounds.values()), [&self.rounds[&0]; 30]);
                if self.rounds[&0] == round {
                    return Ok(());
                }
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_see_rows_move_between_shards_at_one_frontier() -> Result<()> {
    follow_seats(false).await
}

#[tokio::test]
async fn subscribers_of_a_log_outlive_the_node_of_a_shard() -> Result<()> {
    follow_seats(true).await
}

async fn follow_seats(has_log: bool) -> Result<()> {
    let held = Vec::from_iter((!has_log).then_some(("ALLUVIUM_HOLD_CLUSTER_VERSION", "10")));
    let mut cluster = Cluster::start_on_loopback(3, &held).await?;
    let (client, other) = (cluster.client(0).await?, cluster.client(1).await?);
    let statements = [
        "CREATE STREAM seats (seat BIGINT, label TEXT)",
        "CREATE TABLE guests (id BIGINT PRIMARY KEY, seat BIGINT, turn BIGINT) \
         WITH (partitions = 1)",
        "INSERT INTO seats SELECT n, 's' || n FROM generate_series(0, 29) AS g (n)",
        "INSERT INTO guests SELECT n, n, 0 FROM generate_series(0, 29) AS g (n)",
        "CREATE MATERIALIZED VIEW seated WITH (shards = 3, replicas = 1) AS \
         SELECT id, turn, label FROM guests JOIN seats USING (seat)",
    ];
    run(&client, &statements).await?;
    let shift = "UPDATE guests SET seat = (seat + 7) % 30, turn = turn + 1";
    let mut subscribers = tokio::task::JoinSet::new();
    for round in 0..100 {
        if round % 10 == 0 {
            let mut seating = Seating::subscribe([&client, &other][round / 10 % 2]).await?;
            subscribers.spawn(async move { seating.follow(100).await.map(|()| seating) });
        }
        run(&client, &[shift]).await?;
    }
    let mut seatings = subscribers.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;

    cluster.wait_replicated(WAIT_MAX).await?;
    cluster.kill(2).await?;
    for seating in seatings.iter_mut().filter(|_| !has_log) {
        let status = seating.follow(101).await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable, "{status}");
        assert!(status.message().ends_with("begin again FROM SNAPSHOT"), "{status}");
    }
    assert_once_available(&client, "SELECT count(*) FROM seated", 30).await?;
    let mut seating = Seating::subscribe(&client).await?;
    run(&client, &[shift]).await?;
    for seating in seatings.iter_mut().filter(|_| has_log).chain([&mut seating]) {
        seating.follow(101).await?;
    }

    run(&client, &["DROP MATERIALIZED VIEW seated"]).await?;
    let status = seating.follow(102).await.unwrap_err();
    assert!(status.message().contains("was dropped or replaced"), "{status}");
    Ok(())
}

#[tokio::test]
async fn stages_keep_their_rows_for_any_number_of_shards() -> Result<()> {
    crate::transactions::run(&["unittest", "shards.test_stages"]).await
}

#[tokio::test]
async fn nodes_shards_and_partitions_change_under_load() -> Result<()> {
    crate::transactions::run(&["unittest", "shards.test_moves", "shards.test_size"]).await
}

#[tokio::test]
async fn views_read_the_changes_of_shards() -> Result<()> {
    crate::transactions::run(&["unittest", "shards.test_readers"]).await
}

#[tokio::test]
async fn tpc_h_in_ten_shards_equals_duckdb() -> Result<()> {
    crate::transactions::run(&["unittest", "shards.test_tpch"]).await
}
