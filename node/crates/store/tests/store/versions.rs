//! Tests a partition whose events were stored under different versions of their stream's schema.

use std::assert_matches;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::schema::{Column, ColumnType, SchemaChange};
use alluvium_core::stream::Stream;
use alluvium_formats::layout::Layout;
use alluvium_formats::rows::encode_payload;
use alluvium_store::{EventReader, StoreError};
use arrow::array::{ArrayRef, AsArray, Int32Array, RecordBatch};
use arrow::compute::{cast, concat_batches};
use arrow::datatypes::{DataType, Int64Type, Schema};

use super::fixture::{Fixture, options, rows, stream};

/// The value of the added column in events that lack it.
const MISSING: i32 = 7;

/// Returns the fixture's stream after each of a series of changes.
fn versions() -> Vec<Arc<Stream>> {
    let value: ArrayRef = Arc::new(Int32Array::from(vec![MISSING]));
    let missing_value = Some(encode_payload(&RecordBatch::try_from_iter([("v", value)]).unwrap()));
    let column = Column::new("tier", ColumnType::Integer, false);
    let mut versions = vec![stream()];
    for change in [
        SchemaChange::AddColumn { column, missing_value },
        SchemaChange::DropColumn(3),
        SchemaChange::RenameColumn(2, "ratio".into()),
        SchemaChange::WidenColumn(6, ColumnType::BigInt),
        SchemaChange::DropNotNull(0),
    ] {
        let mut next = Stream::clone(versions.last().unwrap());
        next.definition =
            next.definition.with_schema(next.definition.schema.altered(change).unwrap());
        versions.push(Arc::new(next));
    }
    versions
}

fn layout(stream: &Stream) -> Arc<Layout> {
    Arc::new(Layout::new(&stream.definition.schema))
}

/// Appends events as a node with this version of the stream would.
fn append(fixture: &mut Fixture, stream: &Stream, count: u64) {
    fixture.layout = Some(layout(stream));
    fixture.append(count);
}

/// Reads all events with the log's present layout, and compares them with those that were appended.
fn check(fixture: &Fixture) {
    let (layout, end) = (fixture.log.layout(), fixture.log.view().end.0);
    let columns = Arc::clone(layout.scan());
    let mut reader = EventReader::new(Arc::clone(&fixture.log), columns, Offset(0)).unwrap();
    let batches = std::iter::from_fn(|| reader.next(1_000).unwrap()).map(|batch| batch.rows);
    let found = concat_batches(layout.scan(), &Vec::from_iter(batches)).unwrap();
    let expected = rows(0..end);
    for (name, was) in
        [("n", "n"), ("ratio", "word"), ("span", "span"), ("list", "list"), ("pair", "pair")]
    {
        let found = found.column_by_name(name).unwrap();
        let expected = cast(expected.column_by_name(was).unwrap(), found.data_type()).unwrap();
        assert_eq!(found, &expected, "{name}");
    }
    let tiers = found.column_by_name("tier").unwrap().as_primitive::<Int64Type>();
    assert!(tiers.iter().all(|tier| tier == Some(MISSING.into())));
}

#[test]
fn events_of_all_versions_survive_seals_and_merges() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, versions) = (Fixture::open(dir.path(), options()).unwrap(), versions());
    for (number, stream) in versions.iter().enumerate() {
        fixture.log.alter(Arc::clone(stream), layout(stream));
        // Nodes whose catalogs lag go on sending earlier versions.
        for earlier in versions[..=number].iter().cycle().take(40) {
            append(&mut fixture, earlier, 1);
        }
        if number + 1 < versions.len() {
            fixture.seal().unwrap();
        }
    }
    check(&fixture);
    fixture.seal().unwrap();
    fixture.wait_idle();
    assert!(0 < fixture.store.metrics().merges.get());
    check(&fixture);
}

#[test]
fn large_row_groups_of_different_versions_are_not_spliced() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, versions) = (Fixture::open(dir.path(), options()).unwrap(), versions());
    for stream in [&versions[0], &versions[1], &versions[4], &versions[5]] {
        fixture.log.alter(Arc::clone(stream), layout(stream));
        append(&mut fixture, stream, 70_000);
        fixture.seal().unwrap();
    }
    fixture.wait_idle();
    assert_eq!(fixture.log.view().segments.len(), 1);
    check(&fixture);
}

#[test]
fn events_newer_than_the_catalog_are_read_but_not_sealed() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fixture, versions) = (Fixture::open(dir.path(), options()).unwrap(), versions());
    let known = fixture.log.layout();
    append(&mut fixture, &versions[5], 10);
    let read = |fixture: &Fixture, name: &str| {
        let field = known.bind(known.scan().field_with_name(name).unwrap());
        let columns = Arc::new(Schema::new(vec![field]));
        EventReader::new(Arc::clone(&fixture.log), columns, Offset(0))?.next(100)
    };
    let words = read(&fixture, "word").unwrap().unwrap().rows;
    assert_eq!(words.column(0), &cast(rows(0..10).column(2), &DataType::Utf8View).unwrap());
    let dropped = read(&fixture, "ratio").unwrap_err().to_string();
    assert!(dropped.contains("\"ratio\" was dropped"), "{dropped}");
    assert_matches!(fixture.seal(), Err(StoreError::Rows { .. }));

    fixture.log.alter(Arc::clone(&versions[5]), layout(&versions[5]));
    fixture.seal().unwrap();
    assert_eq!(
        read(&fixture, "word").unwrap().unwrap().rows,
        words,
        "a bound field follows a rename"
    );
    check(&fixture);
}
