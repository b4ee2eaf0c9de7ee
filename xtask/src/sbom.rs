//! `cargo xtask sbom`: a software bill of materials for the binary, in CycloneDX format.
//!
//! It lists the name, version, licence, checksum and dependencies of each package. Packages that
//! only tests need are left out.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::features::HACK;
use crate::{cargo, metadata, repository};

/// The package that builds the binary.
const BINARY: &str = "alluvium";

/// The chart library that the binary embeds for the pages of `alluvium demo`.
const UPLOT: &str = "examples/web/vendor/uPlot.iife.min.js";

/// Prints the document.
pub fn run(root: &Path) -> Result<()> {
    println!("{}", generate(root)?);
    Ok(())
}

/// Returns the document as JSON text.
pub fn generate(root: &Path) -> Result<String> {
    let lock = repository::read(root, "Cargo.lock")?;
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let metadata = cargo::metadata(root, &["--locked", "--filter-platform", &platform])?;
    let mut document = document(&metadata, &checksums(&lock)?)?;
    let components = document["components"].as_array_mut().context("list the components")?;
    components.push(uplot(&repository::read(root, UPLOT)?)?);
    serde_json::to_string_pretty(&document).context("write the document")
}

fn document(metadata: &Value, checksums: &BTreeMap<(String, String), String>) -> Result<Value> {
    let packages = metadata::array(metadata, "packages")?;
    let packages: BTreeMap<&str, &Value> =
        packages.iter().filter_map(|package| Some((package["id"].as_str()?, package))).collect();
    let nodes = metadata::array(&metadata["resolve"], "nodes")?;
    let needs: BTreeMap<&str, BTreeSet<&str>> =
        nodes.iter().filter_map(|node| Some((node["id"].as_str()?, needed(node)))).collect();
    let binary = packages.iter().find(|(_, package)| package["name"] == BINARY);
    let (&binary, _) = binary.with_context(|| format!("there is no package {BINARY}"))?;
    let mut found = BTreeSet::new();
    let mut left = vec![binary];
    while let Some(id) = left.pop() {
        if found.insert(id) {
            left.extend(needs.get(id).into_iter().flatten());
        }
    }
    let component = |id: &str| component(packages[id], checksums);
    let named = |id: &str| component(id)["bom-ref"].clone();
    let others = found.iter().filter(|id| **id != binary).map(|id| component(id));
    let dependencies = found.iter().map(|id| {
        let needed: Vec<Value> = needs[id].iter().map(|id| named(id)).collect();
        json!({ "ref": named(id), "dependsOn": needed })
    });
    let mut application = component(binary);
    application["type"] = json!("application");
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": application },
        "components": others.collect::<Vec<_>>(),
        "dependencies": dependencies.collect::<Vec<_>>(),
    }))
}

/// Returns the normal and build dependencies of a package. The feature-pinning crate is left out,
/// because the binary uses none of its dependencies through it, and some are for tests only.
fn needed(node: &Value) -> BTreeSet<&str> {
    let dependencies = node["deps"].as_array().into_iter().flatten();
    let is_built = |dependency: &&Value| {
        let kinds = dependency["dep_kinds"].as_array();
        kinds.is_some_and(|kinds| kinds.iter().any(|kind| kind["kind"] != "dev"))
    };
    let ids = dependencies.filter(is_built).filter(|it| it["name"] != HACK.replace('-', "_"));
    ids.filter_map(|dependency| dependency["pkg"].as_str()).collect()
}

fn component(package: &Value, checksums: &BTreeMap<(String, String), String>) -> Value {
    let text = |key: &str| package[key].as_str().unwrap_or_default().to_owned();
    let (name, version) = (text("name"), text("version"));
    let purl = format!("pkg:cargo/{name}@{version}");
    let mut component = json!({
        "type": "library",
        "bom-ref": purl,
        "name": name,
        "version": version,
        "purl": purl,
    });
    if let Some(licence) = package["license"].as_str() {
        // Older crates write `/` for SPDX's `OR`.
        let expression = licence.replace('/', " OR ");
        component["licenses"] = json!([{ "expression": expression }]);
    }
    if let Some(checksum) = checksums.get(&(name, version)) {
        component["hashes"] = json!([{ "alg": "SHA-256", "content": checksum }]);
    }
    component
}

/// Describes uPlot, whose script has its version in the first line.
fn uplot(script: &str) -> Result<Value> {
    let banner = script.lines().next().unwrap_or_default();
    let version = banner.split_once("(v").and_then(|(_, rest)| rest.split_once(')'));
    let (version, _) = version.with_context(|| format!("{UPLOT} names no version"))?;
    let purl = format!("pkg:npm/uplot@{version}");
    Ok(json!({
        "type": "library",
        "bom-ref": purl,
        "name": "uplot",
        "version": version,
        "purl": purl,
        "licenses": [{ "expression": "MIT" }],
    }))
}

/// Returns the checksums in a lock file, by package name and version.
fn checksums(lock: &str) -> Result<BTreeMap<(String, String), String>> {
    let lock: toml::Table = lock.parse().context("parse Cargo.lock")?;
    let packages = lock.get("package").and_then(toml::Value::as_array);
    let checksums = packages.context("Cargo.lock has no packages")?.iter().filter_map(|package| {
        let text = |key: &str| Some(package.get(key)?.as_str()?.to_owned());
        Some(((text("name")?, text("version")?), text("checksum")?))
    });
    Ok(checksums.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs(name: &str, kind: Option<&str>) -> Value {
        let kinds = json!([{ "kind": kind }]);
        json!({ "pkg": name, "dep_kinds": kinds })
    }

    #[test]
    fn uplot_has_the_version_of_its_banner() {
        let component = uplot("/*! uPlot (v1.2.3) */\nf(v)").expect("a component");
        assert_eq!(component["purl"], "pkg:npm/uplot@1.2.3");
        assert!(uplot("/*! uPlot */\nf(v)").is_err());
    }

    #[test]
    fn dev_dependencies_are_left_out() {
        let package = |name: &str| {
            let licence = "MIT/Apache-2.0";
            json!({ "id": name, "name": name, "version": "1.0.0", "license": licence })
        };
        let needed = [needs("bytes", None), needs("proptest", Some("dev"))];
        let metadata = json!({
            "packages": [package(BINARY), package("bytes"), package("cc"), package("proptest")],
            "resolve": { "nodes": [
                { "id": BINARY, "deps": needed },
                { "id": "bytes", "deps": [needs("cc", Some("build"))] },
                { "id": "cc", "deps": [] },
                { "id": "proptest", "deps": [] },
            ] },
        });
        let lock = "version = 4\n\n[[package]]\nname = \"bytes\"\nversion = \"1.0.0\"\n\
                    checksum = \"abc\"\n\n[[package]]\nname = \"cc\"\nversion = \"1.0.0\"\n";
        let checksums = checksums(lock).expect("a valid lock file");
        let document = document(&metadata, &checksums).expect("a document");
        let components = document["components"].as_array().expect("a list");
        let names: Vec<&Value> = components.iter().map(|component| &component["name"]).collect();
        assert_eq!(names, ["bytes", "cc"]);
        assert_eq!(components[0]["hashes"][0]["content"], "abc");
        assert_eq!(components[0]["licenses"][0]["expression"], "MIT OR Apache-2.0");
        assert_eq!(document["metadata"]["component"]["purl"], "pkg:cargo/alluvium@1.0.0");
        let needed = &document["dependencies"][0];
        assert_eq!(needed["ref"], "pkg:cargo/alluvium@1.0.0");
        assert_eq!(needed["dependsOn"], json!(["pkg:cargo/bytes@1.0.0"]));
    }
}
