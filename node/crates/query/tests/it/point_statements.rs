//! Compares the templates of statements by key with the planner.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::Index;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{AccessCommand, Granted, OPERATOR, Object, Policy, Privilege};
use alluvium_core::meta::{Meta, MetaCommand};
use alluvium_core::replica::Machine;
use alluvium_core::schema::ColumnType;
use alluvium_core::time::Time;
use alluvium_formats::print::{Format, to_text};
use alluvium_query::host::{CatalogHost, Freshness};
use alluvium_query::testing::plan_cache::{run_template, without_plans};
use alluvium_query::{Engine, ErrorKind, Parameter, QueryResult, SqlError, WriteProgress};
use futures::FutureExt;
use futures::future::join_all;

use crate::view_properties::Rng;
use crate::world::World;

/// Statements that have a template. `#` stands for a key, and `?` for one of [`VALUES`].
const TEMPLATED: [&str; 10] = [
    "INSERT INTO t (id, kind, a) VALUES (#, 'x', ?)",
    "INSERT INTO t (kind, id, a, b) VALUES ('x', #, 1, DEFAULT), ('y', #, 2, ?) RETURNING *",
    "UPDATE t SET a = a + ? WHERE id = # AND kind = 'x';",
    "UPDATE t SET b = b - ?, note = 'new' WHERE kind = 'x' AND t.id = # RETURNING g, b AS c",
    "UPDATE t SET a = b, b = a WHERE id = # AND kind = 'x'",
    "DELETE FROM t WHERE id = # AND kind = 'x' RETURNING *",
    "DELETE FROM t WHERE id = # AND kind = 'y'",
    "SELECT * FROM t WHERE id = # AND kind = 'x'",
    "SELECT u.note, a AS c FROM t AS u WHERE (id = # AND kind = 'y')",
    "INSERT INTO history (id, delta, at) VALUES (#, ?, CURRENT_TIMESTAMP);",
];

/// Similar statements that have none.
const PLANNED: [&str; 4] = [
    "SELECT a FROM t WHERE id = # AND kind = 'x' AND a = ?",
    "SELECT a FROM t WHERE id = # AND kind = 'x' LIMIT 0",
    "UPDATE t SET b = ? WHERE id = #",
    "INSERT INTO t (id, kind, a) VALUES (#, lower('X'), ?) ON CONFLICT DO NOTHING",
];

const VALUES: [&str; 8] = ["0", "1", "-5", "70", "2147483647", "-2147483648", "3000000000", "NULL"];

const ALTERATIONS: [&str; 2] =
    ["ALTER TABLE t ADD COLUMN tier INT DEFAULT 3", "ALTER TABLE t ALTER COLUMN id TYPE BIGINT"];

const SELECT: &str = "SELECT a FROM t WHERE id = 1 AND kind = 'x'";
const INCREMENT: &str = "UPDATE t SET a = a + 1 WHERE id = 1 AND kind = 'x'";

async fn with_table() -> World {
    let world = World::new();
    let script = "CREATE TABLE t (note TEXT, id INT, kind TEXT, a INT NOT NULL, b INT DEFAULT 7,
            g INT GENERATED ALWAYS AS (a / 2) STORED, PRIMARY KEY (kind, id)) WITH (partitions = 3);
        CREATE STREAM history (id INT, delta INT, at TIMESTAMP, filler CHAR(22));
        INSERT INTO t (id, kind, a) VALUES (1, 'x', 0)";
    world.script(script).await;
    world
}

/// Fills in random values, either as literals or as parameters.
fn instantiate(rng: &mut Rng, pattern: &str, has_parameters: bool) -> (String, Vec<Parameter>) {
    let mut sql = pattern.to_owned();
    let mut parameters = Vec::new();
    while let Some(at) = sql.find(['#', '?']) {
        let is_key = sql[at..].starts_with('#');
        let value = if is_key { rng.pick(&["-1", "1", "2", "3"]) } else { rng.pick(&VALUES) };
        if has_parameters {
            let text = (value != "NULL").then(|| value.to_owned());
            parameters.push(Parameter { column_type: ColumnType::Integer, text });
            sql.replace_range(at..=at, &format!("${}", parameters.len()));
        } else {
            sql.replace_range(at..=at, value);
        }
    }
    (sql, parameters)
}

/// Returns the tag, the types and the rows of a result, or its error.
async fn outcome(result: Result<QueryResult, SqlError>) -> Result<String, String> {
    let describe = |error: SqlError| format!("{:?}: {error}", error.state());
    let result = result.map_err(describe)?;
    let tag = result.tag;
    let schema = Arc::clone(&result.schema);
    let batches = result.collect().await.map_err(describe)?;
    let types = Vec::from_iter(schema.fields().iter().map(|field| field.data_type()));
    Ok(format!("{tag} {types:?} {}", to_text(Format::Csv, &schema, &batches).unwrap()))
}

/// Runs a statement on both engines. Returns true if the first one has used a template.
pub async fn compare(engines: &[Engine; 2], sql: &str, parameters: &[Parameter]) -> bool {
    let templated = run_template(&engines[0], sql, parameters).await.transpose();
    let is_hit = templated.is_some();
    let found = match templated {
        Some(found) => found,
        None => engines[0].run_with(sql, parameters, Freshness::Linearizable).await,
    };
    let planner = without_plans(&engines[1]);
    let planned = planner.run_with(sql, parameters, Freshness::Linearizable).await;
    assert_eq!(outcome(found).await, outcome(planned).await, "{sql} {parameters:?}");
    is_hit
}

#[tokio::test]
async fn templates_agree_with_the_planner() {
    let patterns = [&TEMPLATED[..], &PLANNED[..]].concat();
    for (seed, has_parameters) in [(1, false), (2, true)] {
        let mut rng = Rng::new(seed);
        let worlds = [with_table().await, with_table().await];
        let mut hits = BTreeSet::new();
        for round in 1..60 {
            let is_block = rng.below(2) == 0;
            let engines = worlds.each_ref().map(|world| {
                world.engine.within(is_block.then(|| world.engine.begin()), Arc::default())
            });
            for step in 0..10 {
                if round % 20 == 0 && step == 5 {
                    for world in &worlds {
                        world.csv(ALTERATIONS[round / 20 - 1]).await;
                    }
                }
                let pattern = rng.pick(&patterns);
                let (sql, parameters) = instantiate(&mut rng, pattern, has_parameters);
                if compare(&engines, &sql, &parameters).await {
                    hits.insert(pattern);
                }
            }
            if is_block && rng.below(4) != 0 {
                for (world, engine) in worlds.iter().zip(&engines) {
                    // The commit then checks the versions that the statements have read.
                    world.host.lose_locks();
                    engine.commit().await.unwrap();
                }
            }
            if rng.below(8) == 0 {
                worlds[0].host.seal("t").unwrap();
            }
        }
        for sql in [
            "SELECT * FROM t ORDER BY kind, id",
            "SELECT id, delta, localtimestamp - at < INTERVAL '1 hour' FROM history ORDER BY 1, 2",
        ] {
            assert_eq!(worlds[0].rows(sql).await, worlds[1].rows(sql).await);
        }
        assert_eq!(hits, BTreeSet::from(TEMPLATED));
    }
}

#[tokio::test]
async fn concurrent_increments_add_up_without_a_step_of_the_copy() {
    let world = with_table().await;
    world.csv(SELECT).await;
    world.csv(INCREMENT).await;
    let dataflows = world.engine.host().dataflows().unwrap();
    let progress = || dataflows.statuses(dataflows.copies()[0].0).remove(0).1.progress;
    let before = progress();
    join_all((0..8).map(|_| world.csv(INCREMENT))).await;
    assert_eq!(world.rows(SELECT).await, "9\n");
    assert_eq!(progress(), before);

    // An older cluster version writes conditional events, some of which have no effect.
    world.host.disable_transactions();
    join_all((0..8).map(|_| world.csv(INCREMENT))).await;
    assert_eq!(world.rows(SELECT).await, "17\n");
}

#[tokio::test]
async fn a_group_commits_a_queued_statement_unless_it_is_interrupted() {
    for (is_interrupted, expected) in [(false, "22\n"), (true, "21\n")] {
        let world = with_table().await;
        world.csv(SELECT).await;
        world.csv(INCREMENT).await;
        let progress = Arc::new(WriteProgress::default());
        let engine = world.engine.for_statement(
            Caller::Unrestricted,
            Arc::default(),
            None,
            Arc::clone(&progress),
        );

        // The statement queues behind a crowd, and is not polled again.
        let mut crowd = Box::pin(join_all((0..20).map(|_| world.csv(INCREMENT))));
        assert!(crowd.as_mut().now_or_never().is_none());
        let mut queued = run_template(&engine, INCREMENT, &[]);
        assert!(queued.as_mut().now_or_never().is_none());
        if is_interrupted {
            progress.interrupt();
        }
        crowd.await;
        assert_eq!(world.rows(SELECT).await, expected);
    }
}

#[tokio::test]
async fn a_statement_outlasts_the_removal_of_the_copy_that_it_reads() {
    let world = with_table().await;
    let dataflows = world.engine.host().dataflows().unwrap();
    for query in [SELECT, "SELECT sum(a) FROM t", "SELECT count(*) FROM t, history"] {
        let expected = world.rows(query).await;
        let (view, shard) = dataflows.copies()[0];
        let copy = dataflows.copy(view, shard);

        // The removal has stopped the copy when it waits for this lock.
        let scratch = copy.scratch.write().await;
        let rows = world.rows(query);
        let read = async move {
            // The statement may wait for the removal, and must not fail meanwhile.
            let mut rows = Box::pin(rows);
            let early = tokio::time::timeout(Duration::from_millis(200), &mut rows).await;
            drop(scratch);
            if let Ok(rows) = early { rows } else { rows.await }
        };
        let (removed, rows) = tokio::join!(dataflows.remove(view, shard), read);
        removed.unwrap();
        assert_eq!(rows, expected, "{query}");
    }
}

#[tokio::test]
async fn a_template_ends_with_a_new_policy_or_a_revoked_privilege() {
    let mut world = with_table().await;
    world.engine = world.engine.for_caller(Caller::Role(OPERATOR.into()));
    let mut meta = Meta::default();
    let mut apply = |command: MetaCommand| {
        meta.apply(Index(1), &command.encode()).unwrap();
        world.host.set_roles(Arc::clone(meta.access()));
    };
    // Only the name matters to the grants.
    let mut definition = world.host.catalog()["history"].definition.clone();
    definition.name = "t".into();
    apply(MetaCommand::CreateStream { definition, if_not_exists: false, created_at: Time(0) });
    let roles = || BTreeSet::from([OPERATOR.to_owned()]);
    let granted =
        || Granted::Privileges([Privilege::Select].into(), [Object::Table("t".into())].into());
    let grant = || MetaCommand::Access(AccessCommand::Grant { granted: granted(), to: roles() });

    apply(grant());
    world.csv(SELECT).await;
    assert!(run_template(&world.engine, SELECT, &[]).await.unwrap().is_some());
    apply(MetaCommand::Access(AccessCommand::Revoke { granted: granted(), from: roles() }));
    assert_eq!(world.run(SELECT).await.unwrap_err().kind(), ErrorKind::Denied);

    apply(grant());
    assert_eq!(world.rows(SELECT).await, "0\n");
    let policy = Policy { roles: roles(), condition: "id = 2".into(), clauses: None };
    let create = AccessCommand::CreatePolicy { name: "p".into(), table: "t".into(), policy };
    apply(MetaCommand::Access(create));
    for _ in 0..2 {
        assert_eq!(world.rows(SELECT).await, "");
    }
}

#[tokio::test]
async fn a_write_with_parameters_is_described_once() {
    let world = with_table().await;
    let sql = "UPDATE t SET a = a + $1 WHERE id = $2 AND kind = $3";
    world.engine.describe(sql, &[]).await.unwrap();
    let types = world.engine.described(sql, &[]).unwrap().parameters;
    let values = types.into_iter().zip(["-5", "1", "x"]);
    let values =
        values.map(|(column_type, text)| Parameter { column_type, text: Some(text.into()) });
    let values = Vec::from_iter(values);
    world.engine.run_with(sql, &values, Freshness::Linearizable).await.unwrap();
    assert!(run_template(&world.engine, sql, &values).await.unwrap().is_some());
    assert_eq!(world.rows(SELECT).await, "-10\n");
}
