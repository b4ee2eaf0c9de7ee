//! Transactions, compared with PostgreSQL and under faults.
//!
//! The tests are in the Python package `transactions/`, which starts the servers.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::fake_clock::FakeClock;
use cluster_e2e::node::binary;
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::clients::{NO_PYTHON, python};
use crate::differential::has_postgres_server;
use crate::{extent, report_python_skips, skip};

/// Timeout for one module.
const RUN_MAX: Duration = Duration::from_secs(900);

pub async fn run(arguments: &[&str]) -> Result<()> {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return Ok(());
    };
    let mut command = Command::new(python);
    command.current_dir(paths::package_dir()).env("ALLUVIUM_BIN", std::path::absolute(binary()?)?);
    command.env("PYTHONPATH", paths::repository_dir().join("proto/python/src"));
    command.arg("-m").args(arguments);
    if arguments.starts_with(&["unittest"]) {
        command.arg("--verbose");
    }
    let (status, output) = process_group::run(&mut command, RUN_MAX).await?;
    ensure!(status.success(), "{status}\n{output}");
    report_python_skips(&output);
    Ok(())
}

pub async fn run_with_postgres(module: &str) -> Result<()> {
    if !has_postgres_server() {
        skip("PostgreSQL is missing; `cargo xtask test` installs it");
        return Ok(());
    }
    run(&["unittest", module]).await
}

async fn run_bank(replicas: &str, reads: &str) -> Result<()> {
    if let Err(reason) = FakeClock::new() {
        skip(&reason);
        return Ok(());
    }
    run(&["transactions.bank", "--replicas", replicas, "--reads", reads]).await
}

#[tokio::test]
async fn schedules_block_and_end_as_in_postgres() -> Result<()> {
    run_with_postgres("transactions.test_schedules").await
}

#[tokio::test]
async fn the_sums_of_pgbench_agree() -> Result<()> {
    run_with_postgres("transactions.test_pgbench").await
}

#[tokio::test]
async fn views_ddl_limits_and_contention_behave_as_documented() -> Result<()> {
    run(&["unittest", "transactions.test_behaviour"]).await
}

#[tokio::test]
async fn a_fault_leaves_all_writes_or_none() -> Result<()> {
    run(&["unittest", "transactions.test_faults"]).await
}

#[tokio::test]
async fn a_deletion_from_a_stream_commits_with_the_rows() -> Result<()> {
    run(&["unittest", "transactions.test_deletions"]).await
}

#[tokio::test]
async fn a_copy_above_the_size_limit_is_atomic() -> Result<()> {
    run(&["unittest", "transactions.test_loads"]).await
}

#[tokio::test]
async fn a_short_fault_only_delays_a_plain_append() -> Result<()> {
    run(&["unittest", "transactions.test_plain_appends"]).await
}

#[tokio::test]
async fn a_rolling_upgrade_keeps_each_write_once() -> Result<()> {
    run(&["unittest", "transactions.test_upgrade"]).await
}

#[tokio::test]
async fn the_checker_finds_planted_anomalies() -> Result<()> {
    run(&["unittest", "transactions.test_history"]).await
}

#[tokio::test]
async fn every_read_balances_under_faults() -> Result<()> {
    run_bank("3", extent("1000", "100000")).await
}

#[tokio::test]
async fn every_read_of_remote_partitions_balances_under_faults() -> Result<()> {
    run_bank("1", extent("500", "10000")).await
}

#[tokio::test]
async fn sequences_constraints_and_migrations_behave_as_in_postgresql() -> Result<()> {
    run(&["unittest", "constraints.test_statements"]).await
}

#[tokio::test]
async fn constraints_hold_for_every_writer_and_under_kills() -> Result<()> {
    run(&["unittest", "constraints.test_enforcement"]).await
}
