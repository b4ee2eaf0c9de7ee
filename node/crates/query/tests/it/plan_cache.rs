//! Tests that a lookup returns the same result with a cached plan as with a new one.

use std::path::Path;
use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use alluvium_formats::print::{Format, to_text};
use alluvium_query::host::Freshness;
use alluvium_query::testing::MemHost;
use alluvium_query::testing::plan_cache::{has_plan, plan_count, run_template, without_plans};
use alluvium_query::{Engine, EngineOptions, Parameter};

fn statements(dir: &Path) -> Engine {
    let mut options = EngineOptions::new(dir.join("temp"));
    options.target_partitions = 2;
    Engine::new(Arc::new(MemHost::new(dir)), options).unwrap()
}

/// Returns the schema and sorted rows of a query, or its error.
async fn query_text(statements: &Engine, sql: &str, parameters: &[Parameter]) -> String {
    let answer = statements.run_with(sql, parameters, Freshness::Linearizable).await;
    let rows = match answer {
        Ok(answer) => {
            let schema = Arc::clone(&answer.schema);
            answer.collect().await.map(|batches| (schema, batches))
        }
        Err(error) => Err(error),
    };
    match rows {
        Ok((schema, batches)) => {
            let text = to_text(Format::Csv, &schema, &batches).unwrap();
            let mut rows: Vec<&str> = text.lines().collect();
            rows[1..].sort_unstable();
            format!("{schema:?}\n{}", rows.join("\n"))
        }
        Err(error) => format!("{:?}: {error}", error.kind()),
    }
}

async fn shops(dir: &Path) -> Engine {
    let statements = statements(dir);
    for sql in [
        "CREATE STREAM sales (id BIGINT NOT NULL, size INTEGER, shop TEXT, weight DOUBLE \
         PRECISION)",
        "INSERT INTO sales VALUES (1, 1, 'a', 0), (2, 1, 'b', 0.5), (2, 1, 'b', 0.5), \
         (3, 2, '', 1), (4, 3, NULL, 2), (5, NULL, 'it''s', 3), (-6, 4, '1', 4), (7, 5, 'a', 5)",
        "CREATE MATERIALIZED VIEW v AS SELECT shop AS s, id, size, weight, count(*) * 5 AS n FROM \
         sales GROUP BY shop, id, size, weight",
        "CREATE MATERIALIZED VIEW two AS SELECT id, count(*) AS n FROM sales GROUP BY id HAVING \
         id = 2",
        "CREATE MATERIALIZED VIEW above AS SELECT id, count(*) AS n FROM sales GROUP BY id HAVING \
         1 < id AND count(*) < 2",
        "CREATE MATERIALIZED VIEW once AS SELECT id, count(*) AS n FROM sales GROUP BY id HAVING \
         count(*) < 2",
    ] {
        let answer = statements.run_with(sql, &[], Freshness::Linearizable).await.unwrap();
        answer.collect().await.unwrap();
    }
    statements
}

fn parameter(column_type: ColumnType, text: Option<&str>) -> Parameter {
    Parameter { column_type, text: text.map(str::to_owned) }
}

#[tokio::test]
async fn a_cached_lookup_returns_the_same_result() {
    let dir = tempfile::tempdir().unwrap();
    let statements = shops(dir.path()).await;
    let queries = [
        "SELECT * FROM v WHERE id = $1",
        "SELECT n, s AS shop FROM v t WHERE t.id = $1",
        "SELECT n FROM v WHERE size = $1",
        "SELECT id, n FROM v WHERE s = $1",
        "SELECT id, n FROM v WHERE weight = $1",
        "SELECT id FROM v WHERE n = $1",
        "SELECT * FROM two WHERE id = $1",
        "SELECT * FROM two WHERE n = $1",
        "SELECT * FROM above WHERE id = $1",
        "SELECT * FROM once WHERE id = $1",
        "SELECT * FROM once WHERE id = $1 AND n = $1",
        "SELECT id + $1 AS more FROM v WHERE id = $1",
        "SELECT id AS $1 FROM v WHERE s = 'a'",
        "SELECT id FROM v WHERE id > $1",
    ];
    let numbers = ["2", "1", "7", "-6", "5", "99", "07", " 2 ", "3000000000", "x", "", "0.5"];
    let texts = ["a", "b", "", "it's", "1", "\\", "'; DROP", "NULL", "ä"];
    let mut values = Vec::new();
    for column_type in [ColumnType::BigInt, ColumnType::Integer, ColumnType::Double] {
        values.extend(numbers.map(|text| parameter(column_type.clone(), Some(text))));
        values.push(parameter(column_type, None));
    }
    values.extend(texts.map(|text| parameter(ColumnType::Text, Some(text))));
    values.push(parameter(ColumnType::Text, None));
    for query in queries {
        for value in &values {
            let bound = std::slice::from_ref(value);
            let uncached = without_plans(&statements);
            let expected = query_text(&uncached, query, bound).await;
            assert_eq!(query_text(&statements, query, bound).await, expected, "{query} {value:?}");
        }
    }
}

#[tokio::test]
async fn a_lookup_is_planned_once_for_all_values() {
    let dir = tempfile::tempdir().unwrap();
    let statements = shops(dir.path()).await;
    let sql = "SELECT n FROM v WHERE s = $1 AND id = $2";
    let values_of = |shop: &str, id: &str| {
        [parameter(ColumnType::Text, Some(shop)), parameter(ColumnType::BigInt, Some(id))]
    };
    let is_cached = |parameters: &[Parameter]| has_plan(&statements, sql, parameters);
    assert!(!is_cached(&values_of("b", "2")));
    assert!(query_text(&statements, sql, &values_of("a", "1")).await.ends_with("n\n5"));
    assert!(is_cached(&values_of("b", "2")));
    assert!(!is_cached(&values_of("b", "02")), "a non-canonical number is planned with its value");
    assert!(query_text(&statements, sql, &values_of("b", "2")).await.ends_with("n\n10"));
    assert!(query_text(&statements, sql, &values_of("b", "1")).await.ends_with("n"));
    assert_eq!(plan_count(&statements), 1);

    let sql = "SELECT n FROM once WHERE id = $1";
    let id = |id: &str| [parameter(ColumnType::BigInt, Some(id))];
    assert!(query_text(&statements, sql, &id("2")).await.ends_with("n"));
    assert!(has_plan(&statements, sql, &id("7")), "a HAVING of aggregates is part of the plan");
    assert!(query_text(&statements, sql, &id("7")).await.ends_with("n\n1"));
}

/// Columns, their types and values to look up. The first two values of each can always use the
/// generic plan.
const KINDS: &[(&str, ColumnType, &[&str])] = &[
    ("sold_on", ColumnType::Date, &["2026-01-02", "2026-01-01", " 2026-01-02 ", "2026-01-32", ""]),
    (
        "sold_at",
        ColumnType::Timestamp,
        &[
            "2026-01-01 10:00:00.5",
            "2026-01-01T10:00:00",
            "2026-01-01 12:00:00+02",
            "2026-01-01 10:00:00.0000001",
            "2026-01-01",
            "1500-01-01 00:00:00",
            "now",
        ],
    ),
    (
        "zoned",
        ColumnType::TimestampTz,
        &["2026-01-01 10:00:00+00", "2026-01-01T12:00:00+02:00", "2026-01-01 10:00:00", "UTC"],
    ),
    (
        "price",
        ColumnType::Numeric { precision: 38, scale: 10 },
        &["1.5", "2", "1.50", "1.505", "-0.01", "1e0", "123456789012", "x"],
    ),
    ("paid", ColumnType::Boolean, &["true", "f", "t", "1", "yes", "maybe"]),
];

#[tokio::test]
async fn times_decimals_and_flags_share_a_plan_too() {
    let dir = tempfile::tempdir().unwrap();
    let statements = statements(dir.path());
    for sql in [
        "CREATE STREAM bills (sold_on DATE, sold_at TIMESTAMP, zoned TIMESTAMPTZ, price \
         NUMERIC(10, 2), paid BOOLEAN)",
        "INSERT INTO bills VALUES \
         ('2026-01-01', '2026-01-01 10:00:00', '2026-01-01 10:00:00+00', 1.5, true), \
         ('2026-01-02', '2026-01-01 10:00:00.5', '2026-01-01 12:00:00+00', 2, false), \
         ('2026-01-02', '2026-01-01 00:00:00', NULL, -0.01, NULL)",
        "CREATE MATERIALIZED VIEW b AS SELECT sold_on, sold_at, zoned, price, paid, count(*) AS \
         n FROM bills GROUP BY sold_on, sold_at, zoned, price, paid",
    ] {
        let answer = statements.run_with(sql, &[], Freshness::Linearizable).await.unwrap();
        answer.collect().await.unwrap();
    }
    // A time may also be given as text, as a literal is.
    let as_text = KINDS[..3].iter().map(|(column, _, values)| (*column, ColumnType::Text, *values));
    for (column, column_type, values) in KINDS.iter().cloned().chain(as_text) {
        let sql = format!("SELECT * FROM b WHERE {column} = $1");
        for (index, text) in values.iter().copied().enumerate() {
            let bound = [parameter(column_type.clone(), Some(text))];
            let is_cached = has_plan(&statements, &sql, &bound);
            assert!(is_cached || index != 1, "{sql} {text} missed the plan cache");
            let uncached = without_plans(&statements);
            let expected = query_text(&uncached, &sql, &bound).await;
            assert_eq!(query_text(&statements, &sql, &bound).await, expected, "{sql} {text}");
        }
    }
}

#[tokio::test]
async fn only_an_insert_of_plain_values_runs_without_planning() {
    let dir = tempfile::tempdir().unwrap();
    let engine = shops(dir.path()).await;
    let id = [parameter(ColumnType::BigInt, Some("8"))];
    for (rest, has_template) in [
        ("(shop, id) VALUES ('a', $1), (NULL, 9)", true),
        ("(id) VALUES ($1 + 1)", false),
        ("(id) VALUES ($1), (9) LIMIT 1", false),
        ("(id) SELECT $1", false),
    ] {
        let sql = format!("INSERT INTO sales {rest}");
        assert!(run_template(&engine, &sql, &id).await.unwrap().is_none());
        engine.run_with(&sql, &id, Freshness::Linearizable).await.unwrap();
        let inserted = run_template(&engine, &sql, &id).await.unwrap();
        assert_eq!(inserted.is_some(), has_template, "{sql}");
    }
}
