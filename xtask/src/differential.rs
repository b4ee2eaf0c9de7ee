//! `cargo xtask differential`: compares the results of random statements with PostgreSQL's.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::{cargo, process, setup};

/// Builds the node, and runs the package `cluster-tests/e2e/differential` with the given arguments.
pub fn run(root: &Path, args: &[String]) -> Result<()> {
    setup::ensure_build()?;
    setup::ensure_postgres_server()?;
    let bin = setup::clients_environment(root)?;
    let node = cargo::build(root, &["alluvium"])?.join("alluvium");
    let mut command = Command::new(bin.join("python"));
    command.current_dir(root.join("cluster-tests/e2e")).args(["-m", "differential"]);
    process::run(command.arg(node).args(args))
}
