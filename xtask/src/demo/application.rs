//! Runs the demo of an application under `examples/`, which is written in Python.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::{process, python, setup};

/// The directory of the Python package `applications`, which starts the nodes and serves the page.
const RUNNER_DIR: &str = "cluster-tests/e2e";

/// Returns true if the example is an application, and not a data set.
pub fn exists(root: &Path, name: &str) -> bool {
    root.join("examples").join(name).join("client.py").is_file()
}

/// Installs what the application needs, and returns its Python interpreter.
pub fn install(root: &Path, name: &str) -> Result<PathBuf> {
    if root.join("examples").join(name).join("postgres.sql").is_file() {
        setup::ensure_postgres_server()?;
    }
    setup::ensure_python()?;
    let requirements = format!("{RUNNER_DIR}/applications/requirements.txt");
    Ok(python::environment(root, "demo-venv", &requirements)?.join("python"))
}

/// Runs the application whose name `args` begins with.
pub fn run(root: &Path, python: &Path, binary: &Path, args: &[String]) -> Result<()> {
    let mut command = Command::new(python);
    command.current_dir(root.join(RUNNER_DIR)).env("ALLUVIUM_BIN", std::path::absolute(binary)?);
    process::run(command.args(["-m", "applications.demo"]).args(args))
}
