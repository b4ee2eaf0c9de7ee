//! Tests of view lookups by key.

use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::stream::Frontier;
use alluvium_formats::wire::{decode_batches, encode_batch};
use alluvium_query::host::Freshness;
use alluvium_service::view::{Lookup, RawKeys, Wait, lookup};
use arrow::array::{ArrayRef, AsArray, Int32Array, RecordBatch, StringArray};
use arrow::datatypes::Int64Type;
use bytes::Bytes;
use tonic::Code;

use super::FakeReader;
use crate::grpc::status::view_status;

fn request(keys: &str) -> Lookup {
    Lookup {
        view: "sums".into(),
        keys: RawKeys::Json(Bytes::copy_from_slice(keys.as_bytes())),
        limit: None,
        columns: Vec::new(),
        wait: Wait::For(Freshness::Linearizable),
        json_rows: true,
        filter: None,
    }
}

/// Runs a lookup and returns its rows as sorted JSON lines.
async fn found(reader: &FakeReader, request: Lookup) -> Vec<String> {
    let found = lookup(reader, &request).await.unwrap();
    let mut lines: Vec<_> =
        std::str::from_utf8(&found.rows).unwrap().lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

async fn refused(reader: &FakeReader, request: Lookup) -> (Code, String) {
    let status = view_status(lookup(reader, &request).await.unwrap_err());
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn whole_keys_find_their_groups_over_all_partitions() {
    let reader = FakeReader::filled();
    let one = found(&reader, request(r#"{"floor": 1, "city": "Berlin"}"#)).await;
    assert_eq!(one, [r#"{"city":"Berlin","floor":1,"n":2,"total":15}"#]);
    // A duplicate key, a missing key, a group that the view filters out, and nulls.
    let keys = r#"{"city":"Berlin","floor":2} {"city":"Berlin","floor":2} {"city":"X","floor":1}
        {"city":"Rome","floor":1} {"city":null,"floor":null}"#;
    let many = found(&reader, request(keys)).await;
    let berlin = r#"{"city":"Berlin","floor":2,"n":1,"total":6}"#;
    assert_eq!(many, [berlin, r#"{"city":null,"floor":null,"n":1,"total":7}"#]);
    let result = lookup(&reader, &request(keys)).await.unwrap();
    let ends = [(PartitionNumber(0), Offset(3)), (PartitionNumber(1), Offset(3))];
    assert_eq!(result.frontier, ("events".into(), Frontier(ends.into_iter().collect())));
}

#[tokio::test]
async fn a_key_prefix_finds_all_matching_groups() {
    let reader = FakeReader::filled();
    let berlin = |limit| Lookup { limit: Some(limit), ..request(r#"{"city":"Berlin"}"#) };
    assert_eq!(found(&reader, berlin(10)).await.len(), 3);
    assert_eq!(found(&reader, berlin(2)).await.len(), 2);
    let all = Lookup { limit: Some(10), ..request("{}") };
    assert_eq!(found(&reader, all).await.len(), 4);
    let (code, reason) = refused(&reader, request(r#"{"city":"Berlin"}"#)).await;
    assert_eq!(code, Code::InvalidArgument);
    assert!(reason.contains("set a limit"), "{reason}");
}

#[tokio::test]
async fn columns_are_chosen_and_rows_are_arrow_too() {
    let reader = FakeReader::filled();
    let columns = vec!["total".to_owned(), "city".to_owned()];
    let key = r#"{"city":"Berlin","floor":1}"#;
    let chosen = found(&reader, Lookup { columns: columns.clone(), ..request(key) }).await;
    assert_eq!(chosen, [r#"{"total":15,"city":"Berlin"}"#]);
    let arrow = Lookup { columns, json_rows: false, ..request(key) };
    let (_, batches) = decode_batches(lookup(&reader, &arrow).await.unwrap().rows).unwrap();
    assert_eq!(batches[0].column(0).as_primitive::<Int64Type>().value(0), 15);
    // An empty result still has a schema.
    let none = Lookup { json_rows: false, ..request(r#"{"city":"X","floor":1}"#) };
    let (schema, _) = decode_batches(lookup(&reader, &none).await.unwrap().rows).unwrap();
    assert_eq!(schema.fields().len(), 4);
}

#[tokio::test]
async fn keys_may_be_arrow_of_any_fitting_type() {
    let reader = FakeReader::filled();
    let floors: ArrayRef = Arc::new(Int32Array::from(vec![Some(2), None]));
    let cities: ArrayRef = Arc::new(StringArray::from(vec!["Berlin", "Berlin"]));
    let keys = RecordBatch::try_from_iter_with_nullable([
        ("floor", floors.clone(), true),
        ("city", cities.clone(), true),
    ]);
    let arrow = |batch: &RecordBatch| Lookup {
        keys: RawKeys::ArrowIpc(encode_batch(batch)),
        ..request("")
    };
    let keys = keys.unwrap();
    let rows = found(&reader, arrow(&keys)).await;
    let without = r#"{"city":"Berlin","floor":null,"n":1,"total":1}"#;
    assert_eq!(rows, [r#"{"city":"Berlin","floor":2,"n":1,"total":6}"#, without]);
    // The first column alone is a prefix, even though the second is nullable.
    let beginning = keys.project(&[1]).unwrap().slice(0, 1);
    let rows = found(&reader, Lookup { limit: Some(9), ..arrow(&beginning) }).await;
    assert_eq!(rows.len(), 3);
    let swapped = RecordBatch::try_from_iter([("city", floors), ("floor", cities)]).unwrap();
    assert_eq!(refused(&reader, arrow(&swapped)).await.0, Code::InvalidArgument);
    let garbage = Lookup { keys: RawKeys::ArrowIpc(Bytes::from_static(b"rows")), ..request("") };
    assert_eq!(refused(&reader, garbage).await.0, Code::InvalidArgument);
}

#[tokio::test]
async fn invalid_lookups_report_the_cause() {
    let reader = FakeReader::filled();
    let cases = [
        ("", "no key was given; \"sums\" is looked up by (city, floor)"),
        (r#"{"floor":1}"#, "looked up by (city, floor) or a prefix of these columns; got floor"),
        (r#"{"city":"a","flor":1}"#, "got city, flor"),
        (r#"{"city":"a","floor":1,"n":1}"#, "got city, floor, n"),
        (r#"{"city":"a","floor":1} {"city":"b"}"#, "key 1 has different columns"),
        (r#"{"city":"a"} {"city":"b"}"#, "only one key prefix can be looked up per call"),
        (r#"{"city":"a","floor":"up"}"#, "column \"floor\""),
        (r#"{"city":7,"floor":1}"#, "column \"city\""),
        (r#"{"city":"a","#, "key 0:"),
        ("[1]", "key 0:"),
    ];
    for (keys, expected) in cases {
        let (code, reason) = refused(&reader, request(keys)).await;
        assert_eq!(code, Code::InvalidArgument, "{keys}");
        assert!(reason.contains(expected), "{keys}: {reason}");
    }
    let many = r#"{"city":"a","floor":1}"#.repeat(10_001);
    assert!(
        refused(&reader, request(&many)).await.1.contains("exceed the limit of 10000 per call")
    );
    let key = || request(r#"{"city":"a","floor":1}"#);
    let (code, reason) = refused(&reader, Lookup { view: "sum".into(), ..key() }).await;
    assert_eq!((code, reason.as_str()), (Code::NotFound, "view \"sum\" does not exist"));
    let (code, reason) = refused(&reader, Lookup { columns: vec!["x".into()], ..key() }).await;
    assert_eq!(code, Code::InvalidArgument);
    assert!(reason.contains("no column \"x\"; it has city, floor, n, total"), "{reason}");
    let (code, _) = refused(&reader, Lookup { limit: Some(100_001), ..key() }).await;
    assert_eq!(code, Code::InvalidArgument);
    let least = Wait::For(Freshness::AtLeast(vec![(
        StreamId(1),
        Frontier([(PartitionNumber(0), Offset(9))].into()),
    )]));
    let (code, _) = refused(&reader, Lookup { wait: least, ..key() }).await;
    assert_eq!(code, Code::Unavailable);
}
