//! Tests the buffered writes of view state against a map: reads, snapshots, drains and crashes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_core::ids::{PartitionNumber, ViewId};
use alluvium_store::{GroupWrites, Store, ViewPartitionId, ViewStates};
use proptest::prelude::*;

use super::fixture::{copy_dir, options};

type Groups = BTreeMap<Vec<u8>, Vec<u8>>;

const KEYS: u8 = 24;

/// The groups and the progress row of a view partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Model {
    groups: Groups,
    row: Option<Vec<u8>>,
}

#[derive(Clone, Debug)]
enum Step {
    /// Gives some keys of a view values of these lengths, or deletes them.
    Write(usize, BTreeMap<u8, Option<usize>>),
    Remove(usize),
    Snapshot(usize),
    Drain,
    Flush,
}

fn id(view: usize) -> ViewPartitionId {
    ViewPartitionId { view: ViewId(view as u64 + 1), partition: PartitionNumber(0) }
}

/// Opens a store whose buffer is due at 32 KiB, and passes on writes of over 4 KiB.
fn open(dir: &Path) -> Store {
    let mut options = options();
    options.state_memtable_bytes = 256 << 10;
    Store::open(dir, options).unwrap()
}

fn step() -> impl Strategy<Value = Step> {
    let length = prop_oneof![60 => 0_usize..40, 6 => 1_000_usize..2_000, 1 => Just(5_000)];
    let changes = prop::collection::btree_map(0..KEYS, prop::option::weighted(0.6, length), 0..8);
    prop_oneof![
        60 => (0_usize..2, changes).prop_map(|(view, changes)| Step::Write(view, changes)),
        1 => (0_usize..2).prop_map(Step::Remove),
        4 => (0_usize..2).prop_map(Step::Snapshot),
        3 => Just(Step::Drain),
        1 => Just(Step::Flush),
    ]
}

fn write(
    views: &ViewStates,
    view: usize,
    model: &mut Model,
    changes: impl IntoIterator<Item = (u8, Option<Vec<u8>>)>,
    row: &[u8],
) {
    let (mut puts, mut deletes, mut added) = (Vec::new(), Vec::new(), Vec::new());
    for (key, value) in changes {
        let Some(value) = value else {
            deletes.extend(model.groups.remove(&vec![key]).map(|_| vec![key]));
            continue;
        };
        added.extend(model.groups.insert(vec![key], value.clone()).is_none().then_some(puts.len()));
        puts.push((vec![key], value));
    }
    model.row = Some(row.to_vec());
    let puts = &puts.into_iter().collect();
    let deletes = &deletes.into_iter().collect();
    views.write_buffered(id(view), GroupWrites { row, puts, deletes, added: &added }).unwrap();
}

fn collect(
    scan: impl FnOnce(&mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>),
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    scan(&mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    });
    found
}

fn read(views: &ViewStates, view: usize) -> Model {
    let groups = collect(|visit| views.scan(id(view), &[], None, visit).unwrap());
    Model { groups: groups.into_iter().collect(), row: views.row(id(view)).unwrap() }
}

/// Compares every kind of read with the model.
fn check(views: &ViewStates, view: usize, model: &Model) {
    let id = id(view);
    assert_eq!(read(views, view), *model);
    let keys = Vec::from_iter((0..KEYS).map(|key| [key]));
    let keys = Vec::from_iter(keys.iter().map(|key| &key[..]));
    let values = Vec::from_iter(keys.iter().map(|key| model.groups.get(*key).cloned()));
    assert_eq!(views.get(id, &keys).unwrap(), values);
    assert_eq!(views.get_sorted(id, &keys).unwrap(), values);

    let mut cursor = views.cursor(id, None);
    for (start, end) in [(0, 1), (2, 9), (9, 9), (11, KEYS)] {
        let range = model.groups.range(vec![start]..vec![end]);
        let mut expected = Vec::from_iter(range.map(|(key, value)| (key.clone(), value.clone())));
        let (start, end) = (&[start][..], Some(&[end][..]));
        assert_eq!(collect(|visit| cursor.scan(start, end, visit).unwrap()), expected);
        assert_eq!(collect(|visit| views.scan(id, start, end, visit).unwrap()), expected);
        expected.reverse();
        assert_eq!(collect(|visit| views.scan_back(id, start, end, visit).unwrap()), expected);
    }

    let mut exported = Model::default();
    let is_complete = views.export(id, &mut |chunk| {
        let contents = chunk.contents(id).unwrap();
        exported.groups.extend(contents.groups);
        exported.row = contents.row;
        ControlFlow::Continue(())
    });
    assert_eq!((is_complete.unwrap(), &exported), (model.row.is_some(), model));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn reads_see_all_writes_and_a_crash_keeps_a_prefix(
        steps in prop::collection::vec(step(), 1..200),
    ) {
        let (dir, crashed) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let store = open(dir.path());
        let views = store.views();
        let mut models = [Model::default(), Model::default()];
        let (mut since_flush, mut snapshots) = (vec![models.clone()], Vec::new());
        for (number, step) in (0_u8..).zip(steps) {
            match step {
                Step::Write(view, changes) => {
                    let value = |length: usize| vec![number; length];
                    let changes = changes.into_iter().map(|(key, length)| (key, length.map(value)));
                    write(&views, view, &mut models[view], changes, &[number]);
                }
                Step::Remove(view) => {
                    views.remove_partition(id(view)).unwrap();
                    models[view] = Model::default();
                }
                Step::Snapshot(view) => {
                    snapshots.push((views.snapshot(id(view)), view, models[view].clone()));
                }
                Step::Drain => views.drain().unwrap(),
                Step::Flush => {
                    views.flush().unwrap();
                    since_flush.clear();
                }
            }
            since_flush.push(models.clone());
            (0..2).for_each(|view| check(&views, view, &models[view]));
            let stored = (0..2).filter(|view| models[*view].row.is_some());
            prop_assert_eq!(views.partitions().unwrap(), Vec::from_iter(stored.map(id)));
        }
        snapshots.iter().for_each(|(snapshot, view, model)| check(snapshot, *view, model));

        // Both views are as they were after the same step.
        let copy = crashed.path().join("copy");
        copy_dir(dir.path(), &copy);
        let survivor = open(&copy).views();
        prop_assert!(since_flush.contains(&[read(&survivor, 0), read(&survivor, 1)]));

        store.close().unwrap();
        drop((snapshots, views, store));
        let reopened = open(dir.path()).views();
        prop_assert_eq!([read(&reopened, 0), read(&reopened, 1)], models);
    }
}

/// Each write moves one value to another key, so a mixture of two moments has two values or none.
#[test]
fn a_scan_beside_drains_sees_one_moment() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let (views, mut model, is_done) = (store.views(), Model::default(), AtomicBool::new(false));
    write(&views, 0, &mut model, [(0, Some(vec![0]))], b"");
    std::thread::scope(|scope| {
        let is_running = || !is_done.load(Ordering::Relaxed);
        let views = &views;
        scope.spawn(move || {
            while is_running() {
                views.drain().unwrap();
            }
        });
        scope.spawn(move || {
            while is_running() {
                assert_eq!(read(views, 0).groups.len(), 1);
                assert_eq!(read(&views.snapshot(id(0)), 0).groups.len(), 1);
            }
        });
        for key in (0..KEYS).cycle().take(20_000) {
            write(views, 0, &mut model, [(key, None), ((key + 1) % KEYS, Some(vec![key]))], b"");
        }
        is_done.store(true, Ordering::Relaxed);
    });
    views.drain().unwrap();
    assert_eq!(read(&views, 0), model);
}
