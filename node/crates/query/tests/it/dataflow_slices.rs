//! Changes that affect more rows than fit into one step, and rows that are larger than one.

use alluvium_dataflow::copies::Dataflows;
use alluvium_dataflow::feed::{BACKLOG_BYTES_MAX, Backlog, Update};
use arrow::array::AsArray;

use crate::world::World;

/// Gives a step about 60 kB.
const MEMORY: usize = 200_000;

async fn shops(orders: u32) -> World {
    let world = World::new();
    let script = format!(
        "CREATE TABLE shops (id BIGINT PRIMARY KEY, name TEXT);
         CREATE STREAM orders (id BIGINT, shop BIGINT);
         INSERT INTO shops VALUES (1, 'market'), (2, 'stall');
         INSERT INTO orders SELECT n, 1 FROM generate_series(1, {orders}) AS g (n)"
    );
    world.script(&script).await;
    world.host.restart_dataflows(MEMORY, 32_768);
    world
}

async fn assert_audited(world: &World, view: &str) {
    let audit = world.rows(&format!("AUDIT VIEW {view}")).await;
    assert!(audit.ends_with(",equal,0,,,\n"), "{audit}");
}

#[tokio::test]
async fn one_update_changes_all_rows_of_any_kind_of_join() {
    let world = shops(3_000).await;
    let joined = "SELECT o.id, name FROM orders AS o";
    let named = "EXISTS (SELECT 1 FROM shops AS s WHERE s.id = shop AND name = 'corner')";
    let queries = [
        format!("{joined} JOIN shops AS s ON s.id = shop"),
        format!("{joined} FULL JOIN shops AS s ON s.id = shop AND name <> 'market'"),
        format!("SELECT id, 'corner' AS name FROM orders WHERE {named}"),
        format!("SELECT id, 'market' AS name FROM orders WHERE NOT {named}"),
    ];
    for (number, query) in queries.iter().enumerate() {
        world.csv(&format!("CREATE MATERIALIZED VIEW v{number} AS {query}")).await;
    }
    for name in ["market", "corner", "market"] {
        world.csv(&format!("UPDATE shops SET name = '{name}' WHERE id = 1")).await;
        for (number, query) in queries.iter().enumerate() {
            let totals = "SELECT name, count(*), sum(id) FROM";
            let found = world.rows(&format!("{totals} v{number} GROUP BY 1 ORDER BY 1")).await;
            let expected = format!("{totals} ({query}) AS v GROUP BY 1 ORDER BY 1");
            assert_eq!(found, world.rows(&expected).await, "{name}: {query}");
        }
    }
    assert_audited(&world, "v1").await;
}

#[tokio::test]
async fn a_subscriber_sees_every_old_row_leave_before_a_new_one_comes() {
    let world = shops(2_000).await;
    // The read may run all steps before the subscriber is polled, so its queue must hold them.
    let mut dataflows = Dataflows::new(world.host.stores(), MEMORY).with_step_events(32_768);
    dataflows.backlog = Backlog::new(BACKLOG_BYTES_MAX);
    world.host.restart_dataflows_with(|_| dataflows);
    let view = "CREATE MATERIALIZED VIEW v AS
        SELECT o.id, name FROM orders AS o JOIN shops AS s ON s.id = shop";
    world.csv(view).await;
    let stored = world.engine.stored("v").unwrap().unwrap();
    let mut updates = world.engine.follow(&stored).await.unwrap().updates;
    // The new name sorts before the old one.
    world.csv("UPDATE shops SET name = 'corner' WHERE id = 1").await;
    let read = async { world.csv("SELECT count(*) FROM v").await };
    let receive = async {
        let mut changes = Vec::new();
        let mut steps = 0;
        while let Some(Update::Rows(step)) = updates.next().await {
            let names =
                arrow::compute::cast(step.rows.column(1), &arrow::datatypes::DataType::Utf8);
            let names = names.unwrap().as_string::<i32>().clone();
            let names = names.iter().map(|name| name.unwrap().to_owned());
            changes.extend(names.zip(step.weights.clone()));
            steps += 1;
        }
        (changes, steps)
    };
    let (_, (changes, steps)) = tokio::join!(read, receive);
    assert!(10 < steps, "{steps} steps");
    let expected = [vec![("market".to_owned(), -1); 2_000], vec![("corner".to_owned(), 1); 2_000]];
    assert!(changes == expected.concat());
}

#[tokio::test]
async fn deferred_work_survives_a_crash_after_any_step() {
    let world = shops(400).await;
    let view = "CREATE MATERIALIZED VIEW v AS SELECT name, count(o.id) AS orders
        FROM shops AS s LEFT JOIN orders AS o ON s.id = shop GROUP BY name ORDER BY name";
    world.script(&format!("{view}; TABLE v; UPDATE shops SET name = 'corner' WHERE id = 1")).await;
    let store = world.host.store_of("v");
    let mut crashes = 0;
    loop {
        world.host.restart_dataflows(MEMORY, 32_768);
        store.contents().writes_left = Some(1);
        match world.try_csv("TABLE v", Default::default()).await {
            Ok(rows) => break assert_eq!(rows, "name,orders\ncorner,400\nstall,0\n"),
            Err(error) => assert!(error.to_string().contains("has crashed"), "{error}"),
        }
        crashes += 1;
    }
    assert!(10 < crashes, "{crashes} crashes");
}

#[tokio::test]
async fn a_long_list_is_expanded_in_slices() {
    let world = World::new();
    let script = "CREATE TABLE mail (id BIGINT PRIMARY KEY, body TEXT);
        CREATE MATERIALIZED VIEW words AS
        SELECT id, body, unnest(string_to_array(body, ' ')) AS word FROM mail;
        INSERT INTO mail SELECT 1, string_agg('w' || n, ' ') FROM generate_series(1, 500) AS g (n);
        INSERT INTO mail VALUES (2, 'a short one'), (3, NULL)";
    world.script(script).await;
    world.host.restart_dataflows(MEMORY, 32_768);
    let totals = "SELECT id, count(DISTINCT word), count(*) FROM words GROUP BY id ORDER BY id";
    assert_eq!(world.rows(totals).await, "1,500,500\n2,3,3\n");
    world.csv("UPDATE mail SET body = 'twice twice' WHERE id = 1").await;
    assert_eq!(world.rows(totals).await, "1,1,2\n2,3,3\n");
    assert_audited(&world, "words").await;
}

#[tokio::test]
async fn an_aggregate_reads_a_group_that_exceeds_a_step_in_batches() {
    let world = World::new();
    let query = "SELECT n % 2 AS k, regr_count(n, x) AS pairs, regr_slope(x, n)::real AS slope, \
                 approx_median(x) AS middle FROM t GROUP BY 1 ORDER BY 1";
    let script = format!(
        "CREATE TABLE t (n BIGINT PRIMARY KEY, x BIGINT);
         INSERT INTO t SELECT n, 3 * n FROM generate_series(1, 20000) AS g (n);
         CREATE MATERIALIZED VIEW v AS {query}; TABLE v; DELETE FROM t WHERE n < 3"
    );
    world.script(&script).await;
    world.host.restart_dataflows(MEMORY, 32_768);
    assert_eq!(world.rows("TABLE v").await, world.rows(query).await);
}

#[tokio::test]
async fn a_row_that_exceeds_a_step_stops_neither_its_table_nor_a_view() {
    let world = shops(20).await;
    let script = "CREATE INDEX ON shops (name);
        CREATE MATERIALIZED VIEW v AS SELECT o.id, name FROM orders AS o JOIN shops AS s ON s.id = shop;
        UPDATE shops SET name = repeat('x', 100000) WHERE id = 1";
    world.script(script).await;
    assert_eq!(world.rows("SELECT name FROM shops WHERE name < 't'").await, "stall\n");
    assert_eq!(world.rows("SELECT sum(length(name)) FROM v").await, "2000000\n");
    world.csv("DELETE FROM shops WHERE id = 1").await;
    assert_eq!(world.rows("SELECT count(*) FROM shops").await, "1\n");
    assert_eq!(world.rows("SELECT count(*) FROM v").await, "0\n");
}
