//! Tests that transferring view state between nodes copies one complete checkpoint or nothing.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_store::{
    QuarantineRow, QuarantinedEvent, Store, StoreError, ViewCheckpoint, ViewChunk, ViewPartitionId,
    ViewStates,
};
use proptest::prelude::*;

use super::fixture::{copy_dir, options};

const ID: ViewPartitionId = ViewPartitionId { view: ViewId(7), partition: PartitionNumber(3) };

/// Returns view partitions with adjacent keys, including other partitions of the same view.
fn neighbours() -> [ViewPartitionId; 4] {
    let id = |view, partition| ViewPartitionId {
        view: ViewId(view),
        partition: PartitionNumber(partition),
    };
    [id(6, u32::MAX), id(7, 2), id(7, 4), id(8, 0)]
}

/// The complete stored state of a view partition.
#[derive(Debug, Default, PartialEq)]
struct StoredState {
    row: Option<Vec<u8>>,
    groups: BTreeMap<Vec<u8>, Vec<u8>>,
    values: Vec<Vec<u8>>,
    quarantined: Vec<QuarantineRow>,
}

fn stored_state(views: &ViewStates, id: ViewPartitionId) -> StoredState {
    let mut groups = BTreeMap::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        groups.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    };
    views.scan(id, &[], None, &mut visit).unwrap();
    let mut values = Vec::new();
    let mut visit = |key: &[u8], _: &[u8]| {
        values.push(key.to_vec());
        ControlFlow::Continue(())
    };
    views.scan_values(id, &[], None, &mut visit).unwrap();
    let mut quarantined = views.quarantine(id.view, usize::MAX).unwrap();
    quarantined.retain(|row| row.place == id);
    StoredState { row: views.row(id).unwrap(), groups, values, quarantined }
}

fn event(offset: u64) -> QuarantinedEvent {
    QuarantinedEvent { offset: Offset(offset), reason: "odd".into(), event: vec![1, 2, 3] }
}

fn fill(views: &ViewStates, id: ViewPartitionId, row: &[u8], puts: &[(Vec<u8>, Vec<u8>)]) {
    let quarantined = [event(4), event(9)];
    let checkpoint = ViewCheckpoint { row, puts, quarantined: &quarantined, ..Default::default() };
    views.write(id, checkpoint).unwrap();
}

fn numbered(count: u32, value_bytes: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let value = |n: u32| vec![n.to_le_bytes()[0]; value_bytes];
    (0..count).map(|n| (n.to_be_bytes().to_vec(), value(n))).collect()
}

fn exported(views: &ViewStates, id: ViewPartitionId) -> Vec<ViewChunk> {
    let mut chunks = Vec::new();
    let mut visit = |chunk| {
        chunks.push(chunk);
        ControlFlow::Continue(())
    };
    assert!(views.export(id, &mut visit).unwrap());
    chunks
}

fn reason(error: &StoreError) -> &str {
    assert!(!error.is_corruption(), "{error}");
    match error {
        StoreError::Import { id, reason } => {
            assert_eq!(*id, ID);
            reason
        }
        other => panic!("{other}"),
    }
}

fn some_groups(max: usize) -> impl Strategy<Value = BTreeMap<Vec<u8>, Vec<u8>>> {
    let bytes = |max| prop::collection::vec(any::<u8>(), 0..max);
    prop::collection::btree_map(bytes(4), bytes(9), 0..max)
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16, max_shrink_iters: 64, failure_persistence: None, ..Default::default()
    })]

    #[test]
    fn an_import_matches_the_export(
        theirs in some_groups(60),
        ours in some_groups(60),
        later in some_groups(9),
        large in 0_usize..3,
    ) {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let sender = Store::open(from.path(), options()).unwrap();
        let receiver = Store::open(to.path(), options()).unwrap();
        let mut theirs: Vec<_> = theirs.into_iter().collect();
        theirs.extend((0..large).map(|n| (vec![9; 5 + n], vec![8; 900 << 10])));
        fill(&sender.views(), ID, b"theirs", &theirs);
        fill(&receiver.views(), ID, b"ours", &ours.into_iter().collect::<Vec<_>>());
        for id in neighbours() {
            for store in [&sender, &receiver] {
                fill(&store.views(), id, b"neighbour", &numbered(3, 5));
            }
        }
        let expected = stored_state(&sender.views(), ID);
        let later: Vec<_> = later.into_iter().collect();
        let mut import = receiver.views().import(ID).unwrap();
        prop_assert_eq!(receiver.views().row(ID).unwrap(), None);
        let mut chunk_count = 0;
        let mut visit = |chunk: ViewChunk| {
            // A concurrent checkpoint does not affect the export.
            let checkpoint = ViewCheckpoint {
                row: b"later", puts: &later, delete_ranges: &[(vec![], None)], ..Default::default()
            };
            sender.views().write(ID, checkpoint).unwrap();
            chunk_count += 1;
            import.write(chunk).unwrap();
            ControlFlow::Continue(())
        };
        prop_assert!(sender.views().export(ID, &mut visit).unwrap());
        prop_assert!(large <= chunk_count + 1 && chunk_count <= large + 1);
        import.finish().unwrap();
        prop_assert_eq!(&stored_state(&receiver.views(), ID), &expected);
        prop_assert_eq!(receiver.views().durable_row(ID).unwrap(), Some(b"theirs".to_vec()));
        for id in neighbours() {
            prop_assert_eq!(stored_state(&receiver.views(), id).row, Some(b"neighbour".to_vec()));
            prop_assert_eq!(stored_state(&receiver.views(), id).groups.len(), 3);
        }
        // The count of quarantined events reflects the imported state.
        let quarantined = [event(11)];
        let checkpoint =
            ViewCheckpoint { row: b"next", quarantined: &quarantined, ..Default::default() };
        receiver.views().write(ID, checkpoint).unwrap();
        prop_assert_eq!(stored_state(&receiver.views(), ID).quarantined.len(), 3);
    }
}

#[test]
fn chunks_fit_into_a_message() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    fill(&store.views(), ID, b"row", &numbered(5_000, 1_000));
    let chunks = exported(&store.views(), ID);
    let mut rows = 0;
    for chunk in &chunks {
        assert_eq!(chunk.preceding, rows);
        rows += chunk.rows.len() as u64;
        let bytes: usize = chunk.rows.iter().map(|(key, value)| key.len() + value.len()).sum();
        assert!(bytes < 1 << 20, "{bytes}");
    }
    assert_eq!(rows, 5_000 + 2 + 1);
    assert_eq!(chunks.len(), 6);
}

#[test]
fn there_is_nothing_to_export_before_the_first_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let mut visit = |_| panic!("nothing is there");
    assert!(!store.views().export(ID, &mut visit).unwrap());
    fill(&store.views(), ID, b"row", &numbered(10, 10));
    let _import = store.views().import(ID).unwrap();
    assert!(!store.views().export(ID, &mut visit).unwrap(), "a partial import is not exported");
    fill(&store.views(), neighbours()[0], b"row", &[]);
    let mut visit = |_| ControlFlow::Break(());
    assert!(!store.views().export(neighbours()[0], &mut visit).unwrap());
}

#[test]
fn rejects_invalid_chunks() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let views = store.views();
    fill(&views, ID, b"row", &numbered(2_000, 1_000));
    fill(&views, neighbours()[1], b"row", &numbered(2_000, 1_000));
    let chunks = exported(&views, ID);
    let others = exported(&views, neighbours()[1]);
    let [first, second, third] = &chunks[..] else { panic!("{}", chunks.len()) };
    let refused = |given: &[&ViewChunk], expected: &str| {
        let mut import = views.import(ID).unwrap();
        let result = given.iter().try_for_each(|chunk| import.write((*chunk).clone()));
        let error = result.and_then(|()| import.finish()).unwrap_err();
        assert!(reason(&error).contains(expected), "{error}");
        assert_eq!(stored_state(&views, ID), StoredState::default(), "nothing is left of it");
    };
    refused(&[second], "comes after 0");
    refused(&[first, third], "comes after");
    refused(&[first, first], "comes after");
    refused(&[first, second], "it ends after");
    refused(&[], "it ends after 0");
    refused(&[&others[0]], "invalid row");
    let with = |change: &dyn Fn(&mut ViewChunk)| {
        let mut changed = first.clone();
        change(&mut changed);
        changed
    };
    refused(&[&with(&|chunk| chunk.rows[17].1[5] ^= 1)], "checksum");
    refused(&[&with(&|chunk| chunk.rows[17].0[15] ^= 1)], "checksum");
    refused(
        &[&with(&|chunk| chunk.rows[17].0[0] = b'z')],
        "its key does not belong to this view partition",
    );
    refused(&[&with(&|chunk| chunk.rows.swap(17, 18))], "not in order");
    let mut import = views.import(ID).unwrap();
    chunks.iter().for_each(|chunk| import.write(chunk.clone()).unwrap());
    import.finish().unwrap();
    assert_eq!(stored_state(&views, ID).groups.len(), 2_000);
}

#[test]
fn a_crash_discards_a_partial_import() {
    let scratch = tempfile::tempdir().unwrap();
    let sender = Store::open(&scratch.path().join("giver"), options()).unwrap();
    fill(&sender.views(), ID, b"theirs", &numbered(3_000, 1_000));
    let chunks = exported(&sender.views(), ID);
    for is_flushed in [false, true] {
        for taken in 0..=chunks.len() {
            let (dir, copy) = (scratch.path().join("taker"), scratch.path().join("copy"));
            let store = Store::open(&dir, options()).unwrap();
            let views = store.views();
            fill(&views, ID, b"ours", &numbered(10, 10));
            fill(&views, neighbours()[1], b"neighbour", &numbered(3, 5));
            views.flush().unwrap();
            let mut import = views.import(ID).unwrap();
            chunks[..taken].iter().for_each(|chunk| import.write(chunk.clone()).unwrap());
            if is_flushed {
                views.flush().unwrap();
            }
            copy_dir(&dir, &copy);
            let crashed = Store::open(&copy, options()).unwrap();
            let found = stored_state(&crashed.views(), ID);
            if is_flushed {
                assert_eq!(found, StoredState::default(), "after {taken} chunks");
                assert_eq!(crashed.views().partitions().unwrap(), [neighbours()[1]]);
            } else {
                assert_eq!((found.row, found.groups.len()), (Some(b"ours".to_vec()), 10));
            }
            drop((import, views, store, crashed));
            for dir in [dir, copy] {
                std::fs::remove_dir_all(dir).unwrap();
            }
        }
    }
}

/// Writes a checkpoint with rows in every key family.
fn fill_all(views: &ViewStates, id: ViewPartitionId) {
    fill(views, id, b"row", &numbered(300, 5_000));
    let values = &[b"a1".to_vec(), b"a2".to_vec(), b"b1".to_vec(), b"c1".to_vec()];
    views.write(id, ViewCheckpoint { row: b"row", values, ..Default::default() }).unwrap();
    let delete_value_ranges = &[(b"b".to_vec(), Some(b"c".to_vec()))];
    views
        .write(id, ViewCheckpoint { row: b"row", delete_value_ranges, ..Default::default() })
        .unwrap();
}

#[test]
fn a_copy_has_all_rows_and_outlives_its_source() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let (views, to) = (store.views(), ViewPartitionId { view: ViewId(9), ..ID });
    fill(&views, to, b"old", &numbered(400, 1));
    assert!(!views.copy(ID, to, &|| false).unwrap());
    assert_eq!(views.row(to).unwrap().unwrap(), b"old");

    fill_all(&views, ID);
    let mut expected = stored_state(&views, ID);
    assert_eq!(expected.values, [b"a1", b"a2", b"c1"]);
    expected.quarantined.iter_mut().for_each(|row| row.place = to);
    assert!(!views.copy(ID, to, &|| true).unwrap(), "a copy that is stopped");
    assert!(views.copy(ID, to, &|| false).unwrap());
    views.remove(ID.view).unwrap();
    assert_eq!(stored_state(&views, ID), StoredState::default());
    assert!(stored_state(&views, to) == expected);
}

#[test]
fn lost_state_stays_marked_until_it_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path(), options()).unwrap();
    let views = store.views();
    fill_all(&views, ID);
    let chunks = exported(&views, ID);
    views.mark_lost(ID).unwrap();
    assert_eq!(stored_state(&views, ID), StoredState::default());
    assert!(!views.export(ID, &mut |_| ControlFlow::Continue(())).unwrap());
    assert_eq!(views.partitions().unwrap(), [ID]);

    // Neither a crash during an import nor its failure hides the loss.
    let mut import = views.import(ID).unwrap();
    import.write(chunks[0].clone()).unwrap();
    views.flush().unwrap();
    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), copy.path());
    let crashed = Store::open(copy.path(), options()).unwrap();
    drop(import);
    for views in [&views, &crashed.views()] {
        assert!(views.is_lost(ID).unwrap());
        assert_eq!(stored_state(views, ID), StoredState::default());
    }

    let mut import = views.import(ID).unwrap();
    chunks.into_iter().for_each(|chunk| import.write(chunk).unwrap());
    import.finish().unwrap();
    assert!(!views.is_lost(ID).unwrap());
    fill(&crashed.views(), ID, b"row", &[]);
    assert!(!crashed.views().is_lost(ID).unwrap());
}
