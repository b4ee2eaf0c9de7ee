//! Running totals in dataflows, which go on from a subtotal.

use std::sync::Arc;

use crate::fingerprints::{is_marked, mark};
use crate::view_properties::Rng;
use crate::world::World;

/// Calls whose values do not depend on the order of rows that tie. `w` has ties, and `u` has none.
const CALLS: [&str; 6] = [
    "sum(x) OVER w",
    "count(*) OVER w AS a, avg(x) OVER w AS b, min(x::text) OVER w AS c, max(x) OVER w",
    "sum(x) FILTER (WHERE x > 1) OVER w",
    "sum(x / 10.0::float8) OVER (u ROWS UNBOUNDED PRECEDING)",
    "sum(x::numeric(10, 2)) OVER u AS a, count(x) OVER (u ROWS UNBOUNDED PRECEDING)",
    "sum(x) OVER (ORDER BY t::text DESC)",
];

const TOTALS: &str = "SELECT t, sum(x) OVER (ORDER BY t) AS total FROM s";

async fn sorted(world: &World, query: &str) -> Vec<String> {
    let mut rows = Vec::from_iter(world.rows(query).await.lines().map(String::from));
    rows.sort();
    rows
}

/// Returns a view of the totals of this many ones.
async fn ones(count: u64) -> World {
    let world = World::new();
    let script = format!(
        "CREATE TABLE s (t BIGINT PRIMARY KEY, x BIGINT);
         INSERT INTO s SELECT n, 1 FROM generate_series(1, {count}) AS g (n);
         CREATE MATERIALIZED VIEW v AS {TOTALS}; TABLE v"
    );
    world.script(&script).await;
    world
}

/// Returns true for a key in the second part of an operator's state.
fn is_subtotal(key: &[u8]) -> bool {
    key[0] == 0 && key[2..4] == [0, 1]
}

/// Appends a one at `t`, checks its total, and returns the number of entries that were read.
async fn visited_by_append(world: &World, t: u64) -> u64 {
    let store = world.host.store_of("v");
    store.contents().visited = 0;
    world.csv(&format!("INSERT INTO s VALUES ({t}, 1)")).await;
    assert_eq!(world.rows(&format!("SELECT total FROM v WHERE t = {t}")).await, format!("{t}\n"));
    store.contents().visited
}

#[tokio::test]
async fn running_totals_equal_their_queries_wherever_steps_end() {
    let mut rng = Rng::new(1);
    let world = World::new();
    world.csv("CREATE TABLE r (id BIGINT PRIMARY KEY, k BIGINT, t BIGINT, x BIGINT)").await;
    let queries = CALLS.map(|calls| {
        let calls = calls.replace("OVER w", "OVER (PARTITION BY k ORDER BY t)");
        let calls = calls.replace("OVER u", "OVER (u )");
        let calls = calls.replace("(u ", "(PARTITION BY k ORDER BY t, id ");
        format!("SELECT id, {calls} AS z FROM r")
    });
    for (number, query) in queries.iter().enumerate() {
        world.csv(&format!("CREATE MATERIALIZED VIEW v{number} AS {query}")).await;
    }
    for round in 0..10 {
        // Most rows come at the end of their partition. Others are late, move or go.
        let mut rows = Vec::new();
        for id in round * 40..round * 40 + 45 {
            let t = match rng.below(30) {
                0 => "NULL".to_owned(),
                1 => rng.below(id / 5 + 1).to_string(),
                _ => (id / 5).to_string(),
            };
            let x = rng.pick(&["NULL", "-3", "1", "2", "7"]);
            rows.push(format!("({id}, {}, {t}, {x})", rng.below(2)));
        }
        let conflict = "ON CONFLICT (id) DO UPDATE SET t = excluded.t, x = excluded.x";
        world.csv(&format!("INSERT INTO r VALUES {} {conflict}", rows.join(", "))).await;
        world.csv(&format!("DELETE FROM r WHERE id % 97 = {}", rng.below(97))).await;
        world.host.restart_dataflows(1 << 30, [3, 17, 1_000][rng.below(3) as usize]);
        for (number, query) in queries.iter().enumerate() {
            let found = sorted(&world, &format!("TABLE v{number}")).await;
            assert_eq!(found, sorted(&world, query).await, "round {round}: {query}");
        }
    }

    world.host.restart_dataflows(1 << 30, 1_000);
    for name in (0..CALLS.len()).map(|number| format!("v{number}")) {
        let kept = world.host.store_of(&name).contents().clone();
        world.script(&format!("REBUILD VIEW {name}; TABLE {name}")).await;
        assert!(kept.entries.keys().any(|key| is_subtotal(key)), "{name}");
        assert!(kept.entries == world.host.store_of(&name).contents().entries, "{name}");
    }
}

#[tokio::test]
async fn a_row_at_the_end_reads_only_the_rows_near_it() {
    let world = ones(3_000).await;
    let visited = visited_by_append(&world, 3_001).await;
    assert!(visited < 50, "{visited} entries were visited");
}

#[tokio::test]
async fn state_without_subtotals_is_kept_and_gets_them() {
    let world = ones(3_000).await;
    let store = world.host.store_of("v");
    Arc::make_mut(&mut store.contents().entries).retain(|key, _| !is_subtotal(key));
    mark(&store);
    world.host.restart_dataflows(1 << 30, 1_000);
    assert!(3_000 <= visited_by_append(&world, 3_001).await);
    assert!(visited_by_append(&world, 3_002).await < 50);
    assert!(is_marked(&store));
}

#[tokio::test]
async fn an_overflow_quarantines_its_whole_partition_until_it_is_retracted() {
    let world = ones(100).await;
    world.csv("INSERT INTO s VALUES (101, 9223372036854775807)").await;
    assert_eq!(world.rows("SELECT count(*) FROM v").await, "0\n");
    world.csv("UPDATE s SET x = 1 WHERE t = 101").await;
    assert_eq!(sorted(&world, "TABLE v").await, sorted(&world, TOTALS).await);
    assert_eq!(world.run("TABLE v").await.unwrap().notices, [""; 0]);
}

#[tokio::test]
async fn a_subtotal_keeps_its_bytes() {
    let world = ones(40).await;
    let entries = Arc::clone(&world.host.store_of("v").contents().entries);
    let subtotals = entries.iter().filter(|(key, _)| is_subtotal(key));
    let found = Vec::from_iter(subtotals.map(|(key, value)| (key[4..].to_vec(), value.clone())));
    let key = [&[1_u8, 0x80][..], &[0; 6], &[32]].concat();
    let value = [&[1_u8, 1, 0x80][..], &[0; 14], &[32]].concat();
    assert_eq!(found, [(key, value)]);
}
