//! The operators of which a horizon leaves a few rows for each key, in the property test of
//! [`crate::dataflow_watermarks`]. Its streams have four keys.

use std::panic::AssertUnwindSafe;

use alluvium_views::dataflow::{Changes, Mutant, Operator};
use futures::FutureExt;

use crate::dataflow_watermarks::{Shape, check, maintained, streams};

/// A version stays in the window, in the join and in the join's schedule.
const AS_OF: [Shape; 4] = [
    Shape::new(
        "SELECT x.id, y.id AS other FROM $a x ASOF JOIN $b y MATCH_CONDITION (x.at >= y.at) \
         ON x.k = y.k",
        3 * 4,
    ),
    Shape::new(
        "SELECT x.id, x.at, y.at AS since FROM $a x ASOF JOIN $b y MATCH_CONDITION (x.at > y.at)",
        3,
    ),
    // The right input changes after its rows are freed.
    Shape::new(
        "SELECT x.id, y.id AS other FROM $a x ASOF JOIN $b y \
         MATCH_CONDITION (x.at + INTERVAL '2 seconds' >= y.at) ON x.k = y.k",
        3 * 4,
    ),
    Shape::new(
        "SELECT x.id, y.id AS other FROM $a x ASOF JOIN $b y MATCH_CONDITION (x.at >= y.at) \
         ON x.k = y.k WHERE y.id % 2 = 0",
        3 * 4,
    ),
];

/// The window keeps a row of each key, and the join the left rows after the last right one.
const AS_OF_AHEAD: [Shape; 3] = [
    Shape::new(
        "SELECT x.id, y.id AS other FROM $a x ASOF JOIN $b y MATCH_CONDITION (x.at <= y.at) \
         ON x.k = y.k",
        4 + 24,
    ),
    // The right input changes after its rows are freed.
    Shape::new(
        "SELECT x.id, y.id AS other FROM $a x ASOF JOIN $b y \
         MATCH_CONDITION (x.at + INTERVAL '2 seconds' < y.at)",
        1 + 18,
    ),
    // The left input has retractions, and the greater lag.
    Shape::new(
        "SELECT w, n, y.id FROM (SELECT tumble(at, INTERVAL '4 seconds') AS w, count(*) AS n \
         FROM $a x GROUP BY 1) z ASOF JOIN $b y MATCH_CONDITION (w <= y.at)",
        1 + 3,
    ),
];

/// Deduplications whose rows become final.
const FIRST: [Shape; 7] = [
    Shape::new(
        "SELECT k, id FROM (SELECT *, lag(at) OVER (PARTITION BY k ORDER BY at, id) AS p \
         FROM $a x) y WHERE p IS NULL OR p < at - INTERVAL '2 seconds'",
        0,
    ),
    Shape::new(
        "SELECT id, at FROM (SELECT *, lag(at) OVER (PARTITION BY k ORDER BY at, id) AS p \
         FROM $a x) y WHERE at - p >= INTERVAL '3 seconds' OR p IS NULL",
        0,
    ),
    // This one shows the previous time, so the last row of each key must stay.
    Shape::new(
        "SELECT id, p FROM (SELECT *, lag(at) OVER (PARTITION BY k ORDER BY at, id) AS p \
         FROM $a x) y WHERE p IS NULL OR p < at - INTERVAL '1 second'",
        4,
    ),
    Shape::new("SELECT DISTINCT ON (k) k, id FROM $a x ORDER BY k, at, id", 4),
    Shape::new(
        "SELECT id, at FROM (SELECT *, row_number() OVER (PARTITION BY k ORDER BY at, id) AS n \
         FROM $a x) y WHERE n <= 2",
        2 * 4,
    ),
    Shape::new("SELECT DISTINCT k, at FROM $a x", 0),
    Shape::new(
        "SELECT DISTINCT ON (k, w) k, id FROM (SELECT *, tumble(at, INTERVAL '3 seconds') AS w \
         FROM $a x) y ORDER BY k, w, at, id",
        0,
    ),
];

/// Deduplications by the last row. The second does not select its sort key.
const LAST: [Shape; 2] = [
    Shape::new("SELECT DISTINCT ON (k) k, id FROM $a x ORDER BY k, at DESC, id", 4),
    Shape::new(
        "SELECT id FROM (SELECT *, row_number() OVER (PARTITION BY k ORDER BY at DESC, id) AS n \
         FROM $a x) y WHERE n = 1",
        4,
    ),
];

/// Each of two keys keeps a subtotal, and fewer than 32 rows after it.
const RUNNING: Shape = Shape {
    events: 100,
    ..Shape::new(
        "SELECT id, sum(id) OVER (PARTITION BY k % 2 ORDER BY at, id) AS total FROM $a x",
        2 * 32,
    )
};

/// Window functions whose rows become final.
const LOOKING_BACK: [Shape; 5] = [
    Shape::new("SELECT id, lag(id, 2) OVER (PARTITION BY k ORDER BY at, id) AS p FROM $a x", 2 * 4),
    Shape::new("SELECT id, lead(id) OVER (PARTITION BY k ORDER BY at DESC, id) AS p FROM $a x", 4),
    Shape::new(
        "SELECT id, count(id) OVER (PARTITION BY k ORDER BY at \
         RANGE BETWEEN INTERVAL '3 seconds' PRECEDING AND INTERVAL '1 second' FOLLOWING) AS n \
         FROM $a x",
        0,
    ),
    RUNNING,
    // Peers have one value.
    Shape { query: "SELECT id, count(id) OVER (ORDER BY at) AS n FROM $a x", kept: 32, ..RUNNING },
];

/// Window functions whose last rows wait for the next event of their key.
const LOOKING_AHEAD: [Shape; 2] = [
    Shape::new("SELECT id, lead(id) OVER (PARTITION BY k ORDER BY at, id) AS n FROM $a x", 4),
    Shape::new(
        "SELECT id, max(id) OVER (ORDER BY at, id ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING) AS m \
         FROM $a x",
        3,
    ),
];

/// Checks each shape with and without `idle_after`, and if `variants` is 4 with `EMIT FINAL` too.
async fn check_all(shapes: &[Shape], variants: u64) {
    for (number, shape) in (0..).zip(shapes) {
        for variant in 0..variants {
            check(*shape, 4 * number + variant).await;
        }
    }
}

async fn assert_caught(shape: Shape, mutant: Mutant) {
    let shape = Shape { mutant: Some(mutant), ..shape };
    for seed in [1, 5, 9, 13] {
        if AssertUnwindSafe(check(shape, seed)).catch_unwind().await.is_err() {
            return;
        }
    }
    panic!("no case detects the mutant in {}", shape.query);
}

/// Makes an operator forget its retractions.
fn never_retract(is_faulty: bool, output: &mut Changes) {
    output.weights.iter_mut().filter(|_| is_faulty).for_each(|weight| *weight = 0.max(*weight));
}

fn faulty_window(operator: &Operator, output: &mut Changes) {
    never_retract(matches!(operator, Operator::Window(_)), output);
}

/// Returns the notices and the explanation of a view with `final_after`.
async fn explained(query: &str) -> (String, String) {
    let world = streams(1).await;
    let options = "final_after = '1 second', idle_after = 'forever'";
    let create = format!("CREATE MATERIALIZED VIEW v WITH ({options}) AS {query}");
    let notices = world.run(&create).await.unwrap().notices.concat();
    (notices, world.rows("EXPLAIN VIEW v").await)
}

#[tokio::test]
async fn an_as_of_join_keeps_the_last_version_of_each_key() {
    check_all(&AS_OF, 4).await;
}

#[tokio::test]
async fn an_as_of_join_that_looks_ahead_keeps_the_rows_without_a_match() {
    check_all(&AS_OF_AHEAD, 2).await;
}

#[tokio::test]
async fn a_mutant_of_the_as_of_join_is_caught() {
    assert_caught(AS_OF[0], |it, output| never_retract(matches!(it, Operator::Join(_)), output))
        .await;
}

#[tokio::test]
async fn an_old_version_still_matches() {
    let world = streams(1).await;
    let view = "CREATE MATERIALIZED VIEW v WITH (final_after = '1 second') AS
        SELECT a.id, b.id AS other FROM a ASOF JOIN b MATCH_CONDITION (a.at >= b.at) ON a.k = b.k";
    world.csv(view).await;
    for (stream, k, id, at) in [("b", 0, 1, -90), ("b", 0, 2, -80), ("b", 1, 3, 0), ("a", 1, 4, 0)]
    {
        world.csv(&format!("INSERT INTO {stream} VALUES ({k}, {id}, to_timestamp({at}))")).await;
    }
    assert_eq!(maintained(&world).await, ["4,3"]);
    world.csv("INSERT INTO a VALUES (0, 5, to_timestamp(1))").await;
    assert_eq!(maintained(&world).await, ["4,3", "5,2"]);
}

#[tokio::test]
async fn totals_by_the_keys_of_an_as_of_join_get_no_warning() {
    let totals = |key: &str, operator: &str| {
        format!(
            "SELECT {key}, sum(b.id) AS total FROM a ASOF JOIN b \
             MATCH_CONDITION (a.at {operator} b.at) ON a.k = b.k GROUP BY 1"
        )
    };
    let (notices, plan) = explained(&totals("a.k", ">=")).await;
    assert_eq!(notices, "");
    assert_eq!(plan.matches("the keys of the ASOF join bound its state").count(), 3, "{plan}");

    // Other groups stay, and so do those after a join that looks ahead.
    for query in [totals("a.id", ">="), totals("a.k", "<=")] {
        assert!(explained(&query).await.0.contains("nothing bounds"), "{query}");
    }
}

#[tokio::test]
async fn deduplication_keeps_no_row_that_cannot_win() {
    check_all(&FIRST, 4).await;
    check_all(&LAST, 2).await;
}

#[tokio::test]
async fn a_mutant_of_deduplication_is_caught() {
    assert_caught(FIRST[0], faulty_window).await;
    assert_caught(LAST[1], faulty_window).await;
}

#[tokio::test]
async fn create_says_whether_deduplication_forgets_its_keys() {
    let (notices, plan) = explained(&FIRST[0].query.replace('$', "")).await;
    assert_eq!(notices, "");
    assert!(plan.contains("the watermark bounds its state"), "{plan}");
    for shape in [FIRST[2], LAST[1]] {
        let (notices, plan) = explained(&shape.query.replace('$', "")).await;
        assert!(notices.contains("a few rows for each key"), "{notices}");
        assert!(plan.contains("each key keeps only the rows"), "{plan}");
    }
}

#[tokio::test]
async fn window_functions_keep_the_rows_that_a_later_change_reads() {
    check_all(&LOOKING_BACK, 4).await;
    check_all(&LOOKING_AHEAD, 2).await;
}

#[tokio::test]
async fn a_mutant_of_frames_and_of_running_totals_is_caught() {
    assert_caught(LOOKING_AHEAD[0], faulty_window).await;
    assert_caught(RUNNING, faulty_window).await;
}

#[tokio::test]
async fn a_running_total_that_fails_keeps_its_earlier_rows() {
    let world = streams(1).await;
    let view = "CREATE MATERIALIZED VIEW v WITH (final_after = '1 second') AS
        SELECT id, count(1 / (id - 70)) OVER (ORDER BY at) AS n FROM a";
    world.csv(view).await;

    // The first 64 rows are freed before the row with the id 70 comes.
    for (first, last) in [(1_u64, 68_u64), (69, 72), (73, 75)] {
        let rows = format!("generate_series({first}, {last}) g (n) ORDER BY n");
        world.csv(&format!("INSERT INTO a SELECT 0, n, to_timestamp(n - 100) FROM {rows}")).await;
        let mut expected = Vec::from_iter((1..=last.min(69)).map(|id| format!("{id},{id}")));
        expected.sort();
        assert_eq!(maintained(&world).await, expected);
    }
}
