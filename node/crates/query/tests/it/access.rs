//! Tests that an unauthorized caller gets the same errors for existing and missing objects.

use alluvium_core::meta::access::caller::Caller;
use alluvium_query::host::Freshness;
use alluvium_query::{Engine, ErrorKind};

use crate::world::World;

/// Statements about the stream or view `{}`.
const STATEMENTS: &[&str] = &[
    "SELECT * FROM {}",
    "SELECT nope FROM public.{}",
    "SELECT 1 WHERE EXISTS (SELECT 1 FROM {})",
    "EXPLAIN SELECT * FROM {}",
    "INSERT INTO {} VALUES (1)",
    "INSERT INTO {} (nope) SELECT * FROM {}",
    "UPDATE {} SET nope = 1",
    "DELETE FROM {} RETURNING *",
    "INSERT INTO {} VALUES (1) ON CONFLICT DO NOTHING",
    "DESCRIBE {}",
    "DROP STREAM {}",
    "DROP STREAM IF EXISTS {}",
    "DROP VIEW {}",
    "DROP MATERIALIZED VIEW IF EXISTS {}",
    "EXPLAIN VIEW {}",
    "AUDIT VIEW {}",
    "REBUILD VIEW {}",
    "REFRESH MATERIALIZED VIEW {}",
    "ALTER TABLE {} RENAME TO other",
    "CREATE INDEX ON {} (nope)",
    "DROP TABLE {} CASCADE",
    "CREATE STREAM {} (id BIGINT)",
    "CREATE VIEW {} AS SELECT 1 AS a",
    "CREATE OR REPLACE VIEW {} AS SELECT 1 AS a",
    "CREATE VIEW v AS SELECT nope FROM {}",
    "GRANT SELECT ON {} TO operator",
    "CREATE POLICY p ON {} TO operator USING (nope = 1)",
    "ALTER STREAM {} OWNER TO operator",
];

/// Returns the kind and message of the error that the statement must fail with.
async fn refused(engine: &Engine, sql: &str) -> (ErrorKind, String) {
    match engine.run(sql, Freshness::Linearizable).await {
        Ok(answer) => panic!("{sql} succeeded: {answer:?}"),
        Err(error) => (error.kind(), error.to_string()),
    }
}

#[tokio::test]
async fn denials_do_not_reveal_whether_an_object_exists() {
    let world = World::new();
    world.rides(1, 1).await;
    let best = "SELECT rider, count(*) AS n FROM rides GROUP BY rider";
    world.csv(&format!("CREATE MATERIALIZED VIEW best AS {best}")).await;
    // A built-in role that may read no table.
    let operator = world.engine.for_caller(Caller::Role("operator".into()));
    for sql in STATEMENTS {
        let missing = refused(&operator, &sql.replace("{}", "missing")).await;
        assert_eq!(missing.0, ErrorKind::Denied, "{sql}: {}", missing.1);
        for name in ["rides", "best"] {
            let found = refused(&operator, &sql.replace("{}", name)).await;
            let same = (missing.0, missing.1.replace("missing", name));
            assert_eq!(found, same, "{sql}");
            let sql = sql.replace("{}", name);
            if let Ok(described) = operator.describe(&sql, &[]).await {
                let described = format!("{described:?}");
                assert!(!described.contains("rider"), "{sql}: {described}");
            }
        }
    }
    for name in ["rides", "best", "missing"] {
        let copy = operator.copy_in(&format!("COPY {name} (nope) FROM STDIN")).unwrap_err();
        assert_eq!(copy.kind(), ErrorKind::Denied, "{name}: {copy}");
    }
    // Check an unknown role and the unrestricted caller.
    let nobody = world.engine.for_caller(Caller::Role("nobody".into()));
    assert_eq!(refused(&nobody, "SELECT * FROM rides").await.0, ErrorKind::Denied);
    let everybody = world.engine.for_caller(Caller::Unrestricted);
    assert_eq!(refused(&everybody, "SELECT * FROM ride").await.0, ErrorKind::NotFound);
    for listed in [
        "SELECT count(*) FROM system.streams",
        "SELECT count(*) FROM system.views",
        "SELECT count(*) FROM system.segments",
        "SELECT count(*) FROM information_schema.tables WHERE table_schema = 'public'",
        "SELECT count(*) FROM pg_catalog.pg_class WHERE relname IN ('rides', 'best')",
    ] {
        let answer = operator.run(listed, Freshness::Linearizable).await.unwrap();
        let batches = answer.collect().await.unwrap();
        let shown = format!("{:?}", batches[0].column(0));
        assert!(shown.contains("  0,"), "{listed}: {shown}");
    }
}
