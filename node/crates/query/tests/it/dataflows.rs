//! Views that are maintained as dataflows: reads, errors, limits and changes of the catalog.

use std::sync::Arc;

use alluvium_query::ErrorKind::{InvalidArgument, OutOfRange, Unsupported};
use alluvium_query::host::Freshness;

use crate::world::World;

async fn shop() -> World {
    let world = World::new();
    let script = "CREATE STREAM items (id BIGINT, name TEXT);
        CREATE STREAM sales (item BIGINT, amount BIGINT) WITH (partitions = 3);
        INSERT INTO items VALUES (1, 'tea'), (2, 'jam');
        INSERT INTO sales VALUES (1, 5), (2, 7), (3, 1);
        CREATE MATERIALIZED VIEW best AS SELECT name, sum(amount) AS total
        FROM sales LEFT JOIN items ON id = item GROUP BY name ORDER BY total DESC LIMIT 2";
    world.script(script).await;
    world
}

async fn notices(world: &World, sql: &str) -> Vec<String> {
    world.run(sql).await.unwrap().notices
}

async fn verdict(world: &World, view: &str) -> String {
    world.rows(&format!("AUDIT VIEW {view}")).await.split(',').nth(5).unwrap().into()
}

#[tokio::test]
async fn a_ranking_over_a_join_follows_both_inputs() {
    let world = shop().await;
    assert_eq!(world.rows("TABLE best").await, "jam,7\ntea,5\n");
    world.csv("INSERT INTO sales VALUES (3, 9)").await;
    assert_eq!(world.rows("TABLE best").await, ",10\njam,7\n");
    world.csv("INSERT INTO items VALUES (3, 'tea')").await;
    assert_eq!(world.rows("TABLE best").await, "tea,15\njam,7\n");
    assert_eq!(verdict(&world, "best").await, "equal");
    let explained = world.rows("EXPLAIN VIEW best").await;
    assert!(
        explained.contains("Left Join") && explained.contains("(state: 7 entries"),
        "{explained}"
    );
    assert!(!explained.contains("at read"), "{explained}");
    let result = world.run("TABLE best").await.unwrap();
    assert!(result.as_of.contains(&("sales".into(), world.host.frontier("sales").unwrap())));
}

#[tokio::test]
async fn a_read_in_stored_order_visits_few_rows() {
    let world = World::new();
    let script = "CREATE STREAM scores (game BIGINT, player BIGINT, score BIGINT);
        INSERT INTO scores SELECT n % 4, n, n * 7 % 20011 FROM generate_series(1, 20000) AS g (n);
        CREATE MATERIALIZED VIEW board WITH (dataflow = true) AS
        SELECT game, player, max(score) AS score FROM scores GROUP BY 1, 2 ORDER BY game, score DESC";
    world.script(script).await;
    assert_eq!(world.rows("SELECT count(*) FROM board").await, "20000\n");
    let store = world.host.store_of("board");
    for rest in [
        "ORDER BY game, score DESC LIMIT 3",
        "WHERE game = 2 ORDER BY score DESC LIMIT 3",
        "WHERE game = 1 AND score BETWEEN 100 AND 140 ORDER BY score",
        "WHERE game = 3 AND score > 19990 ORDER BY score",
    ] {
        store.contents().visited = 0;
        let found = world.rows(&format!("SELECT game, player, score FROM board {rest}")).await;
        let visited = store.contents().visited;
        assert_eq!(found, world.rows(&format!("SELECT * FROM scores {rest}")).await, "{rest}");
        assert!(!found.is_empty() && visited < 3_000, "{rest}: {visited} rows were visited");
    }
}

#[tokio::test]
async fn a_row_that_fails_is_counted_until_it_is_retracted() {
    let world = shop().await;
    let view = "CREATE MATERIALIZED VIEW shares WITH (dataflow = true) AS
        SELECT item, 100 / (sum(amount)::bigint - 5) AS share FROM sales GROUP BY item ORDER BY item";
    world.csv(view).await;
    assert_eq!(world.rows("TABLE shares").await, "2,50\n3,-25\n");
    let omitted = ["view \"shares\" omits 1 quarantined row; see system.quarantine"];
    assert_eq!(notices(&world, "TABLE shares").await, omitted);
    assert_eq!(verdict(&world, "shares").await, "equal except quarantined");
    world.csv("INSERT INTO sales VALUES (1, 10)").await;
    assert_eq!(world.rows("TABLE shares").await, "1,10\n2,50\n3,-25\n");
    assert_eq!(notices(&world, "TABLE shares").await, [""; 0]);
}

#[tokio::test]
async fn a_retracted_double_leaves_no_trace_in_a_sum() {
    let world = World::new();
    let script = "CREATE STREAM s (k BIGINT, x DOUBLE PRECISION);
        CREATE MATERIALIZED VIEW v AS SELECT sum(x) AS total, stddev_pop(x) AS spread
        FROM (SELECT DISTINCT ON (k) x FROM s ORDER BY k, _offset DESC) AS latest;
        INSERT INTO s VALUES (1, 0.25), (2, 1e300), (3, 'NaN')";
    world.script(script).await;
    assert_eq!(world.rows("TABLE v").await, "NaN,NaN\n");
    world.csv("INSERT INTO s VALUES (2, 0.75), (3, NULL)").await;
    assert_eq!(world.rows("TABLE v").await, "1.0,0.25\n");
}

#[tokio::test]
async fn equal_values_with_different_bits_are_one_key() {
    let world = World::new();
    let script = "CREATE STREAM s (f DOUBLE PRECISION, i INTERVAL);
        INSERT INTO s VALUES (0, '1 day'), ('-0', '24 hours'), ('NaN', '2 days');
        INSERT INTO s SELECT -f, '48 hours' FROM s WHERE f > 0";
    world.script(script).await;
    for (query, expected) in [
        ("SELECT count(*) AS n FROM s GROUP BY f", "2\n2\n"),
        ("SELECT count(*) AS n FROM s GROUP BY i", "2\n2\n"),
        ("SELECT count(DISTINCT f) AS n, min(f) AS least FROM s", "2,0.0\n"),
        ("SELECT count(*) AS n FROM s AS a JOIN s AS b ON a.f = b.f", "8\n"),
        ("SELECT count(*) OVER (PARTITION BY f) AS n FROM s", "2\n2\n2\n2\n"),
    ] {
        let view =
            format!("CREATE OR REPLACE MATERIALIZED VIEW v WITH (dataflow = true) AS {query}");
        world.csv(&view).await;
        assert_eq!(world.rows("TABLE v").await, expected, "{query}");
    }
}

#[tokio::test]
async fn large_steps_are_divided() {
    let world = World::new();
    let script = "CREATE STREAM s (n BIGINT);
        INSERT INTO s SELECT * FROM generate_series(1, 60);
        CREATE MATERIALIZED VIEW pairs AS SELECT a.n, b.n AS m FROM s AS a, s AS b";
    world.script(script).await;
    world.host.restart_dataflows(20_000, 1_000);
    assert_eq!(world.rows("SELECT count(*), sum(n) FROM pairs").await, "3600,109800\n");
}

#[tokio::test]
async fn a_materialized_view_over_a_plain_view_is_maintained() {
    let world = shop().await;
    let script = "CREATE VIEW large AS SELECT item, amount FROM sales WHERE amount > 4;
        CREATE VIEW doubled AS SELECT item, 2 * amount AS amount FROM large;
        CREATE VIEW sampled AS SELECT item FROM sales WHERE random() < 2";
    world.script(script).await;
    let total = "CREATE MATERIALIZED VIEW total AS SELECT sum(amount) AS amount FROM doubled";
    assert_eq!(notices(&world, total).await, [""; 0]);
    assert_eq!(world.rows("TABLE total").await, "24\n");
    assert!(!world.rows("EXPLAIN VIEW total").await.contains("at read"));
    world.csv("CREATE OR REPLACE VIEW large AS SELECT item, amount FROM sales").await;
    assert_eq!(world.rows("TABLE total").await, "26\n");

    // One that cannot be maintained still works, and says so.
    let some = "CREATE MATERIALIZED VIEW picked AS SELECT item FROM sampled";
    assert!(notices(&world, some).await[0].contains("stores nothing"));
    assert_eq!(world.rows("SELECT count(*) FROM picked").await, "3\n");
}

#[tokio::test]
async fn totals_at_read_time_warn_of_the_retention_below_them() {
    let world = World::new();
    let script = "CREATE STREAM e (c TEXT, at TIMESTAMPTZ NOT NULL)
        WITH (partitions = 1, event_time = 'at');
        CREATE MATERIALIZED VIEW minutes WITH (dataflow = true, retention = '1 hour') AS
        SELECT tumble(at, INTERVAL '1 minute') AS began, count(*) AS n FROM e GROUP BY 1";
    world.script(script).await;
    for (view, warns) in [("at_read", true), ("stored WITH (dataflow = true)", false)] {
        let sql = format!("CREATE MATERIALIZED VIEW v_{view} AS SELECT sum(n) AS n FROM minutes");
        let said = notices(&world, &sql).await.join("\n");
        assert_eq!(said.contains("only the rows that \"minutes\" retains"), warns, "{said}");
    }
}

#[tokio::test]
async fn emit_final_hides_an_open_window_only_in_a_dataflow() {
    let world = World::new();
    let script = "CREATE STREAM e (c TEXT, at TIMESTAMPTZ NOT NULL)
        WITH (partitions = 1, event_time = 'at');
        INSERT INTO e VALUES ('ann', '2020-01-01T00:10:00Z')";
    world.script(script).await;
    let query = "SELECT window_start, count(*) AS n FROM TUMBLE(e, at, INTERVAL '1 hour')
        GROUP BY 1 EMIT FINAL AFTER '1 minute'";
    world.csv(&format!("CREATE MATERIALIZED VIEW folded AS {query}")).await;
    world.csv(&format!("CREATE MATERIALIZED VIEW held WITH (dataflow = true) AS {query}")).await;
    assert_eq!(world.rows("SELECT count(*) FROM folded").await, "1\n");
    assert_eq!(world.rows("SELECT count(*) FROM held").await, "0\n");
}

#[tokio::test]
async fn a_view_that_cannot_be_a_dataflow_is_not_told_to_become_one() {
    let world = World::new();
    let script = "CREATE STREAM e (c TEXT, at TIMESTAMPTZ);
        CREATE VIEW pa AS SELECT *, now() - at AS age FROM e";
    world.script(script).await;
    let view = "CREATE MATERIALIZED VIEW m AS SELECT c, max(age) FROM pa GROUP BY 1";
    let said = notices(&world, view).await.join("\n");
    assert!(said.contains("cannot be maintained"), "{said}");
    assert!(!said.contains("maintains that part too"), "{said}");
}

#[tokio::test]
async fn damaged_state_is_found_and_built_again() {
    let world = shop().await;
    let rows = world.rows("TABLE best").await;
    let store = world.host.store_of("best");
    Arc::make_mut(&mut store.contents().entries).pop_last();
    assert_eq!(verdict(&world, "best").await, "differs");
    store.contents().is_damaged = true;
    assert_eq!(world.rows("TABLE best").await, rows);
}

#[tokio::test]
async fn a_dataflow_follows_the_views_and_streams_below_it() {
    let world = shop().await;
    let script = "CREATE VIEW large AS SELECT item, amount FROM sales WHERE amount > 4;
        CREATE MATERIALIZED VIEW named AS
        SELECT name, amount FROM large JOIN items ON id = item ORDER BY name";
    world.script(script).await;
    assert_eq!(world.rows("TABLE named").await, "jam,7\ntea,5\n");
    world
        .csv("CREATE OR REPLACE VIEW large AS SELECT item, amount FROM sales WHERE amount > 6")
        .await;
    assert_eq!(world.rows("TABLE named").await, "jam,7\n");
    let random =
        "CREATE OR REPLACE VIEW large AS SELECT item, amount FROM sales WHERE random() > 0";
    world.assert_fails(random, InvalidArgument, "view \"named\" would fail").await;
    let script = "ALTER STREAM items RENAME name TO title; ALTER STREAM sales ADD note TEXT;
        ALTER STREAM sales RENAME TO sold; INSERT INTO sold VALUES (1, 8, 'x')";
    world.script(script).await;
    assert_eq!(world.rows("TABLE named").await, "jam,7\ntea,8\n");
    world.assert_fails("ALTER STREAM items DROP title", InvalidArgument, "view \"best\"").await;
    let expiring = "ALTER STREAM sold SET (retention = '1 day')";
    world.csv(expiring).await;
    assert_eq!(world.rows("TABLE named").await, "jam,7\ntea,8\n");
}

#[tokio::test]
async fn a_dataflow_is_read_as_of_its_frontier_or_a_later_one() {
    let world = shop().await;
    let before = world.host.frontier("sales").unwrap();
    world.csv("INSERT INTO sales VALUES (1, 9)").await;
    assert_eq!(world.as_of("TABLE best", "sales", &before).await, "name,total\njam,7\ntea,5\n");
    assert_eq!(world.rows("TABLE best").await, "tea,14\njam,7\n");
    let passed = Freshness::AsOf(vec![(world.stream_id("sales"), before)]);
    assert_eq!(world.try_csv("TABLE best", passed).await.unwrap_err().kind(), OutOfRange);
}

#[tokio::test]
async fn a_recursive_query_reads_a_dataflow_in_every_iteration() {
    let world = shop().await;
    let steps = "WITH RECURSIVE r (n) AS (SELECT 0::bigint UNION ALL SELECT n + total::bigint \
                 FROM r, best WHERE name = 'jam' AND n < 14) SELECT n FROM r ORDER BY n";
    assert_eq!(world.rows(steps).await, "0\n7\n14\n");
}

#[tokio::test]
async fn what_is_costly_is_announced_and_what_is_impossible_is_refused() {
    let world = shop().await;
    let ranks = "CREATE MATERIALIZED VIEW ranks AS SELECT rank() OVER (ORDER BY amount) FROM sales";
    assert!(notices(&world, ranks).await[0].contains("gets slower to maintain as it grows"));
    let recursive = "AS WITH RECURSIVE r (n) AS (SELECT item FROM sales UNION SELECT n / 2 FROM r) \
                     SELECT n FROM r";
    for (rest, kind, reason) in [
        (recursive, Unsupported, "a recursive query is not maintained"),
        ("WITH (on_error = 'park') AS TABLE sales", InvalidArgument, "does not take on_error"),
        ("WITH (dataflow = 2) AS TABLE sales", InvalidArgument, "must be true or false"),
    ] {
        world.assert_fails(&format!("CREATE MATERIALIZED VIEW v {rest}"), kind, reason).await;
    }
}

#[tokio::test]
async fn window_table_functions_are_maintained() {
    let world = World::new();
    let script = "CREATE STREAM bids (at TIMESTAMP, price BIGINT);
        INSERT INTO bids VALUES ('2026-01-01 00:00:01', 1), ('2026-01-01 00:00:06', 2)";
    world.script(script).await;
    let [five, ten] = ["INTERVAL '5 seconds'", "INTERVAL '10 seconds'"];
    let (tumbled, hopped) = ("0,10,3\n", "55,5,1\n0,10,3\n5,15,2\n");
    for (source, expected) in [
        (format!("TUMBLE(bids, at, {ten})"), tumbled),
        (format!("TABLE(TUMBLE(TABLE bids, DESCRIPTOR(at), {ten}))"), tumbled),
        (format!("HOP(bids, at, {five}, {ten})"), hopped),
        (format!("TABLE(HOP(TABLE bids, DESCRIPTOR(at), {five}, {ten}))"), hopped),
    ] {
        let query = format!(
            "SELECT window_start AS a, window_end AS b, sum(price) AS s FROM {source} GROUP BY 1, 2"
        );
        world.csv(&format!("CREATE MATERIALIZED VIEW v AS {query}")).await;
        for relation in ["v".to_owned(), format!("({query}) AS v")] {
            let seconds = "extract(second FROM a)::int, extract(second FROM b)::int";
            let read = format!("SELECT {seconds}, s FROM {relation} ORDER BY v.a");
            assert_eq!(world.rows(&read).await, expected, "{read}");
        }
        world.csv("DROP MATERIALIZED VIEW v").await;
    }
}

#[tokio::test]
async fn a_subquery_may_repeat_an_aggregate_of_its_view() {
    let world = World::new();
    world
        .script(
            "CREATE STREAM orders (shop INT, cents INT); INSERT INTO orders VALUES (1, 10), (2, 90);
             CREATE MATERIALIZED VIEW large AS
             SELECT shop, 100 * sum(cents) / (SELECT sum(cents) FROM orders) AS share FROM orders
             GROUP BY shop HAVING sum(cents) * 3 > (SELECT sum(cents) FROM orders)",
        )
        .await;
    assert_eq!(world.rows("TABLE large").await, "2,90\n");
}
