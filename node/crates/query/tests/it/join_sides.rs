//! Tests that a join builds its hash table on the smaller input, whatever kind of relation that is.

use crate::world::World;

const ROWS: &str = "SELECT value, value % 10 FROM range(3000)";

/// Returns true if the build side, which `EXPLAIN` shows first, is the table or view.
async fn builds_on_stored_rows(world: &World, join: &str) -> bool {
    let plan = world.plan(&format!("SELECT count(*), sum(k) FROM {join}")).await;
    let (_, inputs) = plan.split_once("HashJoinExec").expect(&plan);
    inputs.find("StreamingTableExec").expect(&plan) < inputs.find("DataSourceExec").expect(&plan)
}

#[tokio::test]
async fn a_small_table_or_view_is_the_build_side() {
    let world = World::new();
    let script = format!(
        "CREATE STREAM s (n BIGINT, k BIGINT); INSERT INTO s {ROWS}; \
         CREATE TABLE t (k BIGINT PRIMARY KEY); INSERT INTO t SELECT value FROM range(5); \
         CREATE MATERIALIZED VIEW v AS SELECT k FROM t WHERE k <> 2"
    );
    world.script(&script).await;
    world.host.seal("s").unwrap();
    for (join, count) in [
        ("s JOIN t USING (k)", "1500"),
        ("t JOIN s USING (k)", "1500"),
        ("s LEFT JOIN t USING (k)", "3000"),
        ("s JOIN v USING (k)", "1200"),
        ("s WHERE k IN (SELECT k FROM t)", "1500"),
    ] {
        assert!(builds_on_stored_rows(&world, join).await, "{join}");
        let counted = world.rows(&format!("SELECT count(*) FROM {join}")).await;
        assert_eq!(counted.trim(), count, "{join}");
    }
}

#[tokio::test]
async fn a_large_table_is_the_probe_side_unless_its_keys_are_listed() {
    let world = World::new();
    let script = format!(
        "CREATE TABLE t (n BIGINT PRIMARY KEY, k BIGINT); INSERT INTO t {ROWS}; \
         CREATE STREAM s (k BIGINT); INSERT INTO s SELECT value FROM range(100)"
    );
    world.script(&script).await;
    assert!(!builds_on_stored_rows(&world, "t JOIN s USING (k)").await);
    assert!(builds_on_stored_rows(&world, "s JOIN t USING (k) WHERE n = 7").await);
}

#[tokio::test]
async fn generated_rows_are_the_build_side_unless_they_are_many() {
    let world = World::new();
    world.script(&format!("CREATE STREAM s (n BIGINT, k BIGINT); INSERT INTO s {ROWS}")).await;
    let recursive = "(WITH RECURSIVE r (k) AS \
        (SELECT 1::BIGINT UNION ALL SELECT k + 1 FROM r WHERE k < 3) SELECT k FROM r)";
    for (rows, operator, is_built, count) in [
        ("generate_series(1, 3)", "LazyMemoryExec", true, "900"),
        ("generate_series(9, 0, -5)", "LazyMemoryExec", true, "600"),
        ("generate_series(1, 100000)", "LazyMemoryExec", false, "2700"),
        ("unnest(ARRAY[1::BIGINT, 2])", "UnnestExec", true, "600"),
        (recursive, "RecursiveQueryExec", true, "900"),
    ] {
        let sql = format!("SELECT count(*) FROM s JOIN {rows} g (k) USING (k)");
        let plan = world.plan(&sql).await;
        let is_first =
            plan.find(operator).expect(&plan) < plan.find("DataSourceExec").expect(&plan);
        assert_eq!(is_first, is_built, "{plan}");
        assert_eq!(world.rows(&sql).await.trim(), count, "{sql}");
    }
}

#[tokio::test]
async fn a_side_that_may_not_fit_into_memory_is_probed() {
    let world = World::with(|options| options.memory_bytes_max = 8 << 20);
    let script = "CREATE STREAM s (n BIGINT, k BIGINT, note TEXT); \
        INSERT INTO s SELECT value, value % 50000, md5(value::TEXT) || md5(value::TEXT) \
            FROM range(120000); \
        CREATE TABLE t (k BIGINT PRIMARY KEY); INSERT INTO t SELECT value FROM range(30000)";
    world.script(script).await;
    world.host.seal("s").unwrap();
    for (rows, count) in [
        ("s JOIN t USING (k) WHERE note LIKE '%_'", "80000"),
        ("s LEFT JOIN t USING (k) WHERE note LIKE '%_'", "120000"),
        ("s WHERE k NOT IN (SELECT k FROM t)", "40000"),
        ("s WHERE n IN (SELECT max(n) FROM s GROUP BY k % 100)", "100"),
    ] {
        let sql = format!("SELECT count(*), max(length(note)) FROM {rows}");
        assert_eq!(world.rows(&sql).await.trim(), format!("{count},64"), "{sql}");
    }
}
