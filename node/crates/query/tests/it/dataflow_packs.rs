//! The rows of an append-only join input, which a backlog stores in packs.

use alluvium_query::host::CatalogHost;

use crate::disk_stores::Disk;
use crate::world::World;

const TOTALS: &str = "SELECT seller, count(*) AS n, sum(price) AS total \
                      FROM bids JOIN auctions ON id = auction GROUP BY seller ORDER BY seller";

fn restart(world: &World, disk: &Disk) {
    let dataflows = disk.dataflows(world.host.stores(), 1 << 30).with_step_events(2_000);
    world.host.restart_dataflows_with(|_| dataflows);
}

async fn bid(world: &World, first: u32, last: u32) {
    let numbers = format!("generate_series({first}, {last}) AS g (n)");
    world.csv(&format!("INSERT INTO bids SELECT n / 20, n FROM {numbers}")).await;
}

#[tokio::test]
async fn packed_rows_match_and_gain_copies_like_any_other() {
    let (disk, world) = (Disk::open(), World::new());
    restart(&world, &disk);
    world
        .script(
            "CREATE STREAM bids (auction BIGINT, price BIGINT) WITH (partitions = 1);
             CREATE TABLE auctions (id BIGINT PRIMARY KEY, seller BIGINT);
             INSERT INTO auctions SELECT n, n % 7 FROM generate_series(0, 299) AS g (n)",
        )
        .await;
    bid(&world, 0, 19_999).await;
    world.csv(&format!("CREATE MATERIALIZED VIEW v AS {TOTALS}")).await;
    assert_eq!(world.rows("TABLE v").await, world.rows(TOTALS).await);

    // Only the rows of the first step are entries of their own.
    let count = disk.entry_count(world.host.views()["v"].current.id);
    assert!(count < 4_000, "{count} entries");

    restart(&world, &disk);
    bid(&world, 5_000, 9_000).await;
    for change in [
        "INSERT INTO auctions SELECT n, n % 5 FROM generate_series(300, 999) AS g (n)",
        "UPDATE auctions SET seller = 9 WHERE id % 3 = 0",
        "DELETE FROM auctions WHERE id BETWEEN 200 AND 400",
    ] {
        world.csv(change).await;
        assert_eq!(world.rows("TABLE v").await, world.rows(TOTALS).await, "{change}");
    }
}
