//! Third-party tools that check or build the Rust code, each pinned to one version.
//!
//! A tool is installed into the user's cache and never taken from `PATH`, because another version
//! would report other problems. Compiling a tool takes minutes, so a prebuilt binary from PyPI or
//! conda-forge is tried first.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::{cargo, process, python, repository};

/// A pinned tool.
pub struct Tool {
    /// The name of the binary, which is also its package name on conda-forge and PyPI.
    binary: &'static str,
    /// The crate to compile if no prebuilt binary is available.
    crate_name: &'static str,
    version: &'static str,
    /// True if the tool's authors publish it on PyPI.
    on_pypi: bool,
}

/// Checks the dependencies against `deny.toml`.
pub const DENY: Tool =
    Tool { binary: "cargo-deny", crate_name: "cargo-deny", version: "0.19.0", on_pypi: false };

/// Checks spelling.
pub const TYPOS: Tool =
    Tool { binary: "typos", crate_name: "typos-cli", version: "1.52.0", on_pypi: true };

/// Embeds the list of dependencies in a binary.
pub const AUDITABLE: Tool = Tool {
    binary: "cargo-auditable",
    crate_name: "cargo-auditable",
    version: "0.7.8",
    on_pypi: false,
};

impl Tool {
    /// Runs the tool in the repository root, installing it first if necessary.
    pub fn run(&self, root: &Path, args: &[&str]) -> Result<()> {
        process::run(cargo::tool(root, self.install(root)?).args(args))
    }

    /// Installs the tool unless it is cached, and returns the path of its binary.
    pub fn install(&self, root: &Path) -> Result<PathBuf> {
        let Tool { binary, crate_name, version, .. } = self;
        let dir = repository::cache_dir()?.join(format!("tools/{binary}-{version}"));
        let path = dir.join("bin").join(binary);
        if path.is_file()
            || self.install_from_pypi(&dir)
            || install_from_conda(root, &dir, &format!("{binary}={version}")).is_ok()
        {
            return Ok(path);
        }
        println!("Compiling {crate_name} {version}, because it could not be downloaded.");
        let (package, dir) = (format!("{crate_name}@{version}"), dir.to_string_lossy());
        cargo::run(root, &["install", "--locked", "--debug", "--root", &dir, &package])?;
        Ok(path)
    }

    fn install_from_pypi(&self, dir: &Path) -> bool {
        let package = format!("{}=={}", self.binary, self.version);
        self.on_pypi && python::install(dir, &["--only-binary", ":all:", &package]).is_ok()
    }
}

/// Installs the S3 server against which the end-to-end tests run, unless it is cached.
pub fn ensure_seaweedfs(root: &Path) -> Result<()> {
    ensure_conda_package(root, "seaweedfs", "4.18", "weed").map(drop)
}

/// Installs a package of conda-forge unless its `program` is cached, and returns its `bin`
/// directory.
pub fn ensure_conda_package(
    root: &Path,
    name: &str,
    version: &str,
    program: &str,
) -> Result<PathBuf> {
    let dir = repository::cache_dir()?.join(format!("tools/{name}-{version}"));
    let bin = dir.join("bin");
    if !bin.join(program).is_file() {
        install_from_conda(root, &dir, &format!("{name}={version}"))?;
    }
    Ok(bin)
}

fn install_from_conda(root: &Path, dir: &Path, package: &str) -> Result<()> {
    // The scripts in `deploy/test/` use the same environment.
    let bin = python::environment(root, "deploy/venv-conda", "deploy/test/requirements-conda.txt")?;
    println!("Installing {package} into {}", dir.display());
    let mut command = Command::new(bin.join("python"));
    process::run(command.arg(root.join("deploy/test/conda_install.py")).arg(dir).arg(package))
}
