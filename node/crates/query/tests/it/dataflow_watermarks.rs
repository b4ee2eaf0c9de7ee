//! Views with a horizon. The property test has late events, silent partitions, and random sizes of
//! steps and slices. A view must equal its query over the events that a model lets pass, and its
//! state must equal that of a rebuild byte for byte.

use std::collections::BTreeMap;
use std::convert::identity;
use std::panic::AssertUnwindSafe;

use alluvium_core::time::Time;
use alluvium_dataflow::copies::Dataflows;
use alluvium_dataflow::feed::Update;
use alluvium_query::ErrorKind::{InvalidArgument, Unsupported};
use alluvium_query::host::CatalogHost;
use alluvium_views::dataflow::{Mutant, Operator};
use futures::FutureExt;

use crate::disk_stores::{Disk, SMALL_MEMORY};
use crate::view_properties::Rng;
use crate::world::World;

const SECOND: i64 = 1_000_000;
const ROUNDS: u64 = 10;

/// `lateness` and `final_after` together.
const DELAY: i64 = 3 * SECOND;
const IDLE_AFTER: i64 = 4 * SECOND;

/// Queries over the streams `$a` and `$b`, all of whose state a horizon frees.
const QUERIES: [&str; 18] = [
    "SELECT k, tumble(at, INTERVAL '3 seconds') AS w, count(DISTINCT id % 3) AS n, max(id) AS m \
     FROM $a x GROUP BY 1, 2",
    "SELECT count(*) AS n FROM $a x GROUP BY tumble(at, INTERVAL '2 seconds')",
    "SELECT k, session(at, INTERVAL '2 seconds') AS w, count(*) AS n, max(at) AS m \
     FROM $a x GROUP BY 1, 2",
    "SELECT DISTINCT ON (k, at) k, at, id FROM $a x ORDER BY k, at, id",
    "SELECT k, w, id FROM (SELECT *, rank() OVER (PARTITION BY w ORDER BY k) AS place \
     FROM (SELECT *, tumble(at, INTERVAL '4 seconds') AS w FROM $a x) y) z WHERE place <= 2",
    "SELECT x.id, y.id AS other, x.at FROM $a x JOIN $b y \
     ON x.k = y.k AND y.at BETWEEN x.at - INTERVAL '1 second' AND x.at + INTERVAL '3 seconds'",
    "SELECT x.id, y.id AS other, x.at FROM $a x LEFT JOIN $b y \
     ON x.k = y.k AND y.at BETWEEN x.at AND x.at + INTERVAL '2 seconds'",
    // The left input changes after its rows are freed, because its windows are longer.
    "SELECT n, w, id FROM (SELECT tumble(at, INTERVAL '6 seconds') AS w, count(*) AS n \
     FROM $a x GROUP BY 1) z JOIN $b y ON w = y.at",
    // Nexmark's q5, q7 and q8.
    "WITH counts AS (SELECT k, hop(at, INTERVAL '2 seconds', INTERVAL '4 seconds') AS w, \
     count(*) AS n FROM $a x GROUP BY 1, 2) SELECT k, n, w FROM counts \
     JOIN (SELECT w AS s, max(n) AS most FROM counts GROUP BY w) tops ON w = s AND n >= most",
    "SELECT x.id, x.at FROM $a x JOIN (SELECT max(k) AS k, tumble(at, INTERVAL '3 seconds') AS w \
     FROM $a y GROUP BY 2) tops ON x.k = tops.k WHERE x.at BETWEEN w AND w + INTERVAL '3 seconds'",
    "SELECT p.k, p.w FROM (SELECT DISTINCT k, tumble(at, INTERVAL '3 seconds') AS w FROM $a x) p \
     JOIN (SELECT DISTINCT k, tumble(at, INTERVAL '3 seconds') AS w FROM $b y) q \
     ON p.k = q.k AND p.w = q.w",
    // Full joins: on a range, on windows, and below a longer window.
    "SELECT x.id, y.id AS other FROM $a x FULL JOIN $b y \
     ON x.k = y.k AND y.at BETWEEN x.at AND x.at + INTERVAL '2 seconds'",
    "SELECT k, w, n, m FROM (SELECT k, tumble(at, INTERVAL '3 seconds') AS w, count(*) AS n \
     FROM $a x GROUP BY 1, 2) p FULL JOIN (SELECT k, tumble(at, INTERVAL '3 seconds') AS w, \
     count(*) AS m FROM $b y GROUP BY 1, 2) q USING (k, w)",
    "SELECT tumble(coalesce(x.at, y.at), INTERVAL '4 seconds') AS w, count(*) AS n \
     FROM $a x FULL JOIN $b y ON x.k = y.k AND x.at = y.at GROUP BY 1",
    // A union that leaves out its windows, and a rank in a window that is no column.
    "SELECT count(*) AS n FROM $a x GROUP BY tumble(at, INTERVAL '2 seconds') UNION ALL \
     SELECT count(*) AS n FROM $b y GROUP BY tumble(at, INTERVAL '5 seconds')",
    "SELECT id, rank() OVER (PARTITION BY tumble(at, INTERVAL '4 seconds') ORDER BY k) AS place \
     FROM $a x",
    // A window over a window with a condition, and a right join on a window.
    "SELECT tumble(w, INTERVAL '6 seconds') AS longer, max(n) AS most FROM (SELECT k, \
     tumble(at, INTERVAL '2 seconds') AS w, count(*) AS n FROM $a x GROUP BY 1, 2 \
     HAVING count(*) < 3) p GROUP BY 1",
    "SELECT x.id, y.id AS other FROM $a x RIGHT JOIN $b y \
     ON x.k = y.k AND tumble(x.at, INTERVAL '3 seconds') = tumble(y.at, INTERVAL '3 seconds')",
];

/// A query of the property test.
#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub query: &'static str,
    /// The most events that a round appends to a stream, up to 100.
    pub events: u64,
    /// The most entries that its operators keep once the horizon has passed all events.
    pub kept: usize,
    pub mutant: Option<Mutant>,
}

impl Shape {
    pub const fn new(query: &'static str, kept: usize) -> Shape {
        Shape { query, events: 6, kept, mutant: None }
    }
}

/// Returns two streams with an event time. The host's clock starts at zero, and each append moves
/// it by a second.
pub(crate) async fn streams(partitions: u32) -> World {
    let world = World::new();
    for name in ["a", "b"] {
        let create = format!(
            "CREATE STREAM {name} (k BIGINT, id BIGINT, at TIMESTAMPTZ NOT NULL) PARTITION BY (k) \
             WITH (partitions = {partitions}, event_time = at)"
        );
        world.csv(&create).await;
    }
    world.csv("CREATE STREAM ticks (n BIGINT)").await;
    world
}

async fn pass(world: &World, seconds: u64) {
    for _ in 0..seconds {
        world.csv("INSERT INTO ticks VALUES (0)").await;
    }
}

/// Advances the view `v` as its upkeep does, and returns its rows.
pub(crate) async fn maintained(world: &World) -> Vec<String> {
    let view = world.host.views()["v"].current.clone();
    world.engine.maintain(&view, 0).await.unwrap();
    sorted(world, "TABLE v").await
}

async fn sorted(world: &World, query: &str) -> Vec<String> {
    let mut rows = Vec::from_iter(world.rows(query).await.lines().map(String::from));
    rows.sort();
    rows
}

/// Returns a subquery for the events of a stream that do not expire.
async fn passing(world: &World, stream: &str, has_idle_after: bool) -> String {
    let created_at = world.host.views()["v"].current.created_at.0;
    let events = format!(
        "SELECT _partition, id, at::bigint AS micros, _appended_at::bigint AS appended \
         FROM {stream} ORDER BY _partition, _offset"
    );
    let mut partitions = BTreeMap::new();
    let mut expired = vec!["-1".to_owned()];
    for line in world.rows(&events).await.lines() {
        let values = Vec::from_iter(line.split(',').map(|value| value.parse::<i64>().unwrap()));
        let [partition, id, at, appended] = values[..] else { panic!("{line}") };
        let (newest, last) = partitions.entry(partition).or_insert((i64::MIN / 2, created_at));
        if has_idle_after && IDLE_AFTER <= appended - *last {
            *newest = (*newest).max(appended - IDLE_AFTER);
        }
        if at < *newest - DELAY {
            expired.push(id.to_string());
        }
        *newest = (*newest).max(at.min(appended + DELAY / 2));
        *last = appended;
    }
    format!("(SELECT k, id, at FROM {stream} WHERE id NOT IN ({}))", expired.join(", "))
}

/// Appends a few events to each stream. They are up to 7 seconds late or 2 seconds early.
async fn append(world: &World, rng: &mut Rng, round: u64, events: u64) {
    for stream in ["a", "b"] {
        let rows = (0..=rng.below(events)).map(|row| {
            let at = (2 * round + 3) as i64 - rng.below(10) as i64;
            format!("({}, {}, to_timestamp({at}))", rng.below(4), 100 * round + row)
        });
        let rows = Vec::from_iter(rows).join(", ");
        world.csv(&format!("INSERT INTO {stream} VALUES {rows}")).await;
    }
}

/// Puts a mutant into the dataflows of a host, or leaves them as they are.
type Fault = fn(Dataflows) -> Dataflows;

/// The lowest bit of the seed sets `idle_after`, and the next one `EMIT FINAL`. Every third seed
/// runs on RocksDB, with a small budget in every other round.
pub(crate) async fn check(shape: Shape, seed: u64) {
    check_with(shape, seed, identity).await;
}

async fn check_with(shape: Shape, seed: u64, fault: Fault) {
    let query = shape.query;
    let mut rng = Rng::new(seed);
    let has_idle_after = seed & 1 == 1;
    let is_final = seed & 2 == 2;
    let disk = seed.is_multiple_of(3).then(Disk::open);
    let world = streams(2).await;
    let create = format!(
        "CREATE MATERIALIZED VIEW v WITH (lateness = '1 second', final_after = '2 seconds'{}) \
         AS {} {}",
        if has_idle_after { ", idle_after = '4 seconds'" } else { "" },
        query.replace('$', ""),
        if is_final { "EMIT FINAL" } else { "" },
    );
    let case = format!("seed {seed}: {create}");
    let notices = world.run(&create).await.expect(&case).notices;
    assert!(!notices.concat().contains("nothing bounds"), "{case}: {notices:?}");

    let mut shown = Vec::new();
    let mut expected = Vec::new();
    for round in 0..ROUNDS {
        append(&world, &mut rng, round, shape.events).await;
        if round + 1 < ROUNDS && rng.below(3) == 0 {
            continue;
        }
        let events = 1 + rng.below(12);
        let slice_bytes = [1, 600, usize::MAX][rng.below(3) as usize];
        world.host.restart_dataflows_with(|all| {
            let memory = if round % 2 == 0 { SMALL_MEMORY } else { 1 << 30 };
            let all = disk.as_ref().map_or(all, |disk| disk.dataflows(world.host.stores(), memory));
            let all = fault(all).with_step_events(events).with_slice_bytes(slice_bytes);
            shape.mutant.into_iter().fold(all, |all, mutant| all.with_mutant(mutant))
        });
        let before = std::mem::replace(&mut shown, maintained(&world).await);
        let a = passing(&world, "a", has_idle_after).await;
        let b = passing(&world, "b", has_idle_after).await;
        expected = sorted(&world, &query.replace("$a", &a).replace("$b", &b)).await;
        if is_final {
            assert!(before.iter().all(|row| shown.contains(row)), "{case}: a final row has left");
            assert!(shown.iter().all(|row| expected.contains(row)), "{case}: {shown:?}");
        } else {
            assert_eq!(shown, expected, "{case}");
        }
    }
    let audit = world.rows("AUDIT VIEW v").await;
    assert_eq!(audit.split(',').nth(5), Some("equal"), "{case}: {audit}");

    // One large step gives the same state.
    let store = world.host.store_of("v");
    let stepped = std::mem::take(&mut *store.contents());
    world.host.restart_dataflows_with(fault);
    maintained(&world).await;
    let rebuilt = store.contents().clone();
    assert_eq!(stepped.entries, rebuilt.entries, "{case}");
    assert_eq!(stepped.progress, rebuilt.progress, "{case}");

    // In silence every row becomes final. The result and the fingerprint stay, and what is kept.
    if has_idle_after {
        pass(&world, 25).await;
        assert_eq!(maintained(&world).await, expected, "{case}");
        expected.dedup();
        let kept = store.contents().entries.len() - expected.len() - 1;
        assert!(kept <= shape.kept, "{case}: {kept} entries stay");
    }
}

#[tokio::test]
async fn freeing_changes_no_result_and_steps_do_not_show() {
    for (number, query) in (0..).zip(QUERIES) {
        for variant in 0..4 {
            check(Shape::new(query, 0), 4 * number + variant).await;
        }
    }
}

/// Returns true if one of the cases that pass without the fault fails with it.
async fn is_caught(fault: Fault) -> bool {
    for (number, query) in (0..).zip(QUERIES) {
        for variant in 0..4 {
            let case =
                AssertUnwindSafe(check_with(Shape::new(query, 0), 4 * number + variant, fault));
            if case.catch_unwind().await.is_err() {
                return true;
            }
        }
    }
    false
}

#[tokio::test]
async fn a_mutant_of_the_gate_is_caught() {
    let expires_one_more: Fault = |all| {
        all.with_mutant(|operator, output| {
            if matches!(operator, Operator::Gate(_)) && output.weights.pop().is_some() {
                output.rows = output.rows.slice(0, output.weights.len());
            }
        })
    };
    assert!(is_caught(expires_one_more).await);
}

#[tokio::test]
async fn a_mutant_of_the_schedules_is_caught() {
    let sweeps_early: Fault = |all| all.with_sweep_mutant(|horizon| Time(horizon.0 + 2 * SECOND));
    assert!(is_caught(sweeps_early).await);
}

#[tokio::test]
async fn a_dataflow_sees_the_rows_that_views_with_a_horizon_have() {
    let windows = |stream: &str| {
        format!(
            "SELECT k, tumble(at, INTERVAL '2 seconds') AS w, count(*) AS n FROM {stream} \
             GROUP BY 1, 2"
        )
    };
    let queries = [
        ("dataflow = true", "SELECT w, n FROM fast UNION ALL SELECT w, n FROM slow"),
        ("dataflow = true", "SELECT id, n FROM a JOIN fast USING (k)"),
        ("final_after = '0'", "SELECT w, sum(n) AS total FROM fast GROUP BY w"),
        ("final_after = '0'", "SELECT k, w, x.n, y.n AS m FROM fast x JOIN slow y USING (k, w)"),
    ];
    for (seed, (options, query)) in (0..).zip(queries) {
        let mut rng = Rng::new(seed);
        let world = streams(1).await;
        for (view, stream, delay) in [("fast", "a", "1 second"), ("slow", "b", "5 seconds")] {
            let query = format!("{} EMIT FINAL", windows(stream));
            let options = format!("final_after = '{delay}'");
            world
                .csv(&format!("CREATE MATERIALIZED VIEW {view} WITH ({options}) AS {query}"))
                .await;
        }
        world.csv(&format!("CREATE MATERIALIZED VIEW v WITH ({options}) AS {query}")).await;
        for round in 0..2 * ROUNDS {
            append(&world, &mut rng, round, 6).await;
            let slice_bytes = [1, usize::MAX][rng.below(2) as usize];
            world.host.restart_dataflows_with(|all| all.with_slice_bytes(slice_bytes));
            assert_eq!(maintained(&world).await, sorted(&world, query).await, "{query}");
        }
        assert!(!maintained(&world).await.is_empty(), "{query}");
        let audit = world.rows("AUDIT VIEW v").await;
        assert_eq!(audit.split(',').nth(5), Some("equal"), "{query}: {audit}");
    }
}

#[tokio::test]
async fn a_window_is_sent_once_and_dropped_in_silence() {
    let world = streams(1).await;
    let view = "CREATE MATERIALIZED VIEW v WITH (final_after = '1 second', retention = '5 seconds')
        AS SELECT count(*) AS n FROM a GROUP BY tumble(at, INTERVAL '10 seconds') EMIT FINAL";
    world.csv(view).await;
    pass(&world, 20).await;
    let stored = world.engine.stored("v").unwrap().unwrap();
    let mut updates = world.engine.follow(&stored).await.unwrap().updates;

    // The first window is final at 11, and is dropped at 15. The event at 9 comes too late.
    for (at, rows) in [(3, ""), (10, ""), (9, ""), (11, "2"), (9, "2"), (14, "2"), (15, "")] {
        world.csv(&format!("INSERT INTO a VALUES (0, 0, to_timestamp({at}))")).await;
        assert_eq!(maintained(&world).await.concat(), rows, "{at}");
    }
    world.csv("INSERT INTO a VALUES (0, 0, to_timestamp(21))").await;
    assert_eq!(maintained(&world).await, ["4"]);
    let mut weights = Vec::new();
    while weights.len() < 2 {
        if let Update::Rows(changes) = updates.next().await.unwrap() {
            weights.extend(changes.weights.iter().copied());
        }
    }
    assert_eq!(weights, [1, 1]);
}

#[tokio::test]
async fn a_reader_keeps_the_rows_that_the_retention_of_a_view_drops() {
    let world = streams(1).await;
    let windows = "CREATE MATERIALIZED VIEW windows WITH (dataflow = true, retention = '5 seconds')
        AS SELECT tumble(at, INTERVAL '10 seconds') AS w, count(*) AS n FROM a GROUP BY 1";
    world.csv(windows).await;
    let total = "CREATE MATERIALIZED VIEW v WITH (dataflow = true)
        AS SELECT sum(n)::bigint AS total FROM windows";
    world.csv(total).await;
    pass(&world, 30).await;

    // The event at 21 drops the first window, and that at 4 then expires.
    for (at, total) in [(3, "1"), (5, "2"), (21, "3"), (4, "3")] {
        world.csv(&format!("INSERT INTO a VALUES (0, 0, to_timestamp({at}))")).await;
        assert_eq!(maintained(&world).await, [total], "{at}");
    }
    assert_eq!(sorted(&world, "SELECT n FROM windows").await, ["1"]);
    let audit = world.rows("AUDIT VIEW v").await;
    assert_eq!(audit.split(',').nth(5), Some("equal"), "{audit}");
}

#[tokio::test]
async fn explain_and_create_say_what_bounds_the_state() {
    let world = streams(1).await;
    let windows = "SELECT count(*) AS n FROM a GROUP BY tumble(at, INTERVAL '1 minute')";
    let keys = "SELECT k, count(*) AS n FROM a GROUP BY k";
    let first = "SELECT id FROM a ORDER BY id LIMIT 3";
    for (option, query, explained, warning) in [
        ("final_after = '1 minute'", windows, "the watermark bounds its state", None),
        ("dataflow = true", windows, "but final_after would", Some("set final_after to free it")),
        ("final_after = '1 minute'", keys, "group; nothing bounds", Some("all keys or rows")),
        ("dataflow = true", first, "the query bounds its state", None),
    ] {
        let create = format!("CREATE MATERIALIZED VIEW v WITH ({option}) AS {query}");
        let notices = world.run(&create).await.unwrap().notices.concat();
        assert!(warning.map_or(notices.is_empty(), |it| notices.contains(it)), "{notices}");
        let rows = world.rows("EXPLAIN VIEW v").await;
        assert!(rows.contains(explained), "{rows}");
        world.csv("DROP MATERIALIZED VIEW v").await;
    }
}

#[tokio::test]
async fn options_that_cannot_work_are_refused() {
    let world = streams(1).await;
    let fold = "CREATE MATERIALIZED VIEW late WITH (retention = '1 hour')
        AS SELECT tumble(at, INTERVAL '1 minute') AS w, count(*) AS n FROM a GROUP BY 1";
    world.csv(fold).await;
    let join = "SELECT a.id FROM a JOIN b USING (k)";
    for (options, query, kind, reason) in [
        ("final_after = '1 hour'", "TABLE ticks", InvalidArgument, "event_time = 'column'"),
        ("retention = '1 hour'", join, InvalidArgument, "tells when that is"),
        ("idle_after = '1 hour'", join, InvalidArgument, "nothing becomes final"),
        ("final_after = '1 hour', emit_final_after = '0'", join, InvalidArgument, "must equal"),
        ("shards = 2", "SELECT n FROM late JOIN b ON n = k", Unsupported, "has a retention"),
    ] {
        let create = format!("CREATE MATERIALIZED VIEW v WITH ({options}) AS {query}");
        world.assert_fails(&create, kind, reason).await;
    }
}

#[tokio::test]
async fn a_fold_or_a_result_that_can_outgrow_its_stream_is_reported() {
    let world = World::new();
    let stream = "s (k INT, at TIMESTAMPTZ) WITH (event_time = 'at', retention = '1 day')";
    world.csv(&format!("CREATE STREAM {stream}")).await;
    for (view, bound) in [
        ("AS SELECT count(*) FROM s", "the query"),
        ("AS SELECT count(DISTINCT k) FROM s", "nothing"),
        ("AS SELECT k, count(*) FROM s GROUP BY k", "nothing"),
        ("WITH (retention = '7 days') AS SELECT 1 FROM s GROUP BY at::date", "retention"),
        ("AS SELECT k FROM s WHERE k > 0", "nothing"),
    ] {
        let done = world.run(&format!("CREATE MATERIALIZED VIEW v {view}")).await.unwrap();
        assert_eq!(done.notices.concat().contains("can outgrow"), bound == "nothing", "{view}");
        assert!(world.rows("EXPLAIN VIEW v").await.contains(&format!("{bound} bounds")), "{view}");
        world.csv("DROP MATERIALIZED VIEW v").await;
    }
}
