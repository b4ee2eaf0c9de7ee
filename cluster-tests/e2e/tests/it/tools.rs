//! Tools that create their own tables and views, against real nodes: dbt and pandas.
//!
//! dbt runs in the virtual environment `alluvium/dbt-venv` of the user's cache directory, which
//! `cargo xtask test` creates.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::clients::{run, with_cluster};
use crate::skip;

/// Timeout for all runs of dbt.
const DBT_MAX: Duration = Duration::from_secs(480);

#[tokio::test(flavor = "multi_thread")]
async fn dbt_builds_and_rebuilds_models() -> Result<()> {
    let programs = paths::cache_dir()?.join("dbt-venv/bin");
    if !programs.join("dbt").is_file() {
        skip("dbt-venv is missing; `cargo xtask test` creates it");
        return Ok(());
    }
    with_cluster(async |at| {
        let mut command = Command::new(programs.join("python"));
        command.arg(paths::package_dir().join("clients/dbt_models.py")).arg(&at.pg);
        let (status, text) = process_group::run(&mut command, DBT_MAX).await?;
        ensure!(status.success(), "dbt_models.py: {status}\n{text}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn pandas_creates_and_replaces_tables() -> Result<()> {
    with_cluster(async |at| run("pandas_tables.py", &[&at.pg]).await).await
}
