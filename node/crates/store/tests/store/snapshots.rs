//! Tests sending and staging snapshots.

use std::assert_matches;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use alluvium_core::ids::{GroupId, Offset, PartitionNumber, SegmentId, Term};
use alluvium_core::replica::{Checkpoint, HardState, Machine, Members, Writes};
use alluvium_store::{
    GroupSnapshot, PartitionLog, SnapshotOffer, Staged, Staging, Store, StoreError, StoreOptions,
};

use super::fixture::{
    CountingMachine, Fixture, GROUP, NODE, check_log, options, segment_files, stream, write,
};

/// A lagging node: a store and a partition log, with the test acting as the replica.
pub struct Follower {
    pub store: Store,
    pub log: Arc<PartitionLog>,
}

impl Follower {
    pub fn open(dir: &Path, options: StoreOptions) -> Follower {
        let store = Store::open(dir, options).unwrap();
        store.create_group(GROUP, &Members::of_voters([NODE])).unwrap();
        let segments = store.load(GROUP).unwrap().segments;
        let (stream, number) = (stream(), PartitionNumber(0));
        let log = PartitionLog::open(&store, GROUP, stream, number, segments).unwrap();
        Follower { store, log }
    }

    pub fn stage(&self, snapshot: &GroupSnapshot) -> Staged {
        let mut staging = self.store.stage(GROUP, snapshot.offer.clone()).unwrap();
        fetch(&mut staging, snapshot, 64 << 10, usize::MAX);
        staging.finish().unwrap()
    }

    pub fn install(&self, snapshot: &GroupSnapshot) {
        let staged = self.stage(snapshot);
        self.store.prepare(&staged, &snapshot.checkpoint).unwrap();
        install(&self.store, &snapshot.checkpoint);
        assert!(staged.is_installed());
        self.log.install(&staged).unwrap();
        check_log(&self.store, &self.log, end_of(&snapshot.checkpoint));
    }
}

/// Fetches up to `pieces_max` chunks of the missing files. Returns true if the transfer is
/// complete.
pub fn fetch(staging: &mut Staging, from: &GroupSnapshot, piece: usize, pieces_max: usize) -> bool {
    let mut pieces = 0;
    for (segment, received) in staging.missing() {
        let file = from.open(segment.id).unwrap();
        let mut at = received;
        while at < segment.file_bytes {
            if pieces == pieces_max {
                return false;
            }
            pieces += 1;
            let mut bytes = vec![0; piece.min(usize::try_from(segment.file_bytes - at).unwrap())];
            let read = file.read_range(at..at + bytes.len() as u64).unwrap();
            bytes.copy_from_slice(&read);
            staging.write(segment.id, at, &bytes).unwrap();
            at += bytes.len() as u64;
        }
    }
    assert_eq!(staging.missing(), []);
    true
}

pub fn install(store: &Store, checkpoint: &Checkpoint) {
    let hard_state = HardState { term: Term(5), vote: None, commit: checkpoint.position.index };
    let (hard_state, install) = (Some(hard_state), Some(checkpoint.clone()));
    let entries = Vec::new();
    write(store, Writes { group: GROUP, step: 0, install, hard_state, entries, must_sync: true });
}

pub fn end_of(checkpoint: &Checkpoint) -> Offset {
    CountingMachine::restore(&checkpoint.state).unwrap().end
}

/// Creates a leader with merging disabled and one segment for each event count in `seals`.
pub fn leader(dir: &Path, seals: &[u64]) -> Fixture {
    let mut options = options();
    options.merge = false;
    let mut fixture = Fixture::open(dir, options).unwrap();
    for &count in seals {
        fixture.append(count);
        fixture.seal().unwrap();
    }
    fixture.wait_idle();
    fixture
}

/// Reopens the node with merging enabled, and waits for the merges.
fn merged(fixture: Fixture) -> Fixture {
    let dir = fixture.store.dir().to_path_buf();
    drop(fixture);
    let fixture = Fixture::open(&dir, options()).unwrap();
    fixture.wait_idle();
    fixture
}

pub fn incoming(store: &Store) -> PathBuf {
    store.dir().join("segments").join(GROUP.0.to_string()).join("incoming")
}

fn reason(error: &StoreError) -> &str {
    match error {
        StoreError::Staging { group, reason } => {
            assert_eq!(*group, GROUP);
            assert!(!error.is_corruption() && !error.is_full());
            reason
        }
        other => panic!("{other}"),
    }
}

#[test]
fn there_is_no_snapshot_before_the_first_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.append(10);
    let error = fixture.store.snapshot(GROUP).unwrap_err();
    assert_matches!(error, StoreError::NoCheckpoint { group: GROUP }, "{error}");
    let error = fixture.store.snapshot(GroupId(99)).unwrap_err();
    assert_matches!(error, StoreError::UnknownGroup { .. }, "{error}");
}

#[test]
fn a_snapshot_is_consistent_and_pins_its_files() {
    let scratch = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(scratch.path(), options()).unwrap();
    for count in [100, 200, 300] {
        fixture.append(count);
        fixture.seal().unwrap();
    }
    fixture.append(7);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    assert_eq!(end_of(&snapshot.checkpoint).0, 600);
    assert_eq!(snapshot.checkpoint.members, Members::of_voters([NODE]));
    let SnapshotOffer { position, start, sealed_end, segments } = &snapshot.offer;
    assert_eq!((*position, start.0, sealed_end.0), (snapshot.checkpoint.position, 0, 600));
    let ranges: Vec<_> = segments.iter().map(|of| (of.first.0, of.end.0)).collect();
    assert_eq!(ranges, [(0, 100), (100, 300), (300, 600)]);
    // The snapshot's segments are merged and then expire.
    fixture.seal().unwrap();
    fixture.wait_idle();
    assert_eq!(fixture.log.view().segments.len(), 1);
    fixture.append(1);
    fixture.seal().unwrap();
    fixture.retain(608);
    fixture.wait_idle();
    assert_eq!(fixture.log.view().segments.len(), 0);
    for segment in segments {
        let mut bytes = Vec::new();
        snapshot.open(segment.id).unwrap().read_to_end(&mut bytes).unwrap();
        assert_eq!(bytes.len() as u64, segment.file_bytes);
        assert_eq!(crc32fast::hash(&bytes), segment.file_crc);
    }
    assert!(snapshot.open(SegmentId(999)).is_err());
    assert_eq!(fixture.files().len(), 3);
    drop(snapshot);
    fixture.check();
    // Retention has deleted all events, but the snapshot still carries the end offset.
    let offer = fixture.store.snapshot(GROUP).unwrap().offer;
    assert_eq!((offer.start.0, offer.sealed_end.0, offer.segments), (608, 608, vec![]));
}

#[test]
fn a_new_replica_receives_the_full_snapshot() {
    let scratch = tempfile::tempdir().unwrap();
    let fixture = leader(&scratch.path().join("leader"), &[3_000, 20, 1]);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let dir = scratch.path().join("follower");
    let follower = Follower::open(&dir, options());
    let before = follower.log.view();
    follower.install(&snapshot);
    assert_eq!((before.end.0, before.segments.len()), (0, 0));
    let metrics = follower.store.metrics();
    assert_eq!(metrics.snapshot_bytes.get(), snapshot.offer.file_bytes());
    assert_eq!(metrics.snapshots_installed.get(), 1);
    let again = follower.store.snapshot(GROUP).unwrap();
    assert_eq!(again.checkpoint, snapshot.checkpoint, "it can serve the snapshot");
    drop((again, before, follower));
    let stored = Store::open(&dir, options()).unwrap().load(GROUP).unwrap();
    assert_eq!(stored.restored.truncated, snapshot.checkpoint.position);
    assert_eq!(stored.restored.entries, []);
    assert_eq!(stored.restored.hard_state.term, Term(5));
    assert_eq!(stored.checkpoint.as_ref(), Some(&snapshot.checkpoint.state));
    drop(stored);
    let mut fixture = Fixture::open(&dir, options()).unwrap();
    fixture.check();
    fixture.append(100);
    fixture.seal().unwrap();
    fixture.wait_idle();
    fixture.check();
    assert_eq!(fixture.replica.machine().end.0, 3_121);
}

#[test]
fn a_transfer_resumes_after_a_restart() {
    let scratch = tempfile::tempdir().unwrap();
    let mut fixture = leader(&scratch.path().join("leader"), &[3_000, 3_000, 3_000, 3_000]);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let dir = scratch.path().join("follower");
    let follower = Follower::open(&dir, options());
    let mut staging = follower.store.stage(GROUP, snapshot.offer.clone()).unwrap();
    let length = usize::try_from(snapshot.offer.segments[0].file_bytes).unwrap();
    let piece = length / 3 + 1;
    assert!(!fetch(&mut staging, &snapshot, piece, 5), "one and a half files");
    let error = staging.finish().unwrap_err();
    assert!(reason(&error).contains("bytes of"), "{error}");
    drop(follower);

    let follower = Follower::open(&dir, options());
    let staging = follower.store.stage(GROUP, snapshot.offer.clone()).unwrap();
    let missing: Vec<_> =
        staging.missing().iter().map(|(of, received)| (of.first.0, *received)).collect();
    assert_eq!(missing, [(3_000, 2 * piece as u64), (6_000, 0), (9_000, 0)]);
    drop(staging);
    // A restart keeps resumable partial files and deletes everything else.
    std::fs::write(incoming(&follower.store).join("nonsense"), "x").unwrap();
    drop(follower);
    let follower = Follower::open(&dir, options());
    let parts = || std::fs::read_dir(incoming(&follower.store)).unwrap().count();
    assert_eq!(parts(), 2);

    // Meanwhile, the leader has a newer snapshot that shares files with the previous one.
    fixture.append(10);
    fixture.seal().unwrap();
    drop(snapshot);
    let mut snapshot = fixture.store.snapshot(GROUP).unwrap();
    follower.install(&snapshot);
    assert!(!incoming(&follower.store).exists());
    assert!(follower.store.metrics().snapshot_bytes.get() < snapshot.offer.file_bytes());

    // A partial file of an obsolete snapshot is deleted when the next transfer starts.
    fixture.append(5_000);
    fixture.seal().unwrap();
    snapshot = fixture.store.snapshot(GROUP).unwrap();
    let mut staging = follower.store.stage(GROUP, snapshot.offer.clone()).unwrap();
    assert!(!fetch(&mut staging, &snapshot, 100, 3));
    drop(staging);
    assert_eq!(parts(), 1);
    fixture = merged(fixture);
    snapshot = fixture.store.snapshot(GROUP).unwrap();
    let staging = follower.store.stage(GROUP, snapshot.offer.clone()).unwrap();
    assert_eq!(staging.missing().len(), 1, "{:?}", snapshot.offer);
    assert_eq!((staging.missing()[0].1, parts()), (0, 0));
    drop(staging);
    follower.install(&snapshot);
}

#[test]
fn rejects_data_that_does_not_match_the_offer() {
    let scratch = tempfile::tempdir().unwrap();
    let fixture = leader(&scratch.path().join("leader"), &[1_000, 1_000]);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let dir = scratch.path().join("follower");
    let follower = Follower::open(&dir, options());
    let mut staging = follower.store.stage(GROUP, snapshot.offer.clone()).unwrap();
    let error = follower.store.stage(GROUP, snapshot.offer.clone()).unwrap_err();
    assert!(reason(&error).contains("another snapshot"), "{error}");
    let [first, second] = &snapshot.offer.segments[..] else { panic!() };
    let mut bytes = Vec::new();
    snapshot.open(first.id).unwrap().read_to_end(&mut bytes).unwrap();

    staging.write(first.id, 0, &bytes[..500]).unwrap();
    for (at, expected) in [(0, "after byte 500"), (499, "after byte 500"), (501, "after byte 500")]
    {
        let error = staging.write(first.id, at, &bytes[..10]).unwrap_err();
        assert!(reason(&error).contains(expected), "{error}");
    }
    let error = staging.write(first.id, 500, &bytes).unwrap_err();
    assert!(reason(&error).contains("bytes, not"), "{error}");
    let error = staging.write(SegmentId(77), 0, &bytes).unwrap_err();
    assert!(reason(&error).contains("not missing"), "{error}");
    // The rejected writes changed nothing.
    assert_eq!(staging.missing()[0].1, 500);
    let wrong: Vec<u8> = bytes[500..].iter().map(|byte| byte ^ 1).collect();
    let error = staging.write(first.id, 500, &wrong).unwrap_err();
    assert!(reason(&error).contains("does not match the offer"), "{error}");
    assert_eq!(staging.missing()[0].1, 0, "it has to be fetched again");
    // Complete the first file and start the second. Then give the second the right length but the
    // wrong contents, as a machine crash could.
    staging.write(first.id, 0, &bytes).unwrap();
    let error = staging.write(first.id, bytes.len() as u64, b"x").unwrap_err();
    assert!(reason(&error).contains("not missing"), "{error}");
    let path = incoming(&follower.store);
    staging.write(second.id, 0, &bytes[..1]).unwrap();
    drop(staging);
    let mut parts: Vec<_> =
        std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()).collect();
    parts.sort();
    std::fs::write(&parts[1], vec![0; usize::try_from(second.file_bytes).unwrap()]).unwrap();
    let staging = follower.store.stage(GROUP, snapshot.offer.clone()).unwrap();
    assert_eq!(staging.missing(), [], "by their lengths");
    let error = staging.finish().unwrap_err();
    assert!(reason(&error).contains("does not match the offer"), "{error}");
    let staging = follower.store.stage(GROUP, snapshot.offer.clone()).unwrap();
    assert_eq!(staging.missing(), [(second.clone(), 0)]);
    drop(staging);
    follower.install(&snapshot);
}

#[test]
fn rejects_an_inconsistent_offer() {
    let scratch = tempfile::tempdir().unwrap();
    let fixture = leader(&scratch.path().join("leader"), &[100, 100, 100]);
    let offer = fixture.store.snapshot(GROUP).unwrap().offer;
    let follower = Follower::open(&scratch.path().join("follower"), options());
    let refused = |change: &dyn Fn(&mut SnapshotOffer), expected: &str| {
        let mut changed = offer.clone();
        change(&mut changed);
        let error = follower.store.stage(GROUP, changed).unwrap_err();
        assert!(reason(&error).contains(expected), "{error}");
    };
    refused(&|offer| drop(offer.segments.remove(1)), "does not follow");
    refused(&|offer| drop(offer.segments.remove(2)), "end at 200, not at 300");
    refused(&|offer| offer.segments.swap(0, 1), "start 0 is not in");
    refused(&|offer| offer.sealed_end = Offset(250), "does not follow");
    refused(&|offer| offer.start = Offset(301), "start 301 is not in");
    refused(&|offer| offer.segments.clear(), "start 0 is not in");
    let nowhere = Offset(u64::MAX);
    refused(&|offer| (offer.start, offer.sealed_end) = (nowhere, nowhere), "is out of range");
    refused(&|offer| offer.segments[1].file_crc ^= 1, "does not match its manifest row");
    refused(&|offer| offer.segments[1].file_bytes += 1, "does not match its manifest row");
    refused(&|offer| offer.segments[1].row = offer.segments[1].row.slice(1..), "the row of");
    let error = follower.store.stage(GroupId(99), offer.clone()).unwrap_err();
    assert_matches!(error, StoreError::UnknownGroup { .. }, "{error}");
    assert_eq!(segment_files(&follower.store), Vec::<PathBuf>::new());
}

#[test]
fn staged_files_can_be_discarded_or_reused() {
    let scratch = tempfile::tempdir().unwrap();
    let mut fixture = leader(&scratch.path().join("leader"), &[200]);
    let follower = Follower::open(&scratch.path().join("follower"), options());
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let staged = follower.stage(&snapshot);
    let error = follower.log.install(&staged).unwrap_err();
    assert!(error.to_string().contains("no checkpoint was installed"), "{error}");
    drop(staged);
    assert_eq!(segment_files(&follower.store).len(), 1, "the store remembers it");
    fixture.append(100);
    fixture.seal().unwrap();
    let next = fixture.store.snapshot(GROUP).unwrap();
    let staging = follower.store.stage(GROUP, next.offer.clone()).unwrap();
    assert_eq!(staging.missing().len(), 1);
    drop(staging);
    drop(follower.stage(&next));
    assert_eq!(segment_files(&follower.store).len(), 2);
    follower.store.unstage(GROUP);
    assert_eq!(segment_files(&follower.store), Vec::<PathBuf>::new());
    // Removing a group also deletes its incoming files.
    drop(follower.stage(&next));
    fixture.append(100);
    fixture.seal().unwrap();
    let third = fixture.store.snapshot(GROUP).unwrap();
    assert!(
        reason(&follower.store.prepare(&follower.stage(&next), &third.checkpoint).unwrap_err())
            .contains("is not staged")
    );
    let offer = third.offer.clone();
    let mut staging = follower.store.stage(GROUP, offer).unwrap();
    let missing = staging.missing().remove(0).0;
    staging.write(missing.id, 0, b"PAR1").unwrap();
    follower.store.remove_group(GROUP).unwrap();
    assert!(staging.write(missing.id, 4, b"more").is_ok() && staging.finish().is_err());
    assert_eq!(segment_files(&follower.store), Vec::<PathBuf>::new());
}

#[test]
fn a_recreated_group_refetches_its_staged_files() {
    let scratch = tempfile::tempdir().unwrap();
    let fixture = leader(&scratch.path().join("leader"), &[200, 100]);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let follower = Follower::open(&scratch.path().join("follower"), options());
    follower.install(&snapshot);
    let staging = follower.store.stage(GROUP, snapshot.offer.clone()).unwrap();
    assert_eq!(staging.missing(), [], "all of it is here");
    let Follower { store, log } = follower;
    store.segment_writer().wait();
    drop(log);
    store.remove_group(GROUP).unwrap();
    // The transfer is unaware of the removal.
    drop(staging.finish());
    store.create_group(GROUP, &Members::of_voters([NODE])).unwrap();
    let staging = store.stage(GROUP, snapshot.offer.clone()).unwrap();
    assert_eq!(staging.missing().len(), 2);
}

#[test]
fn a_snapshot_can_end_inside_a_segment_or_the_tail() {
    let dir = tempfile::tempdir().unwrap();
    let mut leader = leader(&dir.path().join("leader"), &[10]);
    let mut checkpoints = vec![leader.replica.checkpoint()];
    for is_sealed in [false, true, false, false] {
        leader.append(5);
        checkpoints.push(leader.replica.checkpoint());
        if is_sealed {
            leader.seal().unwrap();
        }
    }
    for checkpoint in checkpoints {
        let end = end_of(&checkpoint);
        let snapshot = leader.log.snapshot_before(&leader.log.view(), end, checkpoint).unwrap();
        Follower::open(&dir.path().join(end.0.to_string()), options()).install(&snapshot);
    }
    assert_eq!(leader.files().len(), 2, "the copies are deleted with their snapshots");
}
