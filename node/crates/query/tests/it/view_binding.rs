//! Tests that no form of `ALTER` changes what a view means.

use alluvium_query::ErrorKind::InvalidArgument;
use alluvium_query::host::CatalogHost;

use crate::fingerprints::{is_marked, mark};
use crate::world::World;

const STREAM: &str = "STREAM s (id INTEGER NOT NULL, a BIGINT NOT NULL, b BIGINT, unread SMALLINT)";
const TABLE: &str =
    "TABLE s (id INTEGER PRIMARY KEY, a BIGINT NOT NULL, b BIGINT, unread SMALLINT)";

/// Scripts that create `v`. None names `id` or `unread`.
const VIEWS: [&str; 11] = [
    "CREATE MATERIALIZED VIEW v AS SELECT sum(a), count(*) FROM s",
    "CREATE MATERIALIZED VIEW v AS SELECT a, sum(b) FROM s WHERE b > a GROUP BY a",
    "CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS SELECT a, max(b) FROM s GROUP BY a;
     CREATE INDEX ON v (a DESC)",
    "CREATE MATERIALIZED VIEW v WITH (shards = 2) AS SELECT a, count(b) FROM s GROUP BY a",
    "CREATE MATERIALIZED VIEW v AS SELECT l.a, r.b FROM s AS l JOIN s AS r ON l.a < r.a",
    "CREATE MATERIALIZED VIEW v AS SELECT a, rank() OVER (ORDER BY b) FROM s",
    "CREATE VIEW below AS SELECT a FROM s;
     CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS SELECT sum(a) FROM below",
    "CREATE VIEW v AS SELECT b FROM s WHERE a NOT IN (SELECT a + 1 FROM s)",
    "CREATE VIEW v AS SELECT b FROM s WHERE EXISTS (SELECT 1 WHERE s.a > 1)",
    "CREATE VIEW v AS SELECT l.n FROM s, LATERAL (SELECT s.a - s.b AS n) AS l",
    "CREATE VIEW v AS WITH q (i, j, k, l) AS (SELECT * FROM s) SELECT j FROM q",
];

const ACTIONS: [&str; 6] = [
    "RENAME a TO old_a, ADD a BIGINT DEFAULT 7777",
    "RENAME a TO x, RENAME b TO a, RENAME x TO b",
    "RENAME b TO x, RENAME a TO b",
    "ALTER id TYPE BIGINT",
    "DROP unread, ADD unread TEXT",
    "ALTER a DROP NOT NULL",
];

async fn sorted(world: &World) -> Vec<String> {
    let mut lines: Vec<String> = world.csv("TABLE v").await.lines().map(str::to_owned).collect();
    lines[1..].sort();
    lines
}

/// Adds a row, and in a table also replaces and deletes one. Names the columns by position.
async fn write(world: &World) {
    let schema = world.host.catalog()["s"].definition.schema.clone();
    let [id, a, b] = [0, 1, 2].map(|index| &schema.columns()[index].name);
    world.csv(&format!("INSERT INTO s ({id}, {a}, {b}) VALUES (4, 8, 80)")).await;
    if schema.is_table() {
        world.csv(&format!("UPDATE s SET {a} = 5, {b} = 50 WHERE {id} = 1")).await;
        world.csv(&format!("DELETE FROM s WHERE {id} = 2")).await;
    }
}

/// Compares each view after each change with the same view of a source that is never altered.
async fn check(source: &str) {
    for view in VIEWS {
        let create = format!(
            "CREATE {source}; INSERT INTO s VALUES (1, 1, 30, 0), (2, 2, 20, 0), (3, 2, 10, 0);
             {view}; TABLE v"
        );
        let plain = World::new();
        plain.script(&create).await;
        write(&plain).await;
        let expected = sorted(&plain).await;
        for action in ACTIONS {
            let altered = World::new();
            altered.script(&create).await;
            altered.csv(&format!("ALTER TABLE s {action}")).await;
            write(&altered).await;
            assert_eq!(sorted(&altered).await, expected, "{view} after {action}");
            if altered.host.views()["v"].current.definition.has_state() {
                altered.csv("REBUILD VIEW v").await;
                assert_eq!(sorted(&altered).await, expected, "{view} rebuilt after {action}");
            }
        }
    }
}

#[tokio::test]
async fn the_views_of_a_stream_keep_their_meaning() {
    check(STREAM).await;
}

#[tokio::test]
async fn the_views_of_a_table_keep_their_meaning() {
    check(TABLE).await;
}

#[tokio::test]
async fn a_change_of_other_columns_leaves_the_query_and_the_state_alone() {
    let world = World::new();
    world.script(&format!("CREATE {TABLE}; {}; TABLE v", VIEWS[0])).await;
    let before = world.host.views()["v"].clone();
    mark(&world.host.store_of("v"));
    world
        .script(
            "ALTER TABLE s RENAME b TO old_b, ADD b TEXT, ALTER unread TYPE BIGINT, RENAME id TO k;
             INSERT INTO s (k, a) VALUES (1, 2)",
        )
        .await;
    assert_eq!(world.rows("TABLE v").await, "2,1\n");
    assert_eq!(world.host.views()["v"], before);
    assert!(is_marked(&world.host.store_of("v")));
}

#[tokio::test]
async fn a_view_that_uses_a_column_by_its_position_is_not_moved_to_another() {
    let world = World::new();
    world
        .script(&format!("CREATE {STREAM}; INSERT INTO s VALUES (1, 2, 3, 4); {}", VIEWS[10]))
        .await;
    let shift = "ALTER STREAM s DROP id, ADD n INTEGER";
    world.assert_fails(shift, InvalidArgument, "would break view \"v\"").await;
    assert_eq!(world.rows("TABLE v").await, "2\n");
}
