//! Tests view state: checkpoints are atomic, a crash preserves a prefix of them, and corruption is
//! reported.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_core::time::Time;
use alluvium_store::{
    Clock, QuarantinedEvent, Store, StoreError, ViewCheckpoint, ViewPartitionId, ViewStates,
};
use proptest::prelude::*;

use super::fixture::{copy_dir, options};

type Groups = BTreeMap<Vec<u8>, Vec<u8>>;

fn id(view: u64, partition: u32) -> ViewPartitionId {
    ViewPartitionId { view: ViewId(view), partition: PartitionNumber(partition) }
}

fn groups(views: &ViewStates, id: ViewPartitionId) -> Groups {
    let mut found = Groups::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        assert_eq!(found.insert(key.to_vec(), value.to_vec()), None, "a key comes once");
        ControlFlow::Continue(())
    };
    views.scan(id, &[], None, &mut visit).unwrap();
    found
}

fn event(offset: u64) -> QuarantinedEvent {
    let (reason, event) = (format!("event {offset} is odd"), offset.to_string().into_bytes());
    QuarantinedEvent { offset: Offset(offset), reason, event }
}

#[derive(Clone, Debug)]
enum Step {
    Write {
        id: usize,
        ranges: Vec<(Vec<u8>, Option<Vec<u8>>)>,
        deletes: Vec<Vec<u8>>,
        puts: Vec<(Vec<u8>, Vec<u8>)>,
    },
    Remove(usize),
    Flush,
    Reopen,
    Crash,
}

/// Generates keys from a small domain, so that they collide, including the bytes 0x00 and 0xff.
fn key() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(prop_oneof![Just(0_u8), Just(0xff), 0_u8..4], 0..3)
}

fn step() -> impl Strategy<Value = Step> {
    let ranges = prop::collection::vec((key(), prop::option::of(key())), 0..2);
    let puts = prop::collection::vec((key(), prop::collection::vec(any::<u8>(), 0..40)), 0..20);
    let write = (0..IDS.len(), ranges, prop::collection::vec(key(), 0..3), puts)
        .prop_map(|(id, ranges, deletes, puts)| Step::Write { id, ranges, deletes, puts });
    prop_oneof![
        12 => write,
        1 => (0..IDS.len()).prop_map(Step::Remove),
        2 => Just(Step::Flush),
        1 => Just(Step::Reopen),
        2 => Just(Step::Crash),
    ]
}

/// View partitions with adjacent keys, and one at the end of the key space.
const IDS: [(u64, u32); 4] = [(1, 0), (1, 1), (2, 0), (u64::MAX, u32::MAX)];

/// The expected state of each view partition.
type Model = [(Option<u64>, Groups); IDS.len()];

fn stored(views: &ViewStates) -> Model {
    IDS.map(|(view, partition)| {
        let id = id(view, partition);
        let row = views.row(id).unwrap();
        (row.map(|row| u64::from_le_bytes(row.try_into().unwrap())), groups(views, id))
    })
}

fn check_reads(views: &ViewStates, model: &Model) {
    assert_eq!(&stored(views), model);
    let mut ids = vec![];
    for (&(view, partition), (row, groups)) in IDS.iter().zip(model) {
        let id = id(view, partition);
        if row.is_some() || !groups.is_empty() {
            ids.push(id);
        }
        let mut requested: Vec<&[u8]> = groups.keys().map(Vec::as_slice).collect();
        requested.push(&[7, 7, 7]);
        requested.reverse();
        let expected: Vec<_> = requested.iter().map(|key| groups.get(*key).cloned()).collect();
        assert_eq!(views.get(id, &requested).unwrap(), expected);
        let (start, end) = (vec![1], vec![3]);
        let mut found = vec![];
        let mut visit = |key: &[u8], _: &[u8]| {
            found.push(key.to_vec());
            if found.len() < 2 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        views.scan(id, &start, Some(&end), &mut visit).unwrap();
        let expected: Vec<_> =
            groups.range(start..end).map(|(key, _)| key.clone()).take(2).collect();
        assert_eq!(found, expected);
        check_backward_scans(views, id, groups);
    }
    assert_eq!(views.partitions().unwrap(), ids);
}

/// Checks whole, bounded and empty ranges, both to their start and with an early break.
fn check_backward_scans(views: &ViewStates, id: ViewPartitionId, groups: &Groups) {
    let ranges: [(&[u8], Option<&[u8]>); 4] =
        [(&[], None), (&[1], Some(&[3])), (&[], Some(&[0xff])), (&[3], Some(&[1]))];
    for (start, end) in ranges {
        for limit in [2, usize::MAX] {
            let mut found = vec![];
            let mut visit = |key: &[u8], value: &[u8]| {
                found.push((key.to_vec(), value.to_vec()));
                if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            views.scan_back(id, start, end, &mut visit).unwrap();
            let is_within = |key: &[u8]| start <= key && end.is_none_or(|end| key < end);
            let expected = groups.clone().into_iter().rev().filter(|(key, _)| is_within(key));
            assert_eq!(found, expected.take(limit).collect::<Vec<_>>());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24, max_shrink_iters: 64, failure_persistence: None, ..Default::default()
    })]

    #[test]
    fn a_crash_keeps_a_prefix_of_the_checkpoints(steps in prop::collection::vec(step(), 1..40)) {
        let mut dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path(), options()).unwrap();
        // The state after each write, and the index of the last flushed one.
        let mut history: Vec<Model> = vec![Model::default()];
        let mut durable = 0;
        for step in steps {
            let mut model = history.last().unwrap().clone();
            match step {
                Step::Write { id: at, ranges, deletes, puts } => {
                    let (row, groups) = &mut model[at];
                    *row = Some(history.len() as u64);
                    groups.retain(|key, _| !ranges.iter().any(|(start, end)| {
                        start <= key && end.as_ref().is_none_or(|end| key < end)
                    }));
                    groups.retain(|key, _| !deletes.contains(key));
                    groups.extend(puts.iter().cloned());
                    let row = (history.len() as u64).to_le_bytes();
                    let checkpoint = ViewCheckpoint {
                        row: &row, delete_ranges: &ranges, deletes: &deletes, puts: &puts,
                        ..Default::default()
                    };
                    store.views().write(id(IDS[at].0, IDS[at].1), checkpoint).unwrap();
                    history.push(model);
                }
                Step::Remove(at) => {
                    store.views().remove(ViewId(IDS[at].0)).unwrap();
                    for (of, (view, _)) in model.iter_mut().zip(IDS) {
                        if view == IDS[at].0 {
                            *of = Default::default();
                        }
                    }
                    history.push(model);
                    durable = history.len() - 1;
                }
                Step::Flush => {
                    store.views().flush().unwrap();
                    durable = history.len() - 1;
                }
                Step::Reopen => {
                    store.close().unwrap();
                    drop(store);
                    store = Store::open(dir.path(), options()).unwrap();
                    durable = history.len() - 1;
                }
                Step::Crash => {
                    let reported = IDS.map(|(view, partition)| {
                        store.views().durable_row(id(view, partition)).unwrap()
                    });
                    let copy = tempfile::tempdir().unwrap();
                    copy_dir(dir.path(), copy.path());
                    drop(store);
                    dir = copy;
                    store = Store::open(dir.path(), options()).unwrap();
                    let found = stored(&store.views());
                    let survived = history.iter().rposition(|model| *model == found);
                    prop_assert!(survived.is_some(), "not the state after any write: {found:?}");
                    prop_assert!(Some(durable) <= survived, "{durable} <= {survived:?}");
                    for (reported, (row, _)) in reported.iter().zip(&found) {
                        let row = row.map(|row| row.to_le_bytes().to_vec());
                        prop_assert_eq!(reported, &row, "the row reported as durable");
                    }
                    history.truncate(survived.unwrap() + 1);
                    durable = survived.unwrap();
                }
            }
            check_reads(&store.views(), history.last().unwrap());
        }
    }
}

/// A clock that advances one minute per reading.
#[derive(Default)]
struct FastClock(AtomicU64);

impl Clock for FastClock {
    fn now(&self) -> Time {
        Time(0)
    }

    fn elapsed(&self) -> Duration {
        Duration::from_secs(60 * self.0.fetch_add(1, Ordering::Relaxed))
    }
}

#[test]
fn a_checkpoint_becomes_durable_after_a_minute() {
    let mut options = options();
    options.clock = Arc::new(FastClock::default());
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options).unwrap();
    let views = store.views();
    views.write(id(1, 0), ViewCheckpoint { row: b"one", ..Default::default() }).unwrap();
    // The flush runs on a RocksDB background thread.
    while views.durable_row(id(1, 0)).unwrap().is_none() {
        std::thread::yield_now();
    }
    assert_eq!(views.durable_row(id(1, 0)).unwrap().unwrap(), b"one");
}

#[test]
fn an_early_flush_skips_a_memtable_that_is_nearly_empty() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options();
    options.state_memtable_bytes = 8 << 20;
    let store = Store::open(dir.path(), options).unwrap();
    let views = store.views();
    views.write(id(1, 0), ViewCheckpoint { row: b"one", ..Default::default() }).unwrap();
    views.flush_early().unwrap();

    let puts = &[(vec![1], vec![0; 2 << 20])];
    views.write(id(1, 0), ViewCheckpoint { row: b"two", puts, ..Default::default() }).unwrap();
    assert_eq!(views.durable_row(id(1, 0)).unwrap(), None);
    views.flush_early().unwrap();
    while views.durable_row(id(1, 0)).unwrap().is_none() {
        std::thread::yield_now();
    }
    assert_eq!(views.durable_row(id(1, 0)).unwrap().unwrap(), b"two");
}

#[test]
fn the_newest_quarantined_events_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Store::open(dir.path(), options()).unwrap();
    let mut after = 0;
    let check = |views: &ViewStates, after: u64| {
        let rows = views.quarantine(ViewId(1), usize::MAX).unwrap();
        let (one, other): (Vec<_>, Vec<_>) =
            rows.into_iter().partition(|row| row.place == id(1, 0));
        let first = after.saturating_sub(10_000);
        let expected: Vec<_> = (first..after).map(event).collect();
        assert_eq!(one.into_iter().map(|row| row.event).collect::<Vec<_>>(), expected);
        assert_eq!(other.len(), 3, "the other partition is counted by itself");
        let limited = views.quarantine(ViewId(1), 2).unwrap();
        let newest = (after.saturating_sub(2)..after).map(|offset| (id(1, 0), event(offset)));
        let newest = newest.chain((1..3).map(|offset| (id(1, 1), event(offset))));
        let limited: Vec<_> = limited.into_iter().map(|row| (row.place, row.event)).collect();
        assert_eq!(limited, newest.collect::<Vec<_>>(), "the newest of each partition");
    };
    let write = |views: &ViewStates, id, events: std::ops::Range<u64>| {
        let quarantined: Vec<_> = events.map(event).collect();
        let checkpoint =
            ViewCheckpoint { row: b"r", quarantined: &quarantined, ..Default::default() };
        views.write(id, checkpoint).unwrap();
    };
    write(&store.views(), id(1, 1), 0..3);
    for count in [1, 9_998, 1, 1, 500, 0, 12_000, 9_999, 3] {
        write(&store.views(), id(1, 0), after..after + count);
        after += count;
        check(&store.views(), after);
        if count == 500 {
            // A restart discards the cached count and forces a recount.
            store.close().unwrap();
            drop(store);
            store = Store::open(dir.path(), options()).unwrap();
        }
    }
    store.views().remove(ViewId(1)).unwrap();
    assert_eq!(store.views().quarantine(ViewId(1), usize::MAX).unwrap(), []);
    assert_eq!(store.views().partitions().unwrap(), []);
}

/// Writes a view with some groups, and closes the store.
fn stored_groups(dir: &Path) {
    let store = Store::open(dir, options()).unwrap();
    for partition in [0, 1] {
        let puts: Vec<_> = (0_u32..500)
            .map(|n| (n.to_be_bytes().to_vec(), format!("value {n}").into_bytes()))
            .collect();
        let checkpoint = ViewCheckpoint { row: b"row", puts: &puts, ..Default::default() };
        store.views().write(id(5, partition), checkpoint).unwrap();
    }
    store.close().unwrap();
}

/// Returns the stored key of a group of view 5 in partition 1.
fn stored_key(tag: u8, group: &[u8]) -> Vec<u8> {
    [&[tag][..], &5_u64.to_be_bytes(), &1_u32.to_be_bytes(), group].concat()
}

/// Corrupts a stored value by writing to RocksDB directly.
fn tamper(dir: &Path, key: &[u8], change: impl FnOnce(&mut Vec<u8>)) {
    let database = rocksdb::DB::open_default(dir.join("state")).unwrap();
    let mut value = database.get(key).unwrap().expect("the key is documented");
    change(&mut value);
    database.put(key, value).unwrap();
    database.flush().unwrap();
}

fn damage(error: &StoreError) -> (ViewPartitionId, Vec<u8>) {
    assert!(error.is_corruption(), "{error}");
    match error {
        StoreError::CorruptView { id, key, .. } => (*id, key.clone()),
        other => panic!("{other}"),
    }
}

#[test]
fn reports_a_corrupt_group_with_its_key() {
    let group = 123_u32.to_be_bytes();
    // Corrupt the version, the value and the checksum in turn.
    for at in [0, 3, 12] {
        let dir = tempfile::tempdir().unwrap();
        stored_groups(dir.path());
        tamper(dir.path(), &stored_key(b'g', &group), |value| value[at] ^= 0x04);
        let store = Store::open(dir.path(), options()).unwrap();
        let views = store.views();
        let error = views.get(id(5, 1), &[&[0, 0, 0, 1], &group]).unwrap_err();
        assert_eq!(damage(&error), (id(5, 1), group.to_vec()));
        let text = error.to_string();
        assert!(text.contains("of v5 in partition 1") && text.contains("0000007b"), "{text}");
        let mut seen = 0;
        let mut visit = |_: &[u8], _: &[u8]| {
            seen += 1;
            ControlFlow::Continue(())
        };
        let error = views.scan(id(5, 1), &[], None, &mut visit).unwrap_err();
        assert_eq!((damage(&error), seen), ((id(5, 1), group.to_vec()), 123));
        // The other partition is unaffected.
        assert_eq!(views.get(id(5, 0), &[&group]).unwrap()[0].as_deref().unwrap(), b"value 123");
        assert_eq!(groups(&views, id(5, 0)).len(), 500);
    }
}

#[test]
fn detects_a_value_under_the_wrong_key() {
    let dir = tempfile::tempdir().unwrap();
    stored_groups(dir.path());
    let mut other = Vec::new();
    tamper(dir.path(), &stored_key(b'g', &[0, 0, 0, 7]), |value| other.clone_from(value));
    tamper(dir.path(), &stored_key(b'g', &[0, 0, 0, 9]), |value| *value = other);
    let store = Store::open(dir.path(), options()).unwrap();
    let error = store.views().get(id(5, 1), &[&[0, 0, 0, 7], &[0, 0, 0, 9]]).unwrap_err();
    assert_eq!(damage(&error), (id(5, 1), vec![0, 0, 0, 9]));
}

#[test]
fn reports_a_corrupt_progress_row() {
    let dir = tempfile::tempdir().unwrap();
    stored_groups(dir.path());
    tamper(dir.path(), &stored_key(b'v', &[]), |row| row[2] ^= 1);
    let store = Store::open(dir.path(), options()).unwrap();
    for read in [store.views().row(id(5, 1)), store.views().durable_row(id(5, 1))] {
        assert_eq!(damage(&read.unwrap_err()), (id(5, 1), vec![]));
    }
    assert_eq!(store.views().row(id(5, 0)).unwrap().unwrap(), b"row");
}

#[test]
fn attributes_sst_corruption_to_the_view_being_read() {
    let dir = tempfile::tempdir().unwrap();
    stored_groups(dir.path());
    let tables = std::fs::read_dir(dir.path().join("state")).unwrap();
    let tables = tables.map(|entry| entry.unwrap().path());
    for table in tables.filter(|path| path.extension().is_some_and(|end| end == "sst")) {
        let mut bytes = std::fs::read(&table).unwrap();
        // The first block holds the first groups.
        bytes[40] ^= 0x20;
        std::fs::write(&table, bytes).unwrap();
    }
    let store = Store::open(dir.path(), options()).unwrap();
    let error = store.views().get(id(5, 0), &[&[0, 0, 0, 3]]).unwrap_err();
    assert_eq!(damage(&error), (id(5, 0), vec![0, 0, 0, 3]));
    let mut visit = |_: &[u8], _: &[u8]| ControlFlow::Continue(());
    let error = store.views().scan(id(5, 0), &[], None, &mut visit).unwrap_err();
    assert_eq!(damage(&error).0, id(5, 0));
}

#[test]
fn a_cursor_reads_what_separate_scans_read() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let views = store.views();
    let keys = (0..40_u8).filter(|it| it % 3 != 0).flat_map(|it| [[it, 1], [it, 2], [it, 3]]);
    let puts = Vec::from_iter(keys.map(|key| (key.to_vec(), key.to_vec())));
    for id in [id(1, 0), id(1, 1)] {
        views.write(id, ViewCheckpoint { puts: &puts, ..Default::default() }).unwrap();
    }
    views.flush().unwrap();
    let deletes = Vec::from_iter(puts.iter().step_by(4).map(|(key, _)| key.clone()));
    views.write(id(1, 0), ViewCheckpoint { deletes: &deletes, ..Default::default() }).unwrap();
    for (step, limit) in [(1, 9), (1, 1), (2, 2), (7, 9)] {
        let (mut cursor, mut found) = (views.cursor(id(1, 0), None), [Vec::new(), Vec::new()]);
        for first in (0..50).step_by(step) {
            let [mut one, mut other] = found.each_mut().map(|found| {
                let enough = found.len() + limit;
                move |key: &[u8], value: &[u8]| {
                    found.push([key, value].concat());
                    if found.len() < enough {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                }
            });
            cursor.scan(&[first], Some(&[first + 1]), &mut one).unwrap();
            views.scan(id(1, 0), &[first], Some(&[first + 1]), &mut other).unwrap();
        }
        assert!(!found[0].is_empty());
        assert_eq!(found[0], found[1]);
    }
}

#[test]
fn sorted_reads_equal_lookups_in_gaps_dense_ranges_and_deleted_runs() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let (views, key) = (store.views(), |number: u32| number.to_be_bytes().to_vec());
    let stored = (0..20_000).chain((30_000..60_000).step_by(50)).chain(60_000..61_000);
    let puts = Vec::from_iter(stored.map(|number| (key(number), key(number + 1))));
    for id in [id(1, 0), id(1, 1)] {
        views.write(id, ViewCheckpoint { puts: &puts, ..Default::default() }).unwrap();
    }
    views.flush().unwrap();
    let deletes = Vec::from_iter((0..300).chain(5_000..9_000).chain(60_990..61_000).map(key));
    let puts = Vec::from_iter((7_000..7_010).chain(25_000..25_010).map(|it| (key(it), vec![])));
    let changes = ViewCheckpoint { deletes: &deletes, puts: &puts, ..Default::default() };
    views.write(id(1, 0), changes).unwrap();
    for step in [1, 3, 5, 40, 200] {
        let keys = Vec::from_iter((0..70_000).step_by(step).chain([69_999; 2]).map(key));
        let mut keys = Vec::from_iter(keys.iter().map(Vec::as_slice));
        for _order in ["ascending", "descending"] {
            let found = views.get_sorted(id(1, 0), &keys).unwrap();
            assert!(found == views.get(id(1, 0), &keys).unwrap(), "every {step}th key");
            keys.reverse();
        }
    }
}
