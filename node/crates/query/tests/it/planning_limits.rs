//! Tests that statements which would exhaust the stack, memory or time of planning are refused, and
//! that large ordinary statements are not.

use std::assert_matches;

use alluvium_query::ErrorKind;

use crate::world::World;

async fn world() -> World {
    let world = World::new();
    world
        .script(
            "CREATE STREAM t (k BIGINT, s TEXT, b BOOLEAN); INSERT INTO t VALUES (1, 'a', true)",
        )
        .await;
    world
}

/// Applies `form` to `innermost` repeatedly, in place of `@`.
fn nested(form: &str, depth: usize, innermost: &str) -> String {
    (0..depth).fold(innermost.to_owned(), |inner, _| form.replace('@', &inner))
}

/// Returns a chain of CTEs, each of which is `step` with the previous one in place of `@`.
fn chained(step: &str, length: usize) -> String {
    let steps =
        (0..length).map(|n| format!(", c{} AS ({})", n + 1, step.replace('@', &format!("c{n}"))));
    format!("WITH c0 AS (SELECT k FROM t){} SELECT k FROM c{length}", steps.collect::<String>())
}

async fn assert_refused(world: &World, sql: &str, expected: &str) {
    let start: String = sql.chars().take(100).collect();
    let Err(error) = world.run(sql).await else { panic!("{start} was planned") };
    assert!(error.to_string().contains(expected), "{start}: {error}");
    assert_matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::Syntax, "{start}");
}

#[tokio::test]
async fn chains_of_ctes_are_limited_in_every_kind_of_statement() {
    let world = world().await;
    let long = format!("WITH c0 AS (SELECT '{}' AS k)", "x".repeat(500_000));
    let doubling = "SELECT k FROM @ UNION ALL SELECT k FROM @";
    for (query, expected) in [
        (chained("SELECT k FROM @", 1_000), "at most 256 queries"),
        (chained(doubling, 22), "once for each reference"),
        (chained(&format!("SELECT k{} AS k FROM @", " + 1".repeat(100)), 100), "1100 deep"),
        (chained(doubling, 10).replace("WITH c0 AS (SELECT k FROM t)", &long), "256 MiB"),
    ] {
        for start in ["", "EXPLAIN ", "INSERT INTO t (k) "] {
            assert_refused(&world, &format!("{start}{query}"), expected).await;
        }
        assert!(world.engine.describe(&query, &[]).await.is_err());
    }
    let view = format!("CREATE VIEW v AS {}", chained(doubling, 22));
    assert_refused(&world, &view, "once for each reference").await;
}

#[tokio::test]
async fn expressions_that_take_exponential_time_or_overflow_the_stack_are_refused() {
    let world = world().await;
    for (expression, expected) in [
        (nested("ARRAY[@]", 60, "1"), "nested too deeply"),
        (nested("(@)", 60, "1"), "nested too deeply"),
        (nested("CAST(@ AS BIGINT)", 40, "k k"), "syntax error inside"),
        (nested("(@ BETWEEN false AND b)", 23, "b"), "too complex"),
        (nested("coalesce(@, k)", 23, "k"), "too complex"),
        (nested("NVL(@, k)", 23, "k"), "too complex"),
        (nested("CASE WHEN @ IS NULL THEN k END", 23, "k"), "too complex"),
        (nested("(SELECT @)", 20, "1"), "too complex"),
        (nested(&format!("(@{})", " OR b".repeat(900)), 2, "b"), "too deep"),
        (nested(&format!("(@{})", " OR b".repeat(900)), 40, "b"), "too deep"),
        (nested("(@ AND @)", 12, "b"), "too deep"),
        (format!("b{}", " IS NULL".repeat(100_000)), "too deep"),
        (format!("NULL::BIGINT{}", "[]".repeat(50_000)), "64 dimensions"),
    ] {
        assert_refused(&world, &format!("SELECT {expression} FROM t"), expected).await;
        let policy = format!("CREATE POLICY p ON t TO operator USING ({expression})");
        if policy.len() < 1_000 {
            assert_refused(&world, &policy, expected).await;
        }
    }
    let union = vec!["SELECT 1, 2"; 20_000].join(" UNION ALL ");
    assert_refused(&world, &union, "more than 1000 operators").await;
    let wide = format!("SELECT {} FROM t", vec!["k"; 20_000].join(", "));
    assert_refused(&world, &wide, "more than 10000 columns").await;
}

#[tokio::test]
async fn growth_through_computed_columns_is_refused() {
    let world = world().await;
    let doubling = chained("SELECT k + k AS k FROM @", 30);
    assert_eq!(world.rows(&doubling).await, "1073741824\n");
    assert_refused(&world, &format!("{doubling} WHERE k > 0"), "too complex").await;
    for length in [14, 30] {
        assert_refused(
            &world,
            &chained("SELECT struct(k, k) AS k FROM @", length),
            "too many fields",
        )
        .await;
    }
}

#[tokio::test]
async fn views_that_double_each_other_are_refused() {
    let world = world().await;
    world.csv("CREATE VIEW v0 AS SELECT k FROM t").await;
    for n in 0..3 {
        let reads = vec![format!("SELECT k FROM v{n}"); 30].join(" UNION ALL ");
        if let Err(error) = world.run(&format!("CREATE VIEW v{} AS {reads}", n + 1)).await {
            assert!(error.to_string().contains("too large to plan"), "{error}");
            return;
        }
    }
    assert_refused(&world, "SELECT k FROM v3", "too large to plan").await;
}

#[tokio::test]
async fn large_generated_statements_are_planned() {
    let world = world().await;
    let values: Vec<String> = (0..100_000).map(|n| n.to_string()).collect();
    let branches: String = (0..300).map(|n| format!(" WHEN k = {n} THEN {n}")).collect();
    for (sql, expected) in [
        (format!("SELECT {} FROM t", nested("replace(@, 'a', 'b')", 20, "s")), "b\n"),
        (format!("SELECT {} FROM t", nested("CAST(@ AS BIGINT)", 20, "k")), "1\n"),
        (format!("SELECT {} FROM t", nested("coalesce(NULL, @)", 20, "k")), "1\n"),
        (format!("SELECT {} FROM t", nested("coalesce(@, 2)", 5, "k")), "1\n"),
        (format!("SELECT {} FROM t", nested("CASE WHEN k = 0 THEN 0 ELSE @ END", 20, "k")), "1\n"),
        (format!("SELECT CASE{branches} END FROM t"), "1\n"),
        (format!("SELECT k FROM t WHERE k IN ({})", values.join(", ")), "1\n"),
        (chained("SELECT k + 1 AS k FROM @", 100), "101\n"),
    ] {
        assert_eq!(world.rows(&sql).await, expected);
    }
}
