//! Joins and aggregates on three nodes that each hold a third of the events: their results, their
//! traffic and their memory.

use cluster_e2e::client::Client;
use cluster_e2e::cluster::Cluster;
use tokio::task::JoinSet;
use tonic::Code;

/// Enough rows for the planner to choose a shuffle.
const ROWS: u64 = 600_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joins_run_on_the_nodes_that_hold_the_events() {
    let cluster = Cluster::start(3, &[]).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    for (name, rows) in [("orders", ROWS), ("payments", ROWS), ("shops", 100)] {
        create(&client, name, 6, rows).await;
    }
    let sum = ROWS * (ROWS - 1) / 2;
    let cases = [
        ("shops b ON a.n % 100 = b.n", "NetworkBroadcastExec", 1..100_000),
        // Both streams are partitioned by this key, so only the sums travel.
        ("payments b ON a.n = b.n", "HashJoinExec", 1..10_000),
        // The shuffle moves two thirds of three 8-byte columns, compressed.
        ("payments b ON a.mirrored = b.n", "NetworkShuffleExec", ROWS..16 * ROWS),
    ];
    for node in cluster.running() {
        let client = cluster.client(node).await.unwrap();
        for (join, way, bytes) in &cases {
            let sql = format!("SELECT count(*), sum(a.n) FROM orders a JOIN {join}");
            assert_eq!(text(&client, &sql).await, format!("{ROWS}|{sum}"), "{sql}");
            let plan = text(&client, &format!("EXPLAIN ANALYZE {sql}")).await;
            assert!(plan.contains(way), "{plan}");
            assert!(bytes.contains(&bytes_received(&plan)), "not {bytes:?} bytes: {plan}");
        }
    }
    concurrent_joins_of_many_partitions_do_not_deadlock(&cluster, &client).await;
}

async fn concurrent_joins_of_many_partitions_do_not_deadlock(cluster: &Cluster, client: &Client) {
    const SQL: &str = "SELECT count(*) FROM wide a JOIN shops b ON a.n % 100 = b.n";
    create(client, "wide", 60, 30_000).await;
    assert!(text(client, &format!("EXPLAIN {SQL}")).await.contains("NetworkBroadcastExec"));
    let mut queries = JoinSet::new();
    for node in cluster.running().flat_map(|node| [node; 8]) {
        let client = cluster.client(node).await.unwrap();
        queries.spawn(async move { text(&client, SQL).await });
    }
    assert_eq!(queries.join_all().await, ["30000"; 24]);
}

/// A limit of one byte turns spilling off. One node with the same limit fails on the same rows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_run_a_group_by_and_a_join_that_exceed_the_memory_of_one() {
    const LARGE: u64 = 4_000_000;
    let limits = [("ALLUVIUM_QUERY_MEMORY_BYTES", "128MB"), ("ALLUVIUM_SPILL_BYTES", "1")];
    let groups = "(SELECT sum(n) AS n FROM large WHERE n < 2500000 GROUP BY mirrored)";
    // Dense keys would be joined through an array, which is smaller than a hash table.
    let join = "(SELECT greatest(a.n, b.mirrored) AS n FROM large a \
                JOIN large b ON a.mirrored * 1000 = b.n * 1000)";
    for nodes in [1, 3] {
        let cluster = Cluster::start_on_loopback(nodes, &limits).await.unwrap();
        let client = cluster.client(0).await.unwrap();
        create(&client, "large", 6, LARGE).await;
        for (from, rows) in [(groups, 2_500_000), (join, LARGE)] {
            let sql = format!("SELECT count(*), sum(n) FROM {from}");
            let found = client.query(&sql).await.map(|result| result.lines().unwrap().concat());
            let expected = match nodes {
                1 => Err(Code::ResourceExhausted),
                _ => Ok(format!("{rows}|{}", rows * (rows - 1) / 2)),
            };
            assert_eq!(found.clone().map_err(|it| it.code()), expected, "{sql}: {found:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sort_on_three_nodes_spills() {
    const ROWS: u64 = 20_000_000;
    let limits = [("ALLUVIUM_QUERY_MEMORY_BYTES", "100MB")];
    let cluster = Cluster::start_on_loopback(3, &limits).await.unwrap();
    let client = cluster.client(0).await.unwrap();
    create(&client, "large", 6, ROWS).await;
    let sql = "SELECT sum(place) FROM \
               (SELECT row_number() OVER (ORDER BY n % 1000, -n) AS place FROM large)";
    assert_eq!(text(&client, sql).await, (ROWS * (ROWS + 1) / 2).to_string());
}

async fn create(client: &Client, name: &str, partitions: u32, rows: u64) {
    let create = format!(
        "CREATE STREAM {name} (n BIGINT NOT NULL, mirrored BIGINT NOT NULL) PARTITION BY (n) \
         WITH (partitions = {partitions}, replicas = 1)"
    );
    client.query(&create).await.unwrap();
    let insert = format!("INSERT INTO {name} SELECT value, {rows} - 1 - value FROM range({rows})");
    client.query(&insert).await.unwrap();
}

async fn text(client: &Client, sql: &str) -> String {
    client.query(sql).await.unwrap().lines().unwrap().join("\n")
}

/// Parses `bytes_received`, which a plan prints as `812`, `4.20 K` or `9.61 M`.
fn bytes_received(plan: &str) -> u64 {
    let figure = plan.split("bytes_received=").nth(1).and_then(|it| it.split([',', ']']).next());
    let figure =
        figure.expect("the plan reports bytes_received").replace(" K", "e3").replace(" M", "e6");
    figure.parse::<f64>().unwrap() as u64
}
