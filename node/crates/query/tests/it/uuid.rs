//! The `UUID` type in queries and views.

use alluvium_core::schema::ColumnType;
use alluvium_formats::columns::column_type_of_field;
use alluvium_query::ResultShape;
use alluvium_query::host::Freshness;

use crate::world::World;

const A: &str = "0f8fad5b-d9cb-469f-a165-70867728950e";
const B: &str = "a0000000-0000-4000-8000-00000000000b";

/// Replaces `#A` and `#B` with quoted UUIDs that are not canonical.
fn spelled(sql: &str) -> String {
    sql.replace("#A", &format!("'{{{}}}'", A.to_uppercase()))
        .replace("#B", &format!("'{}'", B.to_uppercase().replace('-', "")))
}

/// Returns a world with two rows in a segment and two in the tail.
async fn world() -> World {
    let world = World::new();
    world
        .script(&spelled(
            "CREATE STREAM t (n INT, id UUID, ids UUID[], name TEXT) PARTITION BY (id) \
             WITH (partitions = 4); \
             CREATE MATERIALIZED VIEW per_id AS SELECT id, count(*) AS events, \
             first_value(id ORDER BY n) AS first, max(id) AS last FROM t GROUP BY id; \
             CREATE MATERIALIZED VIEW of_a AS SELECT name::uuid AS named, count(*) AS events \
             FROM t WHERE id = #A GROUP BY 1; \
             INSERT INTO t VALUES (1, #A, ARRAY[#A, #B], #B), (2, #B::uuid, NULL, #B)",
        ))
        .await;
    world.host.seal("t").unwrap();
    let more = format!("INSERT INTO t VALUES (3, '{A}', '{{{B}}}', #B), (4, NULL, NULL, NULL)");
    world.csv(&spelled(&more)).await;
    world
}

#[tokio::test]
async fn uuids_are_compared_by_value() {
    let world = world().await;
    for (condition, expected) in [
        ("id = #A", "1 3"),
        ("#A::uuid = id", "1 3"),
        ("id <> UUID #A", "2"),
        ("id > #A", "2"),
        ("id BETWEEN #A AND #B", "1 2 3"),
        ("id IN (#B, NULL)", "2"),
        ("id NOT IN (#B)", "1 3"),
        ("id IS DISTINCT FROM #A", "2 4"),
        ("id = name", "2"),
        ("id = ANY (ARRAY[#B])", "2"),
        ("id = ANY (ARRAY[#B]::uuid[])", "2"),
        ("id <> ALL (ARRAY[#B]::uuid[])", "1 3"),
        ("id = ANY ('{A0000000-0000-4000-8000-00000000000B}'::uuid[])", "2"),
        ("#A = ANY (ids)", "1"),
        ("ids @> ARRAY[#B]", "1 3"),
        ("ids = '{A0000000-0000-4000-8000-00000000000B}'", "3"),
        ("ids[1] = #B", "3"),
        ("coalesce(id, #B) = #B", "2 4"),
        ("CASE id WHEN #A THEN true END", "1 3"),
        ("CASE WHEN n = 1 THEN #B ELSE id END = #B", "1 2"),
        ("n = 1 AND #B IN (SELECT id FROM t)", "1"),
        ("EXISTS (SELECT 1 FROM t AS u WHERE u.n = t.n AND t.id = #B)", "2"),
        ("id = (SELECT min(id) FROM t)", "1 3"),
        ("id IN (SELECT name FROM t)", "2"),
        ("id IN (SELECT id FROM t INTERSECT SELECT #A)", "1 3"),
        ("n IN (SELECT u.n FROM t AS u JOIN t AS v ON u.id = v.name::uuid)", "2"),
        ("id::text = #A", ""),
        ("id::text LIKE '0f8f%'", "1 3"),
        ("TRY_CAST(n::text AS UUID) IS NULL", "1 2 3 4"),
    ] {
        let found =
            world.rows(&spelled(&format!("SELECT n FROM t WHERE {condition} ORDER BY n"))).await;
        assert_eq!(found.trim().replace('\n', " "), expected, "{condition}");
    }
}

#[tokio::test]
async fn results_have_the_type_that_was_described() {
    let world = world().await;
    let list = ColumnType::List(Box::new(ColumnType::Uuid));
    for (sql, column_type, first) in [
        ("SELECT id FROM t ORDER BY n", &ColumnType::Uuid, A),
        ("SELECT #A::uuid", &ColumnType::Uuid, A),
        ("SELECT name::uuid FROM t ORDER BY n", &ColumnType::Uuid, B),
        ("SELECT id::text FROM t ORDER BY n", &ColumnType::Text, A),
        ("SELECT coalesce(id, #B) FROM t WHERE n = 4", &ColumnType::Uuid, B),
        ("SELECT coalesce(id, #B) FROM t GROUP BY 1 ORDER BY 1", &ColumnType::Uuid, A),
        ("SELECT DISTINCT id FROM t ORDER BY 1", &ColumnType::Uuid, A),
        ("SELECT id FROM t WHERE n = 2 UNION SELECT #A ORDER BY 1", &ColumnType::Uuid, A),
        ("SELECT #A UNION ALL SELECT id FROM t WHERE n = 2 ORDER BY 1", &ColumnType::Uuid, A),
        ("SELECT u.id FROM t JOIN t AS u USING (id) ORDER BY 1", &ColumnType::Uuid, A),
        ("SELECT k FROM (SELECT #A::uuid AS k, n FROM t) GROUP BY k", &ColumnType::Uuid, A),
        (
            "SELECT k FROM (VALUES (#B), (#A::uuid), (NULL)) AS v (k) ORDER BY k",
            &ColumnType::Uuid,
            A,
        ),
        ("SELECT (SELECT id FROM t WHERE n = 1)", &ColumnType::Uuid, A),
        ("SELECT ids[2] FROM t WHERE n = 1", &ColumnType::Uuid, B),
        ("SELECT unnest(ids) FROM t WHERE n = 3", &ColumnType::Uuid, B),
        ("SELECT ids FROM t WHERE n = 3", &list, B),
        ("SELECT array_agg(id ORDER BY n) FROM t", &list, B),
        ("SELECT max(id) FROM t GROUP BY name HAVING min(id) = #A", &ColumnType::Uuid, B),
        ("SELECT last FROM per_id WHERE id = #B", &ColumnType::Uuid, B),
        ("SELECT ARRAY[id] FROM t WHERE n = 1", &list, A),
        ("SELECT id FROM per_id WHERE id = #A", &ColumnType::Uuid, A),
        ("SELECT first FROM per_id WHERE id = #B GROUP BY 1", &ColumnType::Uuid, B),
        ("SELECT named FROM of_a WHERE events = 2", &ColumnType::Uuid, B),
    ] {
        let sql = spelled(sql);
        let rows = world.rows(&sql).await;
        assert!(rows.lines().next().is_some_and(|row| row.contains(first)), "{sql}: {rows}");
        let ResultShape::Of(described) = world.engine.describe(&sql, &[]).await.unwrap().rows
        else {
            panic!("{sql} has no result");
        };
        for schema in [described, world.run(&sql).await.unwrap().schema] {
            assert_eq!(column_type_of_field(schema.field(0)).as_ref(), Some(column_type), "{sql}");
        }
    }
}

#[tokio::test]
async fn equal_uuids_share_a_partition_and_a_group() {
    let world = world().await;
    let sql = spelled("SELECT count(DISTINCT _partition), count(*) FROM t WHERE id = #A");
    assert_eq!(world.rows(&sql).await, "1,2\n");
    let groups = world.rows("SELECT id, events FROM per_id ORDER BY id").await;
    assert_eq!(groups, format!("{A},2\n{B},1\n,1\n"));
    for name in ["t", "per_id"] {
        assert!(world.rows(&format!("DESCRIBE {name}")).await.contains("id,UUID,"), "{name}");
    }
}

#[tokio::test]
async fn random_uuids_differ() {
    let world = world().await;
    world.csv("INSERT INTO t (n, id) VALUES (9, gen_random_uuid()), (9, gen_random_uuid())").await;
    world.csv("INSERT INTO t (n, id) SELECT 9, gen_random_uuid() FROM generate_series(1, 8)").await;
    assert_eq!(world.rows("SELECT count(DISTINCT id) FROM t WHERE n = 9").await, "10\n");
}

#[tokio::test]
async fn other_values_are_refused() {
    let world = world().await;
    for (sql, reason) in [
        ("INSERT INTO t (id) VALUES ('x')", "\"x\" cannot be read as UUID"),
        ("SELECT 'x'::uuid", "invalid input syntax for type uuid: \"x\""),
        ("SELECT n FROM t WHERE id = 'x'", "invalid input syntax for type uuid"),
        ("SELECT id FROM t UNION ALL SELECT 'x'", "invalid input syntax for type uuid"),
        ("SELECT n FROM t WHERE id = n", "cannot convert INTEGER to UUID"),
        (
            "CREATE MATERIALIZED VIEW r AS SELECT gen_random_uuid(), count(*) FROM t",
            "not deterministic",
        ),
    ] {
        let error = world.try_csv(sql, Freshness::Linearizable).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{sql}: {error}");
    }
}
