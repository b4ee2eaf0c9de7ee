//! The forks of tables, which let writes go on while a statement waits for a view.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use alluvium_dataflow::copies::StateStore;
use alluvium_dataflow::fork::Forks;
use alluvium_query::testing::MemStore;
use alluvium_views::dataflow::Writes;
use futures::FutureExt;

use crate::world::World;

#[tokio::test]
async fn a_table_is_written_while_a_reader_of_it_waits_for_a_fold() {
    let world = World::new();
    let script = "CREATE TABLE accounts (id BIGINT PRIMARY KEY, balance BIGINT);
        INSERT INTO accounts VALUES (1, 10), (2, 20);
        CREATE STREAM visits (page TEXT);
        CREATE MATERIALIZED VIEW pages AS SELECT page, count(*) AS n FROM visits GROUP BY page;
        INSERT INTO visits VALUES ('home')";
    world.script(script).await;
    let joint = "SELECT id, balance, n FROM accounts, pages ORDER BY id";

    let barrier = world.host.pause_next_fold_read();
    let write = async {
        barrier.wait().await;
        let script = "UPDATE accounts SET balance = balance + 1 WHERE balance > 0;
            DELETE FROM accounts WHERE balance > 20;
            INSERT INTO accounts SELECT id + 2, balance FROM accounts";
        world.script(script).await;
        assert_eq!(world.rows("SELECT * FROM accounts ORDER BY id").await, "1,11\n3,11\n");
        barrier.wait().await;
    };
    let both = Box::pin(futures::future::join(world.rows(joint), write));
    let (read, ()) = tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
    assert_eq!(read, "1,10,1\n2,20,1\n");
    assert_eq!(world.rows(joint).await, "1,11,1\n3,11,1\n");
}

/// Returns writes to the keys 0 and 1. Each base-3 digit of `choice` skips, puts or deletes one.
fn writes(choice: u8, value: u8) -> Writes {
    let mut writes = Writes::default();
    for (key, digit) in [(0, choice % 3), (1, choice / 3)] {
        match digit {
            1 => writes.puts.push((vec![key], vec![value])),
            2 => writes.deletes.push(vec![key]),
            _ => {}
        }
    }
    writes
}

/// Returns the results of some lookups and scans.
fn reads(store: &dyn StateStore) -> Vec<Vec<Option<Vec<u8>>>> {
    let mut reads = vec![store.get(&[&[0], &[1]]).unwrap()];
    for (start, end, limit) in [(0, 2, 9), (0, 2, 1), (0, 1, 9), (1, 2, 9), (1, 0, 9)] {
        let mut found = Vec::new();
        let scanned = store.scan(&[start], Some(&[end]), &mut |key, value| {
            found.push(Some([key, value].concat()));
            if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        scanned.unwrap();
        reads.push(found);
    }
    reads
}

#[test]
fn a_fork_reads_like_a_separate_store() {
    for case in 0..9_u32.pow(4) {
        let [initial, earlier, own, later] = [0_u8, 1, 2, 3]
            .map(|place| writes(u8::try_from(case / 9_u32.pow(place.into()) % 9).unwrap(), place));
        let separate = MemStore::default();
        separate.write(&initial, &[]).unwrap();
        separate.write(&own, &[]).unwrap();

        let base: Arc<dyn StateStore> = Arc::new(MemStore::default());
        base.write(&initial, &[]).unwrap();
        let mut forks = Forks::default();
        let fork = forks.add(Arc::clone(&base));
        let store = fork.store();
        forks.preserve(&earlier).unwrap();
        base.write(&earlier, &[]).unwrap();
        store.write(&own, &[]).unwrap();
        forks.preserve(&later).unwrap();
        base.write(&later, &[]).unwrap();
        assert_eq!(reads(&*store), reads(&separate), "case {case}");

        // A scan that still has the store does not keep the fork open.
        assert_eq!(forks.ended().now_or_never(), None);
        drop(fork);
        assert_eq!(forks.ended().now_or_never(), Some(()));
        assert_eq!(forks.bytes(), 0);
    }
}
