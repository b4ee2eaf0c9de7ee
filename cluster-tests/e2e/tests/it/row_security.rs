//! Row policies and write privileges, compared with PostgreSQL and through every protocol.
//!
//! The tests are in the Python package `row_security/`, which starts the servers.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::node::binary;
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::clients::{NO_PYTHON, python};
use crate::differential::has_postgres_server;
use crate::{report_python_skips, skip};

/// Timeout for one module.
const RUN_MAX: Duration = Duration::from_secs(300);

async fn run(module: &str) -> Result<()> {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return Ok(());
    };
    let mut command = Command::new(python);
    command.current_dir(paths::package_dir()).env("ALLUVIUM_BIN", std::path::absolute(binary()?)?);
    command.env("PYTHONPATH", paths::repository_dir().join("proto/python/src"));
    command.args(["-m", "unittest", "--verbose", &format!("row_security.{module}")]);
    let (status, output) = process_group::run(&mut command, RUN_MAX).await?;
    ensure!(status.success(), "{status}\n{output}");
    report_python_skips(&output);
    Ok(())
}

#[tokio::test]
async fn statements_under_policies_agree_with_postgres() -> Result<()> {
    if !has_postgres_server() {
        skip("PostgreSQL is missing; `cargo xtask test` installs it");
        return Ok(());
    }
    run("test_statements").await
}

#[tokio::test]
async fn a_new_policy_does_not_race_with_changes_of_its_tables() -> Result<()> {
    run("test_races").await
}

#[tokio::test]
async fn policies_hold_without_sql() -> Result<()> {
    run("test_protocols").await
}

#[tokio::test]
async fn no_subscriber_keeps_rows_that_a_policy_no_longer_allows() -> Result<()> {
    run("test_subscriptions").await
}

#[tokio::test]
async fn a_subscriber_gets_exactly_the_rows_of_its_condition() -> Result<()> {
    run("test_conditions").await
}

#[tokio::test]
async fn one_policy_serves_ten_thousand_tenants() -> Result<()> {
    run("test_tenants").await
}
