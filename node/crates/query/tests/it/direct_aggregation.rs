//! Tests that direct aggregation and rewritten filters agree with DataFusion's. They apply only to
//! segments, so the same events in tails provide the expected results.

use crate::world::World;

const GROUPS: [&str; 3] = [
    "SELECT k, count(*) AS a, sum(n) FILTER (WHERE n % 3 = 0) AS b FROM facts GROUP BY k",
    "SELECT CAST(n % 7 - 3 AS INTEGER) AS k, min(k) AS a, avg(n) AS b FROM facts GROUP BY 1",
    // These keys collide in the slot array.
    "SELECT k * k * 7919 AS k, max(n) AS a, count(k) AS b FROM facts GROUP BY 1",
];

/// Covers short, long and null keys, variable-size states, and no aggregates at all.
const TEXT_GROUPS: [&str; 4] = [
    "SELECT t, count(*) AS a, sum(n) FILTER (WHERE n % 3 = 0) AS b FROM facts GROUP BY t",
    "SELECT t, approx_distinct(k) AS a, count(DISTINCT k) AS b, max(u) AS c FROM facts GROUP BY t",
    "SELECT count(*) AS a, sum(length(t)) AS b FROM (SELECT t FROM facts GROUP BY t)",
    NEARLY_ALL_DIFFERENT,
];

/// Covers times, and pairs with few and with nearly all different values.
const TIMES_AND_PAIRS: [&str; 5] = [
    "SELECT to_timestamp(k % 900 * 60) AS at, count(*) AS a FROM facts GROUP BY 1",
    "SELECT DATE '2026-01-01' + (k % 40)::int AS day, t, sum(n) AS a FROM facts GROUP BY 1, 2",
    "SELECT t, k * k % 31 AS k, avg(n) AS a, count(*) AS b FROM facts GROUP BY 1, 2",
    "SELECT u, t, max(k) AS a FROM facts GROUP BY 1, 2",
    "SELECT k, n % 3 AS r FROM facts GROUP BY 1, 2",
];

const NEARLY_ALL_DIFFERENT: &str = "SELECT a, count(*) AS n, sum(b) AS b, min(u) AS u FROM (\
     SELECT u, count(*) AS a, sum(n) FILTER (WHERE n % 3 = 0) AS b FROM facts GROUP BY u) \
     GROUP BY a";

async fn facts(memory_bytes_max: usize) -> World {
    let world = World::with(|options| options.memory_bytes_max = memory_bytes_max);
    let script = "CREATE STREAM facts (n BIGINT NOT NULL, k BIGINT, t TEXT, u TEXT) \
         PARTITION BY (n) WITH (partitions = 2); \
         INSERT INTO facts SELECT value, nullif(value % 20000, 5), \
             repeat('ab', value % 9) || nullif(value % 50, 7), 'u' || nullif(value % 249000, 1) \
         FROM range(250000)";
    world.script(script).await;
    world
}

/// Asserts that the results are the same before and after sealing.
async fn compare(world: &World, groups: &[&str]) {
    let queries = groups.iter().map(|groups| format!("{groups} ORDER BY 1, 2 LIMIT 30000"));
    let mut expected = Vec::new();
    for sql in queries {
        assert!(!world.plan(&sql).await.contains("DirectAggregateExec"), "{sql}");
        expected.push((world.rows(&sql).await, sql));
    }
    world.host.seal("facts").unwrap();
    for (expected, sql) in expected {
        assert!(world.rows(&sql).await == expected, "{sql}");
        assert!(world.plan(&sql).await.contains("DirectAggregateExec"), "{sql}");
    }
}

#[tokio::test]
async fn groups_are_the_same_with_much_memory_and_with_little() {
    for memory_bytes_max in [1 << 30, 16 << 20] {
        compare(&facts(memory_bytes_max).await, &GROUPS).await;
        compare(&facts(memory_bytes_max).await, &TIMES_AND_PAIRS[..3]).await;
    }
    compare(&facts(1 << 30).await, &TIMES_AND_PAIRS[3..]).await;
    compare(&facts(16 << 20).await, &TEXT_GROUPS[..1]).await;
}

#[tokio::test]
async fn texts_are_grouped_unless_nearly_all_are_different() {
    let world = facts(1 << 30).await;
    compare(&world, &TEXT_GROUPS).await;
    for (sql, is_skipped) in [(TEXT_GROUPS[0], false), (NEARLY_ALL_DIFFERENT, true)] {
        let done = world.csv(&format!("EXPLAIN ANALYZE {sql}")).await;
        let (_, last) = done.rsplit_once("DirectAggregateExec").expect(&done);
        let (_, skipped) = last.split_once("skipped_aggregation_rows=").expect(&done);
        assert_eq!(!skipped.starts_with('0'), is_skipped, "{done}");
    }
}

#[tokio::test]
async fn dates_are_compared_with_timestamps_without_a_cast() {
    let world = World::new();
    let days = "CREATE STREAM days (day DATE); INSERT INTO days \
                SELECT DATE '1970-01-01' + nullif(value - 3, 3)::int FROM range(7)";
    world.script(days).await;
    let mut expected = Vec::new();
    for time in ["1969-12-31", "1969-12-31 12:00", "1970-01-02", "1970-01-02 00:00:00.000001"] {
        for operator in ["<", "<=", ">", ">=", "=", "<>"] {
            let sql =
                format!("SELECT day FROM days WHERE day {operator} TIMESTAMP '{time}' ORDER BY 1");
            expected.push((world.rows(&sql).await, operator, sql));
        }
    }
    world.host.seal("days").unwrap();
    for (expected, operator, sql) in expected {
        assert_eq!(world.rows(&sql).await, expected, "{sql}");
        let plan = world.plan(&sql).await;
        let has_cast = plan.lines().any(|it| it.contains("FilterExec") && it.contains("CAST"));
        assert!(!has_cast || ["=", "<>"].contains(&operator), "{plan}");
    }
}

#[tokio::test]
async fn rewritten_filters_keep_their_rows_and_their_constants() {
    let world = World::new();
    let rows = "CREATE STREAM words (n BIGINT, k BIGINT, t TEXT, u TEXT); INSERT INTO words \
                SELECT value, value % 3, repeat('abc', value % 6) || nullif(value % 2, value % 7), \
                    repeat('u', value % 2) FROM range(200)";
    world.script(rows).await;
    let mut expected = Vec::new();
    for condition in [
        "t = 'abc1'",
        "u = ''",
        "t <> 'abc1' AND k = 1",
        "k = 1 AND 5 < n",
        "t IN ('0', 'abc1')",
        "t IN ('0', 'abc1', 'abcabc0', 'abcabcabcabc', 'x') AND 100 / (n + 1) < 3",
        "t NOT IN ('0', 'abc1', 'abcabc0', 'x')",
        "t NOT IN ('0', 'abc1', 'abcabc0', NULL)",
        "t = 'abcabcabcabc0' OR t = '0'",
        "t = '0' OR u = 'u'",
        "t = '0' OR t <> 'abc1'",
    ] {
        for key in ["k", "t"] {
            let sql = format!(
                "SELECT n, sum(n) OVER (PARTITION BY {key}) FROM words WHERE {condition} ORDER BY n"
            );
            expected.push((world.rows(&sql).await, sql));
        }
    }
    world.host.seal("words").unwrap();
    for (expected, sql) in expected {
        assert_eq!(world.rows(&sql).await, expected, "{sql}");
    }
}
