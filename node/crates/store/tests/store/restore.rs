//! Tests restoring a data directory from backup files.

use std::assert_matches;
use std::io::Read;

use alluvium_core::ids::NodeId;
use alluvium_core::replica::{Checkpoint, Members};
use alluvium_store::{GroupSnapshot, Identity, Restoring, Store, StoreError};

use super::fixture::{Fixture, GROUP, NODE, options};
use super::snapshots::leader;

/// Reads the files of a snapshot, as a backup would store them.
fn read_files(snapshot: &GroupSnapshot) -> Vec<Vec<u8>> {
    let segments = snapshot.offer.segments.iter();
    let kept = segments.map(|segment| {
        let mut bytes = Vec::new();
        snapshot.open(segment.id).unwrap().read_to_end(&mut bytes).unwrap();
        bytes
    });
    kept.collect()
}

/// Restores the group, writing each file in chunks.
fn restore(
    restoring: &Restoring,
    snapshot: &GroupSnapshot,
    files: &[Vec<u8>],
) -> Result<(), StoreError> {
    let members = Members::of_voters([NODE]);
    let mut staging = restoring.stage(GROUP, &members, snapshot.offer.clone())?;
    for (segment, bytes) in snapshot.offer.segments.iter().zip(files) {
        let mut at = 0;
        for piece in bytes.chunks(1_000) {
            staging.write(segment.id, at, piece)?;
            at += piece.len() as u64;
        }
    }
    staging.finish()?;
    restoring.install(GROUP, &Checkpoint { members, ..snapshot.checkpoint.clone() })
}

fn identity() -> Identity {
    Identity { cluster_id: 7, node_id: NodeId(1), name: "first".into(), cluster_name: None }
}

#[test]
fn a_restored_partition_continues_from_the_backup() {
    let scratch = tempfile::tempdir().unwrap();
    let fixture = leader(&scratch.path().join("former"), &[3_000, 200, 1]);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let files = read_files(&snapshot);
    drop(fixture);
    let dir = scratch.path().join("new");
    let restoring = Restoring::begin(&dir, options()).unwrap();
    restore(&restoring, &snapshot, &files).unwrap();
    restoring.finish(&identity()).unwrap();
    drop(snapshot);
    let mut fixture = Fixture::open(&dir, options()).unwrap();
    assert_eq!(fixture.store.identity().unwrap(), Some(identity()));
    assert_eq!(fixture.replica.machine().end.0, 3_201);
    fixture.check();
    fixture.append(99);
    fixture.seal().unwrap();
    fixture.wait_idle();
    fixture.check();
    let error = Restoring::begin(&dir, options()).unwrap_err();
    assert_matches!(error, StoreError::NotEmpty { .. }, "{error}");
}

#[test]
fn an_interrupted_restore_is_unusable_and_can_be_rerun() {
    let scratch = tempfile::tempdir().unwrap();
    let fixture = leader(&scratch.path().join("former"), &[500, 700]);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let files = read_files(&snapshot);
    let dir = scratch.path().join("new");
    let restoring = Restoring::begin(&dir, options()).unwrap();
    let error = Restoring::begin(&dir, options()).unwrap_err();
    assert_matches!(error, StoreError::InUse { .. }, "{error}");
    restore(&restoring, &snapshot, &files).unwrap();
    drop(restoring);
    let store = Store::open(&dir, options()).unwrap();
    let error = store.identity().unwrap_err();
    assert_matches!(error, StoreError::Unfinished { .. }, "{error}");
    drop(store);
    let restoring = Restoring::begin(&dir, options()).unwrap();
    restore(&restoring, &snapshot, &files).unwrap();
    restoring.finish(&identity()).unwrap();
    Fixture::open(&dir, options()).unwrap().check();
}

#[test]
fn rejects_a_corrupt_file() {
    let scratch = tempfile::tempdir().unwrap();
    let fixture = leader(&scratch.path().join("former"), &[500, 700]);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let mut files = read_files(&snapshot);
    let sound = files[1].clone();
    let mut flipped = sound.clone();
    flipped[sound.len() / 2] ^= 1;
    let longer = [&sound[..], &[0]].concat();
    let damaged = [flipped, sound[..sound.len() - 1].to_vec(), longer];
    for (index, bytes) in damaged.into_iter().enumerate() {
        files[1] = bytes;
        let dir = scratch.path().join(format!("new-{index}"));
        let restoring = Restoring::begin(&dir, options()).unwrap();
        let error = restore(&restoring, &snapshot, &files).unwrap_err();
        assert_matches!(error, StoreError::Staging { .. }, "{error}");
    }
}
