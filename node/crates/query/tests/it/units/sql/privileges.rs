//! Checks that the privilege table in `docs/SECURITY.md` covers every kind of statement. An
//! end-to-end test verifies each row of that table.

use std::collections::BTreeSet;

use alluvium_sql::parser;
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::access::AccessStatement;
use alluvium_sql::parser::catalog::CatalogStatement;
use alluvium_sql::parser::parameters::Placeholders;
use alluvium_sql::parser::stream::StreamStatement;
use alluvium_sql::parser::view::ViewChange;
use alluvium_sql::parser::view::ViewStatement;

/// Defines the list of statement kinds and a function that classifies a statement. A new kind does
/// not compile until it is named here, and the test fails until the table has a row for it.
macro_rules! kinds {
    ($($statement:pat => $name:literal,)*) => {
        const KINDS: &[&str] = &[$($name),*];

        fn kind(statement: &Statement) -> &'static str {
            match statement {
                $($statement => $name,)*
            }
        }
    };
}

kinds! {
    Statement::Read(_) => "read",
    Statement::ReadAsOf { .. } => "AS OF",
    Statement::Insert { .. } => "INSERT",
    Statement::Change(_) => "UPDATE",
    Statement::ShowIndexes => "SHOW INDEXES",
    Statement::CreateStream { .. } => "CREATE STREAM",
    Statement::CreateStreamAs(_) => "CREATE STREAM AS",
    Statement::ShowCreate { .. } => "SHOW CREATE STREAM",
    Statement::Catalog(CatalogStatement::CreateSchema { .. }) => "CREATE SCHEMA",
    Statement::Catalog(CatalogStatement::CreateIndex { .. }) => "CREATE INDEX",
    Statement::Catalog(CatalogStatement::Drop(_)) => "DROP",
    Statement::Catalog(CatalogStatement::DropIndexes(_)) => "DROP INDEX",
    Statement::Catalog(CatalogStatement::RenameIndex { .. }) => "ALTER INDEX",
    Statement::Catalog(CatalogStatement::Sequence(_)) => "CREATE SEQUENCE",
    Statement::Catalog(CatalogStatement::Function(_)) => "CREATE FUNCTION",
    Statement::Catalog(CatalogStatement::Comment { .. }) => "COMMENT ON",
    Statement::Catalog(CatalogStatement::Rename(_)) => "RENAME TO",
    Statement::Catalog(CatalogStatement::Alter(_)) => "ALTER STREAM",
    Statement::Catalog(CatalogStatement::SetOwner { .. }) => "OWNER TO",
    Statement::Catalog(CatalogStatement::SetHistory { .. }) => "SET (history)",
    Statement::Catalog(CatalogStatement::SetShards { .. }) => "SET (shards)",
    Statement::Catalog(CatalogStatement::Refresh { .. }) => "REFRESH",
    Statement::Stream(StreamStatement::Undrop { .. }) => "UNDROP STREAM",
    Statement::Stream(StreamStatement::DropProducer { .. }) => "DROP PRODUCER",
    Statement::Stream(StreamStatement::AdvanceConsumer { .. }) => "ADVANCE CONSUMER",
    Statement::Stream(StreamStatement::DropConsumer { .. }) => "DROP CONSUMER",
    Statement::ShowStreams => "SHOW STREAMS",
    Statement::Describe { .. } => "DESCRIBE",
    Statement::KillQuery { .. } => "KILL QUERY",
    Statement::KillTransaction { .. } => "KILL TRANSACTION",
    Statement::ShowTransaction { .. } => "SHOW TRANSACTION",
    Statement::View(ViewStatement::Create { .. }) => "CREATE VIEW",
    Statement::View(ViewStatement::Show) => "SHOW VIEWS",
    Statement::View(ViewStatement::Explain { .. }) => "EXPLAIN VIEW",
    Statement::View(ViewStatement::Audit { .. }) => "AUDIT VIEW",
    Statement::View(ViewStatement::Change { change: ViewChange::Rebuild, .. }) => "REBUILD VIEW",
    Statement::View(ViewStatement::Change { change: ViewChange::Resume, .. }) => "RESUME VIEW",
    Statement::View(ViewStatement::Change { change: ViewChange::Cancel, .. }) => "CANCEL VIEW",
    Statement::Access(AccessStatement::CreateRole { .. }) => "CREATE ROLE",
    Statement::Access(AccessStatement::AlterRole { .. }) => "ALTER ROLE",
    Statement::Access(AccessStatement::DropRole { .. }) => "DROP ROLE",
    Statement::Access(AccessStatement::Grant { .. }) => "GRANT",
    Statement::Access(AccessStatement::Revoke { .. }) => "REVOKE",
    Statement::Access(AccessStatement::CreatePolicy { .. }) => "CREATE POLICY",
    Statement::Access(AccessStatement::DropPolicy { .. }) => "DROP POLICY",
    Statement::Access(AccessStatement::Show(_)) => "SHOW GRANTS",
    Statement::Foreign(_) => "CREATE SERVER",
}

#[test]
fn every_kind_of_statement_has_a_rule() {
    let document = include_str!("../../../../../../../docs/SECURITY.md");
    let rows = document
        .lines()
        .skip_while(|line| !line.starts_with("| statement | nobody |"))
        .skip(2)
        .take_while(|line| line.starts_with('|'));
    let mut ruled = BTreeSet::new();
    for row in rows {
        let sql = row.split('`').nth(1).expect("a statement comes first");
        let statement = parser::parse(sql, Placeholders::NONE);
        ruled.insert(kind(&statement.unwrap_or_else(|error| panic!("{sql}: {error}"))));
    }
    let missing: Vec<&&str> = KINDS.iter().filter(|kind| !ruled.contains(**kind)).collect();
    assert!(missing.is_empty(), "docs/SECURITY.md has no row for {missing:?}");
}
