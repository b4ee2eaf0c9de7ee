//! Python virtual environments in the user's cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{process, repository};

/// Returns the `bin` directory of the environment `name` in the cache, after installing the
/// packages that the repository's file `requirements` lists.
pub fn environment(root: &Path, name: &str, requirements: &str) -> Result<PathBuf> {
    let dir = repository::cache_dir()?.join(name);
    install_once(root, &dir, requirements, &[])?;
    Ok(dir.join("bin"))
}

/// Unpacks the wheels that `requirements` pins by their hashes into `name/files` in the cache,
/// without their dependencies.
pub fn unpack(root: &Path, name: &str, requirements: &str) -> Result<()> {
    let dir = repository::cache_dir()?.join(name);
    let target = format!("--target={}", dir.join("files").display());
    let options = ["--require-hashes", "--only-binary=:all:", "--no-deps", "--upgrade", &target];
    install_once(root, &dir, requirements, &options)
}

fn install_once(root: &Path, dir: &Path, requirements: &str, options: &[&str]) -> Result<()> {
    let wanted = repository::read(root, requirements)?;
    // This copy is written last, so an interrupted installation is repeated.
    let installed = dir.join("installed.txt");
    if fs::read_to_string(&installed).ok().as_ref() != Some(&wanted) {
        println!("Installing {requirements} into {}", dir.display());
        let file = format!("--requirement={}", root.join(requirements).display());
        install(dir, &[options, &[file.as_str()]].concat())?;
        fs::write(&installed, wanted).with_context(|| format!("write {}", installed.display()))?;
    }
    Ok(())
}

/// Creates an environment in `dir` if there is none, and runs `pip install` in it with `args`.
pub fn install(dir: &Path, args: &[&str]) -> Result<()> {
    process::stdout(Command::new("python3").args(["-m", "venv"]).arg(dir))
        .context("Python 3 and its venv module are required (Debian: python3-venv)")?;
    let mut pip = Command::new(dir.join("bin/python"));
    pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]);
    process::run(pip.args(args))
}
