//! Compares logs with gaps, and their compaction in many small passes, with a list of records.

use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::meta::cleanup::CompactionPoint;
use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use alluvium_core::time::Time;
use alluvium_formats::columns::{log_schema, offsets, with_hidden};
use alluvium_formats::layout::Layout;
use alluvium_store::EventReader;
use arrow::array::{BinaryArray, RecordBatch};

use super::fixture::{Fixture, options, stream};

/// The distance between two records is at most 3, and between two batches beyond 32 bits.
const BATCH_OFFSETS: u64 = 1 << 33;

fn key(offset: u64) -> Option<[u8; 1]> {
    (offset % 19 != 1).then_some([(offset % 53) as u8])
}

fn value(offset: u64) -> Option<&'static str> {
    (offset % 5 != 1).then_some("v")
}

fn read(fixture: &Fixture, first: u64, limit: u64) -> Vec<u64> {
    let columns = fixture.log.layout().scan().clone();
    let mut reader = EventReader::new(Arc::clone(&fixture.log), columns, Offset(first)).unwrap();
    let mut found = Vec::new();
    while let Some(events) = reader.next_before(Offset(limit), 7).unwrap() {
        for (first, rows) in events.runs() {
            found.extend((first.0..).take(rows.num_rows()));
        }
    }
    assert_eq!(reader.offset(), Offset(limit));
    found
}

fn check(fixture: &Fixture, expected: &[u64]) {
    let end = fixture.log.view().end.0;
    for range in [0..end, 9..end - BATCH_OFFSETS + 21, 100..101] {
        let within = Vec::from_iter(expected.iter().copied().filter(|it| range.contains(it)));
        assert_eq!(read(fixture, range.start, range.end), within);
    }
}

#[test]
fn passes_with_few_keys_reach_the_same_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    let columns = ["key", "value"].map(|name| Column::new(name, ColumnType::Bytes, true));
    let schema = StreamSchema::new(columns.into()).unwrap();
    let mut raw = Arc::unwrap_or_clone(stream());
    raw.definition.schema = schema.clone();
    raw.definition.event_time = None;
    fixture.log.alter(Arc::new(raw), Arc::new(Layout::new(&schema)));

    let mut records = Vec::new();
    for batch in 0..12 {
        let first = batch * BATCH_OFFSETS;
        let end = first + BATCH_OFFSETS;
        let new = Vec::from_iter((first..first + batch % 4 * 20).filter(|offset| offset % 7 < 5));
        let keys = Arc::new(BinaryArray::from_iter(new.iter().copied().map(key)));
        let values = Arc::new(BinaryArray::from_iter(new.iter().copied().map(value)));
        let rows = RecordBatch::try_new(log_schema(&schema), vec![keys, values]).unwrap();
        let rows = offsets::replaced(
            &with_hidden(&rows, Offset(0), Time(0)),
            new.iter().copied().map(Offset),
        );
        fixture.log.append_covering(Offset(first)..Offset(end), Time(0), rows).unwrap();
        records.extend(new);
        check(&fixture, &records);
        fixture.skip_to(end);
        fixture.seal().unwrap();
        fixture.wait_idle();

        if batch % 5 == 1 {
            let point = CompactionPoint { end: Offset(first + 10), tombstones_end: Offset(first) };
            for _ in 0..records.len() {
                fixture.log.compact(point, 16, &|| false).unwrap();
            }
            assert!(fixture.log.view().has_reached(point));
            let all = records.clone();
            records.retain(|&own| {
                let is_replaced =
                    all.iter().any(|&it| own < it && it < point.end.0 && key(it) == key(own));
                key(own).is_none() || !is_replaced && (value(own).is_some() || first <= own)
            });
        }
        check(&fixture, &records);
    }
}
