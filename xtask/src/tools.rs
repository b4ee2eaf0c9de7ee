//! Third-party tools that check or build the Rust code, each pinned to one version.
//!
//! A tool is installed into the user's cache and never taken from `PATH`, because another version
//! would report other problems. Compiling a tool takes minutes, so a prebuilt binary from PyPI or,
//! if micromamba is installed, from conda-forge is tried first.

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
    Tool { binary: "typos", crate_name: "typos-cli", version: "1.47.0", on_pypi: true };

/// Embeds the list of dependencies in a binary.
pub const AUDITABLE: Tool = Tool {
    binary: "cargo-auditable",
    crate_name: "cargo-auditable",
    version: "0.7.7",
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
            || install_from_conda(&dir, &format!("{binary}={version}")).is_ok()
        {
            return Ok(path);
        }
        println!("Compiling {crate_name} {version}. With micromamba, it would be downloaded.");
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
pub fn ensure_seaweedfs() -> Result<()> {
    const VERSION: &str = "4.18";
    let dir = repository::cache_dir()?.join(format!("tools/seaweedfs-{VERSION}"));
    if dir.join("bin/weed").is_file() {
        return Ok(());
    }
    install_from_conda(&dir, &format!("seaweedfs={VERSION}"))
}

fn install_from_conda(dir: &Path, package: &str) -> Result<()> {
    // micromamba refuses a directory that an earlier attempt has left behind.
    std::fs::remove_dir_all(dir).ok();
    let mut command = Command::new("micromamba");
    command.args(["create", "--yes", "--override-channels", "--channel", "conda-forge"]);
    process::stdout(command.arg("--prefix").arg(dir).arg(package)).map(drop)
}
