//! Tests that corruption is reported and that corrupt data is never served.

use std::os::unix::fs::FileExt;
use std::path::Path;

use alluvium_store::{Store, StoreError};

use super::fixture::{Fixture, GROUP, options};

/// Flips one bit of the byte at `at`.
fn flip(path: &Path, at: u64) {
    let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], at).unwrap();
}

fn sealed(dir: &Path) -> std::path::PathBuf {
    let mut fixture = Fixture::open(dir, options()).unwrap();
    fixture.append(5_000);
    fixture.seal().unwrap();
    fixture.append(5);
    fixture.files().remove(0)
}

fn damage_after_load(dir: &Path) -> String {
    let store = Store::open(dir, options()).unwrap();
    store.load(GROUP).unwrap().segments[0].damage().expect("loading checks the ends").to_string()
}

#[test]
fn a_wrong_length_or_footer_marks_the_segment() {
    let dir = tempfile::tempdir().unwrap();
    let file = sealed(dir.path());
    let name = file.file_name().unwrap().to_str().unwrap();
    let length = file.metadata().unwrap().len();
    let whole = std::fs::read(&file).unwrap();
    // Corrupt the footer, the magic number and the footer length. Then truncate the file by one
    // byte, and to zero.
    for at in [length - 30, length - 1, length - 7] {
        flip(&file, at);
        let error = damage_after_load(dir.path());
        assert!(error.contains(name), "{at}: {error}");
        flip(&file, at);
    }
    for kept in [whole.len() - 1, 0] {
        std::fs::write(&file, &whole[..kept]).unwrap();
        let error = damage_after_load(dir.path());
        assert!(error.contains(name), "{kept}: {error}");
    }
    std::fs::remove_file(&file).unwrap();
    let error = damage_after_load(dir.path());
    assert!(error.contains(name), "{error}");
    std::fs::write(&file, whole).unwrap();
    Fixture::open(dir.path(), options()).unwrap().check();
}

#[test]
fn background_verification_finds_a_corrupt_segment() {
    let dir = tempfile::tempdir().unwrap();
    let file = sealed(dir.path());
    flip(&file, file.metadata().unwrap().len() / 3);
    let fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.wait_idle();
    let damage = fixture.log.damage().expect("the whole file was read once");
    let name = file.file_name().unwrap().to_str().unwrap();
    assert!(damage.contains(name), "{damage}");
    assert_eq!(fixture.store.metrics().segments_corrupt.get(), 1);
    assert!(fixture.log.view().segments[0].verify().unwrap_err().is_corruption());
}

#[test]
fn every_read_verifies_its_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.append(50_000);
    fixture.seal().unwrap();
    fixture.wait_idle();
    let segment = fixture.log.view().segments[0].clone();
    let (file, whole) = (segment.open().unwrap(), std::fs::read(&segment.path).unwrap());
    let length = segment.file_bytes;
    assert!(200_000 < length, "the file has several blocks");
    for at in (0..length).step_by(7_919).chain([length - 1]) {
        flip(&segment.path, at);
        assert!(file.read_range(at..at + 1).unwrap_err().is_corruption(), "{at}");
        assert!(fixture.log.damage().is_some());
        let far = (at + length / 2) % (length - 9);
        assert_eq!(file.read_range(far..far + 9).unwrap(), whole[far as usize..][..9]);
        flip(&segment.path, at);
        segment.verify().unwrap();
        assert_eq!(fixture.log.damage(), None);
    }
    assert!(file.read_range(length - 1..length + 1).is_err());
}

#[test]
fn a_segment_is_rewritten_from_files_with_other_boundaries() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let sealed_in = |dir: &Path, counts: [u64; 3]| {
        let mut fixture = Fixture::open(dir, options()).unwrap();
        for count in counts {
            fixture.append(count);
            fixture.seal().unwrap();
        }
        fixture.wait_idle();
        fixture
    };
    let fixture = sealed_in(dir.path(), [100, 20_000, 100]);
    let peer = sealed_in(other.path(), [9_000, 11_150, 50]);
    let damaged = fixture.log.view().segments[1].clone();
    flip(&damaged.path, 5_000);
    assert!(damaged.verify().is_err());
    let offer = peer.store.snapshot(GROUP).unwrap().offer;
    let sources: Vec<_> = offer.segments.into_iter().zip(peer.files()).collect();
    assert!(fixture.log.repair(&damaged, offer.start, &sources[..1]).is_err());
    assert!(fixture.log.damage().is_some());
    fixture.log.repair(&damaged, offer.start, &sources[..2]).unwrap();
    assert_eq!(fixture.log.damage(), None);
    drop(damaged);
    fixture.check();
    drop(fixture);
    Fixture::open(dir.path(), options()).unwrap().check();
}

/// Copies the directory as a crash would leave it, with the sync count after `acknowledged` of 20
/// appends. Returns the WAL and the position of each append in it.
fn crash_image(dir: &Path, image: &Path, acknowledged: usize) -> (std::path::PathBuf, Vec<u64>) {
    let mut fixture = Fixture::open(dir, options()).unwrap();
    let (mut starts, mut witness) = (Vec::new(), Vec::new());
    for number in 1..=20 {
        starts.push(newest_log_file(&dir.join("raft")).metadata().unwrap().len());
        fixture.append(if number == 20 { 2_000 } else { 10 });
        if number == acknowledged {
            witness = std::fs::read(dir.join("synced")).unwrap();
        }
    }
    for name in ["raft", "state"] {
        super::fixture::copy_dir(&dir.join(name), &image.join(name));
    }
    std::fs::write(image.join("synced"), witness).unwrap();
    (newest_log_file(&image.join("raft")), starts)
}

#[test]
fn an_unacknowledged_write_with_a_zero_page_is_dropped() {
    let (dir, image) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (wal, starts) = crash_image(dir.path(), image.path(), 19);
    let file = std::fs::File::options().write(true).open(wal).unwrap();
    file.write_all_at(&[0; 4_096], (starts[19] + 100).next_multiple_of(4_096)).unwrap();
    let fixture = Fixture::open(image.path(), options()).unwrap();
    assert_eq!((fixture.replica.machine().end.0, fixture.store.lost_writes()), (190, 0));
}

#[test]
fn acknowledged_writes_are_lost_only_with_consent() {
    let (dir, image) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (wal, starts) = crash_image(dir.path(), image.path(), 20);
    // A log that ends early looks like a torn write to RocksDB.
    std::fs::File::options().write(true).open(wal).unwrap().set_len(starts[15] + 9).unwrap();
    for _ in 0..2 {
        let error = Store::open(image.path(), options()).unwrap_err();
        assert!(error.is_corruption() && error.to_string().contains("last 5 synced"), "{error}");
    }
    let mut options = options();
    options.lost_writes_max = 5;
    let fixture = Fixture::open(image.path(), options).unwrap();
    assert_eq!((fixture.replica.machine().end.0, fixture.store.lost_writes()), (150, 5));
}

#[test]
fn a_damaged_segment_is_not_merged() {
    let mut options = options();
    options.verify_after_open = false;
    let dir = tempfile::tempdir().unwrap();
    let file = sealed(dir.path());
    flip(&file, file.metadata().unwrap().len() / 3);
    let mut fixture = Fixture::open(dir.path(), options).unwrap();
    for _ in 0..3 {
        fixture.append(10);
        fixture.seal().unwrap();
    }
    fixture.wait_idle();
    assert!(fixture.log.damage().is_some());
    assert_eq!(fixture.log.view().segments.len(), 4);
}

#[test]
fn a_file_with_fewer_rows_is_an_error_not_fewer_rows() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.append(100);
    fixture.seal().unwrap();
    fixture.append(50);
    fixture.seal().unwrap();
    fixture.wait_idle();
    let view = fixture.log.view();
    let [long, short] = &view.segments[..] else { panic!("{view:?}") };
    std::fs::copy(&short.path, &long.path).unwrap();
    let read = long
        .read(&crate::fixture::layout())
        .and_then(|rows| rows.collect::<Result<Vec<_>, StoreError>>());
    assert!(read.unwrap_err().is_corruption());
}

#[test]
fn a_torn_last_write_is_dropped_and_damage_before_it_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    for _ in 0..20 {
        fixture.append(100);
    }
    let copy = dir.path().join("copy");
    super::fixture::copy_dir(&dir.path().join("raft"), &copy.join("raft"));
    super::fixture::copy_dir(&dir.path().join("state"), &copy.join("state"));
    drop(fixture);
    let wal = newest_log_file(&copy.join("raft"));
    let length = wal.metadata().unwrap().len();
    std::fs::File::options().write(true).open(&wal).unwrap().set_len(length - 100).unwrap();
    let fixture = Fixture::open(&copy, options()).unwrap();
    fixture.check();
    assert_eq!(fixture.replica.machine().end.0, 1_900, "the torn append is the only one missing");
    drop(fixture);

    let other = dir.path().join("other");
    super::fixture::copy_dir(&copy.join("state"), &other.join("state"));
    let mut fixture = Fixture::open(&other, options()).unwrap();
    for _ in 0..20 {
        fixture.append(100);
    }
    let damaged = dir.path().join("damaged");
    super::fixture::copy_dir(&other.join("raft"), &damaged.join("raft"));
    drop(fixture);
    let wal = newest_log_file(&damaged.join("raft"));
    flip(&wal, wal.metadata().unwrap().len() / 2);
    let opened = Store::open(&damaged, options());
    assert!(opened.is_err(), "damage in the middle is not a torn end");
}

fn newest_log_file(raft: &Path) -> std::path::PathBuf {
    let files = std::fs::read_dir(raft).unwrap().map(|entry| entry.unwrap().path());
    let log = |path: &std::path::PathBuf| path.extension().is_some_and(|end| end == "log");
    files.filter(log).max().unwrap()
}

#[test]
fn a_failed_seal_keeps_the_tail() {
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options()).unwrap();
    fixture.append(100);
    // A file in place of the segment directory makes every file creation fail.
    let folder = dir.path().join("segments").join(GROUP.0.to_string());
    std::fs::write(&folder, b"in the way").unwrap();
    assert!(fixture.seal().is_err());
    assert_eq!(fixture.store.metrics().seals_failed.get(), 1);
    assert_eq!(fixture.log.view().sealed_end.0, 0);
    fixture.append(1);
    std::fs::remove_file(&folder).unwrap();
    fixture.seal().unwrap();
    fixture.check();
    assert_eq!(fixture.log.view().sealed_end.0, 101);
}

#[test]
fn sealing_continues_below_the_reserve() {
    let mut options = options();
    options.reserve_bytes = Some(u64::MAX);
    let dir = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::open(dir.path(), options).unwrap();
    assert!(!fixture.store.has_space());
    // Sealing must still work, because it frees log space.
    fixture.append(10);
    fixture.seal().unwrap();
    fixture.check();
}
