//! Tests of schemas, `CREATE TABLE` and `DROP` that have no counterpart in PostgreSQL. The others
//! are in `postgres/names.slt`.

use std::sync::Arc;

use alluvium_core::ids::Index;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::access::{AccessCommand, Granted, OPERATOR, Object, Privilege};
use alluvium_core::meta::{Meta, MetaCommand};
use alluvium_core::replica::Machine;
use alluvium_core::time::Time;
use alluvium_query::ErrorKind::{Denied, InvalidArgument, NotFound, Unsupported};
use alluvium_query::host::CatalogHost;
use alluvium_query::settings::SessionSettings;

use crate::world::World;

async fn shop() -> World {
    let world = World::new();
    world
        .script(
            "CREATE SCHEMA shop; CREATE TABLE shop.orders (id BIGINT);
             CREATE TABLE orders (id BIGINT);
             INSERT INTO shop.orders VALUES (1); INSERT INTO orders VALUES (2)",
        )
        .await;
    world
}

fn enter(world: &mut World, caller: Caller, path: &[&str]) {
    let search_path = path.iter().map(|schema| (*schema).to_owned()).collect();
    let settings = SessionSettings { search_path, ..SessionSettings::default() };
    world.engine = world.engine.for_session(caller, Arc::new(settings));
}

/// Gives [`OPERATOR`] a privilege in a catalog that has the world's schemas and streams.
fn grant(world: &World, privilege: Privilege, object: Object) {
    let (schemas, streams) = (world.host.schemas(), world.host.catalog());
    let schemas = schemas
        .keys()
        .map(|name| MetaCommand::CreateSchema { name: name.clone(), if_not_exists: false });
    let streams = streams.values().map(|stream| MetaCommand::CreateStream {
        definition: stream.definition.clone(),
        if_not_exists: false,
        created_at: Time(0),
    });
    let granted = Granted::Privileges([privilege].into(), [object].into());
    let grant = MetaCommand::Access(AccessCommand::Grant { granted, to: [OPERATOR.into()].into() });
    let mut meta = Meta::default();
    for command in schemas.chain(streams).chain([grant]) {
        meta.apply(Index(1), &command.encode()).unwrap();
    }
    world.host.set_roles(Arc::clone(meta.access()));
}

#[tokio::test]
async fn a_table_in_a_schema_has_a_catalog_name_that_sql_accepts_in_quotes() {
    let world = shop().await;
    assert_eq!(world.rows("SELECT name FROM system.streams").await, "orders\nshop.orders\n");
    world.csv("INSERT INTO \"shop.orders\" VALUES (3)").await;
    let sum = "SELECT sum(orders.id) FROM \"shop.orders\" WHERE _offset >= 0";
    assert_eq!(world.rows(sum).await, "4\n");
    assert_eq!(world.rows("SELECT *, _offset FROM shop.orders WHERE id = 3").await, "3,1\n");
    assert_eq!(world.rows("SELECT alluvium.public.orders.id FROM orders").await, "2\n");
    assert!(world.rows("DESCRIBE alluvium.shop.orders").await.starts_with("id,BIGINT"));
    world.assert_fails("SELECT * FROM other.shop.orders", NotFound, "database \"other\"").await;
}

#[tokio::test]
async fn copy_and_undrop_follow_the_search_path() {
    let mut world = shop().await;
    enter(&mut world, Caller::Unrestricted, &["shop"]);
    for (written, name) in [("orders", "shop.orders"), ("alluvium.public.orders", "orders")] {
        let copy = world.engine.copy_in(&format!("COPY {written} FROM STDIN")).unwrap();
        assert_eq!(copy.stream().definition.name, name);
    }
    world.script("DROP TABLE orders; UNDROP STREAM orders").await;
    assert_eq!(world.rows("SELECT id FROM orders").await, "1\n");
}

#[tokio::test]
async fn a_view_stores_the_schemas_of_its_tables_and_nothing_else_changes() {
    let mut world = shop().await;
    enter(&mut world, Caller::Unrestricted, &["shop"]);
    world.csv("CREATE VIEW v AS SELECT 'é' AS e, /* orders */ id FROM\"orders\"WHERE id > 0").await;
    assert_eq!(
        world.host.views()["shop.v"].current.definition.query,
        "SELECT 'é' AS e, /* orders */ id FROM shop.orders AS orders WHERE id > 0"
    );
}

#[tokio::test]
async fn the_search_path_passes_over_a_table_that_the_caller_has_no_privilege_on() {
    let mut world = shop().await;
    grant(&world, Privilege::Select, Object::Table("orders".into()));
    enter(&mut world, Caller::Role(OPERATOR.into()), &["shop", "public"]);
    assert_eq!(world.rows("SELECT id FROM orders").await, "2\n");
    for sql in ["SELECT * FROM shop.orders", "SELECT * FROM \"shop.orders\"", "TABLE shop.missing"]
    {
        world.assert_fails(sql, Denied, "SELECT on \"shop.").await;
    }
}

#[tokio::test]
async fn create_on_a_schema_allows_nothing_but_creating_in_it() {
    let mut world = shop().await;
    world.csv("CREATE SCHEMA operator").await;
    grant(&world, Privilege::Create, Object::Schema(OPERATOR.into()));
    enter(&mut world, Caller::Role(OPERATOR.into()), &[OPERATOR, "public"]);
    world.script("DROP TABLE IF EXISTS t; CREATE TABLE t (a INT)").await;
    assert!(world.host.catalog().contains_key("operator.t"));
    for sql in [
        "CREATE TABLE shop.t (a INT)",
        "CREATE VIEW public.t AS SELECT 1",
        "CREATE SCHEMA more",
        "DROP SCHEMA operator CASCADE",
        "GRANT CREATE ON SCHEMA operator TO admin",
    ] {
        world.assert_fails(sql, Denied, "permission denied").await;
    }
}

#[tokio::test]
async fn what_a_stream_cannot_provide_is_refused() {
    let world = shop().await;
    for (sql, expected) in [
        ("CREATE TABLE t (a INT, CONSTRAINT c UNIQUE (a))", "only if it has a PRIMARY KEY"),
        ("CREATE TABLE t (a INT, FOREIGN KEY (a) REFERENCES orders)", "add NOT ENFORCED"),
        ("REFRESH MATERIALIZED VIEW v WITH NO DATA", "always current"),
        ("GRANT USAGE ON SCHEMA shop TO operator", "every role may use every schema"),
    ] {
        world.assert_fails(sql, Unsupported, expected).await;
    }
    world.assert_fails("DROP SCHEMA public CASCADE", InvalidArgument, "built in").await;
    world.assert_fails("CREATE INDEX ON orders (nope)", NotFound, "column \"nope\"").await;
    world.run("CREATE INDEX i ON orders (id)").await.unwrap();
    let index = world.run("CREATE INDEX i ON orders (id)").await.unwrap();
    assert!(index.notices[0].starts_with("no index was built"), "{index:?}");
}
