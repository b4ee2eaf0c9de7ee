//! Tests that an aggregate's argument is not evaluated for rows that a condition excludes.

use crate::world::World;

async fn world() -> World {
    let world = World::new();
    let rows = "(1, 6, 2, '5'), (1, 7, 0, 'x'), (1, 8, 4, '6'), (1, 9, NULL, 'y')";
    world.csv("CREATE STREAM t (g BIGINT, a BIGINT, b BIGINT, s TEXT)").await;
    world.csv(&format!("INSERT INTO t VALUES {rows}")).await;
    world
}

#[tokio::test]
async fn excluded_rows_cannot_fail_an_aggregate() {
    let world = world().await;
    for (aggregates, expected) in [
        ("sum(a / b) FILTER (WHERE b <> 0)", "5"),
        ("sum(a / b) FILTER (WHERE b <> 0), max(a / b) FILTER (WHERE b > 2)", "5,2"),
        ("sum(CAST(s AS BIGINT)) FILTER (WHERE b <> 0)", "11"),
        ("count(DISTINCT a / b) FILTER (WHERE b <> 0)", "2"),
        ("bool_and(a / b > 1) FILTER (WHERE b <> 0)", "true"),
        ("first_value(a ORDER BY a / b) FILTER (WHERE b <> 0)", "8"),
        ("cardinality(array_agg(a / b) FILTER (WHERE b <> 0))", "2"),
        ("sum(CASE WHEN b <> 0 THEN a / b END), max(CASE WHEN b > 2 THEN a / b END)", "5,2"),
        ("bool_and(CASE WHEN b <> 0 THEN a / b > 1 END)", "true"),
        ("count(*) FILTER (WHERE CASE WHEN b = 0 THEN false ELSE a / b > 2 END)", "1"),
    ] {
        for groups in ["", " GROUP BY g", " GROUP BY GROUPING SETS ((g))"] {
            let sql = format!("SELECT {aggregates} FROM t{groups}");
            assert_eq!(world.rows(&sql).await.trim_end(), expected, "{sql}");
        }
    }
    let running = "SELECT sum(a / b) FILTER (WHERE b <> 0) OVER (ORDER BY a) FROM t ORDER BY a";
    assert_eq!(world.rows(running).await, "3\n3\n5\n5\n");
}

#[tokio::test]
async fn names_and_errors_of_included_rows_are_unchanged() {
    let world = world().await;
    let sql = "SELECT sum(a / b) FILTER (WHERE b <> 0) FROM t GROUP BY g";
    assert_eq!(world.csv(sql).await, "sum(t.a / t.b) FILTER (WHERE t.b != Int64(0))\n5\n");
    let answer = world.run(&sql.replace("b <> 0", "a <> 0")).await.unwrap();
    let error = answer.collect().await.unwrap_err();
    assert!(error.to_string().contains("division by zero"), "{error}");
}
