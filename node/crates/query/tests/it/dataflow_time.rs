//! Views that compare values with `now()`.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use alluvium_core::time::{Clock, Time};
use alluvium_dataflow::feed::Update;
use alluvium_query::ErrorKind::Unsupported;
use alluvium_query::host::CatalogHost;

use crate::world::World;

const HOUR: i64 = 3_600;

/// 2026-03-28 00:00:00 UTC. Oslo's clocks change on the next day, and the month ends soon after.
const START: i64 = 1_774_656_000;

/// A clock of whole seconds that only a test moves.
#[derive(Debug, Default)]
pub struct ManualClock(AtomicI64);

impl ManualClock {
    pub fn pass(&self, seconds: i64) {
        self.0.fetch_add(seconds, Ordering::Relaxed);
    }

    /// Returns a query with this clock's time in the place of `now()`.
    pub fn fix(&self, query: &str) -> String {
        let now = format!("to_timestamp({})", self.0.load(Ordering::Relaxed));
        query.replace("now()", &now).replace("current_date", &format!("{now}::date"))
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Time {
        Time(self.0.load(Ordering::Relaxed) * 1_000_000)
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }
}

/// Returns orders of seven customers, one for each hour from 35 days before the start to 5 after.
async fn orders() -> (World, Arc<ManualClock>) {
    let world = World::new();
    let clock = Arc::new(ManualClock(START.into()));
    world.host.restart_dataflows_with(|dataflows| dataflows.with_clock(clock.clone()));
    let script = format!(
        "CREATE STREAM orders (customer BIGINT, at TIMESTAMPTZ, until TIMESTAMPTZ);
         CREATE TABLE customers (id BIGINT PRIMARY KEY);
         INSERT INTO customers SELECT * FROM generate_series(0, 8);
         INSERT INTO orders SELECT abs(n) % 7, to_timestamp({START} + n * {HOUR}),
           CASE WHEN n % 50 <> 0 THEN to_timestamp({START} + (n + 30) * {HOUR}) END
         FROM generate_series(-840, 120) AS g (n);
         INSERT INTO orders VALUES (8, NULL, NULL)"
    );
    world.script(&script).await;
    (world, clock)
}

async fn sorted(world: &World, query: &str) -> Vec<String> {
    let mut rows = Vec::from_iter(world.rows(query).await.lines().map(String::from));
    rows.sort();
    rows
}

fn counts_where(condition: &str) -> String {
    format!(
        "SELECT customer, count(*) AS n, min(at) AS first FROM orders WHERE {condition} GROUP BY 1"
    )
}

#[tokio::test]
async fn a_view_equals_its_query_as_time_passes() {
    let (world, clock) = orders().await;
    let queries = [
        counts_where("at > now() - INTERVAL '3 hours'"),
        counts_where("at BETWEEN now() - INTERVAL '2 days' AND now()"),
        counts_where("at + INTERVAL '5 hours' >= now() AND at <= now()"),
        counts_where("at <= now() AND (until IS NULL OR until > now())"),
        counts_where("now() - at < INTERVAL '1 day'"),
        counts_where("at - now() >= INTERVAL '90 minutes'"),
        counts_where("at::date = current_date"),
        counts_where("at < now() - customer * INTERVAL '1 hour'"),
        counts_where("at < date_add(now(), -(customer * INTERVAL '1 hour'), 'Europe/Oslo')"),
        counts_where("now() - at > customer * INTERVAL '1 day'"),
        counts_where("extract(epoch FROM now() - at) <= 7200"),
        counts_where("extract(epoch FROM now() - at) > customer * 3600"),
        counts_where("current_date - at::date < 7"),
        "SELECT id, count(*) AS n FROM customers JOIN orders \
         ON customer = id AND at + id * INTERVAL '1 hour' < now() GROUP BY 1"
            .into(),
        counts_where("at::date <> current_date - 1"),
        counts_where("at >= date_trunc('day', now())"),
        counts_where("at > now() - INTERVAL '1 month'"),
        counts_where("at > now() AT TIME ZONE 'Europe/Oslo' - INTERVAL '1 day'"),
        "SELECT customer FROM orders WHERE at < to_timestamp(1774656000) GROUP BY 1 \
         HAVING max(at) < now() - INTERVAL '4 hours'"
            .into(),
        "SELECT id FROM customers WHERE NOT EXISTS (SELECT 1 FROM orders WHERE customer = id \
         AND at BETWEEN now() - INTERVAL '2 hours' AND now())"
            .into(),
        "SELECT id, count(at) AS n FROM customers LEFT JOIN orders \
         ON customer = id AND at > now() GROUP BY 1"
            .into(),
        "SELECT customer, count(*) FILTER (WHERE at > now()) AS ahead, \
         sum(CASE WHEN until < now() THEN 1 ELSE 0 END) AS ended FROM orders GROUP BY 1"
            .into(),
        "SELECT at, at > now() AS is_ahead FROM orders ORDER BY at < now(), at LIMIT 3".into(),
    ];
    for (number, query) in queries.iter().enumerate() {
        world.csv(&format!("CREATE MATERIALIZED VIEW v{number} AS {query}")).await;
    }
    // A month before 23:00 on the 30th of March is later than a month before 01:00 on the 31st.
    for seconds in [0, 1, HOUR - 1, 70 * HOUR, 2 * HOUR, 1_000 * HOUR] {
        clock.pass(seconds);
        for (number, query) in queries.iter().enumerate() {
            let found = sorted(&world, &format!("TABLE v{number}")).await;
            assert_eq!(found, sorted(&world, &clock.fix(query)).await, "{seconds} s: {query}");
        }
    }
}

#[tokio::test]
async fn only_the_rows_that_the_time_has_yet_to_pass_are_stored_and_read() {
    let (world, clock) = orders().await;
    let query = "SELECT count(*) AS n FROM orders WHERE at > now() - INTERVAL '1 day'";
    world.csv(&format!("CREATE MATERIALIZED VIEW v AS {query}")).await;
    assert_eq!(world.rows("TABLE v").await, "144\n");
    let store = world.host.store_of("v");
    let besides_rows = store.contents().entries.len() - 144;
    assert!(besides_rows < 5, "{besides_rows} further entries");

    clock.pass(2 * HOUR);
    store.contents().visited = 0;
    assert_eq!(world.rows("TABLE v").await, "142\n");
    assert!(store.contents().visited < 10);
    assert!(world.rows("AUDIT VIEW v").await.ends_with(",equal,0,,,\n"));

    // After a long stop all rows are due, and go in slices.
    clock.pass(1_000 * HOUR);
    world.host.restart_dataflows_with(|all| all.with_clock(clock.clone()).with_slice_bytes(1_000));
    assert_eq!(world.rows("TABLE v").await, "0\n");
    assert_eq!(store.contents().entries.len(), besides_rows);
}

#[tokio::test]
async fn a_subscriber_hears_of_the_time_only_when_it_changes_a_row() {
    let (world, clock) = orders().await;
    world.csv("CREATE MATERIALIZED VIEW v AS SELECT at FROM orders WHERE at > now()").await;
    let stored = world.engine.stored("v").unwrap().unwrap();
    let mut updates = world.engine.follow(&stored).await.unwrap().updates;
    let view = world.host.views()["v"].current.clone();
    for seconds in [1, 1, HOUR] {
        clock.pass(seconds);
        world.engine.maintain(&view, 0).await.unwrap();
    }
    let Some(Update::Rows(changes)) = updates.next().await else { panic!("no rows came first") };
    assert_eq!(changes.weights, [-1]);
    assert_matches!(updates.next().await, Some(Update::Reached(_)));
}

#[tokio::test]
async fn a_clock_that_was_far_ahead_leaves_no_trace() {
    let (world, clock) = orders().await;
    let query = "SELECT count(*) AS n FROM orders WHERE at > now()";
    world.csv(&format!("CREATE MATERIALIZED VIEW v AS {query}")).await;
    clock.pass(10_000 * HOUR);
    assert_eq!(world.rows("TABLE v").await, "0\n");
    clock.pass(-10_000 * HOUR);
    assert_eq!(world.rows("TABLE v").await, "120\n");
}

#[tokio::test]
async fn other_uses_of_the_time_are_refused() {
    let (world, _) = orders().await;
    for query in [
        "SELECT now() - at AS age FROM orders",
        "SELECT at FROM orders WHERE current_time - at::time < INTERVAL '1 hour'",
        "SELECT at FROM orders WHERE extract(hour FROM now() - at) = 3",
        "SELECT a.at FROM orders AS a LEFT JOIN orders AS b ON greatest(a.at, b.at) > now()",
    ] {
        let create = format!("CREATE MATERIALIZED VIEW v AS {query}");
        world.assert_fails(&create, Unsupported, "now() is maintained only in a comparison").await;
    }
    let sharded =
        format!("CREATE MATERIALIZED VIEW v WITH (shards = 2) AS {}", counts_where("at > now()"));
    world.assert_fails(&sharded, Unsupported, "remove the option shards").await;
}

#[tokio::test]
async fn a_threshold_that_can_fall_frees_rows_too() {
    for (threshold, hours_kept) in [
        ("now() - INTERVAL '1 month'", 31 * 24),
        ("date_add(now(), INTERVAL '-7 days', 'Europe/Oslo')", 7 * 24 + 1),
    ] {
        let (world, clock) = orders().await;
        let query = format!("SELECT count(*) AS n FROM orders WHERE at > {threshold}");
        world.script(&format!("CREATE MATERIALIZED VIEW v AS {query}; TABLE v")).await;
        let store = world.host.store_of("v");
        let at_first = store.contents().entries.len();
        world
            .host
            .restart_dataflows_with(|all| all.with_clock(clock.clone()).with_slice_bytes(900));
        for hours in [71, 2, 120, 1_000] {
            clock.pass(hours * HOUR);
            assert_eq!(world.rows("TABLE v").await, world.rows(&clock.fix(&query)).await);
        }
        assert_eq!(at_first - store.contents().entries.len(), hours_kept + 121, "{threshold}");
    }
}

#[tokio::test]
async fn only_a_condition_that_requires_recent_rows_bounds_the_groups() {
    let (world, _) = orders().await;
    for (query, is_bounded) in [
        (counts_where("at BETWEEN now() - INTERVAL '1 month' AND now()"), true),
        (counts_where("until IS NULL OR until > now()"), false),
        (
            "SELECT customer, count(*) FILTER (WHERE at > now()) FROM orders GROUP BY 1".into(),
            false,
        ),
    ] {
        let done = world.run(&format!("CREATE MATERIALIZED VIEW v AS {query}")).await.unwrap();
        assert_ne!(done.notices.concat().contains("nothing bounds"), is_bounded, "{query}");
        world.csv("DROP MATERIALIZED VIEW v").await;
    }
}

#[tokio::test]
async fn the_warning_about_unbounded_groups_shows_their_keys_as_written() {
    let world = World::new();
    world.script("CREATE STREAM events (doc JSON)").await;
    for key in ["doc ->> 'c'", "lower(doc ->> 'c')", "coalesce(doc ->> 'c','anon')"] {
        let create = format!(
            "CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS
             SELECT {key} AS c, count(*) AS n FROM events GROUP BY 1"
        );
        let notices = world.run(&create).await.unwrap().notices.concat();
        assert!(notices.contains(&format!("[{key}]")), "{notices}");
        let explained = world.csv("EXPLAIN VIEW v").await;
        assert!(!explained.contains("__datafusion"), "{explained}");
        world.csv("DROP MATERIALIZED VIEW v").await;
    }
}
