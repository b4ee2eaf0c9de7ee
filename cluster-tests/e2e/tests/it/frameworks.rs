//! Application frameworks and schema tools, and the catalog and sessions that they need.
//!
//! The tests are in the Python package `frameworks/`, which starts the servers.

use anyhow::Result;

use crate::transactions::{run, run_with_postgres};

async fn run_programs(names: &[&str]) -> Result<()> {
    for name in names {
        run(&["unittest", &format!("frameworks.test_programs.Programs.test_{name}")]).await?;
    }
    Ok(())
}

#[tokio::test]
async fn python_frameworks_migrate_and_write() -> Result<()> {
    run_programs(&["django", "django_with_its_foreign_keys", "alembic"]).await
}

#[tokio::test]
async fn other_frameworks_migrate_and_write() -> Result<()> {
    run_programs(&["active_record", "sequelize", "typeorm", "drizzle"]).await
}

#[tokio::test]
async fn tools_inspect_and_build_tables() -> Result<()> {
    run_programs(&["jdbc", "duckdb", "dbt"]).await
}

#[tokio::test]
async fn the_catalog_is_like_that_of_postgres_and_can_be_dumped() -> Result<()> {
    run_with_postgres("frameworks.test_catalog").await
}

#[tokio::test]
async fn sessions_have_advisory_locks_and_temporary_tables() -> Result<()> {
    run(&["unittest", "frameworks.test_sessions"]).await
}
