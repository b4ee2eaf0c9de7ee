//! Windows whose partitions exceed a step. A spill must leave the state of an evaluation in memory.

use std::sync::Arc;

use alluvium_query::ErrorKind::Unavailable;

use crate::view_properties::Rng;
use crate::world::World;

/// Gives a step about 60 kB.
const MEMORY: usize = 200_000;

/// Functions that depend on their frame.
const FRAMED: [&str; 8] = [
    "sum(x); count(*); avg(x) FILTER (WHERE x > 1)",
    "sum(f); avg(f) FILTER (WHERE x > 1)",
    "min(f); max(x::text); max(t) FILTER (WHERE x > 1)",
    "stddev(f); corr(f, t); bit_or(x)",
    "first_value(x); last_value(x) IGNORE NULLS; nth_value(f, 3) IGNORE NULLS; nth_value(x, -2)",
    "count(DISTINCT x); median(f); array_agg(x)",
    "sum(DISTINCT t) FILTER (WHERE x > 1); sum(DISTINCT f); array_agg(DISTINCT t)",
    "max(ARRAY[ARRAY[t]]); sum(x * 1000000000000000000); last_value(x) IGNORE NULLS",
];

const FRAMES: [&str; 11] = [
    "ORDER BY t ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING",
    "ORDER BY t",
    "ORDER BY x DESC, t ROWS UNBOUNDED PRECEDING",
    "ORDER BY t ROWS BETWEEN UNBOUNDED PRECEDING AND 2 PRECEDING",
    "ORDER BY t ROWS BETWEEN 2 PRECEDING AND 3 FOLLOWING",
    "ORDER BY t ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING",
    "ORDER BY t DESC RANGE BETWEEN 3 PRECEDING AND 1 PRECEDING",
    "ORDER BY t NULLS FIRST RANGE BETWEEN CURRENT ROW AND 9223372036854775800 FOLLOWING",
    "ORDER BY f RANGE BETWEEN 0.5 PRECEDING AND 2 FOLLOWING",
    "ORDER BY t GROUPS BETWEEN 2 PRECEDING AND 1 PRECEDING",
    "ORDER BY t GROUPS BETWEEN 1 FOLLOWING AND 3 FOLLOWING",
];

/// Functions over `ORDER BY t`. The last ones fail on some rows.
const ORDERED: [&str; 10] = [
    "rank(); dense_rank(); lag(x)",
    "row_number(); rank(); dense_rank()",
    "row_number(); rank(); dense_rank(); percent_rank(); cume_dist(); ntile(7); ntile(500)",
    "lag(x); lead(f, 3, 0); lag(x, -2); lag(x, 0)",
    "lag(x, 2, 9) IGNORE NULLS; lead(x) IGNORE NULLS; lag(x, 0) IGNORE NULLS",
    "string_agg(x::text, ','); bool_and(x > 0); bit_xor(x); sum(DISTINCT x)",
    "approx_distinct(x); approx_median(f); top_k(x, 2); arg_max(t, f)",
    "sum(100 / (t + x - 40))",
    "sum(x * 90000000000000000); count(*)",
    "lag(100 / (t + x - 40)); cume_dist()",
];

fn select(calls: &str, window: &str) -> String {
    let column = |(at, call)| format!(", {call} OVER (PARTITION BY k {window}) AS c{at}");
    format!("SELECT k, t{} FROM r", String::from_iter(calls.split("; ").enumerate().map(column)))
}

/// Returns rows of which some differ only in their id. Sums of the doubles depend on their order.
fn random_rows(rng: &mut Rng, ids: std::ops::Range<u64>) -> String {
    let mut values = String::new();
    let rows = ids.map(|id| {
        if values.is_empty() || rng.below(4) != 0 {
            let time = if rng.below(12) == 0 { "NULL".into() } else { rng.below(40).to_string() };
            let x = rng.pick(&["NULL", "-3", "1", "2", "7"]);
            let key = rng.pick(&["0", "0", "NULL"]);
            values = format!("{key}, {time}, {x}, {x} * {}::float8 / 37", rng.below(200));
        }
        format!("({id}, {values})")
    });
    Vec::from_iter(rows).join(", ")
}

fn restart(world: &World, step_events: u64, slice_bytes: usize) {
    world.host.restart_dataflows_with(|all| {
        all.with_step_events(step_events).with_slice_bytes(slice_bytes)
    });
}

async fn sorted(world: &World, query: &str) -> Vec<String> {
    let mut rows = Vec::from_iter(world.rows(query).await.lines().map(String::from));
    rows.sort();
    rows
}

/// Keeps two views of each query. One never spills, and the other does in most rounds.
async fn compare_with_memory(is_table: bool, queries: &[String]) {
    let mut rng = Rng::new(1);
    let world = World::new();
    let relation = if is_table { "TABLE r (id BIGINT PRIMARY KEY" } else { "STREAM r (id BIGINT" };
    world.csv(&format!("CREATE {relation}, k BIGINT, t BIGINT, x BIGINT, f FLOAT8)")).await;
    for (number, query) in queries.iter().enumerate() {
        for name in ["whole", "spilled"] {
            world.csv(&format!("CREATE MATERIALIZED VIEW {name}{number} AS {query}")).await;
        }
    }
    let rounds = [(0..90, 6_000), (90..93, 1), (93..120, usize::MAX), (120..140, 3_000)];
    for (ids, slice_bytes) in rounds {
        world.csv(&format!("INSERT INTO r VALUES {}", random_rows(&mut rng, ids))).await;
        if is_table {
            let removed = format!("id % 29 = {} OR (t + x = 40 AND id < 100)", rng.below(29));
            world.csv(&format!("DELETE FROM r WHERE {removed}")).await;
        }
        for (number, query) in queries.iter().enumerate() {
            let mut states = Vec::new();
            for (name, slice_bytes) in [("whole", usize::MAX), ("spilled", slice_bytes)] {
                let name = format!("{name}{number}");
                restart(&world, 50, slice_bytes);
                let rows = sorted(&world, &format!("TABLE {name}")).await;
                states.push((rows, Arc::clone(&world.host.store_of(&name).contents().entries)));
            }
            assert_eq!(states[0].0, states[1].0, "slices of {slice_bytes}: {query}");
            assert!(states[0].1 == states[1].1, "slices of {slice_bytes}: {query}");
        }
    }
}

/// Returns a stream of the numbers from 1 to `count`, on a node with little memory.
async fn numbers(count: u32) -> World {
    let world = World::new();
    let load = format!("INSERT INTO s SELECT * FROM generate_series(1, {count})");
    world.script(&format!("CREATE STREAM s (n BIGINT); {load}")).await;
    world.host.restart_dataflows(MEMORY, 1_000);
    world
}

#[tokio::test]
async fn every_frame_spills_to_the_same_bits() {
    compare_with_memory(true, &[select(FRAMED[1], ""), select(FRAMED[3], "")]).await;
    for calls in FRAMED {
        compare_with_memory(true, &FRAMES.map(|frame| select(calls, frame))).await;
    }
}

#[tokio::test]
async fn every_function_spills_to_the_same_bits_and_failures() {
    compare_with_memory(true, &ORDERED.map(|calls| select(calls, "ORDER BY t"))).await;
}

#[tokio::test]
async fn a_top_n_that_spills_forgets_the_same_rows() {
    let top = |rank| format!("SELECT * FROM ({}) AS q WHERE c0 <= 25", select(rank, "ORDER BY t"));
    let mut queries = ["row_number()", "rank()", "dense_rank()"].map(top).to_vec();
    queries.push("SELECT t FROM r ORDER BY t LIMIT 50 OFFSET 9".into());
    compare_with_memory(false, &queries).await;
    compare_with_memory(true, &queries).await;
}

#[tokio::test]
async fn one_row_changes_more_rows_than_fit_into_a_step() {
    for call in [
        "sum(n) OVER (ORDER BY n)",
        "sum(n) OVER (ORDER BY n / 2000)",
        "sum(n) OVER (ORDER BY n) - lag(n) OVER (ORDER BY n)",
        "count(*) OVER ()",
        "ntile(100) OVER (ORDER BY n)",
        "avg(n) OVER (ORDER BY n RANGE 2500 PRECEDING)",
        "min(abs(n * 7 % 2999)) OVER (ORDER BY n DESC ROWS BETWEEN CURRENT ROW AND 2500 FOLLOWING)",
        "sum(n) OVER (ORDER BY n) + rank() OVER (ORDER BY n % 1000)",
    ] {
        let world = numbers(3_000).await;
        let query = format!("SELECT n, {call} AS y FROM s");
        world.script(&format!("CREATE MATERIALIZED VIEW v AS {query}; TABLE v")).await;
        world.csv("INSERT INTO s VALUES (-5)").await;
        assert!(sorted(&world, "TABLE v").await == sorted(&world, &query).await, "{call}");
    }
}

#[tokio::test]
async fn a_backlog_is_evaluated_once() {
    let world = numbers(20_000).await;
    world.csv("CREATE MATERIALIZED VIEW v AS SELECT n, count(*) OVER () AS total FROM s").await;
    assert_eq!(world.rows("SELECT total FROM v WHERE n = 1").await, "20000\n");
    let visited = world.host.store_of("v").contents().visited;
    assert!(visited < 10 * 20_000, "{visited} entries were visited");
}

#[tokio::test]
async fn a_spill_survives_a_crash_after_any_step() {
    let world = numbers(400).await;
    let query = "SELECT n, sum(n) OVER (ORDER BY n) AS a, count(*) OVER () AS b FROM s";
    world.script(&format!("CREATE MATERIALIZED VIEW v AS {query}; TABLE v")).await;
    world.csv("INSERT INTO s VALUES (-5)").await;
    let store = world.host.store_of("v");
    let mut crashes = 0;
    loop {
        world.host.restart_dataflows(MEMORY, 1_000);
        store.contents().writes_left = Some(1);
        let Err(error) = world.try_csv("TABLE v", Default::default()).await else { break };
        assert!(error.to_string().contains("has crashed"), "{error}");
        crashes += 1;
    }
    assert!(10 < crashes, "{crashes} crashes");
    assert_eq!(sorted(&world, "TABLE v").await, sorted(&world, query).await);
}

#[tokio::test]
async fn the_distinct_values_of_a_group_need_not_fit_into_a_step() {
    let world = numbers(20_000).await;
    world.host.restart_dataflows(1 << 30, 32_768);
    let view =
        "CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS SELECT bit_xor(DISTINCT n) FROM s";
    world.script(&format!("{view}; TABLE v; INSERT INTO s VALUES (7), (32768)")).await;
    world.host.restart_dataflows(MEMORY, 1_000);
    assert_eq!(world.rows("TABLE v").await, "52768\n");
}

#[tokio::test]
async fn the_distinct_values_of_a_frame_need_not_fit_into_a_step() {
    for call in [
        "count(DISTINCT repeat('x', 500) || n % 1500) OVER ()",
        "count(DISTINCT repeat('x', 500) || n * n % 1499) OVER (ORDER BY n)",
        "sum(DISTINCT n * n % 2999) OVER (ORDER BY n ROWS 1200 PRECEDING)",
    ] {
        let world = numbers(2_000).await;
        let query = format!("SELECT n, {call} AS y FROM s");
        world.csv(&format!("CREATE MATERIALIZED VIEW v AS {query}")).await;
        assert!(sorted(&world, "TABLE v").await == sorted(&world, &query).await, "{call}");
    }
}

#[tokio::test]
async fn a_frame_beyond_the_limit_is_quarantined_whatever_the_memory() {
    for memory in [MEMORY, 1 << 33] {
        let world = World::new();
        world.host.restart_dataflows(memory, 1_000);
        let size = "SELECT t, cardinality(array_agg(repeat('x', n)) OVER w) FROM r WINDOW w AS";
        let script = format!(
            "CREATE TABLE r (t INT PRIMARY KEY, n INT);
            INSERT INTO r VALUES (1, 1), (2, 3e6), (3, 3e6), (4, 3e6), (5, 1);
            CREATE MATERIALIZED VIEW moving AS {size} (ORDER BY t ROWS 2 PRECEDING);
            CREATE MATERIALIZED VIEW whole AS {size} (PARTITION BY t = 1 ORDER BY t)"
        );
        world.script(&script).await;
        assert_eq!(sorted(&world, "TABLE moving").await, ["1,1", "2,2", "3,3", "5,3"]);
        assert_eq!(sorted(&world, "TABLE whole").await, ["1,1"]);

        world.csv("UPDATE r SET n = 1 WHERE t < 4").await;
        assert_eq!(sorted(&world, "TABLE moving").await, ["1,1", "2,2", "3,3", "4,3", "5,3"]);
        assert_eq!(sorted(&world, "TABLE whole").await, ["1,1", "2,1", "3,2", "4,3", "5,4"]);
        assert_eq!(world.run("SELECT 1 FROM moving, whole").await.unwrap().notices, [""; 0]);
    }
}

#[tokio::test]
async fn a_view_of_an_older_cluster_version_keeps_its_larger_frames() {
    let world = World::new();
    *world.host.older_version.lock() = Some(10);
    let script = "CREATE STREAM s (t INT, body TEXT);
        CREATE MATERIALIZED VIEW v AS
        SELECT t, cardinality(array_agg(body) OVER (ORDER BY t)) FROM s";
    world.script(script).await;
    *world.host.older_version.lock() = None;
    for time in 1..=3 {
        world.csv(&format!("INSERT INTO s VALUES ({time}, repeat('x', 3000000))")).await;
    }
    assert_eq!(sorted(&world, "TABLE v").await, ["1,1", "2,2", "3,3"]);
}

#[tokio::test]
async fn a_view_of_an_older_cluster_version_stops_at_a_frame_that_exceeds_its_node() {
    let world = World::new();
    world.host.restart_dataflows(MEMORY, 1_000);
    *world.host.older_version.lock() = Some(10);
    let script = "CREATE STREAM s (t INT, body TEXT);
        CREATE MATERIALIZED VIEW v AS SELECT t, cardinality(array_agg(body) OVER w) FROM s
        WINDOW w AS (ORDER BY t ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING)";
    world.script(script).await;
    *world.host.older_version.lock() = None;
    for time in 1..=12 {
        world.csv(&format!("INSERT INTO s VALUES ({time}, repeat('x', 3000000))")).await;
    }
    world.assert_fails("TABLE v", Unavailable, "a window frame need too much memory").await;
}
