//! Window functions in dataflows: a change reads only the rows near it, and a ranking goes on in
//! slices.

use crate::view_properties::Rng;
use crate::world::World;

/// Calls whose values do not depend on the order of rows that tie, or whose order is complete. `w`
/// orders by all columns.
const CALLS: [&str; 41] = [
    "lag(x) OVER w",
    "lead(x, 3, 0) OVER w",
    "lag(x, 2) OVER w AS a, lead(t) OVER w",
    "lag(x, -2) OVER w AS a, lag(x, 0) OVER w",
    "lag(x * 2 + t) OVER w",
    "sum(x) OVER (w ROWS 2 PRECEDING)",
    "avg(x) OVER (w ROWS BETWEEN 1 PRECEDING AND 2 FOLLOWING)",
    "sum(x / 4.0::float8) OVER (w ROWS BETWEEN 4 PRECEDING AND 2 PRECEDING)",
    "count(x) FILTER (WHERE x > 1) OVER (w ROWS BETWEEN 1 FOLLOWING AND 3 FOLLOWING)",
    "min(x) OVER (w ROWS 3 PRECEDING) AS a, max(x) OVER (w ROWS CURRENT ROW)",
    "first_value(x) OVER (w ROWS 2 PRECEDING) AS a, nth_value(x, 2) OVER (w ROWS 3 PRECEDING)",
    "last_value(x) OVER (w ROWS BETWEEN CURRENT ROW AND 2 FOLLOWING)",
    "sum(x) OVER (PARTITION BY k ORDER BY t RANGE 3 PRECEDING)",
    "count(*) OVER (ORDER BY t DESC RANGE BETWEEN 1 PRECEDING AND 4 FOLLOWING)",
    "max(x) OVER (ORDER BY t NULLS FIRST RANGE BETWEEN 2 FOLLOWING AND 5 FOLLOWING)",
    "count(*) OVER (ORDER BY k, t RANGE BETWEEN CURRENT ROW AND CURRENT ROW)",
    "sum(x) OVER (ORDER BY DATE '2026-01-01' + t::int RANGE INTERVAL '2 days' PRECEDING)",
    "row_number() OVER w",
    "rank() OVER (PARTITION BY k ORDER BY t) AS a, dense_rank() OVER (PARTITION BY k ORDER BY t)",
    "sum(x) OVER (PARTITION BY k ORDER BY t)",
    "sum(x) OVER (PARTITION BY k ORDER BY t GROUPS BETWEEN 2 PRECEDING AND 1 FOLLOWING)",
    "count(*) OVER (ORDER BY t DESC GROUPS BETWEEN 2 FOLLOWING AND 3 FOLLOWING)",
    "count(*) OVER (ORDER BY TIMESTAMP '2026-01-27' + (t / 10 * 700 + t % 10 * 17) \
     * INTERVAL '1 hour' RANGE INTERVAL '1 month' PRECEDING)",
    "count(*) OVER (ORDER BY TIMESTAMP '2026-01-27' + (t / 10 * 700 + t % 10 * 17) \
     * INTERVAL '1 hour' RANGE BETWEEN CURRENT ROW AND INTERVAL '1 month' FOLLOWING)",
    "lag(t) OVER w AS a, sum(x) OVER (w ROWS UNBOUNDED PRECEDING)",
    "lead(t) OVER w AS a, sum(x) OVER w AS c, row_number() OVER w",
    "sum(x) OVER w AS a, row_number() OVER w",
    "lag(nullif(x, 7)) IGNORE NULLS OVER w",
    "lag(x, 2) IGNORE NULLS OVER w AS a, lead(nullif(t % 2, 0)) IGNORE NULLS OVER w",
    "lead(x) IGNORE NULLS OVER w AS a, sum(x) OVER (w ROWS 2 PRECEDING)",
    "last_value(CASE WHEN x = 7 THEN t END) IGNORE NULLS OVER w",
    "last_value(x) IGNORE NULLS OVER (w ROWS BETWEEN UNBOUNDED PRECEDING AND 2 PRECEDING)",
    "first_value(x) IGNORE NULLS OVER (w ROWS BETWEEN 1 PRECEDING AND UNBOUNDED FOLLOWING)",
    "sum(x) OVER (ORDER BY (t - 20) / 10::float8 RANGE BETWEEN 0.3 PRECEDING AND 0.1 FOLLOWING)",
    "sum(x) OVER (ORDER BY ((t - 20) / 10.0)::real DESC RANGE 0.3 PRECEDING)",
    "count(*) OVER (ORDER BY CASE t WHEN 0 THEN 'NaN' WHEN 1 THEN '-Infinity' \
     ELSE t::text END::float8 NULLS FIRST RANGE BETWEEN CURRENT ROW AND 2 FOLLOWING)",
    "sum(DISTINCT x) OVER (w ROWS 3 PRECEDING) AS a, count(DISTINCT t) OVER (w ROWS 5 PRECEDING)",
    "median(x) OVER (w ROWS 3 PRECEDING) AS a, bit_xor(coalesce(x, 9)) OVER (w ROWS 1 PRECEDING)",
    "array_to_string(array_agg(x) OVER (w ROWS 2 PRECEDING), ' ', '*')",
    "rank() OVER w AS a, lag(x) OVER w",
    "rank() OVER (ORDER BY t) AS a, dense_rank() OVER (ORDER BY t) AS c, sum(x) OVER (ORDER BY t)",
];

/// Queries whose rows tie only if they are copies.
const QUERIES: [&str; 4] = [
    "SELECT k, t FROM r ORDER BY t, k LIMIT 30 OFFSET 9",
    "SELECT t FROM r ORDER BY t OFFSET 3",
    "SELECT k, lag(k, 2) OVER (ORDER BY k) AS a, lead(k) OVER (ORDER BY k) AS b FROM r",
    "SELECT t, lead(t, 2) OVER (ORDER BY t) AS a, \
     count(*) OVER (ORDER BY t RANGE 2 PRECEDING) AS b FROM r",
];

/// Returns a statement that inserts, moves or deletes some rows. Many differ only in their key.
fn random_write(rng: &mut Rng) -> String {
    if rng.below(4) == 0 {
        return format!("DELETE FROM r WHERE id % 7 = {}", rng.below(7));
    }
    let first = rng.below(90);
    let mut rows = Vec::new();
    let mut values = String::new();
    for id in first..=first + rng.below(25) {
        if values.is_empty() || rng.below(3) != 0 {
            let time = if rng.below(12) == 0 { "NULL".into() } else { rng.below(40).to_string() };
            let value = rng.pick(&["NULL", "-3", "1", "2", "7"]);
            values = format!("{}, {time}, {value}", rng.below(2));
        }
        rows.push(format!("({id}, {values})"));
    }
    format!(
        "INSERT INTO r VALUES {} ON CONFLICT (id) DO UPDATE \
         SET k = excluded.k, t = excluded.t, x = excluded.x",
        rows.join(", ")
    )
}

async fn sorted_rows(world: &World, query: &str) -> Vec<String> {
    let mut rows = Vec::from_iter(world.rows(query).await.lines().map(str::to_owned));
    rows.sort();
    rows
}

/// Returns the number of entries that a write makes the view `v` read.
async fn visited_by(world: &World, write: &str) -> u64 {
    let read = "SELECT * FROM v WHERE t = -1";
    world.csv(read).await;
    let store = world.host.store_of("v");
    store.contents().visited = 0;
    world.csv(write).await;
    world.csv(read).await;
    store.contents().visited
}

/// Follows random writes with a view of each query, in steps of this much memory.
async fn check_random_writes(seed: u64, queries: &[String], memory_bytes: usize) {
    let mut rng = Rng::new(seed);
    let world = World::new();
    world.csv("CREATE TABLE r (id BIGINT PRIMARY KEY, k BIGINT, t BIGINT, x BIGINT)").await;
    for (number, query) in queries.iter().enumerate() {
        world.csv(&format!("CREATE MATERIALIZED VIEW v{number} AS {query}")).await;
    }
    world.host.restart_dataflows(memory_bytes, 1_000);
    for round in 0..6 {
        for _ in 0..=rng.below(3) {
            world.csv(&random_write(&mut rng)).await;
        }
        for (number, query) in queries.iter().enumerate() {
            let found = sorted_rows(&world, &format!("TABLE v{number}")).await;
            let expected = sorted_rows(&world, query).await;
            assert_eq!(found, expected, "seed {seed}, round {round}: {query}");
        }
    }
}

#[tokio::test]
async fn views_equal_their_queries_after_late_rows_and_retractions() {
    let queries = CALLS.map(|calls| {
        let calls = calls.replace("OVER w", "OVER (w )");
        let calls = calls.replace("(w ", "(PARTITION BY k ORDER BY t, x ");
        format!("SELECT k, t, x, {calls} AS b FROM r")
    });
    let queries = [&queries[..], &QUERIES.map(str::to_owned)[..]].concat();
    check_random_writes(1, &queries, 1 << 30).await;
    check_random_writes(2, &queries, 200_000).await;
}

#[tokio::test]
async fn a_change_reads_only_the_rows_near_it() {
    let world = World::new();
    let script = "CREATE STREAM s (t BIGINT, x DOUBLE PRECISION);
        INSERT INTO s SELECT 10 * n, n / 10.0 FROM generate_series(1, 3000) AS g (n)";
    for call in [
        "lag(x) OVER (ORDER BY t)",
        "lead(x, 3) OVER (ORDER BY t DESC)",
        "lag(nullif(t % 30, 0)) IGNORE NULLS OVER (ORDER BY t)",
        "last_value(nullif(t % 30, 0)) IGNORE NULLS OVER (ORDER BY t)",
        "sum(t) OVER (ORDER BY x RANGE 0.25 PRECEDING)",
        "sum(DISTINCT t / 20) OVER (ORDER BY t ROWS 5 PRECEDING)",
        "bit_xor(t) OVER (ORDER BY t ROWS 5 PRECEDING)",
        "median(x) OVER (ORDER BY t ROWS 5 PRECEDING)",
        "array_agg(DISTINCT t / 20) OVER (ORDER BY t ROWS 5 PRECEDING)",
        "avg(x) OVER (ORDER BY t ROWS 5 PRECEDING)",
        "stddev(x) OVER (ORDER BY t ROWS BETWEEN 2 PRECEDING AND 2 FOLLOWING)",
        "sum(t) OVER (ORDER BY t RANGE 50 PRECEDING)",
        "sum(x) OVER (ORDER BY t / 20 GROUPS BETWEEN 2 PRECEDING AND 1 FOLLOWING)",
        "sum(t) OVER (ORDER BY DATE '2026-01-01' + t::int RANGE INTERVAL '1 month' PRECEDING)",
    ] {
        world.script(script).await;
        let view = format!("CREATE MATERIALIZED VIEW v AS SELECT t, {call} AS y FROM s");
        let notices = world.run(&view).await.unwrap().notices;
        assert!(notices.iter().all(|notice| notice.starts_with("nothing bounds")), "{call}");
        let visited =
            visited_by(&world, "INSERT INTO s VALUES (5, 1), (15005, 2), (99999, 3)").await;
        assert!(visited < 100, "{call}: {visited} rows were visited");
        let audit = world.rows("AUDIT VIEW v").await;
        assert_eq!(audit.split(',').nth(5), Some("equal"), "{call}: {audit}");
        world.script("DROP MATERIALIZED VIEW v; DROP STREAM s").await;
    }
}

#[tokio::test]
async fn a_new_last_row_reads_little_if_kinds_of_functions_share_a_window() {
    let world = World::new();
    let script = "CREATE STREAM s (t BIGINT); INSERT INTO s SELECT * FROM generate_series(1, 3000);
        CREATE MATERIALIZED VIEW v AS SELECT t, lag(t) OVER w AS a, sum(t) OVER w AS b,
          row_number() OVER w AS c, rank() OVER w AS d, dense_rank() OVER w AS e
        FROM s WINDOW w AS (ORDER BY t)";
    world.script(script).await;
    let visited = visited_by(&world, "INSERT INTO s VALUES (4000)").await;
    assert!(visited < 100, "{visited} rows were visited");
    assert_eq!(
        world.rows("SELECT * FROM v WHERE t = 4000").await,
        "4000,3000,4505500,3001,3001,3001\n"
    );
}

#[tokio::test]
async fn a_long_partition_and_many_copies_fit_into_small_steps() {
    let world = World::new();
    world.host.restart_dataflows(200_000, 1_000);
    let script = "CREATE STREAM s (t BIGINT);
        INSERT INTO s SELECT least(n, 3000) FROM generate_series(1, 6000) AS g (n);
        CREATE MATERIALIZED VIEW v AS SELECT t, t - lag(t) OVER (ORDER BY t) AS gap FROM s";
    world.script(script).await;
    let gaps = "SELECT gap, count(*) FROM v GROUP BY gap ORDER BY gap";
    assert_eq!(world.rows(gaps).await, "0,3000\n1,2999\n,1\n");
}

#[tokio::test]
async fn a_change_of_every_rank_goes_on_in_slices() {
    let world = World::new();
    let script = "CREATE STREAM s (t BIGINT);
        INSERT INTO s SELECT least(n, 1500) FROM generate_series(1, 3000) AS g (n);
        CREATE MATERIALIZED VIEW v AS SELECT t, row_number() OVER (ORDER BY t) AS n FROM s";
    world.script(script).await;
    assert_eq!(world.rows("SELECT count(*) FROM v").await, "3000\n");
    world.host.restart_dataflows(200_000, 1_000);
    world.csv("INSERT INTO s VALUES (0)").await;
    let query = "SELECT t, row_number() OVER (ORDER BY t) FROM s";
    assert_eq!(sorted_rows(&world, "TABLE v").await, sorted_rows(&world, query).await);
}

#[tokio::test]
async fn only_the_rows_that_fail_are_quarantined() {
    let world = World::new();
    let script = "CREATE TABLE r (t BIGINT PRIMARY KEY, x BIGINT);
        INSERT INTO r VALUES (1, 0), (2, 9223372036854775807), (3, 1), (4, 2);
        CREATE MATERIALIZED VIEW sums AS SELECT t, sum(x) OVER (ORDER BY t ROWS 1 PRECEDING) FROM r;
        CREATE MATERIALIZED VIEW shares AS SELECT t, lag(2 / x) OVER (ORDER BY t) FROM r";
    world.script(script).await;
    assert_eq!(world.rows("TABLE sums").await, "1,0\n2,9223372036854775807\n4,3\n");
    assert_eq!(world.rows("TABLE shares").await, "2,\n3,0\n4,2\n");
    world.csv("DELETE FROM r WHERE t = 2").await;
    assert_eq!(world.rows("TABLE sums").await, "1,0\n3,1\n4,3\n");
    assert_eq!(world.run("TABLE sums").await.unwrap().notices, [""; 0]);
}

#[tokio::test]
async fn a_double_that_has_left_a_frame_leaves_no_trace() {
    let world = World::new();
    let script = "CREATE STREAM s (t BIGINT, x DOUBLE PRECISION);
        CREATE MATERIALIZED VIEW v AS SELECT t, sum(x) OVER (ORDER BY t ROWS 1 PRECEDING) FROM s;
        INSERT INTO s VALUES (1, 'NaN'), (2, 1e30), (4, 0.25), (5, 0.5)";
    world.script(script).await;
    assert_eq!(world.rows("SELECT * FROM v WHERE t > 4").await, "5,0.75\n");
    world.csv("INSERT INTO s VALUES (3, 1)").await;
    assert_eq!(world.rows("SELECT * FROM v WHERE t > 3 ORDER BY t").await, "4,1.25\n5,0.75\n");
}

#[tokio::test]
async fn extreme_doubles_leave_no_trace() {
    let world = World::new();
    let script = "CREATE STREAM s (t BIGINT, x DOUBLE PRECISION);
        CREATE MATERIALIZED VIEW v AS SELECT t, sum(x) OVER (ORDER BY t ROWS 1 PRECEDING) y FROM s;
        INSERT INTO s VALUES (1, 'Infinity'), (2, '-Infinity'), (3, 1e308), (4, 1e308),
          (5, -1e308), (6, 1), (7, 2)";
    world.script(script).await;
    let expected = "'{Infinity,NaN,-Infinity,Infinity,0,-1e308,3}'::float8[]";
    let equal = format!("SELECT count(*) FROM v WHERE y = ({expected})[t]");
    assert_eq!(world.rows(&equal).await, "7\n");
}

/// Before a gap, many frames in a row only lose rows.
#[tokio::test]
async fn a_statistic_does_not_depend_on_the_frames_before_it() {
    let world = World::new();
    let query = "SELECT t, stddev(sqrt(t))
        OVER (ORDER BY t RANGE BETWEEN CURRENT ROW AND 99 FOLLOWING) FROM s";
    let script = format!(
        "CREATE STREAM s (t BIGINT); INSERT INTO s SELECT * FROM generate_series(1, 300);
        CREATE MATERIALIZED VIEW v AS {query}; TABLE v; INSERT INTO s VALUES (350); TABLE v;
        CREATE MATERIALIZED VIEW anew AS {query}"
    );
    world.script(&script).await;
    assert_eq!(sorted_rows(&world, "TABLE v").await, sorted_rows(&world, "TABLE anew").await);
}

#[tokio::test]
async fn nested_arrays_have_extremes() {
    let world = World::new();
    let script = "CREATE STREAM s (t BIGINT, x BIGINT);
        INSERT INTO s VALUES (1, 2), (2, 5), (3, 5), (4, 1), (5, 3);
        CREATE VIEW p AS SELECT t, ARRAY[ARRAY[x]] AS a FROM s;
        CREATE MATERIALIZED VIEW v AS SELECT t, (min(a) OVER (ORDER BY t))[1][1] AS low,
          (max(a) OVER (ORDER BY t ROWS 1 PRECEDING))[1][1] AS high FROM p";
    world.script(script).await;
    assert_eq!(world.rows("TABLE v").await, "1,2,2\n2,2,5\n3,2,5\n4,1,5\n5,1,3\n");
    assert_eq!(world.rows("SELECT (min(a))[1][1], (max(a))[1][1] FROM p").await, "1,5\n");
}

#[tokio::test]
async fn queries_skip_nulls_merge_zeros_and_join_the_texts_of_a_frame() {
    let world = World::new();
    let rows = "(VALUES (1, 1), (2, 2), (3, 3), (4, 4), (5, NULL), (6, 6)) AS r (t, x)";
    for (call, expected) in [
        ("lead(x, 2, 0) IGNORE NULLS OVER (ORDER BY t)", "3 4 6 0"),
        ("lag(x, -2, 0) IGNORE NULLS OVER (ORDER BY t)", "3 4 6 0"),
        ("lead(x) IGNORE NULLS OVER (ORDER BY t)", "2 3 4 6"),
        ("count(DISTINCT (t - 3) * 0::float8) OVER (ORDER BY t)", "1 1 1 1"),
        ("string_agg(x::text, '+') OVER (ORDER BY t ROWS 1 PRECEDING)", "1 1+2 2+3 3+4"),
    ] {
        let found = world.rows(&format!("SELECT {call} FROM {rows} ORDER BY t LIMIT 4")).await;
        assert_eq!(found.trim_end().replace('\n', " "), expected, "{call}");
    }
}
