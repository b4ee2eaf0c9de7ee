//! Groups that are found directly are those that the engine finds. Only plans over segments find
//! them so, and the same events in tails say what is right.

use crate::world::World;

const GROUPS: [&str; 3] = [
    "SELECT k, count(*) AS a, sum(n) FILTER (WHERE n % 3 = 0) AS b FROM facts GROUP BY k",
    "SELECT CAST(n % 7 - 3 AS INTEGER) AS k, min(k) AS a, avg(n) AS b FROM facts GROUP BY 1",
    // These take each other's slots.
    "SELECT k * k * 7919 AS k, max(n) AS a, count(k) AS b FROM facts GROUP BY 1",
];

#[tokio::test]
async fn groups_are_the_same_with_much_memory_and_with_little() {
    for memory_bytes_max in [1 << 30, 16 << 20] {
        let world = World::with(|options| options.memory_bytes_max = memory_bytes_max);
        let script = "CREATE STREAM facts (n BIGINT NOT NULL, k BIGINT) PARTITION BY (n) \
             WITH (partitions = 2); \
             INSERT INTO facts SELECT value, nullif(value % 20000, 5) FROM range(250000)";
        world.script(script).await;
        let questions = GROUPS.map(|groups| format!("{groups} ORDER BY 1 LIMIT 30000"));
        let mut expected = Vec::new();
        for sql in &questions {
            expected.push(world.rows(sql).await);
            assert!(!world.plan(sql).await.contains("DirectAggregateExec"), "{sql}");
        }
        world.host.seal("facts").unwrap();
        for (sql, expected) in questions.iter().zip(expected) {
            assert!(world.rows(sql).await == expected, "{sql}");
            assert!(world.plan(sql).await.contains("DirectAggregateExec"), "{sql}");
        }
    }
}
