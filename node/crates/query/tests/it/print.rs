//! Tests of formatting results as text and encoding them for the wire.

use std::sync::Arc;

use alluvium_formats::print::{Format, to_text};
use alluvium_formats::wire;
use alluvium_query::CopyRows;

use crate::world::World;

const SQL: &str = "SELECT * FROM (VALUES (1, 'a', 1.5, true, TIMESTAMP '2026-01-02 03:04:05'), \
                   (20, NULL, NULL, false, NULL)) AS t (n, x, d, b, at) ORDER BY n";

async fn text(format: Format, sql: &str) -> String {
    let world = World::new();
    let answer = world.run(sql).await.unwrap();
    let schema = Arc::clone(&answer.schema);
    let batches = answer.collect().await.unwrap();
    to_text(format, &schema, &batches).unwrap()
}

#[tokio::test]
async fn a_table_is_aligned() {
    assert_eq!(
        text(Format::Table, SQL).await,
        " n  | x    | d    | b     | at\n\
         ----+------+------+-------+---------------------\n\
         \x20 1 | a    |  1.5 | true  | 2026-01-02T03:04:05\n\
         \x2020 | NULL | NULL | false | NULL\n\
         (2 rows)\n"
    );
    assert!(text(Format::Table, "SELECT 1 AS n").await.ends_with("(1 row)\n"));
    assert_eq!(text(Format::Table, "SELECT 1 AS n WHERE false").await, " n\n---\n(0 rows)\n");
}

#[tokio::test]
async fn csv_and_json() {
    assert_eq!(
        text(Format::Csv, SQL).await,
        "n,x,d,b,at\n1,a,1.5,true,2026-01-02T03:04:05\n20,,,false,\n"
    );
    assert_eq!(
        text(Format::NdJson, SQL).await,
        "{\"n\":1,\"x\":\"a\",\"d\":1.5,\"b\":true,\"at\":\"2026-01-02T03:04:05\"}\n\
         {\"n\":20,\"x\":null,\"d\":null,\"b\":false,\"at\":null}\n"
    );
    assert_eq!(
        text(Format::Json, "SELECT 1 AS n UNION ALL SELECT 1").await,
        "[{\"n\":1},{\"n\":1}]\n"
    );
    assert_eq!(text(Format::Json, "SELECT 1 AS n WHERE false").await, "[]\n");
    assert_eq!(text(Format::Csv, "SELECT 1 AS n WHERE false").await, "n\n");
    assert_eq!(
        text(
            Format::NdJson,
            "SELECT CAST(1.50 AS NUMERIC(9, 2)) AS d, [1, 2] AS l, DATE '2026-01-02' AS t"
        )
        .await,
        "{\"d\":1.50,\"l\":[1,2],\"t\":\"2026-01-02\"}\n"
    );
}

#[tokio::test]
async fn differences_of_times_are_intervals_and_can_be_appended() {
    let sql = "SELECT n, at - TIMESTAMP '2026-01-02 00:00:00' AS pause FROM (VALUES \
               (1, TIMESTAMP '2026-01-02 03:00:00'), (2, TIMESTAMP '2025-12-31 23:59:58.5'), \
               (3, TIMESTAMP '2026-01-02 00:00:00'), (4, NULL)) AS t (n, at) ORDER BY n";
    let csv = text(Format::Csv, sql).await;
    assert_eq!(csv, "n,pause\n1,3 hours\n2,-24 hours -1.500000000 secs\n3,0 secs\n4,\n");
    let table = text(Format::Table, sql).await;
    assert!(table.contains("\n 1 | 3 hours\n"), "{table}");
    assert!(text(Format::NdJson, sql).await.starts_with("{\"n\":1,\"pause\":\"3 hours\"}\n"));

    let world = World::new();
    world.csv("CREATE STREAM t (n BIGINT, pause INTERVAL)").await;
    let copy = world.engine.copy_in("COPY t FROM STDIN CSV HEADER").unwrap();
    let mut rows = CopyRows::new(copy);
    rows.push(csv.as_bytes()).unwrap();
    let batches: Vec<_> = rows.finish().unwrap().into_iter().map(|batch| batch.rows).collect();
    assert_eq!(to_text(Format::Csv, &batches[0].schema(), &batches).unwrap(), csv);
}

#[tokio::test]
async fn batches_cross_the_wire_in_pieces() {
    let world = World::new();
    let answer =
        world.run("SELECT value, repeat('x', 100) AS x FROM generate_series(1, 5000)").await;
    let answer = answer.unwrap();
    let schema = Arc::clone(&answer.schema);
    let (decoded, none) = wire::decode_batches(wire::encode_schema(&schema)).unwrap();
    assert_eq!((decoded, none.len()), (Arc::clone(&schema), 0));
    for batch in answer.collect().await.unwrap() {
        let (_, same) = wire::decode_batches(wire::encode_batch(&batch)).unwrap();
        assert_eq!(same, std::slice::from_ref(&batch));
        let pieces = wire::encode_batch_in_pieces(&batch, 64 << 10);
        assert!(1 < pieces.len() && pieces.iter().all(|piece| piece.len() <= 64 << 10));
        let mut rows = Vec::new();
        for piece in pieces {
            rows.extend(wire::decode_batches(piece).unwrap().1);
        }
        assert_eq!(arrow::compute::concat_batches(&schema, &rows).unwrap(), batch);
    }
    assert!(wire::decode_batches(bytes::Bytes::from_static(b"nonsense")).is_err());
}
