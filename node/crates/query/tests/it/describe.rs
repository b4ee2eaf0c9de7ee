//! Tests of describing a statement without running it.

use alluvium_query::ResultShape;
use arrow::datatypes::{DataType, SchemaRef};

use crate::world::World;

async fn described(world: &World, sql: &str) -> SchemaRef {
    match world.engine.describe(sql, &[]).await.unwrap().rows {
        ResultShape::Of(schema) => schema,
        other => panic!("{sql}: {other:?}"),
    }
}

fn types(schema: &SchemaRef) -> Vec<DataType> {
    schema.fields().iter().map(|field| field.data_type().clone()).collect()
}

#[tokio::test]
async fn described_types_match_the_result() {
    let world = World::new();
    world.rides(1, 5).await;
    for sql in [
        "SELECT CASE WHEN ride_id = 0 THEN 1 ELSE 2.5 END AS n FROM rides",
        "SELECT 1 AS n UNION ALL SELECT 2.5",
        "SELECT * FROM rides",
        "SELECT rider, avg(ride_id) AS mean, count(*) AS n FROM rides GROUP BY rider",
        "SELECT started_at + INTERVAL '1 hour' AS later, ride_id / 2 AS half FROM rides",
        "EXPLAIN SELECT * FROM rides",
    ] {
        let answer = world.run(sql).await.unwrap();
        assert_eq!(types(&described(&world, sql).await), types(&answer.schema), "{sql}");
    }
}

#[tokio::test]
async fn descriptions_are_cached_until_the_catalog_changes() {
    let world = World::new();
    world.script("CREATE STREAM a (k BIGINT); CREATE STREAM b (k BIGINT)").await;
    let sql = "SELECT * FROM a";
    let is_cached = |sql: &str| world.engine.described(sql, &[]).is_some();
    assert!(!is_cached(sql));
    assert_eq!(types(&described(&world, sql).await), [DataType::Int64]);
    assert!(is_cached(sql));
    world.script("DROP STREAM a; CREATE STREAM a (k TEXT)").await;
    assert!(!is_cached(sql));
    assert_eq!(types(&described(&world, sql).await), [DataType::Utf8]);
    let secret = "CREATE USER ann PASSWORD 'correct horse'";
    let _ = world.engine.describe(secret, &[]).await;
    assert!(!is_cached(secret), "a statement that may hold a password is not cached");
}

#[tokio::test]
async fn json_columns_of_a_view_are_described_as_json() {
    let world = World::new();
    world.script("CREATE STREAM s (a JSON, b JSONB); CREATE VIEW v AS SELECT a, b FROM s").await;
    let columns = world.rows("DESCRIBE v").await;
    assert!(columns.contains("a,JSON,") && columns.contains("b,JSONB,"), "{columns}");
}
