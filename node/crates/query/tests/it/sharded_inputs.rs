//! Views that read the changes of a view with shards. Nothing advances by itself here.

use alluvium_core::ids::{NodeId, ViewId};
use alluvium_core::meta::rounds::{RoundChange, RoundId};
use alluvium_query::host::{CatalogHost, ViewHost};

use crate::world::World;

const ADD_ONE_TO_EACH: &str = "INSERT INTO s SELECT * FROM generate_series(1, 12)";

/// Twelve groups in three shards, and their total. A step takes up to five changes.
async fn totalled() -> World {
    let world = World::new();
    world.host.restart_dataflows(1 << 30, 5);
    let script = "CREATE STREAM s (k BIGINT) WITH (partitions = 2);
        CREATE MATERIALIZED VIEW v WITH (shards = 3) AS SELECT k, count(*) AS n FROM s GROUP BY k;
        CREATE MATERIALIZED VIEW total WITH (dataflow = true) AS SELECT sum(n) AS n FROM v";
    world.script(script).await;
    world.script(ADD_ONE_TO_EACH).await;
    assert_eq!(total(&world).await, 12);
    world
}

async fn total(world: &World) -> u32 {
    world.rows("SELECT n FROM total").await.trim().parse().unwrap()
}

fn id(world: &World, name: &str) -> ViewId {
    world.host.views()[name].current.id
}

/// Returns the number of times that the total was built again since the last restart.
fn rebuilds(world: &World) -> u64 {
    world.host.dataflows().unwrap().inspect(id(world, "total"), |it| it.clear_count).unwrap()
}

/// Lets every shard trim, and returns the size of each journal.
async fn journal_bytes(world: &World) -> Vec<u64> {
    let view = world.host.views()["v"].current.clone();
    for shard in 0..3 {
        world.engine.maintain(&view, shard).await.unwrap();
    }
    let shards = world.host.dataflows().unwrap().statuses(view.id).into_iter();
    shards.filter_map(|(_, shard)| Some(shard.progress.round?.journal?.bytes)).collect()
}

async fn report_newest_round(world: &World) {
    let view = id(world, "v");
    let run = world.host.runs().borrow().of(view).cloned().unwrap();
    let after = RoundId { view, run: run.id, number: run.newest() };
    world.host.change_rounds(RoundChange::Need { node: NodeId(0), after, token: 1 }).await.unwrap();
}

#[tokio::test]
async fn a_reader_goes_on_after_a_restart_over_any_number_of_rounds() {
    let world = totalled().await;
    world.host.restart_dataflows(1 << 30, 5);
    for _ in 0..3 {
        world.script(ADD_ONE_TO_EACH).await;
        world.rows("SELECT count(*) FROM v").await;
    }
    assert_eq!((total(&world).await, rebuilds(&world)), (48, 0));
}

#[tokio::test]
async fn shards_keep_only_the_changes_that_a_reader_needs() {
    let world = totalled().await;
    world.script(ADD_ONE_TO_EACH).await;
    assert_eq!(total(&world).await, 24);
    assert_ne!(journal_bytes(&world).await.iter().sum::<u64>(), 0);
    report_newest_round(&world).await;
    assert_eq!(journal_bytes(&world).await, [0; 3]);
    world.script(ADD_ONE_TO_EACH).await;
    assert_eq!((total(&world).await, rebuilds(&world)), (36, 0));

    world.host.change_rounds(RoundChange::Release(NodeId(0), id(&world, "v"))).await.unwrap();
    assert!(journal_bytes(&world).await.is_empty());
    world.script(ADD_ONE_TO_EACH).await;
    assert_eq!((total(&world).await, rebuilds(&world)), (48, 1));
}

#[tokio::test]
async fn a_reader_whose_changes_are_gone_is_built_again_from_the_rows() {
    let world = totalled().await;
    world.script(ADD_ONE_TO_EACH).await;
    journal_bytes(&world).await;
    report_newest_round(&world).await;
    journal_bytes(&world).await;
    assert_eq!((total(&world).await, rebuilds(&world)), (24, 1));
}

#[tokio::test]
async fn a_reader_reports_the_rows_that_the_shards_leave_out() {
    let world = World::new();
    let script = "CREATE STREAM s (k BIGINT) WITH (partitions = 2);
        CREATE MATERIALIZED VIEW v WITH (shards = 3) AS SELECT 12 / k AS n FROM s;
        CREATE MATERIALIZED VIEW total WITH (dataflow = true) AS SELECT sum(n) AS n FROM v";
    world.script(script).await;
    for _ in 0..2 {
        world.script("INSERT INTO s VALUES (0), (0), (4)").await;
        let own = world.run("SELECT * FROM v").await.unwrap().notices;
        assert_eq!(own.len(), 1);
        assert_eq!(world.run("SELECT * FROM total").await.unwrap().notices, own);
    }
}

#[tokio::test]
async fn shards_go_on_after_a_restart_within_a_round() {
    let world = World::new();
    let script = "CREATE TABLE t (k BIGINT PRIMARY KEY) WITH (partitions = 2);
        CREATE MATERIALIZED VIEW v WITH (shards = 3) AS SELECT k FROM t";
    world.script(script).await;
    let view = world.host.views()["v"].current.clone();
    for round in 1..=8 {
        world.host.restart_dataflows(1 << 30, 1);
        world.script(&format!("INSERT INTO t SELECT 8 * n + {round} FROM range(60) g (n)")).await;

        // The other shards are still at work when the first has ended its round.
        world.engine.maintain(&view, 0).await.unwrap();
        world.host.restart_dataflows(1 << 30, 100);
        assert_eq!(world.rows("SELECT count(*) FROM v").await, format!("{}\n", 60 * round));
    }
}

#[tokio::test]
async fn a_removed_copy_cannot_clear_the_store_of_its_successor() {
    let world = totalled().await;
    let (dataflows, view) = (world.host.dataflows().unwrap(), id(&world, "v"));
    let removed = dataflows.copy(view, 0);
    dataflows.remove(view, 0).await.unwrap();
    let store = world.host.stores().get(view, 0, true);
    store.contents().progress = Some(vec![1]);
    assert!(removed.scratch.write().await.clear().is_err());
    assert_eq!(store.contents().progress, Some(vec![1]));
}
