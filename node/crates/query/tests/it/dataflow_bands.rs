//! Interval, range and `ASOF` joins, which read only the rows near a change.

use crate::world::World;

/// The number of stored rows. A change may visit a fiftieth of them.
const ROWS: u64 = 5_000;

/// Checks a view over `a` and `b` before and after each change, and the cost of the change.
async fn check(world: &World, query: &str, changes: &[&str]) {
    let create = format!("CREATE OR REPLACE MATERIALIZED VIEW v AS {query}");
    let notices = world.run(&create).await.unwrap().notices;
    assert!(notices.iter().all(|notice| notice.starts_with("nothing bounds")), "{query}");
    world.csv("SELECT count(*) FROM v").await;
    let store = world.host.store_of("v");
    for change in changes {
        world.csv(change).await;
        store.contents().visited = 0;
        world.csv("SELECT count(*) FROM v").await;
        let visited = store.contents().visited;
        assert!(visited < ROWS / 50, "{change} visited {visited} rows in {query}");
    }
    let audit = world.rows("AUDIT VIEW v").await;
    assert!(audit.ends_with(",equal,0,,,\n"), "{audit}{query}");
}

/// Returns two inputs with one key, and a row for each minute in `a` and each tenth in `b`.
async fn minutes() -> World {
    let world = World::new();
    let at = "TIMESTAMPTZ '2026-01-01 00:00:00Z' + n * INTERVAL '1 minute'";
    let script = format!(
        "CREATE STREAM a (k BIGINT, n BIGINT, at TIMESTAMPTZ);
         CREATE TABLE b (k BIGINT, n BIGINT PRIMARY KEY, at TIMESTAMPTZ, until BIGINT);
         INSERT INTO a SELECT 1, n, {at} FROM generate_series(1, {ROWS}) AS g (n);
         INSERT INTO b SELECT 1, n, {at}, n + 1 + n % 7 FROM generate_series(1, {ROWS}, 10) AS g (n)"
    );
    world.script(&script).await;
    world
}

const CHANGES: &[&str] = &[
    "INSERT INTO a VALUES (1, 2002, '2026-01-02 09:22:30Z'), (1, NULL, NULL)",
    "UPDATE b SET at = at + INTERVAL '90 seconds', until = until + 3 WHERE n = 3001",
];

#[tokio::test]
async fn a_change_reads_only_the_rows_near_it() {
    let world = minutes().await;
    for condition in [
        "a.k = b.k AND a.at BETWEEN b.at - INTERVAL '2 minutes' AND b.at + INTERVAL '3 minutes'",
        "a.k = b.k AND a.at >= b.at - INTERVAL '2 minutes' AND b.at >= a.at - INTERVAL '3 minutes'",
        "a.n BETWEEN b.n AND b.until",
        "a.n >= b.n AND (b.until IS NULL OR a.n < b.until)",
        "a.n / 10.0 > b.n / 10.0 AND a.n / 10.0 < b.until / 10.0",
        "a.n::float8 >= b.n::float8 AND a.n::float8 < b.until::float8",
        "a.k = b.k AND a.at >= b.at AND a.at - b.at < INTERVAL '3 minutes'",
        "a.at - b.at BETWEEN INTERVAL '-2 minutes' AND INTERVAL '3 minutes'",
        "abs(extract(epoch FROM a.at - b.at)) <= 120",
    ] {
        let query = format!("SELECT a.n, b.n AS m FROM a LEFT JOIN b ON {condition}");
        check(&world, &query, CHANGES).await;
    }
}

#[tokio::test]
async fn an_as_of_join_reads_only_the_rows_near_a_change() {
    let world = minutes().await;
    for operator in [">=", "<"] {
        let query = format!(
            "SELECT a.n, b.n AS m FROM a ASOF JOIN b MATCH_CONDITION (a.at {operator} b.at) \
             ON a.k = b.k"
        );
        check(&world, &query, CHANGES).await;
    }
}

#[tokio::test]
async fn a_row_whose_bound_fails_is_counted_until_it_is_retracted() {
    let world = World::new();
    let script = "CREATE TABLE a (n BIGINT PRIMARY KEY);
        CREATE TABLE b (low BIGINT PRIMARY KEY, parts BIGINT);
        CREATE MATERIALIZED VIEW v AS SELECT n, low FROM a JOIN b ON n BETWEEN low AND 12 / parts;
        INSERT INTO b VALUES (1, 0), (2, 3); INSERT INTO a VALUES (3), (5)";
    world.script(script).await;
    assert_eq!(world.rows("TABLE v").await, "3,2\n");
    assert!(world.run("TABLE v").await.unwrap().notices[0].contains("omits 1 quarantined row"));
    world.csv("UPDATE b SET parts = 2 WHERE low = 1").await;
    assert_eq!(world.rows("TABLE v").await, "3,1\n3,2\n5,1\n");
    assert_eq!(world.run("TABLE v").await.unwrap().notices, [""; 0]);
}

#[tokio::test]
async fn a_period_without_an_end_overlaps_one_without_a_start() {
    let world = World::new();
    let script = "CREATE STREAM a (since BIGINT, until BIGINT);
        CREATE STREAM b (since BIGINT, until BIGINT);
        CREATE MATERIALIZED VIEW v AS SELECT a.since, b.until FROM a JOIN b
        ON a.since <= b.until AND (a.until IS NULL OR b.since <= a.until);
        INSERT INTO a VALUES (1, NULL), (2, 3); INSERT INTO b VALUES (NULL, 5)";
    world.script(script).await;
    assert_eq!(world.rows("TABLE v").await, "1,5\n");
}
