//! Tests the events of a load through seals, restarts and snapshots.

use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};

use alluvium_core::ids::Offset;
use alluvium_store::{PartitionLog, SealStep};

use super::fixture::{Fixture, GROUP, appended_at, check_log, options, rows};
use super::snapshots::{Follower, install};

/// Adds events to the load, and logs an entry so that the next seal has a newer checkpoint.
fn load(fixture: &mut Fixture, offsets: Range<u64>) {
    let first = offsets.start;
    fixture.log.add_to_load(Offset(first), appended_at(first), rows(offsets)).unwrap();
    fixture.append(0);
}

/// Releases the load, which ends at `end`, and moves the state machine there.
fn release(fixture: &mut Fixture, end: u64) {
    fixture.log.release_load(Offset(end)).unwrap();
    fixture.skip_to(end);
}

#[test]
fn a_load_leaves_memory_survives_a_restart_and_appears_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.append(10);
    for first in (10..510).step_by(100) {
        load(&mut fixture, first..first + 100);
        assert_ne!(fixture.log.view().load_bytes, 0);
        fixture.seal().unwrap();
        assert_eq!(fixture.store.metrics().tail_bytes.get(), 0);
    }
    fixture.wait_idle();
    drop(fixture);

    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    load(&mut fixture, 510..520);
    let view = fixture.log.view();
    assert_eq!((view.end, view.segments.len(), view.tail.len()), (Offset(10), 1, 0));
    drop(view);
    release(&mut fixture, 520);

    // No merge may cross the end of the checkpoint, which does not have the release yet.
    fixture.store.segment_writer().merge(&fixture.log);
    fixture.wait_idle();
    fixture.check();
    assert_eq!(fixture.log.view().segments.len(), 6);
    assert!(fixture.log.view().has_ended_load);
    assert_eq!(fixture.store.snapshot(GROUP).unwrap().offer.sealed_end, Offset(10));

    fixture.seal().unwrap();
    fixture.wait_idle();
    assert_eq!(fixture.log.view().segments.len(), 1);
    drop(fixture);
    let fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.wait_idle();
    fixture.check();
    assert_eq!(fixture.log.view().end, Offset(520));
}

#[test]
fn a_discarded_load_frees_its_offsets_and_its_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    load(&mut fixture, 0..100);
    fixture.seal().unwrap();
    load(&mut fixture, 100..200);
    fixture.log.discard_load();
    fixture.append(30);
    fixture.seal().unwrap();
    fixture.wait_idle();
    assert!(!fixture.log.view().has_ended_load);
    fixture.check();
    drop(fixture);
    Fixture::open(dir.path(), options()).unwrap().check();
}

#[test]
fn a_load_can_end_while_it_is_being_sealed() {
    for is_released in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let ending: Arc<Mutex<Weak<PartitionLog>>> = Arc::default();
        let armed = Arc::clone(&ending);
        let mut hooked = options();
        hooked.on_step = Some(Arc::new(move |step| {
            if step != SealStep::CheckpointWritten {
                return;
            }
            let Some(log) = std::mem::take(&mut *armed.lock().unwrap()).upgrade() else { return };
            if is_released { log.release_load(Offset(205)).unwrap() } else { log.discard_load() }
        }));
        let mut fixture = Fixture::open(dir.path(), hooked).unwrap();
        fixture.append(5);
        load(&mut fixture, 5..105);
        fixture.seal().unwrap();
        load(&mut fixture, 105..205);
        *ending.lock().unwrap() = Arc::downgrade(&fixture.log);
        fixture.seal().unwrap();

        // The checkpoint still has the whole load.
        let offer = fixture.store.snapshot(GROUP).unwrap().offer;
        assert_eq!((offer.sealed_end, offer.segments[2].end), (Offset(5), Offset(205)));
        fixture.skip_to(if is_released { 205 } else { 5 });
        fixture.append(3);
        fixture.seal().unwrap();
        fixture.wait_idle();
        fixture.check();
        drop(fixture);
        Fixture::open(dir.path(), options()).unwrap().check();
    }
}

#[test]
fn a_snapshot_has_the_load_unless_it_is_for_a_backup() {
    let scratch = tempfile::tempdir().unwrap();
    let mut leader = Fixture::open(&scratch.path().join("leader"), options()).unwrap();
    let follower = Follower::open(&scratch.path().join("follower"), options());
    leader.append(10);
    for offsets in [10..110, 110..210] {
        load(&mut leader, offsets);
        leader.seal().unwrap();
        let snapshot = leader.store.snapshot(GROUP).unwrap();
        let staged = follower.stage(&snapshot);
        install(&follower.store, &snapshot.checkpoint);
        follower.log.install(&staged).unwrap();
        assert_eq!(follower.log.view().end, Offset(10));
        assert_eq!(snapshot.whole().offer.segments.len(), 1);
    }
    follower.log.release_load(Offset(210)).unwrap();
    check_log(&follower.store, &follower.log, Offset(210));
}
