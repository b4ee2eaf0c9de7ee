//! Large log entries, whose data is in files of their own.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use alluvium_core::ids::{Index, Term};
use alluvium_core::meta::version::ENTRY_FILES;
use alluvium_core::replica::{
    Checkpoint, EntryKind, HardState, LogEntry, LogPosition, Members, Writes,
};
use alluvium_store::{Database, Store, StoreOptions};
use bytes::Bytes;

use super::fixture::{Fixture, GROUP, NODE, copy_dir, options, write};

/// The events of an entry of about a megabyte.
const LARGE: u64 = 10_000;

fn entry_files(dir: &Path) -> Vec<PathBuf> {
    let found = std::fs::read_dir(dir.join("raft/entries")).into_iter().flatten();
    let mut paths = Vec::from_iter(found.map(|entry| entry.unwrap().path()));
    paths.sort();
    paths
}

fn open(dir: &Path, options: StoreOptions) -> Fixture {
    let fixture = Fixture::open(dir, options).unwrap();
    fixture.store.require_version(ENTRY_FILES).unwrap();
    fixture
}

fn large_entries(indexes: std::ops::RangeInclusive<u64>, term: u8) -> Writes {
    let entries = indexes.map(|index| LogEntry {
        index: Index(index),
        term: Term(term.into()),
        kind: EntryKind::Normal,
        context: Bytes::new(),
        data: vec![term; 1 << 20].into(),
    });
    let entries = entries.collect();
    let hard_state = Some(HardState { term: Term(term.into()), ..HardState::default() });
    Writes { group: GROUP, step: 0, install: None, hard_state, entries, must_sync: true }
}

#[test]
fn a_file_outlasts_a_crash_and_goes_with_the_seal_of_its_entry() {
    let dir = tempfile::tempdir().unwrap();
    let crashed = tempfile::tempdir().unwrap();
    let mut fixture = open(dir.path(), options());
    [LARGE, 10, LARGE].into_iter().for_each(|count| fixture.append(count));
    assert_eq!(entry_files(dir.path()).len(), 2);
    copy_dir(dir.path(), crashed.path());
    fixture.seal().unwrap();
    assert_eq!(entry_files(dir.path()).len(), 0);

    // The crash may also have come between the seal and the removal of the files.
    drop(fixture);
    for path in entry_files(crashed.path()) {
        std::fs::copy(&path, dir.path().join(path.strip_prefix(&crashed).unwrap())).unwrap();
    }
    for (dir, file_count) in [(dir.path(), 0), (crashed.path(), 2)] {
        let fixture = open(dir, options());
        assert_eq!(fixture.log.view().end.0, 2 * LARGE + 10);
        fixture.check();
        assert_eq!(entry_files(dir).len(), file_count);
    }
}

#[test]
fn a_directory_that_an_older_release_may_open_has_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.store.require_version(ENTRY_FILES - 1).unwrap();
    fixture.append(LARGE);
    assert_eq!(entry_files(dir.path()).len(), 0);
}

#[test]
fn files_go_with_a_conflicting_suffix_a_snapshot_and_their_replica() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    store.require_version(ENTRY_FILES).unwrap();
    let members = Members::of_voters([NODE]);
    store.create_group(GROUP, &members).unwrap();
    write(&store, large_entries(1..=4, 1));
    write(&store, large_entries(2..=3, 2));
    let expected = [large_entries(1..=1, 1).entries, large_entries(2..=3, 2).entries].concat();
    assert!(store.load(GROUP).unwrap().restored.entries == expected);
    assert_eq!(entry_files(dir.path()).len(), 3);

    let position = LogPosition { index: Index(20), term: Term(3) };
    let install = Some(Checkpoint { position, members, state: vec![0; 8].into() });
    write(&store, Writes { install, ..large_entries(21..=21, 3) });
    assert_eq!(entry_files(dir.path()).len(), 1);

    store.remove_group(GROUP).unwrap();
    assert_eq!(entry_files(dir.path()).len(), 0);
}

#[test]
fn a_changed_or_missing_file_is_damage_to_its_group() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = open(dir.path(), options());
    fixture.append(LARGE);
    let [path] = entry_files(dir.path()).try_into().unwrap();
    let mut data = std::fs::read(&path).unwrap();
    data[500_000] ^= 1;
    std::fs::write(&path, data).unwrap();
    let error = fixture.store.load(GROUP).unwrap_err();
    assert!(error.is_corruption() && error.to_string().contains("checksum"), "{error}");

    std::fs::remove_file(&path).unwrap();
    let error = fixture.store.load(GROUP).unwrap_err();
    assert!(error.is_corruption() && error.to_string().contains("is missing"), "{error}");
}

#[test]
fn a_recovery_keeps_the_entries_before_a_damaged_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = open(dir.path(), options());
    [10, LARGE, 10, LARGE].into_iter().for_each(|count| fixture.append(count));
    assert!(fixture.store.first_damaged_entry(GROUP).unwrap().is_none());
    drop(fixture);
    std::fs::remove_file(&entry_files(dir.path())[0]).unwrap();

    let store = Store::open(dir.path(), options()).unwrap();
    let (first, _) = store.first_damaged_entry(GROUP).unwrap().unwrap();
    store.cut_log(GROUP, first).unwrap();
    assert_eq!(entry_files(dir.path()).len(), 0);
    drop(store);
    let fixture = open(dir.path(), options());
    assert_eq!(fixture.log.view().end.0, 10);
    fixture.check();
}

#[test]
fn the_scrub_finds_a_changed_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture =
        open(dir.path(), StoreOptions { scrub_bytes_per_second: 1 << 30, ..options() });
    fixture.append(LARGE);
    std::fs::write(&entry_files(dir.path())[0], "other data").unwrap();
    let begun = Instant::now();
    while fixture.store.corruption().is_none() && begun.elapsed() < Duration::from_secs(120) {
        std::thread::yield_now();
    }
    assert_eq!(fixture.store.corruption().map(|found| found.database), Some(Database::Log));
}
