//! Tests that a row policy runs before a user's expressions in every kind of plan, and that it
//! costs no use of keys and statistics. The end-to-end tests compare its rules with PostgreSQL's.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::Index;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{AccessCommand, Granted, OPERATOR, Object, Policy, Privilege};
use alluvium_core::meta::{Meta, MetaCommand};
use alluvium_core::replica::Machine;
use alluvium_core::stream::StreamDefinition;
use alluvium_core::time::Time;
use alluvium_query::ErrorKind;
use alluvium_query::host::{CatalogHost, Freshness};
use alluvium_query::settings::{SessionSettings, SettingValues};

use crate::distributed::make_partitions_remote;
use crate::world::World;

const RELATIONS: [&str; 6] = ["events", "cards", "plain", "fold", "flow", "sharded"];

const CONDITIONS: [&str; 2] = [
    "tenant = current_setting('app.tenant')",
    "tenant IN (SELECT name FROM tenants WHERE name = current_setting('app.tenant'))",
];

/// Queries of the relation `#` that fail on any hidden row, with their results.
const QUERIES: [(&str, &str); 10] = [
    ("SELECT id FROM # WHERE number::int = 10", "10\n"),
    ("SELECT id FROM # WHERE id = 11 AND number::int = 10", ""),
    ("SELECT id FROM # WHERE id = 11 AND (random() < 0 OR 1 / (random() * 0)::int = 1)", ""),
    ("SELECT id FROM # WHERE 100 / (id - 11) = 100", "12\n"),
    ("SELECT tenant, (number || id)::int AS n FROM # ORDER BY n LIMIT 1", "a,22\n"),
    ("SELECT id FROM # ORDER BY number::int DESC LIMIT 1", "600\n"),
    ("SELECT sum(number::int) FROM #", "90300\n"),
    ("SELECT count(*) FROM # x JOIN # y ON x.number::int = y.id + 2", "299\n"),
    ("SELECT count(*) FROM # x WHERE EXISTS (SELECT 1 FROM # WHERE number::int = x.id)", "300\n"),
    ("SELECT count(*) FROM (SELECT number FROM # GROUP BY 1) g WHERE number::int < 9", "4\n"),
];

/// Creates the [`RELATIONS`]. Tenant `a` has the even ids up to 600. Only its numbers are digits.
async fn cards(pulled_events_max: u64) -> World {
    let world = World::with(|options| options.pulled_events_max = pulled_events_max);
    world
        .script(
            "CREATE STREAM events (id BIGINT, tenant TEXT, number TEXT) WITH (partitions = 3);
            CREATE STREAM tenants (name TEXT); INSERT INTO tenants VALUES ('a'), ('b')",
        )
        .await;
    for first in (1..600).step_by(100) {
        let insert = format!(
            "INSERT INTO events SELECT n, CASE n % 2 WHEN 0 THEN 'a' ELSE 'b' END,
                CASE n % 2 WHEN 0 THEN '' ELSE 'hidden' END || n
            FROM generate_series({first}, {first} + 99) AS g (n)"
        );
        world.csv(&insert).await;
        if first < 500 {
            world.host.seal("events").unwrap();
        }
    }
    let groups = "SELECT id, tenant, max(number) AS number FROM events GROUP BY id, tenant";
    let script = format!(
        "CREATE TABLE cards (id BIGINT PRIMARY KEY, tenant TEXT, number TEXT);
        INSERT INTO cards SELECT * FROM events;
        CREATE VIEW plain AS SELECT * FROM events;
        CREATE VIEW parsed AS SELECT id, tenant, number::int AS n FROM events;
        CREATE MATERIALIZED VIEW fold AS {groups};
        CREATE MATERIALIZED VIEW flow WITH (dataflow = true) AS {groups};
        CREATE MATERIALIZED VIEW sharded WITH (shards = 3) AS {groups}"
    );
    world.script(&script).await;
    world
}

/// Lets the role `operator` use everything, under a policy with this condition.
fn restrict(world: &World, condition: &str) {
    let roles = BTreeSet::from([OPERATOR.to_owned()]);
    let mut meta = Meta::default();
    for name in RELATIONS.into_iter().chain(["parsed", "tenants"]).map(str::to_owned) {
        // Only the name matters to the grants.
        let events = world.host.catalog()["events"].definition.clone();
        let definition = StreamDefinition { name: name.clone(), ..events };
        let privileges = [Privilege::Select, Privilege::Insert].into();
        let granted = Granted::Privileges(privileges, [Object::Table(name.clone())].into());
        let mut commands = vec![
            MetaCommand::CreateStream { definition, if_not_exists: false, created_at: Time(0) },
            MetaCommand::Access(AccessCommand::Grant { granted, to: roles.clone() }),
        ];
        if name != "tenants" {
            let policy =
                Policy { roles: roles.clone(), condition: condition.into(), clauses: None };
            let create = AccessCommand::CreatePolicy { name: "p".into(), table: name, policy };
            commands.push(MetaCommand::Access(create));
        }
        for command in commands {
            meta.apply(Index(1), &command.encode()).unwrap();
        }
    }
    world.host.set_roles(Arc::clone(meta.access()));
}

/// Makes the statements of a world those of `operator` in a session of this tenant.
fn log_in(world: &mut World, tenant: &str) {
    let mut values = SettingValues::default();
    values.set("app.tenant", tenant).unwrap();
    let settings = Arc::new(SessionSettings::of_request(values));
    world.engine = world.engine.for_session(Caller::Role(OPERATOR.into()), settings);
}

async fn assert_no_leaks(world: &World, relation: &str) {
    for (query, expected) in QUERIES {
        let sql = query.replace('#', relation);
        assert_eq!(world.rows(&sql).await, expected, "{sql}");
    }
}

#[tokio::test]
async fn no_expression_sees_a_hidden_row() {
    for condition in CONDITIONS {
        let mut world = cards(u64::MAX).await;
        restrict(&world, condition);
        log_in(&mut world, "a");
        for relation in RELATIONS {
            assert_no_leaks(&world, relation).await;
        }
        if condition == CONDITIONS[0] {
            // The comparison cannot fail, but the column's expression can.
            assert_eq!(world.rows("SELECT id FROM parsed WHERE n = 10").await, "10\n");
        }
        let update = "UPDATE cards SET number = '0' WHERE number::int = 10 RETURNING id";
        assert_eq!(world.rows(update).await, "10\n");
        let delete = "DELETE FROM cards WHERE number::int = 0 RETURNING id";
        assert_eq!(world.rows(delete).await, "10\n");
    }
}

#[tokio::test]
async fn other_nodes_apply_the_policy_first_too() {
    for pulled_events_max in [0, u64::MAX] {
        let mut world = cards(pulled_events_max).await;
        make_partitions_remote(&world);
        restrict(&world, CONDITIONS[0]);
        log_in(&mut world, "a");
        assert_no_leaks(&world, "events").await;
        let plan = world.plan("SELECT sum(number::int) FROM events").await;
        let operator = if pulled_events_max == 0 { "NetworkCoalesceExec" } else { "RemoteExec" };
        assert!(plan.contains(operator), "{plan}");
    }
}

#[tokio::test]
async fn comparisons_still_prune_segments_and_use_keys() {
    for condition in CONDITIONS {
        let mut world = cards(u64::MAX).await;
        restrict(&world, condition);
        log_in(&mut world, "a");
        let files = async |filter: &str| {
            let plan = world.plan(&format!("SELECT id FROM events WHERE {filter}")).await;
            plan.matches(".parquet").count()
        };
        let all = files("number::int = 10").await;
        let pruned = files("number::int = 10 AND id = 5 + 5").await;
        assert!(0 < pruned && 5 * pruned <= all, "{pruned} of {all} files");
        for relation in ["cards", "flow"] {
            let sql = format!("SELECT number::int FROM {relation} WHERE id = 10");
            world.csv(&sql).await;
            let store = world.host.store_of(relation);
            store.contents().visited = 0;
            assert_eq!(world.rows(&sql).await, "10\n");
            let visited = store.contents().visited;
            assert!(visited < 10, "{sql}: {visited} rows were visited");
        }
    }
}

#[tokio::test]
async fn sessions_of_one_role_share_no_plan_that_depends_on_their_settings() {
    let mut world = cards(u64::MAX).await;
    restrict(&world, CONDITIONS[0]);
    for (tenant, expected) in [("a", "10\n"), ("b", ""), ("a", "10\n")] {
        log_in(&mut world, tenant);
        for _ in 0..2 {
            assert_eq!(world.rows("SELECT id FROM fold WHERE id = 10").await, expected, "{tenant}");
        }
    }
}

#[tokio::test]
async fn an_earlier_frontier_brings_no_permission_back() {
    let mut world = cards(u64::MAX).await;
    let before = world.host.frontier("tenants").unwrap();
    world.csv("INSERT INTO tenants VALUES ('not a')").await;
    let after = world.host.frontier("tenants").unwrap();
    restrict(&world, "'not ' || tenant NOT IN (SELECT name FROM tenants)");
    log_in(&mut world, "a");
    let sql = "SELECT DISTINCT tenant FROM events";
    assert_eq!(world.as_of(sql, "tenants", &after).await, "tenant\nb\n");
    let earlier = Freshness::AsOf(vec![(world.stream_id("tenants"), before)]);
    assert_eq!(world.try_csv(sql, earlier).await.unwrap_err().kind(), ErrorKind::OutOfRange);
}
