//! Tests of `DROP STREAM … PURGE`, `UNDROP STREAM` and `DROP PRODUCER`.

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::ids::Index;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{AccessCommand, Granted, Object, Policy, Privilege};
use alluvium_core::meta::{Meta, MetaCommand};
use alluvium_core::replica::Machine;
use alluvium_core::time::Time;
use alluvium_query::ErrorKind::{AlreadyExists, Denied, InvalidArgument, NotFound, Syntax};
use alluvium_query::host::{CatalogHost, Freshness};

use crate::world::World;

const DROPPED: &str = "SELECT name, partitions, purge_at > dropped_at FROM system.dropped_streams";

async fn create_and_drop(world: &World, value: u32) {
    world
        .script(&format!(
            "CREATE STREAM s (k BIGINT); INSERT INTO s VALUES ({value}); DROP STREAM s"
        ))
        .await;
}

#[tokio::test]
async fn undrop_brings_back_the_most_recently_dropped_stream() {
    let world = World::new();
    create_and_drop(&world, 1).await;
    create_and_drop(&world, 2).await;
    assert_eq!(world.rows(DROPPED).await, "s,1,true\ns,1,true\n");
    world.csv("UNDROP STREAM s").await;
    assert_eq!(world.rows("SELECT k FROM s").await, "2\n");
    world.assert_fails("UNDROP STREAM s", AlreadyExists, "UNDROP STREAM s AS").await;
    world.csv("UNDROP TABLE s AS older").await;
    assert_eq!(world.rows("SELECT k FROM older").await, "1\n");
    world.assert_fails("UNDROP STREAM s AS other", NotFound, "system.dropped_streams").await;
}

#[tokio::test]
async fn purge_deletes_the_live_stream_or_else_the_dropped_ones() {
    let world = World::new();
    create_and_drop(&world, 1).await;
    create_and_drop(&world, 2).await;
    world.script("CREATE STREAM s (k BIGINT); DROP STREAM s PURGE").await;
    assert_eq!(world.rows(DROPPED).await, "s,1,true\ns,1,true\n");
    world.csv("DROP STREAM s PURGE").await;
    assert_eq!(world.rows(DROPPED).await, "");
    world.assert_fails("DROP STREAM s PURGE", NotFound, "does not exist").await;
    world.csv("DROP STREAM IF EXISTS s PURGE").await;
}

#[tokio::test]
async fn a_producer_is_named_by_an_identifier_or_a_string() {
    let world = World::new();
    world.assert_fails("DROP PRODUCER Loader", InvalidArgument, "\"loader\"").await;
    world.assert_fails("DROP PRODUCER 'Loader-1'", InvalidArgument, "\"Loader-1\"").await;
    world.assert_fails("DROP PRODUCER loader-1", Syntax, "in quotes").await;
    world.csv("DROP PRODUCER IF EXISTS loader").await;
}

/// Returns a catalog in which `ann` owned the dropped stream `s`, and `bob` could read it under a
/// policy. Both may create streams.
fn catalog_after_drop(world: &World) -> Meta {
    let definition = world.host.dropped_streams()[0].stream.definition.clone();
    let create =
        MetaCommand::CreateStream { definition, if_not_exists: false, created_at: Time(0) };
    let role = |name: &str| AccessCommand::CreateRole {
        name: name.into(),
        login: true,
        verifiers: None,
        if_not_exists: false,
        quotas: Default::default(),
    };
    let grant = |privilege, object, to: &str| AccessCommand::Grant {
        granted: Granted::Privileges([privilege].into(), [object].into()),
        to: [to.to_owned()].into(),
    };
    let policy = Policy {
        roles: BTreeSet::from(["bob".to_owned()]),
        condition: "k = 1".into(),
        clauses: None,
    };
    let access = [
        role("ann"),
        role("bob"),
        grant(Privilege::Create, Object::Cluster, "ann"),
        grant(Privilege::Create, Object::Cluster, "bob"),
        grant(Privilege::Select, Object::Table("s".into()), "bob"),
        AccessCommand::SetOwner { table: "s".into(), owner: "ann".into() },
        AccessCommand::CreatePolicy { name: "p".into(), table: "s".into(), policy },
    ];
    let drop = MetaCommand::DropStreamKeeping {
        name: "s".into(),
        if_exists: false,
        dropped_at: Time(1),
        purge_at: Time(2),
    };
    let commands = [create].into_iter().chain(access.map(MetaCommand::Access)).chain([drop]);
    let mut meta = Meta::default();
    for (index, command) in (1..).zip(commands) {
        meta.apply(Index(index), &command.encode()).unwrap();
    }
    meta
}

#[tokio::test]
async fn only_the_owner_brings_back_or_purges_a_stream() {
    let world = World::new();
    create_and_drop(&world, 1).await;
    let meta = catalog_after_drop(&world);
    assert_eq!(meta.access().policies().len(), 1);
    world.host.set_roles(Arc::clone(meta.access()));
    assert_eq!(world.rows("SELECT DISTINCT on_kind FROM system.grants").await, "cluster\n");
    assert_eq!(world.rows("SELECT * FROM system.policies").await, "");
    for (role, sql, expected) in [
        ("operator", "UNDROP STREAM s", Some(Denied)),
        ("bob", "UNDROP STREAM s", Some(NotFound)),
        ("bob", "DROP STREAM s PURGE", Some(Denied)),
        ("bob", "DROP STREAM IF EXISTS s PURGE", None),
        ("ann", "DROP PRODUCER IF EXISTS p", Some(Denied)),
        ("operator", "DROP PRODUCER IF EXISTS p", None),
        ("ann", "UNDROP STREAM s", None),
    ] {
        let engine = world.engine.for_caller(Caller::Role(role.into()));
        let error = engine.run(sql, Freshness::Linearizable).await.err();
        assert_eq!(error.map(|error| error.kind()), expected, "{role}: {sql}");
    }
    assert_eq!(world.rows("SELECT k FROM s").await, "1\n");
}
