//! Checks that the `release` profile builds the same code as `dev`.
//!
//! Tests, benchmarks and packages use `dev`, while `cargo install` uses `release`. Cargo does not
//! let one built-in profile inherit from the other, so the manifest has to repeat the settings.

use std::collections::BTreeSet;

use toml::{Table, Value};

use super::Finding;

/// Reports package overrides that differ between the profiles, and missing overflow checks.
pub fn check(manifest: &Table) -> Vec<Finding> {
    let setting = |profile: &str, key: &str| manifest.get("profile")?.get(profile)?.get(key);
    let mut messages = Vec::new();
    for profile in ["dev", "release"] {
        if setting(profile, "overflow-checks") != Some(&Value::Boolean(true)) {
            messages.push(format!("set `overflow-checks = true` in [profile.{profile}]"));
        }
    }
    if setting("dev", "codegen-units") != setting("release", "codegen-units") {
        messages.push("`codegen-units` differs between [profile.dev] and [profile.release]".into());
    }
    let overrides = |profile| setting(profile, "package").and_then(Value::as_table).cloned();
    let [dev, release] = ["dev", "release"].map(|profile| overrides(profile).unwrap_or_default());
    for package in BTreeSet::from_iter(dev.keys().chain(release.keys())) {
        if dev.get(package) != release.get(package) {
            messages.push(format!(
                "`{package}` differs between [profile.dev.package] and [profile.release.package]"
            ));
        }
    }
    messages.into_iter().map(|message| Finding::new("Cargo.toml", 0, message)).collect()
}
