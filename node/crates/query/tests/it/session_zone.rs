//! Tests that a reader's time zone changes queries, but neither views nor row policies.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::Index;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{AccessCommand, Granted, Object, Policy, Privilege};
use alluvium_core::meta::{Meta, MetaCommand};
use alluvium_core::replica::Machine;
use alluvium_core::time::Time;
use alluvium_formats::print::{Format, to_text};
use alluvium_query::host::{CatalogHost, Freshness};
use alluvium_query::settings::SessionSettings;

use crate::world::World;

async fn rows_in(world: &World, zone: &str, sql: &str) -> String {
    rows_as(world, Caller::Unrestricted, zone, sql).await
}

async fn rows_as(world: &World, caller: Caller, zone: &str, sql: &str) -> String {
    let settings = Arc::new(SessionSettings::in_zone(zone));
    let engine = world.engine.for_session(caller, settings);
    let result = engine.run(sql, Freshness::Linearizable).await.expect(sql);
    let schema = Arc::clone(&result.schema);
    let text = to_text(Format::Csv, &schema, &result.collect().await.expect(sql)).unwrap();
    text.lines().skip(1).collect()
}

#[tokio::test]
async fn a_view_keeps_the_zone_in_which_it_was_created() {
    let world = World::new();
    world
        .script("CREATE STREAM t (ts TIMESTAMPTZ); INSERT INTO t VALUES ('2024-07-01 03:00+00')")
        .await;
    let days = "SELECT ts::date AS day, count(*) AS n FROM t GROUP BY 1";
    for kind in ["VIEW", "MATERIALIZED VIEW"] {
        rows_in(&world, "America/Denver", &format!("CREATE {kind} west AS {days}")).await;
        let in_utc = format!("CREATE {kind} utc WITH (time_zone = 'UTC') AS {days}");
        rows_in(&world, "America/Denver", &in_utc).await;
        for zone in ["UTC", "America/Denver", "Asia/Tokyo"] {
            assert_eq!(rows_in(&world, zone, "SELECT day FROM west").await, "2024-06-30", "{zone}");
            assert_eq!(rows_in(&world, zone, "SELECT day FROM utc").await, "2024-07-01", "{zone}");
        }
        world.script(&format!("DROP {kind} west; DROP {kind} utc")).await;
    }
}

#[tokio::test]
async fn a_cached_plan_is_not_shared_between_zones() {
    let world = World::new();
    world
        .script(
            "CREATE STREAM t (k BIGINT, ts TIMESTAMPTZ);
         CREATE MATERIALIZED VIEW v AS SELECT k, max(ts) AS newest FROM t GROUP BY k;
         INSERT INTO t VALUES (1, '2024-07-01 03:00+00')",
        )
        .await;
    let sql = "SELECT newest::date FROM v WHERE k = 1";
    assert_eq!(rows_in(&world, "UTC", sql).await, "2024-07-01");
    assert_eq!(rows_in(&world, "America/Denver", sql).await, "2024-06-30");
}

#[tokio::test]
async fn a_reader_cannot_move_a_policy_by_changing_zones() {
    let world = World::new();
    world
        .script(
            "CREATE STREAM t (k BIGINT, ts TIMESTAMPTZ);
         INSERT INTO t VALUES (1, '2024-07-01 03:00+00'), (2, '2024-06-30 20:00+00')",
        )
        .await;
    let definition = world.host.catalog()["t"].definition.clone();
    let create =
        MetaCommand::CreateStream { definition, if_not_exists: false, created_at: Time(0) };
    let (roles, table) = (BTreeSet::from(["operator".to_owned()]), "t".to_owned());
    let granted =
        Granted::Privileges([Privilege::Select].into(), [Object::Table("t".into())].into());
    let grant = AccessCommand::Grant { granted, to: roles.clone() };
    let policy = Policy { roles, condition: "ts::date = '2024-07-01'".into(), clauses: None };
    let policy = AccessCommand::CreatePolicy { name: "p".into(), table, policy };
    let mut meta = Meta::default();
    for command in [create, MetaCommand::Access(grant), MetaCommand::Access(policy)] {
        meta.apply(Index(1), &command.encode()).unwrap();
    }
    world.host.set_roles(Arc::clone(meta.access()));
    for zone in ["UTC", "America/Denver", "Asia/Tokyo"] {
        let reader = Caller::Role("operator".into());
        assert_eq!(rows_as(&world, reader, zone, "SELECT k FROM t").await, "1", "{zone}");
    }
}
