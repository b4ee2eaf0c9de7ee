//! `AUDIT VIEW` compares a dataflow with its query.

use alluvium_views::dataflow::{Mutant, Operator};

use crate::world::World;

/// Rows with many ties, doubles whose sum depends on their order, and a divisor that is zero.
const ROWS: &str = "CREATE STREAM s (k BIGINT, a BIGINT, t TEXT, x DOUBLE PRECISION);
    INSERT INTO s VALUES (1, 5, 'z', 1e300), (1, 5, 'm', 1), (1, 5, 'b', -1e300), (2, 5, 'y', 0.1),
        (2, 5, NULL, 0.2), (2, 5, 'c', -0.3), (3, 0, 'x', 0.7), (3, 7, 'q', 0.7), (3, 7, 'a', 0.7);
    CREATE TABLE names (k BIGINT PRIMARY KEY, name TEXT);
    INSERT INTO names VALUES (1, 'one'), (2, 'two'), (3, 'three'), (4, 'four');
    UPDATE names SET name = 'eins' WHERE k = 1";

/// The options and query of views, each with its verdict while all operators are correct.
const VIEWS: [(&str, &str, &str); 16] = [
    ("", "SELECT name, a FROM s JOIN names USING (k)", "equal"),
    (", shards = 3", "SELECT name, sum(a) AS n FROM s JOIN names USING (k) GROUP BY 1", "equal"),
    ("", "SELECT t FROM s ORDER BY a DESC LIMIT 4", "equal"),
    ("", "SELECT t, k FROM s ORDER BY a LIMIT 3 OFFSET 2", "equal"),
    ("", "SELECT DISTINCT ON (k) k, t FROM s ORDER BY k, a DESC", "equal"),
    (
        "",
        "SELECT t, rank() OVER w AS r, row_number() OVER w AS n, lag(t) OVER w AS before FROM s \
         WINDOW w AS (PARTITION BY k ORDER BY a)",
        "equal",
    ),
    ("", "SELECT t, sum(k) OVER (ORDER BY a ROWS 1 PRECEDING) AS n FROM s", "equal"),
    (
        "",
        "SELECT k, arg_max(t, a) AS best, first_value(t ORDER BY a) AS first, \
         last_value(t ORDER BY a) AS last FROM s GROUP BY k",
        "equal",
    ),
    ("", "SELECT k, sum(x) AS total, avg(x) AS mean FROM s GROUP BY k", "equal"),
    ("", "SELECT k FROM s GROUP BY k HAVING sum(x) > 0.5", "equal"),
    ("", "SELECT k, stddev_pop(x) AS spread FROM s WHERE k > 1 GROUP BY k", "equal"),
    ("", "SELECT x, ARRAY[x, x / 3] AS both_ FROM s", "equal"),
    ("", "SELECT t, 10 / a AS share FROM s", "equal except quarantined"),
    ("", "SELECT t FROM s WHERE 10 / a > 0", "equal except quarantined"),
    ("", "SELECT k, sum(10 / a) AS n FROM s GROUP BY k", "equal except quarantined"),
    ("", "SELECT name, n FROM totals JOIN names USING (k)", "equal"),
];

async fn world() -> World {
    let world = World::new();
    world.script(ROWS).await;
    world.csv("CREATE MATERIALIZED VIEW totals AS SELECT k, count(*) AS n FROM s GROUP BY k").await;
    // The table's own copy is built while all operators are correct.
    world.csv("TABLE names").await;
    world
}

/// Creates a view, audits and drops it. Returns each row of the audit from its verdict on.
async fn audit(world: &World, options: &str, query: &str) -> Vec<String> {
    let create = format!("CREATE MATERIALIZED VIEW v WITH (dataflow = true{options}) AS {query}");
    world.csv(&create).await;
    let rows = world.rows("AUDIT VIEW v").await;
    world.csv("DROP MATERIALIZED VIEW v").await;
    rows.lines().map(|row| row.splitn(6, ',').last().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn ties_rounding_and_failing_rows_are_no_difference() {
    let world = world().await;
    for (options, query, verdict) in VIEWS {
        for row in audit(&world, options, query).await {
            assert!(row.starts_with(&format!("{verdict},0,")), "{query}: {row}");
            assert!(!row.contains("compared only"), "{query}: {row}");
        }
    }
}

/// The second copy has the same fault, so only the query can show it.
#[tokio::test]
async fn a_faulty_operator_differs_from_the_query() {
    let counts_twice: Mutant = |operator, output| {
        if matches!(operator, Operator::Project(_) | Operator::Filter(_)) {
            output.weights.iter_mut().for_each(|weight| *weight *= 2);
        }
    };
    let world = world().await;
    world.host.restart_with_mutant(counts_twice);
    for (options, query, _) in VIEWS {
        for row in audit(&world, options, query).await {
            assert!(row.starts_with("differs,") && row.contains("of its query"), "{query}: {row}");
        }
    }
}

#[tokio::test]
async fn an_audit_names_the_rows_that_differ() {
    let loses_last: Mutant = |operator, output| {
        if matches!(operator, Operator::Source(_)) && 1 < output.weights.len() {
            output.weights.pop();
            output.rows = output.rows.slice(0, output.weights.len());
        }
    };
    let world = world().await;
    world.host.restart_with_mutant(loses_last);
    assert_eq!(
        audit(&world, "", "SELECT k, sum(x) AS total FROM s GROUP BY k").await,
        ["differs,1,\"(3, 1.4)\",\"(3, 2.0999999999999996)\",rows of its query that the view \
          lacks: 1; rows in excess: 1"]
    );
}

#[tokio::test]
async fn an_audit_says_what_the_query_cannot_decide() {
    let world = world().await;
    let last = "SELECT t, last_value(t) OVER (PARTITION BY k ORDER BY a) AS last FROM s";
    let columns = audit(&world, "", last).await;
    assert!(columns[0].starts_with("equal,0,") && columns[0].contains("copy: last"), "{columns:?}");
    let rows = audit(&world, "", &format!("SELECT t FROM ({last}) AS z WHERE t = last")).await;
    assert!(rows[0].starts_with("equal,0,") && rows[0].contains("its rows depend"), "{rows:?}");
}
