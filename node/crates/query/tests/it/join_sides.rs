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
