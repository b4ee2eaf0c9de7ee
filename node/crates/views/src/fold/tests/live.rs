//! Runs random cases and compares them with a replay and with the oracle.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::ids::Offset;
use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{Int64Type, TimestampMicrosecondType};
use proptest::prelude::*;
use proptest::test_runner::{TestError, TestRunner};

use super::Fault;
use super::case::{Event, Shape, batch, events};
use super::oracle::{Oracle, ResultRow};
use super::random::Random;
use crate::fold::{
    Checkpoint, Definition, KeyRange, Keys, Limits, Merge, Progress, StoredError, StoredGroups,
    ViewState, Visit, group_hash,
};

/// The number of cases per run.
const CASES: u32 = 2_000;
pub(super) const START: Offset = Offset(100);
pub(super) const UNLIMITED: Limits = Limits { resident_bytes_max: usize::MAX };

/// An in-memory stand-in for the database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    pub row: Option<Vec<u8>>,
    pub groups: BTreeMap<Vec<u8>, Vec<u8>>,
    pub values: BTreeSet<Vec<u8>>,
    pub quarantined: Vec<(u64, String)>,
}

impl StoredGroups for Stored {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoredError> {
        Ok(keys.iter().map(|&key| self.groups.get(key).cloned()).collect())
    }

    fn scan(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError> {
        let from = self.groups.range(range.start.clone()..);
        for (key, value) in from.take_while(|(key, _)| range.contains(key)) {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan_values(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError> {
        let from = self.values.range(range.start.clone()..);
        let _ = from.take_while(|row| range.contains(row)).try_for_each(|row| visit(row, &[]));
        Ok(())
    }
}

impl Stored {
    pub(super) fn write(&mut self, checkpoint: Checkpoint) {
        for key in &checkpoint.deletes {
            assert!(self.groups.remove(key).is_some(), "what is deleted was stored");
        }
        for range in &checkpoint.delete_ranges {
            self.groups.retain(|key, _| !range.contains(key));
        }
        for range in &checkpoint.delete_value_ranges {
            self.values.retain(|row| !range.contains(row));
            assert!(!checkpoint.values.iter().any(|row| range.contains(row)), "put and deleted");
        }
        self.values.extend(checkpoint.values);
        let puts = checkpoint.puts.len();
        let keys: BTreeSet<_> = checkpoint.puts.iter().map(|(key, _)| key.clone()).collect();
        assert_eq!(keys.len(), puts, "a group is put once");
        assert!(checkpoint.deletes.iter().all(|key| !keys.contains(key)), "put and deleted");
        self.groups.extend(checkpoint.puts);
        self.row = Some(checkpoint.row);
        let quarantined = checkpoint.quarantined.into_iter();
        self.quarantined.extend(quarantined.map(|event| (event.offset.0, event.reason)));
    }
}

/// A view under test, with random batches, checkpoints and restarts.
struct Live {
    random: Random,
    definition: Arc<Definition>,
    limits: Limits,
    state: ViewState,
    stored: Stored,
    fault: Option<Fault>,
}

impl Live {
    fn open(&mut self) {
        let row = self.stored.row.as_deref();
        let definition = Arc::clone(&self.definition);
        self.state = ViewState::open(definition, START, row, self.limits).unwrap();
        self.state.fault = self.fault;
    }

    /// Folds some of the remaining events, and checks that reading ahead predicts the result.
    fn fold(&mut self, events: &[Event]) {
        let next = self.state.progress().next;
        let rest = &events[usize::try_from(next.since(START)).unwrap()..];
        let most = self.random.pick(&[1, 3, 40]);
        let count = 1 + usize::try_from(self.random.below(most)).unwrap();
        let rows = batch(&rest[..count.min(rest.len())]);
        if !self.random.one_in(3) {
            self.state.fold(next, &rows, &self.stored).unwrap();
            return;
        }
        let half = rows.num_rows() / 2;
        let ahead = [
            (next, rows.slice(0, half)),
            (next.advance(half as u64), rows.slice(half, rows.num_rows() - half)),
        ];
        let keys = self.some_keys();
        let mut merge =
            self.random.pick(&[Merge::new, Merge::disjoint])(Arc::clone(&self.definition)).unwrap();
        let predicted = self.state.read_ahead(&ahead, &keys, &self.stored, &mut merge).unwrap();
        self.state.fold(next, &rows, &self.stored).unwrap();
        assert_eq!(result_rows(&merge.finish().unwrap()), read(&self.state, &self.stored, &keys));
        let of = |progress: Progress| (progress.next, progress.watermark, progress.counts);
        assert_eq!(of(predicted), of(self.state.progress()));
    }

    fn some_keys(&mut self) -> Keys {
        let keys: Vec<Vec<u8>> =
            self.stored.groups.keys().filter(|_| self.random.one_in(2)).cloned().collect();
        match (self.random.below(4), keys.first()) {
            (0, Some(start)) => Keys::Range(KeyRange { start: start.clone(), end: None }),
            (1, Some(_)) => Keys::These(keys),
            _ => Keys::All,
        }
    }

    fn checkpoint(&mut self, events: &[Event]) {
        let checkpoint = self.state.checkpoint(&self.stored).unwrap();
        let progress = self.state.progress();
        if self.random.one_in(3) {
            // The fold goes on while the checkpoint is being written.
            self.fold(events);
        }
        if self.random.one_in(8) {
            // Simulate a crash before the checkpoint is written.
            return self.open();
        }
        let before = self.stored.clone();
        self.stored.write(checkpoint);
        if self.random.one_in(3) {
            // A read between the write and `stored` must see each group once.
            let now = read(&self.state, &self.stored, &Keys::All);
            assert_eq!(now, read(&self.state, &before, &Keys::All));
        }
        self.state.stored();
        assert_eq!(progress.groups, self.stored.groups.len() as u64);
        let hashes = self.stored.groups.iter().map(|(key, value)| group_hash(key, value));
        assert_eq!(progress.digest, hashes.fold(0, u128::wrapping_add));
    }

    fn run(&mut self, events: &[Event]) {
        loop {
            let progress = self.state.progress();
            let at = usize::try_from(progress.next.since(START)).unwrap();
            assert_eq!(progress.counts.total(), at as u64, "each event is counted once");
            if at == events.len() {
                return;
            }
            match self.random.below(8) {
                0 => self.checkpoint(events),
                1 if self.random.one_in(3) => self.open(),
                _ => self.fold(events),
            }
        }
    }
}

/// Folds all events in one batch and stores one checkpoint.
pub(super) fn replay(definition: &Arc<Definition>, events: &[Event]) -> Stored {
    let mut stored = Stored::default();
    let mut state = ViewState::open(Arc::clone(definition), START, None, UNLIMITED).unwrap();
    state.fold(START, &batch(events), &stored).unwrap();
    let checkpoint = state.checkpoint(&stored).unwrap();
    stored.write(checkpoint);
    stored
}

pub(super) fn read(state: &ViewState, stored: &Stored, keys: &Keys) -> Vec<ResultRow> {
    let definition = Arc::clone(state.definition());
    let mut merge = Merge::new(Arc::clone(&definition)).unwrap();
    state.read(keys, stored, &mut merge).unwrap();
    let collected = merge.collected();
    let result_rows = result_rows(&merge.finish().unwrap());
    let mut disjoint = Merge::disjoint(Arc::clone(&definition)).unwrap();
    state.read(keys, stored, &mut disjoint).unwrap();
    assert_eq!(super::live::result_rows(&disjoint.finish().unwrap()), result_rows);
    // Groups collected on another node must give the same result.
    for mut merge in
        [Merge::new(Arc::clone(&definition)), Merge::disjoint(definition)].map(Result::unwrap)
    {
        merge.add_collected(keys, &collected).unwrap();
        assert_eq!(super::live::result_rows(&merge.finish().unwrap()), result_rows);
    }
    result_rows
}

pub(super) fn result_rows(batches: &[RecordBatch]) -> Vec<ResultRow> {
    let mut result_rows = Vec::new();
    for batch in batches {
        let column = |name: &str| batch.column_by_name(name);
        let last = batch.num_columns() - 1;
        for row in 0..batch.num_rows() {
            let text = |column: usize| batch.column(column).as_string::<i32>().value(row).into();
            let name = column("name").filter(|names| names.is_valid(row));
            let name = name.map(|names| names.as_string_view().value(row).to_owned());
            let start = column("window").filter(|starts| starts.is_valid(row));
            let start = start.map(|s| s.as_primitive::<TimestampMicrosecondType>().value(row));
            let id = column("id").map(|ids| ids.as_primitive::<Int64Type>().value(row));
            result_rows.push((name, start, id, [text(last - 1), text(last)]));
        }
    }
    result_rows.sort();
    result_rows
}

/// Runs the case for a seed and panics on any mismatch.
pub(super) fn run(seed: u64, fault: Option<Fault>) {
    let mut random = Random(seed);
    let shape = Shape::random(&mut random);
    let events = events(&mut random);
    let definition = shape.definition();
    let limits = Limits { resident_bytes_max: random.pick(&[0, 3_000, usize::MAX]) };
    let state = ViewState::open(Arc::clone(&definition), START, None, limits).unwrap();
    let stored = Stored::default();
    let mut live = Live { random, definition, limits, state, stored, fault };
    live.state.fault = fault;
    live.run(&events);

    let oracle = Oracle::of(&shape, &events);
    assert_eq!(live.state.progress().counts, oracle.counts);
    assert_eq!(live.state.progress().newest, oracle.newest);
    let result = oracle.result();
    assert_eq!(read(&live.state, &live.stored, &Keys::All), result, "{shape:?}");
    read_some(&mut live, &result);

    let checkpoint = live.state.checkpoint(&live.stored).unwrap();
    live.stored.write(checkpoint);
    live.state.stored();
    assert_eq!(read(&live.state, &live.stored, &Keys::All), result);
    assert_eq!(live.stored, replay(&live.definition, &events), "{shape:?}");
    over_partitions(&shape, &events, &mut live.random);
}

/// Checks that point and range reads agree with a full read.
fn read_some(live: &mut Live, result: &[ResultRow]) {
    let order = live.definition.key_order().unwrap();
    if order.is_empty() {
        return;
    }
    let mut merge = Merge::new(Arc::clone(&live.definition)).unwrap();
    live.state.read(&Keys::All, &live.stored, &mut merge).unwrap();
    let mut keys = BTreeMap::new();
    for batch in merge.finish().unwrap() {
        for row in 0..batch.num_rows() {
            let row = batch.slice(row, 1);
            let values: Vec<_> = order.iter().map(|&group| Arc::clone(row.column(group))).collect();
            let key = live.definition.key_of(&values).unwrap();
            keys.insert(key, result_rows(&[row]).remove(0));
        }
    }
    assert_eq!(keys.len(), result.len());
    let random = &mut live.random;
    let some: Vec<Vec<u8>> = keys.keys().filter(|_| random.one_in(3)).cloned().collect();
    let mut expected: Vec<ResultRow> = some.iter().map(|key| keys[key].clone()).collect();
    expected.sort();
    assert_eq!(read(&live.state, &live.stored, &Keys::These(some.clone())), expected);
    if let [start, .., end] = some.as_slice() {
        let range = KeyRange { start: start.clone(), end: Some(end.clone()) };
        let mut expected: Vec<ResultRow> =
            keys.range(start.clone()..end.clone()).map(|(_, result)| result.clone()).collect();
        expected.sort();
        assert_eq!(read(&live.state, &live.stored, &Keys::Range(range)), expected);
    }
}

/// Checks that two partitions give the same groups as one, apart from the order of values, when
/// size limits and retention have no effect.
fn over_partitions(shape: &Shape, events: &[Event], random: &mut Random) {
    let shape = Shape { max: [250, 250], retention: None, ..shape.clone() };
    let definition = shape.definition();
    let parts = events.iter().cloned().partition(|_| random.one_in(2));
    let parts: [Vec<Event>; 2] = parts.into();
    let mut merge = Merge::new(Arc::clone(&definition)).unwrap();
    for part in parts {
        let mut stored = Stored::default();
        let mut state = ViewState::open(Arc::clone(&definition), START, None, UNLIMITED).unwrap();
        state.fold(START, &batch(&part), &stored).unwrap();
        if random.one_in(2) {
            stored.write(state.checkpoint(&stored).unwrap());
            state =
                ViewState::open(Arc::clone(&definition), START, stored.row.as_deref(), UNLIMITED)
                    .unwrap();
        }
        state.read(&Keys::All, &stored, &mut merge).unwrap();
    }
    let sorted = |result_rows: Vec<ResultRow>| {
        let sort = |text: String| {
            let mut values: Vec<&str> = text.split(',').collect();
            values.sort_unstable();
            values.join(",")
        };
        let each = result_rows.into_iter();
        each.map(|(name, start, id, texts)| (name, start, id, texts.map(sort))).collect::<Vec<_>>()
    };
    let together = sorted(result_rows(&merge.finish().unwrap()));
    assert_eq!(together, sorted(Oracle::of(&shape, events).result()), "{shape:?}");
}

#[test]
fn live_folding_matches_replay_and_oracle() {
    let config = ProptestConfig { cases: CASES, failure_persistence: None, ..Default::default() };
    proptest!(config, |(seed in any::<u64>().no_shrink())| run(seed, None));
}

#[test]
fn a_broken_live_path_is_noticed() {
    let config = ProptestConfig { cases: CASES, failure_persistence: None, ..Default::default() };
    let mut runner = TestRunner::new(config);
    let result = runner.run(&any::<u64>().no_shrink(), |seed| {
        run(seed, Some(Fault::ForgetStored));
        Ok(())
    });
    assert_matches!(result, Err(TestError::Fail(..)), "a view that forgets groups passed");
}
