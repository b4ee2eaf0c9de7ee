//! Tests of `INSERT` and its errors.

use alluvium_core::ids::{Offset, PartitionNumber};

use alluvium_query::Parameter;
use alluvium_query::host::Freshness;

use crate::world::World;

#[tokio::test]
async fn rows_are_inserted_by_position_by_name_and_from_a_query() {
    let world = World::new();
    world.csv("CREATE STREAM t (a SMALLINT, b TEXT, c NUMERIC(10, 2), d DATE, e BOOLEAN)").await;
    let answer = world
        .run("INSERT INTO t VALUES (1, 'x', 1.5, '2026-02-03', true), (2, NULL, 2, NULL, false)");
    let answer = answer.await.unwrap();
    assert_eq!(answer.tag.to_string(), "INSERT 0 2");
    assert_eq!(answer.as_of[0].1.0[&PartitionNumber(0)], Offset(2));
    assert_eq!(world.csv("INSERT INTO t (c, a) VALUES (7.25, 3)").await, "count\n1\n");
    world.csv("INSERT INTO t (a, b) SELECT a + 10, upper(b) FROM t WHERE a < 3").await;
    assert_eq!(
        world.rows("SELECT * FROM t ORDER BY a").await,
        "1,x,1.50,2026-02-03,true\n2,,2.00,,false\n3,,7.25,,\n11,X,,,\n12,,,,\n"
    );
    assert_eq!(world.rows("INSERT INTO t SELECT * FROM t WHERE false").await, "0\n");
}

#[tokio::test]
async fn fractions_are_rounded_into_integers() {
    let world = World::new();
    world.csv("CREATE STREAM t (a BIGINT, b SMALLINT, c DOUBLE PRECISION)").await;
    world.csv("INSERT INTO t VALUES (1.7, -2.5, 2.5), (2.5, 7, 3.5), (NULL, 0.4, NULL)").await;
    world.csv("INSERT INTO t (b, a) SELECT c, c + 10 FROM t").await;
    assert_eq!(
        world.rows("SELECT a, b FROM t ORDER BY a, b, c").await,
        "2,-3\n3,7\n12,2\n14,4\n,0\n,\n"
    );
    assert!(world.run("INSERT INTO t (b) VALUES (32767.5)").await.is_err());
}

#[tokio::test]
async fn many_rows_go_in_several_appends() {
    let world = World::new();
    world.csv("CREATE STREAM t (a BIGINT) WITH (partitions = 2)").await;
    world.csv("INSERT INTO t SELECT value FROM generate_series(1, 250000)").await;
    assert_eq!(
        world.rows("SELECT count(*), count(DISTINCT a), max(_offset) < 250000 FROM t").await,
        "250000,250000,true\n"
    );
}

#[tokio::test]
async fn an_invalid_insert_appends_nothing() {
    let world = World::new();
    world.csv("CREATE STREAM t (a SMALLINT NOT NULL, b TEXT)").await;
    let cases = [
        "INSERT INTO t VALUES (1, 'x'), (NULL, 'y')",
        "INSERT INTO t (b) VALUES ('x')",
        "INSERT INTO t VALUES (70000, 'x')",
        "INSERT INTO t VALUES ('word', 'x')",
        "INSERT INTO t (a, b) VALUES (1)",
        "INSERT INTO t VALUES (1, 'x', 2)",
        "INSERT INTO t (a, nope) VALUES (1, 'x')",
        "INSERT INTO t (a, a) VALUES (1, 2)",
        "INSERT INTO nope VALUES (1)",
        "INSERT INTO system.streams VALUES (1)",
        "INSERT INTO t VALUES (1, 'x') ON CONFLICT DO NOTHING",
        "INSERT INTO t VALUES (1, 'x') RETURNING a",
    ];
    for sql in cases {
        let result = world.run(sql).await;
        assert!(result.is_err(), "{sql}");
        let error = result.unwrap_err().to_string();
        assert!(
            error.starts_with(|first: char| !first.is_uppercase())
                || ["INSERT", "ON CONFLICT"].iter().any(|keyword| error.starts_with(keyword)),
            "{sql}: {error}"
        );
    }
    assert_eq!(world.rows("SELECT count(*) FROM t").await, "0\n");
}

/// The first execution of each statement is planned, and the second may use its template.
#[tokio::test]
async fn a_prepared_insert_appends_the_same_rows_as_a_planned_one() {
    use alluvium_core::schema::ColumnType::{self, *};
    let integers = ["7", "-32768", "+5", " 6", "1.0", "1e2", "40000", "3000000000", "", "x"];
    let floats = ["0", "-0", "1.5", "1e-7", ".5", "5.", "1e40", "1e400", "1e-400", "NaN", "inf"];
    let times = [
        "2026-03-01 10:20:30",
        "2026-03-01T10:20:30.25",
        "2026-03-01 10:20:30.1234567",
        "2026-03-01 10:20:30+02",
        "2026-03-01T10:20:30.5-05:30",
        "2026-03-01T10:20:30Z",
        "2026-03-01 23:59:60",
        "2026-02-30 10:20:30",
        "0001-01-01 00:00:00",
    ];
    let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    let cases: [(ColumnType, &[&str]); 13] = [
        (Boolean, &["t", "FALSE", "true", "yes", "2"]),
        (SmallInt, &integers),
        (Integer, &integers),
        (BigInt, &integers),
        (Real, &floats),
        (Double, &floats),
        (
            Numeric { precision: 5, scale: 2 },
            &["1.5", "-0.05", "999.99", "1000", "1.005", "-", "1e1"],
        ),
        (Text, &["a", "", " it's \\ ", "é"]),
        (Json, &["1", "{\"b\": 1,  \"a\": [2]}", "{", "null"]),
        (Uuid, &[uuid, &uuid.to_uppercase(), "a0ee"]),
        (Date, &["2026-03-01", "2026-02-30", "2026-3-1", "0000-01-01"]),
        (Timestamp, &times),
        (TimestampTz, &times),
    ];
    let world = World::new();
    for (number, (column_type, texts)) in cases.into_iter().enumerate() {
        world
            .csv(&format!(
                "CREATE STREAM s{number} (kind TEXT, v {column_type}, n INTEGER DEFAULT 4, \
                 at TIMESTAMPTZ NOT NULL, unused DATE) WITH (partitions = 1)"
            ))
            .await;
        let insert = async |comment: usize, text: Option<&str>| {
            let sql = format!(
                "INSERT INTO s{number} (at, v, kind, n) VALUES (now(), $1, 'a', DEFAULT), \
                 (now(), $1, NULL, 5) -- {comment}"
            );
            let value = Parameter { column_type: column_type.clone(), text: text.map(Into::into) };
            let inserted = world.engine.run_with(&sql, &[value], Freshness::Linearizable).await;
            inserted.map_err(|error| error.to_string())?;
            let last = format!(
                "SELECT kind, v, n, unused, now() - at < INTERVAL '1 hour' FROM s{number} \
                 ORDER BY _offset DESC LIMIT 2"
            );
            Ok::<_, String>(world.rows(&last).await)
        };
        let planned = insert(0, None).await;
        assert!(planned.is_ok() && planned == insert(0, None).await, "{column_type}: {planned:?}");
        for (other, text) in (1..).zip(texts) {
            let planned = insert(other, Some(text)).await;
            assert_eq!(insert(0, Some(text)).await, planned, "{column_type}: {text}");
        }
    }
}

#[tokio::test]
async fn a_slice_of_lists_has_only_the_size_of_its_items() {
    let lists = "SELECT ARRAY[value, value] FROM generate_series(1, 1000)";
    let batches = World::new().run(lists).await.unwrap().collect().await.unwrap();
    assert_eq!(alluvium_formats::rows::own_bytes(&batches[0].slice(5, 10)), 10 * (4 + 2 * 8));
}

#[tokio::test]
async fn a_batch_of_wide_rows_is_written_in_pieces() {
    let world = World::new();
    for (name, key) in [("keyed", "PRIMARY KEY"), ("defaulted", "DEFAULT 0")] {
        world.csv(&format!("CREATE TABLE {name} (id BIGINT {key}, body TEXT)")).await;
        let rows = "SELECT value, value::text || repeat('x', 4200) FROM generate_series(1, 8192)";
        world.csv(&format!("INSERT INTO {name} {rows}")).await;
        assert_eq!(world.rows(&format!("SELECT count(body) FROM {name}")).await, "8192\n");
    }
}

#[test]
fn the_size_of_string_views_includes_their_texts() {
    let texts = arrow::array::StringViewArray::from(vec!["x".repeat(100); 5]);
    let rows = arrow::array::RecordBatch::try_from_iter([("s", std::sync::Arc::new(texts) as _)]);
    assert_eq!(alluvium_formats::rows::own_bytes(&rows.unwrap().slice(1, 2)), 2 * (16 + 100));
}
