//! A data directory made from files that lay outside of a node.

use std::io::Read;

use alluvium_core::ids::NodeId;
use alluvium_core::replica::{Checkpoint, Members};
use alluvium_store::{GroupSnapshot, Identity, Restoring, Store, StoreError};

use super::rig::{GROUP, NODE, Rig, options};
use super::snapshots::leader;

/// The files of a snapshot as a backup keeps them.
fn keep(snapshot: &GroupSnapshot) -> Vec<Vec<u8>> {
    let segments = snapshot.offer.segments.iter();
    let kept = segments.map(|segment| {
        let mut bytes = Vec::new();
        snapshot.open(segment.id).unwrap().read_to_end(&mut bytes).unwrap();
        bytes
    });
    kept.collect()
}

/// Takes the group in, each file in pieces.
fn take_in(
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
    restoring.take_in(GROUP, &Checkpoint { members, ..snapshot.checkpoint.clone() })
}

fn identity() -> Identity {
    Identity { cluster_id: 7, node_id: NodeId(1), name: "first".into(), cluster_name: None }
}

#[test]
fn a_partition_goes_on_where_its_backup_stands() {
    let scratch = tempfile::tempdir().unwrap();
    let rig = leader(&scratch.path().join("former"), &[3_000, 200, 1]);
    let snapshot = rig.store.snapshot(GROUP).unwrap();
    let files = keep(&snapshot);
    drop(rig);
    let dir = scratch.path().join("new");
    let restoring = Restoring::begin(&dir, options()).unwrap();
    take_in(&restoring, &snapshot, &files).unwrap();
    restoring.finish(&identity()).unwrap();
    drop(snapshot);
    let mut rig = Rig::open(&dir, options()).unwrap();
    assert_eq!(rig.store.identity().unwrap(), Some(identity()));
    assert_eq!(rig.replica.machine().end.0, 3_201);
    rig.check();
    rig.append(99);
    rig.cut().unwrap();
    rig.settle();
    rig.check();
    let error = Restoring::begin(&dir, options()).unwrap_err();
    assert!(matches!(error, StoreError::NotEmpty { .. }), "{error}");
}

#[test]
fn what_was_interrupted_is_no_data_directory_and_is_begun_anew() {
    let scratch = tempfile::tempdir().unwrap();
    let rig = leader(&scratch.path().join("former"), &[500, 700]);
    let snapshot = rig.store.snapshot(GROUP).unwrap();
    let files = keep(&snapshot);
    let dir = scratch.path().join("new");
    let restoring = Restoring::begin(&dir, options()).unwrap();
    let error = Restoring::begin(&dir, options()).unwrap_err();
    assert!(matches!(error, StoreError::InUse { .. }), "{error}");
    take_in(&restoring, &snapshot, &files).unwrap();
    drop(restoring);
    let store = Store::open(&dir, options()).unwrap();
    let error = store.identity().unwrap_err();
    assert!(matches!(error, StoreError::Unfinished { .. }), "{error}");
    drop(store);
    let restoring = Restoring::begin(&dir, options()).unwrap();
    take_in(&restoring, &snapshot, &files).unwrap();
    restoring.finish(&identity()).unwrap();
    Rig::open(&dir, options()).unwrap().check();
}

#[test]
fn a_damaged_file_is_not_taken() {
    let scratch = tempfile::tempdir().unwrap();
    let rig = leader(&scratch.path().join("former"), &[500, 700]);
    let snapshot = rig.store.snapshot(GROUP).unwrap();
    let mut files = keep(&snapshot);
    let sound = files[1].clone();
    let mut flipped = sound.clone();
    flipped[sound.len() / 2] ^= 1;
    let longer = [&sound[..], &[0]].concat();
    let damaged = [flipped, sound[..sound.len() - 1].to_vec(), longer];
    for (place, bytes) in damaged.into_iter().enumerate() {
        files[1] = bytes;
        let dir = scratch.path().join(format!("new-{place}"));
        let restoring = Restoring::begin(&dir, options()).unwrap();
        let error = take_in(&restoring, &snapshot, &files).unwrap_err();
        assert!(matches!(error, StoreError::Staging { .. }), "{error}");
    }
}
