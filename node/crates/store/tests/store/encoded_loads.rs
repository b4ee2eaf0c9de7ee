//! Tests events that are logged as row groups: their encoding, and seals that copy them.

use std::ops::Range;

use alluvium_core::ids::Offset;
use alluvium_core::time::Time;
use alluvium_formats::columns::with_hidden;
use alluvium_store::EncodedRows;
use arrow::array::{AsArray, RecordBatch, new_null_array};
use arrow::compute::concat_batches;
use arrow::datatypes::Int64Type;
use bytes::Bytes;

use super::fixture::{Fixture, GROUP, layout, options, rows, schema};

const APPENDED_AT: Time = Time(77);

/// Returns rows without their hidden columns.
fn own(offsets: Range<u64>) -> RecordBatch {
    let rows = rows(offsets);
    rows.project(&Vec::from_iter(0..rows.num_columns() - 2)).unwrap()
}

/// Appends rows to the tail, as row groups or as Arrow, and returns them with their hidden columns.
fn append(fixture: &mut Fixture, rows: &RecordBatch, is_encoded: bool) -> RecordBatch {
    let first = fixture.log.view().end;
    let stored = with_hidden(rows, first, APPENDED_AT);
    if is_encoded {
        let (count, half) = (rows.num_rows(), rows.num_rows() / 2);
        let parts = [rows.slice(0, half), rows.slice(half, count - half)];
        let sent = EncodedRows::encode(GROUP, &parts, &[]).unwrap();
        let received = EncodedRows::parse(sent.payload()).unwrap();
        fixture.log.append_encoded(first, APPENDED_AT, received).unwrap();
    } else {
        fixture.log.append(first, APPENDED_AT, stored.clone()).unwrap();
    }
    fixture.skip_to(first.0 + rows.num_rows() as u64);
    stored
}

fn sealed_rows(fixture: &Fixture) -> RecordBatch {
    let (view, layout) = (fixture.log.view(), layout());
    let batches = view.segments.iter().flat_map(|segment| segment.read(&layout).unwrap());
    concat_batches(&schema(), &Vec::from_iter(batches.map(Result::unwrap))).unwrap()
}

#[test]
fn version_1_of_the_encoding_is_read() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/store/encoded_rows_1.bin");
    let payload = Bytes::from(std::fs::read(path).unwrap());
    assert!(EncodedRows::is_in(&payload));
    assert_eq!(EncodedRows::parse(&payload).unwrap().decode(), own(0..40));
    assert!(!EncodedRows::is_in(&alluvium_formats::rows::encode_payload(&own(0..40))));
}

#[test]
fn a_seal_copies_row_groups_between_other_events() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    // The second part has two row groups.
    let parts = [(0..7, false), (7..140_000, true), (140_000..140_900, true), (0..3, false)];
    let appended = parts.map(|(range, is_encoded)| append(&mut fixture, &own(range), is_encoded));
    let expected = concat_batches(&schema(), &appended).unwrap();
    let view = fixture.log.view();
    assert_eq!(view.newest_event_time("ts"), Some(Time(140_899)));
    let tail = view.tail_rows(Offset(5), Offset(140_902));
    assert_eq!(concat_batches(&schema(), &tail).unwrap(), expected.slice(5, 140_897));

    fixture.seal().unwrap();
    assert_eq!(fixture.store.metrics().events_copied.get(), 140_893);
    assert_eq!(fixture.store.metrics().tail_bytes.get(), 0);
    drop((view, fixture));

    let fixture = Fixture::open(dir.path(), options()).unwrap();
    assert_eq!(sealed_rows(&fixture), expected);
    let segment = &fixture.log.view().segments[0];
    assert_eq!(segment.event_times, Some((Time(1), Time(140_899))));
    assert_eq!(segment.newest_appended_at, APPENDED_AT);
    for (found, column) in segment.columns.iter().zip(expected.columns()) {
        assert_eq!(found.null_count, column.null_count() as u64, "{}", found.name);
    }
    let offsets = segment.columns.iter().find(|column| column.name == "_offset").unwrap();
    assert_eq!(offsets.max.as_ref().unwrap().as_primitive::<Int64Type>().value(0), 140_902);
}

/// Retention would otherwise judge the whole segment by its append time.
#[test]
fn events_without_times_leave_a_segment_the_times_of_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    let (schema, mut columns, count) = own(0..5).into_parts();
    columns[1] = new_null_array(columns[1].data_type(), count);
    append(&mut fixture, &RecordBatch::try_new(schema, columns).unwrap(), false);
    append(&mut fixture, &own(5..100), true);
    fixture.seal().unwrap();
    assert_eq!(fixture.log.view().segments[0].event_times, Some((Time(5), Time(99))));
}
