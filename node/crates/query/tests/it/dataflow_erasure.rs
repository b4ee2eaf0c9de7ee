//! Erases a key from views in which the rows of others depend on hers, mostly under a horizon. The
//! events are random, and so are the sizes of slices.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_base::crypto::sha256;
use alluvium_core::meta::erasures::{Erasure, KeyColumns};
use alluvium_core::stream::Frontier;
use alluvium_dataflow::copies::StateStore;
use alluvium_query::testing::internals::plan_of;
use alluvium_views::dataflow::{Eraser, ErasureCursor, Limits, Operator, Progress};
use arrow::array::{ArrayRef, StringViewArray};

use crate::dataflow_watermarks::maintained;
use crate::view_properties::Rng;
use crate::world::World;

/// The erased key. It is the greatest, and the state stores so short a text in one piece.
const HER: &str = "zoe-7f3c";

/// The round before which she is erased, and the horizon at that time.
const ERASED_AT: i64 = 5;
const HORIZON: i64 = 3 * ERASED_AT - 4;
const ROUNDS: i64 = 10;

const WITH_HORIZON: &str = "lateness = '0', final_after = '4 seconds'";

/// The time from which no row reads one that was freed at the erasure.
const SETTLED: i64 = HORIZON + 8;

/// A query over `$a` and `b` whose first column is the time of a row, and what must hold for it.
struct Shape {
    query: String,
    /// The rows before this time are final at the erasure, and keep their values.
    final_before: i64,
    /// From this time on, the rows are those of the query without her events.
    exact_from: i64,
    /// True if her events before the horizon go on counting.
    counts: bool,
    /// True if the second column is the id of an event, and each event has one row.
    has_ids: bool,
}

impl Shape {
    fn new(query: &str, final_before: i64) -> Shape {
        let query = query.to_owned();
        Shape { query, final_before, exact_from: SETTLED, counts: false, has_ids: true }
    }

    fn window(functions: &str, window: &str, final_before: i64) -> Shape {
        let functions = functions.replace("OVER w", &format!("OVER (PARTITION BY k {window})"));
        Shape::new(&format!("SELECT t, id, who, {functions} FROM $a x"), final_before)
    }
}

/// Appends events from the horizon on, and moves it by three seconds.
async fn append(world: &World, rng: &mut Rng, round: i64) {
    let names = ["bob", "cy", if round < ERASED_AT { HER } else { "dan" }];
    for (stream, names) in [("a", names), ("b", ["x", "y", "w"])] {
        let mut events = vec![(3 * round + 3, 0, names[0]), (3 * round + 3, 1, names[1])];
        events.push((3 * round + 1, rng.below(2), names[2]));
        for _ in 0..rng.below(8) {
            let time = 3 * round - 4 + rng.below(8) as i64;
            events.push((time, rng.below(2), names[rng.below(4).min(2) as usize]));
        }
        events.sort_unstable();
        let rows = events.iter().zip(100 * round..).map(|((time, k, who), id)| {
            format!("({k}, {id}, '{who}', {time}, to_timestamp({}))", time - 1_000)
        });
        let rows = Vec::from_iter(rows).join(", ");
        world.csv(&format!("INSERT INTO {stream} VALUES {rows}")).await;
    }
}

/// Runs up to `steps_max` steps of the removal, as a copy does that has only its stored state.
/// Returns their number.
fn remove(world: &World, entries_max: usize, slice_bytes: usize, steps_max: u64) -> u64 {
    let plan = plan_of(&world.engine.stored("v").unwrap().unwrap());
    let stream = world.stream_id("a");
    let sources = KeyColumns::from_iter(plan.graph.nodes.iter().filter_map(|node| {
        let Operator::Source(source) = node.operator else { return None };
        let key = vec![node.schema.index_of("who").ok()? as u16];
        (plan.streams[plan.scans[source].stream].id == stream).then_some((source as u16, key))
    }));
    let key: ArrayRef = Arc::new(StringViewArray::from(vec![HER]));
    let keys = plan.graph.plan_erasure(&sources, &[]).unwrap().hashes(&[key], sha256).unwrap();
    let cut = Frontier::default();
    let erasure =
        Erasure { id: 1, stream, counted: cut.clone(), cut, sources, keys, paths: Vec::new() };
    let eraser = Eraser::new(&plan.graph, &erasure, sha256).unwrap();
    let limits = Limits {
        bytes_max: 1 << 30,
        slice_bytes,
        is_smallest: false,
        reports_drops: false,
        writes_new_forms: true,
        stop: Arc::default(),
        mutant: None,
        sweep_mutant: None,
    };

    let store = world.host.store_of("v");
    let mut progress = Progress::decode(&store.progress().unwrap().unwrap()).unwrap();
    let mut cursor = ErasureCursor::default();
    let mut steps = 0;
    while steps < steps_max && !(eraser.is_finished(&cursor) && progress.deferred.is_empty()) {
        let writes =
            eraser.remove(&plan.graph, &mut cursor, entries_max, &*store, &mut progress, &limits);
        store.write(&writes.unwrap(), &progress.encode()).unwrap();
        steps += 1;
    }
    steps
}

fn has_her_key(world: &World) -> bool {
    let entries = Arc::clone(&world.host.store_of("v").contents().entries);
    let mut all = entries.iter().flat_map(|(key, value)| [key, value]);
    all.any(|bytes| bytes.windows(HER.len()).any(|part| part == HER.as_bytes()))
}

/// Returns the rows of the view. A row with a negative weight would not show, but would count.
async fn shown(world: &World) -> Vec<String> {
    let rows = maintained(world).await;
    let progress = world.host.store_of("v").progress().unwrap().unwrap();
    let progress = Progress::decode(&progress).unwrap();
    assert_eq!((progress.rows, progress.quarantined), (rows.len() as i64, 0), "{rows:?}");
    rows
}

fn field(row: &str, index: usize) -> &str {
    row.split(',').nth(index).unwrap()
}

fn time_of(row: &str) -> i64 {
    field(row, 0).parse().unwrap()
}

/// Creates the view `v`, erases her from it, and goes on with further events. Returns the world,
/// and the rows of the view before the erasure.
async fn erase(query: &str, options: &str, seed: u64) -> (World, Vec<String>) {
    let mut rng = Rng::new(seed);
    let world = World::new();
    for name in ["a", "b"] {
        let columns = "k BIGINT, id BIGINT, who TEXT, t BIGINT, at TIMESTAMPTZ NOT NULL";
        let options = "partitions = 1, event_time = at";
        world.csv(&format!("CREATE STREAM {name} ({columns}) WITH ({options})")).await;
    }
    let query = query.replace('$', "");
    let case = format!("seed {seed}: {query}");
    world.csv(&format!("CREATE MATERIALIZED VIEW v WITH ({options}) AS {query}")).await;
    for round in 0..ERASED_AT {
        append(&world, &mut rng, round).await;
    }
    let before = shown(&world).await;
    assert!(has_her_key(&world), "{case}");

    // A copy that crashes after any step begins again, and reaches the same state.
    let store = world.host.store_of("v");
    let unerased = store.contents().clone();
    let entries_max = 3 + rng.below(8) as usize;
    let slice_bytes = [600, usize::MAX][rng.below(2) as usize];
    let steps = remove(&world, entries_max, slice_bytes, u64::MAX);
    let erased = Arc::clone(&store.contents().entries);
    for crash in 0..=steps {
        store.contents().clone_from(&unerased);
        remove(&world, entries_max, slice_bytes, crash);
        remove(&world, 1_000, usize::MAX, u64::MAX);
        assert!(store.contents().entries == erased, "{case}: a crash after step {crash} shows");
    }
    assert!(!has_her_key(&world), "{case}");

    // Later events retract only rows that the view has.
    world.host.restart_dataflows_with(|all| all);
    shown(&world).await;
    for round in ERASED_AT..ROUNDS {
        append(&world, &mut rng, round).await;
        shown(&world).await;
    }
    (world, before)
}

async fn sorted_rows(world: &World, query: &str) -> Vec<String> {
    let mut rows = Vec::from_iter(world.rows(query).await.lines().map(String::from));
    rows.sort();
    rows
}

async fn check(shape: &Shape, seed: u64) {
    let case = format!("seed {seed}: {}", shape.query);
    let (world, before) = erase(&shape.query, WITH_HORIZON, seed).await;
    let mut rows = shown(&world).await;
    let unpaired = format!(",,,{HER}");
    let finals = before.iter().filter(|row| time_of(row) < shape.final_before);
    for row in finals.filter(|row| field(row, 2) != HER && !row.ends_with(&unpaired)) {
        assert!(rows.contains(&row.replace(HER, "")), "{case}: {row} is not in {rows:?}");
    }

    // Compare the rows with those of the query.
    let counted = if shape.counts { HORIZON } else { -100 };
    let events = format!("(SELECT * FROM a WHERE who <> '{HER}' OR t < {counted})");
    let mut expected = sorted_rows(&world, &shape.query.replace("$a", &events)).await;
    expected.retain(|row| field(row, 2) != HER);
    if shape.has_ids {
        let ids =
            |all: &[String]| BTreeSet::from_iter(all.iter().map(|it| field(it, 1).to_owned()));
        assert_eq!((rows.len(), ids(&rows)), (expected.len(), ids(&expected)), "{case}");
    }
    for all in [&mut rows, &mut expected] {
        all.retain(|row| shape.exact_from <= time_of(row));
    }
    assert!(!rows.is_empty(), "{case}");
    assert_eq!(rows, expected, "{case}");
}

async fn check_all(shapes: &[Shape]) {
    for (number, shape) in (0..).zip(shapes) {
        for seed in 0..4 {
            check(shape, 100 * number + seed).await;
        }
    }
}

#[tokio::test]
async fn frames_lose_her_rows() {
    let order = "ORDER BY at, id";
    let both = "lag(who) OVER w AS p, lead(id) OVER w AS n";
    let rows = "ORDER BY at, id ROWS BETWEEN 2 PRECEDING AND 2 FOLLOWING";
    let range = "ORDER BY at \
        RANGE BETWEEN INTERVAL '2 seconds' PRECEDING AND INTERVAL '2 seconds' FOLLOWING";
    check_all(&[
        Shape::window("lag(id) OVER w AS p, lag(who, 2) OVER w AS q", order, HORIZON),
        Shape::window("lead(who) OVER w AS n", order, HORIZON - 3),
        Shape::window("lag(who) OVER w AS p, lag(id) OVER (ORDER BY at, id) AS q", order, HORIZON),
        Shape::window(both, order, HORIZON - 3),
        Shape::window(both, "ORDER BY at DESC, id", HORIZON - 3),
        Shape::window("sum(id) OVER w AS s", rows, HORIZON - 6),
        Shape::window("count(*) OVER w AS n, max(who) OVER w AS m", range, HORIZON - 2),
    ])
    .await;
}

#[tokio::test]
async fn running_totals_go_on_from_the_final_rows() {
    let exact = |shape| Shape { counts: true, exact_from: i64::MIN, ..shape };
    let greatest = Shape::window("max(who) OVER w AS m", "ORDER BY at", HORIZON);
    check_all(&[
        exact(Shape::window("sum(id) OVER w AS s", "ORDER BY at", HORIZON)),
        exact(Shape::window("count(*) OVER w AS n", "ORDER BY at, who, id", HORIZON)),
        greatest,
    ])
    .await;
}

#[tokio::test]
async fn duplicates_and_sessions_follow() {
    let once = "SELECT t, k, who FROM (SELECT *, lag(at) OVER (PARTITION BY k ORDER BY at, id) \
        AS p FROM $a x) y WHERE p IS NULL OR p < at - INTERVAL '1 second'";
    let sessions = "SELECT max(t) AS t, k, count(DISTINCT who) AS n, max(who) AS m FROM $a x \
        GROUP BY k, session(at, INTERVAL '2 seconds')";
    let exact = |shape| Shape { has_ids: false, exact_from: HORIZON, ..shape };
    check_all(&[exact(Shape::new(once, HORIZON)), exact(Shape::new(sessions, HORIZON - 2))]).await;
}

#[tokio::test]
async fn the_left_rows_of_an_asof_join_stay() {
    let as_of = |comparison: &str, key: &str, final_before| {
        let query = format!(
            "SELECT y.t, y.id, y.k, x.who FROM b y ASOF JOIN $a x \
             MATCH_CONDITION (y.at {comparison} x.at) ON {key} = x.k"
        );
        Shape::new(&query, final_before)
    };
    // Rows with a computed key are never freed, so they could get a second match.
    let computed = as_of("<=", "1 - y.k", HORIZON - 3);
    check_all(&[as_of(">=", "y.k", HORIZON), as_of("<=", "y.k", HORIZON - 3), computed]).await;
}

#[tokio::test]
async fn outer_joins_keep_the_other_half_of_her_pairs() {
    let join = |kind: &str, other: &str| {
        let time = if kind == "FULL" { "coalesce(x.t, y.t)" } else { "x.t" };
        let query = format!(
            "SELECT {time} AS t, x.id, x.who, y.who AS other \
             FROM $a x {kind} JOIN {other} y ON x.k = y.k \
             AND y.at BETWEEN x.at + INTERVAL '1 second' AND x.at + INTERVAL '2 seconds'"
        );
        Shape { has_ids: false, exact_from: HORIZON + 2, ..Shape::new(&query, HORIZON - 2) }
    };

    // No later search would take back a wrong retraction from a result without her key.
    let mut nameless = join("FULL", "b");
    nameless.query = nameless.query.replace("x.who, ", "") + " AND x.who <> y.who";
    check_all(&[nameless, join("FULL", "b"), join("FULL", "$a"), join("LEFT", "$a")]).await;
}

/// The events, each with the key of the one before it.
const WITH_PREVIOUS: &str =
    "(SELECT *, lag(who) OVER (PARTITION BY k ORDER BY at, id) AS p FROM $a z) x";

#[tokio::test]
async fn rows_that_mention_her_pass_through_further_windows() {
    let window = |function: &str, final_before| {
        let query = format!("SELECT t, id, who, p, {function} AS f FROM {WITH_PREVIOUS}");
        Shape::new(&query, final_before)
    };
    check_all(&[
        window("lead(t) OVER (PARTITION BY k ORDER BY at, p, id)", HORIZON - 3),
        window("lag(id) OVER (PARTITION BY p ORDER BY at, id)", HORIZON),
        window("count(*) OVER (PARTITION BY p, at)", HORIZON),
        window("max(t) OVER (PARTITION BY p ORDER BY at)", HORIZON),
    ])
    .await;
}

#[tokio::test]
async fn rows_that_mention_her_pass_through_joins() {
    let join = |kind: &str, keys: &str| {
        let time = if kind == "FULL" { "coalesce(x.t, y.t)" } else { "x.t" };
        let query = format!(
            "SELECT {time} AS t, x.id, x.who, x.p, y.id AS other \
             FROM {WITH_PREVIOUS} {kind} JOIN b y ON {keys} \
             AND y.at BETWEEN x.at + INTERVAL '1 second' AND x.at + INTERVAL '2 seconds'"
        );
        Shape { has_ids: false, ..Shape::new(&query, HORIZON - 2) }
    };
    let by_mention = "x.p = CASE y.who WHEN 'x' THEN 'bob' ELSE 'cy' END";
    check_all(&[join("FULL", "x.k = y.k"), join("LEFT", "x.k = y.k"), join("LEFT", by_mention)])
        .await;
}

#[tokio::test]
async fn an_outer_join_without_a_horizon_retracts_the_rows_that_cannot_match() {
    let null_key = "nullif(x.id % 3, 0) = y.id % 3 AND x.t = y.t";
    let null_span = "x.k = y.k AND y.t BETWEEN nullif(x.t, x.t / 2 * 2) AND x.t + 1";
    let mut queries = Vec::new();
    for on in [null_key, null_span] {
        let matches = format!("EXISTS (SELECT 1 FROM b y WHERE {on})");
        queries.extend([
            format!("SELECT x.k, count(*), max(x.who) FROM $a x LEFT JOIN b y ON {on} GROUP BY 1"),
            format!("SELECT coalesce(x.who, y.who), y.id FROM $a x FULL JOIN b y ON {on}"),
            format!("SELECT x.k, count(DISTINCT x.who) FROM $a x WHERE NOT {matches} GROUP BY 1"),
            format!("SELECT sum(x.id), min(x.who) FROM $a x WHERE x.k = 1 OR NOT {matches}"),
        ]);
    }
    let others = format!("(SELECT * FROM a WHERE who <> '{HER}')");
    for (seed, query) in (0..).zip(&queries) {
        let (world, _) = erase(query, "dataflow = true", seed).await;
        let expected = sorted_rows(&world, &query.replace("$a", &others)).await;
        assert_eq!(shown(&world).await, expected, "seed {seed}: {query}");
    }
}

/// Returns queries whose rows have a `k`, an `id` and a `name`, and may mention her in `who` and
/// `email`.
fn mentioning_rows() -> [String; 5] {
    let join = |kind: &str, left: &str| {
        format!(
            "SELECT y.at, y.k, y.id, y.who AS name, x.who, x.id AS email \
             FROM {left} y {kind} JOIN $a x ON x.k = y.k \
             AND x.at BETWEEN y.at + INTERVAL '1 second' AND y.at + INTERVAL '2 seconds'"
        )
    };
    let lag = format!("SELECT at, k, id, who AS name, p AS who, k AS email FROM {WITH_PREVIOUS}");
    [join("LEFT", "b"), join("LEFT", "$a"), join("FULL", "b"), lag.replace("lag(", "lead("), lag]
}

/// Checks that erasing from the groups of some rows gives the groups of the erased rows. `read`
/// is applied to both.
async fn check_groups(rows: &str, grouping: &str, read: &str) {
    for seed in 0..3 {
        let query = grouping.replace('#', &format!("({rows})"));
        let (grouped, _) = erase(&query, WITH_HORIZON, seed).await;
        let (plain, _) = erase(rows, WITH_HORIZON, seed).await;
        let groups = format!("({})", grouping.replace('#', "v"));
        let expected = sorted_rows(&plain, &read.replace('#', &groups)).await;
        let found = sorted_rows(&grouped, &read.replace('#', "v")).await;
        assert_eq!(found, expected, "seed {seed}: {query}");
    }
}

#[tokio::test]
async fn a_group_that_mentions_her_joins_the_group_with_a_null() {
    let grouping = "SELECT k, name, who, count(*) AS n, sum(id) AS s, count(DISTINCT id % 7) AS d, \
        min(id) AS i, median(id) AS m, max(email) AS e, max(who) AS w FROM # r GROUP BY 1, 2, 3";
    for rows in mentioning_rows() {
        check_groups(&rows, grouping, "SELECT * FROM # g").await;
        check_groups(&rows, "SELECT DISTINCT k, name, who FROM # r", "SELECT * FROM # g").await;

        // A group by the mention alone may go on counting her events, and loses none of the others.
        let others = "FILTER (WHERE length(name) < 5)";
        let totals = format!("SELECT who, count(*) {others} AS n, sum(id) {others} AS s FROM # r");
        check_groups(&rows, &format!("{totals} GROUP BY 1"), "SELECT * FROM # g WHERE 0 < n").await;
    }

    // The other groups lose her as a value.
    let [_, own_stream, ..] = mentioning_rows();
    let grouping = "SELECT who, max(name) AS m, count(DISTINCT name) AS n FROM # r GROUP BY 1";
    check_groups(&own_stream, grouping, "SELECT * FROM # g").await;
}

#[tokio::test]
async fn a_window_that_mentions_her_keeps_its_totals() {
    let grouping = "SELECT tumble(at, INTERVAL '5 seconds') AS w, name, who, count(*) AS n, \
        sum(id) AS s, max(email) AS e, max(who) AS m FROM # r GROUP BY 1, 2, 3";
    let read = "SELECT w, name, who, sum(n), sum(s), max(e), max(m) FROM # g GROUP BY 1, 2, 3";
    for rows in mentioning_rows().iter().filter(|rows| !rows.contains("FULL")) {
        check_groups(rows, grouping, read).await;
    }
}

#[tokio::test]
async fn a_full_join_drops_only_the_rows_that_a_witness_proves_unmatched() {
    let near = "y.at BETWEEN x.at + INTERVAL '1 second' AND x.at + INTERVAL '2 seconds'";
    let nameless = "(SELECT k, id, nullif(who, 'w') AS who, t, at FROM b)";
    let pairs = format!("FROM $a x FULL JOIN {nameless} y ON x.k = y.k AND x.t < y.t AND {near}");
    let others = format!("(SELECT * FROM a WHERE who <> '{HER}')");
    for seed in 0..4 {
        // Each event of `b` keeps a row, although its match has only a null to show for it.
        let query = format!("SELECT x.who, y.who AS other, coalesce(y.id, -x.id) AS id {pairs}");
        let (world, _) = erase(&query, WITH_HORIZON, seed).await;
        let kept = sorted_rows(&world, "SELECT DISTINCT id FROM v WHERE 0 < id").await;
        assert_eq!(kept, sorted_rows(&world, "SELECT id FROM b WHERE 0 < id").await, "seed {seed}");

        // A join key, a compared column and one that is `NOT NULL` each tell her own rows apart.
        for witness in ["y.k", "y.t", "y.at"] {
            let query = format!("SELECT x.id, x.who, {witness} AS w {pairs}");
            let (world, _) = erase(&query, WITH_HORIZON, seed).await;
            let unmatched = |rows: &str| format!("SELECT id FROM {rows} WHERE w IS NULL");
            let exact = format!("({}) q", query.replace("$a", &others));
            let expected = sorted_rows(&world, &unmatched(&exact)).await;
            assert_eq!(sorted_rows(&world, &unmatched("v")).await, expected, "{seed}: {query}");
        }
    }
}
