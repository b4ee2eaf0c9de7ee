//! Tests that checkpoints of a discarded state are not written, that quarantined events are visible
//! before they are stored, and that views are read at one offset.

use std::assert_matches;
use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_core::ids::ViewId;
use alluvium_core::time::Time;
use alluvium_core::view::ViewOptions;
use alluvium_store::{Clock, Store, StoreOptions, ViewPartitionId};
use alluvium_views::aggregate::{Aggregate, AggregateCall, AggregateMode};
use alluvium_views::fold::{AggregateColumn, Evaluate, EvaluateError, GroupBy};
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Int64Type, Schema};

use super::*;
use crate::view::GroupMemory;

const PLACE: ViewPartitionId = ViewPartitionId { view: ViewId(1), partition: PartitionNumber(0) };

struct TestClock(Stopwatch);

impl Clock for TestClock {
    fn now(&self) -> Time {
        clock::now()
    }

    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Evaluates to the only column, and fails on negative values.
#[derive(Debug)]
struct Number;

impl Evaluate for Number {
    fn evaluate(&self, rows: &RecordBatch) -> Result<ArrayRef, EvaluateError> {
        let numbers = rows.column(0);
        if numbers.as_primitive::<Int64Type>().values().iter().any(|number| *number < 0) {
            return Err(EvaluateError::new("a negative number".into()));
        }
        Ok(ArrayRef::clone(numbers))
    }
}

/// Returns a view that counts the occurrences of each number.
fn definition() -> Arc<Definition> {
    let call = AggregateCall {
        aggregate: Aggregate::Count,
        distinct: false,
        arguments: Vec::new(),
        input: AggregateMode::Values,
        output: AggregateMode::Values,
        output_type: DataType::Int64,
    };
    let group = GroupBy {
        name: "number".into(),
        data_type: DataType::Int64,
        nullable: false,
        metadata: HashMap::new(),
        expression: Arc::new(Number),
    };
    Arc::new(Definition {
        input: Arc::new(Schema::new(vec![Field::new("number", DataType::Int64, false)])),
        filter: None,
        groups: vec![group],
        aggregates: vec![AggregateColumn {
            name: "n".into(),
            call,
            nullable: false,
            metadata: HashMap::new(),
            arguments: Vec::new(),
            filter: None,
            collector: None,
        }],
        window: None,
        event_time: None,
        appended_at: None,
        options: ViewOptions::default(),
        fingerprint: 1,
        identity: 1,
    })
}

fn fold(part: &ViewPart, first: u64, numbers: &[i64]) {
    let numbers: ArrayRef = Arc::new(Int64Array::from(numbers.to_vec()));
    let rows = RecordBatch::try_new(part.definition().input.clone(), vec![numbers]).unwrap();
    part.fold(&EventBatch::new(Offset(first), rows)).unwrap();
}

fn stored_next(part: &ViewPart) -> Option<Offset> {
    let row = part.stored.states.row(PLACE).unwrap()?;
    Some(StoredProgress::of(&row).unwrap().next)
}

fn open(dir: &Path) -> (Store, ViewPart) {
    let options = StoreOptions::new(Arc::new(TestClock(Stopwatch::start())));
    let store = Store::open(dir, options).unwrap();
    let stored = StoredPart::new(store.views(), PLACE);
    let memory = GroupMemory::new(1 << 20).join();
    let part = ViewPart::open("numbers", &definition(), stored, Offset::ZERO, memory).unwrap();
    (store, part)
}

#[test]
fn a_quarantined_event_is_visible_before_it_is_stored() {
    let dir = tempfile::tempdir().unwrap();
    let (_store, part) = open(dir.path());
    let background = || part.quarantined(&part.progress()).unwrap();
    let unstored = |max| -> Vec<Offset> {
        part.quarantined_unstored(max).iter().map(|event| event.offset).collect()
    };
    fold(&part, 0, &[1, -1, 2]);
    let before = part.progress();
    assert_eq!(background(), [Offset(1)]);
    // A second event is quarantined while the first is being written.
    let taken = part.checkpoint().unwrap();
    fold(&part, 3, &[-2]);
    assert_eq!(background(), [Offset(1), Offset(3)]);
    assert_eq!((unstored(9), unstored(1)), (vec![Offset(3), Offset(1)], vec![Offset(3)]));
    part.write(&taken).unwrap();
    assert_eq!(background(), [Offset(1), Offset(3)]);
    assert!(part.checkpointed(&taken));
    assert_eq!(background(), [Offset(1), Offset(3)]);
    assert_eq!(unstored(9), [Offset(3)]);
    assert_eq!(part.quarantined(&before).unwrap(), [Offset(1)]);
}

#[test]
fn a_checkpoint_that_comes_late_is_left_out() {
    let dir = tempfile::tempdir().unwrap();
    let (store, part) = open(dir.path());
    fold(&part, 0, &[1, 2, 3]);
    let first = part.checkpoint().unwrap();
    part.write(&first).unwrap();
    assert!(part.checkpointed(&first));
    fold(&part, 3, &[1, 1]);
    let late = part.checkpoint().unwrap();

    // The state is discarded before the write, so the same events are folded again.
    part.reopen(Offset::ZERO).unwrap();
    part.write(&late).unwrap();
    assert!(!part.checkpointed(&late));
    assert_eq!((part.status().next, stored_next(&part)), (Offset(3), Some(Offset(3))));
    fold(&part, 3, &[1, 1]);
    let late = part.checkpoint().unwrap();

    // The view partition is closed and its stored state deleted. This checkpoint alone would lack
    // two groups.
    part.close();
    store.views().remove_partition(PLACE).unwrap();
    part.write(&late).unwrap();
    assert_eq!(stored_next(&part), None);
}

#[test]
fn a_view_that_lags_is_read_at_the_offset_of_the_foremost() {
    let dir = tempfile::tempdir().unwrap();
    let (store, behind) = open(dir.path());
    let stored = StoredPart::new(store.views(), ViewPartitionId { view: ViewId(2), ..PLACE });
    let memory = GroupMemory::new(1 << 20).join();
    let ahead = ViewPart::open("ahead", &definition(), stored, Offset::ZERO, memory).unwrap();
    let numbers = [1, 2, 1, -1, 3];
    fold(&ahead, 0, &numbers);
    fold(&behind, 0, &numbers[..2]);

    let [mut first, mut second] = [(); 2].map(|()| Merge::new(definition()).unwrap());
    let mut reads = [
        PartRead { part: &ahead, keys: &Keys::All, into: &mut first },
        PartRead { part: &behind, keys: &Keys::All, into: &mut second },
    ];
    let found = together::read_with(&mut reads, |columns, offsets| {
        assert_eq!(offsets, Offset(2)..Offset(5));
        let missing: ArrayRef = Arc::new(Int64Array::from(numbers[2..].to_vec()));
        Ok(vec![(offsets.start, RecordBatch::try_new(columns.clone(), vec![missing]).unwrap())])
    });
    for progress in found.unwrap() {
        assert_eq!((progress.next, progress.counts.quarantined), (Offset(5), 1));
    }
    for merge in [first, second] {
        let groups = merge.finish().unwrap();
        let column = |index| groups[0].column(index).as_primitive::<Int64Type>().values().to_vec();
        let mut counts: Vec<_> = column(0).into_iter().zip(column(1)).collect();
        counts.sort_unstable();
        assert_eq!(counts, [(1, 2), (2, 1), (3, 1)]);
    }
    assert_eq!(behind.progress().next, Offset(2));
}

#[test]
fn a_stopped_view_is_not_read_as_empty() {
    let dir = tempfile::tempdir().unwrap();
    let (store, part) = open(dir.path());
    fold(&part, 0, &[1, 2, 3]);
    part.write(&part.checkpoint().unwrap()).unwrap();
    part.reopen(Offset::ZERO).unwrap();
    part.stop();
    store.views().remove_partition(PLACE).unwrap();
    let read = part.read(&Keys::All, &mut Merge::new(definition()).unwrap());
    assert_matches!(read, Err(ViewReadError::Stopped { .. }));
    let audited = part.audit(&mut Merge::new(definition()).unwrap());
    assert_matches!(audited, Err(ViewReadError::Stopped { .. }));
}
