//! Tests of groups whose distinct or collected values are stored apart from them.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{DataType, Int64Type};

use super::case::{Event, Expression, Shape, batch};
use super::examples::{event, fold, open, shape};
use super::live::{START, Stored, replay};
use super::random::Random;
use super::selection::shown;
use crate::aggregate::{Aggregate, AggregateCall, AggregateMode, Collector};
use crate::fold::tombstones;
use crate::fold::{
    AggregateColumn, Definition, KeyRange, Keys, Limits, Merge, Selection, StoredError,
    StoredGroups, ViewState, Visit, WindowKind,
};

const EVICTING: Limits = Limits { resident_bytes_max: 0 };

/// Returns `count(DISTINCT value), sum(DISTINCT id), count(DISTINCT name), count(value)`.
fn definition(shape: &Shape) -> Arc<Definition> {
    let base = shape.definition();
    let column = |(aggregate, distinct, place): (Aggregate, bool, usize)| AggregateColumn {
        name: format!("{}:{distinct}:{place}", aggregate.name()),
        call: AggregateCall {
            aggregate,
            distinct,
            arguments: vec![base.input.field(place).data_type().clone()],
            input: AggregateMode::Values,
            output: AggregateMode::Values,
            output_type: DataType::Int64,
        },
        nullable: true,
        metadata: HashMap::new(),
        arguments: vec![Arc::new(Expression::Column(place))],
        filter: None,
        collector: None,
    };
    let calls = [
        (Aggregate::Count, true, 2),
        (Aggregate::Sum, true, 1),
        (Aggregate::Count, true, 0),
        (Aggregate::Count, false, 2),
    ];
    Arc::new(Definition { aggregates: calls.map(column).into(), ..(*base).clone() })
}

/// Hashes values in their order.
#[derive(Debug)]
struct Checksum;

impl Collector for Checksum {
    fn result(&self, values: &ArrayRef) -> Result<ArrayRef, String> {
        let values = values.as_primitive::<Int64Type>().iter().flatten();
        let sum = values.fold(1_i64, |sum, value| sum.wrapping_mul(31).wrapping_add(value));
        Ok(Arc::new(Int64Array::from(vec![sum])))
    }
}

/// Returns a checksum of all values, and one of the distinct values.
fn collecting(shape: &Shape) -> Arc<Definition> {
    let base = definition(shape);
    let column = |index: usize| {
        let mut column = base.aggregates[index].clone();
        column.call.aggregate = Aggregate::Collected { name: "array_agg", orders: Vec::new() };
        AggregateColumn { collector: Some(Arc::new(Checksum)), ..column }
    };
    Arc::new(Definition { aggregates: vec![column(3), column(0)], ..(*base).clone() })
}

/// Reads all groups in each way that a reader can, and asserts that the ways agree.
fn read(state: &ViewState, stored: &Stored) -> Vec<String> {
    let new = || Merge::new(Arc::clone(state.definition())).unwrap();
    let (mut merge, mut remote, mut changed) = (new(), new(), new());
    let mut disjoint = Merge::disjoint(Arc::clone(state.definition())).unwrap();
    state.read(&Keys::All, stored, &mut merge).unwrap();
    state.read(&Keys::All, stored, &mut disjoint).unwrap();
    state.changed(START, usize::MAX, stored, &mut changed).unwrap();
    let collected = merge.collected();
    assert!(collected.groups.iter().all(|(_, value)| value[0] == 1), "released nodes read it");
    remote.add_collected(&Keys::All, &collected).unwrap();
    let rows = shown(&merge.finish().unwrap());
    for other in [disjoint, changed, remote] {
        assert_eq!(shown(&other.finish().unwrap()), rows);
    }
    rows
}

/// Counts the scans of distinct values.
struct Counting<'a>(&'a Stored, Cell<usize>);

impl StoredGroups for Counting<'_> {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoredError> {
        self.0.get(keys)
    }

    fn scan(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError> {
        self.0.scan(range, visit)
    }

    fn scan_values(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError> {
        self.1.set(self.1.get() + 1);
        self.0.scan_values(range, visit)
    }
}

#[test]
fn a_group_has_any_number_of_values_at_a_constant_cost_each() {
    let definition = definition(&shape());
    let mut stored = Stored::default();
    let mut state = open(&definition, None);
    for round in 0..30 {
        // Half of the values were in the previous round too.
        let events: Vec<Event> = (0..8_000).map(|n| event("a", round * 4_000 + n, 1)).collect();
        let counting = Counting(&stored, Cell::new(0));
        state.fold(state.progress().next, &batch(&events), &counting).unwrap();
        let checkpoint = state.checkpoint(&counting).unwrap();
        assert_eq!((counting.1.get(), checkpoint.values.len()), (0, 8_002));
        assert!(checkpoint.puts[0].1.len() < 32 && state.progress().resident_bytes < 8 << 10);
        stored.write(checkpoint);
        state.stored();
        match round % 3 {
            0 => state.shrink(EVICTING),
            1 => state = open(&definition, stored.row.as_deref()),
            _ => {}
        }
    }
    assert_eq!(read(&state, &stored), [r#""a"|"124000"|"0"|"1"|"240000""#]);

    let counting = Counting(&stored, Cell::new(0));
    let selection = Selection::all().with_columns(vec![4]);
    let mut merge = Merge::new(definition).unwrap().selecting(&selection);
    state.read(&Keys::All, &counting, &mut merge).unwrap();
    assert_eq!(shown(&merge.finish().unwrap()), [r#""240000""#]);
    assert_eq!(counting.1.get(), 0, "values that are not selected are not read");
}

#[test]
fn a_few_long_values_are_spilled_too() {
    let definition = definition(&Shape { by_name: false, ..shape() });
    let names = ["x", "y", "z"].map(|letter| &*letter.repeat(100 << 10).leak());
    let events = names.map(|name| event(name, 1, 1));
    assert!(replay(&definition, &events[..2]).values.is_empty());
    let stored = replay(&definition, &events);
    assert_eq!(stored.values.len(), 5);
    assert_eq!(read(&open(&definition, stored.row.as_deref()), &stored), [r#""1"|"0"|"3"|"3""#]);
}

/// Returns events with one time, often enough of them to spill their group.
fn burst(random: &mut Random, now: i64) -> Vec<Event> {
    let (name, time) =
        (random.pick(&["a", "a", "a", "b"]), now - random.pick(&[0, 0, 1, 2, 3]) * 1_000_000);
    let (first, id) = (random.below(6_000).cast_signed(), random.below(50).cast_signed());
    let values = first..first + random.pick(&[3, 3, 2_500, 4_200]);
    values.map(|value| Event { id, appended: now, ..event(name, value, time) }).collect()
}

/// Compares a view that is checkpointed, evicted and reopened with one that stays in memory.
/// Returns true if spilled values were deleted.
fn run(seed: u64, window: WindowKind, collects: bool) -> bool {
    let random = &mut Random(seed);
    let shape = Shape { window: Some(window), retention: Some(4_000_000), ..shape() };
    let definition = if collects { collecting(&shape) } else { definition(&shape) };
    let (mut state, mut plain) = (open(&definition, None), open(&definition, None));
    let (mut stored, nothing) = (Stored::default(), Stored::default());
    let (mut all, mut now, mut in_flight, mut ever) = (Vec::new(), 0, None, BTreeSet::new());
    for _ in 0..12 {
        now += random.pick(&[0, 1, 2, 4]) * 1_000_000;
        let events = burst(random, now);
        fold(&mut plain, &nothing, &events);
        let expected = read(&plain, &nothing);
        let mut ahead = Merge::new(Arc::clone(&definition)).unwrap();
        state
            .read_ahead(&[(state.progress().next, batch(&events))], &Keys::All, &stored, &mut ahead)
            .unwrap();
        assert_eq!(shown(&ahead.finish().unwrap()), expected, "seed {seed}, ahead");
        fold(&mut state, &stored, &events);
        all.extend(events);
        if let Some(checkpoint) = in_flight.take() {
            stored.write(checkpoint);
            assert_eq!(read(&state, &stored), expected, "seed {seed}, both leaving and stored");
            state.stored();
        }
        let checkpoint = state.checkpoint(&stored).unwrap();
        ever.extend(checkpoint.values.iter().filter(|row| row[0] != tombstones::TAG).cloned());
        match random.below(3) {
            0 => in_flight = Some(checkpoint),
            1 => {
                stored.write(checkpoint);
                state.stored();
                state.shrink(EVICTING);
            }
            _ => {
                stored.write(checkpoint);
                state = open(&definition, stored.row.as_deref());
            }
        }
        assert_eq!(read(&state, &stored), expected, "seed {seed}");
    }
    in_flight.into_iter().for_each(|checkpoint| stored.write(checkpoint));
    let mut replayed = replay(&definition, &all);
    if collects {
        // The serial numbers of collected values depend on the checkpoints.
        assert_eq!(stored.values.len(), replayed.values.len(), "seed {seed}");
        replayed.values.clone_from(&stored.values);
    }
    assert!(stored == replayed, "seed {seed}: the stored bytes differ");
    !ever.is_subset(&stored.values)
}

fn run_seeds(seeds: u64, window: WindowKind) {
    for collects in [false, true] {
        let deleting = (0..seeds).filter(|&seed| run(seed, window, collects));
        assert!(0 < deleting.count(), "nothing was deleted");
    }
}

#[test]
fn spilled_tumbling_windows_equal_resident_ones() {
    run_seeds(3, WindowKind::Tumble { size: 2_000_000 });
}

#[test]
fn spilled_hopping_windows_equal_resident_ones() {
    run_seeds(3, WindowKind::Hop { slide: 1_000_000, size: 3_000_000 });
}

#[test]
fn spilled_sessions_equal_resident_ones() {
    run_seeds(10, WindowKind::Session { gap: 1_500_000 });
}
