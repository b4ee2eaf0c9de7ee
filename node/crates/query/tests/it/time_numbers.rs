//! `INSERT` reads numbers in date and time columns as other appends do.

use alluvium_query::ErrorKind;

use crate::world::World;

#[tokio::test]
async fn values_have_the_unit_of_their_magnitude() {
    let world = World::new();
    world
        .script(
            "CREATE STREAM t (n INTEGER, at TIMESTAMP);
             INSERT INTO t VALUES (1, 1709543700), (2, 1709543700 * 1000::BIGINT),
               (3, 1709543700000000), (4, 1709543700000000999), (5, '2024-03-04 09:15'),
               (6, 20240304091500);
             INSERT INTO t (at, n) VALUES (1709543700.123456, 7), (-1.5, 8), (NULL, 9)",
        )
        .await;
    let same = "SELECT count(*) FROM t WHERE at = '2024-03-04 09:15'";
    assert_eq!(world.rows(same).await, "6\n");
    assert_eq!(
        world.rows("SELECT n, at FROM t WHERE n > 6 ORDER BY n").await,
        "7,2024-03-04T09:15:00.123456\n8,1969-12-31T23:59:58.500\n9,\n"
    );
    let bad = "INSERT INTO t VALUES (1, 202403041015)";
    world
        .assert_fails(bad, ErrorKind::InvalidArgument, "column \"at\": 202403041015 looks like")
        .await;
}

#[tokio::test]
async fn a_query_may_give_integers_floats_and_decimals() {
    let world = World::new();
    world
        .script(
            "CREATE STREAM raw (ms BIGINT, s DOUBLE PRECISION, exact NUMERIC(20, 3));
             INSERT INTO raw VALUES (1709543700123, 1709543700.123, 1709543700.123);
             CREATE STREAM t (at TIMESTAMP);
             INSERT INTO t SELECT ms FROM raw;
             INSERT INTO t SELECT s FROM raw;
             INSERT INTO t SELECT exact FROM raw ORDER BY ms LIMIT 1;
             INSERT INTO t SELECT * FROM (VALUES (1709543700123)) AS v (ms);
             INSERT INTO t VALUES (1709543700123) UNION ALL VALUES (1709543700123);
             INSERT INTO t VALUES (1709543700123), (1709543700123) LIMIT 1",
        )
        .await;
    let times = world.rows("SELECT at, count(*) FROM t GROUP BY at").await;
    assert_eq!(times, "2024-03-04T09:15:00.123,7\n");
}

#[tokio::test]
async fn a_declared_unit_dates_and_lists() {
    let world = World::new();
    world
        .script(
            "CREATE STREAM t (at TIMESTAMP EPOCH MILLISECONDS, day DATE, more TIMESTAMP[]);
             INSERT INTO t VALUES (1500, 20240304, ARRAY[1709543700]);
             INSERT INTO t SELECT 1500, 20240304, ARRAY[1709543700000]",
        )
        .await;
    assert_eq!(
        world.rows("SELECT at, day, more[1] FROM t").await,
        "1970-01-01T00:00:01.500,2024-03-04,2024-03-04T09:15:00\n".repeat(2)
    );
}
