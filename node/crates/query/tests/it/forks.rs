//! A statement reads tables and views at one cut, and stops none of them while it waits for a fold.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use alluvium_dataflow::copies::StateStore;
use alluvium_dataflow::fork::Fork;
use alluvium_query::testing::MemStore;
use alluvium_views::dataflow::Writes;
use tokio::sync::Semaphore;

use crate::world::World;

const JOINT: &str = "SELECT (SELECT sum(balance) FROM accounts), (SELECT sum(balance) FROM owned),
    (SELECT total FROM bank), n FROM pages";

async fn bank() -> World {
    let world = World::new();
    let script = "CREATE TABLE accounts (id BIGINT PRIMARY KEY, owner BIGINT, balance BIGINT);
        CREATE STREAM owners (owner BIGINT);
        CREATE STREAM visits (page TEXT);
        CREATE MATERIALIZED VIEW pages AS SELECT page, count(*) AS n FROM visits GROUP BY page;
        CREATE MATERIALIZED VIEW owned AS SELECT id, balance FROM accounts JOIN owners USING (owner);
        CREATE MATERIALIZED VIEW bank WITH (dataflow = true) AS
            SELECT sum(balance) AS total FROM owned;
        INSERT INTO accounts VALUES (1, 7, 10), (2, 7, 20);
        INSERT INTO owners VALUES (7);
        INSERT INTO visits VALUES ('home')";
    world.script(script).await;
    world
}

/// Returns the result of a statement that waits for its fold while `meanwhile` runs.
async fn read_around(world: &World, query: &str, meanwhile: impl Future<Output = ()>) -> String {
    let barrier = world.host.pause_next_fold_read();
    let write = async {
        barrier.wait().await;
        meanwhile.await;
        barrier.wait().await;
    };
    let both = Box::pin(futures::future::join(world.rows(query), write));
    tokio::time::timeout(Duration::from_secs(60), both).await.unwrap().0
}

#[tokio::test]
async fn tables_and_views_go_on_while_a_reader_of_them_waits_for_a_fold() {
    let world = bank().await;
    let meanwhile = async {
        let script = "UPDATE accounts SET balance = balance + 1 WHERE balance > 0;
            DELETE FROM accounts WHERE balance > 20;
            INSERT INTO accounts SELECT id + 2, owner, balance FROM accounts";
        world.script(script).await;
        assert_eq!(
            world.rows("SELECT id, balance FROM accounts ORDER BY id").await,
            "1,11\n3,11\n"
        );
        assert_eq!(world.rows("TABLE bank").await, "22\n");
    };
    assert_eq!(read_around(&world, JOINT, Box::pin(meanwhile)).await, "30,30,30,1\n");
    assert_eq!(world.rows(JOINT).await, "22,22,22,1\n");
}

#[tokio::test]
async fn a_statement_whose_fork_has_no_memory_begins_again() {
    // The first cut has the visit and lacks the update. The copy has had both, so only a fork can
    // reach that cut. A second attempt sees the update.
    for (fork_bytes, expected) in [(1 << 20, "60,30,2\n"), (0, "62,31,2\n")] {
        let world = bank().await;
        let script = "CREATE MATERIALIZED VIEW visited AS
            SELECT balance FROM accounts JOIN visits ON owner = length(page) + 3";
        world.script(script).await;
        world.host.restart_dataflows_with(|dataflows| dataflows.with_fork_bytes(fork_bytes));
        let meanwhile = async {
            world.script("INSERT INTO visits VALUES ('home')").await;
            world.script("UPDATE accounts SET balance = 11 WHERE id = 1").await;
            assert_eq!(world.rows("SELECT sum(balance) FROM visited").await, "62\n");
        };
        let query = "SELECT (SELECT sum(balance) FROM visited), total, n FROM bank, pages";
        assert_eq!(read_around(&world, query, Box::pin(meanwhile)).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_readers_and_writers_agree_even_if_forks_have_no_memory() {
    for fork_bytes in [1 << 20, 0] {
        let world = bank().await;
        world.host.restart_dataflows_with(|dataflows| dataflows.with_fork_bytes(fork_bytes));
        let write = async {
            for _ in 0..60 {
                world.script("UPDATE accounts SET balance = balance + 1 WHERE id = 1").await;
                world.rows("TABLE bank").await;
            }
        };
        let read = async {
            for _ in 0..30 {
                let query = "SELECT total - (SELECT sum(balance) FROM owned), n FROM bank, pages";
                assert_eq!(world.rows(query).await, "0,1\n");
            }
        };
        Box::pin(futures::future::join(write, read)).await;
        assert_eq!(world.rows(JOINT).await, "90,90,90,1\n");
    }
}

/// Returns writes to the keys 0 and 1. Each base-3 digit of `choice` skips, puts or deletes one.
fn writes(choice: u8, value: u8) -> Writes {
    let mut writes = Writes::default();
    for (key, digit) in [(0, choice % 3), (1, choice / 3)] {
        match digit {
            1 => writes.puts.push(&[key], &[value]),
            2 => writes.deletes.push(&[key]),
            _ => {}
        }
    }
    writes
}

/// Returns the results of some lookups and scans.
fn reads(store: &dyn StateStore) -> Vec<Vec<Option<Vec<u8>>>> {
    let mut reads = vec![store.get(&[&[0], &[1]]).unwrap()];
    for (start, end, limit) in [(0, 2, 9), (0, 2, 1), (0, 1, 9), (1, 2, 9), (1, 0, 9)] {
        for scan in [<dyn StateStore>::scan, <dyn StateStore>::scan_back] {
            let mut found = Vec::new();
            let scanned = scan(store, &[start], Some(&[end]), &mut |key, value| {
                found.push(Some([key, value].concat()));
                if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            scanned.unwrap();
            reads.push(found);
        }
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
        let fork = Fork::new(base.snapshot(), Arc::new(Semaphore::new(1_000)));
        base.write(&earlier, &[]).unwrap();
        fork.write(&own, &[]).unwrap();
        let snapshot = fork.snapshot();
        fork.write(&later, &[]).unwrap();
        assert_eq!(reads(&*snapshot), reads(&separate), "case {case}");
    }
}

#[test]
fn forks_share_one_budget_and_return_it() {
    let budget = Arc::new(Semaphore::new(150));
    let [first, second] =
        [(); 2].map(|()| Fork::new(MemStore::default().snapshot(), Arc::clone(&budget)));
    first.write(&writes(1, 0), &[]).unwrap();
    second.write(&writes(1, 0), &[]).unwrap_err();
    drop(first);
    second.write(&writes(1, 0), &[]).unwrap();
}
