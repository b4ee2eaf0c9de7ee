//! Pins the bytes that temporal joins, schedules and recoveries store. The state of a view can
//! outlive its events, so a change of these needs a converter.

use std::cell::RefCell;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::stream::Frontier;
use alluvium_core::time::Time;
use arrow::array::{
    ArrayRef, BooleanArray, Int32Array, Int64Array, RecordBatch, TimestampMicrosecondArray,
};

use super::context::Context;
use super::deferred::Deferred;
use super::exchange::Crossings;
use super::expiry::Expiring;
use super::state::Space;
use super::upsert::Earlier;
use super::{
    Changes, End, EventColumns, Expiry, Graph, Lifetime, Limits, Node, Operator, Outlet,
    OutletRule, Output, Progress, Rescued, RowTime, StorageError, Stored, TemporalJoin, Upsert,
    Usage, Visit, Writes,
};
use crate::fold::{Evaluate, EvaluateError};

const NODE: u16 = 1;

/// The state before the first step.
#[derive(Debug)]
struct Empty;

impl Stored for Empty {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        Ok(vec![None; keys.len()])
    }

    fn scan(&self, _: &[u8], _: Option<&[u8]>, _: &mut Visit<'_>) -> Result<(), StorageError> {
        Ok(())
    }
}

/// The condition `true`.
#[derive(Debug)]
struct Always;

impl Evaluate for Always {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        Ok(Arc::new(BooleanArray::from(vec![true; rows.num_rows()])))
    }
}

/// Returns limits under which a slice has one entry.
fn limits() -> Limits {
    Limits {
        reports_drops: false,
        bytes_max: usize::MAX,
        slice_bytes: 1,
        is_smallest: false,
        writes_new_forms: true,
        stop: Arc::default(),
        mutant: None,
        sweep_mutant: None,
    }
}

fn numbers(values: &[i64]) -> ArrayRef {
    Arc::new(Int64Array::from(values.to_vec()))
}

fn times(values: &[i64]) -> ArrayRef {
    Arc::new(TimestampMicrosecondArray::from(values.to_vec()))
}

fn sorted_puts(writes: &Writes) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut puts =
        Vec::from_iter(writes.puts.iter().map(|(key, value)| (key.into(), value.into())));
    puts.sort();
    puts
}

/// Compares the entries with lines of the form `key = value`, in hexadecimal and in key order.
fn assert_entries(writes: &Writes, expected: &[&str]) {
    let hex = |bytes: &[u8]| Vec::from_iter(bytes.iter().map(|it| format!("{it:02x}"))).concat();
    let puts = sorted_puts(writes);
    let found = puts.iter().map(|(key, value)| format!("{}={}", hex(key), hex(value)));
    let expected = expected.iter().map(|line| line.replace(' ', ""));
    assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
}

#[test]
fn a_temporal_join_keeps_its_stored_form() {
    // The row 7 gets two prices and is then deleted.
    let nulls: ArrayRef = Arc::new(Int64Array::new_null(3));
    let deleted: ArrayRef = Arc::new(BooleanArray::from(vec![None, None, Some(true)]));
    let partitions: ArrayRef = Arc::new(Int32Array::from(vec![2; 3]));
    let rows = RecordBatch::try_from_iter([
        ("id", numbers(&[7; 3])),
        ("price", numbers(&[1, 2, 0])),
        ("deleted", deleted),
        ("replaces", Arc::clone(&nulls)),
        ("snapshot", nulls),
        ("partition", partitions),
        ("offset", numbers(&[4, 5, 6])),
        ("appended_at", times(&[0x10, 0x20, 0x30])),
    ])
    .unwrap();
    let schema = rows.schema();
    let output = Arc::new(schema.project(&[1]).unwrap());
    let columns = EventColumns { deleted: 2, replaces: 3, snapshot: 4, offset: 6 };
    let table = Upsert::new(&schema, columns, vec![0], &output, vec![Some(1)]).unwrap();
    let join = TemporalJoin::new(&schema, vec![0], 7, table, Arc::new(Always), false).unwrap();

    // One slice frees the first price, and defers the rest.
    let limits = limits();
    let mut context = Context::new(&limits);
    let mut spaces = [0, 1, 2].map(|part| Space::new(&Empty, NODE, part));
    let mut deferred = Deferred::new(&Empty, NODE);
    let events = Changes::none(&schema);
    let changes = Changes { rows, weights: vec![1; 3] };
    let settled = Some(Time(0x40));
    join.apply(&output, &[&events, &changes], settled, &mut spaces, &mut deferred, &mut context)
        .unwrap();

    let mut writes = Writes::default();
    let mut usage = Usage::default();
    for space in spaces {
        space.finish(&mut writes, &mut usage);
    }
    deferred.finish(&mut writes, &mut usage);
    let expected = [
        // The deletion, and the second price.
        "0001 0000 018000000000000007 7fffffffffffffcf = ffffffffffffffff",
        "0001 0000 018000000000000007 7fffffffffffffdf = 0500000000000000 018000000000000002",
        // Both are queued at the time of the deletion.
        "0001 0001 8000000000000030 018000000000000007 7fffffffffffffcf =",
        "0001 0001 8000000000000030 018000000000000007 7fffffffffffffdf =",
        // The start of the queue, and the partition's next offset and newest time.
        "0001 0002 = 3000000000000000",
        "0001 0002 00000002 = 0700000000000000",
        "0001 0002 00000002 00 = 3000000000000000",
        // The time up to which the deferred work frees versions.
        "0001 ffff 00 = 4000000000000000",
    ];
    assert_entries(&writes, &expected);
}

#[test]
fn schedules_keep_their_stored_form() {
    let rows =
        RecordBatch::try_from_iter([("key", numbers(&[3])), ("at", times(&[0x10]))]).unwrap();
    let schema = rows.schema();
    let node = usize::from(NODE);
    let lifetime = |end, lag| Lifetime::new(node, node, &schema, vec![0], end, lag).unwrap();
    let time = RowTime { columns: vec![1], lag: 3, period: None };
    let rule = OutletRule { holds: true, retention: Some(1) };
    let expiry = Expiry {
        lifetimes: vec![
            lifetime(End::Column(1), 1),
            lifetime(End::JoinKey { side: 1, column: 1 }, 2),
        ],
        outlets: vec![Outlet::new(node, &schema, vec![time], rule).unwrap()],
    };
    let output = Output::new(&schema, &[]).unwrap();
    let source = |index| Node {
        operator: Operator::Source(index),
        inputs: Vec::new(),
        schema: Arc::clone(&schema),
    };
    let graph = Graph {
        nodes: vec![source(0), source(1)],
        output,
        indexes: Vec::new(),
        expiry,
        stages: None,
    };

    // Two copies of the row enter each schedule.
    let limits = limits();
    let mut context = Context::new(&limits);
    let mut progress = Progress { usage: vec![Usage::default(); node + 1], ..Progress::default() };
    let mut writes = Writes::default();
    let changes = Changes { rows, weights: vec![2] };
    let mut expiring =
        Expiring::begin(&graph, &Empty, &mut progress, &mut writes, &mut context).unwrap();
    expiring.hold(NODE, changes.clone()).unwrap();
    let outputs = [Changes::none(&schema), changes];
    let crossings = Crossings::new(&graph, None);
    expiring.finish(&outputs, &crossings, &mut progress, &mut writes, &mut context).unwrap();

    let expected = [
        // The row, until its retention is over and until it is final.
        "0001 fffb 8000000000000014 018000000000000003 018000000000000010 \
         = 0200000000000000 0000000000000000",
        "0001 fffc 8000000000000013 018000000000000003 018000000000000010 \
         = 0200000000000000 0000000000000000",
        // Its key, in the right input of a join and in any other state.
        "0001 fffd 8000000000000012 018000000000000003 = 0200000000000000 0000000000000000",
        "0001 fffe 8000000000000011 018000000000000003 = 0200000000000000 0000000000000000",
    ];
    assert_entries(&writes, &expected);
}

/// Entries in the order of their keys.
#[derive(Debug)]
struct Sorted(Vec<(Vec<u8>, Vec<u8>)>);

impl Stored for Sorted {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        let find = |key: &&[u8]| self.0.iter().find(|entry| entry.0 == *key);
        Ok(keys.iter().map(|key| find(key).map(|entry| entry.1.clone())).collect())
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let is_inside = |key: &[u8]| start <= key && end.is_none_or(|end| key < end);
        let mut entries = self.0.iter().filter(|(key, _)| is_inside(key));
        let _ended_early = entries.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}

#[test]
fn rescued_rows_keep_their_stored_form_and_are_those_at_the_frontier() {
    // Before the offset 2, the rows 7 and 8 exist. Then 7 changes twice, and 9 is added.
    let nulls: ArrayRef = Arc::new(Int64Array::new_null(5));
    let events = RecordBatch::try_from_iter([
        ("id", numbers(&[7, 8, 7, 7, 9])),
        ("deleted", Arc::new(BooleanArray::new_null(5))),
        ("replaces", Arc::clone(&nulls)),
        ("snapshot", nulls),
        ("partition", Arc::new(Int32Array::from(vec![3; 5]))),
        ("offset", numbers(&[0, 1, 2, 3, 4])),
    ])
    .unwrap();
    let output = Arc::new(events.schema().project(&[4]).unwrap());
    let columns = EventColumns { deleted: 1, replaces: 2, snapshot: 3, offset: 5 };
    let table = Upsert::new(&events.schema(), columns, vec![0], &output, vec![Some(4)]).unwrap();
    let mut writes = Writes::default();
    let mut space = Space::new(&Empty, NODE, 0);
    let earlier = Earlier::Lent(&mut writes);
    table.apply(&events, &mut space, earlier, &mut Context::new(&limits())).unwrap();
    space.finish(&mut writes, &mut Usage::default());
    let copy = Sorted(sorted_puts(&writes));

    let at = |offset| Frontier([(PartitionNumber(3), Offset(offset))].into());
    let frontiers = [(StreamId(6), at(5))].into();
    let mut progress = Progress { fingerprint: 0xf, frontiers, ..Progress::default() };
    let rescued = Rescued::new(StreamId(6), at(2));
    let saved = RefCell::new(Vec::new());
    let write = |writes: &Writes| {
        saved.borrow_mut().extend(sorted_puts(writes));
        Ok(())
    };
    rescued.save(&copy, &progress, &write).unwrap_err();
    progress.links.replaced_from = Some(at(1));
    rescued.save(&copy, &progress, &write).unwrap();

    let mut saved = saved.into_inner();
    saved.sort();
    let expected = [
        "fffd 0002 0000000000000006 = 01 0f00000000000000",
        "fffd 0002 0000000000000006 0000000000000000 018000000000000007 = 0000000000000000 \
         0180000003",
    ];
    assert_entries(
        &Writes { puts: saved[..2].iter().cloned().collect(), ..Writes::default() },
        &expected,
    );
    let puts = rescued.select(saved, &table, "partition").unwrap();
    let expected = [
        "018000000000000007 = 0000000000000000 0180000003",
        "018000000000000008 = 0100000000000000 0180000003",
    ];
    assert_entries(&Writes { puts: puts.into_iter().collect(), ..Writes::default() }, &expected);
}
