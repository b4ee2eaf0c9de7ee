//! Subscriptions to a view with shards. Nothing advances by itself here.

use std::assert_matches;

use alluvium_dataflow::feed::Update;
use alluvium_query::Followed;
use alluvium_query::host::CatalogHost;
use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use futures::{FutureExt, TryStreamExt};

use crate::world::World;

/// Twelve groups, of which each shard has some.
async fn counts() -> World {
    let world = World::new();
    let script = "CREATE STREAM s (k BIGINT) WITH (partitions = 2);
        INSERT INTO s SELECT * FROM generate_series(1, 12);
        CREATE MATERIALIZED VIEW v WITH (shards = 3) AS SELECT k, count(*) AS n FROM s GROUP BY k";
    world.script(script).await;
    world
}

async fn follow(world: &World) -> Followed {
    world.engine.follow(&world.engine.stored("v").unwrap().unwrap()).await.unwrap()
}

async fn add_one_to_each_and_advance(world: &World) {
    world.script("INSERT INTO s SELECT * FROM generate_series(1, 12)").await;
    let view = world.host.views()["v"].current.clone();
    world.engine.maintain(&view, 0).await.unwrap();
}

/// Returns the weight of each count in the changes up to the latest frontier.
async fn changes(world: &World, followed: &mut Followed) -> [i64; 4] {
    let (latest, mut weights) = (world.host.frontier("s").unwrap(), [0; 4]);
    loop {
        match followed.updates.next().await {
            Some(Update::Rows(changes)) => {
                let counts = changes.rows.column(1).as_primitive::<Int64Type>().values().iter();
                counts.zip(&changes.weights).for_each(|(n, weight)| weights[*n as usize] += weight);
            }
            Some(Update::Reached(frontiers)) => {
                assert!(weights.iter().all(|it| it % 12 == 0), "a part of a change: {weights:?}");
                if frontiers.values().eq([&latest]) {
                    return weights;
                }
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn one_shard_that_advances_brings_the_changes_of_all() {
    let world = counts().await;
    let mut first = follow(&world).await;
    add_one_to_each_and_advance(&world).await;
    assert_eq!(changes(&world, &mut first).await, [0, -12, 12, 0]);
    add_one_to_each_and_advance(&world).await;
    let mut second = follow(&world).await;
    assert_eq!(changes(&world, &mut first).await, [0, 0, -12, 12]);

    for (followed, count) in [(&mut first, 1), (&mut second, 3)] {
        let batches: Vec<_> = (&mut followed.snapshot).try_collect().await.unwrap();
        let counts = batches.iter().flat_map(|it| it.column(1).as_primitive::<Int64Type>());
        assert_eq!(Vec::from_iter(counts), [Some(count); 12]);
    }
    // The second subscriber gets no change that its snapshot has.
    assert!(second.updates.next().now_or_never().is_none());
}

#[tokio::test]
async fn too_many_changes_between_two_frontiers_cut_the_subscribers_off() {
    let world = counts().await;
    world.host.restart_dataflows(500_000, 100);
    let mut followed = follow(&world).await;
    world.script("INSERT INTO s SELECT * FROM generate_series(100, 20000); TABLE v").await;
    assert_matches!(followed.updates.next().await, Some(Update::Overflow));
}
