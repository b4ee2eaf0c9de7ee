//! Tests that a renamed view keeps its state, and that the views which read it keep their columns.

use alluvium_core::ids::Offset;
use alluvium_query::ErrorKind::InvalidArgument;
use alluvium_query::host::CatalogHost;

use crate::world::World;

async fn totals() -> World {
    let world = World::new();
    world
        .script(
            "CREATE STREAM s (k BIGINT); INSERT INTO s VALUES (1), (1), (2);
             CREATE MATERIALIZED VIEW totals (key) AS
                 (SELECT k, count(*) AS n FROM s GROUP BY k) WITH DATA",
        )
        .await;
    world
}

#[tokio::test]
async fn a_renamed_view_keeps_the_state_of_deleted_events() {
    let world = totals().await;
    assert_eq!(world.rows("SELECT n FROM totals WHERE key = 1").await, "2\n");
    world.host.retain("s", Offset(3)).unwrap();
    world.script("ALTER MATERIALIZED VIEW totals RENAME TO sums; INSERT INTO s VALUES (1)").await;
    assert_eq!(world.rows("SELECT n FROM sums WHERE key = 1").await, "3\n");
    assert!(world.rows("DESCRIBE sums").await.contains("group key"));
}

#[tokio::test]
async fn a_reader_keeps_column_names_that_include_the_old_name() {
    let world = totals().await;
    world.csv("CREATE VIEW reader AS SELECT max(n) FROM public.totals -- a remark").await;
    let before = world.csv("TABLE reader").await;
    assert_eq!(before, "max(public.totals.n)\n2\n");
    for (from, to) in [("totals", "a"), ("a", "b")] {
        world.csv(&format!("ALTER TABLE {from} RENAME TO {to}")).await;
        assert_eq!(world.csv("TABLE reader").await, before);
        assert_eq!(world.host.views()["reader"].current.definition.reads, [to]);
    }
}

#[tokio::test]
async fn a_rename_that_would_confuse_namesakes_is_refused() {
    let world = totals().await;
    world
        .script(
            "CREATE SCHEMA old; CREATE VIEW old.totals AS SELECT 7 AS n;
             CREATE VIEW reader AS SELECT old.totals.n FROM totals, old.totals",
        )
        .await;
    world.assert_fails("ALTER TABLE totals RENAME TO t", InvalidArgument, "aliases").await;
    assert_eq!(world.rows("TABLE reader").await, "7\n7\n");
}
