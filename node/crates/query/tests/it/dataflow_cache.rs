//! The state that stays in memory between the steps of a dataflow.

use alluvium_query::host::CatalogHost;

use crate::world::World;

const TOTALS: &str = "SELECT name, count(*) AS n, sum(amount) AS total \
                      FROM sales JOIN items ON items.id = item GROUP BY name ORDER BY name";

async fn shop(query: &str, hot_bytes: usize) -> World {
    let world = World::new();
    world.host.restart_dataflows_with(|dataflows| dataflows.with_hot_bytes(hot_bytes));
    let script = format!(
        "CREATE STREAM sales (item BIGINT, amount BIGINT);
         CREATE TABLE items (id BIGINT PRIMARY KEY, name TEXT);
         INSERT INTO items SELECT n, 'item ' || n FROM generate_series(0, 19) AS g (n);
         CREATE MATERIALIZED VIEW v AS {query}"
    );
    world.script(&script).await;
    world
}

/// Applies the sales of some rounds, 100 in each. Returns the number of reads of the store.
async fn sell(world: &World, rounds: std::ops::Range<u32>) -> u64 {
    let view = world.host.views()["v"].current.clone();
    let store = world.host.store_of("v");
    store.contents().reads = 0;
    for round in rounds {
        let first = 100 * round;
        let amounts = format!("generate_series({first}, {}) AS g (n)", first + 99);
        world.csv(&format!("INSERT INTO sales SELECT n % 20, n FROM {amounts}")).await;
        world.engine.maintain(&view, 0).await.unwrap();
    }
    store.contents().reads
}

#[tokio::test]
async fn hot_state_and_new_rows_are_not_read_from_the_store() {
    let pairs = "SELECT name, amount FROM sales JOIN items ON items.id = item ORDER BY 2, 1";
    for query in [TOTALS, pairs] {
        let cold = shop(query, 0).await;
        sell(&cold, 0..3).await;
        let reads = sell(&cold, 3..13).await;
        assert!(1_000 < reads, "{reads} reads without a cache: {query}");

        // After a restart, the cache must first learn what is stored.
        let world = shop(query, 64 << 20).await;
        sell(&world, 0..10).await;
        world.host.restart_dataflows_with(|dataflows| dataflows.with_hot_bytes(64 << 20));
        sell(&world, 10..20).await;
        let reads = sell(&world, 20..30).await;
        assert!(reads < 20, "{reads} reads for 1,000 events: {query}");

        // Rows that are already stored still gain a copy.
        sell(&world, 28..30).await;
        world.csv("UPDATE items SET name = 'renamed' WHERE id = 3").await;
        assert_eq!(world.rows("TABLE v").await, world.rows(query).await, "{query}");
    }
}

#[tokio::test]
async fn state_beyond_the_budget_is_read_from_the_store() {
    let world = shop(TOTALS, 8_000).await;
    sell(&world, 0..20).await;
    let reads = sell(&world, 20..30).await;
    assert!(1_000 < reads, "{reads} reads");
    assert_eq!(world.rows("TABLE v").await, world.rows(TOTALS).await);
}

#[tokio::test]
async fn a_cache_has_neither_a_failed_write_nor_discarded_state() {
    let world = shop(TOTALS, 64 << 20).await;
    sell(&world, 0..3).await;
    let store = world.host.store_of("v");
    world.csv("INSERT INTO sales VALUES (1, 1)").await;
    store.contents().writes_left = Some(0);
    assert!(world.try_csv("TABLE v", Default::default()).await.is_err());
    store.contents().writes_left = None;
    assert_eq!(world.rows("TABLE v").await, world.rows(TOTALS).await);

    store.contents().is_damaged = true;
    assert_eq!(world.rows("TABLE v").await, world.rows(TOTALS).await);
}

#[tokio::test]
async fn a_state_that_grows_is_not_scanned_again() {
    let query = "SELECT name, amount FROM sales JOIN items ON items.id = item ORDER BY 2, 1";
    let world = shop(query, 64 << 20).await;
    sell(&world, 0..3).await;
    let store = world.host.store_of("v");
    store.contents().visited = 0;
    let reads = sell(&world, 3..60).await;
    let visited = store.contents().visited;
    assert!(visited < 100 && reads < 300, "{visited} entries visited in {reads} reads");
    assert_eq!(world.rows("TABLE v").await, world.rows(query).await);
}

#[tokio::test]
async fn a_backlog_goes_on_after_any_of_its_writes_has_failed() {
    for writes_left in 0..6 {
        let world = shop(TOTALS, 0).await;
        world.host.restart_dataflows_with(|it| it.with_hot_bytes(64 << 20).with_step_events(10));
        sell(&world, 0..1).await;
        world.csv("INSERT INTO sales SELECT n % 20, n FROM generate_series(1, 60) AS g (n)").await;
        let store = world.host.store_of("v");
        store.contents().writes_left = Some(writes_left);
        assert!(world.try_csv("TABLE v", Default::default()).await.is_err(), "{writes_left}");
        store.contents().writes_left = None;
        assert_eq!(world.rows("TABLE v").await, world.rows(TOTALS).await, "{writes_left}");
    }
}

#[tokio::test]
async fn a_backlog_has_each_event_once_although_its_steps_change_their_size() {
    let query = "SELECT id, count(*) AS n, sum(length(text)) AS total \
                 FROM notes JOIN items ON id = item GROUP BY id ORDER BY id";
    let world = shop(TOTALS, 0).await;
    world.host.restart_dataflows(1 << 20, 16);
    // A step with many long notes is too large, so the events that were read ahead are not its own.
    let script = format!(
        "CREATE STREAM notes (item BIGINT, text TEXT) WITH (partitions = 2);
         INSERT INTO notes SELECT n % 20, repeat('x', CASE WHEN n % 100 < 20 THEN 40000 ELSE n END)
         FROM generate_series(1, 500) AS g (n);
         CREATE MATERIALIZED VIEW noted AS {query}"
    );
    world.script(&script).await;
    assert_eq!(world.rows("TABLE noted").await, world.rows(query).await);
}
