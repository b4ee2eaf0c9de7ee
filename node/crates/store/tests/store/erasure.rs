//! Tests that erased keys of views are in no file of the data directory.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use alluvium_core::ids::{PartitionNumber, ViewId};
use alluvium_store::{Store, ViewCheckpoint, ViewPartitionId};

use super::fixture::options;

/// Texts without repetitions are stored as they are, even in compressed blocks.
const DELETED: &str = "Aq8#vK1&xW5@";
const OF_REMOVED_VIEW: &str = "Jm3%tY7!bR9?";
const KEPT: &str = "Zc2+nF6=dL4~";

fn files_with(path: &Path, text: &str) -> Vec<PathBuf> {
    if let Ok(entries) = path.read_dir() {
        return entries.flatten().flat_map(|entry| files_with(&entry.path(), text)).collect();
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    let is_there = bytes.windows(text.len()).any(|window| window == text.as_bytes());
    Vec::from_iter(is_there.then(|| path.to_path_buf()))
}

#[test]
fn the_first_key_of_a_file_leaves_the_manifest_too() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let views = store.views();
    let place = |view| ViewPartitionId { view: ViewId(view), partition: PartitionNumber(0) };
    for (view, key) in [(1, DELETED), (1, KEPT), (2, OF_REMOVED_VIEW)] {
        let puts = [(key.into(), b"value".to_vec())];
        let checkpoint = ViewCheckpoint { row: b"row", puts: &puts, ..ViewCheckpoint::default() };
        views.write(place(view), checkpoint).unwrap();
        views.flush().unwrap();
    }
    let is_manifest = |path: &PathBuf| path.to_string_lossy().contains("MANIFEST");
    assert!(files_with(dir.path(), DELETED).iter().any(is_manifest), "the search finds nothing");

    let deletes = [DELETED.into()];
    let checkpoint = ViewCheckpoint { row: b"row", deletes: &deletes, ..ViewCheckpoint::default() };
    views.write(place(1), checkpoint).unwrap();
    views.remove(ViewId(2)).unwrap();
    store.erase_deleted(&[ViewId(1)]).unwrap();
    await_erased(dir.path());
    assert!(!files_with(dir.path(), KEPT).is_empty());
}

/// Waits for the threads that unlink the files.
fn await_erased(dir: &Path) {
    let begun = Instant::now();
    loop {
        let left = [DELETED, OF_REMOVED_VIEW].map(|text| files_with(dir, text)).concat();
        if left.is_empty() {
            return;
        }
        assert!(begun.elapsed() < Duration::from_secs(20), "still in {left:?}");
        std::thread::yield_now();
    }
}

#[test]
fn a_snapshot_keeps_a_removed_view_whole_and_its_end_completes_the_erasure() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let views = store.views();
    let place = ViewPartitionId { view: ViewId(1), partition: PartitionNumber(0) };
    let puts = [(OF_REMOVED_VIEW.into(), b"value".to_vec())];
    views
        .write(place, ViewCheckpoint { row: b"row", puts: &puts, ..ViewCheckpoint::default() })
        .unwrap();
    store.erase_deleted(&[place.view]).unwrap();

    let snapshot = views.snapshot(place);
    views.remove(place.view).unwrap();
    store.erase_deleted(&[]).unwrap();
    store.erase_postponed().unwrap();
    assert_eq!(views.row(place).unwrap(), None);
    assert_eq!(snapshot.row(place).unwrap(), Some(b"row".to_vec()));
    assert_eq!(snapshot.get(place, &[&puts[0].0]).unwrap(), [Some(b"value".to_vec())]);

    drop(snapshot);
    store.erase_postponed().unwrap();
    await_erased(dir.path());
}
