//! Node.js, and directories of npm packages in the user's cache.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{process, repository, tools};

/// The oldest release of Node.js that the project supports, as each `package.json` states.
const NODE_MAJOR: u32 = 26;

/// The version that is installed on a machine without such a release. Debian's is too old.
const NODE_VERSION: &str = "26.10.0";

/// Returns a `PATH` with npm and a supported Node.js, which it installs if necessary.
pub fn search_path(root: &Path) -> Result<OsString> {
    let path = env::var_os("PATH").unwrap_or_default();
    let version = process::stdout(Command::new("node").arg("--version"));
    let has_npm = env::split_paths(&path).any(|dir| dir.join("npm").is_file());
    if has_npm && version.is_ok_and(|version| is_supported(&version)) {
        return Ok(path);
    }
    let bin = tools::ensure_conda_package(root, "nodejs", NODE_VERSION, "npm")
        .with_context(|| format!("put Node.js {NODE_MAJOR} or later and npm on PATH"))?;
    Ok(env::join_paths([bin].into_iter().chain(env::split_paths(&path)))?)
}

/// Returns true if the output of `node --version` names a supported release.
fn is_supported(version: &str) -> bool {
    let major = version.trim_start_matches('v').split('.').next();
    major.and_then(|major| major.parse().ok()).is_some_and(|major: u32| NODE_MAJOR <= major)
}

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
        process::run(npm.current_dir(&dir).env("PATH", search_path(root)?))?;
        fs::write(&installed, wanted).with_context(|| format!("write {}", installed.display()))?;
    }
    Ok(dir)
}

#[cfg(test)]
mod tests {
    use super::is_supported;

    #[test]
    fn releases_are_compared_as_numbers() {
        for version in ["v26.0.0\n", "v27.1.3\n", "v100.0.0\n"] {
            assert!(is_supported(version), "{version}");
        }
        for version in ["v18.20.4\n", "v8.26.0\n", ""] {
            assert!(!is_supported(version), "{version}");
        }
    }
}
