//! Writes that a store gets while the next step runs.

use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_dataflow::copies::StateStore;
use alluvium_dataflow::permits::StepPermits;
use alluvium_dataflow::write_behind::WriteBehind;
use alluvium_query::testing::MemStore;
use alluvium_views::dataflow::{Stored, Writes};

fn writes(puts: &[(u8, u8)], deletes: &[u8]) -> Writes {
    Writes {
        puts: puts.iter().map(|(key, value)| (vec![*key], vec![*value])).collect(),
        deletes: deletes.iter().map(|key| vec![*key]).collect(),
        ..Writes::default()
    }
}

/// Returns a store whose second write is begun. That fails unless `writes_left` allows it.
fn begun(writes_left: u64) -> (Arc<MemStore>, Arc<WriteBehind>) {
    let base = Arc::new(MemStore::default());
    base.write(&writes(&[(1, 10), (3, 30), (5, 50)], &[]), &[1]).unwrap();
    base.contents().writes_left = Some(writes_left);
    let store = Arc::new(WriteBehind::new(Arc::<MemStore>::clone(&base)));
    let second = Arc::new(writes(&[(6, 61), (0, 1), (3, 31)], &[5]));
    store.begin(second, vec![2], StepPermits::new(1 << 20, 2).spare().unwrap()).unwrap();
    (base, store)
}

fn values(store: &dyn Stored, start: u8, end: u8) -> Vec<u8> {
    let (mut forward, mut back) = (Vec::new(), Vec::new());
    let scanned = store.cursor(None)(&[start], Some(&[end]), &mut |_, value| {
        forward.push(value[0]);
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    let scanned = store.scan_back(&[start], Some(&[end]), &mut |_, value| {
        back.insert(0, value[0]);
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    assert_eq!(forward, back);
    forward
}

#[tokio::test]
async fn reads_show_the_write_whether_or_not_the_store_has_it() {
    for writes_left in [0, 1] {
        let (_, store) = begun(writes_left);
        for store in [&*store, &*store.snapshot() as &dyn StateStore] {
            assert_eq!(values(store, 0, 9), [1, 10, 31, 61]);
            assert_eq!(values(store, 1, 6), [10, 31]);
            assert_eq!(
                store.get(&[&[1], &[2], &[3], &[5]]).unwrap(),
                [Some(vec![10]), None, Some(vec![31]), None]
            );
            assert_eq!(store.progress(), Ok(Some(vec![2])));
        }
    }
}

#[tokio::test]
async fn a_pending_key_is_found_after_any_other() {
    // The write fails, so only the search can find its keys.
    let base = Arc::new(MemStore::default());
    base.contents().writes_left = Some(0);
    let store = Arc::new(WriteBehind::new(base));
    let is_written = |key: &u8| key % 3 == 1;
    let puts = Vec::from_iter((0..100).filter(is_written).map(|key| (key, key)));
    let permit = StepPermits::new(1 << 20, 2).spare().unwrap();
    store.begin(Arc::new(writes(&puts, &[])), vec![1], permit).unwrap();

    for first in 0..=100 {
        for second in 0..=100 {
            let expected = [first, second].map(|key| puts.contains(&(key, key)).then(|| vec![key]));
            assert_eq!(store.get(&[&[first], &[second]]).unwrap(), expected);
        }
    }
    for stride in 1..40 {
        let mut cursor = store.cursor(None);
        let mut found = Vec::new();
        for key in (0..100).step_by(stride) {
            let scanned = cursor(&[key], Some(&[key + 1]), &mut |key, _| {
                found.push(key[0]);
                ControlFlow::Continue(())
            });
            scanned.unwrap();
        }
        assert_eq!(found, Vec::from_iter((0..100).step_by(stride).filter(is_written)));
    }
}

#[tokio::test]
async fn no_write_follows_one_that_has_failed() {
    let (base, store) = begun(0);
    assert!(store.flush().is_err());
    base.contents().writes_left = None;
    assert!(store.write(&writes(&[(7, 72)], &[]), &[3]).is_err());
    assert_eq!((values(&*store, 0, 9), store.progress()), (vec![10, 30, 50], Ok(Some(vec![1]))));
}
