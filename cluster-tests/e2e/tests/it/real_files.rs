//! Real files load by one command, and their streams equal DuckDB's reading of them.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_e2e::node::binary;
use cluster_e2e::{paths, process_group};
use tokio::process::Command;

use crate::clients::{NO_PYTHON, python};
use crate::{node, skip};

/// The variable that names a directory of further files. It must not start with `ALLUVIUM_`, which
/// the binary takes for configuration.
const DIRECTORY: &str = "REAL_FILES_DIR";

const RUN_MAX: Duration = Duration::from_secs(900);

#[tokio::test(flavor = "multi_thread")]
async fn inferred_streams_equal_their_files() -> Result<()> {
    let Some(python) = python() else {
        skip(NO_PYTHON);
        return Ok(());
    };
    let (node, _client) = node().await;
    let addresses = node.addresses()?;
    let mut command = Command::new(python);
    command
        .arg(paths::package_dir().join("clients/real_files.py"))
        .arg(binary()?)
        .args([&addresses.client, &addresses.http])
        .arg(paths::repository_dir().join("examples"))
        .args(std::env::var_os(DIRECTORY));
    let (status, text) = process_group::run(&mut command, RUN_MAX).await?;
    ensure!(status.success(), "{status}\n{text}");
    Ok(())
}
