//! Tests that events read the same through every change of their stream, and that views keep their
//! meaning.

use alluvium_core::ids::Offset;
use alluvium_query::ErrorKind::{AlreadyExists, InvalidArgument, NotFound, Unsupported};
use alluvium_query::host::CatalogHost;

use crate::world::World;

/// Creates `s` with the rows 1 and 2 in segments, and row 3 in a tail.
async fn stream() -> World {
    let world = World::new();
    world
        .script(
            "CREATE STREAM s (k INTEGER NOT NULL, a SMALLINT, b TEXT NOT NULL, x REAL, at TIMESTAMP)
                 PARTITION BY (k) WITH (partitions = 2, event_time = 'at');
             INSERT INTO s VALUES (1, 10, 'one', 0.5, '2026-01-01'), (2, 20, 'two', 1.5, '2026-01-02')",
        )
        .await;
    world.host.seal("s").unwrap();
    world.csv("INSERT INTO s VALUES (3, 30, 'three', 2.5, '2026-01-03')").await;
    world
}

/// Checks queries as the events are, on a remote node too, and again after all are sealed.
async fn check(world: &World, expected: &[(&str, &str)]) {
    for round in 0..3 {
        for (sql, rows) in expected {
            assert_eq!(world.rows(sql).await, *rows, "round {round}: {sql}");
        }
        match round {
            0 => world.host.seal("s").unwrap(),
            _ => world.host.simulate_remote_node(world.engine.clone(), world.engine.clone()),
        }
    }
}

#[tokio::test]
async fn earlier_events_have_the_default_that_a_column_was_added_with() {
    let world = stream().await;
    world
        .script(
            "ALTER STREAM s ADD COLUMN note TEXT, ADD tier BIGINT NOT NULL DEFAULT 7,
                 ADD tags TEXT[] DEFAULT '{a,b}', ADD wait INTERVAL DEFAULT '2 days';
             ALTER TABLE s ALTER tier SET DEFAULT 8;
             INSERT INTO s (k, b, note) VALUES (4, 'four', 'new')",
        )
        .await;
    check(
        &world,
        &[
            ("SELECT k, note, tier FROM s ORDER BY k", "1,,7\n2,,7\n3,,7\n4,new,8\n"),
            ("SELECT k FROM s WHERE tier = 7 AND note IS NULL ORDER BY k", "1\n2\n3\n"),
            ("SELECT k FROM s WHERE note = 'new' OR tier > 7", "4\n"),
            ("SELECT count(note), count(tier), min(tier), max(tier) FROM s", "1,4,7,8\n"),
            ("SELECT count(*) FROM s WHERE tags[2] = 'b' AND wait = INTERVAL '2 days'", "4\n"),
            ("SELECT k FROM s ORDER BY tier DESC, k LIMIT 2", "4\n1\n"),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_default_that_is_not_constant_leaves_earlier_events_null() {
    let world = stream().await;
    let added = world.run("ALTER STREAM s ADD seen TIMESTAMPTZ DEFAULT now()").await.unwrap();
    assert!(added.notices.concat().contains("is null in the events that are already stored"));
    world.csv("INSERT INTO s (k, b) VALUES (4, 'four')").await;
    check(&world, &[("SELECT k FROM s WHERE seen IS NOT NULL", "4\n")]).await;
}

#[tokio::test]
async fn a_name_that_is_used_again_does_not_bring_back_old_values() {
    let world = stream().await;
    world
        .script(
            "ALTER STREAM s DROP COLUMN a, ADD a TEXT;
             ALTER STREAM s RENAME b TO c; ALTER STREAM s RENAME COLUMN x TO b;
             INSERT INTO s (k, a, c, b) VALUES (4, 'new', 'four', 3.5)",
        )
        .await;
    assert!(world.csv("TABLE s").await.starts_with("k,c,b,at,a\n"));
    check(
        &world,
        &[
            ("SELECT a, b, c FROM s ORDER BY k", ",0.5,one\n,1.5,two\n,2.5,three\nnew,3.5,four\n"),
            ("SELECT k FROM s WHERE b = 1.5 AND c = 'two' AND at = '2026-01-02'", "2\n"),
            ("SELECT count(a), min(b), max(c) FROM s", "1,0.5,two\n"),
        ],
    )
    .await;
}

#[tokio::test]
async fn widened_columns_take_larger_values_and_keys_stay_in_their_partitions() {
    let world = stream().await;
    world
        .script(
            "ALTER STREAM s ALTER k TYPE BIGINT, ALTER COLUMN a SET DATA TYPE NUMERIC(12, 2),
                 ALTER x TYPE DOUBLE PRECISION, ALTER b DROP NOT NULL;
             INSERT INTO s (k, a, x) VALUES (5000000000, 100000.25, 1e300), (1, 0, 0), (2, 0, 0), (3, 0, 0)",
        )
        .await;
    check(
        &world,
        &[
            ("SELECT sum(a), max(k), count(b) FROM s", "100060.25,5000000000,3\n"),
            ("SELECT k FROM s WHERE a = 20 OR x > 1e200 ORDER BY k", "2\n5000000000\n"),
            ("SELECT count(*) FROM s WHERE k > 4000000000 OR a < 10.01", "5\n"),
            ("SELECT count(*) FROM (SELECT DISTINCT k, _partition FROM s)", "4\n"),
        ],
    )
    .await;
}

#[tokio::test]
async fn a_refused_statement_changes_nothing() {
    let world = stream().await;
    let before = world.host.catalog();
    for (action, kind, expected) in [
        ("ADD n INT NOT NULL", InvalidArgument, "give it a DEFAULT"),
        ("ADD n INT, ADD a INT", InvalidArgument, "\"a\" exists already"),
        ("ADD _offset INT", InvalidArgument, "reserved"),
        ("ADD n TIMESTAMPTZ NOT NULL DEFAULT now()", InvalidArgument, "constant default"),
        ("ADD PRIMARY KEY (k)", Unsupported, "ALTER TABLE copies it"),
        ("DROP k", InvalidArgument, "partition key"),
        ("DROP at", InvalidArgument, "event time"),
        ("DROP COLUMN nope", NotFound, "\"nope\" does not exist"),
        ("RENAME a TO b", InvalidArgument, "\"b\" exists already"),
        ("ALTER k TYPE SMALLINT", InvalidArgument, "can only widen"),
        ("ALTER x TYPE BIGINT", InvalidArgument, "can only widen"),
        ("ALTER a TYPE NUMERIC(6, 2)", InvalidArgument, "can only widen"),
        ("ALTER k TYPE DOUBLE PRECISION", InvalidArgument, "other partitions"),
        ("ALTER a SET NOT NULL", Unsupported, "may have nulls"),
        ("ALTER a DROP EXPRESSION", InvalidArgument, "not generated"),
        ("SET (survive = 'zone')", InvalidArgument, "not an option that can be altered"),
        ("SET (retention = 'soon')", InvalidArgument, "not a valid duration"),
        ("RENAME TO s", AlreadyExists, "exists already"),
    ] {
        world.assert_fails(&format!("ALTER STREAM s {action}"), kind, expected).await;
    }
    world
        .script(
            "ALTER STREAM s ADD IF NOT EXISTS a TEXT, DROP IF EXISTS nope;
             ALTER STREAM IF EXISTS nope ADD a TEXT",
        )
        .await;
    assert_eq!(world.host.catalog(), before);
}

#[tokio::test]
async fn a_generated_column_follows_a_rename_and_prevents_a_drop() {
    let world = World::new();
    world
        .script(
            "CREATE STREAM s (n BIGINT, twice BIGINT GENERATED ALWAYS AS (2 * N));
             ALTER STREAM s RENAME n TO \"Order\"; INSERT INTO s VALUES (4)",
        )
        .await;
    assert_eq!(world.rows("TABLE s").await, "4,8\n");
    let refused = world.run("ALTER STREAM s DROP \"Order\"").await.expect_err("twice reads it");
    assert!(refused.to_string().contains("twice"), "{refused}");
}

const VIEWS: [&str; 8] = [
    "MATERIALIZED VIEW v AS SELECT b, sum(a), count(*) FROM s WHERE a > 0 GROUP BY b",
    "MATERIALIZED VIEW v AS SELECT count(*) FROM s",
    "MATERIALIZED VIEW v AS SELECT tumble(at, INTERVAL '1 day') AS day, max(t.a) FROM s AS t GROUP BY 1",
    "MATERIALIZED VIEW v AS SELECT k % 2 AS n, max(_offset) AS last, min(b) FROM s GROUP BY n",
    "VIEW v AS SELECT * FROM s",
    "VIEW v AS SELECT * FROM s NATURAL JOIN (VALUES (1, 99), (4, 99)) AS other (k, n)",
    "VIEW v AS SELECT s.a, (SELECT max(a) FROM s AS i WHERE i.k < s.k) AS before FROM s",
    "VIEW v AS WITH t AS (SELECT a, b FROM public.s) SELECT * FROM t -- a remark",
];

/// Compares each view with the same view of a stream that is never altered.
#[tokio::test]
async fn views_keep_their_columns_and_results() {
    for view in VIEWS {
        let (altered, plain) = (stream().await, stream().await);
        for world in [&altered, &plain] {
            world.script(&format!("CREATE {view}\n; CREATE VIEW above AS SELECT * FROM v")).await;
        }
        let mut name = "s";
        for (k, action) in (4..).zip([
            "ADD n BIGINT DEFAULT 5",
            "RENAME a TO old_a",
            "RENAME b TO a",
            "RENAME at TO b",
            "ADD at TEXT",
            "RENAME TO t",
            "DROP n, RENAME k TO n",
        ]) {
            altered.csv(&format!("ALTER STREAM {name} {action}")).await;
            name = if action == "RENAME TO t" { "t" } else { name };
            let row = format!("VALUES ({k}, 1, 'one', 0, '2026-01-01')");
            let columns = altered.host.catalog()[name].definition.schema.columns()[..5].to_vec();
            let columns = Vec::from_iter(columns.into_iter().map(|it| it.name)).join(", ");
            altered.csv(&format!("INSERT INTO {name} ({columns}) {row}")).await;
            plain.csv(&format!("INSERT INTO s {row}")).await;
            if k % 2 == 0 {
                altered.host.reopen_views().unwrap();
            }
            let sql = "SELECT * FROM above ORDER BY 1";
            let (found, expected) = (altered.csv(sql).await, plain.csv(sql).await);
            let sorted = |csv: &str| {
                let mut lines = Vec::from_iter(csv.lines().map(str::to_owned));
                lines[1..].sort();
                lines
            };
            assert_eq!(sorted(&found), sorted(&expected), "{view} after {action}");
        }
    }
}

#[tokio::test]
async fn a_view_keeps_the_state_of_deleted_events() {
    let world = stream().await;
    world.csv("CREATE MATERIALIZED VIEW v AS SELECT sum(a) AS total FROM s").await;
    assert_eq!(world.rows("TABLE v").await, "60\n");
    world.host.retain("s", Offset(3)).unwrap();
    world
        .script(
            "ALTER STREAM s RENAME a TO amount, DROP x; ALTER STREAM s RENAME TO sales;
             INSERT INTO sales (k, b, amount) VALUES (4, 'four', 40)",
        )
        .await;
    assert_eq!(world.rows("TABLE v").await, "100\n");
    assert_eq!(world.host.views()["v"].current.definition.reads, ["sales"]);
}

#[tokio::test]
async fn a_change_that_would_break_a_view_is_refused_with_its_name() {
    let world = stream().await;
    world
        .script(
            "CREATE MATERIALIZED VIEW sums AS SELECT sum(a) FROM s;
             CREATE VIEW positive AS SELECT k FROM s WHERE EXISTS (SELECT 1 WHERE s.a > 0);
             CREATE VIEW unrelated AS SELECT k AS x, k AS b FROM s",
        )
        .await;
    for action in ["DROP a", "RENAME a TO c, DROP c"] {
        let sql = format!("ALTER STREAM s {action}");
        world.assert_fails(&sql, InvalidArgument, "view \"positive\", view \"sums\";").await;
    }
    world.csv("ALTER STREAM s DROP x, DROP b").await;
    assert_eq!(world.rows("SELECT sum(x + b) FROM unrelated").await, "12\n");
    world.assert_fails("ALTER STREAM sums ADD n INT", InvalidArgument, "is a view").await;
}
