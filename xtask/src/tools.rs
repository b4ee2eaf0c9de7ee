//! Programs of others that check or build this one, each at the version that is named here.
//!
//! They are kept beside the build results and never looked for elsewhere: another version would
//! find other faults. cargo compiles them, which takes minutes; where micromamba is at hand, it
//! fetches conda-forge's build instead.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cargo;

/// One of them.
pub struct Tool {
    /// Also its name at conda-forge.
    program: &'static str,
    /// What cargo installs.
    package: &'static str,
    version: &'static str,
}

/// Compares the libraries that are used with `deny.toml`.
pub const DENY: Tool = Tool { program: "cargo-deny", package: "cargo-deny", version: "0.19.0" };

/// Finds misspelt words.
pub const TYPOS: Tool = Tool { program: "typos", package: "typos-cli", version: "1.47.0" };

/// Builds a program that says what it is built of.
pub const AUDITABLE: Tool =
    Tool { program: "cargo-auditable", package: "cargo-auditable", version: "0.7.7" };

impl Tool {
    /// Runs it in the repository, installed first where it is missing; an error when it fails.
    pub fn run(&self, root: &Path, args: &[&str]) -> Result<()> {
        let status = cargo::in_repository(root, self.installed(root)?).args(args).status();
        let status = status.with_context(|| format!("start {}", self.program))?;
        ensure!(status.success(), "{} {} failed ({status})", self.program, args.join(" "));
        Ok(())
    }

    fn installed(&self, root: &Path) -> Result<PathBuf> {
        let Tool { program, package, version } = self;
        let folder = cargo::target_dir()?.join(format!("tools/{program}-{version}"));
        let path = folder.join("bin").join(program);
        if path.is_file() || self.fetch(&folder) {
            return Ok(path);
        }
        println!("compiling {package} {version} …");
        let (package, folder) = (format!("{package}@{version}"), folder.to_string_lossy());
        cargo::run(root, &["install", "--locked", "--debug", "--root", &folder, &package])?;
        Ok(path)
    }

    fn fetch(&self, folder: &Path) -> bool {
        let mut command = Command::new("micromamba");
        command.args(["create", "--yes", "--override-channels", "--channel", "conda-forge"]);
        command.arg("--prefix").arg(folder).arg(format!("{}={}", self.program, self.version));
        command.output().is_ok_and(|output| output.status.success())
    }
}
