//! A dataflow runs the plan that the catalog stores for it.

use std::sync::Arc;

use alluvium_core::codec::Writer;
use alluvium_core::ids::Offset;
use alluvium_core::meta::StorePlan;
use alluvium_core::meta::holds::InputVersion;
use alluvium_core::view::StoredPlan;
use alluvium_query::EngineOptions;
use alluvium_query::host::{CatalogHost, ViewHost};
use alluvium_query::testing::internals::{base_session, reencode_plan};
use bytes::Bytes;

use crate::fingerprints::{FINGERPRINT_KEY, is_marked, mark};
use crate::world::World;

const SCHEMA: &str = "
    CREATE STREAM s (k INT NOT NULL, n BIGINT, x DOUBLE PRECISION, price NUMERIC(9, 2), name TEXT,
        tags TEXT[], doc JSON, at TIMESTAMPTZ NOT NULL) WITH (partitions = 1, event_time = 'at');
    CREATE TABLE t (k INT PRIMARY KEY, label TEXT)";

/// Between them, these have each kind of node and each origin of a function.
const VIEWS: [&str; 19] = [
    "AS SELECT k, price * 1.5 AS p, -x AS y, upper(name) || '!' AS u, doc ->> 'a' AS a FROM s \
     WHERE name ILIKE 'a%b_' AND n IN (1, 2, 3, 4) AND x IS NOT NULL",
    "AS SELECT CASE WHEN n > 1 THEN 'a' END AS c, coalesce(n, 0)::TEXT AS m, ARRAY[1, 2] AS l, \
     at + INTERVAL '1 day' AS later FROM s",
    "AS SELECT label, count(DISTINCT n) AS c, sum(price) FILTER (WHERE n > 0) AS p \
     FROM s LEFT JOIN t USING (k) GROUP BY label",
    "AS SELECT k FROM t WHERE NOT EXISTS (SELECT 1 FROM s WHERE s.k = t.k)",
    "AS SELECT k, (SELECT n FROM s WHERE s.k = t.k) AS n FROM t",
    "AS SELECT k, unnest(tags) AS tag FROM s",
    "AS SELECT name FROM s UNION ALL VALUES ('x'), ('y')",
    "AS SELECT k FROM s EXCEPT ALL SELECT k FROM t",
    "AS SELECT k, n FROM s ORDER BY n DESC LIMIT 3 OFFSET 1",
    "AS SELECT DISTINCT ON (k) k, n FROM s ORDER BY k, at DESC",
    "AS SELECT lag(n) OVER (ORDER BY at) AS l, stddev(x) OVER (ORDER BY at ROWS 2 PRECEDING) AS d \
     FROM s",
    "AS SELECT k FROM s WHERE at > now() - INTERVAL '1 hour'",
    "AS SELECT s.n, p.label FROM s JOIN t FOR SYSTEM_TIME AS OF s._appended_at p ON s.k = p.k",
    "WITH (dataflow = true) AS SELECT hop(at, INTERVAL '1 hour', INTERVAL '2 hours') AS w, \
     count(*) AS c FROM s GROUP BY w",
    "WITH (dataflow = true) AS SELECT session(at, INTERVAL '1 hour') AS w, count(*) AS c FROM s \
     GROUP BY w",
    "WITH (final_after = '1 minute') AS SELECT session(at, INTERVAL '1 hour') AS w, count(*) AS c \
     FROM s GROUP BY w",
    "WITH (shards = 2) AS SELECT k, n, label FROM s JOIN t USING (k)",
    "WITH (final_after = '1 minute') AS SELECT c, label FROM v15 JOIN t ON c = k",
    "AS SELECT c, name FROM v15 JOIN s ON c = k",
];

/// Returns a world with views of all kinds, and their stored plans.
pub async fn with_all_kinds() -> (World, Vec<Bytes>) {
    let world = World::new();
    world.script(SCHEMA).await;
    let mut plans = Vec::new();
    for (number, view) in VIEWS.iter().enumerate() {
        let name = format!("v{number}");
        let created = world.run(&format!("CREATE MATERIALIZED VIEW {name} {view}")).await;
        let notices = created.unwrap_or_else(|error| panic!("{view}: {error}")).notices;
        let plan = stored(&world, &name).unwrap_or_else(|| panic!("{view}: {notices:?}"));
        plans.push(plan.bytes);
    }
    (world, plans)
}

/// Returns a function that decodes a plan over the world's streams, and encodes it again.
pub fn reencoder(world: &World) -> impl Fn(&[u8]) -> Result<Bytes, String> + use<> {
    let state = base_session(&EngineOptions::new(world.dir.path().join("own"))).unwrap();
    let streams = Vec::from_iter(world.host.catalog().values().map(Arc::clone));
    move |bytes: &[u8]| reencode_plan(bytes, &state, &streams)
}

fn stored(world: &World, view: &str) -> Option<StoredPlan> {
    world.host.views()[view].current.plan.clone()
}

/// Gives a view the plan that another release would have stored.
async fn replace_plan(world: &World, name: &str, bytes: Bytes) {
    let view = Arc::clone(&world.host.views()[name].current);
    let plan = StoredPlan { number: view.next_plan_number(), bytes };
    let command = StorePlan { view: view.id, inputs: InputVersion::default(), plan };
    world.host.store_plan(command).await.unwrap();
}

/// Returns the fingerprint of the graph that a view runs.
async fn graph(world: &World, view: &str) -> Vec<u8> {
    world.csv(&format!("TABLE {view}")).await;
    let store = world.host.store_of(view);
    let contents = store.contents();
    contents.entries[&FINGERPRINT_KEY[..]].clone()
}

async fn numbers() -> World {
    let world = World::new();
    let script = "CREATE STREAM s (k BIGINT NOT NULL, n BIGINT) WITH (partitions = 1);
        INSERT INTO s VALUES (0, 1), (1, 2), (1, 7)";
    world.script(script).await;
    world
}

#[tokio::test]
async fn plans_of_all_kinds_are_stored_and_decoded_without_loss() {
    let (world, plans) = with_all_kinds().await;
    let reencode = reencoder(&world);
    for (plan, view) in plans.iter().zip(VIEWS) {
        assert_eq!(reencode(plan).as_ref(), Ok(plan), "{view}");
    }
}

#[tokio::test]
async fn a_view_keeps_its_graph_and_state_when_the_optimizer_would_plan_otherwise() {
    let world = numbers().await;
    let script = "CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS
            SELECT k, max(n) AS m FROM s WHERE k > 0 GROUP BY k;
        CREATE MATERIALIZED VIEW former WITH (dataflow = true) AS
            SELECT k, max(n) AS m FROM s GROUP BY k HAVING min(k) > 0";
    world.script(script).await;
    let todays = graph(&world, "v").await;
    let former = graph(&world, "former").await;
    assert_ne!(todays, former);

    // An earlier optimizer has left the filter above the aggregate.
    replace_plan(&world, "v", stored(&world, "former").unwrap().bytes).await;
    assert_eq!(graph(&world, "v").await, former);
    mark(&world.host.store_of("v"));

    world.host.seal("s").unwrap();
    world.host.retain("s", Offset(3)).unwrap();
    world.host.restart_dataflows(1 << 30, 1_000);
    world.engine.store_plans().await.unwrap();
    world.csv("INSERT INTO s VALUES (1, 3), (2, 4)").await;
    assert_eq!(world.rows("SELECT * FROM v ORDER BY k").await, "1,7\n2,4\n");
    assert_eq!(graph(&world, "v").await, former);
    assert!(is_marked(&world.host.store_of("v")));
}

#[tokio::test]
async fn a_plan_follows_the_inputs_of_its_view() {
    let world = numbers().await;
    let script = "CREATE VIEW below AS SELECT k, n FROM s WHERE n > 1;
        CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS
            SELECT n FROM below WHERE k IS NOT NULL";
    world.script(script).await;
    let rows = "SELECT n FROM v ORDER BY n";
    assert_eq!(world.rows(rows).await, "2\n7\n");

    // The first plan does not read `k` at all, because that cannot be null.
    for (number, change, expected) in [
        (1, "ALTER STREAM s ADD note TEXT", "2\n7\n"),
        (2, "ALTER STREAM s ALTER k DROP NOT NULL; INSERT INTO s (n) VALUES (9)", "2\n7\n"),
        (3, "CREATE OR REPLACE VIEW below AS SELECT k, n FROM s WHERE n < 5", "1\n2\n"),
        (1, "REBUILD VIEW v", "1\n2\n"),
    ] {
        world.script(change).await;
        assert_eq!(world.rows(rows).await, expected, "{change}");
        mark(&world.host.store_of("v"));
        world.engine.store_plans().await.unwrap();
        assert_eq!(stored(&world, "v").unwrap().number, number, "{change}");
        assert_eq!(world.rows(rows).await, expected, "{change}");
        assert!(is_marked(&world.host.store_of("v")), "{change}");
    }
}

#[tokio::test]
async fn a_plan_outlasts_the_renaming_of_a_view_with_a_horizon() {
    let world = World::new();
    world.script(SCHEMA).await;
    world.csv(&format!("CREATE MATERIALIZED VIEW v15 {}", VIEWS[15])).await;
    world.csv(&format!("CREATE MATERIALIZED VIEW v {}", VIEWS[17])).await;
    let before = graph(&world, "v").await;

    world.csv("ALTER MATERIALIZED VIEW v15 RENAME TO visits").await;
    world.engine.store_plans().await.unwrap();
    assert_eq!(stored(&world, "v").unwrap().number, 1);
    assert_eq!(graph(&world, "v").await, before);
}

#[tokio::test]
async fn a_plan_names_a_mirrored_view_by_its_number_and_outlasts_its_replacement() {
    let world = World::new();
    world.script(SCHEMA).await;
    world.csv(&format!("CREATE MATERIALIZED VIEW v15 {}", VIEWS[15])).await;
    world.csv(&format!("CREATE MATERIALIZED VIEW v {}", VIEWS[18])).await;
    let before = graph(&world, "v").await;
    let scan = b"view\x09\0\0\0\0mirror 0";
    assert!(stored(&world, "v").unwrap().bytes.windows(scan.len()).any(|bytes| bytes == scan));

    world.csv(&format!("CREATE OR REPLACE MATERIALIZED VIEW v15 {}", VIEWS[14])).await;
    world.engine.store_plans().await.unwrap();
    assert_eq!(stored(&world, "v").unwrap().number, 1);
    assert_eq!(graph(&world, "v").await, before);
}

#[tokio::test]
async fn a_view_without_a_usable_plan_runs_its_query() {
    let world = numbers().await;
    world.script("CREATE MATERIALIZED VIEW v AS SELECT n FROM s WHERE n > 5; TABLE v").await;
    mark(&world.host.store_of("v"));

    // A view of an older release gets a plan.
    world.host.forget_plans();
    assert_eq!(world.rows("TABLE v").await, "7\n");
    world.engine.store_plans().await.unwrap();
    assert!(stored(&world, "v").is_some());

    // The plan of a newer release stays.
    replace_plan(&world, "v", Bytes::from_static(&[3])).await;
    world.engine.store_plans().await.unwrap();
    assert_eq!(stored(&world, "v").unwrap().bytes, &[3_u8][..]);
    assert_eq!(world.rows("TABLE v").await, "7\n");
    assert!(is_marked(&world.host.store_of("v")));
}

#[tokio::test]
async fn a_view_whose_plan_is_too_large_is_created_with_a_notice() {
    let world = numbers().await;
    let create = "CREATE MATERIALIZED VIEW v AS SELECT n FROM s \
        WHERE n > 5 AND n::TEXT <> repeat('x', 600000)";
    let notices = world.run(create).await.unwrap().notices;
    assert!(notices.iter().any(|notice| notice.contains("is not stored")), "{notices:?}");
    assert_eq!(stored(&world, "v"), None);
    assert_eq!(world.rows("TABLE v").await, "7\n");
}

/// `SELECT n FROM s WHERE n > 5` in version 1, after the id of the stream. A word is a text, `#`
/// begins a count, `+` a byte and `=` a number of eight bytes.
const PINNED: &str = "#1 n  #1 s  #1 #1 s n i64 +1 #0 #0 \
    binary column #1 s n > constant i64 +1 =5 +0 #0";

fn bytes_of(words: &str) -> Bytes {
    let mut writer = Writer::new();
    for word in words.split_whitespace() {
        match word.split_at(1) {
            ("#", count) => writer.u32(count.parse().unwrap()),
            ("+", byte) => writer.u8(byte.parse().unwrap()),
            ("=", number) => writer.u64(number.parse().unwrap()),
            _ => writer.text(word),
        }
    }
    writer.finish()
}

/// Returns a plan of version 2, whose query and only part are `node`.
pub fn with_parts(node: &str, kept: u32, reading: &str) -> Bytes {
    let parts = format!("#1 {node} +1 =7 ={kept} {reading} #1 count(*)");
    let starts = "#1 =4 #1 #0 =20";
    let cut = "#41 +2 =0 =0 =0 #0 #0 #0 #0";
    bytes_of(&format!("+2 #0 #0 {node} #0 {parts} {starts} {cut}"))
}

#[tokio::test]
async fn the_parts_of_a_plan_keep_their_stored_form() {
    let world = numbers().await;
    let reencode = reencoder(&world);
    let node = "empty +0 #0 #0";
    for reading in ["groups #1 =2 =0 #1 =0 =1", "result", "sessions #2 =1 =0"] {
        let bytes = with_parts(node, 1, reading);
        assert_eq!(reencode(&bytes), Ok(bytes));
    }
    let all_kept = with_parts(node, 0, "result");
    assert_eq!(reencode(&all_kept), Ok(all_kept));
    assert!(reencode(&with_parts(node, 2, "result")).is_err());
}

#[tokio::test]
async fn a_plan_of_version_1_still_runs() {
    let world = numbers().await;
    let bytes = bytes_of(&format!("+1 #0 #0 filter scan ={} {PINNED}", world.stream_id("s").0));
    assert_eq!(reencoder(&world)(&bytes), Ok(bytes.clone()));

    world.csv("CREATE MATERIALIZED VIEW v AS SELECT n FROM s WHERE n > 0").await;
    replace_plan(&world, "v", bytes).await;
    assert_eq!(world.rows("TABLE v").await, "7\n");
}

#[tokio::test]
async fn renaming_the_columns_that_a_view_reads_keeps_its_state() {
    let world = numbers().await;
    let script = "CREATE TABLE t (k BIGINT PRIMARY KEY, label TEXT);
        INSERT INTO t VALUES (0, 'zero'), (1, 'one');
        CREATE VIEW large AS SELECT k, n FROM s WHERE n > 1;
        CREATE MATERIALIZED VIEW joined AS
            SELECT label, max(n) AS m FROM large JOIN t USING (k) GROUP BY label;
        CREATE MATERIALIZED VIEW whole WITH (dataflow = true) AS SELECT k, n FROM s;
        TABLE joined; TABLE whole";
    world.script(script).await;
    for view in ["joined", "whole"] {
        mark(&world.host.store_of(view));
    }
    world.host.retain("s", Offset(3)).unwrap();

    // The columns of the stream swap their names.
    let script = "ALTER STREAM s RENAME k TO spare, RENAME n TO k, RENAME spare TO n;
        ALTER TABLE t RENAME label TO title;
        INSERT INTO s (n, k) VALUES (0, 5)";
    world.script(script).await;
    assert_eq!(world.rows("SELECT * FROM joined ORDER BY m").await, "zero,5\none,7\n");
    assert_eq!(world.rows("SELECT n FROM whole WHERE k = 0 ORDER BY n").await, "1\n5\n");
    for view in ["joined", "whole"] {
        assert!(is_marked(&world.host.store_of(view)), "{view}");
    }
}
