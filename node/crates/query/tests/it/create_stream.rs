//! Tests of defaults, generated columns, input options and `CREATE STREAM … AS`.

use alluvium_query::ErrorKind::InvalidArgument;
use arrow::array::AsArray;

use crate::world::World;

async fn show_create(world: &World, name: &str) -> String {
    let result = world.run(&format!("SHOW CREATE STREAM {name}")).await.unwrap();
    result.collect().await.unwrap()[0].column(0).as_string::<i32>().value(0).to_owned()
}

#[tokio::test]
async fn a_default_applies_where_a_value_is_omitted_and_not_where_it_is_null() {
    let world = World::new();
    let columns = "n INT, a TEXT DEFAULT 'it''s', b SMALLINT DEFAULT 1.6 + 1 NOT NULL, \
                   at TIMESTAMPTZ DEFAULT now(), id UUID DEFAULT gen_random_uuid()";
    world.csv(&format!("CREATE TABLE t ({columns})")).await;
    world.csv("INSERT INTO t (n) SELECT 1").await;
    world.csv("INSERT INTO t VALUES (2, NULL, DEFAULT), (3, DEFAULT, 9)").await;
    world.csv("INSERT INTO t DEFAULT VALUES").await;
    let rows = world.rows("SELECT n, a, b FROM t ORDER BY n").await;
    assert_eq!(rows, "1,it's,3\n2,,3\n3,it's,9\n,it's,3\n");
    let recent = "SELECT count(DISTINCT id) FROM t WHERE now() - at < INTERVAL '1 hour'";
    assert_eq!(world.rows(recent).await, "4\n");
    world.assert_fails("INSERT INTO t (b) VALUES (NULL)", InvalidArgument, "NOT NULL").await;
}

#[tokio::test]
async fn a_generated_column_parses_a_line_of_an_access_log() {
    let world = World::new();
    let create = r#"CREATE STREAM hits (
        at TIMESTAMPTZ NOT NULL GENERATED ALWAYS AS (
            to_timestamp(substring(line FROM '\[(.*?)\]'), 'DD/Mon/YYYY:HH24:MI:SS TZHTZM')) STORED,
        line TEXT,
        status SMALLINT GENERATED ALWAYS AS ((regexp_match(line, '" (\d{3}) '))[1])
    ) PARTITION BY (status) WITH (event_time = 'at', partitions = 4)"#;
    world.csv(create).await;
    let line = r#"'::1 - - [17/May/2015:10:05:03 +0200] "GET / HTTP/1.1" 404 12'"#;
    world.csv(&format!("INSERT INTO hits VALUES ({line})")).await;
    world.csv(&format!("INSERT INTO hits VALUES (DEFAULT, {line}, DEFAULT)")).await;
    let found = "SELECT count(*) FROM hits WHERE at = '2015-05-17 08:05:03Z' AND status = 404";
    assert_eq!(world.rows(found).await, "2\n");
    let bad = format!("INSERT INTO hits (line) VALUES ({line}), ('[soon]')");
    world.assert_fails(&bad, InvalidArgument, "row 1, column \"at\"").await;
    for source in ["VALUES (200)", "SELECT 200"] {
        let sql = format!("INSERT INTO hits (status) {source}");
        world.assert_fails(&sql, InvalidArgument, "generated column \"status\"").await;
    }
}

#[tokio::test]
async fn generated_columns_read_json_and_numbers_as_times() {
    let world = World::new();
    let columns = "j JSON, ms BIGINT, k INT GENERATED ALWAYS AS (j->'a'->>'k'), \
                   a JSON GENERATED ALWAYS AS (j->'a'), day DATE GENERATED ALWAYS AS (ms)";
    world.csv(&format!("CREATE STREAM t ({columns})")).await;
    world.csv(r#"INSERT INTO t VALUES ('{"a":{"k":5}}', 1709510400000)"#).await;
    assert_eq!(world.rows("SELECT k, a->>'k', day FROM t").await, "5,5,2024-03-04\n");
}

#[tokio::test]
async fn a_definition_that_cannot_work_is_refused() {
    let world = World::new();
    world.csv("CREATE STREAM other (n INT)").await;
    let cases = [
        ("b INT DEFAULT a)", "reads no columns"),
        ("b INT DEFAULT 'x')", "DEFAULT of column \"b\""),
        ("b INT DEFAULT (SELECT 1))", "subqueries"),
        ("b INT GENERATED ALWAYS AS (sum(a)))", "aggregates"),
        ("b INT GENERATED ALWAYS AS (b + 1))", "generated column \"b\""),
        ("b DATE GENERATED ALWAYS AS (now()))", "not immutable"),
        ("b BYTEA GENERATED ALWAYS AS (a = 1))", "cannot take"),
        ("b REAL DEFAULT random()) PARTITION BY (b)", "retried batch"),
        ("b REAL DEFAULT random(), c INT GENERATED ALWAYS AS (b)) PARTITION BY (c)", "random()"),
        ("b TEXT EPOCH SECONDS)", "EPOCH applies"),
        ("b TEXT) WITH (unknown_fields = 'keep')", "JSON column"),
        ("b TEXT) WITH (columns_max = 5)", "unknown_fields = 'add'"),
        ("b TEXT) WITH (dead_letters = 't')", "its own"),
        ("b TEXT) WITH (dead_letters = 'other')", "cannot hold dead letters"),
    ];
    for (rest, cause) in cases {
        world
            .assert_fails(&format!("CREATE STREAM t (a INT, {rest}"), InvalidArgument, cause)
            .await;
    }
    assert_eq!(world.rows("SELECT name FROM system.streams").await, "other\n");
}

#[tokio::test]
async fn the_shown_statement_creates_the_same_stream() {
    let world = World::new();
    let create = r#"CREATE STREAM "order" (
  "select" TEXT NOT NULL DEFAULT 'a\''b' || -1,
  "A ""b" STRUCT<"X y" INTEGER NOT NULL, z TEXT[]>,
  at TIMESTAMP EPOCH MILLISECONDS,
  flag BOOLEAN NOT NULL DEFAULT NULL IS NOT NULL,
  n INTEGER GENERATED ALWAYS AS (coalesce(length("select"), 0)) STORED,
  rest JSON
) PARTITION BY ("select") WITH (partitions = 1, replicas = 3, unknown_fields = 'keep', "#
        .to_owned()
        + "unknown_fields_column = 'rest', dead_letters = 'bad')";
    world.csv(&create).await;
    assert_eq!(show_create(&world, "\"order\"").await, create);
    let options = "SELECT name, unknown_fields, dead_letters FROM system.streams ORDER BY name";
    assert_eq!(world.rows(options).await, "bad,refuse,\norder,keep,bad\n");
    let described = world.rows("DESCRIBE \"order\"").await;
    assert!(described.contains("at,TIMESTAMP,true,,,,milliseconds,\n"), "{described}");
    let listed = "SELECT column_name, column_default, is_generated FROM information_schema.columns \
                  WHERE table_name = 'order' AND column_name IN ('flag', 'n') ORDER BY 1";
    assert_eq!(world.rows(listed).await, "flag,NULL IS NOT NULL,NEVER\nn,,ALWAYS\n");
}

#[tokio::test]
async fn a_stream_is_created_from_a_query() {
    let world = World::new();
    let query = "SELECT n, n % 2 = 0 AS even, '{}'::json AS j FROM generate_series(1, 5) AS s(n)";
    let create = format!("CREATE STREAM t (id) PARTITION BY (id) WITH (partitions = 2) AS {query}");
    assert_eq!(world.run(&create).await.unwrap().tag.to_string(), "SELECT 5");
    world.csv("CREATE TABLE IF NOT EXISTS t AS SELECT 1").await;
    assert_eq!(world.rows("SELECT sum(id) FROM t WHERE even").await, "6\n");
    world.csv("CREATE TABLE empty AS TABLE t WITH NO DATA").await;
    assert_eq!(world.rows("SELECT count(*) FROM empty").await, "0\n");
    let shown = show_create(&world, "empty").await;
    assert!(shown.contains("id BIGINT,\n  even BOOLEAN,\n  j JSON\n"), "{shown}");
}

#[tokio::test]
async fn a_query_that_fails_late_leaves_no_stream() {
    let world = World::new();
    let sql =
        "CREATE STREAM t AS SELECT 1 / (300000 - n) AS x FROM generate_series(1, 300000) s(n)";
    assert!(world.run(sql).await.unwrap_err().to_string().contains("by zero"));
    for table in ["streams", "dropped_streams"] {
        assert_eq!(world.rows(&format!("SELECT count(*) FROM system.{table}")).await, "0\n");
    }
}
