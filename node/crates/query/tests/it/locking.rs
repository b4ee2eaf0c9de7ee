//! `SELECT … FOR UPDATE`: its results, the rows that it locks, and its refusals.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::Index;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{
    AccessCommand, Granted, OPERATOR, Object, Policy, PolicyClauses, Privilege, RowCommand,
};
use alluvium_core::meta::version::ROW_SECURITY;
use alluvium_core::meta::{Meta, MetaCommand};
use alluvium_core::replica::Machine;
use alluvium_core::stream::StreamDefinition;
use alluvium_core::time::Time;
use alluvium_query::host::{CatalogHost, Freshness};
use alluvium_query::settings::SessionSettings;
use alluvium_query::{ErrorKind, Parameter, ResultShape, SqlState};
use futures::future::{join, join_all};

use crate::transactions::Session;
use crate::world::World;

const FREE: &str = "SELECT id FROM jobs ORDER BY id FOR UPDATE SKIP LOCKED";

async fn jobs(count: u32) -> World {
    let world = World::new();
    let script = format!(
        "CREATE TABLE jobs (id INT PRIMARY KEY, runs INT) WITH (partitions = 3);
        CREATE TABLE owners (name TEXT PRIMARY KEY, job INT);
        CREATE STREAM notes (job INT);
        INSERT INTO jobs SELECT n, 0 FROM generate_series(1, {count}) AS g(n);
        INSERT INTO owners VALUES ('ann', 2);
        INSERT INTO notes VALUES (3), (3)"
    );
    world.script(&script).await;
    world
}

#[tokio::test]
async fn a_query_locks_the_rows_of_its_result() {
    let world = jobs(3).await;
    for (sql, result, free) in [
        ("SELECT * FROM jobs WHERE id = 2 FOR NO KEY UPDATE", "2,0\n", "1\n3\n"),
        ("SELECT id FROM jobs ORDER BY id FOR KEY SHARE LIMIT (3 - 2) OFFSET 1", "2\n", "3\n"),
        ("SELECT id FROM jobs ORDER BY 1 DESC FETCH FIRST ROW ONLY FOR SHARE", "3\n", "1\n2\n"),
        (
            "SELECT * FROM jobs j, owners o WHERE job = id FOR UPDATE OF o, j",
            "2,0,ann,2\n",
            "1\n3\n",
        ),
        ("SELECT id FROM owners o LEFT JOIN jobs ON job = id FOR UPDATE OF o", "2\n", "1\n2\n3\n"),
        ("SELECT id FROM jobs JOIN notes ON job = id FOR UPDATE", "3\n3\n", "1\n2\n"),
        (
            "WITH a AS (SELECT 1 AS n), b AS (SELECT id FROM jobs, a WHERE n < id FOR UPDATE)
            SELECT count(*) FROM b",
            "2\n",
            "1\n",
        ),
    ] {
        let session = Session::begin(&world);
        assert_eq!(session.rows(sql).await, result, "{sql}");
        assert_eq!(world.rows(FREE).await, free, "{sql}");
    }
}

#[tokio::test]
async fn a_query_that_has_waited_sees_the_new_versions() {
    for (sql, expected) in [
        ("SELECT * FROM jobs WHERE id < 4 ORDER BY id FOR UPDATE", "1,1\n3,0\n"),
        ("SELECT id FROM jobs WHERE runs = 0 ORDER BY id LIMIT 1 FOR UPDATE", "3\n"),
    ] {
        let world = jobs(4).await;
        let writer = Session::begin(&world);
        writer.rows("UPDATE jobs SET runs = 1 WHERE id = 1").await;
        writer.rows("DELETE FROM jobs WHERE id = 2").await;
        let refused = world.run(&format!("{sql} NOWAIT")).await.unwrap_err();
        assert_eq!(refused.state(), SqlState::LockNotAvailable);
        let commit = async {
            // This takes more steps than the other query needs to reach its lock.
            assert_eq!(world.rows(FREE).await, "3\n4\n");
            writer.engine.commit().await.unwrap();
        };
        assert_eq!(Box::pin(join(world.rows(sql), commit)).await.0, expected);
    }
}

#[tokio::test]
async fn the_limit_applies_after_skipping() {
    let world = jobs(100).await;
    let first = Session::begin(&world);
    first.rows("SELECT 1 FROM jobs WHERE id < 98 AND id <> 5 FOR UPDATE").await;
    let second = Session::begin(&world);
    assert_eq!(second.rows(&format!("{FREE} LIMIT 2")).await, "5\n98\n");
    assert_eq!(world.rows(FREE).await, "99\n100\n");
}

#[tokio::test]
async fn concurrent_workers_take_each_job_once() {
    for verb in ["UPDATE jobs SET runs = runs + 1", "DELETE FROM jobs"] {
        for mode in ["", "SKIP LOCKED"] {
            let world = jobs(6).await;
            let sql = format!(
                "{verb} WHERE id IN
                (SELECT id FROM jobs WHERE runs = 0 ORDER BY id LIMIT 1 FOR UPDATE {mode})
                RETURNING id"
            );
            let mut taken = join_all((0..7).map(|_| world.rows(&sql))).await;
            taken.sort();
            assert_eq!(taken.concat(), "1\n2\n3\n4\n5\n6\n", "{sql}");
        }
    }
}

#[tokio::test]
async fn the_commit_checks_a_row_whose_lock_was_lost() {
    let world = jobs(2).await;
    let session = Session::begin(&world);
    session.rows("SELECT runs FROM jobs WHERE id = 1 FOR UPDATE").await;
    world.host.lose_locks();
    world.csv("UPDATE jobs SET runs = 5").await;
    session.rows("UPDATE jobs SET runs = 1 WHERE id = 1").await;
    assert_eq!(session.engine.commit().await.unwrap_err().state(), SqlState::SerializationFailure);
}

#[tokio::test]
async fn only_the_execution_of_a_prepared_query_locks() {
    let world = jobs(3).await;
    let session = Session::begin(&world);
    session.rows("EXPLAIN SELECT * FROM jobs FOR UPDATE").await;
    let sql = "SELECT * FROM jobs WHERE id > $1 ORDER BY id LIMIT $2 FOR UPDATE";
    let described = session.engine.describe(sql, &[]).await.unwrap();
    assert_matches!(&described.rows, ResultShape::Of(schema) if schema.fields().len() == 2);
    let one = |column_type| Parameter { column_type, text: Some("1".into()) };
    let values = Vec::from_iter(described.parameters.into_iter().map(one));
    session.engine.run_with(sql, &values, Freshness::Linearizable).await.unwrap();
    assert_eq!(world.rows(FREE).await, "1\n3\n");
}

/// Gives `operator` some privileges on the jobs. Policies let it read all, and update the second.
fn grant(world: &World, privileges: &[Privilege]) {
    let roles = BTreeSet::from([OPERATOR.to_owned()]);
    // Only the name matters to the grants.
    let notes = world.host.catalog()["notes"].definition.clone();
    let definition = StreamDefinition { name: "jobs".into(), ..notes };
    let privileges = privileges.iter().copied().collect();
    let granted = Granted::Privileges(privileges, [Object::Table("jobs".into())].into());
    let mut commands = vec![
        MetaCommand::RaiseVersion { version: ROW_SECURITY },
        MetaCommand::CreateStream { definition, if_not_exists: false, created_at: Time(0) },
        MetaCommand::Access(AccessCommand::Grant { granted, to: roles.clone() }),
    ];
    for (name, command, condition) in
        [("reads", RowCommand::Select, "true"), ("updates", RowCommand::Update, "id = 2")]
    {
        let clauses = Some(PolicyClauses { command: Some(command), ..PolicyClauses::default() });
        let policy = Policy { roles: roles.clone(), condition: condition.into(), clauses };
        let create =
            AccessCommand::CreatePolicy { name: name.into(), table: "jobs".into(), policy };
        commands.push(MetaCommand::Access(create));
    }
    let mut meta = Meta::default();
    for command in commands {
        meta.apply(Index(1), &command.encode()).unwrap();
    }
    world.host.set_roles(Arc::clone(meta.access()));
}

#[tokio::test]
async fn a_caller_locks_only_rows_that_it_may_update() {
    let world = jobs(3).await;
    let mut session = Session::begin(&world);
    session.engine = session.engine.for_caller(Caller::Role(OPERATOR.into()));
    grant(&world, &[Privilege::Select]);
    assert_eq!(session.try_rows(FREE).await.unwrap_err().kind(), ErrorKind::Denied);
    grant(&world, &[Privilege::Select, Privilege::Update]);
    assert_eq!(session.rows("SELECT * FROM jobs FOR UPDATE").await, "2,0\n");
    assert_eq!(world.rows(FREE).await, "1\n3\n");
}

#[tokio::test]
async fn a_clause_that_cannot_lock_is_refused() {
    let world = jobs(1).await;
    for (sql, reason) in [
        ("SELECT count(*) FROM jobs FOR UPDATE", "aggregate"),
        ("SELECT DISTINCT runs FROM jobs FOR UPDATE", "DISTINCT"),
        ("SELECT id FROM jobs UNION SELECT job FROM owners FOR UPDATE", "UNION"),
        ("SELECT * FROM notes FOR UPDATE", "PRIMARY KEY"),
        ("SELECT * FROM jobs j FOR UPDATE OF jobs", "not a table in FROM"),
        ("SELECT * FROM jobs LEFT JOIN owners ON job = id FOR UPDATE", "nullable side"),
        ("SELECT (SELECT id FROM jobs WHERE id = job FOR UPDATE) FROM owners", "query around it"),
        ("CREATE VIEW locked AS SELECT * FROM jobs FOR UPDATE", "in this place"),
        ("DELETE FROM notes WHERE job IN (SELECT id FROM jobs FOR UPDATE)", "DELETE on a stream"),
    ] {
        let error = world.run(sql).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{sql}: {error}");
    }
    let settings = SessionSettings { read_only: true, ..SessionSettings::default() };
    let reader = world.engine.for_session(Caller::Unrestricted, Arc::new(settings));
    let refused = reader.run(FREE, Freshness::Linearizable).await.unwrap_err();
    assert_eq!(refused.state(), SqlState::ReadOnlyTransaction);
    world.host.disable_transactions();
    world.assert_fails(FREE, ErrorKind::Unsupported, "cluster version").await;
}
