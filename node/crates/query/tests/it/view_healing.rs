//! Tests that the views which `ALTER` of an older release has falsified are healed, and no others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::AlterStream;
use alluvium_core::schema::{Column, ColumnType, SchemaChange};
use alluvium_query::host::CatalogHost;

use crate::fingerprints::{is_marked, mark, remove_graph_fingerprint};
use crate::world::World;

/// Alters `s` as an older release does with one statement: the queries of its views stay, and so
/// does the state of the named dataflows.
async fn alter_as_released(world: &World, changes: Vec<SchemaChange>, dataflows: &[&str]) {
    world.host.forget_plans();
    let stream = Arc::clone(&world.host.catalog()["s"]);
    let old = &stream.definition.schema;
    let schema = changes.into_iter().fold(old.clone(), |schema, one| schema.altered(one).unwrap());
    let alter = AlterStream {
        id: stream.id,
        based_on: old.version(),
        definition: stream.definition.with_schema(schema),
        readers: BTreeMap::new(),
        former_queries: BTreeMap::new(),
    };
    world.host.alter_stream(alter).await.unwrap();
    dataflows.iter().for_each(|name| remove_graph_fingerprint(&world.host.store_of(name)));
    world.host.restart_dataflows(1 << 30, 1_000);
}

fn rename_and_add() -> Vec<SchemaChange> {
    let column = Column::new("price", ColumnType::BigInt, true);
    vec![
        SchemaChange::RenameColumn(1, "old_price".into()),
        SchemaChange::AddColumn { column, missing_value: None },
    ]
}

/// Returns the names of the views that an operator should check.
async fn heal(world: &World) -> Vec<String> {
    let mut to_review = BTreeSet::new();
    world.engine.heal_views(&BTreeSet::new(), &mut to_review).await.unwrap();
    let views = generations(world).into_iter();
    views.filter(|(_, id)| to_review.contains(id)).map(|(name, _)| name).collect()
}

fn generations(world: &World) -> BTreeMap<String, ViewId> {
    world.host.views().iter().map(|(name, entry)| (name.clone(), entry.current.id)).collect()
}

#[tokio::test]
async fn a_view_with_narrower_keys_is_built_again() {
    let world = World::new();
    let script = "CREATE TABLE s (branch TEXT, id INTEGER, cents BIGINT, PRIMARY KEY (branch, id));
        INSERT INTO s VALUES ('north', 1, 10), ('south', 2, 20);
        CREATE MATERIALIZED VIEW wrong AS SELECT sum(cents) FROM s;
        TABLE wrong";
    world.script(script).await;
    let wider = vec![SchemaChange::WidenColumn(1, ColumnType::BigInt)];
    alter_as_released(&world, wider, &["wrong"]).await;
    world.script("CREATE MATERIALIZED VIEW later AS SELECT sum(cents) FROM s; TABLE later").await;
    alter_as_released(&world, Vec::new(), &["later"]).await;
    mark(&world.host.store_of("later"));
    world.csv("DELETE FROM s WHERE id = 1").await;
    assert_eq!(world.rows("TABLE wrong").await, "20\n");
    assert_eq!(world.rows("TABLE later").await, "20\n");
    assert!(is_marked(&world.host.store_of("later")));
}

#[tokio::test]
async fn views_get_back_the_column_whose_name_was_reused() {
    for source in
        ["STREAM s (id BIGINT, price BIGINT)", "TABLE s (id BIGINT PRIMARY KEY, price BIGINT)"]
    {
        let world = World::new();
        let script = format!(
            "CREATE {source}; INSERT INTO s VALUES (1, 10), (2, 10);
             CREATE VIEW plain AS SELECT sum(price) FROM s;
             CREATE MATERIALIZED VIEW unrelated AS SELECT sum(id) FROM s;
             CREATE VIEW prices AS SELECT price FROM s;
             CREATE MATERIALIZED VIEW above WITH (dataflow = true) AS SELECT sum(price) FROM prices;
             CREATE MATERIALIZED VIEW total AS SELECT sum(price) FROM s;
             TABLE above; TABLE total"
        );
        world.script(&script).await;
        let dataflows =
            if source.starts_with("TABLE") { &["above", "total"][..] } else { &["above"] };
        alter_as_released(&world, rename_and_add(), dataflows).await;
        let script = "INSERT INTO s (id, old_price, price) VALUES (3, 10, 7777);
            CREATE MATERIALIZED VIEW later AS SELECT sum(price) FROM s";
        world.script(script).await;
        assert_eq!(world.rows("TABLE above").await, "7797\n");

        let before = generations(&world);
        heal(&world).await;
        for view in ["plain", "above", "total"] {
            assert_eq!(world.rows(&format!("TABLE {view}")).await, "30\n", "{view} of {source}");
        }
        assert_eq!(world.rows("TABLE later").await, "7777\n");
        let after = generations(&world);
        assert!(["unrelated", "later"].iter().all(|view| after[*view] == before[*view]));
        heal(&world).await;
        assert_eq!(generations(&world), after);
    }
}

#[tokio::test]
async fn views_get_back_swapped_columns_unless_their_query_has_followed_them() {
    let world = World::new();
    let script = "CREATE STREAM s (a BIGINT, b BIGINT); INSERT INTO s VALUES (1, 100);
        CREATE VIEW followed AS SELECT b FROM (SELECT a AS b FROM s) AS s;
        CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS SELECT sum(a) AS n FROM s;
        CREATE INDEX ON v (n);
        TABLE v";
    world.script(script).await;
    let rename = |index: usize, name: &str| SchemaChange::RenameColumn(index, name.into());
    alter_as_released(&world, vec![rename(0, "x"), rename(1, "a"), rename(0, "b")], &["v"]).await;
    heal(&world).await;
    assert_eq!(world.rows("TABLE v").await, "1\n");
    assert_eq!(world.rows("TABLE followed").await, "100\n");
    assert_eq!(world.host.views()["v"].current.definition.options.indexes.len(), 1);
    let healed = generations(&world);
    heal(&world).await;
    assert_eq!(generations(&world), healed);
}

#[tokio::test]
async fn stale_state_does_not_rebind_a_view_that_is_newer_than_its_column() {
    for (source, default) in [
        ("STREAM s (id BIGINT, price BIGINT)", ""),
        ("STREAM s (id BIGINT, price BIGINT)", "DEFAULT 0"),
        ("TABLE s (id BIGINT PRIMARY KEY, price BIGINT)", ""),
    ] {
        let world = World::new();
        let kind = source.split(' ').next().unwrap();
        let script = format!(
            "CREATE {source}; INSERT INTO s VALUES (1, 1);
             ALTER {kind} s RENAME price TO old_price, ADD price BIGINT {default};
             INSERT INTO s VALUES (2, 1, 100);
             CREATE VIEW plain AS SELECT sum(price) FROM s;
             CREATE VIEW unrelated AS SELECT sum(id) FROM s;
             CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS SELECT sum(price) FROM s;
             TABLE v"
        );
        world.script(&script).await;
        let store = world.host.store_of("v");
        let stale = Arc::clone(&store.contents().entries);
        world.script("INSERT INTO s VALUES (3, 1, 100); TABLE v").await;
        store.contents().entries = stale;
        assert_eq!(world.rows("TABLE v").await, "100\n");

        assert_eq!(heal(&world).await, ["plain", "v"]);
        assert_eq!(world.rows("TABLE v").await, "200\n", "{source} {default}");
        assert_eq!(world.rows("TABLE plain").await, "200\n");
    }
}

#[tokio::test]
async fn damaged_state_rebinds_no_view() {
    let world = World::new();
    let script = "CREATE STREAM s (price BIGINT) WITH (partitions = 1);
        ALTER STREAM s RENAME price TO old_price, ADD price BIGINT;
        CREATE MATERIALIZED VIEW v AS SELECT price, count(*) FROM s GROUP BY price;
        INSERT INTO s VALUES (1, 100);
        AUDIT VIEW v";
    world.script(script).await;
    world.host.damage_view("v", 0, |value| *value.last_mut().unwrap() ^= 1);
    let audit = world.rows("AUDIT VIEW v").await;
    assert!(audit.contains(",differs,1,"), "{audit}");
    let before = generations(&world);
    assert_eq!(heal(&world).await, ["v"]);
    assert_eq!(generations(&world), before);
}
