//! Indexes of tables and views: reads return what a scan would, and visit few rows.

use alluvium_query::ErrorKind::{AlreadyExists, NotFound};

use crate::view_properties::Rng;
use crate::world::World;

const ROWS: &str = "SELECT n, n % 4, n * 7 % 10007 FROM generate_series(1, 30000) AS g (n)";
const RANKED: &str = "(SELECT *, rank() OVER (ORDER BY score DESC) AS place FROM #) AS r";

/// Returns reads of the relation `#` that need few of its rows.
fn narrow_reads() -> Vec<String> {
    let mut reads = Vec::from(
        [
            "SELECT * FROM # ORDER BY score DESC, player LIMIT 10",
            "SELECT * FROM # ORDER BY score DESC, player LIMIT 5 OFFSET 25000",
            "SELECT * FROM # WHERE game = 2 ORDER BY score DESC, player LIMIT 5 OFFSET 6000",
            "SELECT * FROM # WHERE player = 77",
            "SELECT * FROM # WHERE player IN (5, 29000, -1) ORDER BY player",
            "SELECT count(*) FROM #",
            "SELECT count(*) FROM # WHERE score > 500",
            "SELECT count(*) FROM # WHERE game = 3 AND score <= 9000",
        ]
        .map(String::from),
    );
    reads.push(format!("SELECT place FROM {RANKED} WHERE player = 12345"));
    reads
}

async fn assert_narrow(world: &World, relation: &str) {
    world.csv(&format!("SELECT * FROM {relation} LIMIT 1")).await;
    let store = world.host.store_of(relation);
    for read in narrow_reads() {
        store.contents().visited = 0;
        let found = world.rows(&read.replace('#', relation)).await;
        let visited = store.contents().visited;
        assert_eq!(found, world.rows(&read.replace('#', "events")).await, "{read}");
        assert!(!found.is_empty() && visited < 3_000, "{read}: {visited} rows were visited");
    }
}

async fn events() -> World {
    let world = World::new();
    world.csv("CREATE STREAM events (player BIGINT, game BIGINT, score BIGINT)").await;
    world.csv(&format!("INSERT INTO events {ROWS}")).await;
    world
}

#[tokio::test]
async fn reads_of_an_indexed_table_visit_few_rows() {
    let world = events().await;
    let script = "CREATE TABLE scores (player BIGINT PRIMARY KEY, game BIGINT, score BIGINT);
        CREATE INDEX ON scores (score DESC, player);
        INSERT INTO scores SELECT * FROM events;
        CREATE INDEX ON scores (game, score DESC, player)";
    world.script(script).await;
    assert_narrow(&world, "scores").await;
}

#[tokio::test]
async fn reads_of_an_indexed_aggregate_visit_few_rows() {
    let world = events().await;
    let script = "CREATE MATERIALIZED VIEW board AS
        SELECT player, game, max(score) AS score FROM events GROUP BY 1, 2;
        CREATE INDEX ON board (score DESC, player);
        CREATE INDEX ON board (game, score DESC, player)";
    world.script(script).await;
    assert_narrow(&world, "board").await;
}

#[tokio::test]
async fn indexed_reads_equal_scans_while_rows_change() {
    let (world, mut rng) = (World::new(), Rng::new(1));
    let script = "CREATE TABLE t (player BIGINT PRIMARY KEY, game BIGINT, score DOUBLE);
        CREATE INDEX ON t (score DESC, player);
        CREATE INDEX ON t (game NULLS FIRST, score, player)";
    world.script(script).await;
    // The function hides the table's order from the planner.
    let scanned =
        "(SELECT abs(player) AS player, abs(game) AS game, -(score * -1) AS score FROM t) s";
    for _ in 0..12 {
        let [a, b, c] = [rng.below(3000), 2 + rng.below(50), rng.below(40)];
        let script = format!(
            "INSERT INTO t SELECT n, nullif(n % 4, 3), nullif(n * {b} % 41, {c}) - 20 \
             FROM generate_series({a}, {a} + 900) AS g (n) \
             ON CONFLICT (player) DO UPDATE SET score = excluded.score;
             DELETE FROM t WHERE player % {b} = 1"
        );
        world.script(&script).await;
        let numbered = "row_number() OVER (PARTITION BY game ORDER BY score, player)";
        for read in [
            format!("SELECT player FROM # ORDER BY score DESC, player LIMIT 3 OFFSET {a}"),
            format!(
                "SELECT player FROM # WHERE score < {c} ORDER BY score DESC, player LIMIT 3 OFFSET {b}"
            ),
            format!(
                "SELECT player FROM # WHERE game IS NULL ORDER BY score, player LIMIT 2 OFFSET {c}"
            ),
            format!("SELECT count(*) FROM # WHERE score >= {c} - 20"),
            format!("SELECT count(*) FROM # WHERE game = 1 AND score < {c} - 20"),
            format!("SELECT count(*) FROM # WHERE game <> 1 AND player < {a}"),
            format!("SELECT player, place FROM {RANKED} WHERE player IN ({a}, {a} + 7) ORDER BY 1"),
            format!("SELECT n FROM (SELECT *, {numbered} AS n FROM #) r WHERE player = {a} + 3"),
        ] {
            let expected = world.rows(&read.replace('#', scanned)).await;
            assert_eq!(world.rows(&read.replace('#', "t")).await, expected, "{read}");
        }
    }
}

#[tokio::test]
async fn indexes_are_listed_and_dropped_by_name() {
    let world = World::new();
    world
        .script("CREATE TABLE t (k INT PRIMARY KEY, v INT); CREATE INDEX by_v ON t (v DESC)")
        .await;
    world.assert_fails("CREATE INDEX by_v ON t (k)", AlreadyExists, "by_v").await;
    world.assert_fails("CREATE INDEX ON t (w)", NotFound, "\"w\"").await;
    world.csv("CREATE INDEX IF NOT EXISTS by_v ON t (k)").await;
    let listed = world.rows("SHOW INDEXES").await;
    assert!(listed.lines().count() == 1 && listed.contains("v DESC"), "{listed}");
    world.script("INSERT INTO t VALUES (1, 2); DROP INDEX by_v; DROP INDEX IF EXISTS by_v").await;
    assert_eq!(world.rows("SHOW INDEXES").await, "");
    assert_eq!(world.rows("SELECT k FROM t WHERE v = 2").await, "1\n");
}
