//! A table that gains columns keeps its stored rows.

use std::sync::Arc;

use alluvium_views::dataflow::Progress;

use crate::fingerprints::{FINGERPRINT_KEY, is_marked, mark, remove_graph_fingerprint};
use crate::tables::compact;
use crate::world::World;

const ROWS: &str = "SELECT * FROM t ORDER BY id";

async fn scores() -> World {
    let world = World::new();
    let script = "CREATE TABLE t (id BIGINT PRIMARY KEY, score BIGINT) WITH (partitions = 2);
        CREATE INDEX ON t (score);
        INSERT INTO t VALUES (1, 30), (2, 20), (3, 20);
        TABLE t";
    world.script(script).await;
    mark(&world.host.store_of("t"));
    world
}

fn restart(world: &World) {
    world.host.restart_dataflows(1 << 30, 32_768);
}

#[tokio::test]
async fn adding_columns_changes_no_stored_row() {
    for is_of_older_release in [false, true] {
        let world = scores().await;
        let store = world.host.store_of("t");
        if is_of_older_release {
            remove_graph_fingerprint(&store);
            restart(&world);
        }
        let rows = || {
            let mut entries = (*store.contents().entries).clone();
            entries.remove(&FINGERPRINT_KEY[..]);
            entries
        };
        let before = rows();
        let script = "ALTER TABLE t ADD COLUMN note TEXT; TABLE t;
            ALTER TABLE t ADD COLUMN tier INT NOT NULL DEFAULT 7;
            ALTER TABLE t ADD COLUMN tags TEXT[]";
        world.script(script).await;
        assert_eq!(world.rows(ROWS).await, "1,30,,7,\n2,20,,7,\n3,20,,7,\n");
        assert_eq!(rows(), before);
    }
}

#[tokio::test]
async fn rows_with_and_without_added_columns_are_changed_indexed_and_ranked() {
    let world = scores().await;
    let script = "ALTER TABLE t ADD COLUMN note TEXT;
        UPDATE t SET note = 'b' WHERE id = 2; INSERT INTO t VALUES (4, 20, 'a'); TABLE t;
        CREATE INDEX ON t (note);
        ALTER TABLE t ADD COLUMN tier INT DEFAULT 7;
        UPDATE t SET tier = NULL WHERE id = 1; UPDATE t SET note = NULL WHERE id = 2;
        DELETE FROM t WHERE id = 3; INSERT INTO t VALUES (5, 10, 'c', 8)";
    world.script(script).await;
    let place = "SELECT n FROM (SELECT *, row_number() OVER (ORDER BY score) AS n FROM t) r";
    for _ in 0..2 {
        assert_eq!(world.rows(ROWS).await, "1,30,,\n2,20,,7\n4,20,a,7\n5,10,c,8\n");
        assert_eq!(world.rows("SELECT * FROM t WHERE id = 5").await, "5,10,c,8\n");
        assert_eq!(world.rows("SELECT id, tier FROM t WHERE note = 'a'").await, "4,7\n");
        assert_eq!(world.rows("SELECT count(*) FROM t WHERE score = 20").await, "2\n");
        assert_eq!(
            world.rows("SELECT id FROM t WHERE score = 20 AND tier = 7 ORDER BY id").await,
            "2\n4\n"
        );
        assert_eq!(world.rows(&format!("{place} WHERE id = 1")).await, "4\n");

        // The plan is made again from the stored state.
        restart(&world);
        world.csv("ALTER TABLE t ALTER COLUMN score SET DEFAULT 0").await;
    }
    assert!(is_marked(&world.host.store_of("t")));

    // The values of a dropped column do not show in a later one.
    world.script("ALTER TABLE t DROP COLUMN tier; ALTER TABLE t ADD COLUMN tier INT").await;
    assert_eq!(world.rows(ROWS).await, "1,30,,\n2,20,,\n4,20,a,\n5,10,c,\n");
}

#[tokio::test]
async fn an_added_column_keeps_its_bytes() {
    let world = scores().await;
    let script = "ALTER TABLE t ADD COLUMN tier SMALLINT, ADD COLUMN note TEXT;
        UPDATE t SET tier = 5 WHERE id = 1; TABLE t";
    world.script(script).await;
    let store = world.host.store_of("t");
    let entries = Arc::clone(&store.contents().entries);
    let (first_row, _) = entries.range(vec![0xff, 0xff, 0, 0]..).next().unwrap();
    let null_time = [0xff, 0, 0, 0, 0, 0, 0, 0, 0];
    assert!(first_row.ends_with(&[&null_time[..], &[1, 0x80, 5], &[0, 1, 1]].concat()));
}

#[tokio::test]
async fn a_copy_that_has_applied_a_column_before_it_knew_it_is_built_again() {
    let world = scores().await;
    let store = world.host.store_of("t");
    let narrow = store.contents().clone();
    world.script("ALTER TABLE t ADD COLUMN note TEXT; UPDATE t SET note = 'a' WHERE id = 1").await;

    // Leave the state at the end of the log, without the value.
    let mut progress = Progress::decode(narrow.progress.as_ref().unwrap()).unwrap();
    progress.frontiers.insert(world.stream_id("t"), world.host.frontier("t").unwrap());
    *store.contents() = narrow;
    store.contents().progress = Some(progress.encode());
    restart(&world);
    assert_eq!(world.rows(ROWS).await, "1,30,a\n2,20,\n3,20,\n");
    assert!(!is_marked(&store));
}

#[tokio::test]
async fn a_lost_value_is_found_after_compaction_has_moved_it() {
    let world = scores().await;
    let store = world.host.store_of("t");
    let narrow = store.contents().clone();
    world.script("ALTER TABLE t ADD COLUMN note TEXT; UPDATE t SET note = 'a' WHERE id = 1").await;

    // Leave the state at the offset of the snapshot, without the value.
    let mut progress = Progress::decode(narrow.progress.as_ref().unwrap()).unwrap();
    progress.frontiers.insert(world.stream_id("t"), world.host.frontier("t").unwrap());
    compact(&world, "t", false).await;
    compact(&world, "t", true).await;
    *store.contents() = narrow;
    store.contents().progress = Some(progress.encode());
    restart(&world);
    assert_eq!(world.rows(ROWS).await, "1,30,a\n2,20,\n3,20,\n");
}

#[tokio::test]
async fn a_value_that_is_yet_to_be_applied_keeps_the_rows_of_a_compacted_table() {
    let world = scores().await;
    world.script("UPDATE t SET score = score + 1; TABLE t").await;
    let store = world.host.store_of("t");
    let narrow = store.contents().clone();

    // The log starts at a snapshot. A plain event and a later snapshot have the value.
    world.script("ALTER TABLE t ADD COLUMN tier INT DEFAULT 7").await;
    compact(&world, "t", false).await;
    compact(&world, "t", true).await;
    world.script("UPDATE t SET tier = 8 WHERE id = 1").await;
    compact(&world, "t", false).await;

    // Leave the state at the start of the log.
    *store.contents() = narrow;
    restart(&world);
    assert_eq!(world.rows(ROWS).await, "1,31,8\n2,21,7\n3,21,7\n");
    assert!(is_marked(&world.host.store_of("t")));
}

#[tokio::test]
async fn the_views_of_a_table_keep_their_state() {
    let world = scores().await;
    let script = "CREATE MATERIALIZED VIEW total AS SELECT sum(score) FROM t;
        CREATE MATERIALIZED VIEW high AS SELECT * FROM t WHERE score > 25;
        TABLE total; TABLE high";
    world.script(script).await;
    for view in ["total", "high"] {
        mark(&world.host.store_of(view));
    }
    world.script("ALTER TABLE t ADD COLUMN note TEXT; INSERT INTO t VALUES (4, 40, 'a')").await;
    assert_eq!(world.rows("TABLE total").await, "110\n");
    assert_eq!(world.rows("SELECT * FROM high ORDER BY id").await, "1,30\n4,40\n");
    for view in ["total", "high"] {
        assert!(is_marked(&world.host.store_of(view)), "{view}");
    }
}
