//! What the program is built of, as a CycloneDX document: names, versions, licences, hashes, and
//! who needs whom. Tests and their libraries are not in it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::{metadata, toml};

/// The package that is the program.
const PROGRAM: &str = "alluvium";

/// Prints the document.
pub fn run(root: &Path) -> Result<()> {
    println!("{}", text(root)?);
    Ok(())
}

/// The document.
pub fn text(root: &Path) -> Result<String> {
    let lock = std::fs::read_to_string(root.join("Cargo.lock")).context("read Cargo.lock")?;
    let platform = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let metadata = metadata::whole(root, &["--locked", "--filter-platform", &platform])?;
    let document = document(&metadata, &checksums(&lock))?;
    serde_json::to_string_pretty(&document).context("write the document")
}

fn document(metadata: &Value, checksums: &BTreeMap<(String, String), String>) -> Result<Value> {
    let packages = metadata::array(metadata, "packages")?;
    let packages: BTreeMap<&str, &Value> =
        packages.iter().filter_map(|package| Some((package["id"].as_str()?, package))).collect();
    let nodes = metadata::array(&metadata["resolve"], "nodes")?;
    let needs: BTreeMap<&str, BTreeSet<&str>> =
        nodes.iter().filter_map(|node| Some((node["id"].as_str()?, needed(node)))).collect();
    let program = packages.iter().find(|(_, package)| package["name"] == PROGRAM);
    let (&program, _) = program.with_context(|| format!("there is no package {PROGRAM}"))?;
    let mut found = BTreeSet::new();
    let mut left = vec![program];
    while let Some(id) = left.pop() {
        if found.insert(id) {
            left.extend(needs.get(id).into_iter().flatten());
        }
    }
    let component = |id: &str| component(packages[id], checksums);
    let named = |id: &str| component(id)["bom-ref"].clone();
    let others = found.iter().filter(|id| **id != program).map(|id| component(id));
    let dependencies = found.iter().map(|id| {
        let needed: Vec<Value> = needs[id].iter().map(|id| named(id)).collect();
        json!({ "ref": named(id), "dependsOn": needed })
    });
    let mut whole = component(program);
    whole["type"] = json!("application");
    Ok(json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": { "component": whole },
        "components": others.collect::<Vec<_>>(),
        "dependencies": dependencies.collect::<Vec<_>>(),
    }))
}

/// What a package needs to be built and to run.
fn needed(node: &Value) -> BTreeSet<&str> {
    let dependencies = node["deps"].as_array().into_iter().flatten();
    let is_built = |dependency: &&Value| {
        let kinds = dependency["dep_kinds"].as_array();
        kinds.is_some_and(|kinds| kinds.iter().any(|kind| kind["kind"] != "dev"))
    };
    dependencies.filter(is_built).filter_map(|dependency| dependency["pkg"].as_str()).collect()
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
        // As it was written once.
        let expression = licence.replace('/', " OR ");
        component["licenses"] = json!([{ "expression": expression }]);
    }
    if let Some(checksum) = checksums.get(&(name, version)) {
        component["hashes"] = json!([{ "alg": "SHA-256", "content": checksum }]);
    }
    component
}

/// The hashes of the lock file, by name and version.
fn checksums(lock: &str) -> BTreeMap<(String, String), String> {
    let checksums = toml::tables(lock).into_iter().filter_map(|package| {
        let text = |key| package.text(key).map(str::to_owned);
        Some(((text("name")?, text("version")?), text("checksum")?))
    });
    checksums.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needs(name: &str, kind: Option<&str>) -> Value {
        let kinds = json!([{ "kind": kind }]);
        json!({ "pkg": name, "dep_kinds": kinds })
    }

    #[test]
    fn what_only_tests_need_is_left_out() {
        let package = |name: &str| {
            let licence = "MIT/Apache-2.0";
            json!({ "id": name, "name": name, "version": "1.0.0", "license": licence })
        };
        let needed = [needs("bytes", None), needs("proptest", Some("dev"))];
        let metadata = json!({
            "packages": [package(PROGRAM), package("bytes"), package("cc"), package("proptest")],
            "resolve": { "nodes": [
                { "id": PROGRAM, "deps": needed },
                { "id": "bytes", "deps": [needs("cc", Some("build"))] },
                { "id": "cc", "deps": [] },
                { "id": "proptest", "deps": [] },
            ] },
        });
        let lock = "version = 4\n\n[[package]]\nname = \"bytes\"\nversion = \"1.0.0\"\n\
                    checksum = \"abc\"\n\n[[package]]\nname = \"cc\"\nversion = \"1.0.0\"\n";
        let document = document(&metadata, &checksums(lock)).expect("a document");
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
