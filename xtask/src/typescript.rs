//! `cargo xtask typescript`: compiles the TypeScript package.
//!
//! The compiled files are in the repository, because the binary embeds them and its build does not
//! need Node. `cargo xtask lint` checks that they are current.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::scratch::Scratch;
use crate::{npm, process};

const PACKAGE_DIR: &str = "proto/typescript";
const OUTPUT_DIR: &str = "proto/typescript/dist";

/// Replaces the compiled files.
pub fn run(root: &Path, args: &[String]) -> Result<()> {
    ensure!(args.is_empty(), "usage: cargo xtask typescript");
    let compiled = compile(root)?;
    let output = root.join(OUTPUT_DIR);
    if output.exists() {
        fs::remove_dir_all(&output).with_context(|| format!("remove {OUTPUT_DIR}"))?;
    }
    fs::create_dir(&output).with_context(|| format!("create {OUTPUT_DIR}"))?;
    for (name, content) in compiled {
        fs::write(output.join(name), content).with_context(|| format!("write to {OUTPUT_DIR}"))?;
    }
    Ok(())
}

/// Fails if the source has a type error, or compiles to other files than the repository has.
pub fn check(root: &Path) -> Result<()> {
    println!("tsc: checking {PACKAGE_DIR}");
    let is_current = compile(root)? == read_files(&root.join(OUTPUT_DIR))?;
    ensure!(is_current, "{OUTPUT_DIR} is out of date; run `cargo xtask typescript`");
    Ok(())
}

fn compile(root: &Path) -> Result<BTreeMap<OsString, Vec<u8>>> {
    let linters = npm::environment(root, "eslint", "xtask/lint")?;
    let scratch = Scratch::new("typescript")?;
    let output = scratch.path().join("dist");
    let mut tsc = Command::new(linters.join("node_modules/.bin/tsc"));
    tsc.env("PATH", npm::search_path(root)?);
    process::run(tsc.current_dir(root).args(["--project", PACKAGE_DIR, "--outDir"]).arg(&output))?;
    read_files(&output)
}

fn read_files(dir: &Path) -> Result<BTreeMap<OsString, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).with_context(|| format!("list {}", dir.display()))? {
        let entry = entry?;
        files.insert(entry.file_name(), fs::read(entry.path())?);
    }
    Ok(files)
}
