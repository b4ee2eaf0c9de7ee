//! Checks that a library with `test = false` contains no tests, because they would never run.

use super::Finding;
use super::source::Source;
use crate::metadata::Package;

/// The beginnings of the attributes that mark tests and their modules.
const ATTRIBUTES: [&str; 3] = ["#[test]", "#[tokio::test", "#[cfg(test)]"];

/// Reports the tests in a file of such a library.
pub fn check(packages: &[Package], source: &Source) -> Vec<Finding> {
    let owner = packages.iter().find(|it| source.path.starts_with(&format!("{}/src/", it.dir)));
    let Some(package) = owner else { return Vec::new() };
    if !package.targets.iter().any(|target| target.kind == "lib" && !target.is_tested) {
        return Vec::new();
    }
    let mut findings = Vec::new();
    for (index, line) in source.code.iter().enumerate() {
        if ATTRIBUTES.iter().any(|attribute| line.contains(attribute)) {
            let message =
                format!("{} has `test = false`; move this to the integration tests", package.name);
            findings.push(Finding::new(&source.path, index + 1, message));
        }
    }
    findings
}
