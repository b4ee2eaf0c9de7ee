//! Tests of error kinds and messages.

use std::time::Duration;

use alluvium_query::ErrorKind::{
    self, AlreadyExists, InvalidArgument, NotFound, Syntax, Unsupported,
};

use crate::world::World;

#[tokio::test]
async fn errors_say_what_to_do() {
    let world = World::new();
    world.rides(1, 1).await;
    let cases: &[(&str, ErrorKind, &str)] = &[
        ("", Syntax, "there is no statement in this text"),
        (" -- nothing\n;", Syntax, "there is no statement in this text"),
        ("SELECT 1; SELECT 2", Unsupported, "2 statements were sent as one"),
        ("SELCT 1", Syntax, "\"SELCT\" does not start a statement; did you mean \"SELECT\"?"),
        ("SELECT FROM WHERE", Syntax, "expected"),
        ("SELECT 'a", Syntax, "unterminated string literal"),
        ("SELECT * FROM ride", NotFound, "stream \"ride\" does not exist; did you mean \"rides\"?"),
        ("SELECT * FROM system.stream", NotFound, "did you mean \"streams\"?"),
        ("SELECT * FROM other.rides", NotFound, "stream \"other.rides\" does not exist"),
        (
            "SELECT ridr FROM rides",
            NotFound,
            "column \"ridr\" does not exist; did you mean \"rider\"?",
        ),
        ("SELECT nope(1)", NotFound, "function \"nope\" does not exist"),
        ("SELECT ride_id + 'x' FROM rides", InvalidArgument, ""),
        (
            "SELECT a.rider, b.rider, rider FROM rides a, rides b",
            InvalidArgument,
            "more than one table",
        ),
        ("SELECT CAST('x' AS BIGINT)", InvalidArgument, "cannot cast string 'x'"),
        ("SELECT 1 / 0", InvalidArgument, "division by zero"),
        ("KILL QUERY", Syntax, "KILL QUERY takes the id of a query in quotes"),
        ("KILL QUERY 7", Syntax, "KILL QUERY takes the id of a query in quotes"),
        ("KILL QUERY '1-7' '1-8'", Syntax, "KILL QUERY takes the id of a query in quotes"),
        ("KILL QUERY '1-7'", NotFound, "query \"1-7\" is not running;"),
        ("KILL TRANSACTION 7", Syntax, "KILL TRANSACTION takes the id of a transaction"),
        ("KILL TRANSACTION '1-7'", NotFound, "transaction \"1-7\" is not open;"),
        ("KILL CONNECTION 7", Unsupported, "KILL takes QUERY and the id"),
        ("SET x = 1", Unsupported, "SET of settings is not supported"),
        ("RESET x", Unsupported, "RESET of settings is not supported"),
        ("SHOW ALL", Unsupported, "SHOW of settings is not supported"),
        ("COPY rides TO 'x'", InvalidArgument, "give FORMAT parquet"),
        ("CREATE TEMP TABLE t (a INT)", Unsupported, "use CREATE STREAM"),
        ("CREATE EXTERNAL TABLE t STORED AS CSV LOCATION 'x'", Unsupported, "CREATE STREAM"),
        ("CREATE UNIQUE INDEX i ON rides (rider)", Unsupported, "on a view or stream"),
        ("CREATE TRIGGER t", Unsupported, "CREATE TRIGGER is not supported"),
        ("DROP TRIGGER rides", Unsupported, "use DROP STREAM"),
        ("UPDATE rides SET rider = 'x'", Unsupported, "events are immutable"),
        ("DELETE FROM rides RETURNING *", Unsupported, "takes only USING and WHERE"),
        ("BEGIN", Unsupported, "it needs the PostgreSQL protocol"),
        ("PREPARE p AS SELECT 1", Unsupported, "PREPARE is not supported"),
        ("EXPLAIN INSERT INTO rides VALUES (1)", Unsupported, "EXPLAIN takes a query"),
        ("EXPLAIN EXPLAIN SELECT 1", Unsupported, "EXPLAIN takes a query"),
        ("EXPLAIN CREATE TABLE t (a INT)", Unsupported, "EXPLAIN takes a query"),
        ("DROP STREAM ride", NotFound, "did you mean \"rides\"?"),
        ("DESCRIBE ride", NotFound, "did you mean \"rides\"?"),
        ("SELECT * INTO t FROM rides", Unsupported, ""),
        ("SELECT $1", InvalidArgument, ""),
    ];
    for (sql, kind, text) in cases {
        check(&world, sql, *kind, text).await;
    }
    let long = format!("SELECT '{}'", "x".repeat(1 << 20));
    check(&world, &long, InvalidArgument, "the limit is 1048576").await;
}

const EVERY_TYPE: &str = "CREATE STREAM t (s TEXT, i INTEGER, m NUMERIC(6, 2), b BOOLEAN, j JSON, \
    a INTEGER[], ts TIMESTAMP, tz TIMESTAMPTZ)";

#[tokio::test]
async fn mistakes_in_expressions_are_told_in_sql() {
    let world = World::new();
    world.csv(EVERY_TYPE).await;
    world.csv("INSERT INTO t (s, i, m) VALUES ('it''s  Int64', 5, 1.5)").await;
    let cases = [
        ("lower(i, s)", "function lower(INTEGER, TEXT) does not exist"),
        ("sum(s)", "function sum(TEXT) does not exist"),
        ("upper(a)", "function upper(INTEGER[]) does not exist"),
        ("regexp_match(a, m)", "function regexp_match(INTEGER[], NUMERIC(6, 2)) does not exist"),
        ("stddev(s)", "function stddev(TEXT) does not exist: stddev takes one number"),
        ("lowr(s)", "function \"lowr\" does not exist; did you mean \"lower\"?"),
        ("ARRAY[b, tz]", "ARRAY types BOOLEAN, TIMESTAMPTZ cannot be matched"),
        ("i[1]", "cannot subscript type INTEGER"),
        ("substring(s)", "substring needs a position or a pattern"),
        ("b + a", "operator does not exist: BOOLEAN + INTEGER[]"),
        ("b = ts", "operator does not exist: BOOLEAN = TIMESTAMP"),
        ("i AND b", "the arguments of AND and OR must be of type BOOLEAN"),
        ("NOT i", "the argument of NOT must be of type BOOLEAN, not INTEGER"),
        ("a LIKE 'x'", "operator does not exist: INTEGER[] LIKE TEXT"),
        ("b BETWEEN ts AND ts", "operator does not exist: BOOLEAN BETWEEN TIMESTAMP"),
        ("b IN (ts)", "operator does not exist: BOOLEAN IN (TIMESTAMP)"),
        ("CASE WHEN b THEN a ELSE b END", "CASE types INTEGER[] and BOOLEAN cannot be matched"),
        ("i <-> i", "operator \"<->\" is not supported"),
        ("a['x']", "type INTEGER[] has no fields"),
        ("s IS NORMALIZED", "expressions of the kind \"IsNormalized\" are not supported"),
        ("B'101'", "bit strings are not supported"),
        ("s ~ '('", "invalid regular expression: unclosed group"),
        ("s::int", "cannot cast string 'it's  Int64' to INTEGER"),
        ("s::boolean", "to BOOLEAN"),
        ("'99999'::smallint", "out of range"),
        ("m::numeric(2, 2)", "overflow"),
        ("abs('-2147483648'::int)", "abs is out of range for type INTEGER"),
        ("i / 0", "division by zero"),
        ("s, count(*)", "column \"t.s\" in SELECT must appear in the GROUP BY clause"),
        ("sum(sum(i))", "aggregate function calls cannot be nested"),
        ("(SELECT s, i FROM t)", "a subquery must return only one column"),
        ("INTERVAL '1 2:03:04' DAY TO SECOND", "an interval with a range of fields"),
        ("lower(*)", "* is not allowed"),
    ];
    let statements = [
        ("SELECT s FROM t LIMIT (SELECT 1)", "LIMIT needs a constant or a parameter"),
        ("SELECT s FROM t WHERE i + i", "a condition must be of type BOOLEAN, not INTEGER"),
        ("SELECT 1 FROM t x JOIN t y ON x.s", "condition must be of type BOOLEAN, not TEXT"),
        ("SELECT s FROM t WHERE rank() OVER () > 1", "window functions are not allowed"),
        ("SELECT ts FROM t UNION SELECT b FROM t", "UNION types TIMESTAMP and BOOLEAN cannot be"),
        ("INSERT INTO t (i) SELECT a FROM t", "must be of type INTEGER, not INTEGER[]"),
        ("CREATE MATERIALIZED VIEW v AS SELECT max(a) FROM t", "INTEGER[]"),
    ];
    let cases = cases.map(|(list, text)| (format!("SELECT {list} FROM t"), text));
    let mut wrong = Vec::new();
    for (sql, text) in cases.into_iter().chain(statements.map(|(sql, text)| (sql.into(), text))) {
        let freshness = alluvium_query::host::Freshness::Linearizable;
        let error = world.try_csv(&sql, freshness).await.expect_err(&sql);
        let has_noise = ["Utf8", "Int32", "Int64", "Decimal", "µs", "nternal", " { "]
            .iter()
            .any(|noise| error.outline().contains(noise));
        if has_noise || error.kind() == ErrorKind::Internal || !error.to_string().contains(text) {
            wrong.push(format!("{sql}: {error}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn no_statement_is_too_deep_for_the_stack() {
    let world = World::new();
    let deep = format!("SELECT {}1{}", "(".repeat(5_000), ")".repeat(5_000));
    check(&world, &deep, Syntax, "").await;
    let long = |count: usize| format!("SELECT 1 WHERE {}", vec!["1 = 2"; count].join(" OR "));
    assert_eq!(world.rows(&long(450)).await, "");
    check(&world, &long(20_000), InvalidArgument, "more than 1000 operators").await;
    let union = vec!["SELECT 1"; 20_000].join(" UNION ALL ");
    check(&world, &union, InvalidArgument, "more than 1000 operators").await;
    let values: Vec<String> = (0..20_000).map(|n| format!("({n}, -{n} + 1)")).collect();
    let sum = format!("SELECT count(*) FROM (VALUES {}) AS t (a, b)", values.join(", "));
    assert_eq!(world.rows(&sum).await, "20000\n");
}

#[tokio::test]
async fn create_stream_is_checked() {
    let world = World::new();
    world.csv("CREATE STREAM taken (a INT)").await;
    let cases: &[(&str, ErrorKind, &str)] = &[
        ("CREATE STREAM taken (a INT)", AlreadyExists, "stream \"taken\" exists already"),
        ("CREATE STREAM \"2big\" (a INT)", InvalidArgument, "a letter a to z"),
        ("CREATE STREAM t", Syntax, "expected: (, found: EOF"),
        ("CREATE STREAM t ()", Syntax, "expected: a name"),
        ("CREATE STREAM t (a INT", Syntax, "expected: )"),
        ("CREATE STREAM t (a INTT)", InvalidArgument, "\"INTT\" is not a type"),
        ("CREATE STREAM t (a TIMESTAMPZ)", InvalidArgument, "did you mean \"TIMESTAMP\"?"),
        ("CREATE STREAM t (a INT, a TEXT)", InvalidArgument, "column \"a\" is given twice"),
        ("CREATE STREAM t (_offset INT)", InvalidArgument, "is reserved for a system column"),
        ("CREATE STREAM t (a NUMERIC(40, 2))", InvalidArgument, "precision"),
        ("CREATE STREAM t (a INT PRIMARY KEY)", InvalidArgument, "PRIMARY KEY needs CREATE TABLE"),
        ("CREATE STREAM t (a INT) PARTITION BY (b)", NotFound, "column \"b\" does not exist"),
        ("CREATE STREAM t (a INT) PARTITION BY (a, a)", InvalidArgument, "names \"a\" twice"),
        (
            "CREATE STREAM t (a INT) WITH (partition = 2)",
            InvalidArgument,
            "\"partition\" is not an option of a stream; did you mean \"partitions\"?",
        ),
        ("CREATE STREAM t (a INT) WITH (partitions = 0)", InvalidArgument, "from 1 to 1024"),
        ("CREATE STREAM t (a INT) WITH (partitions = 'x')", InvalidArgument, "from 1 to 1024"),
        (
            "CREATE STREAM t (a INT) WITH (partitions = 1, partitions = 2)",
            InvalidArgument,
            "given twice",
        ),
        ("CREATE STREAM t (a INT) WITH (event_time = 'a')", InvalidArgument, "\"a\" is INTEGER"),
        (
            "CREATE STREAM t (a INT) WITH (event_time = 'x')",
            NotFound,
            "column \"x\" does not exist",
        ),
        ("CREATE STREAM t (a INT) WITH (retention = 'soon')", InvalidArgument, "'90 days'"),
        ("CREATE STREAM t (a INT) WITH (retention = '5')", InvalidArgument, "'90 days'"),
        ("CREATE STREAM t (a INT) WITH (replicas = 0)", InvalidArgument, "from 1 to 9"),
        (
            "CREATE STREAM t (a INT) WITH (survive = 'town')",
            InvalidArgument,
            "'node', 'zone' or 'region', not 'town'",
        ),
        ("CREATE STREAM t (a INT) WITH (locality = 'eu')", InvalidArgument, "KEY=VALUE"),
        (
            "CREATE STREAM t (a INT) WITH (locality = 'zone=a,zone=b')",
            InvalidArgument,
            "\"zone\" twice",
        ),
        ("CREATE STREAM t (a INT) AS SELECT 1", Syntax, "list only their names"),
        ("CREATE STREAM system.t (a INT)", InvalidArgument, "\"system\" is reserved"),
    ];
    for (sql, kind, text) in cases {
        check(&world, sql, *kind, text).await;
    }
    assert_eq!(world.rows("SELECT name FROM system.streams").await, "taken\n");
}

async fn check(world: &World, sql: &str, kind: ErrorKind, text: &str) {
    let shown: String = sql.chars().take(80).collect();
    let freshness = alluvium_query::host::Freshness::Linearizable;
    let error = match world.try_csv(sql, freshness).await {
        Ok(answer) => panic!("{shown}: succeeded with {answer}"),
        Err(error) => error,
    };
    let message = error.to_string();
    assert_eq!(error.kind(), kind, "{shown}: {message}");
    assert!(message.to_lowercase().contains(&text.to_lowercase()), "{shown}: {message}");
    let second_is_small = message.chars().nth(1).is_some_and(char::is_lowercase);
    assert!(!(message.starts_with(char::is_uppercase) && second_is_small), "{shown}: {message}");
    for noise in
        ["DataFusion", "Error during planning", "This was likely caused", "sql parser error"]
    {
        assert!(!message.contains(noise), "{shown}: {message}");
    }
}

#[tokio::test]
async fn a_runaway_join_is_cancelled_promptly() {
    let world = World::new();
    for sql in [
        "SELECT sum(a.value * b.value % 7) FROM generate_series(1, 200000) a \
         CROSS JOIN generate_series(1, 200000) b",
        "SELECT count(*) FROM generate_series(1, 200000) a \
         JOIN generate_series(1, 200000) b ON a.value * 3 < b.value * b.value",
        "SELECT sum(a.value * b.value % 7) FROM generate_series(1, 200000) a \
         JOIN generate_series(1, 200000) b ON a.value % 2 = b.value % 2",
    ] {
        let begun = std::time::Instant::now();
        let ended = tokio::time::timeout(Duration::from_millis(100), world.csv(sql)).await;
        assert!(ended.is_err(), "{sql} succeeded");
        // Without cancellation these take minutes. The limit leaves slack for a busy machine.
        assert!(begun.elapsed() < Duration::from_secs(20), "{sql}: {:?}", begun.elapsed());
    }
}

#[tokio::test]
async fn oversized_function_results_are_rejected() {
    let world = World::new();
    world.rides(1, 1).await;
    let statements = [
        "SELECT lpad(rider, 1000000000000000) FROM rides",
        "SELECT rpad(rider, 2000000000, 'é') FROM rides",
        "SELECT lpad('x', ride_id * 0 + 1000000000000000) FROM rides",
        "SELECT repeat(rider, 1000000000) FROM rides",
        "SELECT repeat('x', 1000000000)",
        "SELECT repeat('xy', 33554433)",
        "SELECT array_repeat('x', 4000000)",
        "SELECT array_repeat(1, 100000000000)",
        "SELECT list_repeat(rider, 100000000000) FROM rides",
        "SELECT array_resize(make_array(1), 100000000000)",
        "SELECT range(100000000000)",
        "SELECT generate_series(0, ride_id * 0 + 100000000000) FROM rides",
        "SELECT generate_series(TIMESTAMP '1970-01-01', TIMESTAMP '2020-01-01', \
         INTERVAL '1 microsecond')",
        "SELECT replace(repeat('x', 100000), 'x', repeat('y', 100000))",
        "SELECT replace(repeat(rider, 100000), '', repeat('y', 100000)) FROM rides",
    ];
    for statement in statements {
        check(&world, statement, InvalidArgument, "rows; the limit is 67108864").await;
    }
    let little = "SELECT length(repeat('x', 1000000)) + length(lpad('x', 1000)) \
                  + cardinality(range(5)) + length(replace('xx', 'x', 'yyy'))";
    assert_eq!(world.rows(little).await, "1001011\n");
    assert_eq!(world.rows("SELECT length(repeat('x', 4000000))").await, "4000000\n");
}

#[tokio::test]
async fn two_windows_over_an_aggregate_are_not_an_error() {
    let world = World::new();
    world.script("CREATE STREAM s (t TEXT); INSERT INTO s VALUES ('b'), ('a')").await;
    let sql = "SELECT k, t, rank() OVER (ORDER BY a) AS n FROM \
               (SELECT k, count(*) OVER (PARTITION BY t) AS a, t FROM \
               (SELECT count(t) AS k, min(t) AS t FROM s) AS x) AS y";
    assert_eq!(Vec::from_iter(world.csv(sql).await.lines()), ["k,t,n", "2,a,1"]);
}
