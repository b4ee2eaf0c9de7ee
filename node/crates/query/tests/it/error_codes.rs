//! Tests of the SQLSTATE and the position that an error reports.

use alluvium_query::host::Freshness;

use crate::world::World;

/// A statement, its code, and the character that the error points at, counted from 1.
const CASES: &[(&str, &str, Option<usize>)] = &[
    ("SELCT 1", "42601", Some(1)),
    ("SELECT 'a", "42601", Some(8)),
    ("CREATE STREAM x\n(a INT) 5", "42601", Some(25)),
    ("SELECT * FROM nope", "42P01", Some(15)),
    ("SELECT 'é', nope FROM t", "42703", Some(13)),
    ("UPDATE t SET nope = 1", "42703", Some(14)),
    ("CREATE INDEX ON t (nope)", "42703", Some(20)),
    ("SELECT nope(1)", "42883", Some(8)),
    ("SELECT lower(id, s) FROM t", "42883", None),
    ("SELECT b = ts FROM t", "42883", None),
    ("SELECT id FROM t x, t y", "42702", Some(8)),
    ("SELECT id, count(*) FROM t", "42803", Some(8)),
    ("SELECT s FROM t WHERE id + id", "42804", None),
    ("SELECT s FROM t WHERE rank() OVER () > 1", "42P20", None),
    ("SELECT count(*) OVER (ORDER BY ts::time RANGE '1 hour' PRECEDING) FROM t", "0A000", None),
    ("SELECT id / 0 FROM t", "22012", None),
    ("SELECT id + 9223372036854775807 FROM t", "22003", None),
    ("SELECT s::int FROM t", "22P02", None),
    ("SELECT 'nope'::uuid", "22P02", Some(9)),
    ("SELECT s::timestamp FROM t", "22007", None),
    ("SELECT make_date(2024, 13, 1)", "22008", None),
    ("SELECT s ~ '(' FROM t", "2201B", None),
    ("INSERT INTO t (id, s) VALUES (1, 'x')", "23505", None),
    ("INSERT INTO t (id, s) VALUES (2, NULL)", "23502", Some(20)),
    (
        "INSERT INTO t (id, s) VALUES (3, 'x'), (3, 'y') ON CONFLICT (id) DO UPDATE SET s = 'z'",
        "21000",
        None,
    ),
    ("ALTER TABLE t ADD COLUMN extra INT NOT NULL", "23502", Some(26)),
    ("CREATE TABLE x (k DOUBLE PRECISION PRIMARY KEY)", "23502", Some(17)),
    ("CREATE STREAM x (a INTT)", "22P02", Some(20)),
    ("CREATE STREAM x (a INT) WITH (nope = 1)", "22P02", Some(31)),
    ("CREATE STREAM x (a INT DEFAULT 1 / 0)", "22012", Some(18)),
    ("CREATE STREAM x (a INT DEFAULT nope())", "22023", Some(18)),
    ("CREATE STREAM t (a INT)", "42P07", Some(15)),
    ("CREATE SCHEMA taken", "42P06", Some(15)),
    ("DROP SCHEMA nope", "3F000", Some(13)),
    ("PREPARE p AS SELECT 1", "0A000", None),
];

#[tokio::test]
async fn errors_have_their_code_and_position() {
    let world = World::new();
    world
        .script("CREATE TABLE t (id INT PRIMARY KEY, s TEXT NOT NULL, b BOOLEAN, ts TIMESTAMP)")
        .await;
    world.script("INSERT INTO t (id, s) VALUES (1, 'overflow'); CREATE SCHEMA taken").await;
    let mut wrong = Vec::new();
    for &(sql, code, position) in CASES {
        let error = world.try_csv(sql, Freshness::Linearizable).await.expect_err(sql);
        let found = (error.state().code(), error.position(sql));
        if found != (code, position) {
            wrong.push(format!("{sql}: {found:?}: {error}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
