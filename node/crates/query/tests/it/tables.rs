//! Tables: statements that change rows, concurrent writers, and compaction of the log.

use std::collections::BTreeMap;

use alluvium_core::time::Time;
use alluvium_query::ErrorKind::{InvalidArgument, NotFound, Unsupported};
use alluvium_query::host::CatalogHost;
use futures::future::join_all;

use crate::view_properties::Rng;
use crate::world::World;

const ACCOUNTS: &str = "SELECT * FROM accounts ORDER BY id";

async fn bank() -> World {
    let world = World::new();
    let script = "CREATE TABLE accounts (id BIGINT PRIMARY KEY, owner TEXT NOT NULL DEFAULT 'bank',
            balance BIGINT) WITH (partitions = 3);
        INSERT INTO accounts VALUES (1, 'ann', 10), (2, 'bob', 20), (3, 'cy', NULL)";
    world.script(script).await;
    world
}

async fn tag(world: &World, sql: &str) -> String {
    world.run(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}")).tag.to_string()
}

/// Takes one step in the compaction of a table. If `is_late`, its history has passed.
pub async fn compact(world: &World, name: &str, is_late: bool) {
    let table = world.host.catalog()[name].clone();
    let partitions =
        world.host.frontier(name).unwrap().0.iter().map(|it| *it.0).collect::<Vec<_>>();
    let now = Time(if is_late { i64::MAX / 2 } else { 0 });
    world.engine.compact(&table, &partitions, now).await.unwrap();
}

#[tokio::test]
async fn updates_and_deletes_count_and_return_their_rows() {
    let world = bank().await;
    assert_eq!(
        tag(&world, "UPDATE accounts SET balance = balance + 1 WHERE id < 3").await,
        "UPDATE 2"
    );
    assert_eq!(tag(&world, "UPDATE accounts SET balance = 0 WHERE id = 9").await, "UPDATE 0");
    let reset =
        "UPDATE accounts a SET owner = DEFAULT WHERE a.balance IS NULL RETURNING a.id, owner";
    assert_eq!(world.csv(reset).await, "id,owner\n3,bank\n");
    assert_eq!(world.rows("DELETE FROM accounts WHERE id = 1 RETURNING *").await, "1,ann,11\n");
    assert_eq!(world.csv(ACCOUNTS).await, "id,owner,balance\n2,bob,21\n3,bank,\n");
    let again = "INSERT INTO accounts (id) VALUES (1) RETURNING upper(owner)";
    assert_eq!(world.rows(again).await, "BANK\n");
    assert_eq!(tag(&world, "DELETE FROM accounts").await, "DELETE 3");
    assert_eq!(world.rows("SELECT count(*) FROM accounts").await, "0\n");
}

#[tokio::test]
async fn changes_can_read_other_relations() {
    let world = bank().await;
    let script = "CREATE STREAM fees (account BIGINT, fee BIGINT);
        INSERT INTO fees VALUES (1, 2), (1, 2), (2, 5);
        UPDATE accounts SET balance = balance - fee FROM fees WHERE account = id;
        UPDATE accounts SET balance = (SELECT max(balance) FROM accounts) WHERE balance IS NULL";
    world.script(script).await;
    assert_eq!(world.rows(ACCOUNTS).await, "1,ann,8\n2,bob,15\n3,cy,15\n");
    let using = "DELETE FROM accounts USING fees WHERE account = id AND fee = 2";
    assert_eq!(tag(&world, using).await, "DELETE 1");
    world.csv("DELETE FROM accounts WHERE id NOT IN (SELECT account FROM fees)").await;
    assert_eq!(world.rows(ACCOUNTS).await, "2,bob,15\n");
}

#[tokio::test]
async fn a_conflict_fails_skips_or_updates() {
    let world = bank().await;
    let insert = "INSERT INTO accounts VALUES (2, 'eve', 5), (4, 'dan', 40)";
    for sql in [insert, "INSERT INTO accounts (id) VALUES (7), (7)"] {
        world.assert_fails(sql, InvalidArgument, "duplicate key value").await;
    }
    assert_eq!(world.rows("SELECT count(*) FROM accounts").await, "3\n");
    assert_eq!(tag(&world, &format!("{insert} ON CONFLICT DO NOTHING")).await, "INSERT 0 1");
    let add = "ON CONFLICT (id) DO UPDATE SET balance = accounts.balance + excluded.balance \
               WHERE accounts.owner <> excluded.owner RETURNING *";
    assert_eq!(world.rows(&format!("{insert} {add}")).await, "2,bob,25\n");
    assert_eq!(world.rows(ACCOUNTS).await, "1,ann,10\n2,bob,25\n3,cy,\n4,dan,40\n");
    let aliased = "INSERT INTO accounts AS a (id) VALUES (4) \
                   ON CONFLICT (id) DO UPDATE SET balance = a.balance + 1 RETURNING a.balance";
    assert_eq!(world.rows(aliased).await, "41\n");
}

#[tokio::test]
async fn a_statement_that_fails_on_one_row_changes_none() {
    let world = bank().await;
    let before = world.rows(ACCOUNTS).await;
    for sql in [
        "UPDATE accounts SET balance = 100 / (balance - 20)",
        "UPDATE accounts SET owner = nullif(owner, 'cy') || '!'",
        "UPDATE accounts SET id = 10 + id % 2",
        "UPDATE accounts SET missing = 1",
        "UPDATE accounts SET _deleted = true",
        "DELETE FROM accounts RETURNING missing",
        "INSERT INTO accounts (id) VALUES (8), (NULL)",
        "INSERT INTO accounts (id) VALUES (1) ON CONFLICT (owner) DO NOTHING",
        "INSERT INTO accounts (id) VALUES (1), (1) ON CONFLICT (id) DO UPDATE SET balance = 0",
    ] {
        assert!(world.run(sql).await.is_err(), "{sql}");
        assert_eq!(world.rows(ACCOUNTS).await, before, "{sql}");
    }
}

#[tokio::test]
async fn definitions_without_a_usable_key_are_refused() {
    let world = World::new();
    world.assert_fails("CREATE TABLE t (a DOUBLE PRIMARY KEY)", InvalidArgument, "a float").await;
    world.assert_fails("CREATE TABLE t (a INT, PRIMARY KEY (b))", NotFound, "\"b\"").await;
    let expiring = "CREATE TABLE t (a INT PRIMARY KEY) WITH (retention = '1 day')";
    world.assert_fails(expiring, InvalidArgument, "retention").await;
    world.csv("CREATE STREAM s (a INT) WITH (retention = '1 day')").await;
    world.assert_fails("UPDATE s SET a = 1", Unsupported, "PRIMARY KEY").await;
}

#[tokio::test]
async fn a_definition_is_shown_as_it_can_be_created() {
    let world = World::new();
    let create =
        "CREATE TABLE t (a TEXT, b DATE, c INT, PRIMARY KEY (a, b)) WITH (history = '1 hour')";
    world.csv(create).await;
    let shown = world.rows("SHOW CREATE TABLE t").await;
    assert!(shown.contains("PRIMARY KEY (a, b)") && !shown.contains("_deleted"), "{shown}");
    world.csv("DROP TABLE t PURGE").await;
    world.csv(shown[shown.find("CREATE").unwrap()..].trim_end_matches(['\n', '"'])).await;
    assert_eq!(world.rows("SHOW CREATE TABLE t").await, shown);
}

#[tokio::test]
async fn columns_can_be_added_renamed_and_dropped() {
    let world = bank().await;
    let script = "ALTER TABLE accounts ADD COLUMN tier INT;
        UPDATE accounts SET tier = 1 WHERE id = 2;
        ALTER TABLE accounts DROP COLUMN balance;
        ALTER TABLE accounts RENAME COLUMN owner TO holder;
        DELETE FROM accounts WHERE holder = 'cy'";
    world.script(script).await;
    assert_eq!(world.csv(ACCOUNTS).await, "id,holder,tier\n1,ann,\n2,bob,1\n");
    assert!(world.run("ALTER TABLE accounts DROP COLUMN id").await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_writers_lose_no_update() {
    let world = bank().await;
    let statements = [
        "UPDATE accounts SET balance = balance + 1 WHERE id <= 2",
        "INSERT INTO accounts (id, balance) VALUES (1, 1), (5, 1) \
         ON CONFLICT (id) DO UPDATE SET balance = accounts.balance + 1",
    ];
    join_all((0..40).map(|n| world.csv(statements[n % 2]))).await;
    assert_eq!(world.rows(ACCOUNTS).await, "1,ann,50\n2,bob,40\n3,cy,\n5,bank,20\n");
    let claims = join_all((0..10).map(|_| world.run("INSERT INTO accounts (id) VALUES (6)"))).await;
    assert_eq!(claims.iter().filter(|claim| claim.is_ok()).count(), 1);
}

#[tokio::test]
async fn compaction_and_crashes_keep_the_rows() {
    for seed in 0..20 {
        let (world, mut rng, mut model) = (World::new(), Rng::new(seed), BTreeMap::new());
        let script = "CREATE TABLE t (k BIGINT PRIMARY KEY, v BIGINT) WITH (partitions = 2);
            CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n, coalesce(sum(v), 0) AS s FROM t;
            TABLE total";
        world.script(script).await;
        let store = world.host.store_of("total");
        let mut durable = store.contents().clone();
        for _ in 0..40 {
            let (k, v) = (rng.below(8), rng.below(100));
            match rng.below(10) {
                0..=3 => {
                    let conflict = "ON CONFLICT (k) DO UPDATE SET v = excluded.v";
                    world.csv(&format!("INSERT INTO t VALUES ({k}, {v}) {conflict}")).await;
                    model.insert(k, v);
                }
                4 => {
                    world.csv(&format!("DELETE FROM t WHERE k % 4 = {k}")).await;
                    model.retain(|key, _| key % 4 != k);
                }
                5..=7 => compact(&world, "t", v < 60).await,
                8 => durable = store.contents().clone(),
                _ => {
                    *store.contents() = durable.clone();
                    if v < 50 {
                        *world.host.store_of("t").contents() = Default::default();
                    }
                    world.host.restart_dataflows(1 << 30, 1 + v % 4);
                }
            }
            let rows: Vec<String> = model.iter().map(|(k, v)| format!("{k},{v}\n")).collect();
            assert_eq!(
                world.rows("SELECT * FROM t ORDER BY k").await,
                rows.concat(),
                "seed {seed}"
            );
            let total = format!("{},{}\n", model.len(), model.values().sum::<u64>());
            assert_eq!(world.rows("TABLE total").await, total, "seed {seed}");
        }
    }
}

#[tokio::test]
async fn a_copy_that_is_built_after_compaction_reads_only_the_snapshot() {
    let world = bank().await;
    world.script("DELETE FROM accounts WHERE id = 1; UPDATE accounts SET balance = 7").await;
    compact(&world, "accounts", false).await;
    compact(&world, "accounts", true).await;
    let end = world.host.frontier("accounts").unwrap();
    compact(&world, "accounts", true).await;
    assert_eq!(world.host.frontier("accounts").unwrap(), end, "nothing is obsolete any more");
    let starts = "SELECT sum(start_offset) FROM system.partitions WHERE stream = 'accounts'";
    assert_eq!(world.rows(starts).await, "6\n");
    world.csv("CREATE MATERIALIZED VIEW copy AS SELECT * FROM accounts ORDER BY id").await;
    assert_eq!(world.rows("TABLE copy").await, "2,bob,7\n3,cy,7\n");
}
