//! Generated DDL parses to the definition that it was generated from.

use alluvium_core::view::Dialect;
use alluvium_formats::sql::ddl::{create_stream, create_view};
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::view::ViewStatement;
use alluvium_sql::parser::{self, Statement};

/// Parses a statement and formats it again.
fn again(sql: &str) -> String {
    match parser::parse(sql, Placeholders::Values(&[])).unwrap() {
        Statement::CreateStream { definition, .. } => create_stream(&definition),
        Statement::View(ViewStatement::Create { mut definition, dialect, .. }) => {
            definition.dialect = dialect.unwrap_or(Dialect::Postgres { time_zone: "UTC".into() });
            create_view(&definition)
        }
        _ => panic!("{sql} is not a CREATE statement"),
    }
}

#[test]
fn generated_ddl_round_trips() {
    let cases = [
        ("CREATE STREAM a (n BIGINT)", "WITH (partitions = 1, replicas = 3)"),
        (
            "CREATE STREAM a (id BIGINT NOT NULL, \"At \"\"it\"\"\" TIMESTAMP, tags TEXT[]) \
             PARTITION BY (id, tags) WITH (event_time = 'At \"it\"', partitions = 8, \
             retention = '1 week 3 hours')",
            "retention = '7 days 3 hours'",
        ),
        ("CREATE STREAM a (n BIGINT) WITH (survive = 'zone')", "survive = 'zone'"),
        (
            "CREATE STREAM a (n BIGINT) WITH (locality = 'cloud=aws, region=eu-west-1')",
            "locality = 'cloud=aws,region=eu-west-1'",
        ),
        ("CREATE VIEW v AS SELECT 1", "CREATE VIEW v AS SELECT 1"),
        ("CREATE VIEW v WITH (time_zone = 'asia/tokyo') AS SELECT 1", "time_zone = 'Asia/Tokyo'"),
        ("CREATE VIEW v WITH (dialect = 'original') AS SELECT 1", "dialect = 'original'"),
        (
            "CREATE MATERIALIZED VIEW w WITH (lateness = '90 seconds', on_error = 'park') AS \
             SELECT n, count(*) FROM a GROUP BY n EMIT FINAL AFTER '0 seconds'",
            "lateness = '1 minute 30 seconds', emit_final_after = '0 seconds', on_error = 'pa",
        ),
    ];
    for (sql, part) in cases {
        let written = again(sql);
        assert!(written.contains(part), "{written}");
        assert_eq!(again(&written), written);
    }
}
