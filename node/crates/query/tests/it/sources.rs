//! Reads the files of the crates, for tests that compare a list with the code.

use std::path::{Path, PathBuf};

/// Returns the location of a path that is relative to `node/crates`.
pub fn locate(path: &str) -> PathBuf {
    // The compile-time value can be wrong, because several clones may share one build cache.
    let package = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo names the package's folder");
    Path::new(&package).join("..").join(path)
}

pub fn read(path: &str) -> String {
    std::fs::read_to_string(locate(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the paths of all Rust files below a folder, in order.
pub fn modules(folder: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in locate(folder).read_dir().expect(folder) {
        let path = format!("{folder}/{}", entry.unwrap().file_name().display());
        if locate(&path).is_dir() {
            paths.extend(modules(&path));
        } else if path.ends_with(".rs") {
            paths.push(path);
        }
    }
    paths.sort();
    paths
}
