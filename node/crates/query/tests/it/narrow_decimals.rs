//! Tests that narrow decimals preserve results. They apply only to segments, so the same events in
//! tails provide the expected results.

use crate::world::World;

const CONDITIONS: [&str; 16] = [
    "n % 7 = 0",
    "small < 12.25",
    "small >= -3.25 AND small <> 5.25 AND large > 0",
    "-400.25 > small",
    "small > 1.251",
    "small < 100000000000000000000.5",
    "small > other",
    "small = large",
    "large >= 499999999999999.999",
    "large < -999999999999999.998",
    "small IN (1.25, 2.25, 3.25, 4.25, 7.25, 9.5)",
    "small IS NULL OR wide > 400",
    "small * large > 0 AND small::TEXT LIKE '%1.2%'",
    "other <> 0 AND small / other > 1",
    "n IN (SELECT id FROM few)",
    "small IN (SELECT id + 0.25 FROM few) AND n > 1",
];

const QUERIES: [&str; 4] = [
    "SELECT * FROM s WHERE ? ORDER BY n",
    "SELECT count(*), sum(small * (1 - other)), max(large) FROM s WHERE ?",
    "SELECT small, n FROM s WHERE ? ORDER BY small DESC, n LIMIT 3",
    "SELECT n, rank() OVER (PARTITION BY small ORDER BY n) FROM s WHERE ? ORDER BY n",
];

/// Runs some scripts, and seals the events after each if `is_sealed`.
async fn world(scripts: &[&str], is_sealed: bool) -> World {
    let world = World::new();
    for script in scripts {
        world.script(script).await;
        if is_sealed {
            world.host.seal("s").unwrap();
        }
    }
    world
}

/// Compares the results of queries, and returns how many of their plans have narrow decimals.
async fn compare(scripts: &[&str], queries: impl IntoIterator<Item = String>) -> usize {
    let (plain, sealed) = (world(scripts, false).await, world(scripts, true).await);
    let mut narrow = 0;
    for sql in queries {
        assert_eq!(sealed.rows(&sql).await, plain.rows(&sql).await, "{sql}");
        narrow += usize::from(sealed.plan(&sql).await.contains("WidenExec"));
    }
    narrow
}

#[tokio::test]
async fn results_equal_those_of_wide_decimals() {
    let script = "CREATE STREAM few (id BIGINT); INSERT INTO few VALUES (3), (10), (77); \
        CREATE STREAM s (n BIGINT NOT NULL, small NUMERIC(9, 2), other NUMERIC(9, 2), \
            large NUMERIC(18, 3), wide NUMERIC(30, 4)) PARTITION BY (n) WITH (partitions = 3); \
        INSERT INTO s SELECT value, nullif(value + 0.25, 7.25), value % 40, \
            value * 1000000000000, value FROM range(-500, 500); \
        INSERT INTO s VALUES (1000, 9999999.99, -9999999.99, 999999999999999.999, NULL), \
            (1001, NULL, NULL, -999999999999999.999, 1)";
    let queries = QUERIES.iter().flat_map(|query| CONDITIONS.map(|it| query.replace('?', it)));
    let narrow = compare(&[script], queries).await;
    assert!(30 < narrow, "only {narrow} plans have narrow decimals");
}

#[tokio::test]
async fn segments_from_before_an_alter_are_converted() {
    let scripts = [
        "CREATE STREAM s (n BIGINT, a NUMERIC(5, 1), same NUMERIC(12, 2)); \
         INSERT INTO s SELECT value, value + 0.5, 4.5 FROM range(100)",
        "ALTER STREAM s ALTER COLUMN a TYPE NUMERIC(12, 3); \
         ALTER STREAM s ADD COLUMN added NUMERIC(8, 2) DEFAULT 1.25; \
         INSERT INTO s SELECT value, value + 0.125, 4.5, value FROM range(50, 150)",
    ];
    let conditions = ["a > 60.125", "added < 70", "same > 4 AND n % 2 = 0"];
    let queries = conditions.map(|it| format!("SELECT * FROM s WHERE {it} ORDER BY n, a"));
    assert_eq!(compare(&scripts, queries).await, conditions.len());
}
