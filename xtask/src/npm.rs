//! Directories of npm packages in the user's cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{process, repository};

/// Returns the directory `name` in the cache, after installing the packages that the lock file in
/// the repository's directory `source` pins.
pub fn environment(root: &Path, name: &str, source: &str) -> Result<PathBuf> {
    let dir = repository::cache_dir()?.join(name);
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    for file in ["package.json", "package-lock.json"] {
        fs::copy(root.join(source).join(file), dir.join(file))
            .with_context(|| format!("copy {source}/{file}"))?;
    }
    let wanted = repository::read(&dir, "package-lock.json")?;
    // This copy is written last, so an interrupted installation is repeated.
    let installed = dir.join("node_modules/installed.json");
    if fs::read_to_string(&installed).ok().as_ref() != Some(&wanted) {
        println!("Installing {source}/package.json into {}", dir.display());
        let mut npm = Command::new("npm");
        npm.args(["ci", "--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"]);
        process::run(npm.current_dir(&dir)).context("Node.js and npm are required")?;
        fs::write(&installed, wanted).with_context(|| format!("write {}", installed.display()))?;
    }
    Ok(dir)
}
