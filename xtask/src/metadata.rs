//! The workspace as `cargo metadata` describes it.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::cargo;

/// A member of the workspace.
#[derive(Debug)]
pub struct Package {
    pub name: String,
    /// The package's directory, relative to the repository root.
    pub dir: String,
    /// The names of its normal and build dependencies. Dev-dependencies are left out.
    pub dependencies: Vec<String>,
    pub targets: Vec<Target>,
}

/// A library, binary, test or build script of a package.
#[derive(Debug)]
pub struct Target {
    /// Cargo's name for the kind of target: `lib`, `bin`, `test`, `custom-build` and so on.
    pub kind: String,
    /// The crate's root source file, relative to the repository root.
    pub path: String,
    /// False if cargo does not run its tests, as with `test = false`.
    pub is_tested: bool,
}

impl Package {
    /// Returns the path of the manifest, relative to the repository root.
    pub fn manifest(&self) -> String {
        format!("{}/Cargo.toml", self.dir)
    }

    /// Creates a package without targets.
    #[cfg(test)]
    pub fn for_test(name: &str, dir: &str, dependencies: &[&str]) -> Package {
        let dependencies = dependencies.iter().map(ToString::to_string).collect();
        Package { name: name.to_owned(), dir: dir.to_owned(), dependencies, targets: Vec::new() }
    }
}

/// Returns the members of the workspace.
pub fn workspace(root: &Path) -> Result<Vec<Package>> {
    let metadata = cargo::metadata(root, &["--no-deps"])?;
    let relative = |path: &str| -> Result<String> {
        let inside = Path::new(path).strip_prefix(root);
        let inside = inside.with_context(|| format!("{path} is outside the repository"))?;
        Ok(inside.to_string_lossy().replace('\\', "/"))
    };
    let mut packages = Vec::new();
    for package in array(&metadata, "packages")? {
        let mut dependencies = Vec::new();
        for dependency in array(package, "dependencies")? {
            if dependency["kind"] != "dev" {
                dependencies.push(string(dependency, "name")?.to_owned());
            }
        }
        let mut targets = Vec::new();
        for target in array(package, "targets")? {
            let kind = target["kind"][0].as_str().context("a target has no kind")?.to_owned();
            let path = relative(string(target, "src_path")?)?;
            targets.push(Target { kind, path, is_tested: target["test"] == true });
        }
        packages.push(Package {
            name: string(package, "name")?.to_owned(),
            dir: relative(string(package, "manifest_path")?.trim_end_matches("/Cargo.toml"))?,
            dependencies,
            targets,
        });
    }
    Ok(packages)
}

/// Returns the array under `key`.
pub fn array<'a>(value: &'a Value, key: &str) -> Result<&'a Vec<Value>> {
    value[key].as_array().with_context(|| format!("cargo metadata has no {key}"))
}

fn string<'a>(value: &'a Value, key: &str) -> Result<&'a str> {
    value[key].as_str().with_context(|| format!("cargo metadata has no {key}"))
}
