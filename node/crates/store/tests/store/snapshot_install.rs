//! Tests installing staged snapshots, interleaved with merges, seals and crashes.

use std::assert_matches;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};

use alluvium_core::ids::{Index, Offset, ViewId};
use alluvium_store::{EventReader, SealStep, StoreError};
use proptest::prelude::*;

use super::fixture::{Fixture, GROUP, check_log, copy_dir, options, schema, segment_files};
use super::snapshots::{Follower, end_of, fetch, incoming, install, leader};

#[test]
fn reuses_local_segments() {
    let scratch = tempfile::tempdir().unwrap();
    let mut fixture = leader(&scratch.path().join("leader"), &[500, 400, 300]);
    let dir = scratch.path().join("follower");
    copy_dir(fixture.store.dir(), &dir);
    fixture.append(200);
    fixture.seal().unwrap();
    let snapshot = fixture.store.snapshot(GROUP).unwrap();

    let mut behind = Fixture::open(&dir, options()).unwrap();
    behind.wait_idle();
    let before = behind.log.view();
    let ids: Vec<_> = before.segments.iter().map(|segment| segment.id).collect();
    let mut staging = behind.store.stage(GROUP, snapshot.offer.clone()).unwrap();
    let [(missing, 0)] = &staging.missing()[..] else { panic!("{:?}", staging.missing()) };
    assert_eq!((missing.first.0, missing.end.0), (1_200, 1_400));
    // Meanwhile, the follower seals a fourth segment and merges all four.
    behind.append(50);
    behind.seal().unwrap();
    behind.append(5);
    behind.wait_idle();
    assert_eq!(behind.log.view().segments.len(), 1);
    let merged = behind.log.view();
    fetch(&mut staging, &snapshot, 10_000, usize::MAX);
    let staged = staging.finish().unwrap();
    install(&behind.store, &snapshot.checkpoint);
    // Between the install and its publication, no operation may touch the segments.
    let error = behind.seal().unwrap_err();
    assert_matches!(error, StoreError::Replaced { .. }, "{error}");
    assert_matches!(behind.store.snapshot(GROUP), Err(StoreError::Replaced { .. }));
    behind.retain(1_255);
    behind.store.segment_writer().merge(&behind.log);
    behind.wait_idle();
    assert_eq!(behind.log.view().segments.len(), 1);
    behind.log.install(&staged).unwrap();
    let after = behind.log.view();
    let kept: Vec<_> = after.segments[..3].iter().map(|segment| segment.id).collect();
    assert_eq!(kept, ids, "those that stay keep their ids");
    assert_eq!((after.end.0, after.sealed_end.0, after.tail.len()), (1_400, 1_400, 0));
    // Pinned views remain readable. Dropping them deletes the files that only they reference.
    for view in [&before, &merged] {
        view.segments.iter().for_each(|segment| segment.verify().unwrap());
    }
    drop((before, merged, staged));
    assert_eq!(after.start.0, 1_255, "local retention still applies");
    behind.wait_idle();
    drop(after);
    behind.store.segment_writer().merge(&behind.log);
    behind.wait_idle();
    check_log(&behind.store, &behind.log, Offset(1_400));
    drop(behind);
    let fixture = Fixture::open(&dir, options()).unwrap();
    fixture.wait_idle();
    fixture.check();
    assert_eq!(fixture.replica.machine().end.0, 1_400);
}

#[test]
fn an_install_aborts_a_running_seal() {
    let scratch = tempfile::tempdir().unwrap();
    let fixture = leader(&scratch.path().join("leader"), &[300]);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let dir = scratch.path().join("follower");
    let (paused, is_paused) = mpsc::channel();
    let (resume, resumed) = mpsc::channel::<()>();
    let resumed = Mutex::new(resumed);
    let mut options = options();
    options.on_step = Some(Arc::new(move |step| {
        if step == SealStep::CheckpointWritten {
            paused.send(()).unwrap();
            resumed.lock().unwrap().recv().unwrap();
        }
    }));
    let mut behind = Fixture::open(&dir, options).unwrap();
    behind.append(100);
    let staged = {
        let mut staging = behind.store.stage(GROUP, snapshot.offer.clone()).unwrap();
        fetch(&mut staging, &snapshot, 10_000, usize::MAX);
        staging.finish().unwrap()
    };
    let (store, log) = (behind.store.clone(), Arc::clone(&behind.log));
    std::thread::scope(|scope| {
        let seal = scope.spawn(move || (behind.seal(), behind));
        is_paused.recv().unwrap();
        install(&store, &snapshot.checkpoint);
        log.install(&staged).unwrap();
        resume.send(()).unwrap();
        let (result, behind) = seal.join().unwrap();
        let error = result.unwrap_err();
        assert_matches!(error, StoreError::Replaced { .. }, "{error}");
        drop(behind);
    });
    check_log(&store, &log, Offset(300));
    drop((store, log));
    let fixture = Fixture::open(&dir, super::fixture::options()).unwrap();
    fixture.check();
    assert_eq!(fixture.replica.machine().end.0, 300);
}

#[test]
fn a_replica_can_start_at_the_retention_boundary() {
    let scratch = tempfile::tempdir().unwrap();
    let mut fixture = leader(&scratch.path().join("leader"), &[100, 100, 100]);
    fixture.retain(150);
    fixture.wait_idle();
    let dir = scratch.path().join("follower");
    let follower = Follower::open(&dir, options());
    follower.log.hold(ViewId(1), Offset(0));
    follower.log.hold(ViewId(2), Offset(250));
    follower.install(&fixture.store.snapshot(GROUP).unwrap());
    let view = follower.log.view();
    assert_eq!((view.start.0, view.segments[0].first.0, view.end.0), (150, 100, 300));
    let reader = |next| {
        let columns = Arc::new(schema().project(&[0]).unwrap());
        EventReader::new(Arc::clone(&follower.log), columns, Offset(next)).unwrap()
    };
    match reader(0).next(10).unwrap_err() {
        StoreError::Gone { start, .. } => assert_eq!(start.0, 150),
        other => panic!("{other}"),
    }
    assert_eq!(reader(250).next(1_000).unwrap().unwrap().rows.num_rows(), 50);
    drop(view);
    // Retention deletes all events, and the follower skips ahead too.
    fixture.retain(300);
    fixture.wait_idle();
    fixture.append(1);
    follower.install(&fixture.store.snapshot(GROUP).unwrap());
    assert_eq!((follower.log.view().start.0, follower.log.view().segments.len()), (300, 0));
    drop(follower);
    let mut fixture = Fixture::open(&dir, options()).unwrap();
    fixture.append(10);
    fixture.seal().unwrap();
    fixture.check();
    assert_eq!(fixture.log.view().segments[0].first.0, 300);
}

#[test]
fn a_damaged_segment_is_fetched_again() {
    let scratch = tempfile::tempdir().unwrap();
    let fixture = leader(&scratch.path().join("leader"), &[2_000, 2_000]);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let dir = scratch.path().join("follower");
    copy_dir(fixture.store.dir(), &dir);
    let mut options = options();
    options.verify_after_open = false;
    let follower = Follower::open(&dir, options);
    let path = segment_files(&follower.store).remove(1);
    let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 900).unwrap();
    file.write_all_at(&[byte[0] ^ 8], 900).unwrap();
    let staging = follower.store.stage(GROUP, snapshot.offer.clone()).unwrap();
    assert_eq!(staging.missing(), [(snapshot.offer.segments[1].clone(), 0)]);
    drop(staging);
    assert!(follower.log.damage().is_some());
    follower.install(&snapshot);
    assert_eq!(follower.log.damage(), None);
}

#[test]
fn two_snapshots_in_a_row_end_with_the_second() {
    let scratch = tempfile::tempdir().unwrap();
    let mut fixture = leader(&scratch.path().join("leader"), &[200]);
    let dir = scratch.path().join("follower");
    let follower = Follower::open(&dir, options());
    let first = fixture.store.snapshot(GROUP).unwrap();
    let staged_first = follower.stage(&first);
    install(&follower.store, &first.checkpoint);
    fixture.append(70);
    fixture.seal().unwrap();
    let second = fixture.store.snapshot(GROUP).unwrap();
    let staged_second = follower.stage(&second);
    install(&follower.store, &second.checkpoint);
    follower.log.install(&staged_first).unwrap();
    assert_eq!(follower.log.view().end.0, 200);
    assert_matches!(follower.store.snapshot(GROUP), Err(StoreError::Replaced { .. }));
    follower.log.install(&staged_second).unwrap();
    drop((staged_first, staged_second));
    check_log(&follower.store, &follower.log, Offset(270));
    drop(follower);
    Fixture::open(&dir, options()).unwrap().check();
}

#[test]
fn keeps_files_that_a_later_snapshot_references() {
    let scratch = tempfile::tempdir().unwrap();
    let [path, other_path, dir] =
        ["leader", "other", "follower"].map(|name| scratch.path().join(name));
    let mut fixture = leader(&path, &[200, 100, 100, 100]);
    copy_dir(&path, &other_path);
    copy_dir(&path, &dir);
    // The other node merges the four files that the leader and the follower have.
    let other = Fixture::open(&other_path, options()).unwrap();
    other.wait_idle();
    let first = other.store.snapshot(GROUP).unwrap();
    assert_eq!(first.offer.segments.len(), 1);
    fixture.append(10);
    fixture.seal().unwrap();
    let second = fixture.store.snapshot(GROUP).unwrap();
    assert_eq!(second.offer.segments.len(), 5);

    let mut unmerged = options();
    unmerged.merge = false;
    let follower = Follower::open(&dir, unmerged.clone());
    let staged_first = follower.stage(&first);
    install(&follower.store, &first.checkpoint);
    let staging = follower.store.stage(GROUP, second.offer.clone()).unwrap();
    assert_eq!(staging.missing().len(), 1, "four are in the previous view");
    drop(staging);
    let staged_second = follower.stage(&second);
    install(&follower.store, &second.checkpoint);
    follower.log.install(&staged_first).unwrap();
    assert_eq!(follower.log.view().segments.len(), 1);
    follower.log.install(&staged_second).unwrap();
    drop((staged_first, staged_second));
    check_log(&follower.store, &follower.log, Offset(510));
    drop(follower);
    let fixture = Fixture::open(&dir, unmerged).unwrap();
    assert_eq!(fixture.replica.machine().end.0, 510);
    fixture.check();
}

#[test]
fn two_snapshots_can_be_staged_at_once() {
    let scratch = tempfile::tempdir().unwrap();
    let mut fixture = leader(&scratch.path().join("leader"), &[200]);
    let dir = scratch.path().join("follower");
    let mut behind = Fixture::open(&dir, options()).unwrap();
    let mut taken = Vec::new();
    for _ in 0..3 {
        fixture.append(70);
        fixture.seal().unwrap();
        let snapshot = fixture.store.snapshot(GROUP).unwrap();
        let mut staging = behind.store.stage(GROUP, snapshot.offer.clone()).unwrap();
        assert!(fetch(&mut staging, &snapshot, 10_000, usize::MAX));
        let staged = staging.finish().unwrap();
        behind.store.prepare(&staged, &snapshot.checkpoint).unwrap();
        taken.push((staged, snapshot));
    }
    // A local seal and its cleanup must keep the prepared checkpoints.
    behind.append(30);
    behind.seal().unwrap();
    behind.wait_idle();
    for (staged, snapshot) in &taken[1..] {
        install(&behind.store, &snapshot.checkpoint);
        behind.log.install(staged).unwrap();
    }
    assert!(!taken[0].0.is_installed() && taken[1].0.is_installed());
    drop(taken);
    check_log(&behind.store, &behind.log, Offset(410));
    drop(behind);
    let fixture = Fixture::open(&dir, options()).unwrap();
    assert_eq!(fixture.replica.machine().end.0, 410);
    fixture.wait_idle();
    fixture.check();
}

#[test]
fn installing_an_unstaged_checkpoint_is_fatal() {
    let scratch = tempfile::tempdir().unwrap();
    let fixture = leader(&scratch.path().join("leader"), &[200]);
    let snapshot = fixture.store.snapshot(GROUP).unwrap();
    let (sender, gave_up) = mpsc::channel();
    let mut options = options();
    options.on_fatal = Arc::new(move |reason| sender.send(reason.to_owned()).unwrap());
    let dir = scratch.path().join("follower");
    let follower = Follower::open(&dir, options);
    let staged = follower.stage(&snapshot);
    let mut other = snapshot.checkpoint.clone();
    other.position.index = Index(other.position.index.0 + 1);
    let store = follower.store.clone();
    let installing = std::thread::spawn(move || install(&store, &other));
    let reason = gave_up.recv().unwrap();
    assert!(reason.contains("nothing is staged"), "{reason}");
    assert!(installing.join().is_err(), "the write was not acknowledged");
    assert!(!staged.is_installed());
    drop((staged, follower));
    let fixture = Fixture::open(&dir, super::fixture::options()).unwrap();
    assert_eq!(fixture.replica.machine().end.0, 0, "nothing was written");
    fixture.check();
}

#[test]
fn a_crash_leaves_the_old_state_or_the_new_one() {
    for step in [SealStep::StagedChecked, SealStep::StagedNamed, SealStep::Installed] {
        let scratch = tempfile::tempdir().unwrap();
        let mut fixture = leader(&scratch.path().join("leader"), &[500, 400]);
        let (live, copy) = (scratch.path().join("live"), scratch.path().join("copy"));
        copy_dir(fixture.store.dir(), &live);
        fixture.append(300);
        fixture.seal().unwrap();
        let snapshot = fixture.store.snapshot(GROUP).unwrap();
        let armed = Arc::new(Mutex::new(false));
        let mut stepped = options();
        stepped.merge = false;
        stepped.on_step = Some({
            let (armed, live, copy) = (Arc::clone(&armed), live.clone(), copy.clone());
            Arc::new(move |reached| {
                if reached == step && std::mem::take(&mut *armed.lock().unwrap()) {
                    copy_dir(&live, &copy);
                }
            })
        });
        // The follower has diverged: it has a segment of its own, and a tail that the leader also
        // has.
        let mut behind = Fixture::open(&live, stepped).unwrap();
        behind.append(20);
        behind.seal().unwrap();
        behind.append(6);
        behind.wait_idle();
        let Fixture { store, log, .. } = behind;
        let follower = Follower { store, log };
        *armed.lock().unwrap() = true;
        follower.install(&snapshot);
        assert!(!*armed.lock().unwrap(), "{step:?} was not reached");
        drop(follower);

        let mut options = options();
        options.merge = false;
        let named: BTreeSet<_> = names(&copy.join("segments").join(GROUP.0.to_string()));
        let mut crashed = Fixture::open(&copy, options.clone()).unwrap();
        let expected = if step == SealStep::Installed { 1_200 } else { 926 };
        assert_eq!(crashed.replica.machine().end.0, expected, "{step:?}");
        if step == SealStep::StagedChecked {
            // The fetched files survived the crash.
            let staging = crashed.store.stage(GROUP, snapshot.offer.clone()).unwrap();
            assert_eq!(staging.missing(), []);
            drop(staging.finish().unwrap());
            crashed.store.unstage(GROUP);
        }
        crashed.check();
        crashed.append(10);
        crashed.seal().unwrap();
        let newest = crashed.files().pop().unwrap();
        assert!(!named.contains(newest.file_name().unwrap()), "{step:?}: an id was used again");
        crashed.check();
        drop(crashed);
        Fixture::open(&copy, options).unwrap().check();
    }
}

fn names(dir: &Path) -> BTreeSet<OsString> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect()
}

#[derive(Clone, Debug)]
enum Step {
    Append(u64),
    Seal,
    WaitIdle,
    Retain(prop::sample::Index),
    /// Fetches up to `pieces` chunks of `piece` bytes, and installs the snapshot if it is complete.
    Fetch {
        pieces: usize,
        piece: usize,
    },
    Reopen,
    Crash,
}

fn step() -> impl Strategy<Value = Step> {
    let fetch = (prop_oneof![1_usize..10, Just(usize::MAX)], 1_000_usize..40_000)
        .prop_map(|(pieces, piece)| Step::Fetch { pieces, piece });
    prop_oneof![
        5 => prop_oneof![1_u64..5, 1_u64..300, Just(5_000_u64)].prop_map(Step::Append),
        5 => Just(Step::Seal),
        1 => Just(Step::WaitIdle),
        1 => any::<prop::sample::Index>().prop_map(Step::Retain),
        4 => fetch,
        1 => Just(Step::Reopen),
        1 => Just(Step::Crash),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 12, max_shrink_iters: 64, failure_persistence: None, ..Default::default()
    })]

    #[test]
    fn a_follower_matches_its_last_snapshot(steps in prop::collection::vec(step(), 1..40)) {
        let scratch = tempfile::tempdir().unwrap();
        let mut fixture = Fixture::open(&scratch.path().join("leader"), options()).unwrap();
        let mut dir = scratch.path().join("follower");
        let mut follower = Follower::open(&dir, options());
        let (mut end, mut installed, mut crashes) = (0, 0, 0);
        for step in steps {
            match step {
                Step::Append(count) => {
                    fixture.append(count);
                    end += count;
                }
                Step::Seal => drop(fixture.seal().unwrap()),
                Step::WaitIdle => fixture.wait_idle(),
                Step::Retain(at) => {
                    fixture.retain(at.index(usize::try_from(end).unwrap() + 1) as u64);
                }
                Step::Fetch { pieces, piece } => {
                    let Ok(snapshot) = fixture.store.snapshot(GROUP) else { continue };
                    let position = snapshot.offer.position;
                    if position == follower.store.load(GROUP).unwrap().restored.truncated {
                        continue;
                    }
                    let offer = snapshot.offer.clone();
                    let mut staging = follower.store.stage(GROUP, offer).unwrap();
                    if !fetch(&mut staging, &snapshot, piece, pieces) {
                        continue;
                    }
                    let staged = staging.finish().unwrap();
                    install(&follower.store, &snapshot.checkpoint);
                    follower.log.install(&staged).unwrap();
                    installed = end_of(&snapshot.checkpoint).0;
                    prop_assert!(snapshot.offer.start <= follower.log.view().start);
                    // The follower merges its files independently of the leader.
                    follower.store.segment_writer().merge(&follower.log);
                }
                Step::Reopen => {
                    drop(follower);
                    follower = Follower::open(&dir, options());
                }
                Step::Crash => {
                    follower.store.segment_writer().wait();
                    crashes += 1;
                    let copy = scratch.path().join(format!("follower{crashes}"));
                    copy_dir(&dir, &copy);
                    drop(follower);
                    dir = copy;
                    follower = Follower::open(&dir, options());
                }
            }
            prop_assert_eq!(follower.log.view().end.0, installed);
        }
        follower.store.segment_writer().wait();
        follower.store.unstage(GROUP);
        // Remove partially fetched files, which the check would count as segments.
        let _ = std::fs::remove_dir_all(incoming(&follower.store));
        check_log(&follower.store, &follower.log, Offset(installed));
    }
}
