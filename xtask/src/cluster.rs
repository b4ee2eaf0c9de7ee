//! `cargo xtask sim`, `chaos` and `bench`: build a binary of `cluster-tests/` and run it with the
//! given arguments.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::setup::Prerequisite::{Clients, Compilers, Git, Network};
use crate::{cargo, process, setup};

/// Runs the simulator. It needs neither RocksDB nor DataFusion, so it builds quickly.
pub fn sim(root: &Path, args: &[String]) -> Result<()> {
    let mut command = cargo::command(root);
    command.args(["run", "--locked", "--quiet", "--package", "cluster-sim", "--bin", "sim", "--"]);
    process::run(command.args(args))
}

/// Injects faults into real nodes under load, and verifies their data afterwards.
pub fn chaos(root: &Path, args: &[String]) -> Result<()> {
    if let Some(("workload", rest)) = args.split_first().map(|(first, rest)| (&**first, rest)) {
        return process::run(workload_command(root)?.args(rest));
    }
    if args.first().is_some_and(|scenario| ["cluster", "clouds"].contains(&scenario.as_str())) {
        setup::try_network();
    }
    process::run(e2e_command(root, "chaos")?.args(args))
}

/// Runs the Python package `cluster-tests/e2e/workload`, which compares a cluster with PostgreSQL.
pub fn workload_command(root: &Path) -> Result<Command> {
    setup::ensure_build()?;
    setup::ensure_postgres_server()?;
    let package = root.join("cluster-tests/e2e");
    let bin = setup::clients_environment(root)?;
    let node = match std::env::var_os("ALLUVIUM_BIN") {
        Some(path) => std::path::absolute(path)?,
        None => cargo::build(root, &["alluvium"])?.join("alluvium"),
    };
    // The working directory stays the user's, to which the path of a script is relative.
    let mut command = Command::new(bin.join("python"));
    command.env("PYTHONPATH", package).env("ALLUVIUM_BIN", node).args(["-m", "workload"]);
    Ok(command)
}

/// Benchmarks a node, and the systems that it is compared with if they are installed.
pub fn bench(root: &Path, args: &[String]) -> Result<()> {
    if let Some(("report", rest)) = args.split_first().map(|(first, rest)| (&**first, rest)) {
        return process::run(report_command(root)?.args(rest));
    }
    process::run(e2e_command(root, "bench")?.args(args))
}

/// Runs the Python package `cluster-tests/e2e/report`, which writes the benchmarks' tables into
/// the manual.
fn report_command(root: &Path) -> Result<Command> {
    for prerequisite in [Git, Compilers, Network, Clients] {
        prerequisite.install(root)?;
    }
    setup::ensure_etcd()?;
    let package = root.join("cluster-tests/e2e");
    let dir = cargo::build(root, &["alluvium", "bench", "chaos"])?;
    let mut command = Command::new(setup::clients_environment(root)?.join("python"));
    command.current_dir(&package).env("CARGO_MANIFEST_DIR", &package);
    command.env("ALLUVIUM_BIN", dir.join("alluvium")).args(["-m", "report"]);
    Ok(command)
}

/// Builds the node and `chaos` or `bench`, and returns a command that runs the latter.
pub fn e2e_command(root: &Path, binary: &str) -> Result<Command> {
    setup::ensure_build()?;
    let dir = cargo::build(root, &["alluvium", binary])?;
    let mut command = Command::new(dir.join(binary));
    command.current_dir(root).env("ALLUVIUM_BIN", dir.join("alluvium"));
    command.env("CARGO_MANIFEST_DIR", root.join("cluster-tests/e2e"));
    Ok(command)
}
