//! Tests of the state with which a fold collects values.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::{DataType, Int64Type};

use super::super::{Aggregate, AggregateCall, Collector, States};
use super::call;

/// The most numbers that a group can have: each takes 9 bytes.
const NUMBERS_MAX: i64 = (8 << 20) / 9;

/// Returns the value in the middle.
#[derive(Debug)]
struct Middle;

impl Collector for Middle {
    fn result(&self, values: &ArrayRef) -> Result<ArrayRef, String> {
        Ok(values.slice(values.len() / 2, 1))
    }
}

fn collect(distinct: bool, numbers: impl IntoIterator<Item = i64>) -> Box<dyn States> {
    let aggregate = Aggregate::Collected { name: "median", orders: Vec::new() };
    let call = AggregateCall { aggregate, ..call(Aggregate::Min, distinct, &[DataType::Int64]) };
    let collector: Arc<dyn Collector> = Arc::new(Middle);
    let mut states = call.fold_states(Some(&collector)).unwrap();
    states.resize(1);
    let numbers = Int64Array::from_iter_values(numbers);
    states.update(&vec![0; numbers.len()], &[Arc::new(numbers)], None).unwrap();
    states
}

fn encoded(states: &dyn States) -> Vec<u8> {
    let mut bytes = Vec::new();
    states.encode(0, &mut bytes);
    bytes
}

fn result(states: &dyn States) -> Option<i64> {
    states.finish(&[0]).unwrap().as_primitive::<Int64Type>().iter().next().unwrap()
}

#[test]
fn the_stored_form_is_fixed() {
    let value = |number| [9, 1, 128, 0, 0, 0, 0, 0, 0, number];
    let stored = [&[22, 3, 0, 3][..], &value(1), &value(7), &value(7)].concat();
    assert_eq!(encoded(&*collect(false, [7, 1, 7])), stored);

    let mut states = collect(false, []);
    assert_eq!(result(&*states), None);
    states.merge(0, &mut &stored[..]).unwrap();
    assert_eq!(result(&*states), Some(7));

    let mut drained = Vec::new();
    states.drain(0, &mut |row| drained.extend_from_slice(row));
    assert_eq!(drained, [&value(1)[..], &[0], &value(7), &[1], &value(7), &[2]].concat());
    assert_eq!(encoded(&*states), [22, 3, 0, 0]);
    for end in 0..stored.len() {
        assert!(states.skip(&mut &stored[..end]).is_err(), "{end}");
    }
}

#[test]
fn the_limit_applies_to_all_partitions_together() {
    let mut states = collect(false, 0..1_000);
    states.absorb(&[0], &*collect(false, 1_000..NUMBERS_MAX), &[0]).unwrap();
    assert_eq!(result(&*states), Some(NUMBERS_MAX / 2));
    states.absorb(&[0], &*collect(false, [0]), &[0]).unwrap();
    assert_eq!(result(&*states), None);
}

#[test]
fn a_read_drops_duplicates_of_distinct_values_and_groups_beyond_the_limit() {
    for (distinct, expected) in [(true, Some(500)), (false, None)] {
        let (mut states, part) = (collect(distinct, []), encoded(&*collect(distinct, 0..1_000)));
        for _ in 0..3_000 {
            states.merge(0, &mut &part[..]).unwrap();
        }
        assert_eq!((result(&*states), states.is_full(0)), (expected, !distinct));
        assert!(states.bytes() < 20 << 20, "{}", states.bytes());
    }
}
