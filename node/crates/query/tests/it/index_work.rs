//! Indexes are built and removed in slices, between reads and steps.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::index::{IndexChange, IndexColumn, IndexDefinition};
use alluvium_core::view::View;
use alluvium_dataflow::copies::StateStore;
use alluvium_query::host::{CatalogHost, Freshness};
use alluvium_views::dataflow::Progress;
use arrow::array::{ArrayRef, Int64Array};

use crate::world::World;

/// Reads of the relation `#` that an index by score would answer.
const READS: [&str; 4] = [
    "SELECT count(*) FROM # WHERE score > 50",
    "SELECT player FROM # WHERE score = 7 ORDER BY player",
    "SELECT player FROM # ORDER BY score, player LIMIT 3 OFFSET 2500",
    "SELECT place FROM (SELECT *, rank() OVER (ORDER BY score) AS place FROM #) r WHERE player = 2",
];

/// Creates the table `t` and its dataflow `v`, whose rows need several slices.
async fn scores() -> World {
    let world = World::new();
    let script = "CREATE TABLE t (player BIGINT PRIMARY KEY, score BIGINT);
        INSERT INTO t SELECT n, n % 100 FROM generate_series(1, 4000) AS g (n);
        CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS SELECT player, score FROM t;
        SELECT count(*) FROM v";
    world.script(script).await;
    // The first upkeep deletes the view's own rows of the table.
    world.csv("SELECT count(*) FROM t").await;
    maintain(&world).await;
    world
}

/// Adds an index to the catalog, as a statement on another node would.
async fn create_index(world: &World) {
    let column = IndexColumn { name: "score".into(), descending: false, nulls_first: false };
    let index = IndexDefinition { name: "by_score".into(), columns: vec![column] };
    world.host.index_view("v", IndexChange::Create(index)).await.unwrap();
}

/// Makes one attempt of the node's upkeep. Returns true if all stored indexes are complete.
async fn maintain(world: &World) -> bool {
    let view = Arc::clone(&world.host.views()["v"].current);
    world.engine.maintain(&view, 0).await.unwrap();
    let stored = world.host.store_of("v").progress().unwrap().unwrap();
    // Links begin only once the cluster has left the older releases behind.
    let progress = Progress { links: Default::default(), ..Progress::decode(&stored).unwrap() };
    assert_eq!(progress.encode()[0], 2, "every release must be able to read the progress");
    progress.indexes.values().all(|is_complete| *is_complete)
}

fn entry_count(world: &World) -> usize {
    let store = world.host.store_of("v");
    store.contents().entries.len()
}

fn restart(world: &World) {
    world.host.restart_dataflows(1 << 30, 32_768);
}

async fn assert_reads(world: &World) {
    for read in READS {
        let expected = world.rows(&read.replace('#', "t")).await;
        assert_eq!(world.rows(&read.replace('#', "v")).await, expected, "{read}");
    }
}

/// Changes rows on both sides of any cursor.
async fn change_rows(world: &World, round: usize) {
    let script = format!(
        "UPDATE t SET score = score + 3 WHERE player % 50 = {round};
         DELETE FROM t WHERE player % 200 = 100 + {round};
         INSERT INTO t VALUES (-1 - {round}, 7), (5000 + {round}, 7)"
    );
    world.script(&script).await;
}

async fn assert_as_rebuilt(world: &World) {
    let store = world.host.store_of("v");
    let entries = Arc::clone(&store.contents().entries);
    let usage = || Progress::decode(&store.progress().unwrap().unwrap()).unwrap().usage;
    let counted = usage();

    store.clear().unwrap();
    restart(world);
    world.csv("SELECT count(*) FROM t").await;
    assert!(maintain(world).await);
    assert!(store.contents().entries == entries, "the entries differ from those of a rebuild");
    assert_eq!(usage(), counted);
}

#[tokio::test]
async fn reads_do_no_work_on_an_index_and_upkeep_does_one_slice() {
    let world = scores().await;
    let without_index = entry_count(&world);
    for is_dropped in [false, true] {
        if is_dropped {
            world.csv("DROP INDEX by_score").await;
        } else {
            create_index(&world).await;
        }
        let mut is_done = false;
        while !is_done {
            let before = entry_count(&world);
            assert_reads(&world).await;
            assert_eq!(entry_count(&world), before);
            is_done = maintain(&world).await;
            assert!((1..1_200).contains(&entry_count(&world).abs_diff(before)));
        }
        assert_eq!(entry_count(&world) == without_index, is_dropped);
    }
}

#[tokio::test]
async fn an_interrupted_build_ends_in_the_bytes_of_a_rebuild() {
    for interruption in ["none", "restart", "drop", "drop and create"] {
        for interrupted_round in [1, 3] {
            let world = scores().await;
            create_index(&world).await;
            for round in 0..30 {
                change_rows(&world, round).await;
                if round == interrupted_round && interruption == "restart" {
                    restart(&world);
                }
                if round == interrupted_round && interruption.starts_with("drop") {
                    world.csv("DROP INDEX by_score").await;
                    maintain(&world).await;
                }
                if round == interrupted_round && interruption.ends_with("create") {
                    create_index(&world).await;
                }
                assert_reads(&world).await;
                if maintain(&world).await && interrupted_round <= round {
                    break;
                }
            }
            assert_reads(&world).await;
            assert_as_rebuilt(&world).await;
        }
    }
}

#[tokio::test]
async fn create_index_and_a_lookup_by_the_index_wait_for_it() {
    let world = scores().await;
    create_index(&world).await;
    let stored = world.engine.stored("v").unwrap().unwrap();
    let key: ArrayRef = Arc::new(Int64Array::from(vec![7]));
    let freshness = Freshness::Linearizable;
    let found = world.engine.lookup(&stored, (1, vec![key]), (1_000, 1 << 20), &freshness).await;
    assert_eq!(found.unwrap().rows.num_rows(), 40);

    let before = entry_count(&world);
    let created = world.run("CREATE INDEX ON v (score DESC)").await.unwrap();
    assert!(created.notices.is_empty(), "{created:?}");
    assert!(before + 4_000 < entry_count(&world));
}

#[tokio::test]
async fn a_fork_keeps_a_removed_index_and_does_not_hold_up_a_new_one() {
    let world = World::new();
    let script = "CREATE TABLE accounts (id BIGINT PRIMARY KEY, balance BIGINT);
        CREATE INDEX by_balance ON accounts (balance);
        INSERT INTO accounts VALUES (1, 10), (2, 20);
        CREATE STREAM visits (page TEXT);
        CREATE MATERIALIZED VIEW pages AS SELECT page, count(*) AS n FROM visits GROUP BY page;
        INSERT INTO visits VALUES ('home')";
    world.script(script).await;
    let joint = "SELECT id, n FROM accounts, pages WHERE balance = 20";

    let barrier = world.host.pause_next_fold_read();
    let alter = async {
        barrier.wait().await;
        world.script("DROP INDEX by_balance; CREATE INDEX ON accounts (balance DESC)").await;
        let table = View::of_table(&world.host.catalog()["accounts"]);
        world.engine.maintain(&table, 0).await.unwrap();
        assert_eq!(world.rows("SELECT id FROM accounts WHERE balance = 10").await, "1\n");
        barrier.wait().await;
    };
    let both = Box::pin(futures::future::join(world.rows(joint), alter));
    let (read, ()) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
    assert_eq!(read, "2,1\n");
}
