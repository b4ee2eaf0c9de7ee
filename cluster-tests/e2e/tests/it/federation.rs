//! Foreign data and tiered storage, against PostgreSQL, SeaweedFS and Azurite.
//!
//! The tests are in the Python package `federation/`, which starts the servers and the nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::node::binary;
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::clients::{NO_PYTHON, python};
use crate::{report_python_skips, skip};

/// Timeout for one module.
const RUN_MAX: Duration = Duration::from_secs(900);

async fn run(module: &str) -> Result<()> {
    run_module(&format!("federation.{module}")).await
}

/// Runs the Python tests of a module. A test whose server is missing is skipped.
pub async fn run_module(module: &str) -> Result<()> {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return Ok(());
    };
    let mut command = Command::new(python);
    command.current_dir(paths::package_dir()).env("ALLUVIUM_BIN", std::path::absolute(binary()?)?);
    // Three rounds kill each side at least once.
    if std::env::var_os("FEDERATION_ROUNDS").is_none() {
        command.env("FEDERATION_ROUNDS", crate::extent("3", "6"));
    }
    command.args(["-m", "unittest", "--verbose", module]);
    let (status, output) = process_group::run(&mut command, RUN_MAX).await?;
    ensure!(status.success(), "{status}\n{output}");
    report_python_skips(&output);
    Ok(())
}

#[tokio::test]
async fn files_are_queried_and_written() -> Result<()> {
    run("test_files").await
}

#[tokio::test]
async fn postgres_tables_are_queried() -> Result<()> {
    run("test_postgres").await
}

#[tokio::test]
async fn sources_copy_exactly_once() -> Result<()> {
    run("test_sources").await
}

#[tokio::test]
async fn replication_copies_a_schema() -> Result<()> {
    run("replication.test_schema").await
}

#[tokio::test]
async fn replication_follows_ddl_and_restores() -> Result<()> {
    run("replication.test_events").await
}

#[tokio::test]
async fn replication_follows_columns() -> Result<()> {
    run("replication.test_columns").await
}

#[tokio::test]
async fn replication_keeps_transactions_whole() -> Result<()> {
    run("replication.test_transactions").await
}

#[tokio::test]
async fn replication_does_not_harm_the_server() -> Result<()> {
    run("replication.test_safety").await
}

#[tokio::test]
async fn replication_takes_ordinary_values() -> Result<()> {
    run("replication.test_values").await
}

#[tokio::test]
async fn replication_holds_under_load() -> Result<()> {
    run("replication.test_load").await
}

#[tokio::test]
async fn sinks_lose_and_repeat_nothing() -> Result<()> {
    run("test_sinks").await
}

#[tokio::test]
async fn webhooks_deliver_at_least_once() -> Result<()> {
    run("test_webhooks").await
}

#[tokio::test]
async fn sources_and_sinks_are_spread_over_the_nodes() -> Result<()> {
    run("test_placement").await
}

#[tokio::test]
async fn segments_move_to_an_object_store() -> Result<()> {
    run("test_tiering").await
}
