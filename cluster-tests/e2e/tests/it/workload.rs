//! All features and faults together must give PostgreSQL's results to each user.
//!
//! The Python package `workload/` generates the steps and starts the servers. The seed is fixed, so
//! that a failure is caused by a change. `cargo xtask chaos workload` tries other seeds.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::node::binary;
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::clients::{NO_PYTHON, python};
use crate::differential::has_postgres_server;
use crate::skip;

/// Timeout for the whole run.
const RUN_MAX: Duration = Duration::from_secs(900);

#[tokio::test]
async fn every_action_and_fault_leaves_the_cluster_equal_to_postgres() -> Result<()> {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return Ok(());
    };
    if !has_postgres_server() {
        skip("needs Debian's package postgresql");
        return Ok(());
    }
    let mut command = Command::new(python);
    command.current_dir(paths::package_dir()).env("ALLUVIUM_BIN", std::path::absolute(binary()?)?);
    command.args(["-m", "workload", "--seed=1"]);
    let (status, output) = process_group::run(&mut command, RUN_MAX).await?;
    ensure!(status.success(), "{status}\n{output}");
    eprintln!("{output}");
    Ok(())
}
