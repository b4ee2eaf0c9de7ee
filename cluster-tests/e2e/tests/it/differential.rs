//! Random statements must give PostgreSQL's result or a clear error.
//!
//! The Python package `differential/` generates them and starts the servers. The seed is fixed, so
//! that a failure is caused by a change. `cargo xtask differential` tries other seeds.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::node::binary;
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::clients::{NO_PYTHON, python};
use crate::skip;

/// Timeout for the whole run.
const RUN_MAX: Duration = Duration::from_secs(900);

pub fn has_postgres_server() -> bool {
    let mut versions = Path::new("/usr/lib/postgresql").read_dir().into_iter().flatten().flatten();
    versions.any(|version| version.path().join("bin/initdb").is_file())
}

/// Runs Python in the directory that holds the package. A failure includes its output.
async fn run(args: &[&str]) -> Result<()> {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return Ok(());
    };
    let mut command = Command::new(python);
    command.current_dir(paths::package_dir()).args(args);
    let (status, output) = process_group::run(&mut command, RUN_MAX).await?;
    ensure!(status.success(), "{status}\n{output}");
    Ok(())
}

#[tokio::test]
async fn random_statements_agree_with_postgres() -> Result<()> {
    if !has_postgres_server() {
        skip("needs Debian's package postgresql");
        return Ok(());
    }
    let node = std::path::absolute(binary()?)?;
    run(&["-m", "differential", &node.to_string_lossy(), "--statements=5000", "--seed=1"]).await
}

#[tokio::test]
async fn the_comparison_notices_each_kind_of_defect() -> Result<()> {
    run(&["-m", "unittest", "differential.test_verdict"]).await
}
