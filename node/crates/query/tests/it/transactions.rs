//! The engine's side of transactions: buffers, overlays, savepoints and lost locks.

use std::sync::Arc;

use alluvium_formats::print::{Format, to_text};
use alluvium_query::host::Freshness;
use alluvium_query::{Engine, Kept, KeptCause, SqlError, SqlState, Transaction};
use futures::future::join_all;

use crate::world::World;

const ACCOUNTS: &str = "SELECT * FROM accounts ORDER BY id";

pub struct Session {
    pub engine: Engine,
    transaction: Arc<Transaction>,
}

impl Session {
    pub fn begin(world: &World) -> Session {
        let transaction = world.engine.begin();
        let engine = world.engine.within(Some(Arc::clone(&transaction)), Arc::default());
        Session { engine, transaction }
    }

    pub async fn try_rows(&self, sql: &str) -> Result<String, SqlError> {
        let result = self.engine.run(sql, Freshness::Linearizable).await?;
        let schema = Arc::clone(&result.schema);
        let text = to_text(Format::Csv, &schema, &result.collect().await?).unwrap();
        Ok(text.split_once('\n').unwrap_or_default().1.into())
    }

    pub async fn rows(&self, sql: &str) -> String {
        self.try_rows(sql).await.expect(sql)
    }
}

async fn with_accounts(world: World) -> World {
    let script = "CREATE TABLE accounts (id INT PRIMARY KEY, cents INT) WITH (partitions = 3);
        CREATE STREAM notes (note TEXT);
        INSERT INTO accounts VALUES (1, 10), (2, 20), (3, 30);
        INSERT INTO notes VALUES ('old')";
    world.script(script).await;
    world
}

#[tokio::test]
async fn only_the_transaction_and_its_plain_views_see_its_writes() {
    let world = with_accounts(World::new()).await;
    world.csv("CREATE VIEW plain AS SELECT sum(cents) AS total FROM accounts").await;
    world.csv("CREATE MATERIALIZED VIEW kept AS SELECT sum(cents) AS total FROM accounts").await;
    let session = Session::begin(&world);
    session.rows("UPDATE accounts SET cents = cents + 1 WHERE id < 3").await;
    session.rows("DELETE FROM accounts WHERE cents IN (21, 30)").await;
    session.rows("INSERT INTO accounts VALUES (3, 5)").await;
    session.rows("INSERT INTO notes VALUES ('new'), ('newer')").await;
    session.rows("DELETE FROM notes WHERE note <> 'newer'").await;
    assert_eq!(session.rows(ACCOUNTS).await, "1,11\n3,5\n");
    assert_eq!(session.rows("SELECT * FROM notes").await, "newer\n");
    assert_eq!(session.rows("SELECT * FROM plain, kept").await, "16,60\n");
    for (view, count) in [("plain", 0), ("kept", 1)] {
        let result = session.engine.run(&format!("TABLE {view}"), Freshness::Linearizable).await;
        assert_eq!(result.unwrap().notices.len(), count, "{view}");
    }
    assert_eq!(world.rows(ACCOUNTS).await, "1,10\n2,20\n3,30\n");
    assert_eq!(world.rows("SELECT * FROM notes").await, "old\n");

    session.engine.commit().await.unwrap();
    assert_eq!(world.rows("SELECT * FROM plain, kept, notes").await, "16,16,newer\n");
    let events: u64 = world.host.frontier("accounts").unwrap().0.values().map(|end| end.0).sum();
    assert_eq!(events, 3 + 3, "the log has no intermediate value");
}

#[tokio::test]
async fn a_savepoint_survives_merged_batches_and_a_wider_key() {
    let world = with_accounts(World::new()).await;
    let session = Session::begin(&world);
    let mut savepoints = Vec::new();
    for id in 100..170 {
        session.rows(&format!("INSERT INTO accounts VALUES ({id}, 1)")).await;
        savepoints.push(session.transaction.savepoint());
    }
    session.rows("ALTER TABLE accounts ALTER COLUMN id TYPE BIGINT").await;
    session.rows("ALTER TABLE accounts ADD COLUMN tier INT DEFAULT 7").await;
    let kept = session.transaction.roll_back_to(&savepoints[1]);
    assert_eq!(kept, Kept { rows: None, catalog: true, files: false });
    let duplicate = session.try_rows("INSERT INTO accounts VALUES (101, 2, 2)").await;
    assert_eq!(duplicate.unwrap_err().state(), SqlState::UniqueViolation);
    session.rows("INSERT INTO accounts VALUES (102, 2, 2)").await;
    session.engine.commit().await.unwrap();
    let rows = world.rows("SELECT * FROM accounts WHERE id > 3 ORDER BY id").await;
    assert_eq!(rows, "100,1,7\n101,1,7\n102,2,2\n");
}

#[tokio::test]
async fn a_lost_lock_fails_the_commit_only_if_its_row_has_changed() {
    let conflict = Some(SqlState::SerializationFailure);
    for (other, error, expected) in [
        ("UPDATE accounts SET cents = 0 WHERE id = 3", None, "1,11\n2,2\n3,0\n4,4\n"),
        ("UPDATE accounts SET cents = 0 WHERE id = 1", conflict, "1,0\n2,20\n3,30\n"),
        ("DELETE FROM accounts WHERE id = 2", conflict, "1,10\n3,30\n"),
        ("INSERT INTO accounts VALUES (4, 0)", conflict, "1,10\n2,20\n3,30\n4,0\n"),
    ] {
        let world = with_accounts(World::new()).await;
        let session = Session::begin(&world);
        session.rows("UPDATE accounts SET cents = cents + 1 WHERE id = 1").await;
        session.rows("DELETE FROM accounts WHERE id = 2").await;
        session.rows("INSERT INTO accounts VALUES (2, 2), (4, 4)").await;
        world.host.lose_locks();
        world.csv(other).await;
        assert_eq!(session.engine.commit().await.err().map(|it| it.state()), error, "{other}");
        assert_eq!(world.rows(ACCOUNTS).await, expected, "{other}");
    }
}

#[tokio::test]
async fn dropping_a_column_commits_the_copy_of_its_values() {
    let world = with_accounts(World::new()).await;
    let session = Session::begin(&world);
    session.rows("ALTER TABLE accounts ADD COLUMN mills INT").await;
    session.rows("UPDATE accounts SET mills = 10 * cents").await;
    session.rows("ALTER TABLE accounts DROP COLUMN cents").await;
    session.rows("DELETE FROM accounts").await;
    assert_eq!(
        session.transaction.roll_back(),
        Kept { rows: Some(KeptCause::Drop), catalog: true, files: false }
    );
    assert_eq!(world.rows(ACCOUNTS).await, "1,100\n2,200\n3,300\n");
}

#[tokio::test]
async fn only_a_bulk_statement_may_exceed_the_size_limit() {
    let world = with_accounts(World::with(|options| options.statement_bytes_max = 4 << 20)).await;
    let insert = |rows: u32| {
        format!("INSERT INTO notes SELECT repeat('x', 100) FROM generate_series(1, {rows})")
    };
    let session = Session::begin(&world);
    session.rows(&insert(6_000)).await;
    session.rows(&insert(6_000)).await;
    for rows in [1, 20_000] {
        let refused = session.try_rows(&insert(rows)).await.unwrap_err();
        assert_eq!(refused.state(), SqlState::LimitExceeded);
    }
    assert_eq!(session.transaction.roll_back(), Kept::default());

    let session = Session::begin(&world);
    session.rows(&insert(20_000)).await;
    assert_eq!(session.transaction.roll_back().rows, Some(KeptCause::Size));
    assert_eq!(world.rows("SELECT count(*) FROM notes").await, "20001\n");
}

#[tokio::test]
async fn an_older_cluster_version_loses_no_increment_and_cannot_roll_back() {
    let world = with_accounts(World::new()).await;
    world.host.disable_transactions();
    let increment = "UPDATE accounts SET cents = cents + 1";
    join_all((0..8).map(|_| world.csv(increment))).await;
    let session = Session::begin(&world);
    session.rows(increment).await;
    assert_eq!(session.transaction.roll_back().rows, Some(KeptCause::ClusterVersion));
    assert_eq!(world.rows(ACCOUNTS).await, "1,19\n2,29\n3,39\n");
}

#[tokio::test]
async fn only_a_drop_of_stored_values_commits_the_earlier_writes() {
    for (sql, succeeds, commits) in [
        ("DROP STREAM notes CASCADE PURGE", true, true),
        ("DROP MATERIALIZED VIEW kept", true, true),
        ("DROP VIEW plain", true, false),
        ("DROP STREAM notes", false, false),
        ("DROP TABLE IF EXISTS missing", true, false),
        ("ALTER TABLE accounts DROP COLUMN id", false, false),
        ("ALTER TABLE accounts DROP COLUMN missing", false, false),
        ("ALTER TABLE accounts DROP COLUMN IF EXISTS missing", true, false),
    ] {
        let world = with_accounts(World::new()).await;
        world.csv("CREATE VIEW plain AS SELECT note FROM notes").await;
        world.csv("CREATE MATERIALIZED VIEW kept AS SELECT count(*) AS n FROM notes").await;
        let session = Session::begin(&world);
        session.rows("DELETE FROM accounts").await;
        assert_eq!(session.try_rows(sql).await.is_ok(), succeeds, "{sql}");
        assert_eq!(
            session.transaction.roll_back().rows,
            commits.then_some(KeptCause::Drop),
            "{sql}"
        );
        let count = world.rows("SELECT count(*) FROM accounts").await;
        assert_eq!(count, if commits { "0\n" } else { "3\n" }, "{sql}");
    }
}

#[tokio::test]
async fn a_rollback_to_a_savepoint_frees_only_the_later_locks() {
    let world = with_accounts(World::new()).await;
    let session = Session::begin(&world);
    session.rows("UPDATE accounts SET cents = 0 WHERE id = 1").await;
    let savepoint = session.transaction.savepoint();
    session.rows("UPDATE accounts SET cents = 5 WHERE id < 3").await;
    session.try_rows("INSERT INTO accounts VALUES (3, 0)").await.unwrap_err();
    let free = "SELECT id FROM accounts ORDER BY id FOR UPDATE SKIP LOCKED";
    assert_eq!(session.transaction.roll_back_to(&savepoint), Kept::default());
    assert_eq!(Session::begin(&world).rows(free).await, "2\n3\n");
    session.engine.commit().await.unwrap();
    assert_eq!(world.rows(ACCOUNTS).await, "1,0\n2,20\n3,30\n");
}
